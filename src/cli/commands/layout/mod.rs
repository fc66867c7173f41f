//! `quorate layout`: plans, commits and follows layout changes through the admin API. `screens` renders the output.

mod args;
mod screens;

use std::time::Duration;

pub(super) use args::LayoutArgs;
use args::{AbortArgs, AcceptArgs, CommitArgs, CommitFlags, ForceArgs, LayoutCommand, PlanArgs, SkipArgs};
pub(super) use screens::{describe_blockers, ring as ring_screen};

use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::admin_client;
use crate::cli::support::output::{
    Exit, Failure, Format, confirm, note, print, print_as, print_json, progress_bar, warn,
};
use crate::client::Client;
use crate::kv::admin::layouts::{
    AbortRequest, CommitRequest, ForceRequest, LabelsRequest, LayoutChangeStarted, OperationView, PlanRequest,
    Replacement, SkipRequest,
};
use crate::kv::{Error, ErrorCode, ErrorReason};
use crate::platform::env::Env;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time without a response after which `--wait` gives up. The layout change itself continues.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn layout(args: LayoutArgs) -> Result<(), Failure> {
    match args.command {
        LayoutCommand::Plan(args) => plan(*args).await,
        LayoutCommand::Commit(args) => commit(args).await,
        LayoutCommand::Abort(args) => abort(args).await,
        LayoutCommand::Skip(args) => skip(args).await,
        LayoutCommand::Force(args) => force(args).await,
        LayoutCommand::AcceptDataLoss(args) => accept_data_loss(args).await,
        LayoutCommand::Show(args) => show(args).await,
        LayoutCommand::History(args) => history(args).await,
    }
}

fn plan_request(args: &PlanArgs) -> PlanRequest {
    let mut labels = std::collections::BTreeMap::<String, LabelsRequest>::new();
    for (name, zone) in &args.zone {
        labels.entry(name.clone()).or_default().zone = Some(zone.clone());
    }
    for (name, region) in &args.region {
        labels.entry(name.clone()).or_default().region = Some(region.clone());
    }
    let replacement = |(old, new): &(String, String)| Replacement { old: old.clone(), new: new.clone() };
    PlanRequest {
        add: args.add.clone(),
        leave: args.leave.clone(),
        remove: args.remove.clone(),
        replace: args.replace.iter().map(replacement).collect(),
        weights: args.weight.iter().cloned().collect(),
        labels,
        abort: args.abort,
        rebalance: args.rebalance,
    }
}

async fn plan(args: PlanArgs) -> Result<(), Failure> {
    let request = plan_request(&args);
    if request == PlanRequest::default() {
        let next = "`quorate layout plan --help` lists the possible changes";
        return Err(Failure::usage("no change specified; use --add, --leave, --remove, …", next));
    }
    let client = admin_client(&args.admin)?;
    let mut plan = client.plan_layout(&request).await.map_err(|error| layout_failure(&error))?;
    // Only the node that created the plan has it, so the commit command must contact the same node.
    plan.command += &args.admin.connection_flags();
    print_as(args.admin.connection.output, &plan, |wide, paint| screens::plan(&plan, wide, paint))
}

async fn commit(args: CommitArgs) -> Result<(), Failure> {
    let CommitFlags { force, accept_data_loss, .. } = args.accepts;
    if accept_data_loss {
        confirm("Acknowledged writes may be permanently lost. Continue?", args.accepts.yes)?;
    }
    let client = admin_client(&args.admin)?;
    let request = CommitRequest { version: args.version, force, accept_data_loss };
    let started = client.commit_layout(&args.plan, request).await;
    report_commit(&client, &args.admin, started, args.accepts.wait).await
}

async fn abort(args: AbortArgs) -> Result<(), Failure> {
    let CommitFlags { force, accept_data_loss, .. } = args.accepts;
    if accept_data_loss {
        confirm("Acknowledged writes may be permanently lost. Continue?", args.accepts.yes)?;
    }
    let client = admin_client(&args.admin)?;
    let request = AbortRequest { remove: args.remove.clone(), force, accept_data_loss };
    let started = client.abort_layout(&request).await;
    report_commit(&client, &args.admin, started, args.accepts.wait).await
}

