//! Layout changes that need no operator: admitting joiners, replacing wiped nodes, abandoning failed joins, making new
//! members voters, and removing members that have finished leaving.
//!
//! `next_auto_change` computes the change from the observations that the members agree on (see `agreement`); Paxos
//! resolves concurrent proposals. All other changes need an operator command, which `status` suggests.
//!
//! `dynamo::cluster::auto_layout` proposes them, with the observations of `dynamo::cluster::member_watch`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::hold::hold_positions;
use super::live::ChainView;
use super::movers::Movers;
use super::{change, risk};
use crate::protocol::ring::planning::planner;
use crate::protocol::ring::{Layout, LayoutError, Member};
use crate::protocol::types::StoreId;

pub(crate) mod agreement;
pub(crate) mod rescue;

/// Downtime after which the change of a joiner that never finished syncing is aborted.
pub(crate) const GIVE_UP_AFTER: Duration = Duration::from_secs(60);

/// The observations from which automatic layout changes are computed.
pub(crate) struct AutoChangeInputs<'a> {
    /// The nodes waiting to join.
    pub(crate) joiners: &'a [Member],
    /// Whether joiners are admitted automatically.
    pub(crate) auto_join: bool,
    /// Members with partitions that need recovery. The data loss check treats them as lost.
    pub(crate) in_doubt: &'a BTreeSet<StoreId>,
    /// Newest layout version this node has accepted in Paxos or fenced at, or 0. It will not `sync_ack` an older one.
    pub(crate) pledged: u64,
    /// Returns how long a member has been down or unable to store data, or `None` if it is available.
    pub(crate) down_for: &'a dyn Fn(StoreId) -> Option<Duration>,
}

/// The reason that a change would not finish, or would fail requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NeedsDownMembers(pub(crate) BTreeSet<StoreId>);

impl AutoChangeInputs<'_> {
    fn down_for_at_least(&self, layout: &Layout, time: Duration) -> BTreeSet<StoreId> {
        layout.stores().filter(|store| (self.down_for)(*store).is_some_and(|down| down >= time)).collect()
    }

    /// Plans the successor with these members, in which those that are down keep their positions if possible.
    fn plan(&self, view: ChainView<'_>, members: Vec<Member>) -> Result<Layout, LayoutError> {
        let down = self.down_for_at_least(view.chain.newest(), Duration::ZERO);
        hold_positions(view.last_complete(), planner::plan_without(view.chain.newest(), members, &down)?, &down)
    }

    /// Checks that an optional change of the complete newest layout needs no member that is down.
    fn without_down_members(&self, view: ChainView<'_>, layout: Layout) -> Result<Layout, NeedsDownMembers> {
        let newest = view.chain.newest();
        let down = self.down_for_at_least(newest, Duration::ZERO);
        if down.is_empty() {
            return Ok(layout);
        }
        let needed = &Movers::between(newest, &layout, view.chain.removed_stores()).all & &down;
        if needed.is_empty() { Ok(layout) } else { Err(NeedsDownMembers(needed)) }
    }
}

/// The reason for an automatic layout change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AutoChangeReason {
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
    /// These members were wiped during a change, which continues without their old stores. Check [`risk::data_loss_risks`] first.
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
            Self::GiveUp(names) => write!(f, "{} failed while joining", names.join(", ")),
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

impl JoinDeclined {
    /// Returns the name of the node that cannot be admitted.
    pub(crate) fn joiner(&self) -> &str {
        match self {
            Self::Clash { name, .. } | Self::OldIsUp(name) | Self::MayLose(name) => name,
        }
    }
}

