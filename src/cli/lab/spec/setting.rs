//! One quorum setting, and what its levels guarantee.

use std::fmt::{self, Display};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::values::{ReadRepair, one};
use crate::protocol::quorum::Level;

/// A level that the lab compares, with the weaker names first. A count is a number in JSON.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum QuorumLevel {
    Count(u8),
    LocalOne,
    LocalQuorum,
    Quorum,
    EachQuorum,
    All,
}

impl QuorumLevel {
    /// Converts any level but `any`.
    pub(super) const fn new(level: Level) -> Option<Self> {
        Some(match level {
            Level::Count(count) => Self::Count(count),
            Level::One => Self::Count(1),
            Level::Two => Self::Count(2),
            Level::Three => Self::Count(3),
            Level::LocalOne => Self::LocalOne,
            Level::LocalQuorum => Self::LocalQuorum,
            Level::Quorum => Self::Quorum,
            Level::EachQuorum => Self::EachQuorum,
            Level::All => Self::All,
            Level::Any => return None,
        })
    }

    pub(crate) const fn level(self) -> Level {
        match self {
            Self::Count(count) => Level::Count(count),
            Self::LocalOne => Level::LocalOne,
            Self::LocalQuorum => Level::LocalQuorum,
            Self::Quorum => Level::Quorum,
            Self::EachQuorum => Level::EachQuorum,
            Self::All => Level::All,
        }
    }

    /// Returns the replies that the level waits for, with `n` replicas in each of the regions.
    pub(super) fn need(self, n: u8, regions: u8) -> Need {
        let n = usize::from(n);
        let replicas = n * usize::from(regions);
        match self {
            Self::Count(count) => Need::Anywhere(count.into()),
            Self::LocalOne => Need::Local(1),
            Self::LocalQuorum => Need::Local(n / 2 + 1),
            Self::Quorum => Need::Anywhere(replicas / 2 + 1),
            Self::EachQuorum => Need::InEachRegion(n / 2 + 1),
            Self::All => Need::Anywhere(replicas),
        }
    }
}

impl Display for QuorumLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.level().fmt(f)
    }
}

impl Serialize for QuorumLevel {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Count(count) => serializer.serialize_u8(*count),
            named => serializer.collect_str(named),
        }
    }
}

impl<'de> Deserialize<'de> for QuorumLevel {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(one(deserializer)?).ok_or_else(|| D::Error::custom("the lab does not measure the level any"))
    }
}

/// A number of replies, and the regions that they must come from.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Need {
    Anywhere(usize),
    /// From the client's region.
    Local(usize),
    InEachRegion(usize),
}

impl Need {
    /// Returns the number of replies from all regions together.
    pub(super) fn total(self, regions: u8) -> usize {
        match self {
            Self::Anywhere(count) | Self::Local(count) => count,
            Self::InEachRegion(count) => count * usize::from(regions),
        }
    }
}

/// The writes that every read quorum includes a replica of.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Overlap {
    None,
    /// The writes from the reader's own region.
    OwnRegion,
    AllRegions,
}

/// The requests for which enough replicas remain.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Serves {
    pub(crate) reads: bool,
    pub(crate) writes: bool,
}

/// The behaviour of strict quorums in several regions, as it follows from the levels.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Guarantees {
    pub(crate) replicas: usize,
    pub(crate) overlap: Overlap,
    /// For the clients of the other regions, while one region is lost or cut off.
    pub(crate) other_region_lost: Serves,
    /// For the clients of a region that is cut off from all others.
    pub(crate) own_region_cut_off: Serves,
}

/// One combination of the sweep.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct QuorumSetting {
    /// Replicas in each region.
    pub(crate) n: u8,
    #[serde(default = "one_region", skip_serializing_if = "is_one_region")]
    pub(crate) regions: u8,
    pub(crate) r: QuorumLevel,
    pub(crate) w: QuorumLevel,
    pub(crate) sloppy: bool,
    pub(crate) read_repair: ReadRepair,
}

const fn one_region() -> u8 {
    1
}

const fn is_one_region(regions: &u8) -> bool {
    *regions == 1
}

impl QuorumSetting {
    /// Returns the number of replicas in all regions together.
    pub(crate) fn replicas(self) -> usize {
        usize::from(self.n) * usize::from(self.regions)
    }

    pub(crate) fn read_need(self) -> Need {
        self.r.need(self.n, self.regions)
    }

    pub(crate) fn write_need(self) -> Need {
        self.w.need(self.n, self.regions)
    }