async fn skip(args: SkipArgs) -> Result<(), Failure> {
    let CommitFlags { force, accept_data_loss, .. } = args.accepts;
    let names = args.members.join(", ");
    confirm(
        &format!("{names} will be treated as permanently lost, and no data will be copied from there. Continue?"),
        args.accepts.yes,
    )?;
    let client = admin_client(&args.admin)?;
    let request = SkipRequest { members: args.members.clone(), force, accept_data_loss };
    let started = client.skip_members(&request).await;
    report_commit(&client, &args.admin, started, args.accepts.wait).await
}

async fn force(args: ForceArgs) -> Result<(), Failure> {
    let names = args.gone.join(", ");
    let text = format!(
        "This forces a layout without consensus. If {names} still runs anywhere, there will be two clusters. Data \
         stored only on {names} is lost. Continue?"
    );
    confirm(&text, args.yes)?;
    let client = admin_client(&args.admin)?;
    let request = ForceRequest { gone: args.gone.clone(), accept_data_loss: args.accept_data_loss };
    let started = client.force_layout(&request).await;
    report_commit(&client, &args.admin, started, args.wait).await
}

async fn accept_data_loss(args: AcceptArgs) -> Result<(), Failure> {
    confirm("This reopens the store buckets without the data that only the lost members had. Continue?", args.yes)?;
    let client = admin_client(&args.admin)?;
    let started = client.accept_data_loss().await;
    report_commit(&client, &args.admin, started, args.wait).await
}

async fn show(args: AdminArgs) -> Result<(), Failure> {
    let view = admin_client(&args)?.layout().await.map_err(Failure::from_read_error)?;
    print_as(args.connection.output, &view, |_, paint| screens::show(&view, paint))
}

async fn history(args: AdminArgs) -> Result<(), Failure> {
    let view = admin_client(&args)?.layout().await.map_err(Failure::from_read_error)?;
    print_as(args.connection.output, &view.history, |wide, paint| screens::history(&view, wide, paint))
}

/// Prints the result of a layout change request and, with `wait`, follows the change to its end.
async fn report_commit(
    client: &Client,
    admin: &AdminArgs,
    started: Result<LayoutChangeStarted, Error>,
    wait: bool,
) -> Result<(), Failure> {
    let started = started.map_err(|error| layout_failure(&error))?;
    for warning in &started.warnings {
        warn("warning:", warning);
    }
    if !wait {
        note(&format!("layout {} is committed; check progress with `quorate layout show`", started.version));
    }
    let ended = if wait { Some(watch(client, &started).await?) } else { None };
    match (admin.connection.output, &ended) {
        (Some(Format::Json), Some(operation)) => print_json(operation)?,
        (Some(Format::Json), None) => print_json(&started)?,
        (_, None) => print(format!("{}\n", started.id))?,
        (_, Some(_)) => {}
    }
    match ended {
        Some(operation) if operation.state != "done" => {
            let exit = if operation.state == "unknown" { Exit::Unknown } else { Exit::Failed };
            let reason = operation.error.unwrap_or_else(|| operation.state.clone());
            Err(Failure::new(exit, format!("{}: {reason}", operation.id), "check progress with `quorate layout show`"))
        }
        Some(_) => {
            note(&format!("layout {} is complete", started.version));
            Ok(())
        }
        None => Ok(()),
    }
}

