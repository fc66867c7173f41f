//! The `tracing` spans of a request. They name no key and hold no value.
//!
//! A span's parent can be in another task or on another node, so it travels in the [`TraceId`] and is linked through
//! OpenTelemetry. Without an OpenTelemetry layer, spans nest only within a task, and share their `trace` field.

use tracing::field::{Empty, display};
use tracing::{Level, Span, debug_span};

use super::Client;
use crate::protocol::types::TraceId;

pub(crate) fn are_spans_enabled() -> bool {
    tracing::span_enabled!(target: "quorate::span", Level::DEBUG)
}

/// The attributes of a client request's span.
pub(crate) struct RequestFields<'a> {
    pub(crate) node: &'a str,
    pub(crate) verb: &'static str,
    pub(crate) bucket: &'a str,
    pub(crate) client: &'a Client,
}

/// A span of a sampled trace. It ends when it is dropped.
#[derive(Debug)]
pub(crate) struct OpenSpan {
    pub(crate) span: Span,
    /// The trace, with this span as the parent of later ones.
    pub(crate) trace: TraceId,
}

impl OpenSpan {
    /// Starts the span of a client request, unless the subscriber ignores spans or does not sample this trace.
    pub(crate) fn of_request(fields: &RequestFields<'_>, given: TraceId) -> Option<Self> {
        let span = debug_span!(
            target: "quorate::span",
            "request",
            otel.name = format!("{} {}", fields.verb, fields.bucket),
            otel.kind = "server",
            otel.status_code = Empty,
            "error.type" = Empty,
            db.system.name = "quorate",
            db.operation.name = fields.verb,
            db.namespace = fields.bucket,
            client.address = fields.client.address.map(|address| display(address.ip())),
            quorate.client = fields.client.token.as_ref().map(|token| token.name.as_str()),
            quorate.node = fields.node,
            trace = Empty,
        );
        Self::link(span, given)
    }

    /// Starts the span of a request from another node.
    pub(crate) fn of_peer_request(name: &str, node: &str, parent: TraceId) -> Option<Self> {
        let span = debug_span!(
            target: "quorate::span",
            parent: None,
            "peer_request",
            otel.name = format!("serve {name}"),
            otel.kind = "server",
            quorate.node = node,
            trace = Empty,
        );
        Self::link(span, parent)
    }

    /// Starts the span of a step, if `parent` is sampled.
    pub(crate) fn of_step(name: &str, parent: Option<TraceId>) -> Option<Self> {
        let parent = parent.filter(|parent| parent.is_sampled())?;
        // A `tracing` parent stays open until its children end, which would add late replicas to a request's duration.
        let enclosing = if parent.span().is_some() { None } else { Span::current().id() };
        let span = debug_span!(
            target: "quorate::span",
            parent: enclosing,
            "step",
            otel.name = name,
            otel.status_code = Empty,
            "error.type" = Empty,
            quorate.peer = Empty,
            trace = Empty,
        );
        Self::link(span, parent)
    }

    pub(crate) fn set_peer(&self, name: &str) {
        self.span.record("quorate.peer", name);
    }

    /// Marks the span as failed. An error's message can name a key, so only its kind is recorded.
    pub(crate) fn fail(&self, kind: &str) {
        self.span.record("otel.status_code", "error").record("error.type", kind);
    }

    fn link(span: Span, parent: TraceId) -> Option<Self> {
        if span.is_disabled() {
            return None;
        }
        let trace = exported_trace(&span, parent).unwrap_or(parent.with_span(parent.span(), true));
        span.record("trace", display(trace));
        trace.is_sampled().then_some(Self { span, trace })
    }
}

/// Gives a span its OpenTelemetry parent, and returns its own IDs. Returns `None` without an OpenTelemetry layer.
#[cfg(feature = "opentelemetry")]
fn exported_trace(span: &Span, parent: TraceId) -> Option<TraceId> {
    use opentelemetry::trace::{SpanContext, TraceContextExt, TraceFlags, TraceState};
    use tracing_opentelemetry::OpenTelemetrySpanExt;

    if let Some(parent_span) = parent.span() {
        let flags = TraceFlags::default().with_sampled(parent.is_sampled());
        let caller = super::CallerTrace::current().filter(|caller| caller.parent == parent);
        let state = caller.and_then(|caller| caller.state.parse().ok()).unwrap_or(TraceState::NONE);
        let remote = SpanContext::new(parent.bits().into(), parent_span.get().into(), flags, true, state);
        span.set_parent(opentelemetry::Context::new().with_remote_span_context(remote)).ok()?;
    }
    let own = span.context().span().span_context().clone();
    let trace = TraceId::from_bits(u128::from_be_bytes(own.trace_id().to_bytes()))?;
    Some(trace.with_span(u64::from_be_bytes(own.span_id().to_bytes()).try_into().ok(), own.is_sampled()))
}

#[cfg(not(feature = "opentelemetry"))]
fn exported_trace(_: &Span, _: TraceId) -> Option<TraceId> {
    None
}
