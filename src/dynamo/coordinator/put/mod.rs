//! Coordinated writes: assigns a version locally, replicates to all owners and counts acks with `quorum::PutCore`.
//!
//! The storage thread reads, merges and assigns the dot. The result is sent to the other owners while the local commit
//! is in progress. Replication (`replicate`) runs in a `driver` task, so it continues after the client disconnects or gets its
//! response. An owner that fails or times out gets a hint, which `repair` replays later.

mod catch_up;
mod driver;
mod first_owner;
mod replicate;
mod send;
mod task;
mod unseen;
mod witnesses;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use self::catch_up::{CaughtUp, Lookup};
pub(super) use self::driver::WriteDrivers;
use self::task::{Acknowledged, WriteTask};
use super::object_route::ObjectRoute;
use super::operation::{CoordinatedWrite, QuorumWrite};
use super::replies::{level_error, not_applied_error};
use super::retry::{Cause, Retries};
use super::state::{Coordinator, IdempotencyClaim};
use super::withdrawal::{Withdrawal, forward_to_healthy_owner, is_withdrawn};
use crate::dynamo::cluster::{Fenced, WriteFences};
use crate::dynamo::peers::{Peers, Rank};
use crate::dynamo::replica::{ExpiredValues, LocalWrite, OverwriteCheck, ReplicaError};
use crate::kv::{Error, ErrorCode, InternalCause, Outcome};
use crate::protocol::causality::mergeable::Command;
use crate::protocol::causality::{self, ExpiryChange, Payload, Supersedes, VersionVector};
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{ObjectId, Wall};

const RETRY_CAUSES: &[Cause] =
    &[Cause::LayoutChanged, Cause::FloorUnmet, Cause::MemberStarting, Cause::ClockStepped, Cause::DiskStalled];

impl Coordinator {
    /// Waits for a permit, and routes the write until it is answered or can no longer be retried.
    pub(crate) async fn admit_write(&self, id: &ObjectId, mut write: QuorumWrite) -> Result<CoordinatedWrite, Error> {
        let admitted = Arc::new(self.admit()?);
        let (now, deadline) = (self.now(), write.deadline());

        // Leave part of the timeout for the write itself, and more if an Idempotency-Key requires a read first.
        let left = deadline.since(now);
        let timeout = if write.request.is_some() { left / 2 } else { left / 4 * 3 };
        let permit = self.acquire_permit(&self.inner.writes, timeout).await?;

        let mut retries = Retries::new(self, RETRY_CAUSES, now, deadline);
        loop {
            // Register as in flight before reading the layouts; see `InFlightOps`.
            let guard = self.inner.layout_manager.in_flight().take();
            let located = self.locate(id)?.with_trace(write.trace);
            let snapshot = Arc::clone(&located.snapshot);

            if write.shown_under.take_if(|shown| *shown < located.generation).is_some() {
                // The bucket was emptied after the context was issued, so the context covers nothing in it.
                write.supersedes = Supersedes::Covered(VersionVector::new());
            }

            let error = match self.route_write(id, located, &write, (Arc::clone(&admitted), guard)).await {
                Err(error) if error.outcome == Outcome::NotApplied => error,
                // After any other failure, a retry could apply the write twice.
                wrote => return permit.finish(wrote),
            };
            match retries.wait(&error, &snapshot).await {
                None => return permit.finish(Err(error)),
                // By a time from before the step, an owner would take the write for late.
                Some(Cause::ClockStepped) => write.payload.written_at = self.inner.peers.clock().now().estimate(),
                Some(_) => {}
            }
        }
    }

