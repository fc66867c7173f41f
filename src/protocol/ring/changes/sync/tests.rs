use proptest::prelude::*;

use super::*;
use crate::protocol::ring::changes::chain::tests::{chain, changed, founded, store};
use crate::protocol::ring::changes::live::RegionReplicaSet;
use crate::protocol::ring::layout::tests::member;
use crate::protocol::ring::planning::planner;
use crate::protocol::ring::{BucketSettings, Grid, Tracker, Trackers};

const P: PartitionId = PartitionId(0);

fn acked(me: u128, ack: u64) -> Trackers {
    let mut trackers = Trackers::default();
    trackers.set_own(store(me), &Tracker { ack, ..Tracker::default() });
    trackers
}

#[test]
fn a_joiner_merges_from_every_owner_after_its_ack() {
    // n = 3 of 3: with the fourth, each partition moves or stays.
    let chain = chain(&[&[1, 2, 3], &[1, 2, 3, 4]]);
    let trackers = acked(4, 2);
    let view = ChainView { chain: &chain, trackers: &trackers, me: store(4) };
    let mut merged = FinishedTransfers::default();
    let gains = view.pending_transfers(&merged);
    let owned = |partition| replicas_of(chain.newest(), partition, None).contains(store(4));
    assert_eq!(gains.len(), chain.newest().grid().partitions().filter(|partition| owned(*partition)).count());
    assert!(!gains.is_empty());
    for gain in &gains {
        assert_eq!(gain.sources, BTreeSet::from([store(1), store(2), store(3)]));
        gain.sources.iter().for_each(|source| merged.record(gain.partition, *source, 1));
    }
    assert_eq!(view.pending_transfers(&merged), gains, "transfers begun before the source's ack do not count");
    assert!(view.newly_synced_versions(&merged).is_empty());
    let last = gains.last().map(|gain| gain.partition);
    for gain in &gains {
        for source in &gain.sources {
            assert!(view.newly_synced_versions(&merged).is_empty());
            merged.record(gain.partition, *source, 2);
        }
        assert!(view.is_synced_owner(&merged, 2, gain.partition, None));
        assert_eq!(view.newly_synced_versions(&merged) == BTreeSet::from([2]), Some(gain.partition) == last);
    }
    let not_acked = acked(4, 1);
    assert!(ChainView { trackers: &not_acked, ..view }.newly_synced_versions(&merged).is_empty(), "ack comes first");
}

#[test]
fn existing_owner_is_synced_at_once_and_removed_store_is_no_source() {
    let chain = chain(&[&[1, 2, 3], &[1, 2, 4]]);
    let trackers = acked(1, 2);
    let view = ChainView { chain: &chain, trackers: &trackers, me: store(1) };
    assert_eq!(view.newly_synced_versions(&FinishedTransfers::default()), BTreeSet::from([1, 2]));
    assert_eq!(view.pending_transfers(&FinishedTransfers::default()), []);
    let trackers = acked(4, 2);
    let view = ChainView { chain: &chain, trackers: &trackers, me: store(4) };
    for gain in view.pending_transfers(&FinishedTransfers::default()) {
        assert_eq!(gain.sources, BTreeSet::from([store(1), store(2)]), "store 3 was removed");
    }
}

#[test]
fn aborted_joiner_stops_transfers_and_syncs_only_to_the_abort() {
    let mut chain = chain(&[&[1, 2, 3], &[1, 2, 3, 4]]);
    chain.push(crate::protocol::ring::changes::change::abort(&chain, &BTreeSet::new()).unwrap()).unwrap();
    let trackers = acked(4, 3);
    let view = ChainView { chain: &chain, trackers: &trackers, me: store(4) };
    assert_eq!(view.pending_transfers(&FinishedTransfers::default()), []);
    assert_eq!(view.newly_synced_versions(&FinishedTransfers::default()), BTreeSet::from([3]), "to 3, not to 2");
    let gave_up =
        chain.newest().grid().partitions().find(|p| !replicas_of(&chain.layouts()[1], *p, None).contains(store(1)));
    if let Some(partition) = gave_up {
        let trackers = acked(1, 3);
        let view = ChainView { chain: &chain, trackers: &trackers, me: store(1) };
        let gain = view
            .pending_transfers(&FinishedTransfers::default())
            .into_iter()
            .find(|gain| gain.partition == partition)
            .unwrap();
        let both = BTreeSet::from([store(2), store(3), store(4)]);
        assert_eq!(gain.sources, both, "a restored owner fetches from the owners of both layouts");
    }
}

