//! The guard that times one request, and the slow request log.
//!
//! A request that exceeds `node.log.slow` is logged with its client, outcome and steps. If the client disconnected, the
//! outcome is `unknown` and there is no `problem` field. Logging is limited to one line per second with bursts of ten.
//! The number of suppressed lines is reported in the next line, or separately after a quiet period.
//!
//! A key can be a secret, such as a session's token. Unless `node.log.keys` is set, a line has only the key's ID, and only
//! the kind of a failure, whose message may name the key.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::{Instrument, Span, warn};

use super::counters::Verdict;
use super::{Effect, Meter, Request, Target};
use crate::kv::millis;
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome};
use crate::platform::env::Blocking;
use crate::platform::metrics::OutcomeLabel;
use crate::platform::request::{
    CallerTrace, Client, Metering, OpenSpan, Report, RequestContext, RequestFields, Timeline, are_spans_enabled,
};
use crate::protocol::quorum::ReplicaResult;
use crate::protocol::types::{Mono, Trace, TraceId};

/// The log target of slow requests.
const SLOW_LOG: &str = "quorate::node::slow_log";
/// The kind of a failure that counts as limited, and not as an error.
const BUCKET_FULL: &str = "bucket_full";
/// Logged keys are truncated to this length.
const MAX_KEY_BYTES: usize = 64;

/// How a request ended.
pub(crate) struct Ended<'a> {
    pub(crate) outcome: OutcomeLabel,
    /// Bytes of the keys and values in the response.
    pub(crate) received: usize,
    /// The kind of the failure, unless it is one that clients expect, such as a failed condition.
    pub(crate) error: Option<&'static str>,
    pub(crate) problem: Option<&'a dyn std::fmt::Display>,
}

impl<'a> Ended<'a> {
    pub(crate) const fn served(received: usize) -> Self {
        Self { outcome: OutcomeLabel::Ok, received, error: None, problem: None }
    }

    pub(crate) fn failed(error: &'a Error) -> Self {
        let outcome = match error.outcome {
            Outcome::NotApplied => OutcomeLabel::NotApplied,
            Outcome::Unknown | Outcome::Applied => OutcomeLabel::Unknown,
        };
        let kind = match error.reason() {
            Some(ErrorReason::BucketFull) => Some(BUCKET_FULL),
            _ => (error.code != ErrorCode::PreconditionFailed).then_some(error.code.as_str()),
        };
        Self { outcome, received: 0, error: kind, problem: Some(error) }
    }
}

/// Records a request exactly once. It also records on drop, because requests whose clients disconnect are often the slowest.
pub(crate) struct Metered<'a> {
    meter: &'a Meter,
    request: Request,
    client: Client,
    timeline: Timeline,
    span: Option<Box<OpenSpan>>,
    caller: Option<Arc<CallerTrace>>,
    began: Mono,
    ended: Option<Mono>,
    has_failed: bool,
    /// Whether an earlier call has counted the request as served, so that only a failure remains to be counted.
    pub(crate) is_continuation: bool,
}

impl<'a> Metered<'a> {
    /// Starts timing a request that the meter has admitted.
    pub(crate) fn start(meter: &'a Meter, client: Client, mut request: Request, timeline: Timeline) -> Self {
        let began = meter.env.clock.now();
        // Sampled requests send other messages, and a simulation must not depend on its log level.
        let has_spans = are_spans_enabled() && meter.env.blocking != Blocking::Inline;
        let span = if has_spans { start_span(meter, &client, &request) } else { None };
        let caller = request.trace.and_then(|trace| CallerTrace::of_request(trace.id));
        request.trace = match &span {
            Some(span) => Some(Trace { id: span.trace, request: request.trace.and_then(|trace| trace.request) }),
            None => request.trace.map(|trace| Trace { id: trace.id.with_span(None, false), ..trace }),
        };
        Self {
            meter,
            request,
            client,
            timeline,
            span,
            caller,
            began,
            ended: None,
            has_failed: false,
            is_continuation: false,
        }
    }

    /// Returns the trace that the request's operations belong to.
    pub(crate) const fn trace(&self) -> Option<Trace> {
        self.request.trace
    }

