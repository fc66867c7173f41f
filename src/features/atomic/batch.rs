//! Runs rounds until a batch of operations is chosen: prepare, unless this node still holds the ballot, then accept.

use std::sync::Arc;
use std::time::Duration;

use super::Proposer;
use super::queue::{Progress, Queued};
use super::votes::{Candidate, VoteCollector, VoteError};
use super::{AtomicResult, PageLoader, lock_waits};
use crate::datatypes::atomic::{Applied, Attempts, Moment, Register, Rejection, Version};
use crate::dynamo::cluster::InFlightGuard;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::time_left;
use crate::dynamo::coordinator::write_memory::WriteMemory;
use crate::dynamo::replica::{KeyMemory, LocalRead, LoggedRequest, Phase, ReplicaError, RequestLog};
use crate::kv::{Counted, Error, ErrorCode, Outcome};
use crate::platform::env::Bug;
use crate::platform::env::compute::compute;
use crate::protocol::causality::clock_verdict::ClusterTime;
use crate::protocol::causality::{self, Dot, Object, Payload, Supersedes, VersionVector, decode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::pacing::Backoff;
use crate::protocol::quorum::{Explain, Level, Requirement};
use crate::protocol::ring::Layout;
use crate::protocol::ring::restored::is_restored;
use crate::protocol::types::{Mono, ObjectId, Stamp};

/// Random delay between rounds, which lets one of two rival proposers finish.
const BACKOFF: Backoff = Backoff { base: Duration::from_millis(2), cap: Duration::from_millis(100) };

/// Least time after which a round with a distant deadline gives up on its votes, in case a request was lost.
const VOTE_TIME: Duration = Duration::from_secs(2);

/// Time for which a batch loads pages. The commands that still lack one then run as transactions.
const PAGE_LOAD_TIME: Duration = Duration::from_millis(250);

/// The reason that a round ended without a result.
enum RoundError {
    /// Another round may succeed. The error is returned if there is no time for one.
    Retry(Error),
    Fatal(Error),
}

impl From<Error> for RoundError {
    fn from(error: Error) -> Self {
        Self::Fatal(error)
    }
}

/// The results of a batch, with the votes that chose them.
struct Chosen {
    results: Vec<Applied>,
    counted: Counted,
    explain: Option<Explain>,
}

/// The state on which this node may propose, and its own promise or proposal that entitles it to.
struct Adopted {
    object: Object,
    basis: Dot,
    ballot: Stamp,
}

impl Adopted {
    fn of(object: Object) -> Option<Self> {
        let highest = object.highest()?;
        Some(Self { basis: highest.dot, ballot: highest.rank()?.ballot, object })
    }
}

pub(super) struct Batch<'a> {
    proposer: &'a Proposer,
    id: &'a ObjectId,
    operations: Vec<Queued>,
    /// Whether the operations are claimed, after which the batch is fixed.
    is_claimed: bool,
    has_prepared: bool,
    /// Held while this node proposes for a key that the running layout change takes from it.
    departure: Option<InFlightGuard>,
    attempts: Attempts,
    /// The IDs of the requests that the current proposal applies. Empty during a prepare.
    requests: Vec<u64>,
    /// The timestamp that this node's ballot must not be below.
    min_ballot: Stamp,
    level: Level,
    began: Mono,
    deadline: Mono,
}

impl<'a> Batch<'a> {
    pub(super) fn new(proposer: &'a Proposer, id: &'a ObjectId, operations: Vec<Queued>) -> Self {
        Self {
            proposer,
            id,
            is_claimed: false,
            has_prepared: false,
            departure: None,
            attempts: Attempts::new(proposer.inner.me.bits() as u64),
            requests: Vec::new(),
            min_ballot: operations.iter().map(|queued| queued.min_ballot).max().unwrap_or_default(),
            level: operations.first().map_or(Level::Quorum, |queued| queued.plan.level),
            began: proposer.inner.env.clock.now(),
            deadline: operations.iter().map(|queued| queued.deadline).max().unwrap_or_default(),
            operations,
        }
    }

