//! Low-allocation response headers. All values are slices of one buffer, and the request's header map is reused for the
//! response.

use std::io::Write as _;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::kv::wire::date;
use crate::kv::{ETag, wire};
use crate::protocol::types::Wall;

pub(super) const CACHE_STATUS: HeaderName = HeaderName::from_static(wire::cache::CACHE_STATUS);
pub(super) const CONTEXT: HeaderName = HeaderName::from_static(wire::CONTEXT);
const EXPIRES_AT: HeaderName = HeaderName::from_static(wire::EXPIRES_AT);
pub(super) const EXPLAIN: HeaderName = HeaderName::from_static(wire::EXPLAIN);
pub(super) const FLOOR: HeaderName = HeaderName::from_static(wire::FLOOR);
pub(super) const LAYOUT: HeaderName = HeaderName::from_static(wire::LAYOUT);
pub(super) const SLOPPY: HeaderName = HeaderName::from_static(wire::SLOPPY);
pub(super) const REPLAYED: HeaderName = HeaderName::from_static(wire::REPLAYED);
pub(super) const SUPERSEDED: HeaderName = HeaderName::from_static(wire::SUPERSEDED);
pub(super) const REPLICAS: HeaderName = HeaderName::from_static(wire::REPLICAS);
pub(super) const REQUEST_ID: HeaderName = HeaderName::from_static(wire::REQUEST_ID);
pub(super) const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");
pub(super) const SIBLINGS: HeaderName = HeaderName::from_static(wire::SIBLINGS);
pub(super) const VERSION: HeaderName = HeaderName::from_static(wire::VERSION);

/// Buffer capacity that fits the header values of a typical response.
const TYPICAL_BYTES: usize = 384;
/// Number of header values in a typical response.
const TYPICAL_COUNT: usize = 10;

/// Returns the values of a request header. For the few headers of a request, a scan costs less than parsing and hashing
/// `name`.
pub(super) fn values<'a>(request: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a HeaderValue> {
    request.iter().filter(move |(own, _)| own.as_str().eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

/// Returns whether the request belongs to a cache's load lease.
pub(super) fn has_lease(request: &HeaderMap) -> bool {
    values(request, wire::cache::LEASE).next().is_some()
}

/// Builder for response headers.
pub(super) struct Headers {
    map: HeaderMap,
    text: Vec<u8>,
    /// Each header's name and the end offset of its value in `text`.
    written: Vec<(HeaderName, usize)>,
}

impl Headers {
    /// Creates an empty builder that reuses the allocation of `used`.
    pub(super) fn new(mut used: HeaderMap) -> Self {
        used.clear();
        Self { map: used, text: Vec::with_capacity(TYPICAL_BYTES), written: Vec::with_capacity(TYPICAL_COUNT) }
    }

    /// Sets a header to the bytes `write` appends. An invalid header value is omitted; it is still available in the
    /// JSON envelope.
    fn write(&mut self, name: HeaderName, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.text);
        self.written.push((name, self.text.len()));
    }

    pub(super) fn text(&mut self, name: HeaderName, value: &str) {
        self.write(name, |out| out.extend_from_slice(value.as_bytes()));
    }

    /// Sets a prebuilt header value. A buffered value of the same name overrides it.
    pub(super) fn fixed(&mut self, name: HeaderName, value: HeaderValue) {
        self.map.insert(name, value);
    }

    /// Sets a header to slash-separated numbers.
    pub(super) fn numbers<const N: usize>(&mut self, name: HeaderName, numbers: [u64; N]) {
        self.write(name, |out| {
            for (index, number) in numbers.into_iter().enumerate() {
                if index > 0 {
                    out.push(b'/');
                }
                put_decimal(out, number);
            }
        });
    }

    pub(super) fn etag(&mut self, etag: ETag) {
        self.write(http::header::ETAG, |out| put_etag(out, etag));
    }

    /// Sets `Quorate-Version`, which is the ETag of a linearizable key without quotes.
    pub(super) fn version(&mut self, etag: ETag) {
        self.write(VERSION, |out| out.extend_from_slice(&digest_in_hex(etag)));
    }

    pub(super) fn expires_at(&mut self, at: Wall) {
        self.write(EXPIRES_AT, |out| out.extend_from_slice(&date::rfc3339_bytes(at)));
    }

    pub(super) fn last_modified(&mut self, at: Wall) {
        self.write(http::header::LAST_MODIFIED, |out| out.extend_from_slice(&date::http_date(at)));
    }

    /// Sets `Server-Timing`, converting microseconds to milliseconds.
    pub(super) fn timing(&mut self, micros: u128) {
        self.write(SERVER_TIMING, |out| {
            // Writing to a `Vec` cannot fail.
            let _ = write!(out, "total;dur={}.{:03}", micros / 1_000, micros % 1_000);
        });
    }

    pub(super) fn finish(self) -> HeaderMap {
        let Self { mut map, text, written } = self;
        let text = Bytes::from(text);
        let mut from = 0;
        for (name, to) in written {
            if let Ok(value) = HeaderValue::from_maybe_shared(text.slice(from..to)) {
                map.insert(name, value);
            }
            from = to;
        }
        map
    }
}

fn digest_in_hex(etag: ETag) -> [u8; 32] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut hex = [0; 32];
    for (digits, byte) in hex.chunks_exact_mut(2).zip(etag.digest.0) {
        digits.copy_from_slice(&[DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]);
    }
    hex
}

/// Appends the entity tag in quotes.
fn put_etag(out: &mut Vec<u8>, etag: ETag) {
    out.push(b'"');
    out.extend_from_slice(&digest_in_hex(etag));
    if etag.expired > 0 {
        out.push(b'-');
        put_decimal(out, etag.expired as u64);
    }
    out.push(b'"');
}

fn put_decimal(out: &mut Vec<u8>, mut number: u64) {
    let mut digits = [0; 20];
    let mut at = digits.len();
    loop {
        at -= 1;
        digits[at] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return out.extend_from_slice(&digits[at..]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::types::Digest;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn header_values_match_standard_formatting(numbers: [u64; 3], digest: [u8; 16], expired in 0usize..200) {
            let mut used = HeaderMap::new();
            used.insert(FLOOR, HeaderValue::from_static("of the request"));
            let mut headers = Headers::new(used);
            headers.numbers(REPLICAS, numbers);
            let etag = ETag { digest: Digest(digest), expired };
            headers.etag(etag);
            headers.text(CONTEXT, "a\nb");
            let map = headers.finish();
            let [a, b, c] = numbers;
            prop_assert_eq!(map[REPLICAS].to_str().unwrap(), format!("{a}/{b}/{c}"));
            prop_assert_eq!(map[http::header::ETAG].to_str().unwrap(), format!("\"{etag}\""));
            prop_assert_eq!(map.len(), 2, "request headers and invalid values are dropped");
        }
    }
}