#[test]
fn remaining_owners_resync_when_n_shrinks() {
    let mut chain = founded(&[1, 2, 3]);
    chain.push(changed(&chain, |spec| spec.default_bucket.n = 1)).unwrap();
    let first = replicas_of(chain.newest(), P, None).stores().next().unwrap();
    let mut trackers = Trackers::default();
    trackers.set_own(first, &Tracker { ack: 2, ..Tracker::default() });
    let view = ChainView { chain: &chain, trackers: &trackers, me: first };
    let gain =
        view.pending_transfers(&FinishedTransfers::default()).into_iter().find(|gain| gain.partition == P).unwrap();
    assert_eq!(gain.sources.len(), 2, "a majority of three may leave out the one that remains");
}

#[test]
fn owner_resyncs_after_changing_region() {
    // 1 is moved from eu to us.
    let members = |first: &str| -> Vec<_> {
        let region = |number: u128| match number {
            1 => first,
            2..=4 => "eu",
            _ => "us",
        };
        (1..=7).map(|number| member(number, region(number), "", 1)).collect()
    };
    let grid = Grid::new(16).unwrap();
    let first = planner::initial_layout("test", grid, 5, BucketSettings::default(), members("eu")).unwrap();
    let mut chain = Chain::bootstrapped(first);
    chain.push(planner::plan(chain.newest(), members("us")).unwrap()).unwrap();
    let me = store(1);
    let trackers = acked(1, 2);
    let view = ChainView { chain: &chain, trackers: &trackers, me };
    let gains = view.pending_transfers(&FinishedTransfers::default());
    let lists = |partition| [0, 1].map(|index| replicas_of(&chain.layouts()[index], partition, None));
    let stays = |partition: &PartitionId| lists(*partition).iter().all(|list| list.contains(me));
    let both: Vec<PartitionId> = grid.partitions().filter(stays).collect();
    assert!(!both.is_empty());
    for partition in both {
        let others: BTreeSet<StoreId> = lists(partition)[0].stores().filter(|other| *other != me).collect();
        let gain = PendingTransfer { partition, sources: others };
        assert!(gains.contains(&gain), "local quorum writes in region us may be missing in eu: {gain:?}");
    }
    assert_eq!(view.newly_synced_versions(&FinishedTransfers::default()), BTreeSet::from([1]));
}

#[test]
fn regained_partition_is_cleared_unless_owned_in_a_live_layout() {
    // Member 3 loses all its partitions, then regains them.
    let mut chain = founded(&[1, 2, 3]);
    let only_one_and_two = |spec: &mut crate::protocol::ring::LayoutSpec| {
        spec.regions[0].width = 2;
        spec.regions[0].owners = [0, 1].repeat(4).into_iter().map(crate::protocol::ring::MemberIndex).collect();
    };
    chain.push(changed(&chain, only_one_and_two)).unwrap();
    chain.push(crate::protocol::ring::changes::change::abort(&chain, &BTreeSet::new()).unwrap()).unwrap();
    let me = store(3);
    assert!(!must_clear_partition(&chain, 2, me, P, None), "layout 1 is live: what it holds counts");
    let trackers = Trackers::default();
    assert!(!ChainView { chain: &chain, trackers: &trackers, me }.may_delete(P, None));
    chain.drop_before(2);
    assert!(must_clear_partition(&chain, 2, me, P, None));
    assert!(!must_clear_partition(&chain, 3, me, P, None), "nothing new");
    assert!(!must_clear_partition(&chain, 2, store(1), P, None), "it had it all along");
    assert!(must_clear_partition(&chain, 0, store(1), P, None), "a node that knew no layout");
}

