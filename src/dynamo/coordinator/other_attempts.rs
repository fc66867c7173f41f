//! Completes the [`RequestLog`] of an owner that may have missed writes (I-LATE).
//!
//! The cut that delays a request often separates its node from the other owners too. That node has then missed the
//! attempt which was applied instead. So for as long as such a request can arrive, it first asks a quorum.
//!
//! A rejected request is stored nowhere, so its coordinator reports it to the other owners.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::object_route::ObjectRoute;
use super::restart_retry::RestartRetry;
use super::state::Coordinator;
use crate::dynamo::peers::{ExtensionError, Peers};
use crate::dynamo::replica::{LoggedRequest, RequestLog, Sighting};
use crate::kv::{Error, ErrorCode};
use crate::platform::env::Env;
use crate::platform::transport::messages::other_attempts::{AttemptReply, QueryAttempt, ReportRejection};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Mono, StoreId};

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Registers the handlers for other owners' queries and reports.
pub(crate) fn serve(coordinator: &Coordinator) {
    coordinator.inner.peers.register(coordinator.clone(), |this, _, query: QueryAttempt| {
        let found = RequestLog::of(&this.inner.replica).find(query.request);
        let reply = found.map(|Sighting { seconds, generation }| AttemptReply { seconds: Some(seconds), generation });
        std::future::ready(reply.unwrap_or_default())
    });
    coordinator.inner.peers.register(coordinator.clone(), |this, _, report: ReportRejection| {
        RequestLog::of(&this.inner.replica).record_rejection(report.request);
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
    log.record_rejection(request.id);

    let me = peers.hello().store;
    let report = ReportRejection { request: request.id };
    let others = owners.filter(|owner| *owner != me && peers.up().is_up(*owner));
    let calls: Vec<_> = others.map(|owner| peers.send(owner, &report, REPORT_TIMEOUT)).collect();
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
        let mut restart_retry = RestartRetry::new(self.now(), deadline);
        loop {
            match self.ask_owners(located, request, level, deadline).await {
                Err(error) if restart_retry.is_due(self, &error) => {}
                asked => return asked,
            }
        }
    }

    /// Asks the owners that are up, for at most half of the time left.
    async fn ask_owners(
        &self,
        located: &ObjectRoute,
        request: LoggedRequest,
        level: Level,
        deadline: Mono,
    ) -> Result<(), Error> {
        let inner = &self.inner;
        let requirement = self.read_requirement(located, level)?;
        let mut answered = vec![inner.me];
        let is_enough = |answered: &[StoreId]| requirement.feasible(|owner| answered.contains(&owner)).is_ok();
        if is_enough(&answered) {
            return Ok(());
        }

        let query = QueryAttempt { request: request.id };
        let budget = self.time_left(deadline) / 2;
        let ask = |owner| {
            let call = inner.peers.traced(located.trace).send(owner, &query, budget);
            async move { (owner, call.await) }
        };
        let others = located.stores().filter(|owner| *owner != inner.me && inner.peers.up().is_up(*owner));
        let mut replies: FuturesUnordered<_> = others.map(ask).collect();

        while let Some((owner, reply)) = replies.next().await {
            match reply {
                Ok(AttemptReply { seconds: Some(seconds), generation }) => {
                    RequestLog::of(&inner.replica).insert(request.id, Sighting { seconds, generation });
                }
                // A member of the previous release has no log.
                Ok(_) | Err(ExtensionError::Refused(_)) => {}
                Err(ExtensionError::Call(_)) => continue,
            }
            answered.push(owner);
            if is_enough(&answered) {
                return Ok(());
            }
        }

        let detail = "too few replicas answered the check for an earlier attempt, so nothing was written; retry";
        Err(self.refuse_for_now(ErrorCode::ReplicasFailed, detail))
    }
}
