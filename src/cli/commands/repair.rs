//! `quorate repair`: runs anti-entropy repair on demand and follows its progress.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use comfy_table::Cell;

use crate::cli::support::connect::{NodeResponse, TargetNodes};
use crate::cli::support::output::{
    Failure, OutputStyle, confirm, note, print_as, progress_bar, size, state_cell, table,
};
use crate::client::Client;
use crate::kv::admin::layouts::OperationView;
use crate::kv::admin::{RepairRequest, RepairView};
use crate::kv::{Error, ErrorCode};
use crate::platform::env::join::join_all;
use crate::platform::env::{Deadline, Env};

pub(super) const REPAIR: &str = "\
Each pair of replicas is compared once, and differences are repaired. Keys written in the last few seconds are
skipped. Background repair is configured under node.repair.

--accept-data-loss discards the keys of one partition
that are unreadable and that no other replica stores. A replica whose data directory was rolled back to before a
tombstone GC also discards its whole copy of the partition, readable or not, even if most replicas need recovery. This
applies to all members, or to those given with --node, and asks for confirmation unless --yes is given.

Examples:
  quorate repair --dry-run                     report differences without repairing
  quorate repair
  quorate repair --bucket orders
  quorate repair --partition 17 --node n2
  quorate repair --partition 17 --accept-data-loss --yes";

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time after which the CLI stops polling an unreachable node. The repair on that node is not cancelled.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Args, Debug)]
pub(super) struct RepairArgs {
    /// Repair only this bucket.
    #[arg(long, value_name = "BUCKET")]
    bucket: Option<String>,
    /// Repair only this partition.
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Report differences without repairing them.
    #[arg(long)]
    dry_run: bool,
    /// Discard this partition's unreadable keys that no other replica stores, and whole copies that were rolled back to
    /// before a tombstone GC.
    #[arg(long, requires = "partition", conflicts_with_all = ["dry_run", "bucket"])]
    accept_data_loss: bool,
    /// Skip the confirmation prompt.
    #[arg(long, requires = "accept_data_loss")]
    yes: bool,
    #[command(flatten)]
    targets: TargetNodes,
}

pub(super) async fn repair(args: RepairArgs) -> Result<(), Failure> {
    let RepairArgs { bucket, partition, dry_run, accept_data_loss, yes, targets } = args;
    if accept_data_loss {
        confirm(&data_loss_prompt(partition, targets.selects_all()), yes)?;
    }
    let clients = targets.clients().await?;
    // A cluster-wide repair compares each pair once. Explicitly named nodes compare with all their peers.
    let once = targets.selects_all();
    let request = RepairRequest { bucket, partition, dry_run, once, accept_data_loss };
    let started = join_all(clients.iter().map(async |(_, client)| client.begin_repair(&request).await)).await;
    if started.iter().all(Result::is_err)
        && let Some(Err(error)) = started.first()
    {
        return Err(Failure::from_write_error(error));
    }
    let env = Env::real();
    let bar = progress_bar("compared");
    if bar.is_hidden() {
        note("comparing replicas");
    }

    let mut watched: Vec<TrackedRepair<'_>> = Vec::new();
    let mut reported = BTreeSet::new();
    for ((node, client), started_at) in clients.iter().zip(started) {
        let (node, id, last) = match started_at {
            Ok(started) => (started.node, started.id, Ok(OperationView::default())),
            Err(error) => (node.clone(), String::new(), Err(error)),
        };
        watched.push(TrackedRepair { node, client, id, deadline: env.deadline_in(UNREACHABLE_TIMEOUT), last });
    }

    loop {
        join_all(watched.iter_mut().map(|one| one.poll(&env))).await;
        let operations = || watched.iter().filter_map(|one| one.last.as_ref().ok());
        bar.set_length(operations().map(|operation| operation.total).sum());
        bar.set_position(operations().map(|operation| operation.done).sum());
        let keys: u64 = operations().filter_map(|one| one.repair.as_ref()).map(|repair| repair.keys).sum();
        if bar.is_hidden() {
            // Without a progress bar, print once per node why its repair is blocked.
            let waiting = watched.iter().filter_map(TrackedRepair::blocked_reason);
            for (node, reason) in waiting.filter(|(node, _)| reported.insert((*node).to_owned())) {
                note(&format!("{node}: {reason}"));
            }
        }
        let waits = watched.iter().find_map(TrackedRepair::blocked_reason).map(|(_, reason)| reason.to_owned());
        bar.set_message(waits.unwrap_or_else(|| format!("{keys} keys differ")));
        if watched.iter().all(TrackedRepair::is_finished) {
            break;
        }
        env.clock.sleep(POLL_INTERVAL).await;
    }
    bar.finish_and_clear();
    let responses: Vec<NodeResponse<OperationView>> = watched.into_iter().map(TrackedRepair::into_response).collect();
    print_as(targets.admin.connection.output, &responses, |_, paint| render(&responses, paint))?;
    let describe_failure = |one: &NodeResponse<OperationView>| {
        let reason = match &one.body {
            Some(operation) if operation.state == "done" => return None,
            Some(operation) => operation.error.as_ref().unwrap_or(&operation.state).clone(),
            None => one.unreached.clone().unwrap_or_default(),
        };
        Some(format!("{}: {reason}", one.node))
    };
    let problems: Vec<String> = responses.iter().filter_map(describe_failure).collect();
    if problems.is_empty() {
        Ok(())
    } else {
        Err(Failure::general(problems.join("; "), "check `quorate members`, then retry"))
    }
}

