//! Ranks the members by their distance from this node. No guarantee depends on it.
//!
//! A member's round trip is the shortest of its recent heartbeats, which leaves out queueing. Members that are about
//! equally near form a **tier**, so that noise does not reorder them and requests can be spread among them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::protocol::types::StoreId;

/// Number of heartbeats of which the shortest counts. A link that becomes slower is noticed after that many.
const WINDOW: usize = 16;

/// The extra round-trip time that still counts as equally near.
#[derive(Clone, Copy)]
struct Tolerance {
    fixed: Duration,
    percent: u32,
}

const TIER: Tolerance = Tolerance { fixed: Duration::from_millis(2), percent: 10 };
/// Wide enough that the nodes of one site agree on the members that are in it.
const SITE: Tolerance = Tolerance { fixed: Duration::from_millis(15), percent: 25 };
/// The change that replaces a member's estimate.
const HYSTERESIS: Tolerance = Tolerance { fixed: Duration::from_micros(500), percent: 3 };

impl Tolerance {
    fn covers(self, near: Duration, far: Duration) -> bool {
        far <= near + self.fixed + near * self.percent / 100
    }

    /// Numbers the groups of ascending round trips. This node is in group 0.
    fn group(self, ascending: impl Iterator<Item = Duration>) -> impl Iterator<Item = u16> {
        ascending.scan((0_u16, Duration::ZERO), move |(number, nearest), round_trip| {
            if !self.covers(*nearest, round_trip) {
                *number = number.saturating_add(1);
                *nearest = round_trip;
            }
            Some(*number)
        })
    }
}

/// A member's region and zone, compared with this node's. Regions may reuse zone names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Neighbourhood {
    #[default]
    SameZone,
    SameRegion,
    OtherRegion,
}

/// A member's distance; nearer sorts first. The default is this node's own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Distance {
    pub(crate) tier: u16,
    pub(crate) neighbourhood: Neighbourhood,
}

/// The distances of the members at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Distances(BTreeMap<StoreId, (Distance, u16)>);

impl Distances {
    /// Returns a member's distance. One that has never answered is down, and counts as near, like this node.
    pub(crate) fn of(&self, store: StoreId) -> Distance {
        self.0.get(&store).map_or_else(Distance::default, |(distance, _)| *distance)
    }

    /// Returns the number of a member's site, which is a wider tier.
    pub(crate) fn site(&self, store: StoreId) -> u16 {
        self.0.get(&store).map_or(0, |(_, site)| *site)
    }

    pub(crate) fn tiers(&self) -> impl Iterator<Item = (StoreId, u16)> {
        self.0.iter().map(|(store, (distance, _))| (*store, distance.tier))
    }
}

#[derive(Default)]
struct Link {
    recent: VecDeque<Duration>,
    estimate: Duration,
    neighbourhood: Neighbourhood,
}

/// The heartbeat round trips to each member.
#[derive(Default)]
pub(crate) struct RoundTrips(BTreeMap<StoreId, Link>);

impl RoundTrips {
    /// Records a heartbeat, and returns whether the distances may have changed.
    pub(crate) fn record(&mut self, store: StoreId, neighbourhood: Neighbourhood, round_trip: Duration) -> bool {
        let link = self.0.entry(store).or_default();
        if link.recent.len() == WINDOW {
            link.recent.pop_front();
        }
        link.recent.push_back(round_trip);

        let shortest = link.recent.iter().copied().min().unwrap_or(round_trip);
        let is_unchanged = link.recent.len() > 1
            && link.neighbourhood == neighbourhood
            && HYSTERESIS.covers(shortest.min(link.estimate), shortest.max(link.estimate));
        if !is_unchanged {
            link.estimate = shortest;
            link.neighbourhood = neighbourhood;
        }
        !is_unchanged
    }

    pub(crate) fn forget(&mut self, store: StoreId) {
        self.0.remove(&store);
    }

    pub(crate) fn latest(&self, store: StoreId) -> Option<Duration> {
        self.0.get(&store)?.recent.back().copied()
    }

    pub(crate) fn shortest(&self, store: StoreId) -> Option<Duration> {
        self.0.get(&store)?.recent.iter().copied().min()
    }

    pub(crate) fn distances(&self) -> Distances {
        let mut links: Vec<_> = self.0.iter().collect();
        links.sort_by_key(|(_, link)| link.estimate);
        let estimates = || links.iter().map(|(_, link)| link.estimate);
        let groups = TIER.group(estimates()).zip(SITE.group(estimates()));
        let entry = |((store, link), (tier, site)): (&(&StoreId, &Link), (u16, u16))| {
            (**store, (Distance { tier, neighbourhood: link.neighbourhood }, site))
        };
        Distances(links.iter().zip(groups).map(entry).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(number: usize) -> StoreId {
        StoreId::from_bits(number as u128)
    }

    fn record(round_trips: &mut RoundTrips, number: usize, micros: u64) -> bool {
        round_trips.record(store(number), Neighbourhood::SameRegion, Duration::from_micros(micros))
    }

    #[test]
    fn members_that_are_about_equally_near_share_a_tier() {
        let mut round_trips = RoundTrips::default();
        let micros = [191_000, 300, 72_000, 1_900, 78_000, 8_000, 40_000];
        for (number, micros) in micros.into_iter().enumerate() {
            record(&mut round_trips, number, micros);
        }
        let distances = round_trips.distances();
        assert_eq!([0, 1, 2, 3, 4, 5, 6].map(|number| distances.of(store(number)).tier), [4, 0, 3, 0, 3, 1, 2]);
        assert_eq!([0, 1, 2, 3, 4, 5, 6].map(|number| distances.site(store(number))), [3, 0, 2, 0, 2, 0, 1]);
    }

    #[test]
    fn noise_changes_nothing_and_a_lasting_change_is_followed() {
        let mut round_trips = RoundTrips::default();
        assert!(record(&mut round_trips, 1, 500));
        for beat in 0..100 {
            assert!(!record(&mut round_trips, 1, if beat % 10 == 9 { 300 + 5 * beat } else { 90_000 }), "{beat}");
        }
        assert_eq!((0..100).position(|_| record(&mut round_trips, 1, 40_000)), Some(WINDOW - 1));
        assert_eq!(round_trips.distances().of(store(1)).tier, 1);
        assert!(record(&mut round_trips, 1, 500));
    }
}
