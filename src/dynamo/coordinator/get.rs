//! Coordinated reads: performs the I/O and runs the timers for the [`GetCore`] state machine.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::hint_replies::HintReplies;
use super::object_route::ObjectRoute;
use super::operation::{CoordinatedRead, ReadRequirements, SessionFloor};
use super::pending::Pending;
use super::ranking::Ranking;
use super::read_memory::RecordPermit;
use super::replies::{classify_call_error, is_layout_mismatch, reply_of_body, reply_of_read};
use super::state::{Coordinator, Inner, time_left};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::replica::{MergeCause, MergeRequest, ReplicaError};
use crate::kv::{Counted, Error, ErrorCode, Outcome, ReadOptions, RepairMode};
use crate::platform::env::{BoxFuture, bugs};
use crate::platform::transport::messages::gc::GcRequest;
use crate::platform::transport::messages::{Read, RefusalCode, ReplyBody, RequestBody, Write};
use crate::protocol::causality::{Object, encode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::quorum::{Explain, GetAction, GetCore, GetFailure, Level, ReadPlan, ReplicaReply, Requirement};
use crate::protocol::types::{Digest, Mono, ObjectId, StoreId};

const BACKGROUND_REPAIR_TIMEOUT: Duration = Duration::from_secs(5);

/// Initial delay before retrying a read that raced with a tombstone GC seal. Doubles on each retry.
const GC_RETRY_DELAY: Duration = Duration::from_millis(2);
/// Timeout for notifying the owners of a sealed GC epoch.
const SEAL_NOTIFY_TIMEOUT: Duration = Duration::from_secs(2);

enum Event {
    Replied(StoreId, ReplicaReply, GcEpochs),
    /// The local replica replied after a load from disk.
    Loaded(ReplicaReply, GcEpochs, RecordPermit),
    Repaired(StoreId, bool),
    /// The replica rejected a read repair because it has sealed a GC epoch since the data was read.
    Sealed(StoreId),
}

/// The GC epoch under which a reply was read, and the epoch that its replica has sealed.
#[derive(Clone, Copy, Debug)]
struct GcEpochs {
    epoch: Epoch,
    sealed: Epoch,
}

/// The neutral value for combining epochs. Used before the first reply and for replies without data.
const NO_EPOCHS: GcEpochs = GcEpochs { epoch: Epoch(u64::MAX), sealed: Epoch::FIRST };

impl GcEpochs {
    fn combine(self, other: Self) -> Self {
        Self { epoch: self.epoch.min(other.epoch), sealed: self.sealed.max(other.sealed) }
    }

    /// Returns whether one reply predates another replica's GC seal, and so may contain a value whose tombstone is
    /// gone.
    const fn spans_seal(self) -> bool {
        self.epoch.0 < self.sealed.0
    }
}

impl Coordinator {
    /// Reads an object, locally or by forwarding to an owner. The result is at least as new as `floor`, which is the
    /// decoded form of the floor token in `options`; the token itself is ignored.
    pub async fn get(
        &self,
        id: &ObjectId,
        options: &ReadOptions,
        floor: Option<&SessionFloor>,
    ) -> Result<CoordinatedRead, Error> {
        let _admitted = self.admit()?;
        let began = self.inner.env.clock.now();
        let deadline = began + options.timeout;
        let permit = self.acquire_permit(&self.inner.reads, options.timeout / 4 * 3).await?;
        let mut floor_attempts = 0;
        loop {
            let located = self.locate(id)?.with_trace(options.trace.map(|trace| trace.id));
            // Reject an invalid consistency level before forwarding: every node would reject it.
            let requirements = self.plan_read(&located, options, floor)?;
            let snapshot = Arc::clone(&located.snapshot);
            let found = if let Err(behind) =
                self.check_generation_known(&located, "floor", floor.map(|floor| floor.generation))
            {
                Err(behind)
            } else if options.sloppy {
                Box::pin(self.read_sloppy(located, requirements, options, began, deadline)).await
            } else if let Err(short) = self.check_read_available(&located, &requirements) {
                Err(short)
            } else if self.is_synced_owner(&located) && !self.should_force_forward(&located) {
                match requirements.floor {
                    None => {
                        self.read_from_owners(located, requirements, HintReplies::default(), options, began, deadline)
                            .await
                    }
                    Some(_) => Box::pin(self.read_with_floor(located, requirements, options, began, deadline)).await,
                }
            } else {
                // Boxed to keep the future small for local reads.
                Box::pin(self.forward_read(&located, options, &requirements, deadline)).await
            };
            let Err(error) = found else { return permit.finish(found) };
            if !self.can_retry_in_new_layout(&snapshot, deadline)
                && !Box::pin(self.wait_for_floor_retry(&error, &mut floor_attempts, deadline)).await
                && !Box::pin(self.wait_for_join_retry(&error, deadline)).await
            {
                return permit.finish(Err(error));
            }
        }
    }

    /// Reads as the coordinating owner.
    pub(super) async fn coordinate_read(
        &self,
        mut located: ObjectRoute,
        options: &ReadOptions,
        floor: Option<&SessionFloor>,
        began: Mono,
        deadline: Mono,
    ) -> Result<CoordinatedRead, Error> {
        loop {
            let (snapshot, id) = (Arc::clone(&located.snapshot), located.id.clone());
            let requirements = self.plan_read(&located, options, floor)?;
            let found = match self.check_read_available(&located, &requirements) {
                Ok(()) => Box::pin(self.read_with_floor(located, requirements, options, began, deadline)).await,
                Err(short) => Err(short),
            };
            match found {
                Err(_) if self.can_retry_in_new_layout(&snapshot, deadline) => {
                    located = self.locate(&id)?.with_trace(options.trace.map(|trace| trace.id))
                }
                found => return found,
            }
        }
    }

    /// Returns whether to retry a failed operation: the layouts have changed since it started, and time remains.
    pub(crate) fn can_retry_in_new_layout(&self, snapshot: &LayoutSnapshot, deadline: Mono) -> bool {
        let can_retry = self.layouts_changed(snapshot) && !time_left(deadline, self.inner.env.clock.now()).is_zero();
        if can_retry {
            self.inner.metrics.layout.retries.inc();
        }
        can_retry
    }

    pub(crate) fn plan_read(
        &self,
        located: &ObjectRoute,
        options: &ReadOptions,
        floor: Option<&SessionFloor>,
    ) -> Result<ReadRequirements, Error> {
        let votes = self.read_requirement(located, options.r)?;
        let repair = match options.repair {
            Some(RepairMode::Off) => RepairMode::Off,
            Some(RepairMode::Sync) if options.sloppy => {
                let detail = "repair=sync cannot be combined with a sloppy read, which cannot guarantee that the owners \
                 store the result; use sloppy=off or repair=async";
                return Err(Error::refused(ErrorCode::BadParameter, detail));
            }
            _ if options.sloppy => RepairMode::Async,
            requested => requested.unwrap_or_else(|| default_repair(&votes)),
        };
        // Read repair is a write, so it counts in every live layout.
        let (hold, floor) = (self.write_requirement(located, options.r)?, self.read_floor(located, floor)?);
        Ok(ReadRequirements { votes, hold, repair, floor })
    }

    /// Fails fast if too few replicas are up to respond or, during a layout change, to accept blocking read repair.
    /// Otherwise the read would wait until its deadline for down owners of the older layout.
    pub(crate) fn check_read_available(
        &self,
        located: &ObjectRoute,
        requirements: &ReadRequirements,
    ) -> Result<(), Error> {
        let up = self.inner.peers.up();
        let ReadRequirements { votes, hold, repair, .. } = requirements;
        let held = (located.route.live.len() > 1 && *repair == RepairMode::Sync).then_some(hold);
        for requirement in std::iter::once(votes).chain(held) {
            if let Err(short) = requirement.feasible(|store| up.is_up(store)) {
                return Err(self.unavailable_error(located, &short));
            }
        }
        Ok(())
    }

    /// Reads from the owners and merges in the hints in `hints`, retrying if the read races with a tombstone GC seal.
    /// Data from hints is only merged: the owners are not guaranteed to store it.
    pub(super) async fn read_from_owners(
        &self,
        located: ObjectRoute,
        requirements: ReadRequirements,
        hints: HintReplies,
        options: &ReadOptions,
        began: Mono,
        deadline: Mono,
    ) -> Result<CoordinatedRead, Error> {
        self.compare_owners(located, requirements, hints, options, began, deadline).await.map(|(found, _)| found)
    }

    /// Like [`Self::read_from_owners`], but also returns whether the replies differed.
    pub(crate) async fn compare_owners(
        &self,
        located: ObjectRoute,
        requirements: ReadRequirements,
        hints: HintReplies,
        options: &ReadOptions,
        began: Mono,
        deadline: Mono,
    ) -> Result<(CoordinatedRead, bool), Error> {
        let located = Arc::new(located);
        let mut beside = (!hints.answered.is_empty()).then(|| (requirements.clone(), hints.clone()));
        let floor = requirements.floor.clone();
        let (mut requirements, mut kept, mut pause) = (requirements, hints, GC_RETRY_DELAY);
        loop {
            let sealed = match self.read_once(&located, requirements, kept, options, began, deadline).await? {
                Ok(found) => return Ok(found),
                Err(sealed) => sealed,
            };
            let clock = &self.inner.env.clock;
            if pause > GC_RETRY_DELAY {
                // A second mismatch suggests that an owner was rolled back to before the seal.
                self.announce_sealed_epoch(&located, sealed);
            }
            clock.sleep(pause.min(time_left(deadline, clock.now()))).await;
            pause *= 2;
            if time_left(deadline, clock.now()).is_zero() {
                let detail = "the read timed out because the replicas kept responding from different tombstone GC epochs; \
                 retry the request";
                return Err(Error::new(ErrorCode::ReadTimeout, Outcome::Unknown, detail));
            }
            // Query all replicas again. Sealing required every owner's mark, so none should still be in the older
            // epoch.
            (requirements, kept) = match &mut beside {
                None => (
                    ReadRequirements { floor: floor.clone(), ..self.plan_read(&located, options, None)? },
                    HintReplies::default(),
                ),
                Some((requirements, kept)) => {
                    kept.discard_before(sealed, &located.rules);
                    (requirements.clone(), kept.clone())
                }
            };
        }
    }

    /// Sends a sealed GC epoch to the other owners, so that an owner that has lost its mark detects the rollback.
    fn announce_sealed_epoch(&self, located: &Arc<ObjectRoute>, sealed: Epoch) {
        let (this, located) = (self.clone(), Arc::clone(located));
        self.inner.env.tasks.spawn(async move {
            let body = RequestBody::Collect(GcRequest::status_query(located.place.partition.0, sealed));
            let version = located.snapshot.newest().version();
            let others = located.route.stores.iter().filter(|store| **store != this.inner.me);
            join_all(others.map(|store| this.inner.peers.call(*store, body.clone(), version, SEAL_NOTIFY_TIMEOUT)))
                .await;
        });
    }

    /// Makes one read attempt. Returns `Ok(Err(sealed))` if a reply predates another replica's GC seal, which
    /// invalidates the attempt.
    async fn read_once(
        &self,
        located: &Arc<ObjectRoute>,
        requirements: ReadRequirements,
        hints: HintReplies,
        options: &ReadOptions,
        began: Mono,
        deadline: Mono,
    ) -> Result<Result<(CoordinatedRead, bool), Epoch>, Error> {
        let ranking = Ranking::new(self, located, &requirements.hold);
        let (candidates, own) = (ranking.stores().collect(), ranking.local());
        let ReadRequirements { votes, hold, repair, floor } = requirements;
        // Register the open quorum before any replica responds. Only blocking read repair promises that replicas store
        // the result, so only it must delay replica recovery.
        let counting = (repair == RepairMode::Sync)
            .then(|| self.inner.layout_manager.in_flight().begin_quorum(located.place.partition));
        let core_hold = hold.clone();
        let plan = ReadPlan {
            hold,
            votes,
            candidates,
            beside: hints.object,
            own,
            rules: located.rules,
            repair,
            floor,
            digest: Object::digest,
        };
        let (recorder, explain_from) = self.recorder(options.explain, began);
        let core = GetCore::new(plan, recorder);
        let mut run = ReadAttempt {
            coordinator: self.clone(),
            located: Arc::clone(located),
            hold: core_hold,
            core,
            pending: Pending::new(),
            deadline,
            explain: options.explain,
            explain_from,
            // A hint stored on an owner does not count as that owner's response.
            fallback_replies: hints
                .each
                .into_iter()
                .filter(|(store, ..)| !located.route.stores.contains(store))
                .collect(),
            answer: None,
            divergent: false,
            epochs: GcEpochs { epoch: hints.epoch, ..NO_EPOCHS },
            invalidated: false,
            memory: RecordPermit::default(),
        };
        run.run_until_answered(&ranking, options.hedge.then_some(options.r)).await;
        drop((counting, std::mem::take(&mut run.memory)));
        let answer = match run.answer.take() {
            None => Ok(Err(run.epochs.sealed)),
            Some(answer) => answer.map(|found| Ok((found, run.divergent))),
        };
        if !matches!(answer, Ok(Err(_))) && !run.pending.is_empty() {
            // Read repairs and late replies are handled in the background.
            self.inner.env.tasks.spawn(async move { run.finish_repairs().await });
        }
        answer
    }
}

/// Chooses blocking read repair if any two read quorums overlap (I-MONO), and background repair otherwise.
fn default_repair(votes: &Requirement) -> RepairMode {
    let overlaps = votes.groups().iter().all(|group| 2 * group.need > group.members.len());
    if overlaps { RepairMode::Sync } else { RepairMode::Async }
}

struct ReadAttempt {
    coordinator: Coordinator,
    located: Arc<ObjectRoute>,
    /// The replicas that must store the result before it is returned, under blocking read repair.
    hold: Requirement,
    core: GetCore,
    pending: Pending<Event>,
    deadline: Mono,
    explain: bool,
    /// The time from which the response includes an explain trace.
    explain_from: Option<Mono>,
    /// Replies from fallbacks that may count in place of owners.
    fallback_replies: Vec<(StoreId, ReplicaReply, Epoch)>,
    answer: Option<Result<CoordinatedRead, Error>>,
    /// Whether the replies behind the answer differed.
    divergent: bool,
    /// The combined GC epochs of the replies received.
    epochs: GcEpochs,
    /// Whether a GC seal has invalidated this attempt.
    invalidated: bool,
    /// The reservation for the local record, held until the read has a result or, if it arrives later, ends.
    memory: RecordPermit,
}

impl ReadAttempt {
    fn now(&self) -> Mono {
        self.coordinator.inner.env.clock.now()
    }

    /// Returns whether a GC epoch was sealed between two replies, or before a read repair arrived.
    const fn must_restart(&self) -> bool {
        self.invalidated || self.epochs.spans_seal()
    }

    /// Marks the local partition for recovery if its GC epoch is older than one that another owner has sealed.
    fn recover_if_rolled_back(&self, sealed: Epoch) {
        let (inner, partition) = (&self.coordinator.inner, self.located.place.partition);
        let owns = self.located.route.live.len() == 1 && self.located.route.stores.contains(&inner.me);
        if owns && inner.replica.missed_sealed_epoch(partition, sealed) {
            let replica = inner.replica.clone();
            inner.env.tasks.spawn(async move {
                // If the storage thread is busy, the next read detects the rollback again.
                let _ = replica.flag_rollback(partition).await;
            });
        }
    }

    /// Runs until the read has a result or must restart. `hedged` is the read's level if hedging is enabled.
    async fn run_until_answered(&mut self, ranking: &Ranking, hedged: Option<Level>) {
        let now = self.now();
        let actions = self.core.start(now);
        self.perform(now, actions);
        if self.answer.is_some() || self.must_restart() {
            return;
        }
        let clock = Arc::clone(&self.coordinator.inner.env.clock);
        let whole = time_left(self.deadline, now);
        // One timer serves first the hedge and then the deadline.
        let inner = &self.coordinator.inner;
        hedged.inspect(|_| inner.hedges.lock().deposit());
        let hedge =
            hedged.filter(|level| *level != Level::All).map(|_| ranking.hedge_delay(&inner.peers, &self.hold, whole));
        let mut hedge = hedge.filter(|after| *after < whole);
        let mut timer = clock.sleep(hedge.unwrap_or(whole));
        while self.answer.is_none() && !self.must_restart() {
            let event = tokio::select! {
                biased;
                event = self.pending.next(), if !self.pending.is_empty() => {
                    let Some(event) = event else { continue };
                    Some(event)
                }
                () = &mut timer => None,
            };
            let now = self.now();
            let actions = match event {
                // The caller retries in the new layouts, instead of waiting for the remaining replicas of the old ones.
                Some(Event::Replied(_, ReplicaReply::NoVote(_), _))
                    if self.coordinator.layouts_changed(&self.located.snapshot) =>
                {
                    self.core.on_deadline(now)
                }
                Some(event) => self.handle_event(now, event),
                None if hedge.take().is_some() => {
                    timer = clock.sleep(time_left(self.deadline, now));
                    self.hedge(now)
                }
                None => self.core.on_deadline(now),
            };
            self.perform(now, actions);
        }
    }

    fn hedge(&mut self, now: Mono) -> Vec<GetAction> {
        let inner = &self.coordinator.inner;
        if !inner.hedges.lock().spend() {
            return Vec::new();
        }
        let actions = self.core.on_hedge(now);
        if !actions.is_empty() {
            self.coordinator.inner.metrics.quorum.hedges.inc();
        }
        actions
    }

    async fn finish_repairs(mut self) {
        let clock = Arc::clone(&self.coordinator.inner.env.clock);
        let mut enough = clock.sleep(BACKGROUND_REPAIR_TIMEOUT);
        loop {
            let event = tokio::select! {
                biased;
                event = self.pending.next() => event,
                () = &mut enough => None,
            };
            let Some(event) = event else { return };
            let now = self.now();
            let actions = self.handle_event(now, event);
            self.perform(now, actions);
        }
    }

    fn handle_event(&mut self, now: Mono, event: Event) -> Vec<GetAction> {
        match event {
            Event::Replied(from, reply, under) => {
                let all =
                    if matches!(reply, ReplicaReply::NoVote(_)) { self.epochs } else { self.epochs.combine(under) };
                if all.spans_seal() && !self.coordinator.inner.env.buggify.breaks(bugs::READ_SPANS_SEAL) {
                    self.recover_if_rolled_back(all.sealed);
                    // Before the response, this invalidates the attempt. After it, a later read repairs stale replicas.
                    if self.answer.is_none() {
                        self.epochs = all;
                    }
                    return Vec::new();
                }
                self.epochs = all;
                self.core.on_reply(now, from, reply)
            }
            Event::Loaded(reply, under, memory) => {
                self.memory = memory;
                self.handle_event(now, Event::Replied(self.coordinator.inner.me, reply, under))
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
                GetAction::Ask { to, have } => {
                    if let Some((_, reply, _)) = self.fallback_replies.iter().find(|(store, ..)| *store == to) {
                        let actions = self.handle_event(now, Event::Replied(to, reply.clone(), NO_EPOCHS));
                        self.perform(now, actions);
                        continue;
                    }
                    // An undecodable record is read again below and quarantined.
                    if let Some((found, under)) = self.try_read_local(to)
                        && let Some(memory) = self.coordinator.inner.read_memory.try_keep(&found)
                        && let whole = found.is_ok()
                        && let reply = reply_of_read(found)
                        && !(whole && matches!(reply, ReplicaReply::NoVote(_)))
                    {
                        self.memory = memory;
                        // Reading the clock has a cost, so do it only for explain.
                        let now = if self.explain { self.now() } else { now };
                        let actions = self.handle_event(now, Event::Replied(to, reply, under));
                        self.perform(now, actions);
                        continue;
                    }
                    let call = self.query_replica(now, to, have);
                    self.pending.push(call);
                }
                // Fallbacks store only hints and are not read-repaired.
                GetAction::Repair { to, .. } if self.fallback_replies.iter().any(|(store, ..)| *store == to) => {}
                GetAction::Repair { to, object, awaited } => {
                    self.coordinator.inner.metrics.quorum.read_repairs.inc();
                    let repaired = self.repair(to, &object, awaited);
                    self.pending.push(repaired);
                }
                GetAction::Answer(found) => {
                    self.record_floor_metric(true);
                    self.divergent = found.divergent;
                    if found.divergent {
                        self.coordinator.inner.metrics.quorum.divergent_reads.inc();
                    }
                    let explain = self.explain(now);
                    let digest = found.object.as_ref().and_then(|object| self.core.digest_of(object));
                    let (epoch, generation) = (self.epochs.epoch, self.located.generation);
                    let found = CoordinatedRead {
                        object: found.object,
                        digest,
                        epoch,
                        generation,
                        counted: found.counted,
                        explain,
                    };
                    self.set_result(Ok(found));
                }
                GetAction::Fail { why, counted } => {
                    if why == GetFailure::SessionUnmet {
                        self.record_floor_metric(false);
                    }
                    let mut error = self.error(why, counted);
                    error.explain = self.explain(now).map(Box::new);
                    self.set_result(Err(error));
                }
            }
        }
    }

    fn set_result(&mut self, result: Result<CoordinatedRead, Error>) {
        self.answer = Some(result);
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
        let recorder = self.core.recorder().filter(|_| self.explain_from.is_some_and(|from| from <= now))?;
        Some(recorder.explain(|store| self.located.describe(store)))
    }

    /// Reads the local copy if `to` is this node and the read would not block.
    fn try_read_local(&self, to: StoreId) -> Option<(Result<Option<Bytes>, ReplicaError>, GcEpochs)> {
        let inner = &self.coordinator.inner;
        if to != inner.me {
            return None;
        }
        if let Err(error) = self.coordinator.validate_local_read(&self.located) {
            return Some((Err(error), NO_EPOCHS));
        }
        let (place, replica) = (&self.located.place, &inner.replica);
        // Order matters: take the epoch before reading the record, and the sealed epoch after.
        let epoch = replica.epoch(place.partition);
        let found = replica.read_cached(place)?;
        Some((found, GcEpochs { epoch, sealed: replica.sealed(place.partition) }))
    }

    fn query_replica(&self, now: Mono, to: StoreId, have: Option<Digest>) -> BoxFuture<'static, Event> {
        let inner = &self.coordinator.inner;
        if to == inner.me {
            let (replica, place) = (inner.replica.clone(), self.located.place.clone());
            let validation = self.coordinator.validate_local_read(&self.located);
            let memory = inner.read_memory.clone();
            return Box::pin(async move {
                let epoch = replica.epoch(place.partition);
                let (found, memory) = match validation {
                    Ok(()) => memory.load(|| replica.read_after_miss(place.clone())).await,
                    Err(error) => (Err(error), RecordPermit::default()),
                };
                let under = GcEpochs { epoch, sealed: replica.sealed(place.partition) };
                let whole = found.is_ok();
                let reply = reply_of_read(found);
                if whole && matches!(reply, ReplicaReply::NoVote(_)) {
                    replica.quarantine_key(place).await;
                }
                Event::Loaded(reply, under, memory)
            });
        }
        let have = have.map(|digest| Bytes::copy_from_slice(&digest.0));
        let read = Read { target: self.located.target(), have, to_mend: false };
        let budget = time_left(self.deadline, now);
        // When searching for a session floor, leave time to retry: an unreachable owner may come back.
        let budget = if self.core.is_widened() { budget / 2 } else { budget };
        let call = inner.peers.traced(self.located.trace).call(
            to,
            RequestBody::Read(read),
            self.located.snapshot.read_version(),
            budget,
        );
        let coordinator = self.coordinator.clone();
        Box::pin(async move {
            let mut under = NO_EPOCHS;
            let reply = match call.await {
                Ok(reply) => {
                    if let Some(ReplyBody::Copy(copy)) = &reply.tell {
                        under = GcEpochs { epoch: Epoch(copy.epoch), sealed: Epoch(copy.sealed) };
                    }
                    if let Some(ReplyBody::Refused(refused)) = &reply.tell
                        && is_layout_mismatch(refused.why())
                    {
                        coordinator.sync_layouts_with(to).await;
                    }
                    reply_of_body(reply.tell)
                }
                Err(error) => ReplicaReply::NoVote(classify_call_error(&error)),
            };
            Event::Replied(to, reply, under)
        })
    }

    fn repair(&self, to: StoreId, object: &Arc<Object>, awaited: bool) -> BoxFuture<'static, Event> {
        let inner = &self.coordinator.inner;
        let record = encode_object(object);
        if to == inner.me {
            let (coordinator, located) = (self.coordinator.clone(), Arc::clone(&self.located));
            let (counts, epoch) = (self.hold.layouts_of(to), self.epochs.epoch);
            return Box::pin(async move {
                let Inner { layout_manager, replica, .. } = &*coordinator.inner;
                // Register as in flight before reading the layouts; see `InFlightOps`.
                let _guard = layout_manager.in_flight().take();
                let (Some(layouts), Some(snapshot)) =
                    (coordinator.validate_local_write(&located), layout_manager.snapshot())
                else {
                    return Event::Repaired(to, false);
                };
                let counted = counts.iter().all(|layout| layouts.contains(layout));
                let settings = snapshot.newest().settings(&located.id.bucket);
                if settings.generation != located.generation {
                    // Reads do not delay layout changes, so the bucket was emptied after the read. There is nothing to
                    // repair, and the already deleted data would look like a local rollback.
                    return Event::Repaired(to, counted);
                }
                let request = MergeRequest {
                    place: located.place.clone(),
                    record,
                    rules: located.rules,
                    class: snapshot.newest().class_of(settings),
                    flush: false,
                    cause: MergeCause::Repair,
                    epoch,
                };
                match replica.merge(request).await {
                    Err(ReplicaError::TooOld(_)) => Event::Sealed(to),
                    merged => Event::Repaired(to, merged.is_ok() && counted),
                }
            });
        }
        let epoch = self.epochs.epoch.0;
        let write = Write { target: self.located.target(), record, epoch, flush: false, repair: true };
        let budget = if awaited { time_left(self.deadline, self.now()) } else { BACKGROUND_REPAIR_TIMEOUT };
        let (version, older) = (self.located.version(), self.located.older_versions());
        let call =
            inner.peers.traced(self.located.trace).call_in(to, RequestBody::Write(write), version, older, budget);
        let (coordinator, counts) = (self.coordinator.clone(), self.hold.layouts_of(to));
        Box::pin(async move {
            let ok = match call.await.map(|reply| reply.tell) {
                // The repair counts only if the replica accepted it in every required layout.
                Ok(Some(ReplyBody::Written(written))) => {
                    let counted = counts.iter().all(|layout| written.layouts.contains(layout));
                    if awaited && !counted {
                        // The replica has retired a layout. Once this node has too, it can retry the read.
                        coordinator.sync_layouts_with(to).await;
                    }
                    counted
                }
                Ok(Some(ReplyBody::Refused(refused))) if is_layout_mismatch(refused.why()) => {
                    coordinator.sync_layouts_with(to).await;
                    false
                }
                Ok(Some(ReplyBody::Refused(refused))) if refused.why() == RefusalCode::Sealed => {
                    return Event::Sealed(to);
                }
                _ => false,
            };
            Event::Repaired(to, ok)
        })
    }

    fn error(&self, reason: GetFailure, counted: Counted) -> Error {
        let Counted { answered, needed, n, layout, .. } = counted;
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
        let mut error = Error::new(code, Outcome::Unknown, detail);
        (error.required, error.answered, error.n, error.layout) = (Some(needed), Some(answered), Some(n), Some(layout));
        self.located.report_replicas(&mut error, &self.coordinator.inner.region, self.core.states());
        if code == ErrorCode::ReplicasFailed { self.coordinator.with_retry_after(error) } else { error }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::quorum::{OwnersIn, RegionOwners, requirement};

    fn store(number: u128) -> StoreId {
        StoreId::from_bits(number)
    }

    #[test]
    fn global_and_regional_quorum_reads_default_to_blocking_repair() {
        let region = |region: &str, from: u128| {
            let owners = (from..from + 3).map(store).collect();
            RegionOwners { region: region.into(), n: 3, owners }
        };
        let live = [OwnersIn { layout: 1, regions: vec![region("eu", 1), region("us", 4)] }];
        let repair = |level| default_repair(&requirement(level, &live, "eu").unwrap());
        for level in [Level::Quorum, Level::LocalQuorum, Level::EachQuorum, Level::All, Level::Count(4)] {
            assert_eq!(repair(level), RepairMode::Sync, "{level}");
        }
        for level in [Level::One, Level::LocalOne, Level::Three] {
            assert_eq!(repair(level), RepairMode::Async, "{level}");
        }
    }
}
