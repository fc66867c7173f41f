//! Sends an operation to the key's proposer. An operation travels at most one hop.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use super::Proposer;
use super::bundles::phase_of;
use super::messages::{ForwardedOperation, OperationReply};
use super::{AtomicPlan, AtomicResult};
use crate::datatypes::atomic::{Rejection, Step};
use crate::dynamo::coordinator::forward::{error_of, malformed_reply_error};
use crate::dynamo::coordinator::forward_codec::{counted_message, counts_from_wire, explain_json, explain_of};
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::replies::can_retry_elsewhere;
use crate::dynamo::coordinator::retry::{Cause, Retries};
use crate::dynamo::coordinator::time_left;
use crate::dynamo::coordinator::withdrawal::is_withdrawn;
use crate::dynamo::peers::{Caller, Silence};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::{Bug, rare_paths};
use crate::platform::transport::messages::{RefusalCode, RefusalReply};
use crate::platform::transport::{CallError, RpcError};
use crate::protocol::quorum::Level;
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{Mono, ObjectId, Stamp, StoreId, Wall};

const RETRY_CAUSES: &[Cause] = &[Cause::LayoutChanged, Cause::MemberStarting, Cause::ClockStepped, Cause::DiskStalled];

impl Proposer {
    pub(super) async fn route_operation(
        &self,
        id: &ObjectId,
        plan: &AtomicPlan,
        min_ballot: Stamp,
        deadline: Mono,
    ) -> Result<AtomicResult, Error> {
        // The first failure after which the operation may have been applied.
        let mut uncertain = None;
        let mut retries = Retries::new(self.coordinator(), RETRY_CAUSES, deadline - plan.timeout, deadline);
        let mut plan = Cow::Borrowed(plan);
        let error = loop {
            let located = match self.locate_register(id, plan.trace) {
                Ok(located) => located,
                Err(error) => break error,
            };
            let snapshot = Arc::clone(&located.snapshot);
            let result = self.try_proposers(&located, &mut plan, min_ballot, deadline, &mut uncertain).await;
            if result.as_ref().map_or_else(|error| !is_withdrawn(error), |result| result.was_contended) {
                self.inner.contended.insert(&located.place.stored, self.inner.env.clock.now());
            }

            let error = match result {
                // This was the only attempt, so nothing is in doubt, and the listener can send a new write.
                Ok(AtomicResult { applied, .. })
                    if applied.output == Err(Rejection::RetryTooOld)
                        && plan.operation.write_id.is_some()
                        && plan.operation.first_attempt.is_none() =>
                {
                    break Error::not_serving("a node of the previous release has just written the key; retry");
                }
                Ok(result) => {
                    let first_attempt = plan.operation.first_attempt;
                    return Ok(AtomicResult { uncertain: uncertain.map(Box::new), first_attempt, ..result });
                }
                Err(error) => error,
            };

            if uncertain.is_some() && !is_repeatable(&plan) {
                break error;
            }
            if retries.wait(&error, &snapshot).await.is_none() {
                break error;
            }
        };

        if plan.operation.is_read() {
            return Err(as_read_error(error));
        }
        if uncertain.is_some() {
            self.inner.metrics.quorum.unknown_writes.inc();
        }
        Err(uncertain.unwrap_or(error))
    }

