//! Date formats: RFC 3339 for JSON and RFC 9110 for `Last-Modified`. For display only.

use std::fmt::Display;
use std::io::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use httpdate::HttpDate;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::protocol::types::Wall;

/// The last millisecond of the year 9999, the latest time both formats can represent.
const MAX_MILLIS: u64 = 253_402_300_799_999;

fn system_time(at: Wall) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(at.0.min(MAX_MILLIS))
}

/// Formats a date of `N` bytes on the stack.
fn to_array<const N: usize>(date: impl Display) -> [u8; N] {
    let mut text = [0; N];
    let written = write!(&mut text[..], "{date}");
    debug_assert!(written.is_ok(), "a date up to the year 9999 has a fixed length");
    text
}

/// Formats a time as `2026-01-01T00:00:00.000Z`, clamped to the year 9999.
#[must_use]
pub fn rfc3339(at: Wall) -> String {
    String::from_utf8_lossy(&rfc3339_bytes(at)).into_owned()
}

/// Like [`rfc3339`]. Does not allocate, because every cache hit needs one.
pub(crate) fn rfc3339_bytes(at: Wall) -> [u8; 24] {
    to_array(humantime::format_rfc3339_millis(system_time(at)))
}

/// Parses an RFC 3339 time from 1970 onwards, rounding down to milliseconds.
#[must_use]
pub fn parse_rfc3339(text: &str) -> Option<Wall> {
    let at = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    u64::try_from(at.unix_timestamp_nanos() / 1_000_000).ok().map(Wall)
}

/// Formats a time as `Thu, 01 Jan 1970 00:00:00 GMT`. Does not allocate, because every value response needs one.
#[must_use]
pub(crate) fn http_date(at: Wall) -> [u8; 29] {
    to_array(HttpDate::from(system_time(at)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn known_dates() {
        // RFC 9110's own example, and a leap day.
        assert_eq!(http_date(Wall(784_111_777_000)), *b"Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(http_date(Wall(u64::MAX)), *b"Fri, 31 Dec 9999 23:59:59 GMT");
        assert_eq!(rfc3339(Wall(0)), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(Wall(951_782_400_123)), "2000-02-29T00:00:00.123Z");
        assert_eq!(rfc3339(Wall(u64::MAX)), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn invalid_dates_are_rejected() {
        for bad in [
            "",
            "2001-02-29T00:00:00.000Z",
            "2001-03-00T00:00:00.000Z",
            "2001-13-01T00:00:00.000Z",
            "2001-01-01T24:00:00.000Z",
            "é001-01-01T00:00:00.00Z",
        ] {
            assert_eq!(parse_rfc3339(bad), None, "{bad}");
        }
    }

    proptest! {
        #[test]
        fn dates_round_trip(ms in 0..=MAX_MILLIS) {
            prop_assert_eq!(parse_rfc3339(&rfc3339(Wall(ms))), Some(Wall(ms)));
        }
    }
}
