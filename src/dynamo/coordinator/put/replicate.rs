//! A write's event loop: waits for its version, replicates it, counts acks and stores hints.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tracing::debug;

use super::catch_up::Lookup;
use super::task::{Event, WriteTask};
use crate::dynamo::coordinator::alarm::Alarm;
use crate::dynamo::coordinator::injected_bugs;
use crate::dynamo::coordinator::late_acks::{LateAckWait, MAX_LATE_ACK_WAIT};
use crate::dynamo::coordinator::other_attempts::report_rejection;
use crate::dynamo::coordinator::pending::Pending;
use crate::dynamo::coordinator::replies::{classify_replica_error, votes_needed};
use crate::dynamo::coordinator::state::time_left;
use crate::dynamo::coordinator::withdrawal::{Interrupted, Withdrawal};
use crate::dynamo::replica::{ExpiredValues, LocalWrite, PendingWrite, ReplicaError, RequestLog, VersionedWrite};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::{BoxFuture, rare_paths};
use crate::protocol::quorum::{Level, NoVote, PutAction, PutCore};
use crate::protocol::types::retry::AttemptLookup;
use crate::protocol::types::{Mono, StoreId};

/// Maximum retries to an owner that reports a layout mismatch but has no newer layout.
const MAX_LAYOUT_RETRIES: usize = 6;

/// The timers of a write that is being replicated.
struct Timers {
    /// Fires halfway to the deadline of a sloppy write, when silent owners are assigned fallbacks.
    fallback: Option<BoxFuture<'static, ()>>,
    /// The client's deadline; after the response, the end of the wait for late acks.
    deadline: Mono,
    alarm: Alarm,
    /// Set once the write is decided.
    late: Option<LateAckWait>,
    /// Whether the wait for remote acks is over, so that only the local commit is still awaited.
    remote_wait_over: bool,
}

/// The progress of replicating a write that has its version.
struct Replication {
    versioned: VersionedWrite,
    core: PutCore,
    pending: Pending<Event>,
    /// The owners for which the coordinator has started to store a hint.
    hints_started: Vec<StoreId>,
    /// The owners for which storing the hint has finished.
    hints_finished: Vec<StoreId>,
}

impl WriteTask {
    /// Runs the write to completion, responding to the client as soon as it is decided.
    pub(super) async fn replicate(&mut self, mut local_write: PendingWrite) {
        let mut alarm = Alarm::default();
        let versioned = loop {
            let error = match self.wait_for_version(&mut local_write, &mut alarm).await {
                None => return,
                Some(Ok(versioned)) => break versioned,
                Some(Err(need @ (ReplicaError::NeedsLookup | ReplicaError::NeedsExpiryCheck))) => {
                    match Box::pin(self.queue_after_read(&need)).await {
                        Ok(queued) => {
                            local_write = queued;
                            continue;
                        }
                        Err(error) => error,
                    }
                }
                Some(Err(failure)) => {
                    self.report_if_rejected(&failure);
                    self.coordinator.client_error(&failure)
                }
            };
            // The client may send the write here again.
            self.idempotency_claim = None;
            return self.respond(Err(error));
        };
        let Some(mut replication) = self.send_to_owners(versioned) else { return };

        replication.pending.push(self.local_commit(local_write, &replication.core));
        if self.write.sloppy {
            self.replace_unavailable_owners(&mut replication);
        }

        let mut timers = self.start_timers(alarm);
        while let Some(actions) = self.next_actions(&mut replication, &mut timers).await {
            self.perform(actions, &mut replication, &mut timers);
            self.hint_failed_owners(&mut replication);
            if self.is_done_waiting(&replication, &timers) {
                break;
            }
        }

        let missed = replication.core.missed().count();
        self.coordinator.inner.metrics.quorum.missed_owners.inc_by(missed as u64);
        self.fail_if_unanswered();
        if missed > 0 {
            Box::pin(self.hint_missed_owners(&replication.core, &replication.versioned, &replication.hints_finished))
                .await;
        }
    }

