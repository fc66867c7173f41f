//! Answers the data requests of peers: from the local replica, or through the coordinator if a client's was forwarded.

mod anti_entropy;
mod partitions;
mod relay;
mod replica;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::coordinator::forwarded;
use crate::dynamo::coordinator::list::ScanOptions;
use crate::dynamo::coordinator::state::{Coordinator, Inner};
use crate::dynamo::coordinator::validation::{malformed, refusal_reply, replica_error_reply};
use crate::dynamo::peers::Service;
use crate::dynamo::repair::{execute_gc_step, handle_snapshot_request};
use crate::platform::env::BoxFuture;
use crate::platform::transport::Hello;
use crate::platform::transport::messages::{
    MAX_WRITES_PER_REQUEST, RefusalCode, Reply, ReplyBody, Request, RequestBody, WriteBatchReply, WriteOutcome,
};
use crate::protocol::ring::validation::RequestLayouts;
use crate::protocol::types::TraceId;

/// The handler for data RPCs from peers.
#[derive(Clone, Debug)]
pub(crate) struct DataService {
    coordinator: Coordinator,
}

impl DataService {
    /// Creates a handler backed by the node's coordinator.
    #[must_use]
    pub(crate) const fn new(coordinator: Coordinator) -> Self {
        Self { coordinator }
    }

    /// Returns the replica, peers and layouts, which the coordinator also uses.
    fn node(&self) -> &Inner {
        &self.coordinator.inner
    }
}

impl Service for DataService {
    fn serve(&self, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply> {
        let this = self.clone();
        let (header, body) = request.into_parts();
        Box::pin(async move {
            // If the sender has a newer layout, fetch it first.
            this.node().layout_manager.catch_up_with_sender(&from, header.newest_layout).await;

            // Register as in flight before reading the layouts; see `InFlightOps`.
            let is_write = matches!(body, Some(RequestBody::Write(_) | RequestBody::Writes(_) | RequestBody::Keep(_)));
            let _guard = if is_write { Some(this.node().layout_manager.in_flight().take()) } else { None };
            let snapshot = match this.coordinator.check_sender(&from) {
                Ok(snapshot) => snapshot,
                Err(refused) => return refusal_reply(refused),
            };

            let counted = header.counted_layouts();
            let named = RequestLayouts { sender: from.store, newest: header.newest_layout, counted: &counted };
            match body {
                Some(RequestBody::Read(read)) => this.serve_read(&snapshot, named, read).await,
                Some(RequestBody::Write(write)) => this.serve_write(&snapshot, named, write).await,
                // Boxed, because every read and write would otherwise allocate and copy the state of these requests.
                other => {
                    let budget = Duration::from_micros(header.budget_us);
                    Box::pin(this.serve_other(&snapshot, named, other, budget, header.trace)).await
                }
            }
        })
    }
}

impl DataService {
    /// Serves any request but a single replica read or write.
    async fn serve_other(
        &self,
        snapshot: &LayoutSnapshot,
        named: RequestLayouts<'_>,
        body: Option<RequestBody>,
        budget: Duration,
        trace: Option<TraceId>,
    ) -> Reply {
        let sender = forwarded::Sender { store: named.sender, layout: named.newest };
        match body {
            Some(RequestBody::Writes(several)) if several.writes.len() > MAX_WRITES_PER_REQUEST => malformed(format!(
                "the request has {} writes; the limit is {MAX_WRITES_PER_REQUEST}",
                several.writes.len()
            )),
            Some(RequestBody::Writes(several)) => {
                // Run concurrently so that the storage threads can batch them.
                let each = several.writes.into_iter().map(|write| self.serve_write(snapshot, named, write));
                let each = join_all(each).await.into_iter().map(|reply| WriteOutcome::of(reply.into_body())).collect();
                Reply::new(ReplyBody::WrittenEach(WriteBatchReply { each }))
            }
            Some(RequestBody::Keep(keep)) => self.serve_store_hint(snapshot, named, keep).await,
            Some(RequestBody::ReadKept(read)) => self.serve_read_hints(snapshot, read).await,
            Some(RequestBody::Fetch(_)) if named.newest < snapshot.newest().version() => {
                self.coordinator.layout_refusal_reply(snapshot.view().reject_outdated())
            }
            Some(RequestBody::Fetch(fetch)) => self.serve_fetch(snapshot, fetch).await,
            Some(RequestBody::Settle(settle)) => self.serve_quorum_barrier(settle, budget).await,
            Some(RequestBody::ListDigests(list)) => self.serve_digests(list).await,
            Some(RequestBody::CompareRoots(_) | RequestBody::Descend(_))
                if named.newest != snapshot.newest().version() =>
            {
                self.coordinator.layout_refusal_reply(snapshot.view().reject_outdated())
            }
            Some(RequestBody::CompareRoots(request)) => self.serve_compare_roots(&request).await,
            Some(RequestBody::Descend(request)) => self.serve_descend(&request).await,
            Some(RequestBody::Collect(request)) => {
                // Peers that are up have already been queried about this node's previous run.
                let up = self.node().peers.up();
                match execute_gc_step(&self.node().replica, snapshot, |store| up.is_up(store), request).await {
                    Ok(reply) => Reply::new(ReplyBody::Collected(reply)),
                    Err(error) => replica_error_reply(&error),
                }
            }
            Some(RequestBody::Snapshot(request)) => {
                let Inner { env, replica, layout_manager, .. } = self.node();
                Reply::new(ReplyBody::Snapshot(handle_snapshot_request(env, replica, layout_manager, request).await))
            }
            Some(RequestBody::List(request)) => {
                self.coordinator.serve_list(snapshot, named, &request, &ScanOptions::default(), budget).await
            }
            Some(RequestBody::HandedRead(read)) => {
                self.coordinator.serve_forwarded_read(sender, read, budget, trace).await.unwrap_or_else(refusal_reply)
            }
            Some(RequestBody::HandedWrite(write)) => self
                .coordinator
                .serve_forwarded_write(sender, write, forwarded::Extended::default(), budget, trace)
                .await
                .unwrap_or_else(refusal_reply),
            _ => Reply::refused(RefusalCode::Unknown, "this node does not support the request type"),
        }
    }
}
