//! Recomputes Merkle leaves from the key index, in steps, while writes continue.
//!
//! A scan sums the keys that it has passed, and the storage thread adds each later change of those keys. When the scan
//! ends, its sums are therefore what the leaves should be, and one job acts on them. Nothing is stored before that, so a
//! restart only repeats the scan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::{error, warn};

use super::class::bucket_prefix_of;
use super::derived::Changes;
use super::health::Health;
use super::index::index_digest;
use super::place::{leaf_key, leaf_of_key};
use super::scan::{Chunk, Limit, Span};
use super::scrub::{IndexChunk, Leaves};
use super::shard::Shard;
use super::{OVERLOAD_BACKOFF, Replica, ReplicaError};
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError};
use crate::protocol::causality::{digest_of_record, horizon_of_record};
use crate::protocol::merkle::{hour_of, leaf_element};
use crate::protocol::ring::Grid;
use crate::protocol::types::{Digest, PartitionId};

const KEYS_PER_STEP: usize = 2048;

/// An object's part of a Merkle leaf.
#[derive(Clone, Copy, Debug)]
pub(super) struct Element {
    pub(super) hour: u32,
    pub(super) leaf: u8,
    pub(super) value: u128,
}

impl Element {
    pub(super) fn new(stored: &[u8], leaf: u8, digest: &Digest, hour: u32) -> Self {
        Self { hour, leaf, value: leaf_element(stored, digest) }
    }

    /// Computes the element from the digest and expiry hour in the index, or from the record if the index lacks them.
    pub(super) fn load(
        storage: &dyn Storage,
        grid: Grid,
        stored: &Bytes,
        indexed: Option<(Digest, u32)>,
    ) -> Option<Self> {
        let (digest, hour) = indexed.or_else(|| {
            let record = storage.get(Keyspace::Objects, stored).ok()??;
            Some((digest_of_record(&record), hour_of(horizon_of_record(&record)?)))
        })?;
        Some(Self::new(stored, leaf_of_key(grid, stored)?, &digest, hour))
    }

    pub(super) const fn negated(self) -> Self {
        Self { value: self.value.wrapping_neg(), ..self }
    }
}

/// The leaves of some keys, independent of their placement classes.
#[derive(Default)]
pub(super) struct LeafSums {
    /// Sums by bucket prefix, then by expiry hour and leaf.
    buckets: BTreeMap<Bytes, BTreeMap<(u32, u8), u128>>,
    /// Leaf numbers that cover an object with an unknown digest.
    unknown: BTreeSet<u8>,
}

impl LeafSums {
    /// Sums up to `keys` keys at the start of a span, continuing past damage.
    pub(super) fn read(
        storage: &dyn Storage,
        health: &Health,
        grid: Grid,
        span: &Span,
        keys: usize,
    ) -> Result<Chunk<Self>, StorageError> {
        let mut sums = Self::default();
        let mut add = |stored: &Bytes, indexed| match Element::load(storage, grid, stored, indexed) {
            Some(element) => sums.add(stored, element),
            None => sums.unknown.extend(leaf_of_key(grid, stored)),
        };
        let next = match span.read(storage, Keyspace::Index, Limit::keys(keys)) {
            Ok(chunk) => {
                chunk.items.iter().for_each(|(stored, entry)| add(stored, index_digest(entry)));
                chunk.next
            }
            Err(StorageError::Corrupt { .. }) => {
                let chunk = IndexChunk::read(storage, health, span, keys);
                chunk.entries.iter().for_each(|(stored, entry)| add(stored, entry.valid()));
                if chunk.gap {
                    sums.unknown.extend(0..=u8::MAX);
                }
                chunk.next
            }
            Err(error) => return Err(error),
        };
        Ok(Chunk { items: sums, next })
    }

    /// Adds an element of the bucket that `stored` starts with.
    pub(super) fn add(&mut self, stored: &Bytes, element: Element) {
        let leaves = self.buckets.entry(bucket_prefix_of(stored)).or_default();
        let sum = leaves.entry((element.hour, element.leaf)).or_default();
        *sum = sum.wrapping_add(element.value);
    }

