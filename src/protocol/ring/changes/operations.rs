//! Turns an operator's membership request into a plan: the next layout, its cost and its risks.
//!
//! Planning has no side effects. It uses one node's state ([`ChainView`], [`PlanInputs`]) and is checked again at
//! commit, since a member may have died or another layout been chosen. Several changes form one layout, so no data
//! moves twice. Members that are down keep their positions, so that the change does not wait for them.
//!
//! | Request | Effect |
//! |---|---|
//! | `add` | the node joins and gets partitions |
//! | `leave` | the member gets weight 0, its data is copied, and [`change::follow_up`] removes it |
//! | `remove` | the dead member is removed permanently, without copying from it |
//! | `replace` | as `remove`, and another node takes its partitions |
//! | `weights`, `labels` | the member stays, and partitions move |
//! | `rebalance` | partitions move to even out the load |
//! | `abort` | the owners of the last complete layout are restored |
//!
//! Two risks need the operator's [`Consent`]: too few live replicas for a quorum (`risk::unavailable_partitions`),
//! and removing stores that may have the only copy of a write ([`risk::data_loss_risks`]).

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;

use super::change::{self, SuccessorError, SuccessorKind};
use super::hold::hold_positions;
use super::risk::{self, Pledge, ReplicaShortfall};
use crate::protocol::ring::planning::planner;
use crate::protocol::ring::planning::report::PlacementReport;
use crate::protocol::ring::{ChainView, Layout, LayoutError, Member};
use crate::protocol::types::{PartitionId, StoreId, nearest};

mod force;
pub mod progress;
mod report;

pub use force::force;
pub use report::bucket_changes;
pub(crate) use report::{BucketChange, MemberTransition, PlanImpact, member_changes, owners_change};

/// Membership changes requested by an operator. Nodes are identified by name, node id or store id.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Changes {
    /// Nodes to add as members.
    pub add: Vec<String>,
    /// Live members to decommission after copying their data.
    pub leave: Vec<String>,
    /// Permanently lost members to remove.
    pub remove: Vec<String>,
    /// Permanently lost members and their replacements.
    pub replace: Vec<Replace>,
    /// New weights by member.
    pub weights: BTreeMap<String, u32>,
    /// New zone and region labels by member.
    pub labels: BTreeMap<String, Labels>,
    /// Whether to abort the change in progress. Can be combined only with `remove`.
    pub abort: bool,
    /// Whether to recompute the placement even if no member changes. This assigns partitions to members whose join was
    /// aborted, as `auto_join` also does ([`idle_members`](super::auto::idle_members)).
    pub rebalance: bool,
}

/// A dead member and its replacement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replace {
    /// The dead member.
    pub old: String,
    /// The replacement node, which may have the same name and address.
    pub new: String,
}

/// New labels for a member. `None` keeps the current value.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Labels {
    /// The zone.
    pub zone: Option<String>,
    /// The region.
    pub region: Option<String>,
}

/// The planning node's observations of the cluster, other than layouts.
#[derive(Clone, Copy)]
pub struct PlanInputs<'a> {
    /// The nodes waiting to join.
    pub candidates: &'a [Member],
    /// Returns whether this node considers a member up.
    pub up: &'a dyn Fn(StoreId) -> bool,
    /// Returns the newest layout version that a member has advertised.
    pub knows: &'a dyn Fn(StoreId) -> u64,
    /// Returns the approximate size of one replica of a partition, if known.
    pub bytes: &'a dyn Fn(PartitionId) -> Option<u64>,
    /// Members known to be missing data. The data loss check treats them as lost.
    pub unsynced: &'a BTreeSet<StoreId>,
    /// Members that cannot vote in Paxos because a rollback erased their promises.
    pub silent: &'a BTreeSet<StoreId>,
}

/// The risks that the operator has explicitly accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Consent {
    /// Partitions may be left with fewer live replicas than their quorums need.
    pub force: bool,
    /// Acknowledged writes may be lost.
    pub accept_data_loss: bool,
}

/// A plan's risks to availability and durability.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Risks {
    /// Partitions that would have too few live replicas.
    pub thin: Vec<ReplicaShortfall>,
    /// Partitions that may lose acknowledged writes.
    pub loses: Vec<ReplicaShortfall>,
}

