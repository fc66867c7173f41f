//! Handles data RPCs from peers: replica reads and writes, partition pages and forwarded operations.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::object_route::ObjectRoute;
use super::operation::{SessionFloor, WritePlan};
use super::state::{Coordinator, Inner};
use crate::causality::{
    Fingerprint, MergeRules, Payload, RecordError, RequestId, Supersedes, decode_vector, digest_of_record,
    encode_object, encode_vector,
};
use crate::cluster::LayoutSnapshot;
use crate::env::BoxFuture;
use crate::gc::Epoch;
use crate::kv::{Counted, Error, ReadOptions, RepairMode};
use crate::peers::{Caller, Service};
use crate::quorum::Level;
use crate::repair::{take_part, take_step};
use crate::replica::{DigestRead, Inventory, MergeCause, MergeRequest, Place, ReplicaError, ValueHintRequest, name_of};
use crate::ring::validation::{self, LayoutRejectionReason, RequestLayouts};
use crate::ring::{Layout, Mode};
use crate::transport::Hello;
use crate::transport::messages::expiring_write::ExpiringWrite;
use crate::transport::messages::layouts::{Digests, ListDigests, WireKeyDigest};
use crate::transport::messages::{
    self, BarrierReply, BarrierRequest, CopyStatus, Failed, Fetch, ForwardedRead, ForwardedWrite,
    MAX_WRITES_PER_REQUEST, Page, PageEntry, Read, ReadDone, ReadReply, RefusalCode, RefusalReply, Reply, ReplyBody,
    Request, RequestBody, StoreHintRequest, Superseding, Target, Write, WriteAck, WriteBatchReply, WriteDone,
    WriteOutcome,
};
use crate::types::{Bucket, Digest, Key, ObjectId, PartitionId, StoreId, Trace, TraceId, Wall};

const MAX_PAGE_BYTES: u32 = 4 << 20;

const MAX_DIGESTS_PER_PAGE: u32 = 10_000;

/// The handler for data RPCs from peers.
#[derive(Clone, Debug)]
pub struct DataService(Coordinator);

impl DataService {
    /// Creates a handler backed by the node's coordinator.
    #[must_use]
    pub const fn new(coordinator: Coordinator) -> Self {
        Self(coordinator)
    }
}

