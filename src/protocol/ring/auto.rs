//! Layout changes that need no operator: admitting joiners, replacing wiped nodes, abandoning failed joins, making new
//! members voters, and removing members that have finished leaving.
//!
//! [`next_auto_change`] computes the change from this node's state; Paxos resolves concurrent proposals. All other
//! changes need an operator command, which `status` suggests.

use std::collections::BTreeSet;
use std::time::Duration;

use super::live::ChainView;
use super::{Layout, Member, change, planner, risk};
use crate::protocol::types::StoreId;

pub use crate::protocol::ring::compat::auto_aliases::*;

/// Downtime after which a joiner that never finished syncing is removed.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(60);

/// This node's observations, from which automatic layout changes are computed.
pub struct AutoChangeInputs<'a> {
    /// The nodes waiting to join.
    pub joiners: &'a [Member],
    /// Whether joiners are admitted automatically.
    pub auto_join: bool,
    /// Members with partitions that need recovery. The data loss check treats them as lost.
    pub in_doubt: &'a BTreeSet<StoreId>,
    /// Newest layout version this node has accepted in Paxos or fenced at, or 0. It will not `sync_ack` an older one.
    pub pledged: u64,
    /// Returns how long a member has been down, or `None` if it is up.
    pub down_for: &'a dyn Fn(StoreId) -> Option<Duration>,
}

/// The reason for an automatic layout change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AutoChangeReason {
    /// The named nodes are waiting to join.
    Join(Vec<String>),
    /// The named nodes were wiped and are rejoining with the same name and address but a new store.
    Replace(Vec<String>),
    /// The named joiners failed before they finished syncing.
    GiveUp(Vec<String>),
    /// The layout is repeated to make its new members Paxos voters.
    Same,
    /// The named members have handed over all partitions and can be removed.
    Leave(Vec<String>),
    /// These members were wiped during a change, which continues without them. Check [`risk::data_loss_risks`] first.
    Skip(BTreeSet<StoreId>, Vec<String>),
    /// This node accepted a proposal that was never decided. Left open, it blocks the current change and would win over
    /// the next one, however much later that is proposed.
    Undecided,
}

impl std::fmt::Display for AutoChangeReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Join(names) => write!(f, "adding {}", names.join(", ")),
            Self::Replace(names) => write!(f, "replacing the wiped store of {}", names.join(", ")),
            Self::GiveUp(names) => write!(f, "{} died while joining", names.join(", ")),
            Self::Same => write!(f, "making the new members voters"),
            Self::Leave(names) => write!(f, "{} has left", names.join(", ")),
            Self::Undecided => write!(f, "finishing an interrupted layout proposal"),
            Self::Skip(_, names) => write!(f, "{} was wiped in the middle of a change", names.join(", ")),
        }
    }
}

/// The reason a node cannot be admitted automatically.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JoinDeclined {
    /// A different member has the joiner's name, address or node id.
    Clash {
        /// The joiner's name.
        name: String,
        /// The conflicting member's name.
        with: String,
    },
    /// The member that the joiner would replace is still up.
    OldIsUp(String),
    /// The old store may have the only copy of some writes, so an operator must accept the loss.
    MayLose(String),
}

impl std::fmt::Display for JoinDeclined {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Clash { name, with } => {
                write!(
                    f,
                    "{name} cannot join: member {with} has the same name or address; configure a unique name and \
                 address"
                )
            }
            Self::OldIsUp(name) => {
                write!(
                    f,
                    "{name} cannot rejoin with a new data directory while its old process still answers; stop that \
                 process"
                )
            }
            Self::MayLose(name) => write!(
                f,
                "{name} cannot be replaced or removed automatically, because it may have had the only copy of \
                 some writes; to accept losing them, run `quorate layout skip {name} --accept-data-loss`"
            ),
        }
    }
}

