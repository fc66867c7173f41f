//! `quorate fault`: injects and clears faults on clusters that have fault injection enabled.
//!
//! Each node controls only its own end of a link, so partitions and delays are set and cleared on both ends.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, Subcommand};
use comfy_table::Cell;
use serde::Serialize;

use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::{NodeResponse, admin_client, member_clients, target_clients};
use crate::cli::support::output::{Exit, Failure, OutputStyle, note, print_as, table};
use crate::client::Client;
use crate::kv::admin::{DiskFault, DiskFaultView, FaultKind, FaultRequest, FaultsView, MemberView};
use crate::kv::{Error, ErrorCode};
use crate::platform::env::join::join_all;

pub(super) const FAULT: &str = "\
Works only with `quorate dev`, `quorate demo --keep` and nodes started with --enable-faults. `quorate status` shows
the active faults of the node that it queries.

Examples:
  quorate fault cut n3                         partition n3 from the other nodes
  quorate fault slow n2 --by 100ms
  quorate fault hang-disk n2                   n2 keeps running, but cannot flush
  quorate fault kill n3                        simulate a power failure
  quorate fault show
  quorate fault heal                           clear all faults";

const CUT: &str = "\
The named nodes can still reach each other. Clients can still reach every node.

Examples:
  quorate fault cut n3
  quorate fault cut us                         cut off the region us
  quorate fault cut n1 n2                      two sides: n1 with n2, and the others";

const SLOW: &str = "\
Every peer message to or from the named nodes is delayed, so a round trip is delayed twice.

Examples:
  quorate fault slow n3 --by 100ms";

const SLOW_DISK: &str = "\
Each flush of the node's disk takes longer. A node whose disk is much slower than the others' is reported as degraded,
and requests avoid it.

Examples:
  quorate fault slow-disk n3 400ms";

const HANG_DISK: &str = "\
The node keeps running, but no flush of its disk finishes until it is healed or stopped.

Examples:
  quorate fault hang-disk n3";

const PAUSE: &str = "\
A paused node responds to neither clients nor peers. It processes the pending requests once it is healed.

Examples:
  quorate fault pause n3";

const KILL: &str = "\
The node stops immediately, without a clean shutdown. `quorate fault heal` restarts a `quorate dev` node. A standalone
server must be restarted manually.

Examples:
  quorate fault kill n3";

const SKEW: &str = "\
Examples:
  quorate fault skew n3 --by 400ms             ahead
  quorate fault skew n3 --by 400ms --behind";

const HEAL: &str = "\
Examples:
  quorate fault heal                           every node
  quorate fault heal n3";

const SHOW: &str = "\
Examples:
  quorate fault show
  quorate fault show -o json";

#[derive(Args, Debug)]
pub(super) struct FaultArgs {
    #[command(subcommand)]
    command: FaultCommand,
}

#[derive(Subcommand, Debug)]
enum FaultCommand {
    /// Partition nodes from the rest of the cluster.
    #[command(after_help = CUT)]
    Cut(NodesArgs),
    /// Delay messages between the named nodes and the rest of the cluster.
    #[command(after_help = SLOW)]
    Slow(SlowArgs),
    /// Delay the disk flushes of a node.
    #[command(after_help = SLOW_DISK)]
    SlowDisk(SlowDiskArgs),
    /// Block the disk flushes of nodes.
    #[command(after_help = HANG_DISK)]
    HangDisk(NodesArgs),
    /// Make nodes unresponsive.
    #[command(after_help = PAUSE)]
    Pause(NodesArgs),
    /// Crash nodes, as in a power failure.
    #[command(after_help = KILL)]
    Kill(NodesArgs),
    /// Skew the clocks of nodes.
    #[command(after_help = SKEW)]
    Skew(SkewArgs),
    /// Clear the faults of the named nodes, or of all nodes.
    #[command(after_help = HEAL)]
    Heal(HealArgs),
    /// List the active faults.
    #[command(after_help = SHOW, visible_alias = "list")]
    Show(AdminArgs),
}

#[derive(Args, Debug)]
struct NodesArgs {
    /// Members or whole regions, by name.
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Args, Debug)]
struct SlowArgs {
    /// Delay added to each message.
    #[arg(long, value_name = "TIME", default_value = "100ms", value_parser = crate::cli::config::duration)]
    by: Duration,
    #[command(flatten)]
    which: NodesArgs,
}

#[derive(Args, Debug)]
struct SlowDiskArgs {
    /// A member or a whole region, by name.
    #[arg(value_name = "NODE")]
    member: String,
    /// Delay added to each flush, from 1ms to 1h.
    #[arg(value_name = "TIME", default_value = "400ms", value_parser = crate::cli::config::duration)]
    delay: Duration,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Args, Debug)]
struct SkewArgs {
    /// Clock offset.
    #[arg(long, value_name = "TIME", value_parser = crate::cli::config::duration)]
    by: Duration,
    /// Set the clock back instead of forward.
    #[arg(long)]
    behind: bool,
    #[command(flatten)]
    which: NodesArgs,
}

