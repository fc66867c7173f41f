//! The disk space reserve. Below it the node rejects new values from clients and peers. Reads and deletes continue, and
//! compaction has the space it needs to reclaim deleted data.
//!
//! Repairs may use half of the reserve; otherwise reads that need read repair would fail. Recovery of a damaged key
//! replaces existing data and is always accepted. So is an object with no new values, such as a delete that carries
//! surviving siblings.
//!
//! Free space is measured periodically. Between measurements, writes are charged to a conservative budget so that a
//! fast writer cannot exhaust the reserve.
//!
//! An in-memory store with a limit is treated like a small disk. It can fill between two periodic measurements, so it is
//! also measured after every batch, and writes are charged only until they are committed.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tracing::{info, warn};

use super::MergeCause;
use super::shard::Shard;
use super::upkeep::pressure::Pressure;
use crate::platform::storage::{Space, Storage};
use crate::protocol::causality::Object;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Setting, Stamp};

/// The amount of disk space to keep free.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reserve {
    /// This share of the file system, in percent.
    Percent(u8),
    /// This many bytes.
    Bytes(u64),
}

impl Default for Reserve {
    fn default() -> Self {
        Self::Percent(5)
    }
}

impl fmt::Display for Reserve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Percent(share) => write!(f, "{share}%"),
            Self::Bytes(bytes) => write!(f, "{bytes}B"),
        }
    }
}

impl Reserve {
    /// Returns the reserve in bytes for a file system of `total` bytes.
    #[must_use]
    pub fn of(self, total: u64) -> u64 {
        match self {
            Self::Percent(share) => u64::try_from(u128::from(total) * u128::from(share) / 100).unwrap_or(u64::MAX),
            Self::Bytes(bytes) => bytes,
        }
    }
}

/// Tracker of free disk space relative to the reserve.
#[derive(Debug)]
pub struct DiskSpaceTracker {
    reserve: Setting<Reserve>,
    last: Mutex<Option<Space>>,
    short: AtomicBool,
    below_half_reserve: AtomicBool,
    /// Record bytes that may be written before the next measurement.
    left: AtomicU64,
    /// Whether the space is an in-memory store's limit.
    is_memory: bool,
    /// Record bytes that repairs may add to an in-memory store before the next measurement.
    left_for_repairs: AtomicU64,
    /// Whether repairs and transfers are accepted beyond the reserve.
    admits_all_repairs: AtomicBool,
    /// Record bytes that all shards have accepted for an in-memory store, but not yet committed.
    uncommitted: AtomicU64,
    pressure: Pressure,
}

/// The reserve of an in-memory store. The configured one is meant for a disk, and can exceed the whole store.
const MEMORY_RESERVE: Reserve = Reserve::Percent(10);

/// Bytes of an in-memory store for each reference hint that it keeps.
const MEMORY_PER_HINT: u64 = 3 << 10;

/// Initial disk bytes per record byte: one in the write-ahead log and one in an SST file.
const WRITE_AMPLIFICATION: u64 = 2;

impl DiskSpaceTracker {
    pub(super) fn new(reserve: Reserve) -> Self {
        Self {
            reserve: reserve.into(),
            last: Mutex::default(),
            short: AtomicBool::new(false),
            below_half_reserve: AtomicBool::new(false),
            left: AtomicU64::new(u64::MAX),
            is_memory: false,
            left_for_repairs: AtomicU64::new(u64::MAX),
            admits_all_repairs: AtomicBool::new(false),
            uncommitted: AtomicU64::new(0),
            pressure: Pressure::default(),
        }
    }

    /// Creates a tracker with a first measurement of `storage`.
    pub(super) fn open(storage: &dyn Storage, disk_reserve: Reserve) -> Self {
        let is_memory = storage.has_memory_limit();
        let tracker = Self { is_memory, ..Self::new(if is_memory { MEMORY_RESERVE } else { disk_reserve }) };
        tracker.record_measurement(storage.space());
        tracker
    }

    /// Sets the reserve of a disk, effective from the next measurement.
    pub(crate) fn set_reserve(&self, reserve: Reserve) {
        if !self.is_memory {
            self.reserve.set(reserve);
        }
    }

    /// Accepts repairs and transfers whatever space is left. They copy only data that some replica has accepted.
    pub(crate) fn admit_all_repairs(&self) {
        self.admits_all_repairs.store(true, Ordering::Release);
    }

    /// Returns whether the space is an in-memory store's limit.
    pub(crate) const fn is_memory(&self) -> bool {
        self.is_memory
    }

