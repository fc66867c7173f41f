//! Applies an origin's caching headers as a shared cache does (RFC 9111, RFC 5861).

use std::time::{Duration, UNIX_EPOCH};

use http::{HeaderMap, HeaderName, header};

use crate::cache::entry::millis;
use crate::transport::messages::cache::{CacheRecord, Validators};
use crate::types::Wall;

/// Returns all values of a header, joined by commas.
pub(super) fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<String> {
    let values: Vec<&str> = headers.get_all(name).iter().filter_map(|value| value.to_str().ok()).collect();
    (!values.is_empty()).then(|| values.join(", "))
}

/// Adjusts `record`, which has the bucket's lifetimes, to a response. After a 304, the record's validators supply the
/// headers that the response omits.
pub(super) fn apply(mut record: CacheRecord, headers: &HeaderMap, now: Wall) -> CacheRecord {
    let stored = *record.validators.take().unwrap_or_default();
    let cache_control = header_text(headers, header::CACHE_CONTROL).unwrap_or(stored.cache_control);
    let has = |name| directive(&cache_control, name).is_some();
    let time_ms = |name| directive(&cache_control, name).map(seconds_as_ms);
    let varies = header_text(headers, header::VARY).is_some_and(|vary| vary.contains('*'));
    let may_store = !(has("no-store") || has("private") || varies);
    let may_reuse = may_store && !has("no-cache");

    record.age_ms = header_text(headers, header::AGE).map_or(0, |age| seconds_as_ms(&age));
    let lifetime_ms = time_ms("s-maxage").or_else(|| time_ms("max-age")).or_else(|| expires_in_ms(headers, now));
    let limit_ms = if may_reuse { lifetime_ms.unwrap_or(u64::MAX) } else { 0 };
    record.ttl_ms = record.ttl_ms.saturating_add(record.age_ms).min(limit_ms);

    let may_be_stale = may_reuse && record.value.is_some() && !has("must-revalidate") && !has("proxy-revalidate");
    let window_ms = |name, default| if may_be_stale { time_ms(name).unwrap_or(default) } else { 0 };
    record.stale_while_revalidate_ms = window_ms("stale-while-revalidate", record.stale_while_revalidate_ms);
    record.stale_if_error_ms = window_ms("stale-if-error", record.stale_if_error_ms);

    let etag = header_text(headers, header::ETAG).or(stored.etag);
    let last_modified = header_text(headers, header::LAST_MODIFIED).or(stored.last_modified);
    if may_store && record.value.is_some() && (etag.is_some() || last_modified.is_some()) {
        record.validators = Some(Box::new(Validators { etag, last_modified, cache_control, ..stored }));
    }
    record
}

/// Returns the argument of a `Cache-Control` directive, which is empty if it has none.
fn directive<'a>(cache_control: &'a str, name: &str) -> Option<&'a str> {
    cache_control.split(',').find_map(|item| {
        let (found, argument) = item.split_once('=').unwrap_or((item, ""));
        found.trim().eq_ignore_ascii_case(name).then(|| argument.trim().trim_matches('"'))
    })
}

/// Parses a number of seconds. An invalid number counts as zero.
fn seconds_as_ms(text: &str) -> u64 {
    text.parse::<u64>().unwrap_or(0).saturating_mul(1000)
}

/// Returns the lifetime that `Expires` specifies. An invalid date means already expired.
fn expires_in_ms(headers: &HeaderMap, now: Wall) -> Option<u64> {
    let expires = httpdate::parse_http_date(&header_text(headers, header::EXPIRES)?).unwrap_or(UNIX_EPOCH);
    let date = header_text(headers, header::DATE).and_then(|date| httpdate::parse_http_date(&date).ok());
    Some(expires.duration_since(date.unwrap_or(UNIX_EPOCH + Duration::from_millis(now.0))).map_or(0, millis))
}