impl Service for DataService {
    fn serve(&self, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply> {
        let this = self.0.clone();
        Box::pin(async move {
            let (budget, trace) = (Duration::from_micros(request.budget_us), request.trace());
            // If the sender has a newer layout, fetch it first.
            this.inner.layout_manager.catch_up_with_sender(&from, request.head).await;
            // Register as in flight before reading the layouts; see `InFlightOps`.
            let _guard =
                matches!(request.ask, Some(RequestBody::Write(_) | RequestBody::Writes(_) | RequestBody::Keep(_)))
                    .then(|| this.inner.layout_manager.in_flight().take());
            let snapshot = match this.check_sender(&from) {
                Ok(snapshot) => snapshot,
                Err(refused) => return refusal_reply(refused),
            };
            let counted: Vec<u64> = std::iter::once(request.counted).chain(request.also).collect();
            let named = RequestLayouts { sender: from.store, newest: request.head, counted: &counted };
            match request.ask {
                Some(RequestBody::Read(read)) => this.serve_read(&snapshot, named, read).await,
                Some(RequestBody::Write(write)) => this.serve_write(&snapshot, named, write).await,
                // Boxed, because every read and write would otherwise allocate and copy the state of these requests.
                other => Box::pin(this.serve_other(&from, &snapshot, named, other, budget, trace)).await,
            }
        })
    }
}

struct ResolvedTarget {
    id: ObjectId,
    place: Place,
    rules: MergeRules,
    class: u16,
}

fn malformed(detail: impl Into<String>) -> Reply {
    Reply::refused(RefusalCode::Malformed, detail)
}

fn refusal_reply(refused: RefusalReply) -> Reply {
    Reply::new(ReplyBody::Refused(refused))
}

fn replica_error_reply(error: &ReplicaError) -> Reply {
    Reply::refused(error.refusal(), error.to_string())
}

fn client_error_reply(error: &Error) -> Reply {
    let error = serde_json::to_vec(error).unwrap_or_default();
    Reply::new(ReplyBody::Failed(Failed { error: error.into() }))
}

impl Coordinator {
    /// Serves any request but a single replica read or write.
    async fn serve_other(
        &self,
        from: &Hello,
        snapshot: &LayoutSnapshot,
        named: RequestLayouts<'_>,
        body: Option<RequestBody>,
        budget: Duration,
        trace: Option<TraceId>,
    ) -> Reply {
        match body {
            Some(RequestBody::Writes(several)) if several.writes.len() > MAX_WRITES_PER_REQUEST => malformed(format!(
                "the request has {} writes; the limit is {MAX_WRITES_PER_REQUEST}",
                several.writes.len()
            )),
            Some(RequestBody::Writes(several)) => {
                // Run concurrently so that the storage threads can batch them.
                let each = several.writes.into_iter().map(|write| self.serve_write(snapshot, named, write));
                let each = join_all(each).await.into_iter().map(|reply| WriteOutcome::of(reply.tell)).collect();
                Reply::new(ReplyBody::WrittenEach(WriteBatchReply { each }))
            }
            Some(RequestBody::Keep(keep)) => self.serve_store_hint(snapshot, named, keep).await,
            Some(RequestBody::ReadKept(read)) => self.serve_read_hints(snapshot, read).await,
            Some(RequestBody::Fetch(_)) if named.newest < snapshot.newest().version() => {
                self.layout_refusal_reply(snapshot.view().reject_outdated())
            }
            Some(RequestBody::Fetch(fetch)) => self.serve_fetch(snapshot, fetch).await,
            Some(RequestBody::Settle(settle)) => self.serve_quorum_barrier(settle, budget).await,
            Some(RequestBody::ListDigests(list)) => self.serve_digests(list).await,
            Some(RequestBody::CompareRoots(_) | RequestBody::Descend(_)) if snapshot.agreed(named).is_none() => {
                self.layout_refusal_reply(snapshot.view().reject_outdated())
            }
            Some(RequestBody::CompareRoots(request)) => self.serve_compare_roots(&request).await,
            Some(RequestBody::Descend(request)) => self.serve_descend(&request).await,
            Some(RequestBody::Collect(request)) => {
                // Peers that are up have already been queried about this node's previous run.
                let up = self.inner.peers.up();
                match take_step(&self.inner.replica, snapshot, |store| up.is_up(store), request).await {
                    Ok(reply) => Reply::new(ReplyBody::Collected(reply)),
                    Err(error) => replica_error_reply(&error),
                }
            }
            Some(RequestBody::Snapshot(request)) => {
                let Inner { env, replica, layout_manager, .. } = &*self.inner;
                Reply::new(ReplyBody::Snapshot(take_part(env, replica, layout_manager, request).await))
            }
            Some(RequestBody::List(request)) => self.serve_list(snapshot, named, &request, budget).await,
            Some(RequestBody::HandedRead(read)) => self.serve_forwarded_read(from, read, budget, trace).await,
            Some(RequestBody::HandedWrite(write)) => self.serve_forwarded_write(from, write, None, budget, trace).await,
            _ => Reply::refused(RefusalCode::Unknown, "this node does not support the request type"),
        }
    }

    /// Returns the layout snapshot if the sender is a member of a live layout.
    fn check_sender(&self, from: &Hello) -> Result<Arc<LayoutSnapshot>, RefusalReply> {
        let Some(snapshot) = self.inner.layout_manager.snapshot() else {
            return Err(RefusalReply::new(RefusalCode::Layout, "this node is not in a cluster yet"));
        };
        if snapshot.chain.removed_stores().contains(&from.store) {
            let detail = "the sender was permanently removed from the cluster; stop it and empty its data directory";
            return Err(RefusalReply::new(RefusalCode::Ended, detail));
        }
        if snapshot.chain.live().iter().all(|layout| layout.member_by_store(from.store).is_none()) {
            return Err(RefusalReply::new(
                RefusalCode::NotOwner,
                "the sender is not a member of any live layout known to this node",
            ));
        }
        Ok(snapshot)
    }

