//! Decides from the members' reports when a fleet removes members, and when a member gives up its history for another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::scope::Casualties;
use super::{History, LossMark, LossScope, RegionalCopy, Removal, RemovalKind, Transferred};
use crate::protocol::ring::{Chain, ChainView};
use crate::protocol::types::StoreId;

/// Longest times for which a member that is gone, or only silent, can hold up another that is stopping.
const URGENT_IF_GONE: Duration = Duration::from_secs(2);
pub(crate) const URGENT_IF_SILENT: Duration = Duration::from_secs(20);

/// One node's observation of a member that does not answer from the same history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Absence {
    pub(crate) duration: Duration,
    /// Whether there is evidence, beyond silence, that the member will not return.
    pub(crate) is_gone: bool,
}

/// An instance's answer to a query.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Report {
    /// `None` until the instance has joined.
    pub(crate) history: Option<History>,
    pub(crate) has_majority: bool,
    pub(crate) has_removed_caller: bool,
    pub(crate) missing: BTreeMap<StoreId, Absence>,
    /// Whether some members are silent, and the fleet cannot do without those that are missing.
    pub(crate) is_cut_off: bool,
    pub(crate) copies: Vec<RegionalCopy>,
    pub(crate) transferred: Transferred,
}

/// The reports of the members that answer from this node's history, including its own.
pub(crate) type Reports = BTreeMap<StoreId, Report>;

impl Report {
    pub(crate) fn is_from_other_history(&self, own: &History) -> bool {
        self.history.is_some_and(|history| !history.is_same(own))
    }

    /// Returns whether a member of `own` should join the reporter's history instead. A history without a majority never
    /// wins, because it could admit no joiner. A forced one gave itself its majority, so it wins only by rank.
    pub(crate) fn wins_over(&self, own: &History, is_isolated: bool) -> bool {
        let Some(other) = self.history.filter(|other| self.has_majority && !other.is_same(own)) else { return false };
        other.rank() > own.rank() || is_isolated && other.state.mark != LossMark::Forced
    }
}

/// Returns whether a majority of voters answers and does not miss `me`. No majority can then begin to count the time
/// toward its removal any earlier than the query was sent.
pub(crate) fn has_majority(chain: &Chain, me: StoreId, reports: &Reports) -> bool {
    is_majority(chain, |voter| voter == me || reports.get(&voter).is_some_and(|it| !it.missing.contains_key(&me)))
}

fn is_majority(chain: &Chain, agrees: impl Fn(StoreId) -> bool) -> bool {
    let voters = chain.voters();
    2 * voters.iter().filter(|(_, store)| agrees(*store)).count() > voters.len()
}

/// The observations and settings from which a removal follows.
pub(crate) struct RemovalInputs<'a> {
    pub(crate) reports: &'a Reports,
    pub(crate) remove_after: Duration,
    /// The members that are known to lack data.
    pub(crate) unsynced: &'a BTreeSet<StoreId>,
    /// Whether a member is stopping, and so cannot wait for long.
    pub(crate) is_urgent: bool,
}

impl RemovalInputs<'_> {
    fn scope(&self, view: ChainView<'_>, removed: &BTreeSet<StoreId>, kind: RemovalKind) -> LossScope {
        let is_forced = kind == RemovalKind::Forced;
        Casualties { view, removed, unsynced: self.unsynced, reports: self.reports, is_forced }.scope()
    }
}

/// Returns whether the other members have a majority and every quorum write without `stores`.
pub(crate) fn can_spare(view: ChainView<'_>, stores: &BTreeSet<StoreId>) -> bool {
    let casualties =
        Casualties { view, removed: stores, unsynced: &BTreeSet::new(), reports: &Reports::new(), is_forced: false };
    is_majority(view.chain, |voter| !stores.contains(&voter)) && casualties.scope().closes_nothing()
}

/// Returns the removal that this node should propose or force now, if any.
pub(crate) fn next_removal(view: ChainView<'_>, seen: &RemovalInputs<'_>) -> Option<Removal> {
    let own = seen.reports.get(&view.me)?;
    let newest = view.chain.newest();
    let missing: BTreeSet<StoreId> = own.missing.keys().copied().filter(|store| newest.has_store(*store)).collect();
    if missing.is_empty() {
        None
    } else if own.has_majority {
        agreed_removal(view, seen, &missing)
    } else {
        let kind = RemovalKind::Forced;
        must_force(view, seen, &missing).then(|| Removal {
            scope: Some(seen.scope(view, &missing, kind)),
            stores: missing,
            kind,
        })
    }
}

fn agreed_removal(view: ChainView<'_>, seen: &RemovalInputs<'_>, missing: &BTreeSet<StoreId>) -> Option<Removal> {
    let agreed = |matches: &dyn Fn(&Absence) -> bool| -> BTreeSet<StoreId> {
        let has_seen = |voter, store: &StoreId| {
            let report = seen.reports.get(&voter).filter(|report| report.has_majority);
            report.and_then(|report| report.missing.get(store)).is_some_and(matches)
        };
        missing.iter().copied().filter(|store| is_majority(view.chain, |voter| has_seen(voter, store))).collect()
    };

    let overdue = agreed(&|absence| absence.duration >= seen.remove_after);
    let gone = agreed(&|absence| absence.is_gone);
    // A dead joiner holds up every other change, and has acknowledged no write alone.
    let dead_joiners = gone.iter().filter(|store| view.chain.newest().is_non_voter(**store));
    let urgent = agreed(&|absence| {
        seen.is_urgent && absence.duration >= if absence.is_gone { URGENT_IF_GONE } else { URGENT_IF_SILENT }
    });

    let due: BTreeSet<StoreId> = overdue.iter().chain(dead_joiners).chain(&urgent).copied().collect();
    // The members of a cut region fall due one by one, and without the others no change could finish.
    if !due.is_empty() && seen.scope(view, missing, RemovalKind::Lossy).closes_nothing() {
        return Some(Removal { stores: due, kind: RemovalKind::Safe, scope: None });
    }

    // A stopping member that waited for these would fail to leave, and add its own data to the loss.
    let stores = &(&overdue | &urgent) & &gone;
    if stores.is_empty() {
        return None;
    }

    let scope = seen.scope(view, &stores, RemovalKind::Lossy);
    let kind = if scope.closes_nothing() { RemovalKind::Safe } else { RemovalKind::Lossy };
    Some(Removal { stores, kind, scope: Some(scope) })
}

/// Returns whether the survivors are no majority, agree that all others are gone, and have no lower ID than this node.
fn must_force(view: ChainView<'_>, seen: &RemovalInputs<'_>, missing: &BTreeSet<StoreId>) -> bool {
    let newest = view.chain.newest();
    let agrees = |report: &Report| {
        report.history == newest.fleet_history()
            && report.missing.keys().eq(missing)
            && report.missing.values().all(|absence| absence.is_gone && absence.duration >= seen.remove_after)
    };
    let mut survivors = newest.stores().filter(|store| !missing.contains(store));
    !is_majority(view.chain, |voter| !missing.contains(&voter))
        && survivors.all(|store| store >= view.me && seen.reports.get(&store).is_some_and(agrees))
}