#[derive(Args, Debug)]
struct HealArgs {
    /// Members or whole regions, by name. Default: all.
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// One request to one node.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Step {
    at: String,
    request: FaultRequest,
}

pub(super) async fn fault(args: FaultArgs) -> Result<(), Failure> {
    let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    let (admin, named, kind, ms) = match args.command {
        FaultCommand::Show(admin) => return show(&admin).await,
        FaultCommand::SlowDisk(args) => {
            let fault = DiskFault::Slow { ms: millis(args.delay).unsigned_abs() };
            return inject_disk_fault(&args.admin, &[args.member], fault).await;
        }
        FaultCommand::HangDisk(args) => return inject_disk_fault(&args.admin, &args.nodes, DiskFault::Hang {}).await,
        FaultCommand::Cut(args) => (args.admin, args.nodes, FaultKind::Cut, None),
        FaultCommand::Slow(args) => (args.which.admin, args.which.nodes, FaultKind::Slow, Some(millis(args.by))),
        FaultCommand::Pause(args) => (args.admin, args.nodes, FaultKind::Pause, None),
        FaultCommand::Kill(args) => (args.admin, args.nodes, FaultKind::Kill, None),
        FaultCommand::Skew(args) => {
            let ms = millis(args.by) * if args.behind { -1 } else { 1 };
            (args.which.admin, args.which.nodes, FaultKind::Skew, Some(ms))
        }
        FaultCommand::Heal(args) => (args.admin, args.nodes, FaultKind::Heal, None),
    };
    let members = member_clients(&admin).await?;
    let names: Vec<&str> = members.iter().map(|(name, _)| name.as_str()).collect();
    let named = resolve_names(&admin, &named).await?;
    let mut unreached = Vec::new();
    for Step { at, request } in steps(&names, &named, kind, ms) {
        let Some((_, client)) = members.iter().find(|(name, _)| *name == at) else { continue };
        match client.set_fault(&request).await {
            Ok(_) => {}
            Err(error) if error.code == ErrorCode::Unreachable => unreached.push(at),
            Err(error) => return Err(fault_failure(&at, &error)),
        }
    }
    unreached.sort();
    unreached.dedup();
    if kind == FaultKind::Heal {
        unreached = revive(&members, unreached).await;
    }
    // Ignore unreachable nodes that are only the far end of a link: that link is already down.
    let missed: Vec<String> = unreached.into_iter().filter(|node| named.contains(node)).collect();
    ensure_all_reached(&missed)?;
    match kind {
        FaultKind::Heal => note(&format!("{}: faults cleared", named.join(" "))),
        _ => note_injected(&named),
    }
    Ok(())
}

async fn inject_disk_fault(admin: &AdminArgs, names: &[String], fault: DiskFault) -> Result<(), Failure> {
    let members = member_clients(admin).await?;
    let named = resolve_names(admin, names).await?;
    let mut missed = Vec::new();
    for (name, client) in members.iter().filter(|(name, _)| named.contains(name)) {
        match client.set_disk_fault(fault).await {
            Ok(_) => {}
            Err(error) if error.code == ErrorCode::Unreachable => missed.push(name.clone()),
            Err(error) => return Err(fault_failure(name, &error)),
        }
    }
    ensure_all_reached(&missed)?;
    note_injected(&named);
    Ok(())
}

fn ensure_all_reached(missed: &[String]) -> Result<(), Failure> {
    if missed.is_empty() {
        return Ok(());
    }
    let next = "restart a `quorate dev` node with `quorate fault heal`, or a standalone server manually";
    Err(Failure::general(format!("cannot reach the admin API of {}", missed.join(", ")), next))
}

fn note_injected(named: &[String]) {
    note(&format!("fault injected; clear it with `quorate fault heal {}`", named.join(" ")));
}

async fn resolve_names(admin: &AdminArgs, names: &[String]) -> Result<Vec<String>, Failure> {
    let status = admin_client(admin)?.status().await.map_err(Failure::from_read_error)?;
    select_members(&status.members, names)
}

/// Expands member and region names into member names. No names select all members; a member hides a region of its name.
fn select_members(members: &[MemberView], names: &[String]) -> Result<Vec<String>, Failure> {
    let all: BTreeSet<&str> = members.iter().map(|member| member.name.as_str()).collect();
    let regions: BTreeSet<&str> = members.iter().map(|member| member.region.as_str()).collect();
    if let Some(unknown) = names.iter().find(|name| !all.contains(name.as_str()) && !regions.contains(name.as_str())) {
        let mut text = format!("unknown member {unknown:?}; the members are {}", Vec::from_iter(all).join(", "));
        if regions.len() > 1 {
            text += &format!(", and the regions are {}", Vec::from_iter(regions).join(", "));
        }
        return Err(Failure::new(Exit::NotFound, text, "`quorate members`"));
    }
    let by_region = |member: &MemberView| names.contains(&member.region) && !all.contains(member.region.as_str());
    let selected =
        members.iter().filter(|member| names.is_empty() || names.contains(&member.name) || by_region(member));
    let mut selected: Vec<String> = selected.map(|member| member.name.clone()).collect();
    selected.sort();
    Ok(selected)
}

