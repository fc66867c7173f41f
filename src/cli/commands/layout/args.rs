//! Arguments and help text of `quorate layout`.

use clap::{Args, Subcommand};

use crate::cli::support::args::{AdminArgs, PairError};

/// Plan, review and commit layout changes.
#[derive(Args, Debug)]
pub(in crate::cli) struct LayoutArgs {
    #[command(subcommand)]
    pub(super) command: LayoutCommand,
}

#[derive(Subcommand, Debug)]
pub(super) enum LayoutCommand {
    /// Preview a change: partition assignment, data to copy and risks. Changes nothing.
    #[command(after_help = PLAN)]
    Plan(Box<PlanArgs>),
    /// Commit a plan as the next layout.
    #[command(after_help = COMMIT)]
    Commit(CommitArgs),
    /// Abort the change in progress and restore the previous owners.
    #[command(after_help = ABORT)]
    Abort(AbortArgs),
    /// Remove permanently lost members immediately, even during a layout change.
    #[command(after_help = SKIP)]
    Skip(SkipArgs),
    /// Force a new layout without consensus, as a last resort when a majority of its voters is lost.
    #[command(after_help = FORCE)]
    Force(ForceArgs),
    /// Reopen the store buckets of a fleet that may have lost writes.
    #[command(after_help = ACCEPT_DATA_LOSS)]
    AcceptDataLoss(AcceptArgs),
    /// Show the live layouts, each member's progress and the members that a change is waiting for.
    #[command(after_help = SHOW)]
    Show(AdminArgs),
    /// List the layouts known to a node and the changes in each.
    #[command(after_help = HISTORY)]
    History(AdminArgs),
}

const PLAN: &str = "\
Identify members by name or ID. Combine changes in one plan so that data moves only once. `quorate layout show` lists
the nodes that can be added. The node that creates a plan keeps it for ten minutes.

Examples:
  quorate layout plan --add n4 --add n5
  quorate layout plan --leave n2                          decommission n2 after copying its data
  quorate layout plan --remove n3                         n3 is permanently lost
  quorate layout plan --replace n3=n6                     n3 is lost; n6 takes over its partitions
  quorate layout plan --weight n1=200 --zone n2=b
  quorate layout plan --abort                             preview aborting the change in progress
  quorate layout plan --add n4 -o json";

const COMMIT: &str = "\
Fails without effect if another layout was committed since the plan was made. The change runs in the background;
--wait only follows its progress.

Examples:
  quorate layout commit 5b2f8c1d9e0a7643 --version 8
  quorate layout commit 5b2f8c1d9e0a7643 --version 8 --wait";

const ABORT: &str = "\
A joining node that is down is dropped as well. Use --remove for members that were lost during the change.

Examples:
  quorate layout abort
  quorate layout abort --remove n3 --wait";

const SKIP: &str = "\
Declares that these members have stopped permanently. No data is copied from them. If one restarts, it is rejected and
must rejoin as a new node with an empty data directory.

Examples:
  quorate layout skip n3
  quorate layout skip n3 n4 --accept-data-loss --yes      even if they are most of a partition's replicas";

const FORCE: &str = "\
Name ALL lost members. Run this once, on one surviving node, while all survivors are up. If a named member is still
running, the cluster splits in two and the writes acknowledged by the other side are lost.

Examples:
  quorate layout force --gone n3 --gone n4 --gone n5 --accept-data-loss";

const ACCEPT_DATA_LOSS: &str = "\
The stores then hold what the surviving members have. Make sure that the missing members have stopped: writes that they
still acknowledge are lost too. Changes nothing if the stores are open.

Examples:
  quorate layout accept-data-loss
  quorate layout accept-data-loss --yes --wait";

const SHOW: &str = "\
ACK: the layout a member uses, with no requests in flight on older ones. SYNCED: the live layouts whose data it has.
READS: the oldest layout it serves reads in. A change is complete when all three reach the newest layout.

Examples:
  quorate layout show
  quorate layout show -o json";

const HISTORY: &str = "\
Examples:
  quorate layout history
  quorate layout history --admin http://127.0.0.1:7411";

