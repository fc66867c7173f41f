//! The W3C Trace Context that a client sent. It reaches a cache's origin whether or not any node records spans.

use std::sync::Arc;

use super::RequestContext;
use crate::protocol::types::TraceId;

/// The limits of `tracestate`, from the specification.
const MAX_STATE_BYTES: usize = 512;
const MAX_MEMBERS: usize = 32;
/// Members above this size are the first to be dropped.
const LARGE_MEMBER_BYTES: usize = 128;

pub(crate) struct CallerTrace {
    pub(crate) parent: TraceId,
    /// The `tracestate`, which may be empty.
    pub(crate) state: String,
}

impl CallerTrace {
    /// Joins the lines of `tracestate`, and drops whole members until it is within the limits.
    pub(crate) fn new<'a>(parent: TraceId, lines: impl IntoIterator<Item = &'a str>) -> Arc<Self> {
        let members = lines.into_iter().flat_map(|line| line.split(',')).map(str::trim);
        let mut members: Vec<_> = members.filter(|member| member.contains('=')).take(MAX_MEMBERS).collect();
        while members.iter().map(|member| member.len() + 1).sum::<usize>() > MAX_STATE_BYTES + 1 {
            let large = members.iter().rposition(|member| member.len() > LARGE_MEMBER_BYTES);
            members.remove(large.unwrap_or(members.len() - 1));
        }
        Arc::new(Self { parent, state: members.join(",") })
    }

    pub(crate) fn current() -> Option<Arc<Self>> {
        RequestContext::read(|context| context.caller.clone())
    }

    /// Returns the context of a request with this trace, or `None` if no `traceparent` gave the trace.
    pub(crate) fn of_request(trace: TraceId) -> Option<Arc<Self>> {
        trace.span()?;
        Some(Self::current().filter(|caller| caller.parent == trace).unwrap_or_else(|| Self::new(trace, [])))
    }
}