    /// Runs rounds, and replies to every operation.
    pub(super) async fn run(mut self) {
        let env = &self.proposer.inner.env;
        let mut retries = 0;
        let mut while_in_doubt = None;
        let error = loop {
            let guard = self.proposer.inner.layout_manager.in_flight().take();
            let error = match self.round().await {
                Ok(chosen) => return self.reply(chosen, retries > 0),
                // Only a majority can tell whether an earlier round has applied the batch.
                Err(RoundError::Fatal(error))
                    if error.code == ErrorCode::QuorumUnavailable && self.attempts.may_have_applied() =>
                {
                    error
                }
                Err(RoundError::Fatal(error)) => break error,
                Err(RoundError::Retry(error)) => error,
            };

            // Only an owner can learn the outcome, so no layout change may take the key away between two rounds.
            if self.attempts.may_have_applied() && !env.buggify.injects(Bug::LayoutChangesBetweenRounds) {
                while_in_doubt.get_or_insert(guard);
            } else {
                drop(guard);
            }

            let delay = env.backoff(BACKOFF, retries);
            if time_left(self.deadline, env.clock.now()) <= delay {
                break error;
            }
            self.proposer.inner.metrics.atomic.retries.inc();
            env.clock.sleep(delay).await;
            retries += 1;
        };

        let error = if self.attempts.may_have_applied() && !env.buggify.injects(Bug::DefeatMeansNotApplied) {
            let detail = format!("the write may have been applied; read the key to check (cause: {})", error.detail);
            Error { code: ErrorCode::WriteTimeout, outcome: Outcome::Unknown, detail, ..error }
        } else {
            error
        };
        // A caller that has timed out no longer listens.
        self.operations.drain(..).for_each(|queued| drop(queued.reply.send(Progress::Done(Err(error.clone())))));
        if error.code == ErrorCode::DiskFull && self.has_prepared {
            // GC keeps a key with a promise, so full replicas could never free it. This round proposes the unchanged state.
            let _may_fail = self.round().await;
        }
    }

    fn reply(self, Chosen { results, counted, explain }: Chosen, was_contended: bool) {
        self.proposer.inner.metrics.atomic.operations.inc_by(results.len() as u64);
        for (queued, applied) in self.operations.into_iter().zip(results) {
            let result = AtomicResult { was_contended, ..AtomicResult::new(applied, counted, explain.clone()) };
            lock_waits::reply(self.proposer, self.id, queued, result);
        }
    }

    async fn round(&mut self) -> Result<Chosen, RoundError> {
        let proposer = self.proposer;
        let in_flight = self.proposer.inner.layout_manager.in_flight();

        // Register as in flight before reading the layouts; see `InFlightOps`.
        let guard = in_flight.take();
        let trace = self.operations.iter().find_map(|queued| queued.plan.trace);
        let located = Arc::new(proposer.locate_register(self.id, trace)?);
        if !proposer.coordinator().is_synced_owner(&located) {
            return Err(proposer.coordinator().client_error(&ReplicaError::Syncing).into());
        }
        if !self.attempts.may_have_applied() {
            self.departure = self.delay_departure(&located)?;
        }
        let requirement = proposer.votes_needed(&located, self.level)?;
        let _counting = in_flight.begin_quorum(located.place.partition);

        let memory = WriteMemory::of(proposer.coordinator());
        let (local, _memory) = match memory.try_load(&located.place) {
            Some(loaded) => loaded,
            None => self.before_deadline(Box::pin(memory.load(&located.place))).await?,
        };
        let adopted = match self.resume_ballot(&located, local)? {
            Some(adopted) => adopted,
            None => {
                Box::pin(self.check_room_for_new_key(&located, &requirement)).await?;
                self.prepare(&located, &requirement).await?
            }
        };

        let time = proposer.inner.peers.clock().settled(time_left(self.deadline, proposer.inner.env.clock.now())).await;
        self.operations.iter().try_for_each(|queued| proposer.check_not_stale(&queued.plan))?;
        let attempt = proposer.inner.env.entropy.u64();
        let gc_epoch = proposer.inner.replica.gc().epoch(located.place.partition);
        // The epoch of a later layout would give this bucket generation the versions of the next one.
        if gc_epoch.layout() != located.version() {
            return Err(RoundError::Retry(proposer.coordinator().client_error(&ReplicaError::Syncing)));
        }

        let (proposal, results) =
            self.execute(&located, &adopted.object, adopted.ballot, attempt, gc_epoch, time).await?;

        // A request that was blocked or refused may still be sent again.
        let is_final = |applied: &Applied| applied.blocker().is_none() && applied.output != Err(Rejection::RetryTooOld);
        let executed = self.operations.iter().zip(&results).filter(|(_, applied)| is_final(applied));
        self.requests = executed.filter_map(|(queued, _)| queued.plan.client_request()).collect();

        let sent = self.store_proposal(&located, &requirement, &adopted, proposal, gc_epoch).await;
        let (mut votes, _) = sent.inspect_err(|_| self.attempts.withdraw(attempt))?;
        proposer.inner.metrics.atomic.proposals.inc();

        let outcome = self.collect(&located, &mut votes).await;
        let chosen = Chosen { results, counted: votes.counted(), explain: votes.explain() };
        votes.finish_in_background(guard);
        outcome.map(|()| chosen)
    }

