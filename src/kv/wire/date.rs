//! Date formats: RFC 3339 for JSON and RFC 9110 for `Last-Modified`. For display only.

use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, UtcDateTime};

use crate::protocol::types::Wall;

/// The last millisecond of the year 9999, the latest time both formats can represent.
const MAX_MILLIS: u64 = 253_402_300_799_999;

fn date_time(at: Wall) -> UtcDateTime {
    UtcDateTime::from_unix_timestamp((at.0.min(MAX_MILLIS) / 1000).cast_signed()).unwrap_or(UtcDateTime::UNIX_EPOCH)
}

/// Fills `field` with the last decimal digits of `number`.
fn put_digits(field: &mut [u8], number: impl Into<i32>) {
    let mut number = number.into().unsigned_abs();
    for digit in field.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// Fills the digits of `00:00:00`.
fn put_time(field: &mut [u8], at: UtcDateTime) {
    put_digits(&mut field[0..2], at.hour());
    put_digits(&mut field[3..5], at.minute());
    put_digits(&mut field[6..8], at.second());
}

/// Formats a time as `2026-01-01T00:00:00.000Z`, clamped to the year 9999.
#[must_use]
pub fn rfc3339(at: Wall) -> String {
    String::from_utf8_lossy(&rfc3339_bytes(at)).into_owned()
}

/// Like [`rfc3339`]. Avoids the formatting machinery, because every cache hit needs one.
pub(crate) fn rfc3339_bytes(at: Wall) -> [u8; 24] {
    let mut text = *b"0000-00-00T00:00:00.000Z";
    put_digits(&mut text[20..23], (at.0.min(MAX_MILLIS) % 1000) as u16);
    let at = date_time(at);
    let (year, month, day) = at.to_calendar_date();
    put_digits(&mut text[0..4], year);
    put_digits(&mut text[5..7], u8::from(month));
    put_digits(&mut text[8..10], day);
    put_time(&mut text[11..19], at);
    text
}

/// Parses an RFC 3339 time from 1970 onwards, rounding down to milliseconds.
#[must_use]
pub fn parse_rfc3339(text: &str) -> Option<Wall> {
    let at = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    u64::try_from(at.unix_timestamp_nanos() / 1_000_000).ok().map(Wall)
}

/// Formats a time as `Thu, 01 Jan 1970 00:00:00 GMT`. Does not allocate, because every value response needs one.
#[must_use]
pub fn http_date(at: Wall) -> [u8; 29] {
    const DAYS: &[u8] = b"MonTueWedThuFriSatSun";
    const MONTHS: &[u8] = b"JanFebMarAprMayJunJulAugSepOctNovDec";
    let mut text = *b"Day, 00 Mon 0000 00:00:00 GMT";
    let at = date_time(at);
    let (year, month, day) = at.to_calendar_date();
    text[0..3].copy_from_slice(&DAYS[3 * usize::from(at.weekday().number_days_from_monday())..][..3]);
    put_digits(&mut text[5..7], day);
    text[8..11].copy_from_slice(&MONTHS[3 * usize::from(u8::from(month) - 1)..][..3]);
    put_digits(&mut text[12..16], year);
    put_time(&mut text[17..25], at);
    text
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

    proptest::proptest! {
        #[test]
        fn formats_match_those_of_the_date_crates(millis in 0..=MAX_MILLIS) {
            let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(millis);
            assert_eq!(rfc3339(Wall(millis)), humantime::format_rfc3339_millis(time).to_string());
            assert_eq!(http_date(Wall(millis)), httpdate::fmt_http_date(time).as_bytes());
        }
    }
}