/// A proposed next layout with its effects and risks.
#[derive(Clone, Debug)]
pub struct Plan {
    /// How the layout relates to the current one.
    pub kind: SuccessorKind,
    /// The proposed layout.
    pub next: Layout,
    /// Map from each replaced store to its replacement.
    pub replaced: BTreeMap<StoreId, StoreId>,
    /// Member changes and data movement.
    pub report: PlanImpact,
    /// Risks to availability and durability.
    pub risks: Risks,
}

/// The reason a plan cannot be made or committed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum PlanError {
    /// No node has the given name.
    #[error("no {what} is called {name:?}{}", suggestion_suffix(.nearest.as_deref()))]
    Unknown {
        /// The name.
        name: String,
        /// The kind of node searched for: a member or a joiner.
        what: &'static str,
        /// The most similar existing name.
        nearest: Option<String>,
    },
    /// Several nodes have that name.
    #[error("{count} nodes are called {name:?}; use the node id instead")]
    Ambiguous {
        /// The name.
        name: String,
        /// Number of matching nodes.
        count: usize,
    },
    /// The request has conflicting changes for one member.
    #[error(
        "{name} is named twice; a member that leaves, is removed or is replaced can have no other change in the \
     same plan"
    )]
    Twice {
        /// The member.
        name: String,
    },
    /// The node to add is already a member.
    #[error("{name} is already a member; if it was meant to replace a dead member, remove that member instead")]
    Joined {
        /// The node.
        name: String,
    },
    /// A member already has the joiner's name.
    #[error(
        "a member is already called {name}; if it is permanently lost, replace it with the new node (replace \
     {name}={name})"
    )]
    Taken {
        /// The name.
        name: String,
    },
    /// The member to remove or replace is up.
    #[error("{name} is up, so it cannot be removed or replaced; stop its process permanently, or let it leave instead")]
    Up {
        /// The member.
        name: String,
    },
    /// The member that should leave is down.
    #[error(
        "{name} cannot leave while it is down, because its data must be copied first; start it, or remove it if it \
     is permanently lost"
    )]
    Down {
        /// The member.
        name: String,
    },
    /// The member is already leaving.
    #[error("{name} is already leaving")]
    Leaving {
        /// The member.
        name: String,
    },
    /// The requested weight is 0, which is reserved for leaving members.
    #[error("{name}: the weight must be at least 1; to move all data off a member, let it leave")]
    NoWeight {
        /// The member.
        name: String,
    },
    /// The request is empty or has no effect.
    #[error("nothing would change")]
    Nothing,
    /// There is no change in progress to abort.
    #[error("layout {newest} is complete: there is nothing to abort")]
    Complete {
        /// The newest layout.
        newest: u64,
    },
    /// An abort was combined with a change other than `remove`.
    #[error("an abort restores the previous owners and can only be combined with removing members")]
    NotWithAbort,
    /// A layout cannot be forced, because a majority of voters is available.
    #[error(
        "no need to force a layout: {left} of {deciders} voting members are available, which is a majority; \
         remove the dead members with an ordinary plan"
    )]
    MajorityLives {
        /// Number of remaining voters that are up and able to vote.
        left: usize,
        /// Total number of voters.
        deciders: usize,
    },
    /// A member that would remain in a forced layout is down.
    #[error(
        "cannot force a layout while {name} is down, because all remaining members must be up; start it, or \
         list it as lost too"
    )]
    Unheard {
        /// The member.
        name: String,
    },
    /// Another member has a newer layout.
    #[error(
        "{name} has layout {version}, but this node only has {newest}; wait for this node to catch up, or send the \
     request to {name}"
    )]
    Ahead {
        /// The member.
        name: String,
        /// That member's newest layout version.
        version: u64,
        /// This node's newest layout version.
        newest: u64,
    },
    /// Some partitions would have too few live replicas for a quorum.
    #[error("too few live replicas would be left for a quorum ({}); start the members that are down (a commit with \
     force goes on without them)", summarize_shortfalls(.0))]
    TooThin(Vec<ReplicaShortfall>),
    /// Acknowledged writes may be lost.
    #[error("acknowledged writes may be lost ({}); continuing requires explicitly accepting data loss", summarize_shortfalls(.0))]
    MayLose(Vec<ReplicaShortfall>),
    /// A forced layout lacks consent to data loss.
    #[error(
        "a forced layout bypasses consensus and may lose acknowledged writes{}; continuing requires explicitly \
         accepting data loss",
        shortfall_suffix(.0)
    )]
    Forced(Vec<ReplicaShortfall>),
    /// The layout is not currently a valid successor.
    #[error(transparent)]
    NotNow(#[from] SuccessorError),
}