    fn resolve_target(&self, layout: &Layout, target: Target) -> Result<ResolvedTarget, RefusalReply> {
        let bucket = Bucket::new(&target.bucket)
            .map_err(|error| RefusalReply::new(RefusalCode::Malformed, error.to_string()))?;
        let key = Key::new(target.key).map_err(|error| RefusalReply::new(RefusalCode::Malformed, error.to_string()))?;
        let id = ObjectId::new(bucket, key);
        let settings = layout.settings(&id.bucket);
        if target.generation != settings.generation {
            let detail = format!("bucket generation mismatch: this node has generation {}", settings.generation);
            return Err(RefusalReply::new(RefusalCode::Layout, detail));
        }
        let place = Place::of(layout.grid(), &id, target.generation);
        let rules = MergeRules {
            last_write_wins: settings.mode == Mode::Lww,
            idempotency_window: self.inner.idempotency_window,
        };
        let class = layout.class_of(settings);
        Ok(ResolvedTarget { id, place, rules, class })
    }

    pub(super) fn layout_refusal_reply(&self, refusal: validation::LayoutRejection) -> Reply {
        self.inner.metrics.layout.refused.inc();
        let (reason, detail) = match refusal.why {
            LayoutRejectionReason::Ended => (RefusalCode::Ended, "the sender was permanently removed from the cluster"),
            LayoutRejectionReason::Behind => {
                (RefusalCode::Layout, "the request uses an outdated layout; this node has a newer one")
            }
            LayoutRejectionReason::NotLive => {
                (RefusalCode::Layout, "none of the request's layouts is live on this node")
            }
            LayoutRejectionReason::NotOwner => {
                (RefusalCode::NotOwner, "this node does not own the key in the request's layouts")
            }
            LayoutRejectionReason::NotFallback => (RefusalCode::NotOwner, "this node is not a fallback for the key"),
            LayoutRejectionReason::Syncing => (RefusalCode::Syncing, "this node is still syncing the partition"),
            LayoutRejectionReason::Superseded => {
                (RefusalCode::Layout, "this node already serves reads from a newer layout")
            }
        };
        refusal_reply(RefusalReply { live: refusal.live, ..RefusalReply::new(reason, detail) })
    }

    async fn serve_read(&self, snapshot: &LayoutSnapshot, named: RequestLayouts<'_>, read: Read) -> Reply {
        let found = match self.resolve_target(snapshot.newest(), read.target) {
            Ok(found) => found,
            Err(refused) => return refusal_reply(refused),
        };
        let partition = found.place.partition;
        // Order matters: take the epoch before reading the record, and the sealed epoch after.
        let epoch = self.inner.replica.epoch(partition).0;
        let expected = read
            .have
            .as_deref()
            .and_then(Digest::from_slice)
            .filter(|_| !self.inner.env.buggify.at("sent whole though it is the same"));
        let found = if read.to_mend && named.newest < snapshot.newest().version() {
            return self.layout_refusal_reply(snapshot.view().reject_outdated());
        } else if read.to_mend {
            // Recovery reads do not count towards a quorum, so any local copy is useful.
            self.inner.replica.read_for_recovery(found.place).await.map(DigestRead::Loaded)
        } else {
            match (snapshot.validate_read(named, found.place.partition, &found.id.bucket), expected) {
                (Ok(_), Some(digest)) => self.inner.replica.read_unless_digest(found.place, digest).await,
                (Ok(_), None) => self.inner.replica.read(found.place).await.map(DigestRead::Loaded),
                (Err(refusal), _) => return self.layout_refusal_reply(refusal),
            }
        };
        let (stored, record) = match found {
            Err(error) => return replica_error_reply(&error),
            Ok(DigestRead::Matches) => (CopyStatus::Same, None),
            Ok(DigestRead::Loaded(None)) => (CopyStatus::Nothing, None),
            Ok(DigestRead::Loaded(Some(record)))
                if expected.is_some_and(|digest| digest == digest_of_record(&record)) =>
            {
                (CopyStatus::Same, None)
            }
            Ok(DigestRead::Loaded(Some(record))) => (CopyStatus::Object, Some(record)),
        };
        let sealed = self.inner.replica.sealed(partition).0;
        Reply::new(ReplyBody::Copy(ReadReply { held: stored.into(), record, epoch, sealed }))
    }