/// Returns the automatic layout change to propose now, if any, and the joiners that cannot be admitted.
#[must_use]
pub fn next_auto_change(
    view: ChainView<'_>,
    seen: &AutoChangeInputs<'_>,
) -> (Option<(AutoChangeReason, Layout)>, Vec<JoinDeclined>) {
    let newest = view.chain.newest();
    if !view.is_complete() {
        return (unblock_change(view, seen), Vec::new());
    }
    let (mut declined, mut joining, mut replacing) = (Vec::new(), Vec::new(), Vec::new());
    let mut members = newest.members().to_vec();
    let candidates = seen.joiners.iter().filter(|_| seen.auto_join).filter(|joiner| {
        newest.member_by_store(joiner.store).is_none() && !view.chain.removed_stores().contains(&joiner.store)
    });
    for joiner in candidates {
        let in_way = members.iter().position(|member| {
            member.name == joiner.name || member.peer_address == joiner.peer_address || member.node == joiner.node
        });
        match in_way {
            None => {
                joining.push(joiner.name.clone());
                members.push(joiner.clone());
            }
            Some(index) => {
                let old = &members[index];
                let comes_back = old.name == joiner.name
                    && old.peer_address == joiner.peer_address
                    && newest.member_by_store(old.store).is_some();
                let lost = || risk::data_loss_risks(view.chain, &BTreeSet::from([old.store]), seen.in_doubt, &[]);
                if !comes_back {
                    declined.push(JoinDeclined::Clash { name: joiner.name.clone(), with: old.name.clone() });
                } else if (seen.down_for)(old.store).is_none() {
                    declined.push(JoinDeclined::OldIsUp(joiner.name.clone()));
                } else if !replacing.is_empty() {
                    // Replace one at a time: the data loss check assumes that the other members survive.
                } else if !lost().is_empty() {
                    declined.push(JoinDeclined::MayLose(joiner.name.clone()));
                } else {
                    replacing.push(joiner.name.clone());
                    members[index] = joiner.clone();
                }
            }
        }
    }
    let changed = |reason: AutoChangeReason, layout: Result<Layout, super::LayoutError>| {
        layout.ok().map(|layout| (reason, layout))
    };
    let leaving: Vec<String> = newest.leaving().map(|member| member.name.clone()).collect();
    let proposal = if !replacing.is_empty() {
        changed(AutoChangeReason::Replace(replacing), planner::plan(newest, members))
    } else if !joining.is_empty() {
        changed(AutoChangeReason::Join(joining), planner::plan(newest, members))
    } else if let (true, true, waiting @ [_, ..]) = (leaving.is_empty(), seen.auto_join, &idle_members(newest)[..])
        && let Ok(layout) = planner::plan(newest, members)
        && idle_members(&layout).len() < waiting.len()
    {
        // Require progress, or a member that can get no partitions would trigger this change forever.
        Some((AutoChangeReason::Join(waiting.to_vec()), layout))
    } else if let Some(layout) = change::follow_up(view.chain).ok().flatten() {
        let reason = if leaving.is_empty() { AutoChangeReason::Same } else { AutoChangeReason::Leave(leaving) };
        Some((reason, layout))
    } else if seen.pledged > newest.version() {
        // Resolve the open proposal now, so that it does not surface during a later, unrelated change.
        change::repeat_newest(view.chain).ok().map(|layout| (AutoChangeReason::Undecided, layout))
    } else {
        None
    };
    (proposal, declined)
}

/// Returns the names of non-leaving members without partitions, because their join was aborted or their weight is too
/// low.
#[must_use]
pub fn idle_members(layout: &Layout) -> Vec<String> {
    let idle = |member: &&Member| member.weight > 0 && layout.partitions_of(member.store).is_empty();
    layout.members().iter().filter(idle).map(|member| member.name.clone()).collect()
}

/// Returns a layout that unblocks a stuck change. It aborts the change if a joiner died, resolves an undecided
/// proposal, or skips a member that is waiting to rejoin after being wiped.
fn unblock_change(view: ChainView<'_>, seen: &AutoChangeInputs<'_>) -> Option<(AutoChangeReason, Layout)> {
    let (base, newest) = (view.chain.live().first()?, view.chain.newest());
    let synced = |store| view.trackers.of(store).synced.contains(&newest.version());
    let wiped = |member: &Member| {
        seen.auto_join
            && (seen.down_for)(member.store).is_some()
            && seen.joiners.iter().any(|joiner| {
                joiner.store != member.store && joiner.name == member.name && joiner.peer_address == member.peer_address
            })
    };
    let joined = |member: &Member| base.member_by_store(member.store).is_none();
    let gone = |member: &Member| {
        let down_long = (seen.down_for)(member.store).is_some_and(|down| down >= GIVE_UP_AFTER);
        joined(member) && !synced(member.store) && (down_long || wiped(member))
    };
    let names = |members: &[&Member]| members.iter().map(|member| member.name.clone()).collect();
    let stores = |members: &[&Member]| members.iter().map(|member| member.store).collect::<BTreeSet<_>>();
    let dead: Vec<&Member> = newest.members().iter().filter(|member| gone(member)).collect();
    if !dead.is_empty() {
        let layout = change::abort(view.chain, &stores(&dead)).ok()?;
        return Some((AutoChangeReason::GiveUp(names(&dead)), layout));
    }
    if seen.pledged > newest.version() && view.all_synced(newest) {
        // Paxos adopts any accepted value; otherwise this proposal aborts the change. Repeat the layout instead if it
        // is already an abort or the old owners were removed.
        let reverted = change::abort(view.chain, &BTreeSet::new()).ok();
        let reverted = reverted.filter(|reverted| change::classify_successor(view.chain, false, reverted).is_ok());
        let next = reverted.map_or_else(|| change::repeat_newest(view.chain), Ok);
        return Some((AutoChangeReason::Undecided, next.ok()?));
    }
    let first = newest.members().iter().find(|member| wiped(member))?;
    let layout = change::skip(view.chain, &stores(&[first])).ok()?;
    Some((AutoChangeReason::Skip(stores(&[first]), names(&[first])), layout))
}

#[cfg(test)]
mod tests;