impl From<LayoutError> for PlanError {
    fn from(error: LayoutError) -> Self {
        SuccessorError::from(error).into()
    }
}

fn suggestion_suffix(nearest: Option<&str>) -> String {
    nearest.map_or_else(|| ": there is none".to_owned(), |name| format!(": did you mean {name}?"))
}

/// Formats the first shortfall and the number of further ones.
fn summarize_shortfalls(shortfalls: &[ReplicaShortfall]) -> String {
    let first = shortfalls.first().map(ReplicaShortfall::to_string).unwrap_or_default();
    if shortfalls.len() > 1 { format!("{first}; and {} more", shortfalls.len() - 1) } else { first }
}

fn shortfall_suffix(shortfalls: &[ReplicaShortfall]) -> String {
    if shortfalls.is_empty() { String::new() } else { format!(" ({})", summarize_shortfalls(shortfalls)) }
}

/// Plans the layout that applies `changes`.
pub fn plan(view: ChainView<'_>, facts: &PlanInputs<'_>, changes: &Changes) -> Result<Plan, PlanError> {
    let newest = view.chain.newest();
    if *changes == Changes::default() {
        return Err(PlanError::Nothing);
    }

    let down = newest.stores().filter(|store| !is_up(view, facts, *store)).collect();
    let (next, replaced) = if changes.abort {
        (abort(view, facts, changes)?, BTreeMap::new())
    } else {
        let (members, replaced) = apply_member_changes(view, facts, changes)?;
        let next = planner::plan_without(newest, members, &down)?;
        if !view.is_complete() && !only_replaces(changes) {
            if let Some(joiner) = next.members().iter().find(|member| !newest.has_store(member.store)) {
                return Err(SuccessorError::Joins { unfinished: newest.version(), store: joiner.store }.into());
            }
            return Err(SuccessorError::Unfinished { unfinished: newest.version() }.into());
        }
        (next, replaced)
    };

    let next = hold_positions(view.last_complete(), next, &down)?;
    if next.members() == newest.members() && next.spec().regions == newest.spec().regions && !changes.abort {
        return Err(PlanError::Nothing);
    }
    if view.is_complete() {
        change::check_buckets_keep_owners(newest, &next)?;
    }

    build_plan(view, facts, next, replaced)
}

/// Validates `next` and computes its report and risks.
fn build_plan(
    view: ChainView<'_>,
    facts: &PlanInputs<'_>,
    next: Layout,
    replaced: BTreeMap<StoreId, StoreId>,
) -> Result<Plan, PlanError> {
    let kind = change::classify_successor(view.chain, view.is_complete(), &next)?;
    let report = PlanImpact::between(view.chain.newest(), &next, &replaced, facts.bytes);
    let risks = risks(view, facts, &next);
    let next = crate::protocol::ring::settings::feed::restart_affected_feeds(view.since_complete(), next, &risks.loses)
        .map_err(SuccessorError::from)?;
    Ok(Plan { kind, next, replaced, report, risks })
}

/// Computes the risks of `next` from this node's current state.
///
/// Only the local `sync_ack` is used to rule out layouts that writes may have switched to. It is the one promise known
/// in advance, because this node will accept or learn the successor and then stop advancing it.
#[must_use]
pub(crate) fn risks(view: ChainView<'_>, facts: &PlanInputs<'_>, next: &Layout) -> Risks {
    let newest = view.chain.newest();
    let joins = |store| !newest.has_store(store);
    let thin = risk::unavailable_partitions(next, |store| joins(store) || is_up(view, facts, store));
    Risks { thin, loses: data_loss_of_successor(view, facts.unsynced, next, &[(view.me, view.own().sync_ack)]) }
}

