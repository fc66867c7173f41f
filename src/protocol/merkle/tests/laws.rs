//! Property tests that a walk finds exactly the differing keys, despite concurrent writes, lost replies and exclusions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::protocol::merkle::messages::{REPLY_MAX, REQUEST_MAX};

/// State of a key on one side: version, expiry hour and whether it was written recently.
type KeyState = Option<(u8, u32, bool)>;

#[derive(Clone, Debug)]
struct TestCase {
    partitions: u32,
    leaves: u8,
    /// Per key: its placement class and its state on each side.
    held: Vec<(u16, KeyState, KeyState)>,
    first_hours: [u32; 2],
    salt: u64,
}

const SHARED: &[u16] = &[0, 2];
/// Salt under which versions 1 and 2 of key 50 collide, found by brute force.
const COLLIDING_SALT: u64 = 1_339_121;

fn key_state() -> impl Strategy<Value = KeyState> {
    let hour = prop_oneof![4 => Just(NO_EXPIRY_HOUR), 1 => 8..12_u32];
    prop_oneof![1 => Just(None), 4 => (0..3_u8, hour, prop::bool::weighted(0.1)).prop_map(Some)]
}

fn setting(keys: usize) -> impl Strategy<Value = TestCase> {
    let class = prop_oneof![4 => Just(0_u16), 1 => Just(2), 1 => Just(1)];
    let same = (class.clone(), key_state()).prop_map(|(class, local)| (class, local, local)).boxed();
    let other = (class, key_state(), key_state());
    let key = prop_oneof![1 => same.clone(), 1 => other.boxed()];
    let mostly = prop_oneof![9 => same, 1 => key.clone().boxed()];
    let local = prop_oneof![vec(key, 0..keys), vec(mostly, 0..keys)];
    (1..4_u32, prop_oneof![Just(1_u8), Just(3), 0..=255_u8], local, [9..11_u32, 9..11_u32], any::<u64>()).prop_map(
        |(partitions, leaves, held, first_hours, salt)| TestCase { partitions, leaves, held, first_hours, salt },
    )
}

impl TestCase {
    fn place(&self, key: usize) -> (u32, u8, [u8; 4]) {
        let name = (key as u32).to_be_bytes();
        let hash = blake3::hash(&name);
        let leaf = if self.leaves == 0 { hash.as_bytes()[0] } else { hash.as_bytes()[0] % self.leaves };
        (u32::from(hash.as_bytes()[1]) % self.partitions, leaf, name)
    }

    fn put(&self, maps: &mut Maps, side: usize, key: usize, local: KeyState) {
        let (partition, leaf, name) = self.place(key);
        match local {
            None => drop(maps.sides[side].remove(&self.stored(key))),
            Some((version, hour, fresh)) => {
                // Expiry is part of an object, so a different hour implies a different digest.
                let entry = maps.put(side, partition, leaf, &name, version * 16 + hour as u8 % 16);
                entry.class = self.held[key].0;
                entry.hour = hour;
                entry.is_fresh = fresh;
            }
        }
    }

    fn stored(&self, key: usize) -> Bytes {
        let (partition, _, name) = self.place(key);
        [partition.to_be_bytes(), name].concat().into()
    }

    fn maps(&self) -> Maps {
        let mut maps = Maps { first_hours: self.first_hours, ..Maps::default() };
        for (key, (_, a, b)) in self.held.iter().enumerate() {
            self.put(&mut maps, A, key, *a);
            self.put(&mut maps, B, key, *b);
        }
        maps
    }

    fn terms(&self) -> CompareParams {
        CompareParams {
            salt: self.salt,
            width: FingerprintWidth::Full,
            first: self.first_hours[A],
            classes: SHARED.to_vec(),
        }
    }
}

/// Computes the expected differences by comparing every key.
fn differing(maps: &Maps) -> BTreeMap<Bytes, Exchange> {
    let first = maps.first_hours[A].max(maps.first_hours[B]);
    let counts = |entry: &&MerkleEntry| entry.hour >= first && SHARED.contains(&entry.class);
    let all: BTreeSet<&Bytes> = maps.sides.iter().flat_map(BTreeMap::keys).collect();
    let exchange = |stored: &&Bytes| {
        let [a, b] = [A, B].map(|side| maps.sides[side].get(*stored).filter(counts));
        if [a, b].iter().flatten().any(|entry| entry.is_fresh) {
            return None;
        }
        match (a, b) {
            (Some(a), Some(b)) => (a.digest != b.digest).then_some(Exchange::Both),
            (Some(_), None) => Some(Exchange::Send),
            (None, Some(_)) => Some(Exchange::Fetch),
            (None, None) => None,
        }
    };
    all.into_iter().filter_map(|stored| Some((stored.clone(), exchange(&stored)?))).collect()
}

