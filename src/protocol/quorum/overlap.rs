//! Whether a read at one level must reach a replica that has acknowledged a write at another.

use super::Level;

/// The replicas that a request needs: a number in each region, and one over all.
pub(crate) struct Need {
    pub(crate) each: Vec<usize>,
    pub(crate) total: usize,
}

impl Need {
    /// Takes the replica count of each region, and the index of the request's region.
    pub(crate) fn new(level: Level, replicas: &[usize], home: usize) -> Self {
        let all: usize = replicas.iter().sum();
        let in_region = |(region, count): (usize, &usize)| match level {
            Level::LocalOne if region == home => 1,
            Level::LocalQuorum if region == home => count / 2 + 1,
            Level::EachQuorum if *count > 0 => count / 2 + 1,
            _ => 0,
        };
        let each: Vec<_> = replicas.iter().enumerate().map(in_region).collect();

        let total = match level {
            Level::Quorum => all / 2 + 1,
            Level::All => all,
            Level::Any => 0,
            Level::LocalOne | Level::LocalQuorum | Level::EachQuorum => each.iter().sum(),
            Level::Count(_) | Level::One | Level::Two | Level::Three => level.number().unwrap_or(0).min(all),
        };
        Self { each, total }
    }

    /// Returns whether these numbers of replicas, one for each region, are enough.
    #[cfg(feature = "cli")]
    pub(crate) fn is_met_by(&self, replicas: &[usize]) -> bool {
        self.each.iter().zip(replicas).all(|(needed, count)| needed <= count) && self.total <= replicas.iter().sum()
    }
}

/// Takes the replica count of each region, and for each request its level and the index of its region.
pub(crate) fn overlaps(replicas: &[usize], r: Level, reader: usize, w: Level, writer: usize) -> bool {
    let read = Need::new(r, replicas, reader);
    let write = Need::new(w, replicas, writer);
    let shares_region = (0..replicas.len()).any(|at| read.each[at] + write.each[at] > replicas[at]);
    shares_region || read.total + write.total > replicas.iter().sum()
}

#[cfg(test)]
mod tests {
    use super::super::requirement::{OwnersIn, RegionOwners, requirement};
    use super::*;
    use crate::protocol::types::StoreId;

    /// Returns every set of replicas that satisfies the level, as a bit mask.
    fn quorums(replicas: &[usize], level: Level, home: usize) -> Vec<u32> {
        let mut stores = (0..).map(StoreId::from_bits);
        let region = |(at, n): (usize, &usize)| RegionOwners {
            region: at.to_string().into(),
            n: *n,
            owners: stores.by_ref().take(*n).collect(),
        };
        let live = [OwnersIn { layout: 1, regions: replicas.iter().enumerate().map(region).collect() }];
        let needed = requirement(level, &live, &home.to_string()).unwrap();
        let satisfies = |mask: &u32| needed.feasible(|store| mask >> store.bits() & 1 == 1).is_ok();
        (0..1 << replicas.iter().sum::<usize>()).filter(satisfies).collect()
    }

    #[test]
    fn agrees_with_a_search_for_disjoint_quorums() {
        use Level::{All, EachQuorum, LocalOne, LocalQuorum, One, Quorum, Three, Two};
        let levels = [One, Two, Three, Quorum, All, LocalOne, LocalQuorum, EachQuorum];
        for replicas in [&[3][..], &[3, 3], &[1, 4], &[2, 1, 3]] {
            let requests = || levels.into_iter().flat_map(|level| (0..replicas.len()).map(move |home| (level, home)));
            for (read, write) in requests().flat_map(|read| requests().map(move |write| (read, write))) {
                let reads = quorums(replicas, read.0, read.1);
                let writes = quorums(replicas, write.0, write.1);
                let always = reads.iter().all(|read| writes.iter().all(|write| read & write != 0));
                assert_eq!(
                    overlaps(replicas, read.0, read.1, write.0, write.1),
                    always,
                    "{replicas:?} {read:?} {write:?}"
                );
            }
        }
    }
}