    /// Iterates over the sums, each with its bucket prefix.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Bytes, Element)> {
        self.buckets.iter().flat_map(|(prefix, leaves)| {
            leaves.iter().map(move |(&(hour, leaf), &value)| (prefix, Element { hour, leaf, value }))
        })
    }

    /// Returns the sums by leaf key, given the placement class of each bucket prefix.
    pub(super) fn to_leaves(&self, partition: PartitionId, class_of: impl Fn(&Bytes) -> u16) -> Leaves {
        let mut leaves = Leaves::new();
        for (prefix, Element { hour, leaf, value }) in self.iter() {
            let sum = leaves.entry(leaf_key(partition, class_of(prefix), hour, leaf)).or_default();
            *sum = sum.wrapping_add(value);
        }
        leaves
    }
}

/// The keys that a running scan has passed, and their current sums.
pub(super) struct LeafScan {
    passed: Span,
    sums: LeafSums,
    /// Whether a passed key has changed by an unknown amount.
    is_spoilt: bool,
}

impl LeafScan {
    fn new(span: &Span) -> Self {
        Self { passed: span.through(Some(&span.after)), sums: LeafSums::default(), is_spoilt: false }
    }

    pub(super) fn follow_write(&mut self, stored: &Bytes, change: Element) {
        if self.passed.contains(stored) {
            self.sums.add(stored, change);
        }
    }
}

/// The reason for which a leaf may be wrong.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Suspicion {
    /// Damage that the node has already handled.
    KnownDamage,
    /// None is known, so a wrong leaf means that the disk has lost writes.
    Unexplained,
}

impl Replica {
    /// Sums the leaves of a span, and runs `finish` on the storage thread while the sums are current. Calls `rest` with
    /// the time of each step but the last.
    pub(super) async fn sum_leaves<T: Send + 'static, R: Future<Output = ()>>(
        &self,
        span: Span,
        rest: impl Fn(Duration) -> R,
        finish: impl Fn(&Shard, &LeafSums) -> Result<T, ReplicaError> + Send + Sync + 'static,
    ) -> Result<T, ReplicaError> {
        use std::ops::ControlFlow::{Break, Continue};
        let scan = LeafScan::new(&span);
        let scan = self.run(span.partition, move |shard| shard.leaf_scans.add(scan)).await?;
        let finish = Arc::new(finish);
        let grid = self.inner.grid;
        let mut after = Bytes::new();
        loop {
            let began = self.inner.clock.now();
            let health = Arc::clone(&self.inner.health);
            let read =
                move |storage: &dyn Storage, span: &Span| LeafSums::read(storage, &health, grid, span, KEYS_PER_STEP);
            let scan = Arc::clone(&scan);
            let finish = Arc::clone(&finish);
            let whole = span.clone();
            let step = self.scan_step(span.after(&after), read, move |shard, chunk| {
                let Chunk { items, next } = chunk?;
                let mut scan = scan.lock();
                if scan.is_spoilt {
                    *scan = LeafScan::new(&whole);
                    return Ok(Continue(Bytes::new()));
                }
                items.iter().for_each(|(prefix, sum)| scan.sums.add(prefix, sum));
                scan.sums.unknown.extend(items.unknown);
                scan.passed = whole.through(next.as_ref());
                let Some(next) = next else {
                    let sums = std::mem::take(&mut scan.sums);
                    drop(scan);
                    return finish(shard, &sums).map(Break);
                };
                Ok(Continue(next))
            });
            match step.await {
                Ok(Break(result)) => return Ok(result),
                Ok(Continue(next)) => after = next,
                Err(ReplicaError::Overloaded) => self.inner.clock.sleep(OVERLOAD_BACKOFF).await,
                Err(error) => return Err(error),
            }
            rest(self.inner.clock.now().since(began)).await;
        }
    }

    /// Returns a partition's stored Merkle leaves.
    pub async fn leaves(&self, partition: PartitionId) -> Result<Leaves, ReplicaError> {
        self.run_read(partition, move |storage| read_leaves(storage, partition)).await
    }

    /// Recomputes Merkle leaves from the index and returns how many were wrong. Skips leaves that cover an unknown
    /// digest. If a wrong leaf was readable, assigns the partition a new ownership ID and marks it for anti-entropy.
    pub async fn recompute(&self, partition: PartitionId, leaves: BTreeSet<Bytes>) -> Result<u64, ReplicaError> {
        self.recompute_paced(partition, leaves, no_rest).await
    }

    /// Like [`Self::recompute`], but calls `rest` with the time of each step.
    pub(crate) async fn recompute_paced<R: Future<Output = ()>>(
        &self,
        partition: PartitionId,
        leaves: BTreeSet<Bytes>,
        rest: impl Fn(Duration) -> R,
    ) -> Result<u64, ReplicaError> {
        let correct = move |shard: &Shard, sums: &LeafSums| {
            let is_known = shard.census.doubts_leaves(partition);
            let suspicion = if is_known { Suspicion::KnownDamage } else { Suspicion::Unexplained };
            shard.correct_leaves(partition, sums, Some(&leaves), suspicion)
        };
        self.sum_leaves(Span::of(partition), rest, correct).await
    }
}

