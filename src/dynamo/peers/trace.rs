//! Request tracing across nodes: the spans of peer calls, and log lines.
//!
//! With the log filter `quorate::trace=trace`, which SIGHUP reloads, each node that handles a traced request logs a line
//! with the trace id, and adds the id to everything it logs for that request. Otherwise that costs one flag check.

use std::future::Future;
use std::sync::Arc;

use tracing::{Instrument, Level, Span, trace, trace_span};

use super::Peers;
use crate::platform::env::{BoxFuture, Clock, Env};
use crate::platform::request::{OpenSpan, RequestContext};
use crate::platform::transport::messages::{Reply, ReplyBody, Request, RequestBody};
use crate::platform::transport::{CallError, CallResponse, Hello};
use crate::protocol::quorum::ReplicaResult;
use crate::protocol::types::{Bucket, Mono, TraceId};

/// Returns whether the log filter enables request tracing.
#[must_use]
pub(crate) fn is_on() -> bool {
    tracing::enabled!(target: "quorate::trace", Level::TRACE)
}

/// Returns the name of a request in logs and spans.
fn verb_of(request: &Request) -> &str {
    request.ask.as_ref().map_or("other", RequestBody::name)
}

/// Returns how a call ended, for a request's timeline.
pub(super) const fn result_of(answer: &Result<CallResponse, CallError>) -> ReplicaResult {
    match answer {
        Ok(CallResponse { reply: Reply { tell: Some(ReplyBody::Refused(_)), .. }, .. }) => ReplicaResult::Refused,
        Ok(_) => ReplicaResult::Acked,
        Err(CallError::TimedOut) => ReplicaResult::Timeout,
        Err(_) => ReplicaResult::Down,
    }
}

/// Returns the trace to send to a member. Only a sampled one has a span.
pub(super) fn for_peer(trace: TraceId) -> TraceId {
    if trace.is_sampled() { trace } else { trace.with_span(None, false) }
}

impl Peers {
    /// Serves a request of a sampled trace in a span of its own.
    pub(super) fn serve_sampled(
        &self,
        from: Arc<Hello>,
        request: Request,
        parent: TraceId,
    ) -> BoxFuture<'static, Reply> {
        let span = OpenSpan::of_peer_request(verb_of(&request), &self.hello().name, parent);
        let trace = Some(span.as_ref().map_or(parent, |open| open.trace));
        let reply = self.dispatch(from, request.traced(trace));
        Box::pin(
            RequestContext::of_trace(trace).scope(reply.instrument(span.map_or_else(Span::none, |open| open.span))),
        )
    }
}

/// Span and start time of a traced request on this node.
pub(crate) struct RequestSpan {
    span: Span,
    clock: Arc<dyn Clock>,
    began: Mono,
}

impl RequestSpan {
    /// Starts the span of a client request.
    #[must_use]
    pub(crate) fn to_client(env: &Env, trace: TraceId, verb: &'static str, bucket: &Bucket) -> Self {
        let bucket = bucket.as_str();
        Self::new(env, trace_span!(target: "quorate::trace", "client", %trace, verb, bucket))
    }

    /// Starts the span of a peer request.
    pub(super) fn to_peer(env: &Env, trace: TraceId, from: &Hello, request: &Request) -> Self {
        let verb = verb_of(request);
        Self::new(env, trace_span!(target: "quorate::trace", "peer", %trace, verb, from = from.name))
    }

    fn new(env: &Env, span: Span) -> Self {
        Self { span, clock: Arc::clone(&env.clock), began: env.clock.now() }
    }

    /// Runs `work` inside the span and logs its duration.
    pub(crate) async fn run<T>(self, work: impl Future<Output = T>) -> T {
        let done = work.instrument(self.span.clone()).await;
        let took_us = u64::try_from(self.clock.now().since(self.began).as_micros()).unwrap_or(u64::MAX);
        self.span.in_scope(|| trace!(target: "quorate::trace", took_us, "served"));
        done
    }
}