impl std::fmt::Display for JoinDeclined {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Clash { name, with } => {
                write!(
                    f,
                    "{name} cannot join: member {with} has the same name or address. If it takes the place of that \
                     member, plan the change with `quorate layout plan --replace {with}={name}`; otherwise configure \
                     a unique name and address"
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

/// The result of [`next_auto_change`].
#[derive(Debug, Default)]
pub(crate) struct AutoChange {
    pub(crate) proposal: Option<(AutoChangeReason, Layout)>,
    pub(crate) declined: Vec<JoinDeclined>,
    /// The reason that joiners wait although they could be admitted.
    pub(crate) postponed: Option<NeedsDownMembers>,
}

/// Returns the automatic layout change to propose now, if any, and the joiners that cannot be admitted.
pub(crate) fn next_auto_change(view: ChainView<'_>, seen: &AutoChangeInputs<'_>) -> AutoChange {
    let newest = view.chain.newest();
    if !view.is_complete() {
        return AutoChange { proposal: unblock_change(view, seen), ..AutoChange::default() };
    }

    let mut declined = Vec::new();
    let mut joining = Vec::new();
    let mut replacing = Vec::new();
    let mut members = newest.members().to_vec();
    let candidates = seen.joiners.iter().filter(|joiner| {
        seen.auto_join && !newest.has_store(joiner.store) && !view.chain.removed_stores().contains(&joiner.store)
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
                let comes_back =
                    old.name == joiner.name && old.peer_address == joiner.peer_address && newest.has_store(old.store);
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

    let mut postponed = None;
    let proposal = if !replacing.is_empty() {
        seen.plan(view, members).ok().map(|layout| (AutoChangeReason::Replace(replacing), layout))
    } else {
        let join = plan_join(view, seen, joining, members).map_err(|needs| postponed = Some(needs));
        join.ok().flatten().or_else(|| tidy_up(view, seen))
    };
    AutoChange { proposal, declined, postponed }
}

/// Returns the layout that gives partitions to the `joining` nodes, and to available members that have none.
fn plan_join(
    view: ChainView<'_>,
    seen: &AutoChangeInputs<'_>,
    joining: Vec<String>,
    members: Vec<Member>,
) -> Result<Option<(AutoChangeReason, Layout)>, NeedsDownMembers> {
    let newest = view.chain.newest();
    let available = |layout: &Layout| -> Vec<String> {
        without_partitions(layout)
            .filter(|member| (seen.down_for)(member.store).is_none())
            .map(|member| member.name.clone())
            .collect()
    };

    let may_reassign = seen.auto_join && newest.leaving().next().is_none();
    let waiting = if may_reassign { available(newest) } else { Vec::new() };
    if joining.is_empty() && waiting.is_empty() {
        return Ok(None);
    }

    let Ok(planned) = seen.plan(view, members) else { return Ok(None) };
    let layout = seen.without_down_members(view, planned)?;
    if !joining.is_empty() {
        return Ok(Some((AutoChangeReason::Join(joining), layout)));
    }
    // Require progress, or a member that can get no partitions would trigger this change forever.
    Ok((available(&layout).len() < waiting.len()).then_some((AutoChangeReason::Join(waiting), layout)))
}

/// Returns the successor of a complete layout that moves no data, if one is due.
fn tidy_up(view: ChainView<'_>, seen: &AutoChangeInputs<'_>) -> Option<(AutoChangeReason, Layout)> {
    let newest = view.chain.newest();
    if let Some(layout) = change::follow_up(view.chain).ok().flatten() {
        let leaving: Vec<String> = newest.leaving().map(|member| member.name.clone()).collect();
        let reason = if leaving.is_empty() { AutoChangeReason::Same } else { AutoChangeReason::Leave(leaving) };
        return Some((reason, layout));
    }

    // Resolve an open proposal now, so that it does not surface during a later, unrelated change.
    if seen.pledged > newest.version() {
        return Some((AutoChangeReason::Undecided, change::repeat_newest(view.chain).ok()?));
    }
    None
}

/// Returns the names of non-leaving members without partitions, because their join was aborted or their weight is too
/// low.
#[must_use]
pub fn idle_members(layout: &Layout) -> Vec<String> {
    without_partitions(layout).map(|member| member.name.clone()).collect()
}

/// Iterates over the non-leaving members without partitions.
fn without_partitions(layout: &Layout) -> impl Iterator<Item = &Member> {
    let mut is_owner = vec![false; layout.members().len()];
    layout.spec().regions.iter().flat_map(|table| &table.owners).for_each(|owner| is_owner[owner.get()] = true);
    let members = layout.members().iter().zip(is_owner);
    members.filter(|(member, is_owner)| member.weight > 0 && !is_owner).map(|(member, _)| member)
}

/// Returns a layout that unblocks a stuck change. It aborts the change if a joiner died, resolves an undecided
/// proposal, or replaces a member that is waiting to rejoin after being wiped.
fn unblock_change(view: ChainView<'_>, seen: &AutoChangeInputs<'_>) -> Option<(AutoChangeReason, Layout)> {
    let base = view.chain.live().first()?;
    let newest = view.chain.newest();
    let synced = |store| view.trackers.of(store).synced.contains(&newest.version());

    let new_store = |member: &Member| {
        let is_successor = |joiner: &&Member| {
            let is_new = joiner.store != member.store && !view.chain.removed_stores().contains(&joiner.store);
            is_new && joiner.name == member.name && joiner.peer_address == member.peer_address
        };
        let successor = seen.joiners.iter().find(is_successor)?;
        (seen.auto_join && (seen.down_for)(member.store).is_some()).then_some(successor)
    };
    let wiped = |member: &Member| new_store(member).is_some();

    let joins = |store| {
        if newest.is_non_voter(store) {
            newest.is_owner(store) && !base.is_owner(store)
        } else {
            !base.has_store(store)
        }
    };
    let gone = |member: &Member| {
        let down_long = (seen.down_for)(member.store).is_some_and(|down| down >= GIVE_UP_AFTER);
        joins(member.store) && !synced(member.store) && (down_long || wiped(member))
    };
    let names = |members: &[&Member]| members.iter().map(|member| member.name.clone()).collect();
    let stores = |members: &[&Member]| members.iter().map(|member| member.store).collect::<BTreeSet<_>>();

    let dead: Vec<&Member> = newest.members().iter().filter(|member| gone(member)).collect();
    let removed: Vec<&Member> =
        dead.iter().copied().filter(|member| wiped(member) || !newest.is_non_voter(member.store)).collect();
    if !dead.is_empty()
        && let Some(layout) = rescue::restore_owners(view, seen, &stores(&removed))
    {
        return Some((AutoChangeReason::GiveUp(names(&dead)), layout));
    }

    if seen.pledged > newest.version() && view.all_synced(newest) {
        // Paxos adopts any accepted value. Otherwise the repeated layout completes with the same transfers.
        return Some((AutoChangeReason::Undecided, change::repeat_newest(view.chain).ok()?));
    }

    let first = newest.members().iter().find(|member| wiped(member))?;
    let others = newest.members().iter().filter(|member| member.store != first.store);
    let replacement = if first.weight > 0 { new_store(first) } else { None };
    let layout = seen.plan(view, others.chain(replacement).cloned().collect()).ok()?;
    Some((AutoChangeReason::Skip(stores(&[first]), names(&[first])), layout))
}

#[cfg(test)]
mod tests;