    /// Keeps a late copy from applying after the key's state has rejected the write (I-LATE). A caller that has chosen the
    /// idempotency key itself may remove the cause and send it again.
    fn report_if_rejected(&self, failure: &ReplicaError) {
        let is_final = self.write.lookup == AttemptLookup::UnlessMerged || self.write.first_attempt.is_some();
        if let Some(request) =
            self.write.logged_request(&self.located).filter(|_| is_final && failure.is_caused_by_state())
        {
            let inner = &self.coordinator.inner;
            report_rejection(&inner.env, &inner.peers, RequestLog::of(&inner.replica), self.located.stores(), request);
        }
    }

    /// Runs the read that the storage thread needs, and queues the write again.
    async fn queue_after_read(&mut self, need: &ReplicaError) -> Result<PendingWrite, Error> {
        let Self { coordinator, located, write, has_read, overwrite_check, .. } = self;
        let (coordinator, located, write) = (&*coordinator, &**located, &*write);
        let withdrawal = Withdrawal { coordinator, located, level: write.w };

        // After a timeout, version assignment reports the failure.
        let expired = if matches!(need, ReplicaError::NeedsLookup) {
            let lookup = Lookup::AtWriteLevel;
            let caught_up = withdrawal.prepare(coordinator.catch_up(located, write, lookup), write.deadline()).await?;
            *has_read = true;
            *overwrite_check = coordinator.overwrite_check(located, write, lookup, caught_up.and_then(|up| up.read));
            ExpiredValues::Report
        } else {
            let check = async { Ok(coordinator.check_expired_values(located, write).await) };
            withdrawal.prepare(check, write.deadline()).await?.unwrap_or(ExpiredValues::Keep)
        };

        let overwrite_check = overwrite_check.clone();
        let local = LocalWrite { overwrite_check, expired, ..coordinator.to_local_write(located, write)? };
        coordinator.inner.replica.queue_write(local).map_err(|fault| coordinator.client_error(&fault))
    }