    async fn serve_write(&self, snapshot: &LayoutSnapshot, named: RequestLayouts<'_>, write: Write) -> Reply {
        let found = match self.resolve_target(snapshot.newest(), write.target) {
            Ok(found) => found,
            Err(refused) => return refusal_reply(refused),
        };
        let layouts = match snapshot.validate_write(named, found.place.partition, &found.id.bucket) {
            Ok(layouts) => layouts,
            Err(refusal) => return self.layout_refusal_reply(refusal),
        };
        let request = MergeRequest {
            place: found.place,
            record: write.record,
            rules: found.rules,
            class: found.class,
            flush: write.flush,
            cause: if write.repair { MergeCause::Repair } else { MergeCause::Written },
            epoch: Epoch(write.epoch),
        };
        let merged = self.inner.replica.merge(request).await;
        let env = &self.inner.env;
        if env.buggify.at("acknowledged late") {
            env.clock.sleep(Duration::from_micros(env.entropy.below(2_000_000))).await;
        }
        match merged {
            Ok(flushed) => Reply::new(ReplyBody::Written(WriteAck { flushed, layouts })),
            Err(error) => replica_error_reply(&error),
        }
    }

    /// Stores a hint for an owner that the coordinator cannot reach.
    async fn serve_store_hint(
        &self,
        snapshot: &LayoutSnapshot,
        named: RequestLayouts<'_>,
        keep: StoreHintRequest,
    ) -> Reply {
        let found = match self.resolve_target(snapshot.newest(), keep.target) {
            Ok(found) => found,
            Err(refused) => return refusal_reply(refused),
        };
        let Some(owner) = StoreId::from_slice(&keep.owner) else { return malformed("a store ID must be 16 bytes") };
        let layouts = match snapshot.validate_hint(named, found.place.partition, &found.id.bucket, owner) {
            Ok(layouts) => layouts,
            Err(refusal) => return self.layout_refusal_reply(refusal),
        };
        let StoreHintRequest { record, epoch, sealed, flush, .. } = keep;
        let (place, rules, sealed) = (found.place, found.rules, Epoch(sealed));
        let request = ValueHintRequest { place, owner, record, epoch, sealed, rules, flush, since: None };
        match self.inner.replica.keep_hint(request).await {
            Ok(flushed) => Reply::new(ReplyBody::Written(WriteAck { flushed, layouts })),
            Err(error) => replica_error_reply(&error),
        }
    }

    /// Returns the local hints for an object. The coordinator decides whether the reply counts in place of an owner.
    async fn serve_read_hints(&self, snapshot: &LayoutSnapshot, read: Read) -> Reply {
        let found = match self.resolve_target(snapshot.newest(), read.target) {
            Ok(found) => found,
            Err(refused) => return refusal_reply(refused),
        };
        let (stored, record, epoch) = match self.inner.replica.kept(found.place, found.rules).await {
            Err(error) => return replica_error_reply(&error),
            Ok(None) => (CopyStatus::Nothing, None, u64::MAX),
            Ok(Some((record, epoch))) => (CopyStatus::Object, Some(record), epoch),
        };
        Reply::new(ReplyBody::Copy(ReadReply { held: stored.into(), record, epoch, sealed: 0 }))
    }

