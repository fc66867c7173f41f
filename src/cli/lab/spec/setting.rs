//! One quorum setting, and what its levels guarantee.

use std::fmt::{self, Display};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Replicas;
use super::values::{ReadRepair, one};
use crate::kv::context_read::implies;
use crate::protocol::quorum::Level;
use crate::protocol::quorum::overlap::overlaps;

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

/// The behaviour of strict quorums in several regions, as it follows from the levels. If the regions differ, each
/// field is the worst case.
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
    #[serde(flatten)]
    pub(crate) replicas: Replicas,
    pub(crate) r: QuorumLevel,
    pub(crate) w: QuorumLevel,
    pub(crate) sloppy: bool,
    pub(crate) read_repair: ReadRepair,
}

impl QuorumSetting {
    /// Returns where read and write quorums must share a replica, for clients in the regions `homes`. In one region,
    /// that is the rule R + W > N.
    pub(crate) fn overlap(self, homes: &[usize]) -> Overlap {
        let counts = self.replicas.counts();
        let sees = |reader: &usize, writer: &usize| overlaps(&counts, self.r.level(), *reader, self.w.level(), *writer);

        if homes.iter().all(|reader| homes.iter().all(|writer| sees(reader, writer))) {
            Overlap::AllRegions
        } else if homes.iter().all(|home| sees(home, home)) {
            Overlap::OwnRegion
        } else {
            Overlap::None
        }
    }

    /// Returns whether no read of clients in the regions `homes` can miss an acknowledged write.
    pub(crate) fn is_always_fresh(self, homes: &[usize]) -> bool {
        !self.sloppy && self.overlap(homes) == Overlap::AllRegions
    }

    /// Returns whether the replicas of the region `home` are enough for a write from there.
    pub(crate) fn writes_locally(self, home: usize) -> bool {
        let own = self.replicas.counts().into_iter().enumerate().map(|(region, n)| if region == home { n } else { 0 });
        self.replicas.need(self.w.level(), home).is_met_by(&own.collect::<Vec<_>>())
    }

    /// Returns whether this setting has the replicas of `other`, and neither level is stronger.
    pub(crate) fn is_no_stronger_than(self, other: Self) -> bool {
        self.replicas == other.replicas
            && implies(other.r.level(), self.r.level())
            && implies(other.w.level(), self.w.level())
    }

    /// Returns `None` for one region, and for sloppy quorums, whose fallbacks can replace any replica.
    pub(crate) fn guarantees(self) -> Option<Guarantees> {
        let counts = self.replicas.counts();
        if counts.len() == 1 || self.sloppy {
            return None;
        }

        let homes: Vec<usize> = (0..counts.len()).filter(|region| counts[*region] > 0).collect();
        let reaching = |home: usize, is_reachable: &dyn Fn(usize) -> bool| {
            (home, (0..counts.len()).map(|region| if is_reachable(region) { counts[region] } else { 0 }).collect())
        };
        let cut_off: Vec<_> = homes.iter().map(|home| reaching(*home, &|region| region == *home)).collect();
        let mut one_lost = Vec::new();
        for lost in 0..counts.len() {
            let others = (0..counts.len()).filter(|home| *home != lost && (homes.contains(home) || homes == [lost]));
            one_lost.extend(others.map(|home| reaching(home, &|region| region != lost)));
        }

        Some(Guarantees {
            replicas: self.replicas.total(),
            overlap: self.overlap(&homes),
            other_region_lost: self.serves(&one_lost),
            own_region_cut_off: self.serves(&cut_off),
        })
    }

    /// Returns what all of some clients can do. Each is given by its region, and the replicas that it reaches.
    fn serves(self, clients: &[(usize, Vec<usize>)]) -> Serves {
        let is_met = |level: QuorumLevel| {
            clients.iter().all(|(home, reachable)| self.replicas.need(level.level(), *home).is_met_by(reachable))
        };
        Serves { reads: is_met(self.r), writes: is_met(self.w) }
    }
}

impl Display for QuorumSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "N={} R={} W={}{}", self.replicas, self.r, self.w, if self.sloppy { " sloppy" } else { "" })?;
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
    fn is_enough(counts: &[u8], level: QuorumLevel, home: usize) -> impl Fn(u32) -> bool + use<> {
        let mut stores = (0..).map(|replica| StoreId::from_bits(1 << replica));
        let region = |(index, n): (usize, &u8)| RegionOwners {
            region: index.to_string().into(),
            n: usize::from(*n),
            owners: stores.by_ref().take(usize::from(*n)).collect(),
        };
        let live = [OwnersIn { layout: 1, regions: counts.iter().enumerate().map(region).collect() }];
        let required = requirement(level.level(), &live, &home.to_string()).unwrap();
        move |replicas| required.feasible(|store| store.bits() & u128::from(replicas) != 0).is_ok()
    }

    #[test]
    fn guarantees_match_the_quorum_rule_of_the_nodes() {
        for counts in [&[1, 1, 1][..], &[2, 2], &[3, 3], &[3, 3, 3], &[3, 2], &[1, 4], &[2, 0, 3]] {
            let total: u8 = counts.iter().sum();
            let everyone = (1_u32 << total) - 1;
            let region = |index: usize| ((1_u32 << counts[index]) - 1) << counts[..index].iter().sum::<u8>();
            let homes = || (0..counts.len()).filter(|home| counts[*home] > 0);
            let pairs = || homes().flat_map(|home| homes().map(move |other| (home, other)));

            let levels = (1..=total).map(Count).chain([LocalOne, LocalQuorum, Quorum, EachQuorum, All]);
            for (r, w) in levels.clone().flat_map(|r| levels.clone().map(move |w| (r, w))) {
                let replicas = counts.iter().copied().collect();
                let setting = QuorumSetting { replicas, r, w, sloppy: false, read_repair: ReadRepair::Auto };
                let guarantees = setting.guarantees().unwrap();

                let sees = |(reader, writer)| {
                    let can_read = is_enough(counts, r, reader);
                    let can_write = is_enough(counts, w, writer);
                    !(0..=everyone).any(|readers| can_read(readers) && can_write(everyone ^ readers))
                };
                assert_eq!(guarantees.overlap != Overlap::None, homes().all(|home| sees((home, home))), "{setting}");
                assert_eq!(guarantees.overlap == Overlap::AllRegions, pairs().all(sees), "{setting}");

                let survives_loss = |level| {
                    pairs().all(|(home, lost)| home == lost || is_enough(counts, level, home)(everyone ^ region(lost)))
                };
                let survives_cut = |level| homes().all(|home| is_enough(counts, level, home)(region(home)));
                let Guarantees { other_region_lost: lost, own_region_cut_off: cut_off, .. } = guarantees;
                assert_eq!([lost.reads, lost.writes], [r, w].map(survives_loss), "{setting}");
                assert_eq!([cut_off.reads, cut_off.writes], [r, w].map(survives_cut), "{setting}");
            }
        }
    }
}
