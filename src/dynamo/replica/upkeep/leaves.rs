//! Recomputes Merkle leaves from the key index, in steps, while writes continue.
//!
//! A scan sums the keys that it has passed, and the storage thread adds each later change of those keys. When the scan
//! ends, its sums are therefore what the leaves should be, and stay so while short jobs act on them. Nothing is stored
//! before that, so a restart only repeats the scan.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::{error, warn};

use super::class::bucket_prefix_of;
use super::derived::Changes;
use super::scan::{Chunk, Limit, Span};
use super::scrub::{IndexChunk, Leaves};
use crate::dynamo::replica::health::Health;
use crate::dynamo::replica::index::index_digest;
use crate::dynamo::replica::place::{leaf_key, leaf_of_key, parse_leaf_key};
use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{ReplicaError, Upkeep};
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError};
use crate::protocol::causality::{digest_of_record, horizon_of_record};
use crate::protocol::merkle::{hour_of, leaf_element};
use crate::protocol::ring::Grid;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Digest, PartitionId};

const KEYS_PER_STEP: usize = 2048;
/// Maximum leaves that one job changes. A partition has 256 for each hour in which keys expire.
pub(super) const LEAVES_PER_JOB: usize = 512;

/// An object's part of a Merkle leaf.
#[derive(Clone, Copy, Debug)]
pub(in crate::dynamo::replica) struct Element {
    pub(in crate::dynamo::replica) hour: u32,
    pub(in crate::dynamo::replica) leaf: u8,
    pub(in crate::dynamo::replica) value: u128,
}

impl Element {
    pub(in crate::dynamo::replica) fn new(stored: &[u8], leaf: u8, digest: &Digest, hour: u32) -> Self {
        Self { hour, leaf, value: leaf_element(stored, digest) }
    }

