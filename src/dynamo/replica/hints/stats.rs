//! In-memory statistics of pending hints, and the partitions marked for anti-entropy.
//!
//! Built by a scan at startup and updated by the storage threads after each commit. The admin API, metrics and hint
//! delivery read this instead of the disk.
//!
//! Memory use: two counters per target and second with pending hints (bounded by the hint window), one per marked
//! partition, and one per partition and GC epoch with value hints.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::sync::watch;
use tracing::{error, warn};

use super::ReplicaOptions;
use super::record::{Hint, hint_size, partition_of, target_of};
use super::scan::HintScan;
use crate::platform::storage::{Storage, StorageError, meta_keys};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{PartitionId, Setting, StoreId, Wall};

/// Statistics of the pending hints for one target.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TargetHintStats {
    /// Number of hints; there is one per key.
    pub keys: u64,
    /// Total size of the hints' keys and values.
    pub bytes: u64,
    /// Number of hints that counted toward a quorum and must not be dropped.
    pub owed: u64,
    /// Creation time of the oldest hint, rounded down to the second.
    pub oldest: Wall,
}

/// Statistics of this node's pending hints, shared by all shards.
#[derive(Debug)]
pub struct HintStats {
    state: Mutex<State>,
    max_bytes: Setting<u64>,
    /// The largest object that clients may write.
    largest: Setting<u64>,
    /// Number of hints found unreadable at startup, by target. They may have counted toward a quorum.
    unreadable: BTreeMap<StoreId, u64>,
    /// Number of unreadable key ranges, whose hint counts and targets are unknown.
    gaps: u64,
    /// The partitions that may have an unreadable hint.
    unreadable_partitions: BTreeSet<PartitionId>,
    changes: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    targets: BTreeMap<StoreId, Target>,
    keys: u64,
    bytes: u64,
    /// Partitions marked for anti-entropy, with the number of markings since startup.
    marked: BTreeMap<PartitionId, u64>,
    /// Number of value hints by partition and read epoch.
    value_hints: BTreeMap<(PartitionId, u64), u64>,
}

#[derive(Debug, Default)]
struct Target {
    keys: u64,
    bytes: u64,
    quorum_counted: u64,
    /// Number of hints by creation second.
    ages: BTreeMap<u64, u64>,
    /// The same for the hints that did not count toward a quorum.
    droppable_ages: BTreeMap<u64, u64>,
}

fn second(at: Wall) -> u64 {
    at.0 / 1000
}

