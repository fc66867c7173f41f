//! Coordinates client operations that another node has forwarded.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::validation::{malformed, refusal_reply, replica_error_reply};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::operation::{QuorumWrite, SessionFloor, WriteExtras, WritePlan};
use crate::dynamo::coordinator::state::Coordinator;
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::ReplicaError;
use crate::kv::{Counted, Error, ErrorCode, ErrorReason, Outcome, ReadOptions, RepairMode};
use crate::platform::env::Bug;
use crate::platform::transport::messages::expiring_write::ExpiringWrite;
use crate::platform::transport::messages::extended_write::ExtendedWrite;
use crate::platform::transport::messages::retried_write::RetriedWrite;
use crate::platform::transport::messages::{
    Failed, ForwardedRead, ForwardedWrite, QuorumCounts, ReadDone, RefusalCode, RefusalReply, Reply, ReplyBody,
    Superseding, Target, WriteDone,
};
use crate::protocol::causality::{
    Fingerprint, Payload, RecordError, RequestId, Supersedes, decode_vector, encode_object, encode_vector,
};
use crate::protocol::quorum::Level;
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{StoreId, Trace, TraceId, Wall};

/// The parts of a forwarded write that only extension messages have.
#[derive(Clone, Copy, Default)]
pub(in crate::dynamo) struct Extended {
    expires_at: Option<Wall>,
    extras: WriteExtras,
}

impl Extended {
    fn of(expires_at_ms: Option<u64>, first_attempt_ms: Option<u64>) -> Self {
        let first_attempt = first_attempt_ms.map(|at| FirstAttempt(Wall(at)));
        Self { expires_at: expires_at_ms.map(Wall), extras: WriteExtras { first_attempt, ..WriteExtras::default() } }
    }
}

const CHANGED_REGION: &str = "the coordinator has moved to another region";

/// The node that forwarded an operation.
#[derive(Clone, Copy)]
pub(in crate::dynamo) struct Sender {
    pub(in crate::dynamo) store: StoreId,
    /// The sender's newest layout version, which determines the region that its `local_` levels refer to.
    pub(in crate::dynamo) layout: u64,
}

impl Sender {
    /// Parses an operation's level and rejects it if it would mean another region here. The sender's own check is not
    /// enough: its layout may be outdated, and older releases do not check.
    fn parse_level(self, coordinator: &Coordinator, level: &str) -> Result<Level, RefusalReply> {
        let level: Level =
            level.parse().map_err(|_| RefusalReply::new(RefusalCode::Malformed, "unknown consistency level"))?;
        if !is_local(level) {
            return Ok(level);
        }

        let unknown = || RefusalReply::new(RefusalCode::Layout, format!("this node lacks layout {}", self.layout));
        let snapshot = coordinator.inner.layout_manager.snapshot().ok_or_else(unknown)?;
        let layout = snapshot.chain.layouts().iter().find(|layout| layout.version() == self.layout);
        let listed = layout.and_then(|layout| layout.region_of(self.store));
        let guest = listed.is_none().then(|| coordinator.inner.peers.guests().get(self.store)).flatten();
        let remote = listed.or(guest.as_ref().map(|guest| guest.region.as_str())).ok_or_else(unknown)?;

        let local = snapshot.region();
        if remote != local {
            let detail =
                format!("level {level} was requested in region {remote:?} and cannot be served from region {local:?}");
            return Err(RefusalReply::new(RefusalCode::NotOwner, detail));
        }

        if self.has_lost_coordinator(coordinator, level) {
            return Err(RefusalReply::new(RefusalCode::NotOwner, CHANGED_REGION));
        }
        Ok(level)
    }

    /// Returns whether `level` may have been counted in another region than the sender's. An operation that is retried
    /// in a newer layout uses the coordinator's region in that layout.
    fn has_lost_coordinator(self, coordinator: &Coordinator, level: Level) -> bool {
        let has_moved =
            |snapshot: Arc<LayoutSnapshot>| snapshot.chain.has_changed_region_since(snapshot.me, self.layout);
        is_local(level) && coordinator.inner.layout_manager.snapshot().is_some_and(has_moved)
    }
}

const fn is_local(level: Level) -> bool {
    matches!(level, Level::LocalOne | Level::LocalQuorum)
}

