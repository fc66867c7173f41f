//! Request tracing across nodes.
//!
//! Enabled by the log filter `quorate::trace=trace`, which SIGHUP reloads. Each node that handles a traced request then
//! logs a line with the trace id, and adds the id to everything it logs for that request. When disabled, tracing costs
//! one flag check.

use std::future::Future;
use std::sync::Arc;

use tracing::{Instrument, Level, Span, trace, trace_span};

use crate::platform::env::{Clock, Env};
use crate::platform::transport::Hello;
use crate::platform::transport::messages::{Request, RequestBody, extension};
use crate::protocol::types::{Bucket, Mono, TraceId};

pub use crate::dynamo::peers::compat::trace_aliases::*;

/// Returns whether the log filter enables request tracing.
#[must_use]
pub fn is_on() -> bool {
    tracing::enabled!(target: "quorate::trace", Level::TRACE)
}

/// Span and start time of a traced request on this node.
pub struct RequestSpan {
    span: Span,
    clock: Arc<dyn Clock>,
    began: Mono,
}

impl RequestSpan {
    /// Starts the span of a client request.
    #[must_use]
    pub fn to_client(env: &Env, trace: TraceId, verb: &'static str, bucket: &Bucket) -> Self {
        let bucket = bucket.as_str();
        Self::new(env, trace_span!(target: "quorate::trace", "client", %trace, verb, bucket))
    }

    /// Starts the span of a peer request.
    pub(super) fn to_peer(env: &Env, trace: TraceId, from: &Hello, request: &Request) -> Self {
        let verb = match &request.ask {
            Some(RequestBody::Read(_)) => "read",
            Some(RequestBody::Write(_) | RequestBody::Writes(_)) => "write",
            Some(RequestBody::HandedRead(_)) => "coordinate a read",
            Some(RequestBody::HandedWrite(_)) => "coordinate a write",
            Some(RequestBody::Keep(_)) => "store a hint",
            Some(RequestBody::List(_)) => "list",
            Some(body @ RequestBody::ReadKept(_)) => extension::name_of(body).unwrap_or("read hints"),
            _ => "other",
        };
        Self::new(env, trace_span!(target: "quorate::trace", "peer", %trace, verb, from = from.name))
    }

    fn new(env: &Env, span: Span) -> Self {
        Self { span, clock: Arc::clone(&env.clock), began: env.clock.now() }
    }

    /// Runs `work` inside the span and logs its duration.
    pub async fn run<T>(self, work: impl Future<Output = T>) -> T {
        let done = work.instrument(self.span.clone()).await;
        let took_us = u64::try_from(self.clock.now().since(self.began).as_micros()).unwrap_or(u64::MAX);
        self.span.in_scope(|| trace!(target: "quorate::trace", took_us, "served"));
        done
    }
}
