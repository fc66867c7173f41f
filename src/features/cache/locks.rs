//! The locks and slots of transactions in caches. The first owner of a key or slot keeps them in memory, apart from the
//! entries, so that eviction cannot remove them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::datatypes::atomic::{Applied, Moment, Operation, Register};
use crate::protocol::types::lock::Lock;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{ObjectId, Wall};

/// Time after the end of its patience at which a lock that nobody has settled is dropped.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);

/// Each member has a bounded number of slots, and each attempt a bounded number of locks.
#[derive(Default)]
pub(super) struct TransactionState {
    locks: Mutex<BTreeMap<ObjectId, Lock>>,
    slots: Mutex<BTreeMap<ObjectId, Register>>,
}

impl TransactionState {
    pub(super) fn lock_of(&self, id: &ObjectId) -> Option<Lock> {
        self.locks.lock().get(id).copied()
    }

    pub(super) fn set_lock(&self, id: ObjectId, lock: Option<Lock>) {
        let mut locks = self.locks.lock();
        let Some(lock) = lock else {
            locks.remove(&id);
            return;
        };
        locks.insert(id, lock);
        if locks.len().is_multiple_of(4096) {
            locks.retain(|_, old| old.taken_at + old.patience + ABANDONED_AFTER > lock.taken_at);
        }
    }

    pub(super) fn apply_to_slot(&self, id: ObjectId, operation: &Operation, now: Wall) -> Applied {
        // The time keeps a slot's version from repeating after its owner has changed.
        let moment = Moment {
            now,
            gc_epoch: 0,
            version_floor: now.0,
            idempotency_window: Duration::ZERO,
            is_time_known: true,
            keeps_expired: false,
        };
        let mut slots = self.slots.lock();
        slots
            .entry(id)
            .or_default()
            .execute_all([(operation, 0)], moment, &crate::datatypes::btree::Pages::default())
            .swap_remove(0)
    }
}