    /// Returns whether the store is in memory, and more than half full.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.is_memory && self.last.lock().is_some_and(|space| space.free < space.total / 2)
    }

    pub(crate) const fn pressure(&self) -> &Pressure {
        &self.pressure
    }

    /// Returns whether a reference hint fits beside `hints` others. In memory they get about a tenth of the store.
    pub(super) fn admits_reference_hint(&self, hints: u64) -> bool {
        let has_enough = self.is_memory && self.last.lock().is_some_and(|space| hints >= space.total / MEMORY_PER_HINT);
        !has_enough && !self.is_below_reserve()
    }

    /// Records a free-space measurement. `None` disables the reserve.
    pub(super) fn record_measurement(&self, space: Option<Space>) {
        *self.last.lock() = space;

        // Hysteresis of 5% of the reserve prevents flapping.
        let was_short = self.short.load(Ordering::Acquire);
        let kept = |space: Space| self.reserve.get().of(space.total);
        let edge = |space: Space| if was_short { kept(space) + kept(space) / 20 } else { kept(space) };
        let short = space.is_some_and(|space| space.free < edge(space));
        self.below_half_reserve.store(space.is_some_and(|space| space.free < kept(space) / 2), Ordering::Release);

        let amplification = if self.is_memory { 1 } else { WRITE_AMPLIFICATION };
        let left = space.map_or(u64::MAX, |space| space.free.saturating_sub(kept(space)) / amplification);
        self.left.store(left, Ordering::Release);
        let left_for_repairs = space.map_or(u64::MAX, |space| space.free.saturating_sub(kept(space) / 2));
        self.left_for_repairs.store(left_for_repairs, Ordering::Release);
        self.short.store(short, Ordering::Release);

        let Space { free, total } = space.unwrap_or(Space { free: 0, total: 0 });
        let reserve = self.reserve.get().of(total);
        let resource = if self.is_memory { "space in the in-memory store" } else { "disk space" };
        match (was_short, short) {
            (false, true) => {
                warn!(
                    free,
                    total, reserve, "free {resource} is below the reserve; rejecting new values until space is freed"
                );
            }
            (true, false) => {
                info!(free, total, reserve, "free {resource} is above the reserve again; accepting new values")
            }
            _ => {}
        }
    }

    /// Charges a record written to a disk to the budget that lasts until the next measurement.
    fn charge(&self, bytes: usize) {
        let bytes = bytes as u64;
        let before =
            self.left.fetch_update(Ordering::AcqRel, Ordering::Acquire, |left| Some(left.saturating_sub(bytes)));
        if before.is_ok_and(|left| left < bytes) {
            // This may be pessimistic; the next measurement corrects it.
            if !self.short.swap(true, Ordering::AcqRel) {
                warn!(
                    "recent writes may have reached the disk reserve; rejecting new values until free space is \
                     measured again"
                );
            }
        }
    }

    /// Returns whether free space is below the reserve, so that new values are rejected.
    #[must_use]
    pub fn is_below_reserve(&self) -> bool {
        self.short.load(Ordering::Acquire) || self.uncommitted_exceeds(&self.left)
    }

    fn is_below_half_reserve(&self) -> bool {
        self.below_half_reserve.load(Ordering::Acquire) || self.uncommitted_exceeds(&self.left_for_repairs)
    }

    fn uncommitted_exceeds(&self, left: &AtomicU64) -> bool {
        self.uncommitted.load(Ordering::Acquire) > left.load(Ordering::Acquire)
    }

    /// Returns the last measurement and the reserve in bytes, if the store can measure its space.
    #[must_use]
    pub fn space(&self) -> Option<(Space, u64)> {
        let space = (*self.last.lock())?;
        Some((space, self.reserve.get().of(space.total)))
    }

    /// Returns whether there is enough space to merge `incoming` into `local`.
    pub(super) fn admits(&self, local: &Object, incoming: &Object, cause: MergeCause) -> bool {
        let free = match cause {
            MergeCause::Written => !self.is_below_reserve(),
            MergeCause::Repair | MergeCause::Anew => {
                self.admits_all_repairs.load(Ordering::Acquire) || !self.is_below_half_reserve()
            }
            MergeCause::Mend => true,
        };
        free || incoming.siblings().iter().all(|sibling| {
            sibling.is_tombstone()
                || sibling.is_head()
                || local.context().covers(sibling.dot)
                || sibling.payloads.iter().all(|payload| local.admits_on_full_disk(payload))
        })
    }
}