    /// Coordinates a write here if this node is a fit owner, and otherwise forwards it. `guard` holds the write's admission
    /// and its place among the operations in flight, until replication ends.
    async fn route_write(
        &self,
        id: &ObjectId,
        located: ObjectRoute,
        write: &QuorumWrite,
        guard: impl Send + 'static,
    ) -> Result<CoordinatedWrite, Error> {
        self.check_write(&located, write)?;
        self.check_generation_known(&located, "floor", write.floor.as_ref().map(|floor| floor.generation))?;
        // A write to an emptied generation would be dropped with it, even if acknowledged (I-ACK).
        self.check_generation_known(&located, "context", write.shown_under)?;

        if first_owner::is_needed(&located, write)
            && let Some(wrote) = Box::pin(first_owner::forward(self, &located, write)).await
        {
            return wrote;
        }

        if !self.can_coordinate_write(&located, write) || self.should_force_forward(&located) {
            if write.sloppy {
                return Box::pin(self.forward_sloppy_write(located, write, guard)).await;
            }
            drop(guard);
            return Box::pin(self.forward_write(&located, write)).await;
        }

        if self.prefers_another_owner(&located, write)
            && let Some(wrote) = Box::pin(forward_to_healthy_owner(self, &located, write)).await
        {
            return wrote;
        }

        let generation = located.generation;
        let wrote = self.coordinate_write(located, write.clone(), guard).await;
        if !wrote.as_ref().is_err_and(|error| is_withdrawn(error) || error.code == ErrorCode::ClockDrift) {
            return wrote;
        }

        // This node's disk or clock is at fault, so another owner may succeed.
        let located = self.locate(id)?.with_trace(write.trace);
        if located.generation != generation {
            // The bucket was emptied, which the caller's retry takes into account.
            return wrote;
        }
        Box::pin(forward_to_healthy_owner(self, &located, write)).await.unwrap_or(wrote)
    }

    /// Returns whether this node is a synced owner with an intact copy, which can store the write and assign its version.
    fn can_coordinate_write(&self, located: &ObjectRoute, write: &QuorumWrite) -> bool {
        let replica = &self.inner.replica;
        !replica.health().is_quarantined(&located.place.stored)
            && self.accepts_write(self.inner.me, write.adds_value())
            && !self.should_forward_blind_delete(located, write)
            && self.is_synced_owner(located)
            && replica.identity().write_block_reason().is_none()
    }

    /// Returns whether this owner would be slow, or may lose the key before the write's second round while another keeps it.
    fn prefers_another_owner(&self, located: &ObjectRoute, write: &QuorumWrite) -> bool {
        let me = self.inner.me;
        let route = &located.route;
        let stays = |owner| route.reads_from(owner) && !route.is_departing(owner);
        self.inner.peers.up().rank(me) == Rank::Degraded
            || route.is_departing(me) && write.may_need_second_round(located.kind()) && located.stores().any(stays)
    }

    /// Returns whether another owner should coordinate a delete without a context. A node that is rejecting new values
    /// may lack some that the delete should supersede.
    fn should_forward_blind_delete(&self, located: &ObjectRoute, write: &QuorumWrite) -> bool {
        let up = self.inner.peers.up();
        let is_informed = |store| {
            store != self.inner.me
                && up.can_coordinate_writes(store)
                && up.accepts_writes(store, true)
                && located.level_means_same_on(write.w, store)
        };
        write.is_blind_delete() && !self.accepts_write(self.inner.me, true) && located.stores().any(is_informed)
    }

    /// Rejects a write with invalid parameters or too few available replicas, before anything is sent.
    pub(super) fn check_write(&self, located: &ObjectRoute, write: &QuorumWrite) -> Result<(), Error> {
        if matches!(located.kind(), BucketKind::Linearizable | BucketKind::Cache)
            || located.kind().data_type() != Command::data_type_of(&write.payload)
        {
            let detail = format!("the mode of bucket {} changed during the request; retry", located.id.bucket);
            return Err(self.refuse_for_now(ErrorCode::NotServing, detail));
        }

        let requirement = self.write_requirement(located, write.w)?;
        requirement.check_durable(write.durable as usize).map_err(level_error)?;

        let Err(short) = requirement.feasible(|store| self.accepts_write(store, write.adds_value())) else {
            return Ok(());
        };

        if self.check_sloppy(located, write, &requirement)? {
            return Ok(());
        }

        match requirement.feasible(|store| self.accepts_write(store, false)) {
            Ok(()) => Err(self.disk_full_error(located, &short)),
            Err(short) => Err(self.unavailable_error(located, &short)),
        }
    }

