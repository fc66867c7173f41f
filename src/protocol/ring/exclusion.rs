//! Keeps a bucket out of a region.
//!
//! A bucket with `only_listed_regions` has `n = 0`, so that a region which joins later gets no replicas.
//!
//! Lowering a bucket's replica counts normally makes the remaining owners copy from all others, and waits for each. A
//! bucket without data is marked instead, and its change then has no movers. A write that races with that change is not
//! lost, because a former owner hands its objects over before it deletes them, but a read can miss it until then.
//!
//! The mark is part of the bucket's ID. The next change of counts clears it.

use super::bucket_id::Generation;
use super::change::has_same_owners;
use super::live::settings_of;
use super::{BucketSettings, Layout, LayoutError};
use crate::protocol::types::Bucket;

impl BucketSettings {
    pub(crate) const fn has_only_listed_regions(&self) -> bool {
        self.n == 0
    }

    /// Returns whether the bucket had no data when it got its replica counts.
    pub(crate) const fn was_empty(&self) -> bool {
        self.decoded_id().was_empty
    }

    /// Returns whether releases before 0.5.0 would misread these settings.
    pub(super) const fn needs_format_4(&self) -> bool {
        self.has_only_listed_regions() || self.was_empty() || Generation::decode(self.generation).is_wide
    }

    pub(super) fn set_replica_counts(&mut self, n: u8, n_in_region: Vec<(String, u8)>) {
        if (n, &n_in_region) != (self.n, &self.n_in_region) {
            self.update_id(|id| id.was_empty = false);
        }
        self.n = n;
        self.n_in_region = n_in_region;
    }
}

impl Layout {
    pub(crate) fn needs_format_4(&self) -> bool {
        self.spec().buckets.values().any(BucketSettings::needs_format_4)
    }
}

/// Returns whether the bucket loses all its replicas in some region, and gains none.
pub(crate) fn only_excludes(before: &Layout, after: &Layout, bucket: &Bucket) -> bool {
    let (old, new) = (before.settings(bucket), after.settings(bucket));
    let counts = || after.regions().map(|region| (old.n_in(region), new.n_in(region)));
    counts().all(|(old, new)| new <= old) && counts().any(|(old, new)| new == 0 && old > 0)
}

/// Marks the bucket in a layout that [`only_excludes`] a region for it. No other change may be in progress.
pub(crate) fn mark_empty(next: &Layout, bucket: &Bucket) -> Result<Layout, LayoutError> {
    let mut spec = next.spec().clone();
    spec.buckets.entry(bucket.clone()).and_modify(|settings| settings.update_id(|id| id.was_empty = true));
    Layout::new(spec)
}