    /// Returns where read and write quorums must share a replica. In one region, that is the rule R + W > N.
    pub(crate) fn overlap(self) -> Overlap {
        use Need::{InEachRegion, Local};
        let read = self.read_need();
        let write = self.write_need();
        let overlaps = match (read, write) {
            (Local(r) | InEachRegion(r), Local(w) | InEachRegion(w)) => r + w > usize::from(self.n),
            _ => read.total(self.regions) + write.total(self.regions) > self.replicas(),
        };
        match (read, write) {
            _ if !overlaps => Overlap::None,
            (Local(_), Local(_)) if self.regions > 1 => Overlap::OwnRegion,
            _ => Overlap::AllRegions,
        }
    }

    /// Returns `None` for one region, and for sloppy quorums, whose fallbacks can replace any replica.
    pub(crate) fn guarantees(self) -> Option<Guarantees> {
        (self.regions > 1 && !self.sloppy).then(|| Guarantees {
            replicas: self.replicas(),
            overlap: self.overlap(),
            other_region_lost: self.serves_with(self.regions - 1),
            own_region_cut_off: self.serves_with(1),
        })
    }

    /// Returns what a client can do that reaches some of the regions, including its own.
    fn serves_with(self, reachable: u8) -> Serves {
        let is_met = |need| match need {
            Need::Anywhere(count) => count <= usize::from(self.n) * usize::from(reachable),
            Need::Local(_) => true,
            Need::InEachRegion(_) => reachable == self.regions,
        };
        Serves { reads: is_met(self.read_need()), writes: is_met(self.write_need()) }
    }

    /// Formats N, as `3` in one region and as `3x2` in two.
    pub(crate) fn n_label(self) -> String {
        if self.regions > 1 { format!("{}x{}", self.n, self.regions) } else { self.n.to_string() }
    }
}

impl Display for QuorumSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "N={} R={} W={}{}", self.n_label(), self.r, self.w, if self.sloppy { " sloppy" } else { "" })?;
        if self.read_repair != ReadRepair::Auto {
            write!(f, " repair={}", self.read_repair)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::QuorumLevel::{All, Count, EachQuorum, LocalOne, LocalQuorum, Quorum};
    use super::*;
    use crate::protocol::quorum::{OwnersIn, RegionOwners, requirement};
    use crate::protocol::types::StoreId;

    /// Returns whether the nodes' own rule lets a client in region `home` proceed with the replicas in a bit set.
    fn is_enough(setting: QuorumSetting, level: QuorumLevel, home: u8) -> impl Fn(u32) -> bool {
        let store = |replica: u8| StoreId::from_bits(1 << replica);
        let region = |index: u8| RegionOwners {
            region: index.to_string().into(),
            n: setting.n.into(),
            owners: (index * setting.n..(index + 1) * setting.n).map(store).collect(),
        };
        let live = [OwnersIn { layout: 1, regions: (0..setting.regions).map(region).collect() }];
        let required = requirement(level.level(), &live, &home.to_string()).unwrap();
        move |replicas| required.feasible(|store| store.bits() & u128::from(replicas) != 0).is_ok()
    }

    #[test]
    fn guarantees_match_the_quorum_rule_of_the_nodes() {
        for (n, regions) in [(1, 3), (2, 2), (3, 2), (3, 3)] {
            let levels = (1..=n * regions).map(Count).chain([LocalOne, LocalQuorum, Quorum, EachQuorum, All]);
            for (r, w) in levels.clone().flat_map(|r| levels.clone().map(move |w| (r, w))) {
                let setting = QuorumSetting { n, regions, r, w, sloppy: false, read_repair: ReadRepair::Auto };
                let everyone = (1_u32 << setting.replicas()) - 1;
                let can_read = is_enough(setting, r, 0);
                let sees_writes_from = |home| {
                    let can_write = is_enough(setting, w, home);
                    !(0..=everyone).any(|readers| can_read(readers) && can_write(everyone ^ readers))
                };
                let guarantees = setting.guarantees().unwrap();
                assert_eq!(guarantees.overlap != Overlap::None, sees_writes_from(0), "{setting}");
                assert_eq!(guarantees.overlap == Overlap::AllRegions, sees_writes_from(1), "{setting}");
                for (serves, reachable) in
                    [(guarantees.other_region_lost, everyone >> n), (guarantees.own_region_cut_off, (1 << n) - 1)]
                {
                    assert_eq!(serves.reads, can_read(reachable), "{setting}");
                    assert_eq!(serves.writes, is_enough(setting, w, 0)(reachable), "{setting}");
                }
            }
        }
    }
}