    /// Computes the element from the digest and expiry hour in the index, or from the record if the index lacks them.
    pub(in crate::dynamo::replica) fn load(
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

    pub(in crate::dynamo::replica) const fn negated(self) -> Self {
        Self { value: self.value.wrapping_neg(), ..self }
    }
}

/// The leaves of some keys, independent of their placement classes.
#[derive(Default)]
pub(in crate::dynamo::replica) struct LeafSums {
    /// Sums by expiry hour, leaf and bucket prefix.
    sums: BTreeMap<(u32, u8, Bytes), u128>,
    /// Leaf numbers that cover an object with an unknown digest.
    unknown: BTreeSet<u8>,
}

impl LeafSums {
    /// Sums up to `keys` keys at the start of a span, continuing past damage.
    pub(in crate::dynamo::replica) fn read(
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
    pub(in crate::dynamo::replica) fn add(&mut self, stored: &Bytes, element: Element) {
        let sum = self.sums.entry((element.hour, element.leaf, bucket_prefix_of(stored))).or_default();
        *sum = sum.wrapping_add(element.value);
    }

    /// Iterates over the sums, each with its bucket prefix.
    pub(in crate::dynamo::replica) fn iter(&self) -> impl Iterator<Item = (&Bytes, Element)> {
        self.sums.iter().map(|(&(hour, leaf, ref prefix), &value)| (prefix, Element { hour, leaf, value }))
    }

    pub(in crate::dynamo::replica) fn is_empty(&self) -> bool {
        self.sums.is_empty()
    }

    /// Removes and returns any one sum.
    pub(in crate::dynamo::replica) fn pop(&mut self) -> Option<Element> {
        self.sums.pop_first().map(|((hour, leaf, _), value)| Element { hour, leaf, value })
    }

    /// Returns what the leaf with this key should be, unless that is unknown.
    fn expected(&self, key: &[u8], class_of: impl Fn(&Bytes) -> u16) -> Option<u128> {
        let (class, hour, leaf) = parse_leaf_key(key).filter(|(.., leaf)| !self.unknown.contains(leaf))?;
        let buckets = self.sums.range((hour, leaf, Bytes::new())..).take_while(|(at, _)| (at.0, at.1) == (hour, leaf));
        Some(
            buckets
                .filter(|((.., prefix), _)| class_of(prefix) == class)
                .fold(0, |sum, (_, part)| part.wrapping_add(sum)),
        )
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
pub(in crate::dynamo::replica) struct LeafScan {
    passed: Span,
    sums: LeafSums,
    /// Whether a passed key has changed by an unknown amount.
    is_spoilt: bool,
}

impl LeafScan {
    fn new(span: &Span) -> Self {
        Self { passed: span.through(Some(&span.after)), sums: LeafSums::default(), is_spoilt: false }
    }

    /// Takes the sums of a finished scan, unless they are no longer current.
    pub(super) fn take_sums(&mut self) -> Option<LeafSums> {
        if self.is_spoilt { None } else { Some(std::mem::take(&mut self.sums)) }
    }

    pub(super) fn follow_write(&mut self, stored: &Bytes, change: Element) {
        if self.passed.contains(stored) {
            self.sums.add(stored, change);
        }
    }
}

/// The leaves to check.
#[derive(Clone, Copy)]
pub(in crate::dynamo::replica) enum Suspects<'a> {
    /// All of a partition whose leaves are in doubt. The check ends that doubt.
    All,
    /// Those of damage that the node has already handled.
    Damaged(&'a BTreeSet<Bytes>),
    /// Those that should be right, so that a wrong one means that the disk has lost writes.
    Unexplained(&'a BTreeSet<Bytes>),
}

impl Upkeep<'_> {
    /// Sums the leaves of a span. The returned scan follows the writes until it is dropped. Calls `rest` with the time of
    /// each step but the last.
    pub(super) async fn sum_leaves<R: Future<Output = ()>>(
        self,
        span: &Span,
        rest: impl Fn(Duration) -> R,
    ) -> Result<Arc<Mutex<LeafScan>>, ReplicaError> {
        let scan = LeafScan::new(span);
        let scan = self.replica.run(span.partition, move |shard| shard.leaf_scans.add(scan)).await?;

        let grid = self.replica.inner.grid;
        let mut after = Bytes::new();
        loop {
            let began = self.replica.inner.clock.now();
            let step = || {
                let health = Arc::clone(&self.replica.inner.health);
                let read = move |storage: &dyn Storage, span: &Span| {
                    LeafSums::read(storage, &health, grid, span, KEYS_PER_STEP)
                };
                let scan = Arc::clone(&scan);
                let whole = span.clone();
                self.scan_step(span.after(&after), read, move |_, chunk| {
                    let Chunk { items, next } = chunk?;
                    let mut scan = scan.lock();
                    items.iter().for_each(|(prefix, sum)| scan.sums.add(prefix, sum));
                    scan.sums.unknown.extend(items.unknown);
                    scan.passed = whole.through(next.as_ref());
                    Ok(if scan.is_spoilt { None } else { next })
                })
            };
            let Some(next) = self.replica.retry_if_overloaded(step).await? else { return Ok(scan) };
            after = next;
            rest(self.replica.inner.clock.now().since(began)).await;
        }
    }

    /// Makes leaves equal to the sums of their keys, and returns how many were wrong.
    pub(super) async fn correct_leaves<R: Future<Output = ()>>(
        self,
        partition: PartitionId,
        suspects: Suspects<'_>,
        rest: impl Fn(Duration) -> R,
    ) -> Result<u64, ReplicaError> {
        let is_unexplained = matches!(suspects, Suspects::Unexplained(_));
        let mut wrong = 0;
        'scan: loop {
            let scan = self.sum_leaves(&Span::of(partition), &rest).await?;
            let mut leaves = match suspects {
                Suspects::All => self.all_leaves(partition, &scan).await?,
                Suspects::Damaged(leaves) | Suspects::Unexplained(leaves) => leaves.iter().cloned().collect(),
            };
            loop {
                let left = leaves.len().saturating_sub(LEAVES_PER_JOB);
                let ends_doubt = left == 0 && matches!(suspects, Suspects::All);
                let job = || {
                    let scan = Arc::clone(&scan);
                    let some = leaves[left..].to_vec();
                    self.replica.run(partition, move |shard| {
                        let scan = scan.lock();
                        // The stored leaves lack what an unfinished move has yet to add.
                        if scan.is_spoilt || shard.continue_move(partition)? {
                            return Ok(None);
                        }
                        let wrong = shard.correct_leaves(partition, &scan.sums, some, is_unexplained)?;
                        if ends_doubt {
                            shard.end_doubt(partition)?;
                        }
                        Ok::<_, ReplicaError>(Some(wrong))
                    })
                };
                match self.replica.retry_if_overloaded(job).await?? {
                    Some(some) if left == 0 => return Ok(wrong + some),
                    Some(some) => {
                        wrong += some;
                        leaves.truncate(left);
                    }
                    None if scan.lock().is_spoilt => continue 'scan,
                    None => {}
                }
            }
        }
    }

    /// Returns the keys of the leaves that a partition has or should have.
    async fn all_leaves(self, partition: PartitionId, scan: &Mutex<LeafScan>) -> Result<Vec<Bytes>, ReplicaError> {
        let mut leaves: BTreeSet<Bytes> = self.leaves(partition).await?.into_keys().collect();
        let classes = &self.replica.recovery().key_facts(partition).classes;
        let mut after = Bound::Unbounded;
        loop {
            // Every write in the partition needs the scan's lock.
            let some: Vec<_> = scan
                .lock()
                .sums
                .sums
                .range((after, Bound::Unbounded))
                .take(LEAVES_PER_JOB)
                .map(|(at, _)| at.clone())
                .collect();
            leaves
                .extend(some.iter().map(|(hour, leaf, prefix)| leaf_key(partition, classes.of(prefix), *hour, *leaf)));
            let Some(last) = some.last() else { return Ok(leaves.into_iter().collect()) };
            after = Bound::Excluded(last.clone());
        }
    }

    /// Returns a partition's stored Merkle leaves.
    pub async fn leaves(self, partition: PartitionId) -> Result<Leaves, ReplicaError> {
        self.replica.run_read(partition, move |storage| read_leaves(storage, partition)).await
    }

    /// Recomputes Merkle leaves from the index and returns how many were wrong. Skips leaves that cover an unknown
    /// digest. If a wrong leaf was readable, assigns the partition a new ownership ID and marks it for anti-entropy.
    pub async fn recompute(self, partition: PartitionId, leaves: BTreeSet<Bytes>) -> Result<u64, ReplicaError> {
        self.recompute_paced(partition, leaves, no_rest).await
    }

    /// Like [`Self::recompute`], but calls `rest` with the time of each step.
    pub(crate) async fn recompute_paced<R: Future<Output = ()>>(
        self,
        partition: PartitionId,
        leaves: BTreeSet<Bytes>,
        rest: impl Fn(Duration) -> R,
    ) -> Result<u64, ReplicaError> {
        self.correct_leaves(partition, Suspects::Unexplained(&leaves), rest).await
    }
}

pub(in crate::dynamo::replica) async fn no_rest(_: Duration) {}

pub(in crate::dynamo::replica) fn decode_sum(sum: &Bytes) -> u128 {
    sum.as_ref().try_into().map_or(0, u128::from_le_bytes)
}

/// Reads a partition's Merkle leaves. Unreadable ones are omitted, so they show up as mismatches.
fn read_leaves(storage: &dyn Storage, partition: PartitionId) -> Leaves {
    let leaves = Span::of(partition).scan(storage, Keyspace::Merkle).filter_map(Result::ok);
    leaves.map(|(leaf, sum)| (leaf, decode_sum(&sum))).filter(|(_, sum)| *sum != 0).collect()
}

impl Shard {
    /// Tells the running scans that a key's index entry changes without a matching change of its leaf.
    pub(in crate::dynamo::replica) fn spoil_scans(&self, stored: &Bytes) {
        self.chunk_reads.invalidate_key(stored);
        self.leaf_scans.for_each(|scan| scan.is_spoilt |= scan.passed.contains(stored));
    }

    /// Makes some leaves equal to the partition's `sums`. Returns how many were wrong.
    fn correct_leaves(
        &self,
        partition: PartitionId,
        sums: &LeafSums,
        leaves: Vec<Bytes>,
        is_unexplained: bool,
    ) -> Result<u64, ReplicaError> {
        self.check_writable()?;

        let mut batch = Batch::new();
        let mut readable = 0_u64;
        for leaf in leaves {
            let Some(sum) = sums.expected(&leaf, |prefix| self.classes.of(prefix)) else { continue };
            let stored = self.storage.get(Keyspace::Merkle, &leaf).map(|sum| sum.as_ref().map_or(0, decode_sum));
            if stored != Ok(sum) {
                batch.put(Keyspace::Merkle, leaf, sum.to_le_bytes().to_vec());
                readable += u64::from(stored.is_ok());
            }
        }

        let wrong = batch.changes().len() as u64;
        if readable > 0 && is_unexplained && !self.census.doubts_leaves(partition) {
            error!(%partition, wrong = readable, "Merkle leaves did not match their objects and were recomputed; \
                check the disk for lost writes");
            self.handle_possible_loss(partition, &mut batch)?;
        }
        if wrong > 0 && !self.census.doubts_leaves(partition) {
            warn!(%partition, wrong, "rewriting Merkle leaves");
        }

        Changes::new(self, batch).commit(Durability::Flush)?;
        Ok(wrong)
    }
}