pub(super) async fn no_rest(_: Duration) {}

pub(super) fn decode_sum(sum: &Bytes) -> u128 {
    sum.as_ref().try_into().map_or(0, u128::from_le_bytes)
}

/// Reads a partition's Merkle leaves. Unreadable ones are omitted, so they show up as mismatches.
fn read_leaves(storage: &dyn Storage, partition: PartitionId) -> Leaves {
    let leaves = Span::of(partition).scan(storage, Keyspace::Merkle).filter_map(Result::ok);
    leaves.map(|(leaf, sum)| (leaf, decode_sum(&sum))).filter(|(_, sum)| *sum != 0).collect()
}

impl Shard {
    /// Tells the running scans that a key's index entry changes without a matching change of its leaf.
    pub(super) fn spoil_scans(&self, stored: &Bytes) {
        self.chunk_reads.invalidate_key(stored);
        self.leaf_scans.for_each(|scan| scan.is_spoilt |= scan.passed.contains(stored));
    }

    /// Makes the `suspects`, or else all leaves, equal to the partition's `sums`. Returns how many were wrong.
    pub(super) fn correct_leaves(
        &self,
        partition: PartitionId,
        sums: &LeafSums,
        suspects: Option<&BTreeSet<Bytes>>,
        suspicion: Suspicion,
    ) -> Result<u64, ReplicaError> {
        self.check_writable()?;
        let expected = sums.to_leaves(partition, |prefix| self.classes.of(prefix));
        let all = || read_leaves(&*self.storage, partition).into_keys().chain(expected.keys().cloned()).collect();
        let mut batch = Batch::new();
        let mut readable = 0_u64;
        for leaf in suspects.cloned().unwrap_or_else(all) {
            if leaf.last().is_some_and(|number| sums.unknown.contains(number)) {
                continue;
            }
            let sum = expected.get(&leaf).copied().unwrap_or_default();
            let stored = self.storage.get(Keyspace::Merkle, &leaf).map(|sum| sum.as_ref().map_or(0, decode_sum));
            if stored != Ok(sum) {
                batch.put(Keyspace::Merkle, leaf, sum.to_le_bytes().to_vec());
                readable += u64::from(stored.is_ok());
            }
        }
        let wrong = batch.changes().len() as u64;
        if readable > 0 && suspicion == Suspicion::Unexplained {
            error!(%partition, wrong = readable, "Merkle leaves did not match their objects and were recomputed; \
                check the disk for lost writes");
            self.handle_possible_loss(partition, &mut batch)?;
        }
        if wrong > 0 {
            warn!(%partition, wrong, "rewriting Merkle leaves");
        }
        Changes::new(self, batch).commit(Durability::Flush)?;
        Ok(wrong)
    }
}
