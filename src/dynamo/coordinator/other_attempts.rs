//! Completes the [`RequestLog`] of an owner that may have missed writes (I-LATE).
//!
//! The cut that delays a request often separates its node from the other owners too. That node has then missed the
//! attempt which was applied instead. So for as long as such a request can arrive, it first asks a quorum.
//!
//! A rejected request is stored nowhere, so its coordinator reports it to the other owners. So does that of an
//! overwrite which succeeds beside another attempt, because that attempt may still be about to take its second round.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::object_route::ObjectRoute;
use super::operation::QuorumWrite;
use super::retry::{Cause, Retries};
use super::state::Coordinator;
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::{LoggedRequest, RequestLog, Sighting};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::Env;
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::platform::transport::messages::writes::{AttemptReply, QueryAttempt, ReportOutcome};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Mono, StoreId};

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Registers the handlers for other owners' queries and reports.
pub(crate) fn serve(coordinator: &Coordinator) {
    coordinator.inner.peers.register(coordinator.clone(), |this, _, query: QueryAttempt| {
        let log = RequestLog::of(&this.inner.replica);
        let found = log.find(query.request);
        std::future::ready(AttemptReply {
            seconds: found.map(|sighting| sighting.seconds),
            generation: found.map_or(0, |sighting| sighting.generation),
            uptime_ms: u64::try_from(log.uptime().as_millis()).unwrap_or(u64::MAX),
        })
    });
    coordinator.inner.peers.register(coordinator.clone(), |this, _, report: ReportOutcome| {
        RequestLog::of(&this.inner.replica).record_outcome(report.entry);
        std::future::ready(())
    });
}

/// Logs that a key's state has rejected a request, here and, in the background, on the key's other `owners`.
pub(crate) fn report_rejection(
    env: &Env,
    peers: &Peers,
    log: &RequestLog,
    owners: impl Iterator<Item = StoreId>,
    request: LoggedRequest,
) {
    let report = ReportOutcome { entry: request.rejection() };
    log.record_outcome(report.entry);

    let me = peers.hello().store;
    let others = owners.filter(|owner| *owner != me && peers.up().is_up(*owner));
    let calls: Vec<_> = others.map(|owner| peers.call(owner, &report, REPORT_TIMEOUT)).collect();
    env.tasks.spawn(async move { drop(join_all(calls).await) });
}

impl Coordinator {
    /// Returns whether the other owners of a key may have stored a request that can still arrive here, and that this node's
    /// log lacks.
    pub(crate) fn may_have_missed_requests(&self, located: &ObjectRoute) -> bool {
        let inner = &self.inner;
        RequestLog::of(&inner.replica).has_just_restarted()
            || located.stores().any(|owner| owner != inner.me && inner.peers.may_have_missed_writes_of(owner))
    }

    /// Copies what the owners at `level` know about a request into this node's log.
    pub(crate) async fn ask_for_other_attempts(
        &self,
        located: &ObjectRoute,
        request: LoggedRequest,
        level: Level,
        deadline: Mono,
    ) -> Result<(), Error> {
        self.ask_for_entry(located, request.id, level, deadline, |_| true).await
    }

    /// Returns whether another attempt of an overwrite has reported its success to an owner.
    pub(super) async fn has_succeeded_elsewhere(
        &self,
        located: &ObjectRoute,
        request: LoggedRequest,
        write: &QuorumWrite,
    ) -> Result<bool, Error> {
        let has_kept_log = |uptime| uptime > self.now().since(write.time.began);
        self.ask_for_entry(located, request.success(), write.w, write.deadline(), has_kept_log).await?;
        Ok(RequestLog::of(&self.inner.replica).find(request.success()).is_some())
    }

    /// Tells the owners at `level` that an overwrite is about to succeed, so that its other attempts replace nothing more.
    pub(super) async fn report_success(
        &self,
        located: &ObjectRoute,
        request: LoggedRequest,
        level: Level,
        deadline: Mono,
    ) -> Result<(), Error> {
        let report = ReportOutcome { entry: request.success() };
        RequestLog::of(&self.inner.replica).record_outcome(report.entry);

        self.call_owners(located, &report, level, deadline, |()| true).await.map_err(|_| {
            let detail = "the write was stored, but too few replicas answered to stop its other attempts; retry";
            Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail)
        })
    }

    /// Copies an entry from the logs of the owners at `level`. An owner without it counts if its uptime `is_enough`.
    async fn ask_for_entry(
        &self,
        located: &ObjectRoute,
        entry: u64,
        level: Level,
        deadline: Mono,
        is_enough: impl Fn(Duration) -> bool,
    ) -> Result<(), Error> {
        let counts = |AttemptReply { seconds, generation, uptime_ms }| {
            let Some(seconds) = seconds else { return is_enough(Duration::from_millis(uptime_ms)) };
            RequestLog::of(&self.inner.replica).insert(entry, Sighting { seconds, generation });
            true
        };
        self.call_owners(located, &QueryAttempt { request: entry }, level, deadline, counts).await
    }

    /// Sends a message to the other owners, and waits until those whose reply `counts` make up `level` with this node.
    async fn call_owners<M: NamedRpc>(
        &self,
        located: &ObjectRoute,
        message: &M,
        level: Level,
        deadline: Mono,
        counts: impl Fn(M::Reply) -> bool,
    ) -> Result<(), Error> {
        let mut retries = Retries::new(self, &[Cause::ReplicaReturned], self.now(), deadline);
        loop {
            match self.call_owners_once(located, message, level, deadline, &counts).await {
                Err(error) if retries.wait(&error, &located.snapshot).await.is_some() => {}
                called => return called,
            }
        }
    }

    /// Calls the owners that are up, for at most half of the time left.
    async fn call_owners_once<M: NamedRpc>(
        &self,
        located: &ObjectRoute,
        message: &M,
        level: Level,
        deadline: Mono,
        counts: impl Fn(M::Reply) -> bool,
    ) -> Result<(), Error> {
        let inner = &self.inner;
        let requirement = self.read_requirement(located, level)?;
        let mut answered = vec![inner.me];
        let is_enough = |answered: &[StoreId]| requirement.feasible(|owner| answered.contains(&owner)).is_ok();
        if is_enough(&answered) {
            return Ok(());
        }

        let budget = self.time_left(deadline) / 2;
        let call = |owner| {
            let call = inner.peers.traced(located.trace).call(owner, message, budget);
            async move { (owner, call.await) }
        };
        let others = located.stores().filter(|owner| *owner != inner.me && inner.peers.up().is_up(*owner));
        let mut replies: FuturesUnordered<_> = others.map(call).collect();

        while let Some((owner, reply)) = replies.next().await {
            let has_answered = match reply {
                Ok(reply) => counts(reply),
                // A member of the previous release has no log.
                Err(RpcError::Refused(_)) => true,
                Err(RpcError::NotSent(_) | RpcError::Unknown(_)) => false,
            };
            answered.extend(has_answered.then_some(owner));
            if is_enough(&answered) {
                return Ok(());
            }
        }

        let detail = "too few replicas answered the check for an earlier attempt, so nothing was written; retry";
        Err(self.refuse_for_now(ErrorCode::ReplicasFailed, detail))
    }
}
