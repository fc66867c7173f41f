//! Checks that, for any key placement and failures, a listing returns every key once and in order or reports its
//! partition as a gap.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::protocol::quorum::list::core::KeyRangeRequest;
use crate::protocol::quorum::testing::{ids, owners};
use crate::protocol::quorum::{Level, NoVote, OwnersIn, RegionOwners, requirement};
use crate::protocol::types::{PartitionId, StoreId};

const PARTITIONS: u32 = 8;
const STORES: u128 = 5;

fn key(number: u16) -> Bytes {
    Bytes::from(format!("k{number:05}"))
}

fn partition_of(key: &Bytes) -> PartitionId {
    PartitionId(crc32fast::hash(key) % PARTITIONS)
}

fn owners_of(partition: PartitionId) -> Vec<StoreId> {
    ids((0..3).map(|at| (u128::from(partition.0) + at) % STORES))
}

/// Test rules in which replicas report a version per key. The highest wins, and 0 is a tombstone.
struct Rules;

impl Keys for Rules {
    type Said = u8;

    fn partition_of(&self, key: &Bytes) -> PartitionId {
        partition_of(key)
    }

    fn join(&self, _: &Bytes, entries: Vec<u8>) -> Option<u8> {
        entries.into_iter().max().filter(|version| *version > 0)
    }

    fn bytes(&self, key: &Bytes, _: &u8) -> usize {
        key.len()
    }
}

fn cover(level: Level) -> Cover {
    let row = |partition| {
        let owners = RegionOwners { region: "eu".into(), n: 3, owners: owners_of(PartitionId(partition)) };
        requirement(level, &[OwnersIn { layout: 1, regions: vec![owners] }], "eu").unwrap()
    };
    Cover::new(StoreId::from_bits(0), (0..PARTITIONS).map(row))
}

/// A model cluster with its keys and failures.
#[derive(Clone, Debug, Default)]
struct ModelCluster {
    keys: BTreeMap<Bytes, u8>,
    down: BTreeSet<StoreId>,
    /// Stores that are considered up but time out.
    unresponsive: BTreeSet<StoreId>,
    unable: BTreeSet<(StoreId, u32)>,
    max_keys_per_reply: usize,
}

impl ModelCluster {
    fn answer(&self, request: &KeyRangeRequest) -> KeyRangeReply<u8> {
        let unable: Vec<(PartitionId, NoVote)> = request
            .partitions
            .iter()
            .filter(|partition| self.unable.contains(&(request.store, partition.0)))
            .map(|partition| (*partition, NoVote::Syncing))
            .collect();
        let in_scope = |key: &Bytes| {
            let at = partition_of(key);
            request.partitions.contains(&at) && !unable.iter().any(|(unlisted, _)| *unlisted == at)
        };
        let behind = self.keys.iter().filter(|(key, _)| **key > request.after && in_scope(key));
        let max = request.keys.min(self.max_keys_per_reply);
        let mut keys: Vec<(Bytes, u8)> = behind.map(|(key, version)| (key.clone(), *version)).take(max + 1).collect();
        let whole = (keys.len() > max).then(|| {
            keys.truncate(max);
            keys[max - 1].0.clone()
        });
        KeyRangeReply { keys, whole, unable }
    }

    fn page(&self, level: Level, after: Bytes, max: usize) -> ListPage<u8> {
        let wanted = PageBounds { after, keys: max, bytes: 1 << 20 };
        let mut core = ListCore::new(Rules, wanted, cover(level), PARTITIONS);
        for _ in 0..10_000 {
            match core.step(|store| !self.down.contains(&store), |_| 0) {
                ListStep::Done(page) => return page,
                ListStep::Wait => panic!("waiting with no request in flight"),
                ListStep::Ask(queries) => {
                    for request in queries {
                        assert!(!request.partitions.is_empty() && request.keys > 0);
                        if self.unresponsive.contains(&request.store) {
                            core.on_failed(request.stream, NoVote::TimedOut);
                        } else {
                            core.on_answer(request.stream, self.answer(&request));
                        }
                    }
                }
            }
        }
        panic!("the listing did not terminate");
    }

    /// Returns the partitions for which fewer than `need` owners can respond.
    fn gaps(&self, need: usize) -> BTreeSet<PartitionId> {
        let can_serve = |partition: PartitionId| {
            let is_healthy = |store: &&StoreId| {
                !self.down.contains(store)
                    && !self.unresponsive.contains(store)
                    && !self.unable.contains(&(**store, partition.0))
            };
            owners_of(partition).iter().filter(is_healthy).count()
        };
        (0..PARTITIONS).map(PartitionId).filter(|partition| can_serve(*partition) < need).collect()
    }
}