#[test]
fn buckets_with_equal_placement_share_one_representative() {
    let bucket = |name: &str| crate::protocol::types::Bucket::new(name).unwrap();
    let chain = founded(&[1, 2]);
    let layout = changed(&chain, |spec| {
        for (id, (name, n)) in [("one", 1), ("two", 2), ("uno", 1), ("three", 3)].into_iter().enumerate() {
            let settings = BucketSettings { id: id as u64 + 1, n, ..BucketSettings::default() };
            spec.buckets.insert(bucket(name), settings);
        }
    });
    let found = placements(std::slice::from_ref(&layout));
    assert_eq!(found, [None, Some(bucket("one")), Some(bucket("two"))], "as three is the default");
}

fn list(version: u64, eu: &BTreeSet<u128>, us: &BTreeSet<u128>) -> LayoutReplicaSet<'static> {
    let region = |region, owners: &BTreeSet<u128>| RegionReplicaSet {
        region,
        n: owners.len() as u8,
        owners: owners.iter().map(|id| StoreId::from_bits(*id)).collect(),
    };
    let regions = [region("eu", eu), region("us", us)];
    LayoutReplicaSet { version, regions: regions.into_iter().filter(|region| !region.owners.is_empty()).collect() }
}

/// Generates owners in regions eu and us from a small pool, so that some change region.
fn owners() -> impl Strategy<Value = (BTreeSet<u128>, BTreeSet<u128>)> {
    let some = || proptest::collection::btree_set(0u128..8, 0..6);
    (some(), some()).prop_map(|(eu, us)| {
        let us = &us - &eu;
        (eu, us)
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// After the required transfers, the new owners that lack an acknowledged write are too few to form a read quorum.
    #[test]
    fn old_write_quorum_intersects_every_new_read_quorum(
        before in owners(), after in owners(),
        picks in proptest::collection::vec(any::<prop::sample::Index>(), 16), w in 1usize..6,
    ) {
        let older = list(1, &before.0, &before.1);
        let newer = list(2, &after.0, &after.1);
        let majority = |n: usize| n / 2 + 1;
        let pick = |from: Vec<StoreId>, count: usize| -> BTreeSet<StoreId> {
            let mut left = from;
            let order = picks.iter().map_while(|pick| {
                (!left.is_empty()).then(|| left.swap_remove(pick.index(left.len())))
            });
            order.take(count).collect()
        };
        let all_before: Vec<_> = older.stores().collect();
        prop_assume!(!all_before.is_empty() && newer.stores().next().is_some());
        let without = |acked: &BTreeSet<StoreId>, stores: &[StoreId]| {
            let has_data = |store: &StoreId| {
                acked.contains(store) || !older.contains(*store) || must_resync(&older, &newer, *store)
            };
            stores.iter().filter(|store| !has_data(store)).count()
        };
        let all: Vec<_> = newer.stores().collect();
        let n = all.len();
        // w=quorum, r=quorum.
        let acked = pick(all_before.clone(), majority(all_before.len()));
        prop_assert!(without(&acked, &all) < majority(n), "quorum: {older:?} {newer:?} {acked:?}");
        // Numeric W, capped by the old N, and R with R + W > N in the new layout.
        let w = w.min(n);
        let acked = pick(all_before.clone(), w.min(all_before.len()));
        prop_assert!(without(&acked, &all) < n + 1 - w, "{w}: {older:?} {newer:?} {acked:?}");
        // local_quorum in a region that both have.
        for region in ["eu", "us"] {
            let stores = |at: &LayoutReplicaSet<'_>| -> Vec<StoreId> {
                at.regions.iter().filter(|r| r.region == region).flat_map(|r| r.owners.clone()).collect()
            };
            let then = stores(&older);
            let now = stores(&newer);
            if !then.is_empty() && !now.is_empty() {
                let acked = pick(then.clone(), majority(then.len()));
                prop_assert!(without(&acked, &now) < majority(now.len()), "{region}: {older:?} {newer:?} {acked:?}");
            }
        }
    }
}