    /// Coordinates a write as an owner or as a fallback, with a second round if its acks show versions that it had not
    /// seen. The write must have passed [`Coordinator::check_write`].
    pub(super) async fn coordinate_write(
        &self,
        located: ObjectRoute,
        write: QuorumWrite,
        guard: impl Send + 'static,
    ) -> Result<CoordinatedWrite, Error> {
        let (overwrite, level, deadline) = (write.logged_overwrite(&located), write.w, write.deadline());
        let mut is_repeated = write.first_attempt.is_some();

        let Acknowledged { mut wrote, located, unseen } = self.version_and_replicate(located, write, guard).await?;
        if let Some(mut unseen) = unseen {
            wrote = Box::pin(unseen.replace(wrote)).await?;
            is_repeated |= unseen.has_met_other_attempt;
        }

        if let Some(request) = overwrite.filter(|_| is_repeated || wrote.replayed) {
            Box::pin(self.report_success(&located, request, level, deadline)).await?;
        }
        Ok(wrote)
    }

    /// Runs one round of a write: brings the local copy up to date, starts the write, and waits for its quorum.
    async fn version_and_replicate(
        &self,
        located: ObjectRoute,
        write: QuorumWrite,
        guard: impl Send + 'static,
    ) -> Result<Acknowledged, Error> {
        let deadline = write.deadline();
        let withdrawal = Withdrawal { coordinator: self, located: &located, level: write.w };
        withdrawal.check()?;

        let depends_on_expiry = write.depends_on_expiry(located.kind());
        if write.sets_expiry() || depends_on_expiry {
            self.inner.peers.clock().settled(self.time_left(deadline)).await;
        }

        let idempotency_claim = write.request.map(|(id, _)| self.claim_idempotency_key(id)).transpose()?;
        let mut caught_up = CaughtUp::default();
        let lookup = Lookup::of(self, &located, &write);
        if lookup.reads() || write.fallback_for.is_none() && depends_on_expiry {
            // After a timeout, version assignment reports the failure.
            caught_up = Box::pin(withdrawal.prepare(self.catch_up(&located, &write, lookup), deadline))
                .await?
                .unwrap_or_default();
        }
        if write.floor.is_some() {
            Box::pin(withdrawal.prepare(self.meet_floor(&located, &write), deadline))
                .await?
                .ok_or_else(floor_timeout_error)?;
        }

        // The creation of the bucket hides earlier writes, so a write passes the fence both before and after it is stored.
        let located = Arc::new(located);
        let fences = WriteFences(&self.inner.layout_manager);
        fences.pass(&located.id.bucket, located.snapshot.newest(), deadline).await?;
        let overwrite_check = self.overwrite_check(&located, &write, lookup, caught_up.read.take());
        let has_read = overwrite_check.is_some() && self.reads_at_write_level(&located, &write, lookup);
        let answered = self
            .start_write(&located, write, (overwrite_check, has_read), idempotency_claim, guard)?
            .await
            .unwrap_or_else(|_| {
                Err(Error::new(
                    ErrorCode::NotServing,
                    Outcome::Unknown,
                    "the node stopped before the write was answered",
                ))
            });
        match fences.pass(&located.id.bucket, located.snapshot.newest(), deadline).await {
            Ok(()) => answered,
            Err(fenced) => Err(fenced_error(fenced, answered.err())),
        }
    }