    /// Waits for this node's open quorums on a partition, so that a replica that took part in them can start recovery.
    async fn serve_quorum_barrier(&self, settle: BarrierRequest, budget: Duration) -> Reply {
        let (env, in_flight) = (&self.inner.env, self.inner.layout_manager.in_flight());
        let partition = PartitionId(settle.partition);
        let until = if settle.until == 0 { in_flight.last_begun(partition) } else { settle.until };
        // Leave time for the reply to reach the caller.
        let counted = env.timeout(budget / 2, in_flight.wait_for_quorums(partition, until)).await;
        Reply::new(ReplyBody::Settled(BarrierReply { counting: counted.is_err(), until }))
    }

    /// Returns a page of a partition for transfer or recovery, whether or not this node owns it.
    async fn serve_fetch(&self, snapshot: &LayoutSnapshot, fetch: Fetch) -> Reply {
        // Take the acknowledged layout before reading the page: later writes also go to that layout's owners.
        let acked = snapshot.view().own().ack;
        let max = fetch.max_bytes.min(MAX_PAGE_BYTES) as usize;
        let inventory = match Inventory::decode(&fetch.held) {
            Ok(stored) => stored,
            Err(none) => return malformed(none.to_string()),
        };
        let (partition, replica) = (PartitionId(fetch.partition), &self.inner.replica);
        // Take the epoch and GC state before reading the page, so that a concurrent seal causes the page to be
        // rejected.
        let epoch = replica.epoch(partition).0;
        let lesson = if fetch.after.is_empty() {
            replica.export_gc_state(partition).map(|transfer| transfer.encode())
        } else {
            None
        };
        let page = match replica.page(partition, fetch.after, max, inventory).await {
            Ok(page) => page,
            Err(error) => return replica_error_reply(&error),
        };
        let sealed = replica.sealed(partition).0;
        let target = |stored: &Bytes| {
            name_of(stored).map(|(id, generation)| Target {
                bucket: id.bucket.as_str().to_owned(),
                generation,
                key: id.key.as_bytes().clone(),
            })
        };
        let entries = page
            .entries
            .iter()
            .filter_map(|(stored, record)| Some(PageEntry { target: target(stored)?, record: record.clone() }));
        Reply::new(ReplyBody::Page(Page {
            entries: entries.collect(),
            next: page.next,
            epoch,
            unreadable: page.unreadable.iter().filter_map(target).collect(),
            acked,
            sealed,
            lesson,
        }))
    }

    async fn serve_digests(&self, list: ListDigests) -> Reply {
        let max = list.most.clamp(1, MAX_DIGESTS_PER_PAGE) as usize;
        let partition = PartitionId(list.partition);
        let listed = self.inner.replica.digests(partition, list.after, list.to, max).await;
        // A copy that needs recovery must not confirm the caller's data: the caller could delete the last good copy.
        let health = self.inner.replica.health();
        if !health.is_synced(partition) {
            return replica_error_reply(&ReplicaError::Syncing);
        }
        match listed {
            Ok(mut page) => {
                page.entries.retain(|(stored, _)| !health.is_quarantined(stored));
                let to_wire = |(stored, digest): (Bytes, Digest)| WireKeyDigest {
                    stored,
                    digest: Bytes::copy_from_slice(&digest.0),
                };
                Reply::new(ReplyBody::Digests(Digests {
                    entries: page.entries.into_iter().map(to_wire).collect(),
                    next: page.next,
                }))
            }
            Err(error) => replica_error_reply(&error),
        }
    }

    /// Parses a forwarded operation's level and rejects it if it would mean another region here. The sender's own check
    /// is not enough: the layout and this node's configuration may disagree on the region, and older versions do not
    /// check.
    fn parse_forwarded_level(&self, from: &Hello, level: &str) -> Result<Level, RefusalReply> {
        let level: Level =
            level.parse().map_err(|_| RefusalReply::new(RefusalCode::Malformed, "unknown consistency level"))?;
        let (remote, local) = (&from.region, &self.inner.region);
        if level.counts_alike(remote, local) {
            return Ok(level);
        }
        let detail =
            format!("level {level} was requested in region {remote:?} and cannot be served from region {local:?}");
        Err(RefusalReply::new(RefusalCode::NotOwner, detail))
    }

