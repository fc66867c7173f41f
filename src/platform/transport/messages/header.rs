//! The layouts, deadline and trace of a peer request, and their encoding in a [`Request`].
//!
//! In protocol 2, a span ID follows the layout versions in
//! [`Request::also`]. Only this module reads that list. Other code uses a [`RequestHeader`].

use super::{Request, RequestBody};
use crate::protocol::types::TraceId;

/// Precedes a span ID in [`Request::also`].
const SPAN_FOLLOWS: u64 = u64::MAX;

/// Everything in a peer request but its body.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct RequestHeader {
    /// Newest layout version known to the sender, or 0 if it has none.
    pub(crate) newest_layout: u64,
    /// Newest layout version in which the request counts towards a quorum, or 0 if there is no quorum.
    pub(crate) counted: u64,
    /// Older layout versions in which it also counts, newest first.
    pub(crate) older_layouts: Vec<u64>,
    /// Time left until the deadline, in microseconds.
    pub(crate) budget_us: u64,
    pub(crate) trace: Option<TraceId>,
}

impl RequestHeader {
    #[inline]
    pub(crate) fn into_request(self, body: RequestBody) -> Request {
        let mut request = Request {
            head: self.newest_layout,
            counted: self.counted,
            also: self.older_layouts,
            budget_us: self.budget_us,
            ..Request::new(body)
        };
        request.set_trace(self.trace);
        request
    }
}

/// Every layout version in which a request counts, newest first. Outside a layout change, it needs no allocation.
#[derive(Clone, Debug)]
pub(crate) enum CountedLayouts {
    One(u64),
    Several(Vec<u64>),
}

impl CountedLayouts {
    #[inline]
    pub(crate) fn new(newest: u64, mut older: Vec<u64>) -> Self {
        if older.is_empty() {
            return Self::One(newest);
        }
        older.insert(0, newest);
        Self::Several(older)
    }

    #[inline]
    pub(crate) fn as_slice(&self) -> &[u64] {
        match self {
            Self::One(version) => std::slice::from_ref(version),
            Self::Several(versions) => versions,
        }
    }
}

impl Request {
    #[inline]
    pub(crate) fn into_parts(mut self) -> (RequestHeader, Option<RequestBody>) {
        let trace = self.trace();
        self.remove_span();
        let header = RequestHeader {
            newest_layout: self.head,
            counted: self.counted,
            older_layouts: self.also,
            budget_us: self.budget_us,
            trace,
        };
        (header, self.ask)
    }

    /// Attaches a trace ID to the request.
    #[must_use]
    pub(crate) fn traced(mut self, trace: Option<TraceId>) -> Self {
        self.set_trace(trace);
        self
    }

    /// Returns the request's trace ID, if any.
    #[must_use]
    pub fn trace(&self) -> Option<TraceId> {
        let trace = TraceId::from_bits(u128::from(self.trace_upper) << 64 | u128::from(self.trace_lower))?;
        match self.also[..] {
            [.., SPAN_FOLLOWS, span] => Some(trace.with_span(span.try_into().ok(), true)),
            _ => Some(trace),
        }
    }

    fn set_trace(&mut self, trace: Option<TraceId>) {
        self.remove_span();
        if let Some(sampled) = trace.filter(|trace| trace.is_sampled()) {
            self.also.extend([SPAN_FOLLOWS, sampled.span().map_or(0, Into::into)]);
        }
        let bits = trace.map_or(0, TraceId::bits);
        self.trace_upper = (bits >> 64) as u64;
        self.trace_lower = bits as u64;
    }

    fn remove_span(&mut self) {
        if let [.., SPAN_FOLLOWS, _] = self.also[..] {
            self.also.truncate(self.also.len() - 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;
    use crate::platform::transport::messages::Read;

    #[test]
    fn span_follows_the_layout_versions_and_is_not_taken_for_one() {
        let plain = TraceId::from_bits((1 << 64) + 2).unwrap();
        let span_of = |header: &RequestHeader| header.trace.map(|trace| (trace.span(), trace.is_sampled()));
        for (trace, encoded) in [
            (None, vec![4]),
            (Some(plain), vec![4]),
            (Some(plain.with_span(None, true)), vec![4, u64::MAX, 0]),
            (Some(plain.with_span(NonZeroU64::new(9), true)), vec![4, u64::MAX, 9]),
        ] {
            let sent = RequestHeader { newest_layout: 6, counted: 5, older_layouts: vec![4], budget_us: 100, trace };
            let request = sent.clone().into_request(RequestBody::Read(Read::default()));
            assert_eq!(request.also, encoded);
            assert_eq!(request.clone().traced(trace), request);
            let (received, _) = request.into_parts();
            assert_eq!(received, sent);
            assert_eq!(span_of(&received), span_of(&sent));
            assert_eq!(CountedLayouts::new(received.counted, received.older_layouts).as_slice(), [5, 4]);
        }
    }
}
