//! Limits the reads that hedge while their local record is loading.
//!
//! Such a read has no digest to send, so each peer returns its whole record. Without a limit, every read that waits for
//! memory would fetch its record that way.

use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio::sync::OwnedSemaphorePermit;

use crate::dynamo::coordinator::record_memory::{ASSUMED_BYTES, ReadMemory, SMALL_RECORD_BYTES};
use crate::platform::env::BoxFuture;
use crate::protocol::quorum::ReplicaReply;

/// The first hedge usually asks two peers.
const RESERVED_BYTES: u32 = 2 * ASSUMED_BYTES as u32;

/// One read's reservation for the replies to its hedges.
pub(super) enum HedgeMemory {
    NotNeeded,
    Needed,
    /// A hedge is due, and waits for other reads.
    Waiting(BoxFuture<'static, Option<OwnedSemaphorePermit>>),
    Reserved {
        permit: OwnedSemaphorePermit,
        used: usize,
    },
}

impl HedgeMemory {
    /// Returns whether the read may hedge now. Otherwise it may once [`Self::wait`] completes.
    pub(super) fn try_reserve(&mut self, memory: &ReadMemory) -> bool {
        if matches!(self, Self::Needed) {
            let hedges = || Arc::clone(&memory.hedges.free);
            *self = match hedges().try_acquire_many_owned(RESERVED_BYTES) {
                Ok(permit) => Self::Reserved { permit, used: 0 },
                Err(_) => Self::Waiting(Box::pin(hedges().acquire_many_owned(RESERVED_BYTES).map(Result::ok))),
            };
        }
        !matches!(self, Self::Waiting(_))
    }

    /// Completes only when a waiting hedge gets its reservation. Cancel-safe.
    pub(super) async fn wait(&mut self) {
        let Self::Waiting(permit) = self else { return std::future::pending().await };
        *self = permit.await.map_or(Self::NotNeeded, |permit| Self::Reserved { permit, used: 0 });
    }

    /// Counts the values in a peer's reply, unless they are small.
    pub(super) fn count(&mut self, reply: &ReplicaReply) {
        let Self::Reserved { used, .. } = self else { return };
        let ReplicaReply::Record(object, _) = reply else { return };
        let payloads = object.siblings().iter().flat_map(|sibling| &sibling.payloads);
        let bytes: usize = payloads.filter_map(|payload| Some(payload.value.as_ref()?.len())).sum();
        if bytes > SMALL_RECORD_BYTES {
            *used += bytes;
        }
    }

    /// Call once no peer's reply is outstanding, so that a read that waits for a hung disk blocks no others.
    pub(super) fn release_unused(&mut self) {
        if let Self::Reserved { permit, used } = self {
            drop(permit.split(permit.num_permits().saturating_sub(*used)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hedge_waits_until_another_read_ends_or_needs_no_memory() {
        let memory = ReadMemory::new();
        memory.limit_to(8 << 20);
        let mut reads = [(); 7].map(|()| HedgeMemory::Needed);
        assert_eq!(
            reads.each_mut().map(|read| read.try_reserve(&memory)),
            [true, true, true, true, false, false, false]
        );
        let [first, mut empty, _third, _fourth, mut cancelled, mut next, mut last] = reads;
        let is_woken = |read: &mut HedgeMemory| read.wait().now_or_never().is_some();
        empty.count(&ReplicaReply::Nothing);
        assert!(!is_woken(&mut cancelled) && !is_woken(&mut next) && !is_woken(&mut last));

        drop(cancelled);
        empty.release_unused();
        assert!(is_woken(&mut next) && !is_woken(&mut last));
        drop(first);
        assert!(is_woken(&mut last) && !is_woken(&mut next));
    }
}