    /// Keeps a layout change that has already begun from taking the key away, since only an owner can learn the outcome.
    /// Once reads have switched, that is too late, and the new owners can propose instead.
    fn delay_departure(&self, located: &ObjectRoute) -> Result<Option<InFlightGuard>, RoundError> {
        let inner = &self.proposer.inner;
        if located.route.is_owner_in(located.version(), inner.me)
            || inner.env.buggify.injects(Bug::ChangeCompletesBetweenRounds)
        {
            return Ok(None);
        }

        let guard = inner.layout_manager.in_flight().keep_layout_live(located.snapshot.read_version());
        let error = || inner.coordinator.client_error(&ReplicaError::Syncing);
        if inner.coordinator.layouts_changed(&located.snapshot) {
            return Err(RoundError::Retry(error()));
        }
        if located.route.reads_from(inner.me) { Ok(Some(guard)) } else { Err(error().into()) }
    }

    /// Returns the local state if its highest sibling is a proposal by this node's current actor. That actor has
    /// forgotten none of its proposals (I-MINT), so it can continue under the same ballot.
    fn resume_ballot(&self, located: &ObjectRoute, record: LocalRead) -> Result<Option<Adopted>, Error> {
        let replica = &self.proposer.inner.replica;
        // The storage thread quarantines an undecodable record when it adds the promise.
        let object = record.map_err(|error| self.proposer.coordinator().client_error(&error))?.map(decode_object);
        let Some(adopted) = object.and_then(Result::ok).and_then(Adopted::of) else { return Ok(None) };
        let is_held = adopted.basis.actor == replica.identity().actor_id(located.place.partition)
            && adopted.object.highest().is_some_and(|highest| !highest.is_promise())
            && adopted.ballot >= self.min_ballot;
        Ok(is_held.then_some(adopted))
    }

    /// Refuses a batch that would create a key on full replicas, before its promise takes more of their space.
    async fn check_room_for_new_key(
        &mut self,
        located: &ObjectRoute,
        requirement: &Requirement,
    ) -> Result<(), RoundError> {
        let proposer = self.proposer;
        let inner = &proposer.inner;
        let Err(short) = requirement.feasible(|store| proposer.coordinator().accepts_write(store, true)) else {
            return Ok(());
        };
        if self.attempts.may_have_applied() || !matches!(inner.replica.read_cached(&located.place), Some(Ok(None))) {
            return Ok(());
        }
        let time = inner.peers.clock().settled(time_left(self.deadline, inner.env.clock.now())).await;
        let attempt = inner.env.entropy.u64();
        let gc_epoch = inner.replica.gc().epoch(located.place.partition);
        let absent = Object::new();
        let (proposal, _) = self.execute(located, &absent, self.min_ballot, attempt, gc_epoch, time).await?;
        self.attempts.withdraw(attempt);
        if proposal.value.is_some() && !absent.admits_on_full_disk(&proposal) {
            return Err(proposer.coordinator().disk_full_error(located, &short).into());
        }
        Ok(())
    }