/// Returns the partitions that may lose writes when `next` removes members. The result is final if `pledges` come from
/// the acceptors of `next`.
#[must_use]
pub(crate) fn data_loss_of_successor(
    view: ChainView<'_>,
    unsynced: &BTreeSet<StoreId>,
    next: &Layout,
    pledges: &[Pledge],
) -> Vec<ReplicaShortfall> {
    let newest = view.chain.newest();
    let gone: BTreeSet<StoreId> = newest.stores().filter(|store| !next.has_store(*store)).collect();
    if gone.is_empty() {
        return Vec::new();
    }

    let mut chain = view.chain.clone();
    if view.is_complete() {
        // The older layouts are obsolete, but this node has not dropped them yet.
        chain.drop_before(newest.version());
    }
    risk::data_loss_risks(&chain, &gone, unsynced, pledges)
}

impl Risks {
    /// Checks that the operator has accepted each of these risks.
    pub fn allow(&self, consent: Consent) -> Result<(), PlanError> {
        if !self.loses.is_empty() && !consent.accept_data_loss {
            return Err(PlanError::MayLose(self.loses.clone()));
        }
        if !self.thin.is_empty() && !consent.force {
            return Err(PlanError::TooThin(self.thin.clone()));
        }
        Ok(())
    }

    /// Checks that the operator has accepted data loss, which a forced layout always requires.
    pub(crate) fn allow_force(&self, consent: Consent) -> Result<(), PlanError> {
        if consent.accept_data_loss { Ok(()) } else { Err(PlanError::Forced(self.loses.clone())) }
    }
}

fn only_replaces(changes: &Changes) -> bool {
    *changes == Changes { remove: changes.remove.clone(), replace: changes.replace.clone(), ..Changes::default() }
}

fn is_up(view: ChainView<'_>, facts: &PlanInputs<'_>, store: StoreId) -> bool {
    store == view.me || (facts.up)(store)
}

fn abort(view: ChainView<'_>, facts: &PlanInputs<'_>, changes: &Changes) -> Result<Layout, PlanError> {
    if (Changes { abort: true, remove: changes.remove.clone(), ..Changes::default() }) != *changes {
        return Err(PlanError::NotWithAbort);
    }
    let newest = view.chain.newest();
    if view.is_complete() {
        return Err(PlanError::Complete { newest: newest.version() });
    }

    let mut skipped = resolve_dead_members(view, facts, &changes.remove)?;
    // The operator gives up on the joiners that are down.
    let base = &view.chain.live()[0];
    let joiners = newest.stores().filter(|store| !base.has_store(*store));
    let kept = change::abort(view.chain, &skipped);
    skipped.extend(joiners.filter(|store| !is_up(view, facts, *store)));
    let removed = change::abort(view.chain, &skipped)?;

    // Without proof that the joiners have no writes of their own, they stay members until the abort is complete.
    let loses = |layout: &Layout| risks(view, facts, layout).loses;
    let voters_up = newest.members().iter().filter(|member| is_up(view, facts, member.store)).count();
    let kept = kept.ok().filter(|kept| 2 * voters_up > kept.members().len() && loses(kept) != loses(&removed));
    Ok(kept.unwrap_or(removed))
}

/// Resolves the names of members to remove, checking that each is down and listed once.
fn resolve_dead_members(
    view: ChainView<'_>,
    facts: &PlanInputs<'_>,
    names: &[String],
) -> Result<BTreeSet<StoreId>, PlanError> {
    let mut gone = BTreeSet::new();
    for name in names {
        let member = find_member(view.chain.newest().members(), name)?;
        if is_up(view, facts, member.store) {
            return Err(PlanError::Up { name: member.name.clone() });
        }
        if !gone.insert(member.store) {
            return Err(PlanError::Twice { name: member.name.clone() });
        }
    }
    Ok(gone)
}