/// A parsed `NAME=VALUE` argument.
type Pair = (String, String);

fn pair(text: &str) -> Result<Pair, PairError> {
    let (name, value) = text.split_once('=').ok_or(PairError::Expected("NAME=VALUE, such as n1=b"))?;
    if name.is_empty() || value.is_empty() {
        return Err(PairError::Expected("NAME=VALUE with a non-empty name and value"));
    }
    Ok((name.to_owned(), value.to_owned()))
}

fn weight(text: &str) -> Result<(String, u32), PairError> {
    let (name, value) = pair(text)?;
    let number = value.parse().map_err(|_| PairError::Weight(value))?;
    Ok((name, number))
}

#[derive(Args, Debug)]
pub(super) struct PlanArgs {
    /// Add a node to the cluster.
    #[arg(long, value_name = "NAME")]
    pub(super) add: Vec<String>,
    /// Decommission a live member after copying its data.
    #[arg(long, value_name = "NAME")]
    pub(super) leave: Vec<String>,
    /// Remove a permanently lost member.
    #[arg(long, value_name = "NAME")]
    pub(super) remove: Vec<String>,
    /// Replace a permanently lost member with a new node.
    #[arg(long, value_name = "OLD=NEW", value_parser = pair)]
    pub(super) replace: Vec<Pair>,
    /// A member's new share of the load.
    #[arg(long, value_name = "NAME=WEIGHT", value_parser = weight)]
    pub(super) weight: Vec<(String, u32)>,
    /// A member's new zone.
    #[arg(long, value_name = "NAME=ZONE", value_parser = pair)]
    pub(super) zone: Vec<Pair>,
    /// A member's new region.
    #[arg(long, value_name = "NAME=REGION", value_parser = pair)]
    pub(super) region: Vec<Pair>,
    /// Abort the change in progress. Can only be combined with --remove.
    #[arg(long)]
    pub(super) abort: bool,
    /// Recompute the partition placement, even if membership is unchanged.
    #[arg(long)]
    pub(super) rebalance: bool,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}

/// Flags for accepting the risks of a layout change and waiting for it.
#[derive(Args, Debug)]
pub(super) struct CommitFlags {
    /// Proceed even if some partitions would have too few live replicas for a quorum.
    #[arg(long)]
    pub(super) force: bool,
    /// Proceed even if acknowledged writes may be lost.
    #[arg(long)]
    pub(super) accept_data_loss: bool,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(super) yes: bool,
    /// Wait until the change is complete.
    #[arg(long)]
    pub(super) wait: bool,
}

#[derive(Args, Debug)]
pub(super) struct CommitArgs {
    /// The plan ID printed by `quorate layout plan`.
    pub(super) plan: String,
    /// The layout version that the plan creates. Guards against committing a change that was not reviewed.
    #[arg(long)]
    pub(super) version: u64,
    #[command(flatten)]
    pub(super) accepts: CommitFlags,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}

#[derive(Args, Debug)]
pub(super) struct AbortArgs {
    /// Also remove this member, which was lost during the change.
    #[arg(long, value_name = "NAME")]
    pub(super) remove: Vec<String>,
    #[command(flatten)]
    pub(super) accepts: CommitFlags,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}

#[derive(Args, Debug)]
pub(super) struct SkipArgs {
    /// Members that have stopped permanently.
    #[arg(required = true, value_name = "NAME")]
    pub(super) members: Vec<String>,
    #[command(flatten)]
    pub(super) accepts: CommitFlags,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}

#[derive(Args, Debug)]
pub(super) struct ForceArgs {
    /// A permanently lost member.
    #[arg(long, required = true, value_name = "NAME")]
    pub(super) gone: Vec<String>,
    /// Accept that acknowledged writes may be lost. Always required for this command.
    #[arg(long)]
    pub(super) accept_data_loss: bool,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(super) yes: bool,
    /// Wait until the change is complete.
    #[arg(long)]
    pub(super) wait: bool,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}

#[derive(Args, Debug)]
pub(super) struct AcceptArgs {
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(super) yes: bool,
    /// Wait until every member has reopened its stores.
    #[arg(long)]
    pub(super) wait: bool,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}
