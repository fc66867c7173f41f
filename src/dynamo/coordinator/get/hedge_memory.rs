//! Limits the reads that hedge while their local record is loading.
//!
//! Such a read has no digest to send, so each peer returns its whole record. Without a limit, every read that waits for
//! memory would fetch its record that way.

use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio::sync::OwnedSemaphorePermit;

use crate::dynamo::coordinator::read_memory::{ReadMemory, SMALL_RECORD_BYTES};
use crate::platform::env::BoxFuture;
use crate::protocol::causality::encode_object;
use crate::protocol::quorum::ReplicaReply;

/// One read's reservation for the replies to its hedges.
pub(super) enum HedgeMemory {
    NotNeeded,
    Needed,
    /// A hedge is due, and waits for other reads.
    Waiting(BoxFuture<'static, Option<OwnedSemaphorePermit>>),
    Reserved {
        _permit: Option<OwnedSemaphorePermit>,
    },
}

impl HedgeMemory {
    /// Returns whether the read may hedge now. Otherwise it may once [`Self::wait`] completes.
    pub(super) fn try_reserve(&mut self, memory: &ReadMemory) -> bool {
        if matches!(self, Self::Needed) {
            *self = match Arc::clone(&memory.hedges).try_acquire_owned() {
                Ok(permit) => Self::Reserved { _permit: Some(permit) },
                Err(_) => Self::Waiting(Box::pin(Arc::clone(&memory.hedges).acquire_owned().map(Result::ok))),
            };
        }
        !matches!(self, Self::Waiting(_))
    }

    /// Completes only when a waiting hedge gets its reservation. Cancel-safe.
    pub(super) async fn wait(&mut self) {
        let Self::Waiting(permit) = self else { return std::future::pending().await };
        *self = Self::Reserved { _permit: permit.await };
    }

    /// Cancels a waiting hedge, because the read now asks its peers anyway.
    pub(super) fn on_local_reply(&mut self) {
        if !matches!(self, Self::Reserved { .. }) {
            *self = Self::NotNeeded;
        }
    }

    /// Releases the reservation for a small record, so that a read that cannot reach its quorum blocks no others.
    pub(super) fn on_reply(&mut self, reply: &ReplicaReply) {
        let is_small = || match reply {
            ReplicaReply::Object(object) | ReplicaReply::Record(object, _) => {
                encode_object(object).len() <= SMALL_RECORD_BYTES
            }
            ReplicaReply::Nothing => true,
            ReplicaReply::Same | ReplicaReply::NoVote(_) => false,
        };
        if matches!(self, Self::Reserved { .. }) && is_small() {
            *self = Self::NotNeeded;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hedge_waits_until_another_read_ends_or_finds_a_small_record() {
        let memory = ReadMemory::new();
        memory.limit_to(8 << 20);
        let mut reads = [(); 7].map(|()| HedgeMemory::Needed);
        assert_eq!(
            reads.each_mut().map(|read| read.try_reserve(&memory)),
            [true, true, true, true, false, false, false]
        );
        let [mut large, mut small, _third, _fourth, mut loaded, mut next, mut last] = reads;
        let is_woken = |read: &mut HedgeMemory| read.wait().now_or_never().is_some();
        large.on_local_reply();
        assert!(!is_woken(&mut loaded) && !is_woken(&mut next) && !is_woken(&mut last));

        loaded.on_local_reply();
        assert!(loaded.try_reserve(&memory));
        small.on_reply(&ReplicaReply::Nothing);
        assert!(is_woken(&mut next) && !is_woken(&mut last));
        drop(large);
        assert!(is_woken(&mut last) && !is_woken(&mut next));
    }
}