/// Returns the members after `changes`, and the map from replaced stores to their replacements.
fn apply_member_changes(
    view: ChainView<'_>,
    facts: &PlanInputs<'_>,
    changes: &Changes,
) -> Result<(Vec<Member>, BTreeMap<StoreId, StoreId>), PlanError> {
    let current_members = view.chain.newest().members();
    let removed: Vec<String> = changes.remove.iter().chain(changes.replace.iter().map(|r| &r.old)).cloned().collect();
    let gone = resolve_dead_members(view, facts, &removed)?;
    let mut members: Vec<Member> =
        current_members.iter().filter(|member| !gone.contains(&member.store)).cloned().collect();

    let mut leaving = BTreeSet::new();
    for name in &changes.leave {
        let found = find_member(current_members, name)?;
        let name = found.name.clone();
        if gone.contains(&found.store) || !leaving.insert(found.store) {
            return Err(PlanError::Twice { name });
        }
        match (found.weight, is_up(view, facts, found.store)) {
            (0, _) => return Err(PlanError::Leaving { name }),
            (_, false) => return Err(PlanError::Down { name }),
            (_, true) => {}
        }
    }

    let mut replaced = BTreeMap::new();
    let replacing = changes.replace.iter().map(|replace| (&replace.new, Some(&replace.old)));
    for (name, old) in changes.add.iter().map(|name| (name, None)).chain(replacing) {
        let joiner = find_candidate(facts.candidates, name).map_err(|unknown| {
            // The node may have joined automatically in the meantime.
            let joined = members.iter().find(|member| matches_name_or_id(member, name));
            joined.map_or(unknown, |member| PlanError::Joined { name: member.name.clone() })
        })?;
        if members.iter().any(|member| member.store == joiner.store || member.name == joiner.name) {
            return Err(PlanError::Taken { name: joiner.name.clone() });
        }
        if let Some(old) = old {
            replaced.insert(find_member(current_members, old)?.store, joiner.store);
        }
        members.push(joiner.clone());
    }

    for (name, weight) in &changes.weights {
        let index = member_position(&members, name)?;
        let member = &mut members[index];
        if leaving.contains(&member.store) {
            return Err(PlanError::Twice { name: member.name.clone() });
        }
        member.weight = *weight;
    }
    if let Some(light) = members.iter().find(|member| member.weight == 0 && requires_weight(view, changes, member)) {
        return Err(PlanError::NoWeight { name: light.name.clone() });
    }

    for (name, labels) in &changes.labels {
        let index = member_position(&members, name)?;
        let member = &mut members[index];
        labels.zone.iter().for_each(|zone| member.zone.clone_from(zone));
        labels.region.iter().for_each(|region| member.region.clone_from(region));
    }

    members.iter_mut().filter(|member| leaving.contains(&member.store)).for_each(|member| member.weight = 0);
    Ok((members, replaced))
}

/// Returns whether the member needs a nonzero weight. Only one that was already leaving may keep weight 0.
fn requires_weight(view: ChainView<'_>, changes: &Changes, member: &Member) -> bool {
    let before = view.chain.newest().member_with(member.store);
    let named = changes.weights.keys().any(|name| matches_name_or_id(member, name));
    named || before.is_none_or(|before| before.weight > 0)
}

fn matches_name_or_id(member: &Member, name: &str) -> bool {
    member.name == name || member.node.to_string() == name || member.store.to_string() == name
}

fn member_position(members: &[Member], name: &str) -> Result<usize, PlanError> {
    let nearest = || nearest(name, members.iter().map(|member| member.name.as_str())).map(str::to_owned);
    let unknown = || PlanError::Unknown { name: name.to_owned(), what: "member", nearest: nearest() };
    members.iter().position(|member| matches_name_or_id(member, name)).ok_or_else(unknown)
}

fn find_member<'a>(members: &'a [Member], name: &str) -> Result<&'a Member, PlanError> {
    member_position(members, name).map(|index| &members[index])
}

fn find_candidate<'a>(candidates: &'a [Member], name: &str) -> Result<&'a Member, PlanError> {
    let called: Vec<&Member> = candidates.iter().filter(|member| matches_name_or_id(member, name)).collect();
    match called[..] {
        [one] => Ok(one),
        [] => {
            let nearest = nearest(name, candidates.iter().map(|member| member.name.as_str())).map(str::to_owned);
            Err(PlanError::Unknown { name: name.to_owned(), what: "node waiting to join", nearest })
        }
        _ => Err(PlanError::Ambiguous { name: name.to_owned(), count: called.len() }),
    }
}

/// Returns the placement statistics before and after a plan.
pub(super) fn placement_reports(before: &Layout, after: &Layout) -> (PlacementReport, PlacementReport) {
    (PlacementReport::of(None, before), PlacementReport::of(Some(before), after))
}

#[cfg(test)]
mod tests;