/// Builds the confirmation prompt for `--accept-data-loss`.
fn data_loss_prompt(partition: Option<u32>, everywhere: bool) -> String {
    let suffix = partition.map_or_else(String::new, |partition| format!(" of partition {partition}"));
    let target_names = if everywhere { "any member" } else { "any selected member" };
    format!(
        "Keys{suffix} that no replica can read will be discarded, and {target_names} whose data directory was rolled \
            back to before a tombstone GC will delete its whole copy, readable or not. Data stored nowhere else is \
            permanently lost. Continue?"
    )
}

/// Polling state of the repair running on one node.
struct TrackedRepair<'a> {
    node: String,
    client: &'a Client,
    id: String,
    /// The time by which the node must respond again.
    deadline: Deadline<'a>,
    last: Result<OperationView, Error>,
}

impl<'a> TrackedRepair<'a> {
    fn is_finished(&self) -> bool {
        self.last.as_ref().map_or(true, |operation| !matches!(operation.state.as_str(), "" | "running"))
    }

    /// Returns the node's name and the reason, if its repair is running but blocked.
    fn blocked_reason(&self) -> Option<(&str, &str)> {
        let operation = self.last.as_ref().ok().filter(|operation| operation.state == "running")?;
        operation.error.as_deref().map(|reason| (self.node.as_str(), reason))
    }

    async fn poll(&mut self, env: &'a Env) {
        if self.is_finished() {
            return;
        }
        match self.client.operation(&self.id).await {
            Ok(operation) => {
                self.last = Ok(operation);
                self.deadline = env.deadline_in(UNREACHABLE_TIMEOUT);
            }
            Err(error) if error.code == ErrorCode::NotKnown || self.deadline.has_passed() => self.last = Err(error),
            Err(_) => {}
        }
    }

    fn into_response(self) -> NodeResponse<OperationView> {
        match self.last {
            Ok(operation) => NodeResponse::success(self.node, operation),
            Err(error) => NodeResponse::failure(&self.node, &error),
        }
    }
}

fn render(responses: &[NodeResponse<OperationView>], paint: OutputStyle) -> String {
    let mut all = RepairView::default();
    let mut rows = Vec::new();
    for operation in responses.iter().filter_map(|one| one.body.as_ref()) {
        let Some(repair) = &operation.repair else { continue };
        rows.push(vec![
            Cell::new(&repair.node),
            state_cell(&operation.state),
            Cell::new(repair.compared),
            Cell::new(repair.differed),
            Cell::new(repair.keys),
            Cell::new(repair.repaired),
            Cell::new(size(repair.bytes)),
        ]);
        all.dry_run = repair.dry_run;
        all.compared += repair.compared;
        all.differed += repair.differed;
        all.keys += repair.keys;
        all.repaired += repair.repaired;
        all.bytes += repair.bytes;
        all.given_up += repair.given_up;
    }
    let mut text = table(&["ON", "STATE", "COMPARED", "DIFFERED", "KEYS", "REPAIRED", "BYTES"], rows, paint);
    let RepairView { compared, differed, keys, repaired, bytes, given_up, dry_run, .. } = all;
    let done = if dry_run {
        "nothing was changed (dry run)".to_owned()
    } else {
        format!("{repaired} repaired, {} exchanged", size(bytes))
    };
    let found = match differed {
        0 => "no difference".to_owned(),
        _ => format!("{differed} found a difference, in {keys} keys; {done}"),
    };
    let summary = format!("{compared} comparisons, each of one partition on two of its owners: {found}");
    text += &format!("\n{}\n", paint.wrapped(&summary, 0));
    if given_up > 0 {
        text += &format!("{given_up} keys with no readable replica were discarded\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finished_repair(node: &str, dry_run: bool, keys: u64) -> NodeResponse<OperationView> {
        let repaired = if dry_run { 0 } else { keys };
        let node = node.to_owned();
        let bytes = 100 * repaired;
        let repair =
            RepairView { node, dry_run, compared: 64, differed: 3, keys, repaired, bytes, ..RepairView::default() };
        let operation =
            OperationView { state: "done".into(), repair: Some(repair.clone()), ..OperationView::default() };
        NodeResponse { node: repair.node, body: Some(operation), unreached: None }
    }

    #[test]
    fn data_loss_prompt_mentions_readable_copies() {
        let all = data_loss_prompt(Some(17), true);
        assert!(all.starts_with("Keys of partition 17 that no replica can read"), "{all}");
        assert!(all.contains("any member") && all.contains("whole copy, readable or not"), "{all}");
        assert!(data_loss_prompt(Some(17), false).contains("any selected member"));
    }

    #[test]
    fn summary_totals_all_nodes() {
        let gone = NodeResponse::failure("n3", &"refused");
        let text =
            render(&[finished_repair("n1", false, 5), finished_repair("n2", false, 2), gone], OutputStyle::plain());
        let lines = [
            "ON  STATE  COMPARED  DIFFERED  KEYS  REPAIRED  BYTES",
            "n1  done   64        3         5     5         500 B",
            "n2  done   64        3         2     2         200 B",
            "",
            "128 comparisons, each of one partition on two of its owners: 6 found a difference, in 7 keys; 7 repaired, \
             700 B exchanged",
        ];
        assert_eq!(text, lines.join("\n") + "\n");
        let dry = render(&[finished_repair("n1", true, 5)], OutputStyle::plain());
        assert!(dry.contains("in 5 keys; nothing was changed (dry run)"), "{dry}");
    }
}