    /// Waits for the local replica to assign the write's version. Returns `None` if it has responded to the client instead.
    async fn wait_for_version(
        &mut self,
        local_write: &mut PendingWrite,
        alarm: &mut Alarm,
    ) -> Option<Result<VersionedWrite, ReplicaError>> {
        let claim = local_write.claim();
        let deadline = self.write.deadline();
        let withdrawal = Withdrawal { coordinator: &self.coordinator, located: &self.located, level: self.write.w };
        let waited = withdrawal.wait_with(alarm, pin!(local_write.versioned()), &claim, deadline).await;
        Some(match waited {
            Ok(minted) => minted,
            Err(Interrupted::Withdrawn(error)) => {
                // The client may send the write here again.
                self.idempotency_claim = None;
                self.respond(Err(error));
                return None;
            }
            Err(Interrupted::TimedOut) if claim.take() => Err(ReplicaError::TooLate),
            Err(Interrupted::TimedOut) => {
                let detail = "the coordinator's disk did not accept the write in time; it may still be applied";
                self.respond(Err(Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail)));
                // A write that gets its version late must still be replicated.
                let late = self.coordinator.inner.env.timeout(MAX_LATE_ACK_WAIT, local_write.versioned());
                Box::pin(late).await.ok()?
            }
        })
    }

    /// Starts counting acks and sends the write to the other owners.
    fn send_to_owners(&mut self, versioned: VersionedWrite) -> Option<Replication> {
        let requirement = self.coordinator.write_requirement(&self.located, self.write.w).ok()?;
        let (recorder, explain_from) = self.coordinator.recorder(self.write.explain, self.write.time.began);
        self.explain_from = explain_from;

        let env = &self.coordinator.inner.env;
        let me = self.coordinator.inner.me;
        // Simulation may delay the other sends, so that exactly W replicas have the write when it is acknowledged.
        let immediate = if env.buggify.at(rare_paths::STAGGER_REPLICA_WRITES) {
            votes_needed(&requirement).saturating_sub(1)
        } else {
            usize::MAX
        };

        let own = self.write.fallback_for.is_none().then_some(me);
        let fallbacks = self.coordinator.fallbacks_for(&self.located, &self.write);
        let mut core = PutCore::new(requirement, self.located.stores(), self.write.durable as usize, own, recorder)
            .sloppy(fallbacks, self.write.fallback_for.map(|owner| (owner, me)));

        let mut pending = Pending::with_capacity(self.located.route.stores.len());
        let now = env.clock.now();
        let relays = self.coordinator.plan_relays(&self.located, &versioned, time_left(self.write.deadline(), now));
        for (sent, action) in core.start(now).into_iter().enumerate() {
            let PutAction::Send { to, .. } = action else { continue };
            let sending = self.send(to, &relays, &core, &versioned);
            if sent < immediate {
                pending.push(sending);
            } else {
                let delay = env.clock.sleep(Duration::from_micros(env.entropy.below(2_000_000)));
                pending.push(Box::pin(async move {
                    delay.await;
                    sending.await
                }));
            }
        }

        Some(Replication { versioned, core, pending, hints_started: Vec::new(), hints_finished: Vec::new() })
    }

    /// Returns a future that reports the local commit as an owner's or a fallback's ack.
    fn local_commit(&self, local_write: PendingWrite, core: &PutCore) -> BoxFuture<'static, Event> {
        let from = self.coordinator.inner.me;
        let is_fallback = self.write.fallback_for.is_some();
        let layouts = core.layouts_of(core.owner_replaced_by(from).unwrap_or(from));
        Box::pin(async move {
            match local_write.durable().await.map_err(|error| classify_replica_error(&error)) {
                Ok(flushed) if is_fallback => Event::FallbackAcked { from, layouts, flushed },
                Ok(flushed) => Event::Acked { from, layouts, flushed, has_unseen: false },
                Err(why) if is_fallback => Event::FallbackFailed { from, why, because_of_layouts: false },
                Err(why) => Event::Failed { from, why },
            }
        })
    }

    /// Sends hints to fallbacks for the owners that are already known not to accept the write.
    fn replace_unavailable_owners(&self, replication: &mut Replication) {
        let down: Vec<StoreId> = self
            .located
            .stores()
            .filter(|store| !self.coordinator.accepts_write(*store, self.write.adds_value()))
            .collect();

        for action in replication.core.assign_fallbacks(self.coordinator.now(), &down) {
            self.send_hint(action, &replication.core, &mut replication.pending, &replication.versioned);
        }
    }

    fn start_timers(&self, alarm: Alarm) -> Timers {
        let deadline = self.write.deadline();
        let clock = &self.coordinator.inner.env.clock;
        let fallback =
            if self.write.sloppy { Some(clock.sleep(self.coordinator.time_left(deadline) / 2)) } else { None };
        Timers { fallback, deadline, alarm, late: None, remote_wait_over: false }
    }

    /// Waits for the next event or timer and returns the resulting actions, or `None` if there is nothing left to wait for.
    async fn next_actions(&mut self, replication: &mut Replication, timers: &mut Timers) -> Option<Vec<PutAction>> {
        let Replication { versioned, core, pending, hints_finished, .. } = replication;
        let clock = &self.coordinator.inner.env.clock;
        let me = self.coordinator.inner.me;
        let actions = tokio::select! {
            biased;
            event = pending.next() => match event? {
                Event::Hinted(targets) => {
                    core.record_hinted(&targets);
                    hints_finished.extend(targets);
                    Vec::new()
                }
                event => self.handle_event(event, core, pending, versioned),
            },
            () = async { if let Some(timer) = &mut timers.fallback { timer.await } }, if timers.fallback.is_some() => {
                timers.fallback = None;
                let silent: Vec<StoreId> = core.pending_owners().filter(|owner| *owner != me).collect();
                core.assign_fallbacks(clock.now(), &silent)
            }
            () = timers.alarm.sleep_until(&**clock, timers.deadline) => match &timers.late {
                None => core.on_deadline(clock.now()).into_iter().collect(),
                Some(_) if timers.remote_wait_over => return None,
                Some(late) => {
                    timers.remote_wait_over = true;
                    timers.deadline = clock.now() + late.local_commit_wait();
                    Vec::new()
                }
            },
        };
        Some(actions)
    }

    fn perform(&mut self, actions: Vec<PutAction>, replication: &mut Replication, timers: &mut Timers) {
        let Replication { versioned, core, pending, .. } = replication;
        for action in actions {
            match action {
                PutAction::Send { to, .. } => pending.push(self.send(to, &[], core, versioned)),
                PutAction::Hint { .. } => self.send_hint(action, core, pending, versioned),
                PutAction::Answer(_) | PutAction::Fail { .. } => {
                    let wait = timers.late.insert(LateAckWait::begin(&self.coordinator));
                    timers.deadline = self.coordinator.now() + wait.timeout;
                    self.finish(action, core, versioned);
                }
            }
        }
    }

    /// Starts storing hints for owners that have failed since the last call.
    fn hint_failed_owners(&self, replication: &mut Replication) {
        let me = self.coordinator.inner.me;
        let failed: Vec<StoreId> = replication
            .core
            .failed()
            .filter(|owner| *owner != me && !replication.hints_started.contains(owner))
            .collect();
        // These hints refer to the local copy, which a fallback does not have.
        if failed.is_empty() || self.write.fallback_for.is_some() {
            return;
        }

        replication.hints_started.extend(&failed);
        let place = self.located.place.clone();
        let digest = replication.versioned.digest;
        let hint = self.coordinator.clone().store_hints(place, digest, failed.clone());
        replication.pending.push(Box::pin(async move {
            hint.await;
            Event::Hinted(failed)
        }));
    }

    /// Returns whether the write is decided, no hint is being stored, and every outstanding replica is down or timed out.
    fn is_done_waiting(&self, replication: &Replication, timers: &Timers) -> bool {
        if !replication.core.is_decided() || replication.hints_finished.len() != replication.hints_started.len() {
            return false;
        }

        let me = self.coordinator.inner.me;
        let peers = &self.coordinator.inner.peers;
        let abandoned = |store: StoreId| store != me && (timers.remote_wait_over || !peers.up().is_up(store));
        replication.core.pending_owners().all(abandoned) && replication.core.pending_fallbacks().all(abandoned)
    }

    /// Stores hints for the owners that never acknowledged and are not in `hinted`.
    async fn hint_missed_owners(&self, core: &PutCore, versioned: &VersionedWrite, hinted: &[StoreId]) {
        let me = self.coordinator.inner.me;
        let missed: Vec<StoreId> = core.missed().filter(|owner| *owner != me && !hinted.contains(owner)).collect();

        if self.write.fallback_for.is_none() {
            return self.coordinator.clone().store_hints(self.located.place.clone(), versioned.digest, missed).await;
        }

        for owner in missed.into_iter().filter(|owner| !core.is_hinted(*owner)) {
            let record = versioned.record.clone();
            let epoch = versioned.epoch;
            if let Err(error) = self.coordinator.store_local_hint(&self.located, owner, record, epoch, false).await {
                debug!(%owner, fault = %error, "could not store a hint for a replica; anti-entropy will repair it");
            }
        }
    }

    /// Passes a reply to the state machine, and starts the resends and layout fetches that it calls for.
    fn handle_event(
        &mut self,
        event: Event,
        core: &mut PutCore,
        pending: &mut Pending<Event>,
        versioned: &VersionedWrite,
    ) -> Vec<PutAction> {
        let now = self.coordinator.now();
        match event {
            Event::Acked { from, layouts, flushed, has_unseen } => {
                if has_unseen || hides_unseen(versioned) {
                    self.differing.push(from);
                }

                let mut decided = core.on_ack(now, from, &layouts, flushed);
                let buggify = &self.coordinator.inner.env.buggify;
                if let Some((successor, layout)) = injected_bugs::wrongly_credited_owner(buggify, &self.located, from) {
                    decided = decided.or(core.on_ack(now, successor, &[layout], flushed));
                }

                if core.is_partially_acked(from) {
                    pending.push(self.sync_after_partial_ack(from));
                }
                decided.into_iter().collect()
            }
            Event::Failed { from, why } => {
                // A write that waits for a slow flush can span two steps of a rolling restart (I-READY).
                for owner in self.coordinator.inner.peers.up().returned_after(self.write.time.began) {
                    if !self.resent.contains(&owner) && core.retry(now, owner) {
                        self.resent.push(owner);
                        pending.push(self.send(owner, &[], core, versioned));
                    }
                }
                core.on_failed(now, from, why).into_iter().collect()
            }
            Event::FallbackAcked { from, layouts, flushed } => {
                self.coordinator.inner.metrics.quorum.stand_ins.inc();
                let mut decided = core.on_hinted(now, from, &layouts, flushed);
                let buggify = &self.coordinator.inner.env.buggify;
                if let Some(other) = injected_bugs::double_counted_owner(buggify, core, from) {
                    decided = decided.or(core.on_ack(now, other, &layouts, flushed));
                }

                if core.is_partially_hinted(from) {
                    let learns = self.sync_after_partial_ack(from);
                    pending.push(Box::pin(async move {
                        learns.await;
                        Event::FallbackFailed { from, why: NoVote::Refused, because_of_layouts: true }
                    }));
                }
                decided.into_iter().collect()
            }
            Event::FallbackFailed { from, why, because_of_layouts } => {
                if because_of_layouts && let Some(actions) = self.adopt_new_layouts(now, core) {
                    return actions;
                }
                core.on_hint_failed(now, from, why).into_iter().collect()
            }
            Event::Hinted(_) => Vec::new(),
            Event::RetryDue { from } => {
                pending.push(self.send(from, &[], core, versioned));
                Vec::new()
            }
            Event::LayoutMismatch { from } if core.is_decided() || self.has_generation_ended() => {
                core.on_failed(now, from, NoVote::Refused).into_iter().collect()
            }
            Event::LayoutMismatch { from } => {
                if let Some(actions) = self.adopt_new_layouts(now, core) {
                    return actions;
                }

                if let Some(wait) = self.next_layout_retry_delay(from) {
                    let wait = self.coordinator.inner.env.clock.sleep(wait);
                    pending.push(Box::pin(async move {
                        wait.await;
                        Event::RetryDue { from }
                    }));
                    return Vec::new();
                }
                core.on_failed(now, from, NoVote::Refused).into_iter().collect()
            }
        }
    }

    /// Returns whether a creation or purge has ended the write's generation, so that retries would only use up its time.
    fn has_generation_ended(&self) -> bool {
        self.coordinator.locate(&self.located.id).is_ok_and(|now| now.generation != self.located.generation)
    }

    /// Switches the write to the current layouts. Returns `None` if they are unchanged or the write cannot switch.
    fn adopt_new_layouts(&mut self, now: Mono, core: &mut PutCore) -> Option<Vec<PutAction>> {
        if core.is_decided() || !self.coordinator.layouts_changed(&self.located.snapshot) {
            return None;
        }

        let located = self.coordinator.locate(&self.located.id).ok()?.with_trace(self.write.trace);
        if located.generation != self.located.generation {
            // The record contains data from before the bucket was emptied and must not enter the new generation.
            return None;
        }

        // N may now be lower than the requested W. In that case, require all replicas.
        let requirement = self.coordinator.write_requirement(&located, self.write.w);
        let requirement = requirement.or_else(|_| self.coordinator.write_requirement(&located, Level::All)).ok()?;

        self.coordinator.inner.metrics.layout.retries.inc();
        let owners: Vec<StoreId> = located.stores().collect();
        self.located = Arc::new(located);
        let fallbacks = self.coordinator.fallbacks_for(&self.located, &self.write);
        Some(core.on_layouts(now, requirement, owners, fallbacks))
    }

    /// Returns the backoff before retrying an owner after a layout mismatch, or `None` if the retries are used up.
    fn next_layout_retry_delay(&mut self, store: StoreId) -> Option<Duration> {
        let attempt = self.layout_retries.iter().filter(|retried| **retried == store).count();
        self.layout_retries.push(store);
        (attempt < MAX_LAYOUT_RETRIES).then(|| Duration::from_millis(20 << attempt))
    }
}

/// Returns whether a write is a replay with siblings. It carries the whole current copy, so no ack reports them.
fn hides_unseen(VersionedWrite { object, replayed, .. }: &VersionedWrite) -> bool {
    *replayed && object.siblings().len() > 1 && !object.is_mergeable()
}