fn fault_failure(node: &str, error: &Error) -> Failure {
    match error.code {
        ErrorCode::NotKnown => {
            let next = "enable fault injection with `quorate server --enable-faults`, or use `quorate dev`";
            Failure::general(format!("{node}: {}", error.detail), next)
        }
        _ => Failure::from_write_error(error),
    }
}

/// Returns the per-node requests that apply a fault to the `named` nodes.
fn steps(members: &[&str], named: &[String], kind: FaultKind, ms: Option<i64>) -> Vec<Step> {
    let request = FaultRequest { ms, ..FaultRequest::new(kind) };
    let step = |at: &str, peer: Option<&str>| Step {
        at: at.to_owned(),
        request: FaultRequest { peer: peer.map(str::to_owned), ..request.clone() },
    };
    let own = named.iter().map(|node| step(node, None));
    let others = || members.iter().filter(|member| !named.iter().any(|node| node == *member));
    let links = || {
        let both = |node: &str, other: &str| [step(node, Some(other)), step(other, Some(node))];
        named.iter().flat_map(move |node| others().flat_map(move |other| both(node, other)))
    };
    match kind {
        FaultKind::Cut | FaultKind::Slow => links().collect(),
        FaultKind::Heal => own.chain(links().filter(|step| !named.contains(&step.at))).collect(),
        FaultKind::Pause | FaultKind::Kill | FaultKind::Skew => own.collect(),
    }
}

/// Tries to restart each unreachable node through another node in the same process. Returns those not restarted.
async fn revive(members: &[(String, Client)], gone: Vec<String>) -> Vec<String> {
    let mut left = Vec::new();
    for node in gone {
        let request = FaultRequest { node: Some(node.clone()), ..FaultRequest::new(FaultKind::Heal) };
        let mut back = false;
        for (_, client) in members.iter().filter(|(name, _)| *name != node) {
            back = back || client.set_fault(&request).await.is_ok();
        }
        if !back {
            left.push(node);
        }
    }
    left
}

/// All the active faults of one node.
#[derive(Serialize)]
struct NodeFaults {
    #[serde(flatten)]
    general: FaultsView,
    #[serde(flatten)]
    storage: DiskFaultView,
}

async fn node_faults(client: &Client) -> Result<NodeFaults, Error> {
    Ok(NodeFaults { general: client.faults().await?, storage: client.disk_fault().await? })
}

async fn show(args: &AdminArgs) -> Result<(), Failure> {
    let nodes = target_clients(args).await?;
    let requests = nodes.iter().map(async |(name, client)| (name, node_faults(client).await));
    let mut responses = Vec::new();
    for (name, answer) in join_all(requests).await {
        responses.push(match answer {
            Ok(view) => NodeResponse::success(view.general.node.clone(), view),
            Err(error) if error.code == ErrorCode::NotKnown => return Err(fault_failure(name, &error)),
            Err(error) => NodeResponse::failure(name, &error.detail),
        });
    }
    print_as(args.connection.output, &responses, |_, paint| render(&responses, paint))
}

fn render(responses: &[NodeResponse<NodeFaults>], paint: OutputStyle) -> String {
    let row = |response: &NodeResponse<NodeFaults>| {
        let faults = match (&response.body, &response.unreached) {
            (Some(view), _) if view.general.faults.is_empty() && view.storage.disk.is_none() => "none".to_owned(),
            (Some(view), _) => view.general.line_with_disk(view.storage.disk),
            (None, reason) => format!("unreachable: {}", reason.as_deref().unwrap_or("-")),
        };
        vec![Cell::new(&response.node), Cell::new(faults)]
    };
    table(&["NODE", "FAULTS"], responses.iter().map(row).collect(), paint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link_ends(named: &[&str], kind: FaultKind) -> Vec<String> {
        let named: Vec<String> = named.iter().map(|name| (*name).to_owned()).collect();
        let steps = steps(&["n1", "n2", "n3"], &named, kind, None);
        steps.into_iter().map(|step| format!("{}-{}", step.at, step.request.peer.unwrap_or_default())).collect()
    }

    #[test]
    fn link_faults_are_set_and_cleared_at_both_ends() {
        assert_eq!(link_ends(&["n3"], FaultKind::Cut), ["n3-n1", "n1-n3", "n3-n2", "n2-n3"]);
        assert_eq!(
            link_ends(&["n1", "n2"], FaultKind::Cut),
            ["n1-n3", "n3-n1", "n2-n3", "n3-n2"],
            "they reach each other"
        );
        assert_eq!(link_ends(&["n3"], FaultKind::Heal), ["n3-", "n1-n3", "n2-n3"]);
        assert_eq!(link_ends(&["n1", "n2", "n3"], FaultKind::Heal), ["n1-", "n2-", "n3-"]);
        assert_eq!(link_ends(&["n2"], FaultKind::Pause), ["n2-"]);
    }
}