    async fn serve_forwarded_read(
        &self,
        from: &Hello,
        read: ForwardedRead,
        budget: Duration,
        trace: Option<TraceId>,
    ) -> Reply {
        let began = self.inner.env.clock.now();
        let r = match self.parse_forwarded_level(from, &read.level) {
            Ok(level) => level,
            Err(refused) => return refusal_reply(refused),
        };
        let repair = match read.repair.as_str() {
            "sync" => Some(RepairMode::Sync),
            "async" => Some(RepairMode::Async),
            "off" => Some(RepairMode::Off),
            _ => None,
        };
        let (hedge, explain) = (read.hedge, read.explain);
        let options = ReadOptions {
            r,
            timeout: budget,
            repair,
            hedge,
            explain,
            trace: trace.map(Trace::from),
            ..ReadOptions::default()
        };
        let floor = match decode_floor(read.floor.as_deref(), read.target.generation) {
            Ok(floor) => floor,
            Err(error) => return malformed(error.to_string()),
        };
        let located = match self.locate_as_owner(read.target) {
            Ok(located) => located.with_trace(trace),
            Err(refused) => return refusal_reply(refused),
        };
        match self.coordinate_read(located, &options, floor.as_ref(), began, began + budget).await {
            Ok(found) => Reply::new(ReplyBody::ReadDone(ReadDone {
                record: found.object.map(|object| encode_object(&object)),
                counted: counted_message(found.counted),
                explain: explain_json(found.explain.as_ref()),
            })),
            Err(error) => client_error_reply(&error),
        }
    }

    /// Registers the handler for forwarded writes that have a fixed expiry time.
    pub(crate) fn serve_expiring_writes(&self) {
        self.inner.peers.register(self.clone(), Self::serve_expiring_write);
    }

    async fn serve_expiring_write(self, caller: Caller, message: ExpiringWrite) -> Reply {
        self.inner.layout_manager.catch_up_with_sender(&caller.hello, caller.newest_layout).await;
        if let Err(refused) = self.check_sender(&caller.hello) {
            return refusal_reply(refused);
        }
        let expires_at = Some(Wall(message.expires_at_ms));
        self.serve_forwarded_write(&caller.hello, message.write, expires_at, caller.budget, caller.trace).await
    }

