//! The one guard around a request: its limits, usage, metrics, span, `explain` and slow log.

use std::pin::pin;

use futures_util::future::maybe_done;

use super::describe::Response;
use crate::dynamo::peers::trace::{RequestSpan, is_on};
use crate::kv::Error;
use crate::kv::usage::{Ended, Metered, Queue, Request};
use crate::node::state::NodeState;
use crate::platform::env::BoxFuture;
use crate::platform::metrics::OutcomeLabel;
use crate::platform::request::{Metering, RequestContext, Timeline};
use crate::protocol::quorum::{Explain, Level};
use crate::protocol::types::{Mono, Trace};

/// The metrics of coordinated operations in which a request counts.
#[derive(Clone, Copy)]
pub(crate) enum Metric {
    Read(Level),
    Write(Level),
    Listing,
}

impl Metric {
    pub(super) const fn at_quorum(is_read: bool) -> Self {
        if is_read { Self::Read(Level::Quorum) } else { Self::Write(Level::Quorum) }
    }
}

/// Admits, runs and records a request. `run` gets the trace to continue. With `explains`, the response describes its
/// replicas.
pub(crate) fn observe<'a, T: Response>(
    node: &'a NodeState,
    request: Request,
    metric: Option<Metric>,
    explains: bool,
    run: impl FnOnce(Option<Trace>) -> BoxFuture<'a, Result<T, Error>> + Send + 'a,
) -> BoxFuture<'a, Result<T, Error>> {
    Box::pin(async move {
        let logged = is_on().then(|| (request.verb, request.bucket.clone()));
        let mut observation = Observation::new(node);
        let mut context = RequestContext::current();
        let meter = &node.usage.meter;

        if !request.max_delay.is_zero() && context.metering == Metering::New && meter.may_refuse(&context.client) {
            Box::pin(meter.admit_or_wait(
                &context.client,
                &request,
                Queue::Conditional,
                node.env.clock.sleep(request.max_delay),
            ))
            .await?;
            context.metering = Metering::Admitted;
        }

        let trace = observation.begin(context, request, metric)?;
        let mut work = run(trace);
        if let Some(((verb, bucket), trace)) = logged.zip(trace) {
            work = Box::pin(RequestSpan::to_client(&node.env, trace.id, verb, &bucket).run(work));
        }

        // The response stays in `work`, because a scope copies its output several times in each poll.
        let mut work = pin!(maybe_done(work));
        match &observation.usage {
            Some(usage) => usage.scope(work.as_mut()).await,
            None => work.as_mut().await,
        }

        let mut result = work.take_output().expect("the work has finished");
        observation.end(&mut result, explains);
        result
    })
}

/// Guard that records a request exactly once. It also records on drop, because requests whose clients disconnect are
/// often the slowest.
pub(super) struct Observation<'a> {
    node: &'a NodeState,
    /// The metric that is still to be recorded, and the start of the operation.
    timer: Option<(Metric, Mono)>,
    /// `None` for an operation within a request that is observed already.
    usage: Option<Metered<'a>>,
    /// The timeline in which a listener expects the request's report.
    wanted: Option<Timeline>,
}

impl<'a> Observation<'a> {
    const fn new(node: &'a NodeState) -> Self {
        Self { node, timer: None, usage: None, wanted: None }
    }

    /// Starts observing an operation that a request needs. It counts in `metric` alone.
    pub(super) fn of_operation(node: &'a NodeState, metric: Metric) -> Self {
        Self { node, timer: Some((metric, node.env.clock.now())), usage: None, wanted: None }
    }

    /// Admits a request, and returns the trace of its operations.
    fn begin(
        &mut self,
        context: RequestContext,
        request: Request,
        metric: Option<Metric>,
    ) -> Result<Option<Trace>, Error> {
        let meter = &*self.node.usage.meter;
        match context.metering {
            Metering::New => meter.admit(&context.client, &request)?,
            Metering::Admitted | Metering::Continued => {}
            Metering::Nested => {
                self.timer = metric.map(|metric| (metric, self.node.env.clock.now()));
                return Ok(request.trace.or(context.trace.map(Trace::from)));
            }
        }

        self.wanted = context.timeline;
        let timeline = self.wanted.clone().unwrap_or_default();
        let usage = self.usage.insert(Metered::start(meter, context.client, request, timeline));
        usage.is_continuation = context.metering == Metering::Continued;
        self.timer = metric.map(|metric| (metric, usage.began()));
        Ok(usage.trace())
    }

    /// Records the result, and leaves a description of the replicas in it only with `explains`.
    pub(crate) fn end<T: Response>(&mut self, result: &mut Result<T, Error>, explains: bool) {
        // A quorum describes its replicas if it was slow or the client asked.
        match result {
            Ok(response) => response.explain().into_iter().flatten().for_each(|explain| self.set_quorum(explain)),
            Err(error) => error.explain.take().iter().for_each(|explain| self.set_quorum(explain)),
        }

        self.record(&match &*result {
            Ok(response) => Ended { outcome: response.outcome(), ..Ended::served(response.bytes()) },
            Err(error) => Ended::failed(error),
        });

        match result.as_mut().ok().and_then(T::explain) {
            Some(explain) if !explains => *explain = None,
            Some(explain @ None) => *explain = self.usage.as_ref().map(|usage| usage.report().explain),
            _ => {}
        }
    }

    fn set_quorum(&self, explain: &Explain) {
        let timeline = self.usage.as_ref().map(Metered::timeline).or_else(RequestContext::current_timeline);
        timeline.inspect(|timeline| timeline.set_quorum(explain));
    }

    fn record(&mut self, ended: &Ended<'_>) {
        let now = self.usage.as_mut().map(|usage| usage.finish(ended));
        self.stop_timer(ended.outcome, now);
        if let Some((wanted, usage)) = self.wanted.as_ref().zip(self.usage.as_ref()) {
            wanted.set_report(usage.report());
        }
    }

    fn stop_timer(&mut self, outcome: OutcomeLabel, now: Option<Mono>) {
        let Some((metric, began)) = self.timer.take() else { return };
        let has_no_effect = match metric {
            Metric::Write(_) => outcome == OutcomeLabel::NotApplied,
            Metric::Read(_) | Metric::Listing => matches!(outcome, OutcomeLabel::NotApplied | OutcomeLabel::Unknown),
        };
        if has_no_effect && RequestContext::read(|context| Some(context.is_retry)) == Some(true) {
            return;
        }

        let took = now.unwrap_or_else(|| self.node.env.clock.now()).since(began);
        let metrics = &self.node.metrics;
        match metric {
            Metric::Read(level) => metrics.reads.record(level, outcome, took),
            Metric::Write(level) => metrics.writes.record(level, outcome, took),
            Metric::Listing => {
                let lists = &metrics.lists;
                let counter = if matches!(outcome, OutcomeLabel::Ok) { &lists.pages } else { &lists.failures };
                counter.inc();
                lists.seconds.observe(took.as_secs_f64());
            }
        }
    }
}

impl Drop for Observation<'_> {
    fn drop(&mut self) {
        // A cancelled write may have been applied, or may be applied later.
        self.stop_timer(OutcomeLabel::Unknown, None);
    }
}
