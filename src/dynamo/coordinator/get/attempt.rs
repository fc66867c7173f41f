//! Performs the I/O for the [`GetCore`] state machine: replica reads, hedges and read repairs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::calls::{self, Event, GcEpochs, LocalReply, NO_EPOCHS};
use super::first_round::{Due, FirstRound, LocalCopy, ReadTimer};
use super::hedge_memory::HedgeMemory;
use crate::dynamo::coordinator::hint_replies::HintReplies;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::operation::{CoordinatedRead, QuorumRead, ReadRequirements};
use crate::dynamo::coordinator::pending::Pending;
use crate::dynamo::coordinator::record_memory::RecordPermit;
use crate::dynamo::coordinator::replies::{check_quorum, is_layout_mismatch, quorum_error};
use crate::dynamo::coordinator::state::{Coordinator, Inner, time_left};
use crate::dynamo::replica::{MergeRequest, ReplicaError};
use crate::kv::{Counted, Error, ErrorCode};
use crate::platform::env::BoxFuture;
use crate::platform::request::Step;
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::{RefusalCode, Write};
use crate::protocol::causality::{Object, encode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::quorum::{Explain, GetAction, GetCore, GetFailure, ReadPlan, ReplicaReply, Requirement};
use crate::protocol::types::{Digest, Mono, StoreId};

const BACKGROUND_REPAIR_TIMEOUT: Duration = Duration::from_secs(5);

/// One attempt of a read, from its [`FirstRound`] to its last read repair.
pub(super) struct ReadAttempt {
    coordinator: Coordinator,
    located: Arc<ObjectRoute>,
    /// The replicas that must store the result before it is returned, under blocking read repair.
    hold: Requirement,
    core: GetCore,
    pending: Pending<Event>,
    /// The local copy, if the first round has looked for it and the state machine has not yet asked for it.
    local: LocalCopy,
    /// The peers that the first round has asked before the state machine.
    asked: Vec<StoreId>,
    deadline: Mono,
    explain: bool,
    /// The time from which the response includes an explain trace.
    explain_from: Option<Mono>,
    /// Replies from fallbacks that may count in place of owners.
    fallback_replies: Vec<(StoreId, ReplicaReply, Epoch)>,
    answer: Option<Result<CoordinatedRead, Error>>,
    /// The combined GC epochs of the replies received.
    epochs: GcEpochs,
    /// Whether a GC seal has invalidated this attempt.
    invalidated: bool,
    /// The reservation for the local record, held until the read has a result or, if it arrives later, ends.
    memory: RecordPermit,
    hedge_memory: HedgeMemory,
}

impl ReadAttempt {
    /// Runs an attempt until it has a result. Returns `Ok(Err(sealed))` if a reply predates another replica's GC seal,
    /// which invalidates the attempt.
    pub(super) async fn run(
        coordinator: &Coordinator,
        read: &QuorumRead,
        first_round: FirstRound,
        located: &Arc<ObjectRoute>,
        requirements: ReadRequirements,
        hints: HintReplies,
    ) -> Result<Result<CoordinatedRead, Epoch>, Error> {
        let FirstRound { ranking, open_quorum, started, local, asked, pending, received, timer } = first_round;
        let ReadRequirements { votes, hold, repair, floor, required } = requirements;
        let votes = votes.including(&required);
        let plan = ReadPlan {
            hold: hold.clone(),
            votes,
            candidates: ranking.stores().collect(),
            beside: hints.object,
            own: ranking.local(),
            rules: located.rules,
            repair,
            floor,
            digest: Object::digest,
        };

        let (recorder, explain_from) = coordinator.recorder(read.explain, read.time.began);
        let mut fallback_replies = hints.each;
        // A hint stored on an owner does not count as that owner's response.
        fallback_replies.retain(|(store, ..)| !located.route.stores.contains(store));

        let mut attempt = Self {
            coordinator: coordinator.clone(),
            located: Arc::clone(located),
            hold,
            core: GetCore::new(plan, recorder),
            pending,
            local,
            asked,
            deadline: read.time.deadline,
            explain: read.explain,
            explain_from,
            fallback_replies,
            answer: None,
            epochs: GcEpochs { epoch: hints.epoch, ..NO_EPOCHS },
            invalidated: false,
            memory: RecordPermit::default(),
            hedge_memory: HedgeMemory::NotNeeded,
        };

        let actions = attempt.core.start(started);
        if ranking.local().is_some() && matches!(actions[..], [GetAction::Ask { to, .. }] if to == coordinator.inner.me)
        {
            attempt.hedge_memory = HedgeMemory::Needed;
        }
        attempt.perform(started, actions);
        for (at, event) in received {
            attempt.on_event(at, event);
        }

        if attempt.is_open() {
            let start_timer =
                || ReadTimer::start(coordinator, read, &ranking, &attempt.hold, time_left(read.time.deadline, started));
            let timer = timer.unwrap_or_else(start_timer);
            attempt.wait_for_answer(timer).await;
        }

        drop((open_quorum, std::mem::take(&mut attempt.memory)));
        attempt.hedge_memory = HedgeMemory::NotNeeded;

        let Some(answer) = attempt.answer.take() else { return Ok(Err(attempt.epochs.sealed)) };
        if !attempt.pending.is_empty() {
            // Read repairs and late replies are handled in the background.
            coordinator.inner.env.tasks.spawn(attempt.finish_repairs());
        }
        answer.map(Ok)
    }

    /// Returns whether the attempt has no result yet, and can still have one.
    const fn is_open(&self) -> bool {
        self.answer.is_none() && !self.must_restart()
    }

    async fn wait_for_answer(&mut self, mut timer: ReadTimer) {
        while self.is_open() {
            // While memory is reserved, one of the pending steps is the local load.
            if self.pending.len() == 1 {
                self.hedge_memory.release_unused();
            }

            let event = tokio::select! {
                biased;
                event = timer.next_event(&mut self.pending) => event,
                () = self.hedge_memory.wait() => {
                    self.hedge(self.coordinator.now());
                    continue;
                }
            };

            let now = self.coordinator.now();
            if let Some(event) = event {
                self.on_event(now, event);
                continue;
            }

            match timer.restart(&*self.coordinator.inner.env.clock, time_left(self.deadline, now)) {
                Due::EarlyHedge if !self.coordinator.inner.hedges.lock().spend() => {}
                Due::EarlyHedge | Due::OverdueHedge => self.hedge(now),
                Due::Deadline => {
                    let actions = self.core.on_deadline(now);
                    self.perform(now, actions);
                }
            }
        }
    }

    /// Handles an event while the client waits.
    fn on_event(&mut self, now: Mono, event: Event) {
        let has_failed = matches!(event, Event::Replied(_, ReplicaReply::NoVote(_), _) | Event::Repaired(_, false));
        let actions = if has_failed && self.coordinator.layouts_changed(&self.located.snapshot) {
            // The caller retries in the new layouts, instead of waiting for the remaining replicas of the old ones.
            self.core.on_deadline(now)
        } else {
            self.handle_event(now, event)
        };
        self.perform(now, actions);
    }

    /// Asks a replica for its copy, unless its reply is known or on its way.
    fn ask(&mut self, now: Mono, to: StoreId, have: Option<Digest>, hedge: Option<Step>) {
        let event = if let Some((_, reply, _)) = self.fallback_replies.iter().find(|(store, ..)| *store == to) {
            Event::Replied(to, reply.clone(), NO_EPOCHS)
        } else if to == self.coordinator.inner.me {
            let local = match std::mem::take(&mut self.local) {
                LocalCopy::Unread => calls::read_local(&self.coordinator, &self.located),
                LocalCopy::Uncached => None,
                LocalCopy::Read(local) => Some(local),
            };
            let Some(local) = local else {
                return self.pending.push(calls::load_local(&self.coordinator, &self.located));
            };
            Event::Loaded(local)
        } else if self.asked.contains(&to) {
            return;
        } else {
            let budget = time_left(self.deadline, now);
            // When searching for a session floor, leave time to retry: an unreachable owner may come back.
            let budget = if self.core.is_widened() { budget / 2 } else { budget };
            return self.pending.push(calls::ask_peer(&self.coordinator, &self.located, to, have, budget, hedge));
        };

        // Reading the clock has a cost, so do it only for explain.
        let now = if self.explain { self.coordinator.now() } else { now };
        let actions = self.handle_event(now, event);
        self.perform(now, actions);
    }

    /// Returns whether a GC epoch was sealed between two replies, or before a read repair arrived.
    const fn must_restart(&self) -> bool {
        self.invalidated || self.epochs.spans_seal()
    }

    /// Marks the local partition for recovery if its GC epoch is older than one that another owner has sealed.
    fn recover_if_rolled_back(&self, sealed: Epoch) {
        let inner = &self.coordinator.inner;
        let partition = self.located.place.partition;
        let owns = self.located.route.live.len() == 1 && self.located.route.stores.contains(&inner.me);
        if owns && inner.replica.gc().missed_sealed_epoch(partition, sealed) {
            let replica = inner.replica.clone();
            inner.env.tasks.spawn(async move {
                // If the storage thread is busy, the next read detects the rollback again.
                let _ = replica.gc().flag_rollback(partition).await;
            });
        }
    }

    fn hedge(&mut self, now: Mono) {
        if !self.hedge_memory.try_reserve(&self.coordinator.inner.read_memory) {
            return;
        }

        let actions = self.core.on_hedge(now);
        if !actions.is_empty() {
            self.coordinator.inner.metrics.quorum.hedges.inc();
        }

        for action in actions {
            match action {
                GetAction::Ask { to, have } => self.ask(now, to, have, Some(Step::start("hedge", now))),
                other => self.perform(now, vec![other]),
            }
        }
    }

    async fn finish_repairs(mut self) {
        let mut enough = self.coordinator.inner.env.clock.sleep(BACKGROUND_REPAIR_TIMEOUT);
        loop {
            let event = tokio::select! {
                biased;
                event = self.pending.next() => event,
                () = &mut enough => None,
            };
            let Some(event) = event else { return };
            let now = self.coordinator.now();
            let actions = self.handle_event(now, event);
            self.perform(now, actions);
        }
    }

    fn handle_event(&mut self, now: Mono, event: Event) -> Vec<GetAction> {
        match event {
            Event::Replied(from, reply, under) => {
                let all =
                    if matches!(reply, ReplicaReply::NoVote(_)) { self.epochs } else { self.epochs.combine(under) };
                if all.spans_seal() {
                    self.recover_if_rolled_back(all.sealed);
                    // Before the response, this invalidates the attempt. After it, a later read repairs stale replicas.
                    if self.answer.is_none() {
                        self.epochs = all;
                    }
                    return Vec::new();
                }
                self.epochs = all;
                self.hedge_memory.count(&reply);
                self.core.on_reply(now, from, reply)
            }
            Event::Loaded(LocalReply { reply, epochs, memory }) => {
                self.memory = memory;
                self.hedge_memory = HedgeMemory::NotNeeded;
                self.handle_event(now, Event::Replied(self.coordinator.inner.me, reply, epochs))
            }
            Event::Sealed(from) => {
                self.coordinator.inner.metrics.quorum.read_repair_failures.inc();
                self.invalidated = self.answer.is_none();
                if self.invalidated { Vec::new() } else { self.core.on_repair_ack(now, from, false) }
            }
            Event::Repaired(from, ok) => {
                if !ok {
                    self.coordinator.inner.metrics.quorum.read_repair_failures.inc();
                }
                self.core.on_repair_ack(now, from, ok)
            }
        }
    }

    fn perform(&mut self, now: Mono, actions: Vec<GetAction>) {
        for action in actions {
            match action {
                GetAction::Ask { to, have } => self.ask(now, to, have, None),
                // Fallbacks store only hints and are not read-repaired.
                GetAction::Repair { to, .. } if self.fallback_replies.iter().any(|(store, ..)| *store == to) => {}
                GetAction::Repair { to, object, awaited } => {
                    self.coordinator.inner.metrics.quorum.read_repairs.inc();
                    let record = encode_object(&object);
                    let is_local = to == self.coordinator.inner.me;
                    let repaired =
                        if is_local { self.repair_local(record) } else { self.repair_peer(to, record, awaited) };
                    self.pending.push(repaired);
                }
                GetAction::Answer(found) => {
                    self.record_floor_metric(true);
                    if found.divergent {
                        self.coordinator.inner.metrics.quorum.divergent_reads.inc();
                    }

                    let checked = check_quorum(&self.coordinator.inner.metrics, "I-OVERLAP", found.counted);
                    self.answer = Some(checked.map(|()| CoordinatedRead {
                        explain: self.explain(now),
                        digest: found.object.as_ref().and_then(|object| self.core.digest_of(object)),
                        object: found.object,
                        divergent: found.divergent,
                        epoch: self.epochs.epoch,
                        generation: self.located.generation,
                        counted: found.counted,
                    }));
                }
                GetAction::Fail { why, counted } => {
                    if why == GetFailure::SessionUnmet {
                        self.record_floor_metric(false);
                    }
                    self.answer =
                        Some(Err(Error { explain: self.explain(now).map(Box::new), ..self.error(why, counted) }));
                }
            }
        }
    }

    fn record_floor_metric(&self, answered: bool) {
        let sessions = &self.coordinator.inner.metrics.sessions;
        let counter = match self.core.covers_floor() {
            None => return,
            Some(_) if !answered => &sessions.unmet,
            Some(true) if self.core.is_widened() => &sessions.widened,
            Some(true) => &sessions.at_once,
            // Counted by the caller once it has searched the hints.
            Some(false) => return,
        };
        counter.inc();
    }

    fn explain(&self, now: Mono) -> Option<Explain> {
        self.located.explain(self.core.recorder(), self.explain_from, || now)
    }

    fn repair_local(&self, record: Bytes) -> BoxFuture<'static, Event> {
        let coordinator = self.coordinator.clone();
        let located = Arc::clone(&self.located);
        let me = coordinator.inner.me;
        let counts = self.hold.layouts_of(me);
        let epoch = self.epochs.epoch;

        Box::pin(async move {
            let Inner { layout_manager, replica, .. } = &*coordinator.inner;
            // Register as in flight before reading the layouts; see `InFlightOps`.
            let _guard = layout_manager.in_flight().take();
            let (Some(layouts), Some(snapshot)) =
                (coordinator.validate_local_write(&located), layout_manager.snapshot())
            else {
                return Event::Repaired(me, false);
            };

            let counted = counts.iter().all(|layout| layouts.contains(layout));
            let settings = snapshot.newest().settings(&located.id.bucket);
            if settings.generation != located.generation {
                // Reads do not delay layout changes, so the bucket was emptied after the read. There is nothing to
                // repair, and the already deleted data would look like a local rollback.
                return Event::Repaired(me, counted);
            }

            let class = snapshot.newest().class_of(settings);
            match replica.merge(MergeRequest { class, ..located.repair_request(record, epoch) }).await {
                Err(ReplicaError::TooOld(_)) => Event::Sealed(me),
                merged => Event::Repaired(me, merged.is_ok() && counted),
            }
        })
    }

    fn repair_peer(&self, to: StoreId, record: Bytes, awaited: bool) -> BoxFuture<'static, Event> {
        let coordinator = self.coordinator.clone();
        let write =
            Write { target: self.located.target(), record, epoch: self.epochs.epoch.0, flush: false, repair: true };
        let budget = if awaited { coordinator.time_left(self.deadline) } else { BACKGROUND_REPAIR_TIMEOUT };
        let call = coordinator.call_replica(&self.located, to, write, budget);

        let counts = self.hold.layouts_of(to);
        Box::pin(async move {
            let ok = match call.await {
                // The repair counts only if the replica accepted it in every required layout.
                Ok(written) => {
                    let counted = counts.iter().all(|layout| written.layouts.contains(layout));
                    if awaited && !counted {
                        // The replica has retired a layout. Once this node has too, it can retry the read.
                        coordinator.sync_layouts_with(to).await;
                    }
                    counted
                }
                Err(RpcError::Refused(refused)) if is_layout_mismatch(refused.why()) => {
                    coordinator.sync_layouts_with(to).await;
                    false
                }
                Err(RpcError::Refused(refused)) if refused.why() == RefusalCode::Sealed => {
                    return Event::Sealed(to);
                }
                _ => false,
            };
            Event::Repaired(to, ok)
        })
    }

    fn error(&self, reason: GetFailure, counted: Counted) -> Error {
        let Counted { answered, needed, n, .. } = counted;
        let (code, detail) = match reason {
            GetFailure::TooFewVotes => (
                ErrorCode::ReplicasFailed,
                format!(
                    "only {answered} of {needed} required replicas responded; the others failed or rejected the \
                 read"
                ),
            ),
            GetFailure::DeadlinePassed => (
                ErrorCode::ReadTimeout,
                format!("only {answered} of {needed} required replicas responded before the timeout"),
            ),
            GetFailure::SessionUnmet => (
                ErrorCode::SessionUnmet,
                format!(
                    "{answered} of {n} replicas responded, and none has the version that the session floor \
                     requires; retry later, or read without the floor"
                ),
            ),
            GetFailure::NotMended => (
                ErrorCode::ReadTimeout,
                format!(
                    "the replicas disagreed, and read repair did not reach the required {needed} replicas in time; \
                 retry the request"
                ),
            ),
        };

        let mut error = quorum_error(code, detail, counted);
        self.located.report_replicas(&mut error, self.core.states());
        if code == ErrorCode::ReplicasFailed { self.coordinator.with_retry_after(error) } else { error }
    }
}
