//! `quorate drain`: stops a node from accepting client requests and waits until it is safe to shut down.

use std::time::Duration;

use clap::Args;

use crate::cli::support::connect::TargetNodes;
use crate::cli::support::output::{Exit, Failure, Format, note, print_json};
use crate::client::Client;
use crate::kv::admin::DrainView;
use crate::platform::env::Env;

pub(super) const DRAIN: &str = "\
The node rejects new client requests, finishes those in flight and delivers its hints to live members. It keeps
serving as a replica until it is stopped. The exit code is 0 once it can be stopped safely, or 4 if too few replicas
would remain. SIGTERM alone also finishes in-flight requests, within node.shutdown_timeout, but leaves hints to be
delivered after the restart.

Examples:
  quorate drain --node n3 && systemctl stop quorate
  quorate drain --admin http://127.0.0.1:7421 --wait 5m
  quorate drain --node n3 --undo                          accept requests again";

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Args, Debug)]
#[command(mut_arg("nodes", |arg| arg.help("The member to drain. Required unless --admin is given")))]
#[command(mut_arg("admin", |arg| arg.help("The admin address of the node to drain, or with --node of any member")))]
pub(super) struct DrainArgs {
    /// Cancel the drain and accept requests again.
    #[arg(long)]
    undo: bool,
    /// Maximum time to wait for the drain to finish.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = crate::cli::config::duration)]
    wait: Duration,
    #[command(flatten)]
    targets: TargetNodes,
}

pub(super) async fn drain(args: DrainArgs) -> Result<(), Failure> {
    if args.targets.selects_all() {
        let next = "pick a node from `quorate members`, then run `quorate drain --node NAME`";
        return Err(Failure::usage("no node specified; name exactly one node to drain", next));
    }
    let clients = args.targets.clients().await?;
    let [(name, client)] = &clients[..] else {
        let text = format!("only one node can be drained at a time, got {}", clients.len());
        return Err(Failure::usage(text, "`quorate drain --node NAME`"));
    };
    let initial = client.set_draining(!args.undo).await.map_err(Failure::from_write_error)?;
    let name = if initial.node.is_empty() { name } else { &initial.node };
    let view = if args.undo { initial.clone() } else { wait_until_drained(client, initial.clone(), args.wait).await? };
    if args.targets.admin.connection.output == Some(Format::Json) {
        print_json(&view)?;
    }
    match view.state.as_str() {
        _ if args.undo => {
            note(&format!("{name} accepts requests again"));
            Ok(())
        }
        "drained" if view.is_safe() => {
            note(&format!("{name} is drained and may be stopped"));
            Ok(())
        }
        "drained" => {
            let text =
                format!("{name} is drained, but without it there are too few replicas: {}", view.risks.join("; "));
            let undo = format!("`quorate drain --node {name} --undo` cancels the drain");
            let next = format!("first resolve this; `quorate status` shows the members that are down; {undo}");
            Err(Failure::new(Exit::Quorum, text, next))
        }
        _ => {
            let text = format!("{name} has not finished draining: {}", describe_remaining_work(&view));
            Err(Failure::general(text, "run the command again to keep waiting; `quorate hints` shows pending hints"))
        }
    }
}

/// Polls the node until it is drained or the timeout expires, and returns its last state.
async fn wait_until_drained(client: &Client, mut view: DrainView, timeout: Duration) -> Result<DrainView, Failure> {
    let env = Env::real();
    let deadline = env.deadline_in(timeout);
    let mut reported = String::new();
    while view.state != "drained" && !deadline.has_passed() {
        let remaining = describe_remaining_work(&view);
        if remaining != reported {
            note(&format!("{}: {remaining}", view.node));
            reported = remaining;
        }

        env.clock.sleep(POLL_INTERVAL).await;
        view = client.drain_view().await.map_err(Failure::from_read_error)?;
    }
    Ok(view)
}

fn describe_remaining_work(view: &DrainView) -> String {
    let mut parts = Vec::new();
    if view.under_way > 0 {
        parts.push(format!("{} requests in flight", view.under_way));
    }
    parts.extend(view.hints.iter().map(|hints| format!("{} keys to send to {}", hints.keys, hints.node)));
    if parts.is_empty() { "notifying peers".into() } else { parts.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::admin::HintsLeft;

    #[test]
    fn describes_remaining_requests_and_hints() {
        let mut view = DrainView { under_way: 2, ..DrainView::default() };
        view.hints.push(HintsLeft { node: "n2".into(), keys: 7 });
        assert_eq!(describe_remaining_work(&view), "2 requests in flight, 7 keys to send to n2");
        assert_eq!(describe_remaining_work(&DrainView::default()), "notifying peers");
    }
}