impl Shard {
    /// Records that this store is about to remove writes with timestamps up to `newest`, and their request IDs.
    pub(super) fn forget_requests(&self, newest: Stamp) {
        let tracker = self.health.disk_space();
        if tracker.is_memory {
            tracker.pressure.forget_until(newest.wall());
        }
    }

    /// Charges a record of the current batch to the free space.
    pub(super) fn charge_space(&self, bytes: usize) {
        let tracker = self.health.disk_space();
        if tracker.is_memory {
            self.uncommitted_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            tracker.uncommitted.fetch_add(bytes as u64, Ordering::AcqRel);
        } else {
            tracker.charge(bytes);
        }
    }

    /// Replaces the charges of a finished batch with a measurement, if the store is in memory.
    pub(super) fn measure_memory(&self) {
        let tracker = self.health.disk_space();
        if tracker.is_memory {
            tracker.record_measurement(self.storage.space());
            tracker.uncommitted.fetch_sub(self.uncommitted_bytes.swap(0, Ordering::Relaxed), Ordering::AcqRel);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::causality::{self, MergeRules, Payload, Supersedes};
    use crate::protocol::types::{ActorId, Stamp};

    fn one_value() -> Object {
        let payload = Payload { value: Some("v".into()), ..Payload::default() };
        let write = causality::Write { payload, supersedes: Supersedes::Seen, request: None };
        causality::write(&Object::new(), write, ActorId(1), Stamp(1), Stamp(0), &MergeRules::default()).object
    }

    #[test]
    fn low_space_state_follows_the_reserve_with_hysteresis() {
        let tracker = DiskSpaceTracker::new(Reserve::Percent(5));
        let percent = [(6, false), (5, false), (4, true), (0, true)];
        let edge = [(5_000, true), (5_249, true), (5_250, false), (5_000, false), (4_999, true)];
        let steps = percent.map(|(free, short)| (free * 1_000, short)).into_iter();
        for (free, short) in steps.chain(edge) {
            let space = Space { free, total: 100_000 };
            tracker.record_measurement(Some(space));
            assert_eq!((tracker.is_below_reserve(), tracker.space()), (short, Some((space, 5_000))), "{free}");
        }
        tracker.record_measurement(Some(Space { free: 0, total: 100 }));
        tracker.record_measurement(None);
        assert!(!tracker.is_below_reserve() && tracker.space().is_none());
    }

    #[test]
    fn a_fast_writer_is_stopped_before_the_next_measurement() {
        let tracker = DiskSpaceTracker::new(Reserve::Bytes(100));
        tracker.charge(usize::MAX);
        assert!(!tracker.is_below_reserve(), "nothing was measured yet");
        tracker.record_measurement(Some(Space { free: 120, total: 1000 }));
        tracker.charge(10);
        assert!(!tracker.is_below_reserve());
        tracker.charge(1);
        assert!(tracker.is_below_reserve());
        tracker.record_measurement(Some(Space { free: 104, total: 1000 }));
        assert!(tracker.is_below_reserve());
        tracker.record_measurement(Some(Space { free: 110, total: 1000 }));
        assert!(!tracker.is_below_reserve());
        tracker.record_measurement(None);
        tracker.charge(usize::MAX);
        assert!(!tracker.is_below_reserve(), "no reserve applies without a measurement");
    }

    #[test]
    fn repair_may_use_half_the_reserve_and_recovery_all_of_it() {
        let tracker = DiskSpaceTracker::new(Reserve::Bytes(100));
        let local = Object::new();
        let incoming = one_value();
        let admitted = |free| {
            tracker.record_measurement(Some(Space { free, total: 1000 }));
            [MergeCause::Written, MergeCause::Repair, MergeCause::Mend]
                .map(|cause| tracker.admits(&local, &incoming, cause))
        };
        assert_eq!(admitted(100), [true; 3]);
        assert_eq!(admitted(99), [false, true, true]);
        assert_eq!(admitted(50), [false, true, true]);
        assert_eq!(admitted(49), [false, false, true]);
        assert!(tracker.admits(&incoming, &incoming, MergeCause::Written), "it brings nothing new");
    }

    #[test]
    fn a_reserve_is_a_share_or_a_size() {
        assert_eq!(Reserve::Percent(5).of(u64::MAX), u64::MAX / 20);
        assert_eq!((Reserve::Percent(0).of(100), Reserve::Bytes(7).of(100)), (0, 7));
        assert_eq!(format!("{} {}", Reserve::Percent(5), Reserve::Bytes(7)), "5% 7B");
    }
}
