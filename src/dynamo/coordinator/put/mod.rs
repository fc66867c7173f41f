//! Coordinated writes: assigns a version locally, replicates to all owners and counts acks with `quorum::PutCore`.
//!
//! The storage thread reads, merges and assigns the dot. The result is sent to the other owners while the local commit
//! is in progress. Replication (`replicate`) runs in a `driver` task, so it continues after the client disconnects or gets its
//! response. An owner that fails or times out gets a hint, which `repair` replays later.

mod catch_up;
mod driver;
mod replicate;
mod send;
mod task;
mod unseen;
mod witnesses;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use self::catch_up::{needs_lookup, time_behind};
pub(super) use self::driver::WriteDrivers;
use self::task::{Acknowledged, WriteTask};
use super::clock_retry;
use super::object_route::ObjectRoute;
use super::operation::{CoordinatedWrite, QuorumWrite, WriteExtras, WritePlan};
use super::record_memory::RecordPermit;
use super::replies::not_applied_error;
use super::state::Coordinator;
use super::withdrawal::{self, Interrupted, Withdrawal, forward_to_healthy_owner, is_withdrawn};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::cluster::{Fenced, HiddenWrite, WriteFences};
use crate::dynamo::peers::{Peers, Rank};
use crate::dynamo::replica::{Claim, ClientWriteRequest, LocalWrite, ReplicaError, WriteChecks};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::protocol::causality::mergeable::Command;
use crate::protocol::causality::{self, ExpiryChange, Payload, Supersedes, VersionVector};
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{ObjectId, Wall};

impl Coordinator {
    /// Writes an object, locally or by forwarding to an owner.
    pub async fn put(&self, id: &ObjectId, plan: WritePlan) -> Result<CoordinatedWrite, Error> {
        self.admit_write(id, plan, WriteExtras::default()).await
    }

    /// Waits for a permit, and routes the write until it is answered or can no longer be retried.
    pub(crate) async fn admit_write(
        &self,
        id: &ObjectId,
        plan: WritePlan,
        extras: WriteExtras,
    ) -> Result<CoordinatedWrite, Error> {
        let admitted = Arc::new(self.admit()?);
        let began = self.inner.env.clock.now();
        let deadline = began + plan.timeout;
        let mut write = QuorumWrite::new(plan, extras, began, deadline);

        // Leave part of the timeout for the write itself, and more if an Idempotency-Key requires a read first.
        let timeout = if write.request.is_some() { write.timeout / 2 } else { write.timeout / 4 * 3 };
        let permit = self.acquire_permit(&self.inner.writes, timeout).await?;

        let mut floor_attempts = 0;
        loop {
            // Register as in flight before reading the layouts; see `InFlightOps`.
            let guard = self.inner.layout_manager.in_flight().take();
            let located = self.locate(id)?.with_trace(write.trace);
            let snapshot = Arc::clone(&located.snapshot);

            if write.plan.shown_under.take_if(|shown| *shown < located.generation).is_some() {
                // The bucket was emptied after the context was issued, so the context covers nothing in it.
                write.plan.supersedes = Supersedes::Covered(VersionVector::new());
            }

            let wrote = self.route_write(id, located, &write, (Arc::clone(&admitted), guard)).await;
            let Err(error) = wrote else { return permit.finish(wrote) };
            // Boxed to keep the future small for writes that succeed.
            if !Box::pin(self.wait_until_write_retryable(&error, &snapshot, &mut floor_attempts, &mut write)).await {
                return permit.finish(Err(error));
            }
        }
    }

    /// Returns whether to retry a write that failed in the layouts of `snapshot`, after the wait that its cause needs.
    async fn wait_until_write_retryable(
        &self,
        error: &Error,
        snapshot: &LayoutSnapshot,
        floor_attempts: &mut u32,
        write: &mut QuorumWrite,
    ) -> bool {
        let deadline = write.deadline;
        // A retry could apply the write twice.
        if error.outcome != Outcome::NotApplied {
            return false;
        }

        if self.wait_until_retryable(error, snapshot, floor_attempts, deadline).await {
            return true;
        }
        if clock_retry::wait(self, error, write.timeout, deadline).await {
            // By a time from before the step, an owner would take the write for late.
            write.plan.payload.written_at = self.inner.peers.clock().now().estimate();
            return true;
        }
        withdrawal::wait_for_retry(self, error, deadline).await
    }

