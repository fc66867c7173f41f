//! Request IDs and W3C Trace Context trace IDs.
//!
//! The trace ID from a client's `traceparent` header is passed to every node involved in the request and appears in
//! their logs. If the trace is sampled, the ID of the parent span travels with it.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::num::{NonZeroU64, NonZeroU128};

/// The trace ID and request ID of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Trace {
    /// The trace ID supplied by the client.
    pub id: TraceId,
    /// The `Quorate-Request-Id` assigned by the node that received the request.
    pub request: Option<RequestName>,
}

impl From<TraceId> for Trace {
    fn from(id: TraceId) -> Self {
        Self { id, request: None }
    }
}

/// The ID of an HTTP request: a process identifier and a sequence number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestName {
    /// 48 random bits that identify the server process.
    pub boot: u64,
    /// Number of earlier requests to that process.
    pub count: u64,
}

impl RequestName {
    /// Formats the ID for headers and logs, such as `5f0c3a9b21de-1f`.
    #[must_use]
    pub fn text(self) -> String {
        let Self { boot, count } = self;
        // Every response has this header, and `format!` would cost more than the rest of building it.
        let digit = |number: u64, at: u32| b"0123456789abcdef"[(number >> (4 * at)) as usize & 15];
        let digits = (64 - count.leading_zeros()).div_ceil(4).max(1);
        let mut text = Vec::with_capacity(13 + digits as usize);
        text.extend((0..12).rev().map(|at| digit(boot, at)));
        text.push(b'-');
        text.extend((0..digits).rev().map(|at| digit(count, at)));
        String::from_utf8(text).unwrap_or_default()
    }

    /// Derives a trace ID for a request that has none: the same digits, with zeros in place of the dash.
    #[must_use]
    pub const fn as_trace(self) -> Option<TraceId> {
        TraceId::from_bits((self.boot as u128) << 80 | self.count as u128)
    }
}

/// The id of a trace: 128 bits, never all zero. Written as 32 hexadecimal digits.
///
/// One that was parsed from a `traceparent` header also keeps the parent span and the sampling flag. Comparisons ignore
/// both.
#[derive(Clone, Copy, Eq)]
pub struct TraceId {
    bits: NonZeroU128,
    span: Option<NonZeroU64>,
    is_sampled: bool,
}

impl PartialEq for TraceId {
    fn eq(&self, other: &Self) -> bool {
        self.bits == other.bits
    }
}

impl PartialOrd for TraceId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for TraceId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.bits.cmp(&other.bits)
    }
}

impl Hash for TraceId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.bits.hash(state);
    }
}

impl TraceId {
    /// Creates a trace ID, or returns `None` if `bits` is zero.
    #[must_use]
    pub const fn from_bits(bits: u128) -> Option<Self> {
        match NonZeroU128::new(bits) {
            Some(bits) => Some(Self { bits, span: None, is_sampled: false }),
            None => None,
        }
    }

    /// Returns the ID as an integer.
    #[must_use]
    pub const fn bits(self) -> u128 {
        self.bits.get()
    }

    /// Returns the span that later ones are children of.
    pub(crate) const fn span(self) -> Option<NonZeroU64> {
        self.span
    }

    pub(crate) const fn is_sampled(self) -> bool {
        self.is_sampled
    }

    pub(crate) const fn with_span(self, span: Option<NonZeroU64>, is_sampled: bool) -> Self {
        Self { span, is_sampled, ..self }
    }

    /// Builds a `traceparent` header. Without a parent span, the parent ID is derived from the trace ID.
    #[must_use]
    pub fn traceparent(self) -> String {
        let parent = self.span.map_or(self.bits() as u64 | 1, NonZeroU64::get);
        format!("00-{self}-{parent:016x}-{:02x}", u8::from(self.is_sampled))
    }

    /// Parses a `traceparent` header. Returns `None` for an invalid header, which callers should
    /// ignore.
    ///
    /// As the standard requires, the prefix of a header with a newer version is parsed as version 00.
    #[must_use]
    pub fn of_traceparent(header: &[u8]) -> Option<Self> {
        let (known, rest) = header.split_at_checked(55)?;
        let [version @ .., b'-'] = &known[..3] else { return None };
        let version = hex(version)?;
        let ends = match version {
            0 => rest.is_empty(),
            0xff => false,
            _ => rest.is_empty() || rest[0] == b'-',
        };

        let trace = &known[3..35];
        let parent = &known[36..52];
        let flags = &known[53..55];
        let parted = known[35] == b'-' && known[52] == b'-';
        if !ends || !parted {
            return None;
        }

        let parent = NonZeroU64::new(hex(parent)? as u64)?;
        let is_sampled = hex(flags)? & 1 == 1;
        Some(Self::from_bits(hex(trace)?)?.with_span(Some(parent), is_sampled))
    }
}

/// Parses up to 32 hexadecimal digits. The standard allows only lower case.
fn hex(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |value, digit| {
        let digit = match digit {
            b'0'..=b'9' => digit - b'0',
            b'a'..=b'f' => digit - b'a' + 10,
            _ => return None,
        };
        Some(value << 4 | u128::from(digit))
    })
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.bits)
    }
}

impl fmt::Debug for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TraceId({self})")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_valid_traceparent_and_rejects_invalid() {
        const TRACE: u128 = 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736;
        let valid = [
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00",
            // Future versions start with the fields of version 00.
            "cc-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "cc-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-what-the-future-will-be-like",
        ];
        for header in valid {
            assert_eq!(TraceId::of_traceparent(header.as_bytes()).map(TraceId::bits), Some(TRACE), "{header}");
        }
        for header in &valid[..2] {
            assert_eq!(TraceId::of_traceparent(header.as_bytes()).unwrap().traceparent(), *header);
        }
        let invalid = [
            "",
            "00",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-0x",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01 ",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7",
            "00_4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736_00f067aa0ba902b7-01",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "cc-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01.more",
        ];
        for header in invalid {
            assert_eq!(TraceId::of_traceparent(header.as_bytes()), None, "{header}");
        }
    }

    #[test]
    fn request_id_converts_to_trace_id() {
        let name = RequestName { boot: 0x0123_4567_89ab, count: 0x1f };
        assert_eq!(name.text(), "0123456789ab-1f");
        assert_eq!(RequestName { count: 0, ..name }.text(), "0123456789ab-0");
        assert_eq!(name.as_trace().unwrap().to_string(), "0123456789ab0000000000000000001f");
    }

    proptest! {
        #[test]
        fn traceparent_parser_never_panics(header: Vec<u8>, at in 0..55usize, other: u8) {
            let _ = TraceId::of_traceparent(&header);
            let mut near = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".to_vec();
            near[at] = other;
            let _ = TraceId::of_traceparent(&near);
        }

        #[test]
        fn trace_id_round_trips_through_traceparent(bits in 1u128..) {
            let id = TraceId::from_bits(bits).unwrap();
            prop_assert_eq!(TraceId::of_traceparent(id.traceparent().as_bytes()), Some(id));
        }
    }
}
