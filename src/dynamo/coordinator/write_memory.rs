//! The limits on the memory of writes that rebuild a stored value: updates of counters, sets and maps, and proposals.
//!
//! The node that receives a large update reserves memory for it, and then the owner reserves memory for the stored record.
//! The limits are separate and always taken in that order, so two nodes never wait for each other.

use super::record_memory::{ByteLimit, RecordMemory, RecordPermit, SMALL_RECORD_BYTES};
use super::state::{Coordinator, Inner};
use crate::dynamo::replica::{LocalRead, Place};
use crate::kv::Error;
use crate::protocol::types::TimeLimit;

/// A write holds its record as stored, as rebuilt, in a commit, and in messages or a response.
const RECORD_COPIES: usize = 4;
/// An update is also held as a command, in each step on its way to the storage thread.
const UPDATE_COPIES: usize = 2 * RECORD_COPIES;

pub(super) struct WriteLimits {
    records: RecordMemory,
    updates: ByteLimit,
}

impl WriteLimits {
    pub(super) fn new() -> Self {
        Self { records: RecordMemory::new(RECORD_COPIES), updates: ByteLimit::unlimited() }
    }

    /// Sets the limits. Call once, before the first write.
    pub(super) fn limit_to(&self, bytes: usize) {
        self.records.limit_to(bytes);
        self.updates.limit_to(bytes);
    }
}

/// A coordinator's memory for writes.
#[derive(Clone, Copy)]
pub(crate) struct WriteMemory<'a>(&'a Coordinator);

impl<'a> WriteMemory<'a> {
    pub(crate) const fn of(coordinator: &'a Coordinator) -> Self {
        Self(coordinator)
    }

    /// Reserves memory for an update of this size. Waits for at most three quarters of the time left.
    pub(crate) async fn reserve_update(self, bytes: usize, time: TimeLimit) -> Result<RecordPermit, Error> {
        if bytes <= SMALL_RECORD_BYTES {
            return Ok(RecordPermit::default());
        }

        let Inner { env, write_limits, .. } = &*self.0.inner;
        let permit = env.timeout(env.time_left(time) / 4 * 3, write_limits.updates.take(UPDATE_COPIES * bytes)).await;
        permit.map_err(|_| {
            let detail = "the node has reached its memory limit for large updates (node.limits.responses); retry later";
            self.0.overloaded_error(detail)
        })
    }

    /// Returns the local record with the memory to rebuild it, if that needs neither the disk nor a wait.
    pub(crate) fn try_load(self, place: &Place) -> Option<(LocalRead, RecordPermit)> {
        let Inner { replica, write_limits, .. } = &*self.0.inner;
        let found = replica.read_cached(place)?;
        let permit = write_limits.records.try_keep(&found)?;
        Some((found, permit))
    }

    /// Loads the local record after [`Self::try_load`] could not.
    pub(crate) async fn load(self, place: &Place) -> (LocalRead, RecordPermit) {
        let Inner { replica, write_limits, .. } = &*self.0.inner;
        write_limits.records.load(|| replica.read_after_miss(place.clone())).await
    }
}