    /// Gets a promise voted for, and adopts the highest proposal among the voters.
    async fn prepare(&mut self, located: &Arc<ObjectRoute>, requirement: &Requirement) -> Result<Adopted, RoundError> {
        self.proposer.inner.metrics.atomic.prepares.inc();
        self.has_prepared = true;
        self.requests.clear();
        let phase = Phase::Prepare(self.min_ballot);
        let (mut votes, mut object) =
            self.add_sibling(located, requirement, Payload::promise(), VersionVector::new(), phase).await?;
        self.collect(located, &mut votes).await?;
        if !self.proposer.inner.env.buggify.injects(Bug::PrepareIgnoresReplies) {
            for reported in &votes.reported {
                object.merge(reported, &located.rules);
            }
        }
        Adopted::of(object).ok_or_else(preempted)
    }

    /// Returns the proposal that applies the batch to the adopted state, and the operations' results.
    async fn execute(
        &mut self,
        located: &ObjectRoute,
        adopted: &Object,
        ballot: Stamp,
        attempt: u64,
        gc_epoch: Epoch,
        time: ClusterTime,
    ) -> Result<(Payload, Vec<Applied>), RoundError> {
        let inner = &self.proposer.inner;
        if !std::mem::replace(&mut self.is_claimed, true) {
            // After a pause, this task can run before the timers of the callers.
            let now = inner.env.clock.now();
            for late in self.operations.extract_if(.., |queued| queued.deadline <= now || !queued.claim()) {
                let _ = late
                    .reply
                    .send(Progress::Done(Err(self.proposer.coordinator().client_error(&ReplicaError::TooLate))));
            }

            // Later, the log also has this batch's own proposals.
            for Queued { plan, .. } in &mut self.operations {
                let Some(id) = plan.client_request() else { continue };
                let request = LoggedRequest::at(id, KeyMemory::History, &located.place);
                let claimed = &mut plan.operation.first_attempt;
                *claimed = RequestLog::of(&inner.replica).first_attempt(request, *claimed);
            }
        }

        for first in self.operations.iter_mut().filter_map(|queued| queued.plan.operation.first_attempt.as_mut()) {
            *first = inner.replica.health().disk_space().pressure().backdate(*first);
        }
        let moment = Moment {
            now: time.estimate(),
            is_time_known: time.known().is_some(),
            gc_epoch: if inner.env.buggify.injects(Bug::VersionOmitsEpoch) { 0 } else { gc_epoch.0 },
            version_floor: self.version_floor(located.snapshot.newest(), ballot),
            idempotency_window: inner.coordinator.idempotency_window(),
            keeps_expired: self.id.bucket.parent().is_some(),
        };
        if inner.env.buggify.injects(Bug::RetryIgnoresHistory) {
            self.attempts = Attempts::new(inner.me.bits() as u64);
        }

        let operations = self.operations.iter().map(|queued| (&queued.plan.operation, queued.route_hash));
        let mut loader = PageLoader::new(self.proposer);
        let now = inner.env.clock.now();
        let load_until = now + PAGE_LOAD_TIME.min(time_left(self.deadline, now) / 2);
        let executed = loop {
            let state = Register::of(adopted).map_err(|why| Error::refused(ErrorCode::Internal, why.to_string()))?;
            let is_heavy = operations.clone().any(|(operation, _)| operation.is_heavy(state.entry.as_ref()));
            let uses_expiry = || state.clone().uses_expiry(operations.clone(), moment, &loader.pages);
            if !moment.is_time_known && compute(is_heavy, uses_expiry).await {
                return Err(Error::unconfirmed_clock().into());
            }
            let executed =
                compute(is_heavy, || self.attempts.next(state, operations.clone(), attempt, moment, &loader.pages))
                    .await;
            let may_load = loader.pages.is_incomplete() && inner.env.clock.now() < load_until;
            if !may_load || !loader.load(&self.id.bucket, load_until).await.is_ok_and(|outdated| outdated.is_empty()) {
                break executed;
            }
            self.attempts.withdraw(attempt);
        };

        match executed {
            Some((state, results)) => Ok((state.into_proposal(ballot), results)),
            None => {
                let detail = "the key's history no longer shows whether other proposers adopted the write";
                Err(Error::refused(ErrorCode::WriteTimeout, detail).into())
            }
        }
    }

    /// Returns the bound that keeps new versions above those of the cluster that this one's data is from.
    fn version_floor(&self, layout: &Layout, ballot: Stamp) -> u64 {
        if layout.restored_at().is_none() && !is_restored(layout.cluster()) {
            return 0;
        }
        let generation = layout.settings(&self.id.bucket).generation_count();
        let drift = self.proposer.inner.replica.max_clock_drift();
        Version::floor_after_restore(ballot, generation, drift, layout.restored_at().unwrap_or_default())
    }

