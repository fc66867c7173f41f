//! The IDs of this listener's writes. Each ID also shows its key which earlier writes are finished.
//!
//! `datatypes::atomic::replies` has the key's side.

use std::collections::BTreeMap;
use std::mem::ManuallyDrop;

use crate::datatypes::atomic::{LARGE_OUTPUT_BYTES, WriteId};
use crate::protocol::types::ObjectId;
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::sync::Mutex;

pub(super) struct WriteIds {
    listener: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_sequence: u64,
    /// The lanes of each key that has a write in flight.
    keys: BTreeMap<ObjectId, Vec<Lane>>,
}

#[derive(Clone, Copy)]
enum Lane {
    Pending {
        sequence: u64,
    },
    /// The key may still store the output of the lane's last write.
    Free {
        output_bytes: usize,
    },
}

impl Lane {
    const fn pending(self) -> Option<u64> {
        if let Self::Pending { sequence } = self { Some(sequence) } else { None }
    }
}

/// A write that may still be repeated. Once it is finished or dropped, its key refuses it after the next write.
pub(super) struct PendingWrite<'a> {
    ids: &'a WriteIds,
    key: &'a ObjectId,
    pub(super) id: WriteId,
}

impl WriteIds {
    /// Creates the IDs of a listener that the random number `listener` identifies.
    pub(super) fn new(listener: u64) -> Self {
        Self { listener, state: Mutex::default() }
    }

    pub(super) fn begin<'a>(&'a self, key: &'a ObjectId, began: FirstAttempt) -> PendingWrite<'a> {
        let mut state = self.state.lock();
        state.last_sequence += 1;
        let sequence = state.last_sequence;

        let lanes = state.keys.entry(key.clone()).or_default();
        let oldest_pending = lanes.iter().filter_map(|lane| lane.pending()).min().unwrap_or(sequence);
        let lane = lanes.iter().position(|lane| lane.pending().is_none()).unwrap_or(lanes.len());
        match lanes.get_mut(lane) {
            Some(free) => *free = Lane::Pending { sequence },
            None => lanes.push(Lane::Pending { sequence }),
        }

        let id = WriteId { listener: self.listener, sequence, lane: lane as u32, oldest_pending, began };
        PendingWrite { ids: self, key, id }
    }
}

impl PendingWrite<'_> {
    /// Ends a write whose output has this size. Returns whether the key is left with large outputs, which only another
    /// write removes.
    pub(super) fn finish(self, output_bytes: usize) -> bool {
        ManuallyDrop::new(self).free_lane(output_bytes)
    }

    fn free_lane(&self, output_bytes: usize) -> bool {
        let mut state = self.ids.state.lock();
        let Some(lanes) = state.keys.get_mut(self.key) else { return false };
        lanes[self.id.lane as usize] = Lane::Free { output_bytes };

        let size = |lane: &Lane| if let Lane::Free { output_bytes } = *lane { Some(output_bytes) } else { None };
        let Some(stored) = lanes.iter().map(size).sum::<Option<usize>>() else { return false };
        state.keys.remove(self.key);
        stored > LARGE_OUTPUT_BYTES
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        self.free_lane(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::types::{Bucket, Key, Wall};

    #[test]
    fn id_never_reports_a_pending_write_as_finished() {
        let key = |name: &'static str| ObjectId::new(Bucket::new("redis0").unwrap(), Key::new(name).unwrap());
        let (ids, jobs, other) = (WriteIds::new(7), key("jobs"), key("other"));
        let began = FirstAttempt(Wall(0));
        let numbers = |write: &PendingWrite<'_>| (write.id.sequence, write.id.lane, write.id.oldest_pending);

        let slow = ids.begin(&jobs, began);
        assert_eq!(numbers(&ids.begin(&other, began)), (2, 0, 2));
        assert_eq!(numbers(&ids.begin(&jobs, began)), (3, 1, 1));
        let large = ids.begin(&jobs, began);
        assert_eq!(numbers(&large), (4, 1, 1));

        assert!(!large.finish(LARGE_OUTPUT_BYTES));
        assert!(slow.finish(1), "the last write to end reports the outputs of all");
        assert!(ids.state.lock().keys.is_empty());
        assert_eq!(numbers(&ids.begin(&jobs, began)), (5, 0, 5));
    }
}