    async fn try_proposers(
        &self,
        located: &ObjectRoute,
        plan: &mut Cow<'_, AtomicPlan>,
        min_ballot: Stamp,
        deadline: Mono,
        uncertain: &mut Option<Error>,
    ) -> Result<AtomicResult, Error> {
        let requirement = self.votes_needed(located, plan.level)?;
        let to_error = |error: crate::protocol::quorum::LevelError| Error::bad_parameter(error.to_string());
        requirement.check_durable(plan.durable as usize).map_err(to_error)?;

        let mut proposers = self.proposers(located);
        let silence = Silence(&self.inner.peers);
        silence.prefer_responsive(&mut proposers, time_left(deadline, self.inner.env.clock.now())).await;

        let mut last = None;
        for (index, &proposer) in proposers.iter().enumerate() {
            let now = self.inner.env.clock.now();
            if now >= deadline && last.is_some() {
                break;
            }
            self.check_not_stale(plan)?;

            // These can be tried elsewhere at any time, so a proposer gets half of the timeout, while it answers.
            let can_move = plan.operation.is_read()
                || plan.operation.write_id.is_some()
                || plan.operation.step().is_some_and(Step::is_repeatable);
            let has_next = can_move && index + 1 < proposers.len();
            let deadline = if has_next { now + time_left(deadline, now) / 2 } else { deadline };

            let result = if proposer == self.inner.me {
                self.propose(located, AtomicPlan::clone(plan), proposer, min_ballot, deadline).await
            } else {
                let is_lost = async {
                    if plan.operation.is_read() {
                        silence.until_silent(proposer).await
                    } else {
                        silence.until_down(proposer).await
                    }
                };
                tokio::select! {
                    biased;
                    result = self.forward_operation(proposer, located, plan, min_ballot, deadline) => result,
                    () = is_lost, if has_next => {
                        Err(unanswered_error(located, proposer, &CallError::TimedOut))
                    }
                }
            };

            let Err(error) = result else { return result };
            let tries_next = if error.outcome == Outcome::NotApplied {
                // A proposer that has just started may not see its peers as up yet.
                can_retry_elsewhere(error.code)
                    || error.code == ErrorCode::QuorumUnavailable
                    || plan.operation.is_read()
            } else {
                uncertain.get_or_insert_with(|| error.clone());
                self.mark_as_retry(plan, self.inner.env.clock.now().since(now));
                is_repeatable(plan)
            };
            if !tries_next {
                return Err(error);
            }
            // The caller retries a withdrawn operation, so a later refusal must not hide that.
            last = last.filter(is_withdrawn).or(Some(error));
        }
        Err(last.unwrap_or_else(|| self.coordinator().no_coordinator_error(located, Level::Quorum, "request")))
    }

    /// Records that an attempt which began `age` ago may have applied the operation (I-RETRY).
    fn mark_as_retry(&self, plan: &mut Cow<'_, AtomicPlan>, age: Duration) {
        let env = &self.inner.env;
        if let Some(id) = plan.operation.write_id {
            plan.to_mut().operation.first_attempt = Some(id.began);
        } else if plan.operation.idempotency.is_some() && !env.buggify.injects(Bug::IgnoreRetryAge) {
            let first = FirstAttempt::of_age(
                age,
                self.inner.peers.clock().now().estimate(),
                self.inner.replica.max_clock_drift(),
            );
            plan.to_mut().operation.first_attempt.get_or_insert(first);
        }
    }

    /// Returns the owners that are up: those of the nearest site first, unless the key is contended, and then in the order
    /// of the layout. Degraded ones come later, and those that would refuse last.
    fn proposers(&self, located: &ObjectRoute) -> Vec<StoreId> {
        let me = self.inner.me;
        let up = self.inner.peers.up();
        let mut owners = Vec::with_capacity(located.route.stores.len());
        let regions = located.route.live.iter().rev().flat_map(|layout| &layout.regions);
        for &owner in regions.flat_map(|region| region.owners.iter().take(region.n)) {
            if !owners.contains(&owner) && (owner == me || up.is_up(owner)) {
                owners.push(owner);
            }
        }

        if !owners.is_empty() && self.inner.env.buggify.at(rare_paths::RIVAL_PROPOSER) {
            let turns = self.inner.env.entropy.below(owners.len() as u64);
            owners.rotate_left(usize::try_from(turns).unwrap_or(0));
        }

        let can_coordinate = |owner| {
            if owner == me {
                self.inner.replica.identity().write_block_reason().is_none()
            } else {
                up.can_coordinate_writes(owner)
            }
        };
        let is_suitable = |owner| can_coordinate(owner) && self.coordinator().accepts_write(owner, true);
        let distances = self.inner.peers.distances();
        let is_contended = self.inner.contended.contains(&located.place.stored, self.inner.env.clock.now());
        let site = |owner| if is_contended { 0 } else { distances.site(owner) };
        owners
            .sort_by_key(|&owner| (!is_suitable(owner), up.rank(owner), !located.route.reads_from(owner), site(owner)));
        owners
    }

