//! Combines the members' observations, so that no automatic change rests on one node's view.
//!
//! A member loses partitions only if a majority of voters finds it unavailable. It gains some, after an abort or in a
//! rebalance, only if no available member reports trouble with it. A fault that only some members see therefore causes
//! neither, and two members cannot undo each other's changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::protocol::ring::Chain;
use crate::protocol::types::StoreId;

/// One node's observations of the members of the newest layout.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Observations {
    /// The unavailable members, and for how long they have been.
    pub(crate) down: BTreeMap<StoreId, Duration>,
    /// The joiners that are available, but have copied nothing for long.
    pub(crate) stalled: BTreeSet<StoreId>,
    /// The members that have not been available for long enough to get more partitions.
    pub(crate) unsteady: BTreeSet<StoreId>,
}

/// The observations of the members that have answered and reach a majority of voters.
pub(crate) type Reports = BTreeMap<StoreId, Observations>;

impl Observations {
    /// Returns how long a member has been unavailable. One without partitions counts as unavailable while it is unsteady.
    pub(crate) fn down_for(&self, chain: &Chain, store: StoreId) -> Option<Duration> {
        let is_idle = || !chain.newest().is_owner(store) && chain.member(store).is_some_and(|member| member.weight > 0);
        let must_wait = || self.unsteady.contains(&store) && is_idle();
        self.down.get(&store).copied().or_else(|| must_wait().then_some(Duration::ZERO))
    }

    /// Returns what a majority of voters has seen, or `None` if no majority has reported.
    pub(crate) fn of_majority(chain: &Chain, reports: &Reports) -> Option<Self> {
        let voters = chain.voters();
        let majority = voters.len() / 2 + 1;
        let votes: Vec<&Self> = voters.iter().filter_map(|(_, store)| reports.get(store)).collect();

        let mut agreed = Self::default();
        for store in chain.newest().stores() {
            let mut times: Vec<Duration> = votes.iter().filter_map(|vote| vote.down.get(&store).copied()).collect();
            times.sort_unstable_by(|one, other| other.cmp(one));
            agreed.down.extend(times.get(majority - 1).map(|time| (store, *time)));

            let is_in = |set: fn(&Self) -> &BTreeSet<StoreId>| {
                (votes.iter().filter(|vote| set(vote).contains(&store)).count() >= majority).then_some(store)
            };
            agreed.stalled.extend(is_in(|vote| &vote.stalled));
            agreed.unsteady.extend(is_in(|vote| &vote.unsteady));
        }

        (votes.len() >= majority).then_some(agreed)
    }

    /// Adds to the view of a majority the members that some member does not want to get partitions: those that it finds
    /// unsteady, both ends of a broken link, and those that have not reported.
    pub(crate) fn with_vetoes(mut self, chain: &Chain, reports: &Reports) -> Self {
        let steady = reports.iter().filter(|(store, _)| !self.unsteady.contains(store));
        let mut vetoed: BTreeSet<StoreId> = steady.flat_map(|(_, report)| &report.unsteady).copied().collect();
        vetoed.extend(self.broken_links(reports).flat_map(<[StoreId; 2]>::from));
        vetoed.extend(chain.newest().stores().filter(|store| !reports.contains_key(store)));
        self.unsteady.extend(vetoed);
        self
    }

    /// Iterates over the pairs of members, both available to a majority, of which the first cannot use the second.
    pub(crate) fn broken_links<'a>(&'a self, reports: &'a Reports) -> impl Iterator<Item = (StoreId, StoreId)> {
        let links = reports.iter().flat_map(|(from, report)| report.down.keys().map(|to| (*from, *to)));
        links.filter(|(from, to)| from != to && !self.down.contains_key(from) && !self.down.contains_key(to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::ring::changes::chain::tests::{founded, store};

    /// Builds the reports of members 1 to 5 from (reporter, member, seconds down).
    fn reports(down: &[(u128, u128, u64)]) -> Reports {
        let mut reports: Reports = (1..=5).map(|number| (store(number), Observations::default())).collect();
        for (reporter, member, seconds) in down {
            let report = reports.get_mut(&store(*reporter)).unwrap();
            report.down.insert(store(*member), Duration::from_secs(*seconds));
            report.unsteady.insert(store(*member));
        }
        reports
    }

    fn agree(reports: &Reports) -> Option<Observations> {
        let chain = founded(&[1, 2, 3, 4, 5]);
        Some(Observations::of_majority(&chain, reports)?.with_vetoes(&chain, reports))
    }

    #[test]
    fn member_is_down_for_as_long_as_a_majority_has_seen_that() {
        let agreed = agree(&reports(&[(1, 5, 90), (2, 5, 70), (3, 5, 4), (4, 5, 1)])).unwrap();
        assert_eq!(agreed.down, [(store(5), Duration::from_secs(4))].into());
        assert_eq!(agreed.unsteady, [store(5)].into());
    }

    #[test]
    fn broken_link_takes_no_partitions_and_gives_none_to_either_end() {
        let agreed = agree(&reports(&[(1, 5, 900)])).unwrap();
        assert_eq!(agreed.down, BTreeMap::new());
        assert_eq!(agreed.unsteady, [store(1), store(5)].into());
    }

    #[test]
    fn member_that_is_down_has_no_veto() {
        let agreed = agree(&reports(&[(1, 5, 9), (2, 5, 9), (3, 5, 9), (5, 4, 9)])).unwrap();
        assert_eq!(agreed.unsteady, [store(5)].into());
    }

    #[test]
    fn nothing_is_agreed_without_a_majority() {
        let mut reports = reports(&[]);
        reports.retain(|reporter, _| [1, 2, 3].map(store).contains(reporter));
        assert_eq!(agree(&reports).unwrap().unsteady, [store(4), store(5)].into());
        reports.remove(&store(3));
        assert_eq!(agree(&reports), None);
    }
}