/// Decrements a count, and removes it at zero.
fn decrement<K: Ord>(counts: &mut BTreeMap<K, u64>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

impl HintStats {
    /// Scans the stored hints. Also returns the partitions newly marked because of unreadable hints.
    pub(super) fn open(
        storage: &dyn Storage,
        options: &ReplicaOptions,
    ) -> Result<(Self, BTreeSet<PartitionId>), StorageError> {
        let ReplicaOptions { max_hint_bytes: max_bytes, max_object: largest, partitions, .. } = *options;
        let mut state = State::default();
        for entry in meta_keys::scan(storage, meta_keys::MARKED_FOR_REPAIR) {
            let (key, _) = entry?;
            if let Some(partition) = key[meta_keys::MARKED_FOR_REPAIR.len()..].first_chunk() {
                state.marked.insert(PartitionId(u32::from_be_bytes(*partition)), 0);
            }
        }

        let mut unreadable = BTreeMap::<StoreId, u64>::new();
        let mut gaps = 0;
        let mut doubtful = BTreeSet::new();
        for entry in HintScan::all_hints(storage, partitions) {
            let read = entry.map(|(key, value)| (target_of(&key), Hint::decode(&value)));
            match read {
                Ok((Some((target, stored)), Some(hint))) => state.apply_change(target, &stored, None, Some(&hint)),
                Ok((Some((target, stored)), None)) => {
                    *unreadable.entry(target).or_default() += 1;
                    doubtful.extend(partition_of(&stored));
                }
                Ok((None, _)) => gaps += 1,
                Err(error) => {
                    error!(failed = %error, "a range of hints cannot be read; marking all partitions for anti-entropy");
                    gaps += 1;
                }
            }
        }

        if gaps > 0 {
            doubtful.extend((0..partitions).map(PartitionId));
        }
        let unknown: u64 = unreadable.values().sum();
        if unknown > 0 {
            warn!(
                unknown,
                "found hints that are corrupt or from a newer version; keeping them because they may contain \
             acknowledged writes"
            );
        }

        let state = Mutex::new(state);
        let changes = watch::channel(0).0;
        let max_bytes = max_bytes.into();
        let largest = largest.into();
        let stats =
            Self { state, max_bytes, largest, unreadable, gaps, unreadable_partitions: doubtful.clone(), changes };
        doubtful.retain(|partition| stats.mark(*partition));
        Ok((stats, doubtful))
    }

    /// Returns the limit on the total size of hints.
    #[must_use]
    pub fn max_bytes(&self) -> u64 {
        self.max_bytes.get()
    }

    /// Sets the total hint size limit and the maximum object size. Existing hints are kept.
    pub fn bound(&self, max_bytes: u64, largest: u64) {
        self.max_bytes.set(max_bytes);
        self.largest.set(largest);
    }

    /// Returns the number and total size of pending hints.
    #[must_use]
    pub fn total(&self) -> (u64, u64) {
        let state = self.state.lock();
        (state.keys, state.bytes)
    }

    /// Returns the number of pending quorum-counted hints, including unreadable hints.
    #[must_use]
    pub fn quorum_counted(&self) -> u64 {
        let owed: u64 = self.state.lock().targets.values().map(|target| target.quorum_counted).sum();
        owed + self.unreadable()
    }

    /// Returns the number of value hints by partition and read epoch.
    pub(super) fn value_hints_by_epoch(&self) -> BTreeMap<(PartitionId, u64), u64> {
        self.state.lock().value_hints.clone()
    }

    /// Returns whether the partition has a value hint that was read before `epoch`, or may have an unreadable hint.
    pub(super) fn may_have_values_before(&self, partition: PartitionId, epoch: u64) -> bool {
        self.unreadable_partitions.contains(&partition)
            || self.state.lock().value_hints.range((partition, 0)..(partition, epoch)).next().is_some()
    }

    /// Returns the creation second of the oldest hint for `target` that did not count toward a quorum.
    pub(crate) fn oldest_droppable(&self, target: StoreId) -> Option<Wall> {
        self.state.lock().targets.get(&target)?.droppable_ages.keys().next().map(|second| Wall(second * 1000))
    }

    /// Returns the number of hints found unreadable at startup. An unreadable range counts as one.
    #[must_use]
    pub fn unreadable(&self) -> u64 {
        self.unreadable.values().sum::<u64>() + self.gaps
    }

    /// Returns whether an unreadable range may hide hints for unknown targets.
    pub(super) fn has_gaps(&self) -> bool {
        self.gaps > 0
    }

    /// Returns all known targets of stored hints, readable or not.
    pub(in crate::dynamo::replica) fn known_owners(&self) -> BTreeSet<StoreId> {
        self.state.lock().targets.keys().chain(self.unreadable.keys()).copied().collect()
    }

    /// Returns whether an object of maximum size would not fit, so this node should not be chosen as a fallback.
    /// Rejecting a write up front gives a definite failure; a later rejection by the fallback leaves its outcome
    /// unknown.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.total().1.saturating_add(self.largest.get()) > self.max_bytes()
    }

    /// Returns the statistics of pending hints by target.
    #[must_use]
    pub fn targets(&self) -> BTreeMap<StoreId, TargetHintStats> {
        self.state.lock().targets.iter().map(|(target, waiting)| (*target, waiting.view())).collect_map()
    }

    /// Returns the statistics for `target`, or `None` if it has no pending hints.
    #[must_use]
    pub fn waiting(&self, target: StoreId) -> Option<TargetHintStats> {
        self.state.lock().targets.get(&target).map(Target::view)
    }

    /// Counts the hints for `target` created up to and including the second of `at`.
    #[must_use]
    pub(crate) fn count_created_until(&self, target: StoreId, at: Wall) -> u64 {
        let state = self.state.lock();
        let ages = state.targets.get(&target).map(|waiting| waiting.ages.range(..=second(at)));
        ages.map_or(0, |ages| ages.map(|(_, count)| count).sum())
    }

    /// Subscribes to changes in the set of targets with pending hints.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns the partitions marked for anti-entropy by a dropped hint or a scrub, with their mark counts since
    /// startup. Pass the count to
    /// [`Replica::clear_mark_if_unchanged`](crate::dynamo::replica::Replica::clear_mark_if_unchanged) after the repair.
    #[must_use]
    pub fn marked(&self) -> BTreeMap<PartitionId, u64> {
        self.state.lock().marked.clone()
    }

    /// Marks a partition for anti-entropy. Returns true if the mark is new and must be persisted.
    pub(super) fn mark(&self, partition: PartitionId) -> bool {
        let mut state = self.state.lock();
        let new = !state.marked.contains_key(&partition);
        *state.marked.entry(partition).or_insert(0) += 1;
        new
    }

    /// Clears a partition's mark if its count is unchanged, and returns whether it did.
    pub(super) fn clear_mark_if_unchanged(&self, partition: PartitionId, mark_count: u64) -> bool {
        let mut state = self.state.lock();
        let same = state.marked.get(&partition) == Some(&mark_count);
        if same {
            state.marked.remove(&partition);
        }
        same
    }

    /// Applies committed hint changes, given as (target, storage key, before, after).
    pub(super) fn committed(&self, done: impl IntoIterator<Item = (StoreId, Bytes, Option<Hint>, Option<Hint>)>) {
        let mut targets_changed = false;
        {
            let mut state = self.state.lock();
            for (target, stored, before, after) in done {
                let existed = state.targets.contains_key(&target);
                state.apply_change(target, &stored, before.as_ref(), after.as_ref());
                targets_changed |= existed != state.targets.contains_key(&target);
            }
        }
        if targets_changed {
            self.changes.send_modify(|count| *count += 1);
        }
    }
}

