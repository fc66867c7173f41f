//! `quorate top`: a live cluster dashboard. This module polls the nodes and reads the keyboard, [`rates`] computes
//! statistics from two consecutive scrapes, and [`screen`] draws them.

mod rates;
mod screen;

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use tokio::sync::mpsc;

use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::{admin_client, target_clients};
use crate::cli::support::degraded::mark_degraded;
use crate::cli::support::output::Failure;
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use rates::{Sample, cluster_stats};
use screen::{View, draw};

pub(super) const TOP: &str = "\
Rates and latency percentiles cover the last refresh interval. Keys: q quits, s changes the sort column, h explains
the columns.

Examples:
  quorate top
  quorate top --every 5s --endpoint http://alpha:7400";

const INPUT_POLL_INTERVAL: Duration = Duration::from_millis(100);
const INPUT_QUEUE_CAPACITY: usize = 16;

#[derive(Args, Debug)]
pub(super) struct TopArgs {
    /// Refresh interval.
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = crate::cli::config::duration)]
    every: Duration,
    #[command(flatten)]
    admin: AdminArgs,
}

/// A key press or terminal event that the dashboard reacts to.
enum InputEvent {
    Quit,
    Sort,
    Help,
    /// The terminal was resized.
    Redraw,
}

pub(super) async fn top(args: TopArgs) -> Result<(), Failure> {
    if !std::io::stdout().is_terminal() {
        let next = "in scripts, use `quorate status -o json` or each node's /metrics";
        return Err(Failure::usage("`quorate top` needs a terminal, but stdout is not one", next));
    }
    // Report connection errors before switching to the alternate screen.
    target_clients(&args.admin).await?;
    let colour = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let mut terminal =
        ratatui::try_init().map_err(|error| Failure::general(format!("the terminal cannot be used: {error}"), ""))?;
    let ended = watch(&args, &mut terminal, View { colour, ..View::default() }).await;
    ratatui::restore();
    ended
}

async fn watch(args: &TopArgs, terminal: &mut ratatui::DefaultTerminal, mut view: View) -> Result<(), Failure> {
    let clock = Env::real().clock;
    let mut keys = spawn_input_reader();
    let mut before = Vec::new();
    let mut at = clock.now();
    loop {
        let (status, now) = scrape(&args.admin).await;
        let apart = clock.now().since(at);
        at = clock.now();
        view.picture = cluster_stats(&before, &now, status.as_ref(), apart);
        before = now;
        // Rates need two scrapes, so take the second one soon after the first.
        let wait = if before.is_empty() || apart < args.every / 2 {
            args.every.min(Duration::from_secs(1))
        } else {
            args.every
        };
        let next = at + wait;
        loop {
            terminal
                .draw(|frame| draw(frame, &view))
                .map_err(|error| Failure::general(format!("the terminal cannot be drawn on: {error}"), ""))?;
            tokio::select! {
                biased;
                key = keys.recv() => match key {
                    Some(InputEvent::Quit) | None => return Ok(()),
                    Some(InputEvent::Sort) => view.sort = view.sort.next(),
                    Some(InputEvent::Help) => view.help = !view.help,
                    Some(InputEvent::Redraw) => {}
                },
                () = clock.sleep(next.since(clock.now())) => break,
            }
        }
    }
}

/// Fetches the metrics of every member and the cluster status from one of them.
async fn scrape(args: &AdminArgs) -> (Option<crate::kv::admin::Status>, Vec<Sample>) {
    let status = match admin_client(args) {
        Ok(client) => client.status_with_degraded().await.ok(),
        Err(_) => None,
    };
    let status = status.map(|mut status| {
        mark_degraded(&mut status.view.members, &status.degraded);
        status.view
    });
    let Ok(members) = target_clients(args).await else { return (status, Vec::new()) };
    let requests = members.iter().map(async |(name, client)| {
        let series = client.metrics().await.ok().map(|text| crate::cli::support::series::Series::parse(&text));
        Sample { name: name.clone(), series }
    });
    let samples = join_all(requests).await;
    (status, samples)
}

/// Reads terminal events on a separate thread until the receiver is dropped.
fn spawn_input_reader() -> mpsc::Receiver<InputEvent> {
    let (sender, keys) = mpsc::channel(INPUT_QUEUE_CAPACITY);
    std::thread::spawn(move || {
        while !sender.is_closed() {
            let typed = match event::poll(INPUT_POLL_INTERVAL)
                .and_then(|is_ready| if is_ready { event::read().map(Some) } else { Ok(None) })
            {
                Ok(None) => continue,
                Ok(Some(Event::Key(key))) if key.kind == KeyEventKind::Press => match key.code {
                    KeyCode::Char('q') | KeyCode::Esc => InputEvent::Quit,
                    KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => InputEvent::Quit,
                    KeyCode::Char('s') => InputEvent::Sort,
                    KeyCode::Char('h' | '?') => InputEvent::Help,
                    _ => continue,
                },
                Ok(Some(Event::Resize(..))) => InputEvent::Redraw,
                Ok(Some(_)) => continue,
                Err(_) => InputEvent::Quit,
            };
            // A full queue drops keys, as a terminal does.
            let _late = sender.try_send(typed);
        }
    });
    keys
}