    /// Coordinates a write here if this node is a fit owner, and otherwise forwards it.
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
        let is_intact = !self.inner.replica.health().is_quarantined(&located.place.stored);
        let accepts = is_intact
            && self.accepts_write(self.inner.me, write.adds_value())
            && !self.should_forward_blind_delete(&located, write);
        let can_coordinate =
            accepts && self.is_synced_owner(&located) && self.inner.replica.identity().write_block_reason().is_none();
        if can_coordinate && !self.should_force_forward(&located) {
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
            let located = self.locate(id)?.with_trace(write.trace);
            // The bucket may have been emptied, which the caller's retry takes into account.
            if located.generation != generation {
                return wrote;
            }
            Box::pin(forward_to_healthy_owner(self, &located, write)).await.unwrap_or(wrote)
        } else if write.sloppy {
            let last = match Box::pin(self.forward_write(&located, write)).await {
                Err(last) => last,
                wrote => return wrote,
            };
            Box::pin(self.write_via_fallback(located, write, last, guard)).await
        } else {
            drop(guard);
            Box::pin(self.forward_write(&located, write)).await
        }
    }

    /// Returns whether this owner would be slow, or may lose the key before the write's second round while another keeps it.
    fn prefers_another_owner(&self, located: &ObjectRoute, plan: &WritePlan) -> bool {
        let me = self.inner.me;
        let route = &located.route;
        let stays = |owner| route.reads_from(owner) && !route.is_departing(owner);
        self.inner.peers.up().rank(me) == Rank::Degraded
            || route.is_departing(me) && plan.may_need_second_round(located.kind()) && located.stores().any(stays)
    }

    /// Returns whether another owner should coordinate a delete without a context. A node that is rejecting new values
    /// may lack some that the delete should supersede.
    fn should_forward_blind_delete(&self, located: &ObjectRoute, plan: &WritePlan) -> bool {
        let up = self.inner.peers.up();
        let is_informed = |store| {
            store != self.inner.me
                && up.can_coordinate_writes(store)
                && up.accepts_writes(store, true)
                && located.level_means_same_on(plan.w, store)
        };
        plan.is_blind_delete() && !self.accepts_write(self.inner.me, true) && located.stores().any(is_informed)
    }

    /// Rejects a write with invalid parameters or too few available replicas, before anything is sent.
    pub(super) fn check_write(&self, located: &ObjectRoute, plan: &WritePlan) -> Result<(), Error> {
        if matches!(located.kind(), BucketKind::Linearizable | BucketKind::Cache)
            || located.kind().data_type() != Command::data_type_of(&plan.payload)
        {
            let detail = format!("the mode of bucket {} changed during the request; retry", located.id.bucket);
            return Err(self.with_retry_after(Error::refused(ErrorCode::NotServing, detail)));
        }

        let requirement = self.write_requirement(located, plan.w)?;
        requirement
            .check_durable(plan.durable as usize)
            .map_err(|error| Error::refused(ErrorCode::BadParameter, error.to_string()))?;

        let Err(short) = requirement.feasible(|store| self.accepts_write(store, plan.adds_value())) else {
            return Ok(());
        };

        if self.check_sloppy(located, plan, &requirement)? {
            return Ok(());
        }

        match requirement.feasible(|store| self.accepts_write(store, false)) {
            Ok(()) => Err(self.disk_full_error(located, &short)),
            Err(short) => Err(self.unavailable_error(located, &short)),
        }
    }

    /// Coordinates a write as an owner, or as a fallback. The write must have passed
    /// [`Coordinator::check_write`].
    pub(super) async fn coordinate_write(
        &self,
        located: ObjectRoute,
        write: QuorumWrite,
        guard: impl Send + 'static,
    ) -> Result<CoordinatedWrite, Error> {
        let Acknowledged { wrote, unseen } = self.version_and_replicate(located, write, guard).await?;
        match unseen {
            None => Ok(wrote),
            Some(mut unseen) => Box::pin(unseen.replace(wrote)).await,
        }
    }

    /// Assigns one version to a write, and waits for its quorum.
    async fn version_and_replicate(
        &self,
        located: ObjectRoute,
        write: QuorumWrite,
        guard: impl Send + 'static,
    ) -> Result<Acknowledged, Error> {
        let QuorumWrite { began, deadline, fallback_for, replaces, extras, .. } = write;
        let WriteExtras { first_attempt, expiry, .. } = extras;
        let withdrawal = Withdrawal { coordinator: self, located: &located, level: write.w };
        withdrawal.check()?;
        let depends_on_expiry = expiry != ExpiryChange::Replace || located.kind().data_type().is_some();
        if write.sets_expiry() || depends_on_expiry {
            self.inner.peers.clock().settled(deadline.since(self.inner.env.clock.now())).await;
        }
        let idempotency_claim = write.request.map(|(id, _)| self.claim_idempotency_key(id)).transpose()?;
        let mut _memory = RecordPermit::default();
        if needs_lookup(&self.inner.layout_manager, &located, &write) || fallback_for.is_none() && depends_on_expiry {
            let caught_up = async {
                match fallback_for {
                    None => self.catch_up(&located, &write).await,
                    Some(owner) => {
                        self.fetch_hints_for_deduplication(&located, owner, deadline).await;
                        Ok(RecordPermit::default())
                    }
                }
            };
            match Box::pin(withdrawal.wait(caught_up, &Claim::default(), deadline)).await {
                Ok(caught_up) => _memory = caught_up?,
                Err(Interrupted::Withdrawn(error)) => return Err(error),
                // Version assignment reports the failure.
                Err(Interrupted::TimedOut) => {}
            }
        }
        if write.floor.is_some() {
            let met = self.meet_floor(&located, &write, fallback_for, deadline);
            match Box::pin(withdrawal.wait(met, &Claim::default(), deadline)).await {
                Ok(met) => met?,
                Err(Interrupted::Withdrawn(error)) => return Err(error),
                Err(Interrupted::TimedOut) => {
                    let detail = "timed out checking the local copy against the session floor; nothing was written";
                    return Err(Error::new(ErrorCode::WriteTimeout, Outcome::NotApplied, detail));
                }
            }
        }
        let fences = WriteFences(&self.inner.layout_manager);
        fences.pass(&located.id.bucket, located.snapshot.newest(), || deadline).await?;
        let expires_at = expiry_of(&self.inner.peers, &write)?;
        let change = causality::Write {
            payload: Payload { expires_at, ..write.payload.clone() },
            supersedes: write.supersedes.clone(),
            request: write.request,
        };
        let counting = self.inner.layout_manager.in_flight().begin_quorum(located.place.partition);
        let request = ClientWriteRequest {
            place: located.place.clone(),
            write: change,
            rules: located.rules,
            class: located.class,
            max_siblings: write.max_siblings as usize,
            max_object: usize::try_from(write.max_object).unwrap_or(usize::MAX),
            deadline,
            flush: write.durable > 0,
            stands_for: fallback_for,
        };
        let behind = if fallback_for.is_some() { Duration::MAX } else { time_behind(&self.inner, &located) };
        let local = LocalWrite { request, replaces, checks: WriteChecks { first_attempt, expiry, behind } };
        let pending = self.inner.replica.queue_write(local).map_err(|fault| self.client_error(&fault))?;
        let (answer, answered) = oneshot::channel();
        if fallback_for.is_some() {
            self.inner.metrics.quorum.stood_in.inc();
        }
        let partition = located.place.partition;
        let located = Arc::new(located);
        let mut task = WriteTask {
            coordinator: self.clone(),
            located: Arc::clone(&located),
            plan: write.plan,
            expiry,
            fallback_for,
            began,
            deadline,
            answer: Some((answer, counting)),
            idempotency_claim,
            explain_from: None,
            layout_retries: Vec::new(),
            resent: Vec::new(),
            differing: Vec::new(),
        };
        let replication = Box::pin(async move {
            let _guard = guard;
            task.replicate(pending).await;
        });
        self.inner.write_drivers.run(partition, replication);
        let answered = answered.await.unwrap_or_else(|_| {
            Err(Error::new(ErrorCode::NotServing, Outcome::Unknown, "the node stopped before the write was answered"))
        });
        match fences.pass(&located.id.bucket, located.snapshot.newest(), || deadline).await {
            Ok(()) => answered,
            Err(Fenced::Created) if answered.as_ref().is_err_and(|error| error.outcome == Outcome::NotApplied) => {
                Err(Fenced::Created.into())
            }
            Err(Fenced::Created) => Err(HiddenWrite::error()),
            Err(fenced @ (Fenced::Undecided | Fenced::Moved)) => {
                answered.and(Err(Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, fenced.to_string())))
            }
        }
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
fn expiry_of(peers: &Peers, plan: &WritePlan) -> Result<Option<Wall>, Error> {
    if !plan.sets_expiry() {
        return Ok(None);
    }
    let time = peers.clock().now();
    if time.is_right() { Ok(plan.expires_at(|| time.wall)) } else { Err(Error::unconfirmed_clock()) }
}
