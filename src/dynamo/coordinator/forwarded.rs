//! Coordinates client operations that another node has forwarded.

use std::sync::Arc;
use std::time::Duration;

use super::forward_codec::{counted_message, decode_floor, decode_write, encode_write_result, explain_json};
use super::object_route::ObjectRoute;
use super::operation::{QuorumRead, QuorumWrite};
use super::state::Coordinator;
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::ReplicaError;
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome, RepairMode};
use crate::platform::env::Bug;
use crate::platform::transport::messages::{
    Failed, ForwardedRead, ForwardedWrite, ReadDone, RefusalCode, RefusalReply, Target, WriteDone,
};
use crate::protocol::causality::encode_object;
use crate::protocol::quorum::Level;
use crate::protocol::types::StoreId;
use crate::protocol::types::retry::FirstAttempt;

const CHANGED_REGION: &str = "the coordinator has moved to another region";

/// The node that forwarded an operation.
#[derive(Clone, Copy)]
struct Sender {
    store: StoreId,
    /// The sender's newest layout version, which determines the region that its `local_` levels refer to.
    layout: u64,
}

impl Sender {
    fn of(caller: &Caller) -> Self {
        Self { store: caller.hello.store, layout: caller.newest_layout }
    }

    /// Parses an operation's level and rejects it if it would mean another region here. The sender's own check is not
    /// enough: its layout may be outdated.
    fn parse_level(self, coordinator: &Coordinator, level: &str) -> Result<Level, RefusalReply> {
        let level: Level = level.parse().map_err(|_| RefusalReply::malformed("unknown consistency level"))?;
        if !is_local(level) {
            return Ok(level);
        }

        let unknown = || RefusalReply::new(RefusalCode::Layout, format!("this node lacks layout {}", self.layout));
        let snapshot = coordinator.inner.layout_manager.snapshot().ok_or_else(unknown)?;
        let layout = snapshot.chain.layouts().iter().find(|layout| layout.version() == self.layout);
        let listed = layout.and_then(|layout| layout.region_of(self.store));
        let guest = if listed.is_none() { coordinator.inner.peers.guests().get(self.store) } else { None };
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
    fn has_lost_coordinator(&self, coordinator: &Coordinator, level: Level) -> bool {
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
        self,
        caller: Caller,
        read: ForwardedRead,
    ) -> Result<Result<ReadDone, Failed>, RefusalReply> {
        self.accept_caller(&caller).await?;
        let (sender, budget, trace) = (Sender::of(&caller), caller.budget, caller.trace);

        let options = QuorumRead {
            repair: match read.repair.as_str() {
                "sync" => Some(RepairMode::Sync),
                "async" => Some(RepairMode::Async),
                "off" => Some(RepairMode::Off),
                _ => None,
            },
            hedge: read.hedge,
            explain: read.explain,
            trace,
            ..QuorumRead::new(sender.parse_level(&self, &read.level)?, self.inner.env.time_limit(budget))
        };
        let floor = decode_floor(read.floor.as_deref(), read.target.generation)?;
        let located = self.locate_as_owner(read.target)?.with_trace(trace);

        Ok(match self.read_as_owner(located, floor.as_ref(), &options).await {
            Ok(_) if sender.has_lost_coordinator(&self, options.r) => {
                return Err(RefusalReply::new(RefusalCode::NotOwner, CHANGED_REGION));
            }
            Ok(found) => Ok(ReadDone {
                record: found.object.map(|object| encode_object(&object)),
                counted: counted_message(found.counted),
                explain: explain_json(found.explain.as_ref()),
            }),
            Err(error) => client_error_reply(&error),
        })
    }

    /// Coordinates a forwarded write as an owner or, if it is sloppy, as a fallback.
    pub(in crate::dynamo) async fn serve_forwarded_write(
        self,
        caller: Caller,
        message: ForwardedWrite,
    ) -> Result<Result<WriteDone, Failed>, RefusalReply> {
        self.accept_caller(&caller).await?;
        let (sender, budget, trace) = (Sender::of(&caller), caller.budget, caller.trace);

        let target = message.target.clone();
        let w = sender.parse_level(&self, &message.level)?;
        let mut write = QuorumWrite { trace, ..decode_write(message, w, self.inner.env.time_limit(budget))? };

        // Register as in flight before reading the layouts; see `InFlightOps`.
        let guard = self.inner.layout_manager.in_flight().take();
        let located = self.locate_target(target)?.with_trace(trace);
        let owns = match self.check_owner(&located) {
            Ok(()) => true,
            Err(refused) if write.sloppy && refused.why() == RefusalCode::NotOwner => false,
            Err(refused) => return Err(refused),
        };

        if let Err(error) = self.check_write(&located, &write) {
            return Ok(client_error_reply(&error));
        }
        if !owns {
            match self.choose_hint_target(&located, &write, None) {
                Ok(owner) => write.fallback_for = Some(owner),
                Err(error) => return Ok(client_error_reply(&error)),
            }
        }
        if let Some(block_reason) = self.inner.replica.identity().write_block_reason() {
            return Err(ReplicaError::Barred(block_reason).into());
        }
        let admitted = match self.admit() {
            // A stop waits for this slot, so it must last through a second round.
            Ok(admitted) => Arc::new(admitted),
            Err(error) => return Ok(client_error_reply(&error)),
        };

        let delayed_since = self.delayed_since(&write);
        write.first_attempt = write.first_attempt.or(delayed_since);
        Ok(match self.coordinate_write(located, write, (Arc::clone(&admitted), guard)).await {
            Ok(_) if sender.has_lost_coordinator(&self, w) => {
                let detail = format!("{CHANGED_REGION}; the write may still have been applied");
                client_error_reply(&Error::new(ErrorCode::ReplicasFailed, Outcome::Unknown, detail))
            }
            Ok(wrote) => Ok(encode_write_result(&wrote)),
            // If the sender still waits, the write only looks late, because the clocks differ.
            Err(error) if delayed_since.is_some() && error.reason() == Some(ErrorReason::RetryTooOld) => {
                let detail = "by this node's clock, the request arrived after its deadline";
                return Err(RefusalReply::new(RefusalCode::ClockDrift, detail));
            }
            Err(error) => client_error_reply(&error),
        })
    }

    /// Returns the time at which the sender received a write, if it may have given up, so that the client has retried.
    fn delayed_since(&self, write: &QuorumWrite) -> Option<FirstAttempt> {
        write.request?;
        let received = write.payload.written_at;
        let env = &self.inner.env;
        let is_late = received + write.time.timeout() < env.clock.wall() && !env.buggify.injects(Bug::IgnoreRetryAge);
        is_late.then(|| FirstAttempt::of_age(Duration::ZERO, received, self.inner.replica.max_clock_drift()))
    }

    fn locate_target(&self, target: Target) -> Result<ObjectRoute, RefusalReply> {
        let snapshot = self.snapshot_for_peer()?;

        let found = self.resolve_target(snapshot.newest(), target)?;
        self.locate(&found.id).map_err(|error| RefusalReply::new(RefusalCode::Stopping, error.detail))
    }

    /// Locates the object and checks that this node can coordinate it. A forwarded operation is never forwarded again.
    pub(crate) fn locate_as_owner(&self, target: Target) -> Result<ObjectRoute, RefusalReply> {
        let located = self.locate_target(target)?;
        self.check_owner(&located)?;
        Ok(located)
    }

    fn check_owner(&self, located: &ObjectRoute) -> Result<(), RefusalReply> {
        if located.snapshot.newest().is_closed(&located.id.bucket, located.place.partition) {
            // The sender has not seen the loss yet, and would pass on whatever is left.
            return Err(RefusalReply::new(
                RefusalCode::Layout,
                "the fleet has closed the key's partition after a data loss",
            ));
        }

        if self.is_synced_owner(located) {
            return Ok(());
        }
        if located.stores().any(|store| store == self.inner.me) {
            return Err(RefusalReply::new(RefusalCode::Syncing, ReplicaError::Syncing.to_string()));
        }
        Err(RefusalReply::new(RefusalCode::NotOwner, "this node does not own the key"))
    }
}

fn client_error_reply<T>(error: &Error) -> Result<T, Failed> {
    Err(Failed { error: error.to_peer_json().into() })
}