impl Coordinator {
    pub(in crate::dynamo) async fn serve_forwarded_read(
        &self,
        sender: Sender,
        read: ForwardedRead,
        budget: Duration,
        trace: Option<TraceId>,
    ) -> Reply {
        let began = self.inner.env.clock.now();
        let r = match sender.parse_level(self, &read.level) {
            Ok(level) => level,
            Err(refused) => return refusal_reply(refused),
        };
        let repair = match read.repair.as_str() {
            "sync" => Some(RepairMode::Sync),
            "async" => Some(RepairMode::Async),
            "off" => Some(RepairMode::Off),
            _ => None,
        };
        let hedge = read.hedge;
        let explain = read.explain;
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
            Ok(_) if sender.has_lost_coordinator(self, r) => Reply::refused(RefusalCode::NotOwner, CHANGED_REGION),
            Ok(found) => Reply::new(ReplyBody::ReadDone(ReadDone {
                record: found.object.map(|object| encode_object(&object)),
                counted: counted_message(found.counted),
                explain: explain_json(found.explain.as_ref()),
            })),
            Err(error) => client_error_reply(&error),
        }
    }

    /// Registers the handlers for forwarded writes that need an extension message.
    pub(crate) fn serve_extended_writes(&self) {
        self.inner.peers.register(self.clone(), |this, caller, message: ExpiringWrite| {
            Self::serve_extended_write(this, caller, message.write, Extended::of(Some(message.expires_at_ms), None))
        });
        self.inner.peers.register(self.clone(), |this, caller, message: RetriedWrite| {
            let extended = Extended::of(message.expires_at_ms, Some(message.first_attempt_ms));
            Self::serve_extended_write(this, caller, message.write, extended)
        });
        self.inner.peers.register(self.clone(), |this, caller, message: ExtendedWrite| {
            let mut extended = Extended::of(message.expires_at_ms, message.first_attempt_ms);
            extended.extras.lookup = message.lookup();
            extended.extras.expiry = message.expiry();
            Self::serve_extended_write(this, caller, message.write, extended)
        });
    }

    async fn serve_extended_write(self, caller: Caller, write: ForwardedWrite, extended: Extended) -> Reply {
        self.inner.layout_manager.catch_up_with_sender(&caller.hello, caller.newest_layout).await;
        if let Err(refused) = self.check_sender(&caller.hello) {
            return refusal_reply(refused);
        }

        let sender = Sender { store: caller.hello.store, layout: caller.newest_layout };
        self.serve_forwarded_write(sender, write, extended, caller.budget, caller.trace).await
    }

    pub(in crate::dynamo) async fn serve_forwarded_write(
        &self,
        sender: Sender,
        write: ForwardedWrite,
        Extended { expires_at, mut extras }: Extended,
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
        let w = match sender.parse_level(self, &write.level) {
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
        let fallback_for = if owns {
            None
        } else {
            match self.choose_hint_target(&located, &plan, None) {
                Ok(owner) => Some(owner),
                Err(error) => return client_error_reply(&error),
            }
        };
        if let Some(block_reason) = self.inner.replica.identity().write_block_reason() {
            return replica_error_reply(&ReplicaError::Barred(block_reason));
        }
        let admitted = match self.admit() {
            // A stop waits for this slot, so it must last through a second round.
            Ok(admitted) => Arc::new(admitted),
            Err(error) => return client_error_reply(&error),
        };
        let delayed_since = self.delayed_since(&plan);
        extras.first_attempt = extras.first_attempt.or(delayed_since);
        let write = QuorumWrite { fallback_for, ..QuorumWrite::new(plan, extras, began, began + budget) };
        match self.coordinate_write(located, write, (Arc::clone(&admitted), guard)).await {
            Ok(_) if sender.has_lost_coordinator(self, w) => {
                let detail = format!("{CHANGED_REGION}; the write may still have been applied");
                client_error_reply(&Error::new(ErrorCode::ReplicasFailed, Outcome::Unknown, detail))
            }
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
            // If the sender still waits, the write only looks late, because the clocks differ.
            Err(error) if delayed_since.is_some() && error.reason() == Some(ErrorReason::RetryTooOld) => {
                Reply::refused(RefusalCode::ClockDrift, "by this node's clock, the request arrived after its deadline")
            }
            Err(error) => client_error_reply(&error),
        }
    }

    /// Returns the time at which the sender received a write, if it may have given up, so that the client has retried.
    fn delayed_since(&self, plan: &WritePlan) -> Option<FirstAttempt> {
        plan.request?;
        let received = plan.payload.written_at;
        let env = &self.inner.env;
        let is_late = received + plan.timeout < env.clock.wall() && !env.buggify.injects(Bug::IgnoreRetryAge);
        is_late.then(|| FirstAttempt::of_age(Duration::ZERO, received, self.inner.replica.max_clock_drift()))
    }

    fn locate_target(&self, target: Target) -> Result<ObjectRoute, RefusalReply> {
        let Some(snapshot) = self.inner.layout_manager.snapshot() else {
            return Err(RefusalReply::new(RefusalCode::Layout, "this node is not in a cluster yet"));
        };

        let found = self.resolve_target(snapshot.newest(), target)?;
        self.locate(&found.id).map_err(|error| RefusalReply::new(RefusalCode::Stopping, error.detail))
    }

    /// Locates the object and checks that this node can coordinate it. A forwarded operation is never forwarded again.
    pub(crate) fn locate_as_owner(&self, target: Target) -> Result<ObjectRoute, RefusalReply> {
        let located = self.locate_target(target)?;
        if located.snapshot.newest().is_closed(&located.id.bucket, located.place.partition) {
            // The sender has not seen the loss yet, and would pass on whatever is left.
            return Err(RefusalReply::new(
                RefusalCode::Layout,
                "the fleet has closed the key's partition after a data loss",
            ));
        }

        if self.is_synced_owner(&located) {
            return Ok(located);
        }
        if located.stores().any(|store| store == self.inner.me) {
            return Err(RefusalReply::new(RefusalCode::Syncing, ReplicaError::Syncing.to_string()));
        }
        Err(RefusalReply::new(RefusalCode::NotOwner, "this node does not own the key"))
    }
}

fn client_error_reply(error: &Error) -> Reply {
    let error = serde_json::to_vec(error).unwrap_or_default();
    Reply::new(ReplyBody::Failed(Failed { error: error.into() }))
}

/// Decodes a forwarded operation's session floor, which belongs to the target's bucket generation.
fn decode_floor(bytes: Option<&[u8]>, generation: u64) -> Result<Option<SessionFloor>, RecordError> {
    let seen = bytes.map(decode_vector).transpose()?;
    Ok(seen.map(|seen| SessionFloor { generation, seen }))
}

pub(crate) fn counted_message(counted: Counted) -> QuorumCounts {
    QuorumCounts {
        answered: counted.answered,
        needed: counted.needed,
        n: counted.n,
        layout: counted.layout,
        sloppy: counted.sloppy,
    }
}

pub(crate) fn explain_json(explain: Option<&crate::protocol::quorum::Explain>) -> Bytes {
    explain.and_then(|explain| serde_json::to_vec(explain).ok()).unwrap_or_default().into()
}