    /// Stores the proposal locally. After an error, it is neither stored nor sent.
    async fn store_proposal(
        &mut self,
        located: &Arc<ObjectRoute>,
        requirement: &Requirement,
        adopted: &Adopted,
        proposal: Payload,
        gc_epoch: Epoch,
    ) -> Result<(VoteCollector, Object), RoundError> {
        if proposal.value.is_some()
            && !adopted.object.admits_on_full_disk(&proposal)
            && let Err(short) = requirement.feasible(|store| self.proposer.coordinator().accepts_write(store, true))
        {
            return Err(self.proposer.coordinator().disk_full_error(located, &short).into());
        }
        let context = adopted.object.context().clone();
        self.add_sibling(located, requirement, proposal, context, Phase::Accept { basis: adopted.basis, gc_epoch })
            .await
    }

    /// Adds a sibling to the local replica. Returns a vote collector that awaits its commit, and the resulting object.
    async fn add_sibling(
        &mut self,
        located: &Arc<ObjectRoute>,
        requirement: &Requirement,
        payload: Payload,
        context: VersionVector,
        phase: Phase,
    ) -> Result<(VoteCollector, Object), RoundError> {
        let flush = self.operations.iter().any(|queued| queued.plan.durable > 0);
        let change = causality::Write { payload, supersedes: Supersedes::Covered(context), request: None };
        let request = located.local_write(change, self.deadline, flush);

        // This has no timeout, so that the outcome is known. The callers of the operations have their own.
        let added = self.proposer.inner.replica.add_to_register(request, phase).await;
        let (write, commit) =
            added.map_err(|error| self.proposer.coordinator().client_error(&error))?.ok_or_else(preempted)?;

        let explain = self.operations.iter().any(|queued| queued.plan.explain);
        let (recorder, _) = self.proposer.coordinator().recorder(explain, self.began);
        let inner = &self.proposer.inner;
        let is_locked = write.object.is_locked();
        inner.seen_locks.record(self.id, is_locked, || inner.env.clock.now());
        let is_bundled = self.operations.iter().any(|queued| queued.plan.operation.step().is_some());
        let requests = std::mem::take(&mut self.requests);
        self.proposer.log_requests(&located.place, &requests);

        let candidate = Candidate {
            record: write.record,
            dot: write.dot,
            epoch: write.epoch,
            flush,
            is_locked,
            is_bundled,
            requests,
        };
        let mut votes = VoteCollector::new(self.proposer, located, requirement.clone(), candidate, recorder);
        votes.count_local_commit(commit);
        Ok((votes, write.object))
    }

    async fn collect(&mut self, located: &ObjectRoute, votes: &mut VoteCollector) -> Result<(), RoundError> {
        let now = self.proposer.inner.env.clock.now();
        match votes.collect(self.deadline.min(now + VOTE_TIME.max(now.since(self.began)))).await {
            Ok(()) => Ok(()),
            Err(VoteError::Outranked(highest)) => {
                self.min_ballot = self.min_ballot.max(highest.next());
                Err(preempted())
            }
            Err(VoteError::TooFewVotes) => {
                let Counted { answered, needed, n, layout, .. } = votes.counted();
                let detail = format!("only {answered} of {needed} required replicas voted");
                let mut error = Error::refused(ErrorCode::WriteTimeout, detail);
                error.required = Some(needed);
                error.answered = Some(answered);
                error.n = Some(n);
                error.layout = Some(layout);
                located.report_replicas(&mut error, votes.states().into_iter());
                error.explain = votes.explain().map(Box::new);
                Err(RoundError::Retry(error))
            }
        }
    }

    async fn before_deadline<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        let env = &self.proposer.inner.env;
        let late = |_| self.proposer.coordinator().client_error(&ReplicaError::TooLate);
        env.timeout(time_left(self.deadline, env.clock.now()), work).await.map_err(late)
    }
}

fn preempted() -> RoundError {
    RoundError::Retry(Error::refused(ErrorCode::WriteTimeout, "other nodes kept proposing changes to the key; retry"))
}
