//! Votes on the promises and proposals of any proposer, including this node.

use super::Proposer;
use super::messages::{VoteReply, VoteRequest};
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::{KeyMemory, LoggedRequest, MergeCause, MergeRequest, Place, RequestLog, Vote};
use crate::platform::transport::messages::{RefusalCode, RefusalReply};
use crate::protocol::causality::{Dot, encode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::ring::validation::RequestLayouts;
use crate::protocol::types::{ActorId, Stamp, StoreId};

impl Proposer {
    pub(super) async fn serve_vote(self, caller: Caller, request: VoteRequest) -> VoteReply {
        self.inner.layout_manager.catch_up_with_sender(&caller.hello, caller.newest_layout).await;
        let reply = match self.coordinator().check_sender(&caller.hello) {
            Ok(_) => self.vote(caller.hello.store, caller.newest_layout, request).await,
            Err(refusal) => Err(refusal),
        };
        reply.unwrap_or_else(|refusal| VoteReply { refusal: Some(refusal), ..VoteReply::default() })
    }

    /// Records the requests of a proposal that this node has stored, and that may therefore be chosen (I-LATE).
    pub(super) fn log_requests(&self, place: &Place, ids: &[u64]) {
        let log = RequestLog::of(&self.inner.replica);
        ids.iter().for_each(|id| log.record(LoggedRequest::at(*id, KeyMemory::History, place)));
    }

    /// Merges the request's object and votes. `newest` is the newest layout version that `sender` knows.
    pub(super) async fn vote(
        &self,
        sender: StoreId,
        newest: u64,
        request: VoteRequest,
    ) -> Result<VoteReply, RefusalReply> {
        let VoteRequest { target, record, epoch, actor, stamp, flush, layouts, read_layout, is_locked, requests } =
            request;

        // Register as in flight before reading the layouts; see `InFlightOps`.
        let _guard = self.inner.layout_manager.in_flight().take();
        let Some(snapshot) = self.inner.layout_manager.snapshot() else {
            return Err(RefusalReply::new(RefusalCode::Layout, "this node is not in a cluster yet"));
        };

        let found = self.coordinator().resolve_target(snapshot.newest(), target)?;
        let partition = found.place.partition;
        let bucket = &found.id.bucket;
        let named = |counted| RequestLayouts { sender, newest, counted };
        let mut layouts = snapshot
            .validate_write(named(&layouts), partition, bucket)
            .map_err(|why| self.coordinator().layout_refusal(why))?;
        // A vote in the read layout also reports the replica's state, so it is validated as a read.
        if snapshot.validate_read(named(&[read_layout]), partition, bucket).is_err() {
            layouts.retain(|layout| *layout != read_layout);
        }

        let place = found.place.clone();
        let merge = MergeRequest {
            place: found.place,
            record: record.clone(),
            rules: found.rules,
            class: found.class,
            flush,
            cause: MergeCause::Written,
            epoch: Epoch(epoch),
        };

        let reply = VoteReply { layouts, ..VoteReply::default() };
        match self.inner.replica.vote(merge, Dot::new(ActorId(actor), Stamp(stamp))).await {
            Ok(Vote::Granted(object)) => {
                self.inner.seen_locks.record(&found.id, is_locked, || self.inner.env.clock.now());
                self.log_requests(&place, &requests);
                Ok(VoteReply { record: object.as_ref().map(encode_object).filter(|own| *own != record), ..reply })
            }
            Ok(Vote::Outranked(Stamp(highest))) => Ok(VoteReply { outranked_by: Some(highest), ..reply }),
            Err(error) => Err(RefusalReply::new(error.refusal(), error.to_string())),
        }
    }
}