/// Returns whether the bucket's replicas differ between the layouts only because of a change that it was empty for.
pub(super) fn has_nothing_to_move(older: &Layout, newer: &Layout, bucket: Option<&Bucket>) -> bool {
    settings_of(newer, bucket).was_empty() && has_same_owners(older, newer)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::buckets::{BucketLayoutSpec, set};
    use super::super::change::{SuccessorKind, abort, classify_successor};
    use super::super::movers::Movers;
    use super::super::{Chain, Grid, Member, Mode, Role, planner};
    use super::*;
    use crate::protocol::types::{NodeId, StoreId};

    fn members(regions: &[&str]) -> Vec<Member> {
        let member = |(number, region): (u128, &&str)| Member {
            node: NodeId::from_bits(number),
            store: StoreId::from_bits(number),
            name: format!("n{number}"),
            region: (*region).to_owned(),
            zone: String::new(),
            weight: 1,
            peer_address: format!("n{number}:1"),
            client_address: format!("n{number}:2"),
        };
        (1..).zip(regions.iter().flat_map(|region| [region; 3])).map(member).collect()
    }

    fn two_regions() -> Layout {
        planner::initial_layout("test", Grid::new(4).unwrap(), 5, BucketSettings::default(), members(&["eu", "us"]))
            .unwrap()
    }

    fn with_counts(layout: &Layout, bucket: &Bucket, n: u8, region: (&str, u8)) -> Layout {
        let n_in_region = vec![(region.0.to_owned(), region.1)];
        let wanted = BucketLayoutSpec { n, n_in_region, mode: Mode::Siblings, role: Role::Store };
        set(layout, bucket, &wanted).unwrap().unwrap()
    }

    fn movers(older: &Layout, newer: &Layout) -> usize {
        Movers::between(older, newer, &BTreeSet::new()).all.len()
    }

    #[test]
    fn mark_spares_only_its_own_bucket_and_change() {
        let (first, [empty, full]) = (two_regions(), ["a", "b"].map(|name| Bucket::new(name).unwrap()));
        let unmarked = with_counts(&first, &empty, 3, ("us", 0));
        assert!(only_excludes(&first, &unmarked, &empty));
        assert!(!only_excludes(&first, &with_counts(&first, &empty, 4, ("us", 0)), &empty));
        let marked = mark_empty(&unmarked, &empty).unwrap();
        assert_eq!((movers(&first, &unmarked), movers(&first, &marked)), (6, 0));
        assert_eq!(marked.settings(&empty).gossip_id(), unmarked.settings(&empty).gossip_id());
        assert_eq!((unmarked.encode()[0], marked.encode()[0]), (1, 4));
        assert_eq!(Layout::decode(&marked.encode()).unwrap(), marked);

        assert_eq!(movers(&first, &with_counts(&marked, &full, 3, ("us", 0))), 6);
        assert_eq!(movers(&marked, &with_counts(&marked, &empty, 2, ("us", 0))), 3);
    }

    #[test]
    fn abort_of_a_join_keeps_only_listed_regions() {
        let bucket = Bucket::new("a").unwrap();
        let first =
            planner::initial_layout("test", Grid::new(4).unwrap(), 5, BucketSettings::default(), members(&["eu"]))
                .unwrap();
        let grown = planner::plan(&first, members(&["eu", "eu"])[..4].to_vec()).unwrap();
        let listed = with_counts(&grown, &bucket, 0, ("eu", 3));
        let mut chain = Chain::bootstrapped(first);
        chain.push(grown).unwrap();
        chain.push(listed).unwrap();
        let aborted = abort(&chain, &BTreeSet::new()).unwrap();
        assert!(aborted.settings(&bucket).has_only_listed_regions());
        assert_eq!(classify_successor(&chain, false, &aborted), Ok(SuccessorKind::Abort));
    }

    #[test]
    fn abort_gives_no_bucket_back_a_region_that_it_has_left() {
        let [left, raised] = ["a", "b"].map(|name| Bucket::new(name).unwrap());
        let mut chain = Chain::bootstrapped(two_regions());
        chain.push(with_counts(chain.newest(), &left, 3, ("us", 0))).unwrap();
        assert!(abort(&chain, &BTreeSet::new()).unwrap_err().to_string().contains("quorate bucket set"));
        chain.push(with_counts(chain.newest(), &raised, 3, ("us", 2))).unwrap();
        let aborted = abort(&chain, &BTreeSet::new()).unwrap();
        assert_eq!([&left, &raised].map(|bucket| aborted.settings(bucket).n_in("us")), [0, 3]);
    }

    #[test]
    fn region_that_joins_later_gets_no_replicas_of_a_bucket_with_only_listed_regions() {
        let bucket = Bucket::new("a").unwrap();
        let listed = with_counts(&two_regions(), &bucket, 0, ("eu", 3));
        assert_eq!(listed.encode()[0], 4);
        let grown = planner::plan(&listed, members(&["eu", "us", "ap"])).unwrap();
        assert_eq!((grown.regions().count(), grown.settings(&bucket).effective_n(&grown)), (3, 3));
    }
}