    async fn forward_operation(
        &self,
        proposer: StoreId,
        located: &ObjectRoute,
        plan: &AtomicPlan,
        min_ballot: Stamp,
        deadline: Mono,
    ) -> Result<AtomicResult, Error> {
        self.inner.metrics.quorum.handovers.inc();
        // The proposer would evaluate a regional level in its own region. Such a level is at least a majority here.
        let level = if located.level_means_same_on(plan.level, proposer) { plan.level } else { Level::Quorum };
        let budget = time_left(deadline, self.inner.env.clock.now());
        let message = ForwardedOperation {
            target: located.target(),
            operation: plan.operation.clone().into(),
            level: level.to_string(),
            flush: plan.durable > 0,
            explain: plan.explain,
            min_ballot: min_ballot.0,
            needs_proposal: self.coordinator().is_synced_owner(located),
            abandoned_at_ms: plan.operation.has_id().then(|| (self.inner.peers.clock().now().estimate() + budget).0),
        };

        let call = match phase_of(plan) {
            Some(phase) => self.inner.steps.send(proposer, phase, message, budget),
            None => self.inner.peers.traced(plan.trace).call(proposer, &message, budget),
        };
        let reply = match call.await {
            Ok(reply) => reply,
            Err(RpcError::Unknown(error)) => {
                return Err(unanswered_error(located, proposer, &error));
            }
            Err(error) => {
                let detail = format!("{} did not take the request: {error}", located.name(proposer));
                return Err(self.coordinator().with_retry_after(Error::refused(ErrorCode::ReplicasFailed, detail)));
            }
        };

        if let Some(refusal) = &reply.refusal {
            return Err(self.coordinator().handle_forward_refusal(located, proposer, refusal).await);
        }
        if let Some(error) = &reply.error {
            return Err(error_of(error));
        }

        let applied = reply.applied.and_then(|applied| applied.parse());
        let applied = applied.ok_or_else(|| malformed_reply_error(Outcome::Unknown))?;
        let result = AtomicResult::new(applied, counts_from_wire(&reply.counted), explain_of(&reply.explain));
        Ok(AtomicResult { was_contended: reply.was_contended, ..result })
    }

    pub(super) async fn serve_operation(self, caller: Caller, message: ForwardedOperation) -> OperationReply {
        let nothing = OperationReply::default();
        match self.propose_forwarded(caller, message).await {
            Err(refusal) => OperationReply { refusal: Some(refusal), ..nothing },
            Ok(Err(error)) => OperationReply { error: Some(error.to_peer_json().into()), ..nothing },
            Ok(Ok(AtomicResult { applied, counted, explain, was_contended, .. })) => OperationReply {
                was_contended,
                applied: Some(applied.into()),
                counted: counted_message(counted),
                explain: explain_json(explain.as_ref()),
                ..nothing
            },
        }
    }

    async fn propose_forwarded(
        &self,
        caller: Caller,
        message: ForwardedOperation,
    ) -> Result<Result<AtomicResult, Error>, RefusalReply> {
        let deadline = self.inner.env.clock.now() + caller.budget;
        self.inner.layout_manager.catch_up_with_sender(&caller.hello, caller.newest_layout).await;
        self.coordinator().check_sender(&caller.hello)?;

        // After a pause, the history may no longer hold the retry that another proposer has applied.
        if message.abandoned_at_ms.is_some_and(|at| Wall(at) < self.inner.peers.clock().now().estimate()) {
            let detail = "by this node's clock, the request arrived after its deadline";
            return Err(RefusalReply::new(RefusalCode::ClockDrift, detail));
        }

        let located = self.coordinator().locate_as_owner(message.target)?;
        let unknown = || RefusalReply::new(RefusalCode::Unknown, "this node does not know the operation; upgrade it");
        let plan = AtomicPlan {
            operation: message.operation.parse().ok_or_else(unknown)?,
            level: message.level.parse().map_err(|_| unknown())?,
            durable: message.flush.into(),
            timeout: caller.budget,
            explain: message.explain,
            trace: caller.trace,
        };

        let _admitted = match self.coordinator().admit() {
            Ok(admitted) => admitted,
            Err(error) => return Ok(Err(error)),
        };

        let mut min_ballot = Stamp(message.min_ballot);
        if plan.operation.is_read() && !message.needs_proposal {
            match Box::pin(self.read_without_proposer(&located.id, &plan, deadline)).await {
                Ok(result) => return Ok(Ok(result)),
                Err(promise) => min_ballot = promise,
            }
        }
        Ok(self.propose(&located, plan, caller.hello.store, min_ballot, deadline).await)
    }
}

fn unanswered_error(located: &ObjectRoute, proposer: StoreId, cause: &CallError) -> Error {
    let name = located.name(proposer);
    let detail =
        format!("the request was forwarded to {name}, which did not answer ({cause}); it may still have been applied");
    Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail)
}

/// Returns whether the operation may be sent again although it may have been applied.
fn is_repeatable(plan: &AtomicPlan) -> bool {
    let operation = &plan.operation;
    operation.is_read() || operation.has_id() || operation.step().is_some_and(Step::is_repeatable)
}

fn as_read_error(error: Error) -> Error {
    if error.code != ErrorCode::WriteTimeout {
        return error;
    }
    let detail = "no majority of the replicas confirmed the key's value in time; retry, or read with r=one".to_owned();
    Error { code: ErrorCode::ReadTimeout, outcome: Outcome::Unknown, detail, ..error }
}