    async fn serve_forwarded_write(
        &self,
        from: &Hello,
        write: ForwardedWrite,
        expires_at: Option<Wall>,
        budget: Duration,
        trace: Option<TraceId>,
    ) -> Reply {
        let began = self.inner.env.clock.now();
        let supersedes = match write.supersedes() {
            Superseding::Tombstones => Supersedes::Tombstones,
            Superseding::Seen => Supersedes::Seen,
            Superseding::Covered => match decode_vector(&write.context) {
                Ok(context) => Supersedes::Covered(context),
                Err(error) => return malformed(error.to_string()),
            },
        };
        let floor = match decode_floor(write.floor.as_deref(), write.target.generation) {
            Ok(floor) => floor,
            Err(error) => return malformed(error.to_string()),
        };
        let half = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| <[u8; 16]>::try_from(&bytes[..])).transpose();
        let (Ok(id), Ok(fingerprint)) = (half(&write.request_id), half(&write.fingerprint)) else {
            return malformed("a request ID must be 16 bytes");
        };
        let w = match self.parse_forwarded_level(from, &write.level) {
            Ok(level) => level,
            Err(refused) => return refusal_reply(refused),
        };
        // Register as in flight before reading the layouts; see `InFlightOps`.
        let guard = self.inner.layout_manager.in_flight().take();
        let (located, owns) = match self.locate_as_owner(write.target.clone()) {
            Ok(located) => (located, true),
            Err(refused) if write.sloppy && refused.why() == RefusalCode::NotOwner => {
                match self.locate_target(write.target) {
                    Ok(located) => (located, false),
                    Err(refused) => return refusal_reply(refused),
                }
            }
            Err(refused) => return refusal_reply(refused),
        };
        let plan = WritePlan {
            payload: Payload {
                value: write.payload.value,
                content_type: write.payload.content_type,
                meta: write.payload.meta,
                written_at: Wall(write.payload.written_at_ms),
                expires_at,
            },
            ttl: write.payload.ttl_ms.map(Duration::from_millis),
            supersedes,
            shown_under: None,
            floor,
            request: id.zip(fingerprint).map(|(id, fingerprint)| (RequestId(id), Fingerprint(fingerprint))),
            w,
            durable: write.durable,
            timeout: budget,
            return_body: write.return_body,
            explain: write.explain,
            max_siblings: write.max_siblings,
            max_object: write.max_object,
            sloppy: write.sloppy,
            trace,
        };
        let located = located.with_trace(trace);
        if let Err(error) = self.check_write(&located, &plan) {
            return client_error_reply(&error);
        }
        let fallback_for = match owns {
            true => None,
            false => match self.choose_hint_target(&located, &plan, None) {
                Ok(owner) => Some(owner),
                Err(error) => return client_error_reply(&error),
            },
        };
        if let Some(block_reason) = self.inner.replica.identity().barred() {
            return replica_error_reply(&ReplicaError::Barred(block_reason));
        }
        let admitted = match self.admit() {
            Ok(admitted) => admitted,
            Err(error) => return client_error_reply(&error),
        };
        match self.coordinate_write(located, plan, fallback_for, began, began + budget, (admitted, guard)).await {
            Ok(wrote) => Reply::new(ReplyBody::WriteDone(WriteDone {
                record: wrote.object.as_ref().map(encode_object),
                digest: Bytes::copy_from_slice(&wrote.digest.0),
                siblings: wrote.siblings,
                alone: wrote.alone,
                replayed: wrote.replayed,
                counted: counted_message(wrote.counted),
                explain: explain_json(wrote.explain.as_ref()),
                context: encode_vector(&wrote.context),
                expires_at_ms: wrote.expires_at.map(|at| at.0),
            })),
            Err(error) => client_error_reply(&error),
        }
    }

    fn locate_target(&self, target: Target) -> Result<ObjectRoute, RefusalReply> {
        let Some(snapshot) = self.inner.layout_manager.snapshot() else {
            return Err(RefusalReply::new(RefusalCode::Layout, "this node is not in a cluster yet"));
        };
        let found = self.resolve_target(snapshot.newest(), target)?;
        self.locate(&found.id).map_err(|error| RefusalReply::new(RefusalCode::Stopping, error.detail))
    }

    /// Locates the object and checks that this node can coordinate it. A forwarded operation is never forwarded again.
    fn locate_as_owner(&self, target: Target) -> Result<ObjectRoute, RefusalReply> {
        let located = self.locate_target(target)?;
        if self.is_synced_owner(&located) {
            return Ok(located);
        }
        if located.stores().any(|store| store == self.inner.me) {
            return Err(RefusalReply::new(RefusalCode::Syncing, ReplicaError::Syncing.to_string()));
        }
        Err(RefusalReply::new(RefusalCode::NotOwner, "this node does not own the key"))
    }
}

/// Decodes a forwarded operation's session floor, which belongs to the target's bucket generation.
fn decode_floor(bytes: Option<&[u8]>, generation: u64) -> Result<Option<SessionFloor>, RecordError> {
    let seen = bytes.map(decode_vector).transpose()?;
    Ok(seen.map(|seen| SessionFloor { generation, seen }))
}

fn counted_message(counted: Counted) -> messages::QuorumCounts {
    messages::QuorumCounts {
        answered: counted.answered,
        needed: counted.needed,
        n: counted.n,
        layout: counted.layout,
        sloppy: counted.sloppy,
    }
}

fn explain_json(explain: Option<&crate::quorum::Explain>) -> Bytes {
    explain.and_then(|explain| serde_json::to_vec(explain).ok()).unwrap_or_default().into()
}
