//! Passes commands through the node's meter, and answers `EXPLAIN`.
//!
//! Each command is admitted and counted once, however many operations it takes. Commands that run together, in a pipeline
//! or a transaction, share one latency, one span and one line in the slow request log.

use std::time::Duration;

use futures_util::future::Either;

use super::failure::Failure;
use super::outage;
use super::server::Server;
use super::session::{Call, Session};
use crate::datatypes::redis::{Access, Fullness, Reply, Scope, Wait};
use crate::kv::usage::{Admitted, Effect, Ended, Metered, Queue, Request, Target};
use crate::kv::{Error, ErrorReason};
use crate::platform::metrics::OutcomeLabel;
use crate::platform::request::{Client, Timeline};

/// Time after which a command that waits to start is dropped if its client has left. A client may also close its
/// side of the connection after a pipeline, and still expect it to run.
pub(super) const LEAVE_GRACE: Duration = Duration::from_secs(1);

impl<'a> Session<'a> {
    /// Describes a command for the meter, unless it concerns only the connection or the node.
    pub(super) fn describe(&self, call: &Call) -> Option<Request> {
        let name = call.command.name;
        let request = match call.command.access {
            _ if call.command.publishes() => {
                Request::new(name, Effect::Remove, &self.server.channels, Target::of_keys(call.args.get(1)))
            }
            Access::None => return None,
            access => {
                let effect = match access {
                    Access::Write if call.command.adds_data(&call.args) => Effect::Write,
                    Access::Write if call.command.adds_consumer() && self.is_overfull() => Effect::Write,
                    Access::Write if call.command.scope == Scope::Script => Effect::Replace,
                    Access::Write | Access::Manage => Effect::Remove,
                    Access::Read | Access::None => Effect::Read,
                };
                Request::new(name, effect, self.bucket(), Target::of_keys(call.keys()))
            }
        };
        Some(Request { sent: call.size() - call.args[0].len(), ..request })
    }

    fn is_overfull(&self) -> bool {
        self.server.meter.reached_quota(self.bucket()).is_some_and(|quota| quota.fullness == Fullness::Overfull)
    }

    /// Checks the bucket's size, and waits for its rate and the token's. A transaction is checked once, at `EXEC`.
    pub(super) async fn check_limits(&mut self, call: &Call, queue: Queue) -> Result<(), Failure> {
        let meter = &self.server.meter;
        let client = Client::current();
        if !meter.may_refuse(&client) || self.transaction.queues(call) {
            return Ok(());
        }

        let strongest =
            self.describe_all(call).max_by_key(|request| (request.bucket == *self.bucket(), request.effect));
        let Some(request) = strongest else { return Ok(()) };

        // A blocking command of a client that has left must take no element.
        let is_blocking = Wait::of(call.command, &call.args).is_some();
        let grace = if is_blocking { Duration::ZERO } else { LEAVE_GRACE };
        let timeout = outage::until_abandoned(self.server, self.client, grace);
        let admitted =
            Box::pin(meter.admit_or_wait(&client, &request, queue, timeout)).await.map_err(Failure::of_limit)?;

        self.was_delayed = admitted == Admitted::AfterWait;
        if self.was_delayed && self.client.presence.has_left() {
            return Err(Failure::TryAgain("the client left while its command waited for a max_rate".into()));
        }
        if self.was_delayed {
            // The token may have expired or been revoked meanwhile.
            self.authorize(call)?;
        }
        Ok(())
    }

    /// Starts timing a command outside a pipeline, or for `EXEC` the queued ones.
    pub(super) fn start_alone(&self, call: &Call) -> Option<Box<Run<'a>>> {
        Run::start(self.server, self.describe_all(call))
    }

    /// Describes a command, or for `EXEC` the queued ones.
    fn describe_all<'c>(&'c self, call: &'c Call) -> impl Iterator<Item = Request> {
        let calls = if call.command.name == "exec" { self.transaction.queued() } else { std::slice::from_ref(call) };
        calls.iter().filter_map(|call| self.describe(call))
    }

    /// Runs `EXPLAIN`.
    pub(super) fn explain(&self) -> Reply {
        let json = self.last_run.as_ref().and_then(|run| serde_json::to_vec(&run.metered.report()).ok());
        json.map_or(Reply::Null, |json| Reply::Bulk(json.into()))
    }
}

impl Failure {
    fn of_limit(error: Error) -> Self {
        match error.reason() {
            Some(ErrorReason::BucketFull) => Self::BucketFull(error.detail),
            _ => Self::TryAgain(error.detail),
        }
    }
}

/// The hits of consecutive `GET`s in this node's cache. They are checked and counted together.
#[derive(Default)]
pub(super) struct LocalHits {
    /// Whether the client is known to have the read right, and no limit applies.
    pub(super) are_allowed: bool,
    pub(super) requests: u64,
    pub(super) bytes: u64,
}

impl LocalHits {
    /// Counts the hits. The next one is checked again.
    #[inline]
    pub(super) fn flush(&mut self, session: &mut Session<'_>) {
        let Self { requests, bytes, .. } = std::mem::take(self);
        if requests > 0 {
            session.server.meter.count_hits(session.bucket(), requests, bytes);
            session.last_run = None;
        }
    }
}

/// Commands that run together.
pub(super) struct Run<'a> {
    metered: Metered<'a>,
    /// The commands after the first.
    others: Vec<Request>,
}

impl<'a> Run<'a> {
    /// Starts timing commands. Returns `None` if there are none.
    pub(super) fn start(server: &'a Server, mut requests: impl Iterator<Item = Request>) -> Option<Box<Self>> {
        let metered = Metered::start(&server.meter, Client::current(), requests.next()?, Timeline::default());
        Some(Box::new(Self { metered, others: requests.collect() }))
    }

    /// Makes `work` a part of the run, if there is one.
    pub(super) fn scope<F: Future>(run: Option<&Self>, work: F) -> impl Future<Output = F::Output> + use<F> {
        match run {
            Some(run) => Either::Left(run.metered.scope(work)),
            None => Either::Right(work),
        }
    }

    /// Records the result of each command. The commands of a transaction share one, and a command that waits has none.
    pub(super) fn finish<'r>(&mut self, mut results: impl Iterator<Item = Result<Option<&'r Reply>, &'r Failure>>) {
        let mut last = ended(results.next().unwrap_or(Ok(None)));
        self.metered.finish(&last);
        for request in std::mem::take(&mut self.others) {
            last = results.next().map_or(Ended { received: 0, ..last }, ended);
            self.metered.record(&request, &last);
        }
    }
}

fn ended<'a>(result: Result<Option<&Reply>, &'a Failure>) -> Ended<'a> {
    let failure = match result {
        Ok(reply) => return Ended::served(reply.map_or(0, Reply::approximate_len)),
        Err(failure) => failure,
    };
    let (outcome, error) = match failure {
        Failure::Unknown(_) => (OutcomeLabel::Unknown, Some("unknown")),
        Failure::TryAgain(_) | Failure::Declined(_) | Failure::Interrupted(_) => {
            (OutcomeLabel::NotApplied, Some("try_again"))
        }
        Failure::WatchedKeyChanged => (OutcomeLabel::NotApplied, None),
        _ => (OutcomeLabel::NotApplied, Some("refused")),
    };
    Ended { outcome, received: 0, error, problem: Some(failure) }
}