fn world() -> impl Strategy<Value = ModelCluster> {
    let stores = || prop::collection::btree_set((0..STORES).prop_map(StoreId::from_bits), 0..3);
    let unlisted = prop::collection::btree_set(((0..STORES).prop_map(StoreId::from_bits), 0..PARTITIONS), 0..8);
    let keys = prop::collection::btree_map((0..500u16).prop_map(key), 0..3u8, 0..120);
    (keys, stores(), stores(), unlisted, 1..20usize).prop_map(|(keys, down, dead, unable, piece)| ModelCluster {
        keys,
        down,
        unresponsive: dead,
        unable,
        max_keys_per_reply: piece,
    })
}

proptest! {
    #[test]
    fn every_key_is_listed_once_in_order_or_reported_in_a_gap(
        world in world(),
        most in 1..40usize,
        need in 1..4u8,
    ) {
        let gaps = world.gaps(usize::from(need));
        let mut listed = Vec::new();
        let mut after = Bytes::new();
        let mut pages = 0;
        loop {
            let page = world.page(Level::Count(need), after.clone(), most);
            prop_assert!(page.keys.len() <= most);
            // Every page queries the replicas again, so every page finds the same gaps.
            let named: BTreeSet<PartitionId> = page.gaps.iter().map(|gap| gap.partition).collect();
            prop_assert_eq!(&named, &gaps);
            listed.extend(page.keys.iter().map(|(key, _)| key.clone()));
            pages += 1;
            prop_assert!(pages < 500);
            match page.upto {
                None => break,
                Some(upto) => {
                    prop_assert!(upto > after, "every page must advance the cursor");
                    after = upto;
                }
            }
        }
        let live = world.keys.iter().filter(|(key, version)| **version > 0 && !gaps.contains(&partition_of(key)));
        let expected: Vec<Bytes> = live.map(|(key, _)| key.clone()).collect();
        prop_assert_eq!(listed, expected);
    }

    #[test]
    fn merge_is_ordered_for_any_chunk_size(
        streams in prop::collection::vec(prop::collection::btree_set(0..200u16, 0..40), 1..6),
        piece in 1..9usize,
    ) {
        let mut merge = Merge::default();
        let names: Vec<usize> = streams.iter().map(|_| merge.open(Bytes::new())).collect();
        let mut out = Vec::new();
        loop {
            match merge.advance() {
                MergeStep::Done => break,
                MergeStep::Key(key, entries) => out.push((key, entries.len())),
                MergeStep::Wants(wanted) => for index in wanted {
                    let stream = &streams[names.iter().position(|name| *name == index).unwrap()];
                    let whole = merge.complete_up_to(index).unwrap().clone();
                    let rest: Vec<Bytes> = stream.iter().map(|number| key(*number)).filter(|key| *key > whole).collect();
                    let some: Vec<(Bytes, ())> = rest.iter().take(piece).map(|key| (key.clone(), ())).collect();
                    let upto = (rest.len() > piece).then(|| some[piece - 1].0.clone());
                    prop_assert!(merge.feed(index, some, upto));
                },
            }
        }
        let all: BTreeSet<u16> = streams.iter().flatten().copied().collect();
        let expected = |number: &u16| (key(*number), streams.iter().filter(|stream| stream.contains(number)).count());
        prop_assert_eq!(out, all.iter().map(expected).collect::<Vec<_>>());
    }
}

#[test]
fn merge_rejects_out_of_order_chunks() {
    let mut merge = Merge::default();
    let at = merge.open(key(5));
    for invalid in [vec![key(5)], vec![key(3)], vec![key(7), key(7)], vec![key(8), key(7)]] {
        assert!(!merge.feed(at, invalid.into_iter().map(|key| (key, ())).collect(), None));
    }
    assert!(!merge.feed(at, vec![(key(7), ())], Some(key(6))), "the bound must not precede the last key");
    assert_eq!(merge.advance(), MergeStep::Wants(vec![at]), "rejected chunks must have no effect");
    assert!(merge.feed(at, vec![(key(7), ())], None));
    assert_eq!(merge.advance(), MergeStep::Key(key(7), vec![(at, ())]));
    assert_eq!(merge.advance(), MergeStep::Done);
}