    /// Queues a write at the storage thread, and starts the task that replicates it. Returns that task's answer.
    fn start_write(
        &self,
        located: &Arc<ObjectRoute>,
        write: QuorumWrite,
        (overwrite_check, has_read): (Option<OverwriteCheck>, bool),
        idempotency_claim: Option<IdempotencyClaim>,
        guard: impl Send + 'static,
    ) -> Result<oneshot::Receiver<Result<Acknowledged, Error>>, Error> {
        let partition = located.place.partition;
        let local = LocalWrite { overwrite_check: overwrite_check.clone(), ..self.to_local_write(located, &write)? };
        let counting = self.inner.layout_manager.in_flight().begin_quorum(partition);
        let pending = self.inner.replica.queue_write(local).map_err(|fault| self.client_error(&fault))?;
        if write.fallback_for.is_some() {
            self.inner.metrics.quorum.stood_in.inc();
        }

        let (answer, answered) = oneshot::channel();
        let mut task = WriteTask {
            coordinator: self.clone(),
            located: Arc::clone(located),
            write,
            answer: Some((answer, counting)),
            idempotency_claim,
            explain_from: None,
            layout_retries: Vec::new(),
            resent: Vec::new(),
            differing: Vec::new(),
            has_read,
            overwrite_check,
        };
        let replication = Box::pin(async move {
            let _guard = guard;
            task.replicate(pending).await;
        });
        self.inner.write_drivers.run(partition, replication);
        Ok(answered)
    }

    /// Returns the part of a write that the storage thread needs, with its TTL turned into an expiry time.
    fn to_local_write(&self, located: &ObjectRoute, write: &QuorumWrite) -> Result<LocalWrite, Error> {
        let mut payload = Payload { expires_at: expiry_of(&self.inner.peers, write)?, ..write.payload.clone() };
        // The order comes from the same layout as the generation, so no object mixes two orders.
        if let Some(order_by) = located.order_by().filter(|_| write.expiry != ExpiryChange::Touch) {
            order_by.rank(&mut payload, write.ttl).map_err(|error| Error::bad_parameter(error.to_string()))?;
        }
        let change = causality::Write { payload, supersedes: write.supersedes.clone(), request: write.request };

        let QuorumWrite { fallback_for, replaces, first_attempt, expiry, .. } = *write;
        Ok(LocalWrite {
            max_siblings: write.max_siblings as usize,
            max_object: usize::try_from(write.max_object).unwrap_or(usize::MAX),
            fallback_for,
            replaces,
            first_attempt,
            expiry,
            expired: if fallback_for.is_some() { ExpiredValues::Keep } else { ExpiredValues::Report },
            ..located.local_write(change, write.deadline(), write.durable > 0)
        })
    }

    pub(crate) fn client_error(&self, fault: &ReplicaError) -> Error {
        let error = not_applied_error(fault);
        let soon = matches!(
            fault,
            ReplicaError::Overloaded
                | ReplicaError::Stopping
                | ReplicaError::Barred(_)
                | ReplicaError::Syncing
                | ReplicaError::Damaged
                | ReplicaError::HintsFull
        );
        if soon { self.with_retry_after(error) } else { error }
    }
}

/// Returns the time at which the value of a write expires. Only a node whose clock is right may set one (I-CLOCK).
fn expiry_of(peers: &Peers, write: &QuorumWrite) -> Result<Option<Wall>, Error> {
    if !write.sets_expiry() {
        return Ok(None);
    }
    let time = peers.clock().now();
    if !time.is_right() {
        return Err(Error::unconfirmed_clock());
    }

    Ok(match write.ttl {
        Some(ttl) => Some(time.wall + ttl),
        // A time that has passed becomes the shortest TTL, because replicas may have dropped everything that expired then.
        None => write.payload.expires_at.map(|at| at.max(time.wall + Duration::from_millis(1))),
    })
}

fn floor_timeout_error() -> Error {
    let detail = "timed out checking the local copy against the session floor; nothing was written";
    Error::new(ErrorCode::WriteTimeout, Outcome::NotApplied, detail)
}

/// Returns the error of a write that met a fence after it was started. `failure` is its own error, if any.
fn fenced_error(fenced: Fenced, failure: Option<Error>) -> Error {
    match fenced {
        Fenced::Created if failure.as_ref().is_some_and(|error| error.outcome == Outcome::NotApplied) => fenced.into(),
        Fenced::Created => Error {
            internal_cause: Some(InternalCause::HiddenWrite),
            ..Error::new(ErrorCode::NotServing, Outcome::Unknown, fenced.to_string())
        },
        Fenced::Undecided | Fenced::Moved => {
            failure.unwrap_or_else(|| Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, fenced.to_string()))
        }
    }
}
