//! `quorate status`: summarizes cluster health on one screen.

use comfy_table::Cell;

use super::layout::describe_blockers;
use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::admin_client;
use crate::cli::support::degraded::mark_degraded;
use crate::cli::support::output::{
    Failure, Format, OutputStyle, format_timestamp, print, print_json, shows_regions, state_cell, table,
};
use crate::kv::admin::archives::{ArchiveView, Stall};
use crate::kv::admin::{ChangeView, Status};

pub(super) async fn status(args: AdminArgs) -> Result<(), Failure> {
    let client = admin_client(&args)?;
    let mut status = client.status_with_degraded().await.map_err(Failure::from_read_error)?;
    match args.connection.output {
        Some(Format::Json) => print_json(&status),
        other => {
            mark_degraded(&mut status.view.members, &status.degraded);
            let wide = other == Some(Format::Wide);
            print(render_with_archives(&status.view, &status.archives, wide, OutputStyle::stdout()))
        }
    }
}

pub(super) fn render(status: &Status, wide: bool, paint: OutputStyle) -> String {
    render_with_archives(status, &[], wide, paint)
}

fn render_with_archives(status: &Status, archives: &[ArchiveView], wide: bool, paint: OutputStyle) -> String {
    let health = if status.health == "ok" { paint.green(&status.health) } else { paint.red(&status.health) };
    let cluster = status.cluster.as_deref().unwrap_or("none yet");
    let phrases = [
        format!("as {} sees it", status.node),
        format!("layout {}", status.layout),
        format!("version {}", status.version),
        format!("cluster {cluster}"),
    ];
    let mut text = format!("{health}  {}\n", paint.join_phrases(&phrases, status.health.len() + 2));
    if let Some(change) = &status.change {
        text += &format!("{}\n", change_line(change, paint));
    }
    text.push('\n');
    let mut members: Vec<_> = status.members.iter().collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    let regional = !wide && shows_regions(members.iter().map(|member| &member.region));
    let rows = members.into_iter().map(|member| {
        let mut row = vec![
            Cell::new(&member.name),
            state_cell(&member.state),
            Cell::new(format_timestamp(member.since.as_deref())),
            Cell::new(&member.zone),
            Cell::new(&member.addresses.client),
            Cell::new(&member.addresses.peer),
        ];
        if regional {
            row.insert(3, Cell::new(&member.region));
        }
        if wide {
            row.extend([
                Cell::new(&member.region),
                Cell::new(member.weight),
                Cell::new(&member.id),
                Cell::new(member.incarnation.as_deref().unwrap_or("-")),
            ]);
        }
        row
    });
    let mut header = vec!["MEMBER", "STATE", "SINCE", "ZONE", "CLIENTS", "PEERS"];
    if regional {
        header.insert(3, "REGION");
    }
    if wide {
        header.extend(["REGION", "WEIGHT", "ID", "INCARNATION"]);
    }
    if !status.members.is_empty() {
        text += &table(&header, rows.collect(), paint);
        text.push('\n');
    }
    if !archives.is_empty() {
        text +=
            &table(&["ARCHIVE", "STATE", "NEWEST POINT", "STALL"], archives.iter().map(archive_row).collect(), paint);
        text.push('\n');
    }
    for waiting in &status.hints {
        let command = paint.dim("quorate hints");
        text += &format!("Hints: {} keys pending on this node for {}  {command}\n", waiting.keys, waiting.node);
    }
    let (notes, problems): (Vec<_>, Vec<_>) = status.attention.iter().partition(|item| item.is_note());
    for note in notes {
        text += &paint.wrapped(&format!("Note: {}", note.text), 2);
        text.push('\n');
    }
    if problems.is_empty() {
        return text + "Nothing needs attention.\n";
    }
    text += &format!("{}\n", paint.bold("Needs attention"));
    for item in problems {
        let code = paint.red(&item.code);
        let line = format!("{}: {}", item.code, item.text);
        // Wrap before colouring, so that escape sequences do not count toward the width.
        text += &format!("  {}\n", paint.wrapped(&line, 4).replacen(&item.code, &code, 1));
        // Do not suggest the command that the user just ran.
        if !item.command.is_empty() && item.command != "quorate status" {
            text += &format!("    {}\n", paint.dim(&item.command));
        }
    }
    text
}

fn archive_row(archive: &ArchiveView) -> Vec<Cell> {
    vec![
        Cell::new(archive.subject()),
        state_cell(archive.state.as_str()),
        Cell::new(format_timestamp(archive.report.newest_point.as_deref())),
        Cell::new(archive.report.stall.map_or("-", Stall::as_str)),
    ]
}

/// Describes the latest layout change and its progress.
fn change_line(change: &ChangeView, paint: OutputStyle) -> String {
    let what = change.changes.join(", ");
    let since =
        change.since.as_ref().map_or_else(String::new, |since| format!(" since {}", format_timestamp(Some(since))));
    let state = if change.complete {
        "complete".to_owned()
    } else {
        format!("{} of {} steps, {}", change.done, change.total, describe_blockers(&change.waits_for))
    };
    paint.wrapped(&format!("layout {}{since}: {what}; {state}", change.layout), 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::admin::HealthWarning;
    use crate::kv::admin::layouts::WaitView;

    #[test]
    fn note_needs_no_attention() {
        let note = HealthWarning { code: "archive_omits_keys".into(), text: "why".into(), command: String::new() };
        let text = render(&Status { attention: vec![note], ..Status::default() }, false, OutputStyle::plain());
        assert!(text.ends_with("Note: why\nNothing needs attention.\n"), "{text}");
    }

    #[test]
    fn shows_latest_layout_change_during_and_after() {
        let wait = WaitView { member: "n4".into(), awaited: "synced".into(), ..WaitView::default() };
        let mut change = ChangeView {
            layout: 2,
            changes: vec!["n4 joins".into(), "n5 joins".into()],
            since: Some("2026-01-01T00:00:00.000Z".into()),
            done: 8,
            total: 15,
            waits_for: vec![wait],
            ..ChangeView::default()
        };
        let shown = |change: &ChangeView| {
            let status = Status { health: "ok".into(), change: Some(change.clone()), ..Status::default() };
            render(&status, false, OutputStyle::plain()).lines().nth(1).map(str::to_owned)
        };
        let line = "layout 2 since 2026-01-01T00:00:00Z: n4 joins, n5 joins; ";
        assert_eq!(shown(&change), Some(format!("{line}8 of 15 steps, waits for n4 (synced)")));
        change.done = 15;
        change.waits_for = Vec::new();
        assert_eq!(shown(&change), Some(format!("{line}15 of 15 steps, waits for the next automatic step")));
        change.complete = true;
        assert_eq!(shown(&change), Some(format!("{line}complete")));
        assert_eq!(render(&Status::default(), false, OutputStyle::plain()).lines().nth(1), Some(""));
    }
}
