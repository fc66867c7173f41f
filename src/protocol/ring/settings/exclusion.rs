//! Keeps a bucket out of a region, and changes the replica counts of an empty bucket without copying.
//!
//! A bucket with `only_listed_regions` has `n = 0`, so that a region which joins later gets no replicas.
//!
//! A change of replica counts normally copies from all old owners, and waits for each. A bucket without data can be
//! marked instead, and its change then has no movers. A write that was routed before the mark is not acknowledged after
//! it.
//!
//! The mark is part of the bucket's ID. The next change of counts clears it.

use super::bucket_id::Generation;
use crate::protocol::ring::changes::change::has_same_owners;
use crate::protocol::ring::changes::live::settings_of;
use crate::protocol::ring::{BucketSettings, Layout, LayoutError};
use crate::protocol::types::Bucket;

impl BucketSettings {
    pub(crate) const fn has_only_listed_regions(&self) -> bool {
        self.n == 0
    }

    /// Returns whether the bucket had no data when it got its replica counts.
    pub(crate) const fn was_empty(&self) -> bool {
        self.decoded_id().was_empty
    }

    pub(crate) fn has_same_counts(&self, other: &Self) -> bool {
        self.n == other.n && self.n_in_region == other.n_in_region
    }

    /// Returns whether the keys that the bucket had with the settings `before` got other replicas without being copied.
    pub(crate) fn has_moved_without_copying(&self, before: &Self) -> bool {
        self.was_empty() && self.generation == before.generation && !self.has_same_counts(before)
    }

    /// Returns whether releases before 0.5.0 would misread these settings.
    pub(in crate::protocol::ring) const fn needs_format_4(&self) -> bool {
        self.has_only_listed_regions() || self.was_empty() || Generation::decode(self.generation).is_wide
    }

    pub(in crate::protocol::ring) fn set_replica_counts(&mut self, n: u8, n_in_region: Vec<(String, u8)>) {
        if (n, &n_in_region) != (self.n, &self.n_in_region) {
            self.update_id(|id| id.was_empty = false);
        }
        self.n = n;
        self.n_in_region = n_in_region;
    }
}

/// Returns whether the bucket loses all its replicas in some region, and gains none.
pub(crate) fn only_excludes(before: &Layout, after: &Layout, bucket: &Bucket) -> bool {
    let old = before.settings(bucket);
    let new = after.settings(bucket);
    let counts = || after.regions().map(|region| (old.n_in(region), new.n_in(region)));
    counts().all(|(old, new)| new <= old) && counts().any(|(old, new)| new == 0 && old > 0)
}

/// Marks the bucket in a layout that changes its replica counts. The bucket must be empty in every live layout, or start a
/// generation.
pub(crate) fn mark_empty(next: &Layout, bucket: &Bucket) -> Result<Layout, LayoutError> {
    let mut spec = next.spec().clone();
    spec.buckets.entry(bucket.clone()).and_modify(|settings| settings.update_id(|id| id.was_empty = true));
    next.with_spec(spec)
}

/// Returns whether the bucket's replicas differ between the layouts only because of a change that it was empty for.
pub(in crate::protocol::ring) fn has_nothing_to_move(older: &Layout, newer: &Layout, bucket: Option<&Bucket>) -> bool {
    settings_of(newer, bucket).was_empty() && has_same_owners(older, newer)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::buckets::{delete, purge, set};
    use super::*;
    use crate::protocol::ring::changes::change::{SuccessorKind, abort, classify_successor};
    use crate::protocol::ring::changes::movers::Movers;
    use crate::protocol::ring::changes::sync::FinishedTransfers;
    use crate::protocol::ring::planning::planner;
    use crate::protocol::ring::{Chain, ChainView, Grid, Member, Mode, Trackers};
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
        let wanted = BucketSettings { n, n_in_region, ..BucketSettings::default() };
        set(layout, bucket, &wanted).unwrap().unwrap()
    }

    fn movers(older: &Layout, newer: &Layout) -> usize {
        Movers::between(older, newer, &BTreeSet::new()).all.len()
    }

    #[test]
    fn mark_spares_only_its_own_bucket_and_change() {
        let first = two_regions();
        let [empty, full] = ["a", "b"].map(|name| Bucket::new(name).unwrap());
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
    fn mark_of_a_deleted_bucket_outlasts_successors_with_the_same_counts() {
        let bucket = Bucket::new("a").unwrap();
        let single = with_counts(&two_regions(), &bucket, 1, ("us", 1));
        let unmarked = delete(&single, &bucket).unwrap();
        let deleted = mark_empty(&unmarked, &bucket).unwrap();
        assert_eq!(movers(&single, &unmarked), 6);
        let wanted = BucketSettings { n: 3, mode: Mode::Lww, ..BucketSettings::default() };
        assert_eq!(movers(&single, &set(&deleted, &bucket, &wanted).unwrap().unwrap()), 0);
        assert_eq!(movers(&single, &purge(&deleted, &bucket).unwrap()), 0);
        assert_eq!(movers(&deleted, &with_counts(&deleted, &bucket, 2, ("us", 2))), 6);
    }

    #[test]
    fn only_a_mark_within_one_generation_leaves_writes_behind() {
        let bucket = Bucket::new("a").unwrap();
        let first = two_regions();
        let unmarked = with_counts(&first, &bucket, 1, ("us", 1));
        let marked = mark_empty(&unmarked, &bucket).unwrap();
        let deleted = mark_empty(&delete(&marked, &bucket).unwrap(), &bucket).unwrap();
        let has_moved =
            |older: &Layout, newer: &Layout| newer.settings(&bucket).has_moved_without_copying(older.settings(&bucket));
        assert!(has_moved(&first, &marked));
        assert!(!has_moved(&first, &unmarked));
        assert!(!has_moved(&marked, &marked));
        assert!(!has_moved(&marked, &deleted));
    }

    #[test]
    fn gain_by_a_change_of_counts_is_no_missed_transfer() {
        let bucket = Bucket::new("a").unwrap();
        let five = members(&["eu", "eu"])[..5].to_vec();
        let first =
            planner::initial_layout("test", Grid::new(16).unwrap(), 5, BucketSettings::default(), five).unwrap();
        let unmarked = with_counts(&first, &bucket, 5, ("eu", 5));
        let marked = mark_empty(&unmarked, &bucket).unwrap();
        let shrunk = planner::plan(&marked, marked.members()[..3].to_vec()).unwrap();
        let view = ChainView {
            chain: &Chain::bootstrapped(first.clone()),
            trackers: &Trackers::default(),
            me: first.members()[0].store,
        };
        let merged = FinishedTransfers::default();
        assert!(!view.has_missed_transfers(&merged, &marked));
        assert!(!view.has_missed_transfers(&merged, &unmarked), "an aborted change clears the mark");
        assert!(view.has_missed_transfers(&merged, &shrunk));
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