impl State {
    fn apply_change(&mut self, target: StoreId, stored: &[u8], before: Option<&Hint>, after: Option<&Hint>) {
        let kept = |hint: Option<&Hint>| Some((partition_of(stored)?, hint?.kept.as_ref()?.epoch));
        if let Some(hinted) = kept(after) {
            *self.value_hints.entry(hinted).or_default() += 1;
        }
        if let Some(hinted) = kept(before) {
            decrement(&mut self.value_hints, &hinted);
        }

        let waiting = self.targets.entry(target).or_default();
        if let Some(before) = before {
            let bytes = hint_size(stored, before);
            waiting.quorum_counted = waiting.quorum_counted.saturating_sub(before.owed.into());
            decrement(&mut waiting.ages, &second(before.since));
            if !before.owed {
                decrement(&mut waiting.droppable_ages, &second(before.since));
            }
            (waiting.keys, waiting.bytes) = (waiting.keys.saturating_sub(1), waiting.bytes.saturating_sub(bytes));
            (self.keys, self.bytes) = (self.keys.saturating_sub(1), self.bytes.saturating_sub(bytes));
        }

        if let Some(after) = after {
            let bytes = hint_size(stored, after);
            waiting.quorum_counted += u64::from(after.owed);
            *waiting.ages.entry(second(after.since)).or_default() += 1;
            if !after.owed {
                *waiting.droppable_ages.entry(second(after.since)).or_default() += 1;
            }
            (waiting.keys, waiting.bytes) = (waiting.keys + 1, waiting.bytes + bytes);
            (self.keys, self.bytes) = (self.keys + 1, self.bytes + bytes);
        }

        if waiting.keys == 0 {
            self.targets.remove(&target);
        }
    }
}

impl Target {
    fn view(&self) -> TargetHintStats {
        let oldest = self.ages.keys().next().map_or(0, |second| second * 1000);
        TargetHintStats { keys: self.keys, bytes: self.bytes, owed: self.quorum_counted, oldest: Wall(oldest) }
    }
}

/// Returns the [`Keyspace::Meta`] key of a partition's anti-entropy mark.
#[must_use]
pub(super) fn mark_key(partition: PartitionId) -> Bytes {
    [meta_keys::MARKED_FOR_REPAIR, &partition.0.to_be_bytes()].concat().into()
}