/// Replica pair whose keys change and whose replies get lost during a comparison.
struct Busy<'a> {
    setting: &'a TestCase,
    maps: Maps,
    changes: std::vec::IntoIter<Option<(usize, usize, KeyState)>>,
    lost: std::vec::IntoIter<bool>,
    touched: BTreeSet<Bytes>,
}

impl Sides for Busy<'_> {
    fn each(&self, side: usize, partition: PartitionId, offer: &mut dyn FnMut(&MerkleEntry)) {
        self.maps.each(side, partition, offer);
    }

    fn before_read(&mut self) {
        for (side, key, local) in self.changes.by_ref().map_while(|change| change) {
            if key < self.setting.held.len() {
                self.touched.insert(self.setting.stored(key));
                self.setting.put(&mut self.maps, side, key, local);
            }
        }
    }

    fn drops_reply(&mut self) -> bool {
        self.lost.next().unwrap_or(false)
    }

    fn first(&self, side: usize) -> u32 {
        self.maps.first_hours[side]
    }
}

#[test]
fn next_salt_finds_difference_hidden_by_collision() {
    let mut maps = Maps::default();
    for n in 0..100_u8 {
        maps.put(A, 0, n, &[n], 1);
        maps.put(B, 0, n, &[n], 1 + u8::from(n == 50));
    }
    let hidden = round(&mut maps, 1, &terms(COLLIDING_SALT, FingerprintWidth::Short));
    assert_eq!((hidden.differ, hidden.found.len()), (1, 0));
    for (salt, width) in [(COLLIDING_SALT + 1, FingerprintWidth::Short), (COLLIDING_SALT, FingerprintWidth::Full)] {
        assert_eq!(round(&mut maps, 1, &terms(salt, width)).found, differing(&maps));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]

    #[test]
    fn a_walk_finds_exactly_the_keys_that_differ(setting in setting(200)) {
        let mut maps = setting.maps();
        let wanted = differing(&maps);
        let report = round(&mut maps, setting.partitions, &setting.terms());
        prop_assert_eq!(&report.found, &wanted);
        prop_assert!(report.unfinished.is_empty());
        prop_assert!(report.largest.0 <= REQUEST_MAX && report.largest.1 <= REPLY_MAX);
        // After repair, and ignoring excluded keys, the next round stops at the roots.
        maps.repair(&report.found);
        maps.sides.iter_mut().for_each(|side| side.retain(|_, entry| !entry.is_fresh));
        let left_out: Vec<Bytes> = setting.maps().sides.iter().flatten().filter(|(_, e)| e.is_fresh).map(|(k, _)| k.clone()).collect();
        maps.sides.iter_mut().for_each(|side| left_out.iter().for_each(|stored| drop(side.remove(stored))));
        let again = round(&mut maps, setting.partitions, &setting.terms());
        prop_assert_eq!((again.differ, again.requests), (0, 0));
    }

    #[test]
    fn identical_replicas_exchange_only_roots(setting in setting(200)) {
        let mut maps = setting.maps();
        maps.sides[B] = maps.sides[A].clone();
        let report = round(&mut maps, setting.partitions, &setting.terms());
        prop_assert_eq!((report.differ, report.requests), (0, 0));
    }

    #[test]
    fn stable_differences_are_found_despite_writes_and_lost_replies(
        setting in setting(100),
        changes in vec(prop::option::weighted(0.7, (0..2_usize, 0..100_usize, key_state())), 0..60),
        lost in vec(any::<bool>(), 0..12),
    ) {
        let maps = setting.maps();
        let wanted = differing(&maps);
        let changes = changes.into_iter();
        let lost = lost.into_iter();
        let mut busy = Busy { setting: &setting, maps, changes, lost, touched: BTreeSet::new() };
        let report = round(&mut busy, setting.partitions, &setting.terms());
        let lasting = |found: &BTreeMap<Bytes, Exchange>| -> BTreeMap<Bytes, Exchange> {
            found.iter().filter(|(key, _)| !busy.touched.contains(*key)).map(|(key, what)| (key.clone(), *what)).collect()
        };
        prop_assert_eq!(lasting(&report.found), lasting(&wanted));
        // Once writes stop, the next round finds the remaining differences.
        let mut maps = busy.maps;
        maps.repair(&report.found);
        let rest = differing(&maps);
        prop_assert_eq!(round(&mut maps, setting.partitions, &setting.terms()).found, rest);
    }
}