#[test]
fn cover_uses_few_replicas_and_prefers_the_local_one() {
    let mut cover = Cover::new(StoreId::from_bits(2), (0..4).map(|_| requirement_of(0..5)));
    let all: Vec<PartitionId> = (0..4).map(PartitionId).collect();
    assert_eq!(cover.assign(&all, |_| true, |_| 0), [(StoreId::from_bits(2), all.clone())]);
    let mut apart = Cover::new(StoreId::from_bits(9), [requirement_of(0..3), requirement_of(2..5)]);
    let both = [PartitionId(0), PartitionId(1)];
    assert_eq!(apart.assign(&both, |_| true, |_| 0), [(StoreId::from_bits(2), both.to_vec())]);
    apart.fail(both[0], StoreId::from_bits(2), NoVote::Syncing);
    let others = apart.assign(&both[..1], |_| true, |store| store.bits() != 1);
    assert_eq!(others, [(StoreId::from_bits(1), vec![both[0]])], "the lowest rank wins a tie");
    apart.fail(both[0], StoreId::from_bits(1), NoVote::TimedOut);
    assert_eq!(apart.assign(&both[..1], |_| false, |_| 0), []);
    assert!(apart.is_gap(both[0]) && !apart.is_gap(both[1]));
    let silent = [(2, NoVote::Syncing), (1, NoVote::TimedOut), (0, NoVote::Unreachable)];
    let silent = silent.map(|(store, reason)| (StoreId::from_bits(store), reason)).to_vec();
    assert_eq!(apart.gaps(), [Gap { partition: both[0], silent }]);
}

fn requirement_of(stores: std::ops::Range<u128>) -> crate::protocol::quorum::Requirement {
    requirement(Level::One, &[owners(1, stores)], "eu").unwrap()
}

#[test]
fn page_ends_at_the_lowest_stream_bound_on_deadline() {
    let world =
        ModelCluster { keys: (0..60).map(|n| (key(n), 1)).collect(), max_keys_per_reply: 3, ..ModelCluster::default() };
    let wanted = PageBounds { after: Bytes::new(), keys: 60, bytes: 1 << 20 };
    let mut core = ListCore::new(Rules, wanted.clone(), cover(Level::One), PARTITIONS);
    let ListStep::Ask(queries) = core.step(|_| true, |_| 0) else { panic!("expected requests") };
    assert!(queries.len() > 1);
    for request in &queries {
        core.on_answer(request.stream, world.answer(request));
    }
    core.on_deadline();
    let ListStep::Done(page) = core.step(|_| true, |_| 0) else { panic!("expected a page") };
    let upto = page.upto.expect("there is more");
    assert_eq!(
        page.keys.iter().map(|(key, _)| key).collect::<Vec<_>>(),
        world.keys.range(..=upto).map(|(key, _)| key).collect::<Vec<_>>()
    );
    assert_eq!(page.gaps, []);

    // If one replica does not respond, the page reports its partitions as gaps.
    let mut core = ListCore::new(Rules, wanted, cover(Level::One), PARTITIONS);
    let ListStep::Ask(queries) = core.step(|_| true, |_| 0) else { panic!("expected requests") };
    for request in &queries[1..] {
        core.on_answer(request.stream, world.answer(request));
    }
    core.on_deadline();
    let ListStep::Done(page) = core.step(|_| true, |_| 0) else { panic!("expected a page") };
    let silent: Vec<PartitionId> = page.gaps.iter().map(|gap| gap.partition).collect();
    assert_eq!(silent, queries[0].partitions);
    assert!(!page.keys.is_empty() && page.keys.iter().all(|(key, _)| !silent.contains(&partition_of(key))));
}

#[test]
fn replica_that_makes_no_progress_is_abandoned() {
    let wanted = PageBounds { after: Bytes::new(), keys: 10, bytes: 100 };
    let mut core = ListCore::new(Rules, wanted, cover(Level::One), PARTITIONS);
    for _ in 0..100 {
        match core.step(|_| true, |_| 0) {
            ListStep::Done(page) => {
                assert_eq!(page.gaps.len(), PARTITIONS as usize);
                return;
            }
            ListStep::Wait => panic!("waiting with no request in flight"),
            ListStep::Ask(queries) => queries.into_iter().for_each(|request| {
                core.on_answer(
                    request.stream,
                    KeyRangeReply { keys: Vec::new(), whole: Some(request.after), unable: Vec::new() },
                );
            }),
        }
    }
    panic!("the listing did not terminate");
}