/// Polls a layout change until it succeeds or fails, showing its progress.
async fn watch(client: &Client, started: &LayoutChangeStarted) -> Result<OperationView, Failure> {
    let bar = progress_bar(format!("layout {}", started.version));

    let env = Env::real();
    let mut deadline = env.deadline_in(UNREACHABLE_TIMEOUT);
    let mut reported = String::new();
    loop {
        match client.operation(&started.id).await {
            Ok(operation) => {
                deadline = env.deadline_in(UNREACHABLE_TIMEOUT);
                bar.set_length(operation.total);
                bar.set_position(operation.done);
                let waits = screens::describe_wait(&operation);
                if operation.state != "running" && operation.state != "unheard" {
                    bar.finish_and_clear();
                    return Ok(operation);
                }
                // Without a progress bar, print a line whenever the awaited members change.
                if bar.is_hidden() && waits != reported {
                    note(&waits);
                }
                bar.set_message(waits.clone());
                reported = waits;
            }
            Err(error) if matches!(error.code, ErrorCode::Unreachable | ErrorCode::NotServing) => {
                // Only members learn the final state of a change. A node leaves only after all its data has been
                // transferred, so its departure implies success.
                if error.reason() == Some(ErrorReason::Decommissioned)
                    && let Ok(status) = client.status().await
                {
                    bar.finish_and_clear();
                    note(&format!("{} has left the cluster, and may be stopped", status.node));
                    return Ok(OperationView {
                        id: started.id.clone(),
                        state: "done".into(),
                        ..OperationView::default()
                    });
                }
                // The node may be restarting, so keep polling until the timeout.
                if deadline.has_passed() {
                    bar.finish_and_clear();
                    return Err(lost_contact_failure(started, &error));
                }
            }
            Err(error) => return Err(Failure::from_read_error(error)),
        }
        env.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Builds the error for a committed change whose progress can no longer be queried.
fn lost_contact_failure(started: &LayoutChangeStarted, error: &Error) -> Failure {
    let reason = Failure::from_read_error(error).text;
    let text = format!("layout {} is committed, but its progress cannot be queried: {reason}", started.version);
    let next = "check progress on another member with `quorate layout show --endpoint URL`";
    Failure::new(Exit::Unknown, text, next)
}

/// Converts a plan or commit error, suggesting the flag that overrides it.
fn layout_failure(error: &Error) -> Failure {
    let failure = Failure::from_write_error(error);
    let next = match error.reason() {
        Some(ErrorReason::DataLossNotAccepted) => "to accept the loss, run the command again with --accept-data-loss",
        Some(ErrorReason::ForceRequired) => "start the members that are down, or proceed anyway with --force",
        _ => return failure,
    };
    failure.with_next(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_become_a_request() {
        use clap::Parser;

        use crate::cli::commands::{Cli, Command};

        let line = "quorate layout plan --add n4 --leave n2 --replace n3=n6 --weight n1=200 --zone n1=b --region n1=eu";
        let cli = Cli::parse_from(line.split(' '));
        let Command::Layout(LayoutArgs { command: LayoutCommand::Plan(args) }) = cli.command else { panic!() };
        let labels = LabelsRequest { zone: Some("b".into()), region: Some("eu".into()) };
        let expected = PlanRequest {
            add: vec!["n4".into()],
            leave: vec!["n2".into()],
            replace: vec![Replacement { old: "n3".into(), new: "n6".into() }],
            weights: [("n1".to_owned(), 200)].into(),
            labels: [("n1".to_owned(), labels)].into(),
            ..PlanRequest::default()
        };
        assert_eq!(plan_request(&args), expected);
        for bad in ["--replace n3", "--weight n1=heavy", "--weight n1=-1", "--zone =b", "--zone n1="] {
            let line = format!("quorate layout plan {bad}");
            assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{bad}");
        }
    }

    #[test]
    fn rejection_suggests_the_override_flag() {
        let error = |detail: &str| Error::refused(ErrorCode::LayoutRefused, detail);
        let advice = |reason| layout_failure(&error("no").with_reason(reason)).next;
        assert!(advice(ErrorReason::DataLossNotAccepted).contains("--accept-data-loss"));
        assert!(advice(ErrorReason::ForceRequired).contains("--force"));
        assert!(layout_failure(&error("n3 is up")).next.contains("layout show"));
    }
}