    /// Makes `work` a part of the request.
    pub(crate) fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let context = RequestContext {
            client: Client::default(),
            metering: Metering::Nested,
            trace: self.span.as_ref().map(|open| open.trace),
            caller: self.caller.clone(),
            timeline: Some(self.timeline.clone()),
            is_retry: false,
            is_optional: false,
        };
        context.scope(work.instrument(self.span.as_ref().map_or_else(Span::none, |open| open.span.clone())))
    }

    pub(crate) const fn began(&self) -> Mono {
        self.began
    }

    pub(crate) fn timeline(&self) -> Timeline {
        self.timeline.clone()
    }

    /// Records the request, and returns the time at which it ended.
    pub(crate) fn finish(&mut self, ended: &Ended<'_>) -> Mono {
        let now = self.meter.env.clock.now();
        self.ended = Some(now);
        self.has_failed = ended.error.is_some();
        if !self.is_continuation || self.has_failed {
            self.record(&self.request, ended);
        }
        if let Some((span, kind)) = self.span.take().zip(ended.error) {
            span.fail(kind);
        }
        self.log_if_slow(ended);
        now
    }

    /// Counts a request that ran as a part of this one, which has finished.
    pub(crate) fn record(&self, request: &Request, ended: &Ended<'_>) {
        let verdict = match ended.error {
            None => Verdict::Served,
            Some(BUCKET_FULL) => Verdict::Limited,
            Some(_) => Verdict::Failed,
        };
        let took_us =
            if request.wait.is_zero() { self.ended.map(|at| at.0.saturating_sub(self.began.0)) } else { None };
        self.meter.record(&self.client, request, verdict, ended.received, took_us);
    }

    /// Describes how the request, which has finished, spent its time.
    pub(crate) fn report(&self) -> Report {
        let ended = self.ended.unwrap_or(self.began);
        let mut report = self
            .timeline
            .report(self.meter.me.store, self.began, ended, self.has_failed, |store| self.meter.describe(store));
        if self.request.effect == Effect::Read {
            let acked = report.explain.replicas.iter_mut().filter(|row| row.result == Some(ReplicaResult::Acked));
            acked.for_each(|row| row.result = Some(ReplicaResult::Value));
        }
        report.explain.trace = self.request.trace.map(|trace| trace.id.to_string());
        report
    }

    fn log_if_slow(&self, ended: &Ended<'_>) {
        let Self { meter, request, client, .. } = self;
        let now = self.ended.unwrap_or(self.began);
        let took = now.since(self.began);
        let threshold = (meter.slow_threshold)();
        if threshold.is_zero() || took.saturating_sub(request.wait) < threshold {
            return;
        }

        meter.metrics.quorum.slow.inc();
        let Some(left_out) = meter.slow_log.try_log(now) else { return };

        let key = if let Target::Group(group) = &request.target { Some(group) } else { request.target.keys().first() };
        let logs_keys = meter.logs_keys.load(Ordering::Relaxed);
        let key_id =
            key.zip(meter.token_keys.lock().clone()).map(|(key, keys)| keys.key_id(request.bucket.as_str(), key));
        let problem =
            ended.problem.and_then(|it| if logs_keys { Some(it.to_string()) } else { ended.error.map(str::to_owned) });

        warn!(
            target: SLOW_LOG,
            verb = request.verb,
            bucket = request.bucket.as_str(),
            key_id,
            key = key.filter(|_| logs_keys).map(|key| truncate_key(key)),
            level = request.level.map(display),
            outcome = ended.outcome.as_str(),
            took_ms = millis(took),
            token = client.token.as_ref().map(|token| token.name.as_str()),
            remote = client.address.map(display),
            trace = request.trace.map(|trace| display(trace.id)),
            request = request.trace.and_then(|trace| trace.request).map(|request| request.text()),
            problem,
            explain = serde_json::to_string(&self.report()).ok(),
            left_out,
            "slow request"
        );
    }
}

impl Drop for Metered<'_> {
    fn drop(&mut self) {
        if self.ended.is_none() {
            // A cancelled write may have been applied, or may be applied later. A client may end a wait at any time.
            let error = self.request.wait.is_zero().then_some("cancelled");
            self.finish(&Ended { outcome: OutcomeLabel::Unknown, received: 0, error, problem: None });
        }
    }
}

fn start_span(meter: &Meter, client: &Client, request: &Request) -> Option<Box<OpenSpan>> {
    let trace = request.trace.map(|trace| trace.id).or_else(|| TraceId::from_bits(meter.env.entropy.u128()))?;
    let fields = RequestFields { node: &meter.me.name, verb: request.verb, bucket: request.bucket.as_str(), client };
    OpenSpan::of_request(&fields, trace).map(Box::new)
}

impl Meter {
    /// Logs the number of slow requests that rate limiting suppressed.
    pub(crate) fn log_suppressed_slow_requests(&self) {
        if let Some(left_out) = self.slow_log.take_suppressed(self.env.clock.now()) {
            warn!(target: SLOW_LOG, left_out, "some slow requests were not logged because of rate limiting");
        }
    }
}

fn truncate_key(key: &[u8]) -> String {
    let text = String::from_utf8_lossy(&key[..key.len().min(MAX_KEY_BYTES)]).into_owned();
    if key.len() > MAX_KEY_BYTES { text + "…" } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_keys_are_truncated() {
        assert_eq!(truncate_key(b"k"), "k");
        assert_eq!(truncate_key(&[b'x'; 100]), "x".repeat(MAX_KEY_BYTES) + "…");
        assert_eq!(truncate_key("ü".repeat(40).as_bytes()), "ü".repeat(32) + "…");
        assert_eq!(truncate_key(&[0xff]), "\u{fffd}");
    }
}
