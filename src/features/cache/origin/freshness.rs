//! Decides for how long a shared cache may use an origin's response (RFC 9111, RFC 5861).

use http::{HeaderMap, StatusCode, header};

use super::fields::Directive::{
    MaxAge, MustRevalidate, NoCache, NoStore, Private, ProxyRevalidate, Public, SharedMaxAge, StaleIfError,
    StaleWhileRevalidate,
};
use super::fields::{self, CacheControl};
use crate::features::cache::messages::{CacheRecord, Validators};
use crate::kv::millis;
use crate::protocol::types::{Mono, Wall};

/// The times of one request and its response.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    pub(super) sent: Mono,
    pub(super) received: Mono,
    pub(super) received_at: Wall,
}

/// The caching rules of one response, which may be a redirect.
pub(super) struct Freshness {
    pub(super) cache_control: CacheControl,
    pub(super) expires: Option<u64>,
    pub(super) may_store: bool,
    may_reuse: bool,
    /// `None` if the origin leaves the lifetime to the cache.
    lifetime_ms: Option<u64>,
    initial_age_ms: u64,
    received: Mono,
}

/// The times from now at which a response's uses end. They are negative if they have passed.
#[derive(Clone, Copy)]
struct TimeLeft {
    fresh_ms: i128,
    while_revalidating_ms: i128,
    on_error_ms: i128,
}

impl Freshness {
    /// Reads a response's rules. For a 304, `stored` supplies the fields that it omits (section 3.2).
    pub(super) fn new(status: StatusCode, headers: &HeaderMap, stored: &Validators, timing: Timing) -> Self {
        let cache_control = CacheControl::parse(headers, &stored.cache_control);
        let expires = fields::date(headers, header::EXPIRES).or(stored.expires);
        let date = fields::date(headers, header::DATE).filter(|date| *date > 0).unwrap_or(timing.received_at.0);

        // Section 4.2.1.
        let lifetime_ms = (cache_control.time_ms(SharedMaxAge).or_else(|| cache_control.time_ms(MaxAge)))
            .or_else(|| expires.map(|expires| expires.saturating_sub(date)));

        // Section 4.2.3. `Date` is rounded down to a second, so the apparent age is too.
        let apparent_age_ms = timing.received_at.0.saturating_sub(date) / 1000 * 1000;
        let corrected_age_ms = fields::age_ms(headers) + millis(timing.received.since(timing.sent));

        // Sections 3 and 4.1.
        let always_varies = fields::members(headers, header::VARY).iter().any(|name| name == "*");
        let may_store = !always_varies && !cache_control.has_any(&[NoStore, Private]);
        let is_temporary = matches!(status.as_u16(), 302 | 303 | 307);
        let is_cacheable = !is_temporary || lifetime_ms.is_some() || cache_control.has_any(&[Public]);

        Self {
            may_reuse: may_store && is_cacheable && !cache_control.has_any(&[NoCache]),
            initial_age_ms: apparent_age_ms.max(corrected_age_ms),
            received: timing.received,
            cache_control,
            expires,
            may_store,
            lifetime_ms,
        }
    }

    fn age_ms(&self, now: Mono) -> u64 {
        self.initial_age_ms.saturating_add(millis(now.since(self.received)))
    }

    /// `defaults` has the bucket's lifetimes. Its TTL starts now, and limits the origin's.
    fn time_left(&self, defaults: &CacheRecord, now: Mono) -> TimeLeft {
        let lifetime_ms = if self.may_reuse { self.lifetime_ms } else { Some(0) };
        let left_ms = lifetime_ms.map_or(i128::MAX, |lifetime| i128::from(lifetime) - i128::from(self.age_ms(now)));
        let fresh_ms = left_ms.min(defaults.ttl_ms.into());
        // Section 4.2.4. For a shared cache, `s-maxage` implies `proxy-revalidate`.
        let forbids_stale = self.cache_control.has_any(&[MustRevalidate, ProxyRevalidate, SharedMaxAge]);
        let may_be_stale = self.may_reuse && !forbids_stale && defaults.value.is_some();
        let end_of = |directive, default_ms| {
            let window_ms = if may_be_stale { self.cache_control.time_ms(directive).unwrap_or(default_ms) } else { 0 };
            fresh_ms + i128::from(window_ms)
        };
        TimeLeft {
            fresh_ms,
            while_revalidating_ms: end_of(StaleWhileRevalidate, defaults.stale_while_revalidate_ms),
            on_error_ms: end_of(StaleIfError, defaults.stale_if_error_ms),
        }
    }

    /// Adjusts `record`, which has the bucket's lifetimes, to this response and the redirects that led to it. Each use
    /// of the record ends as soon as one of them requires it.
    pub(super) fn apply(&self, record: CacheRecord, redirects: &[Self], now: Mono) -> CacheRecord {
        let left = redirects.iter().fold(self.time_left(&record, now), |left, redirect| {
            let other = redirect.time_left(&record, now);
            TimeLeft {
                fresh_ms: left.fresh_ms.min(other.fresh_ms),
                while_revalidating_ms: left.while_revalidating_ms.min(other.while_revalidating_ms),
                on_error_ms: left.on_error_ms.min(other.on_error_ms),
            }
        });
        let age_ms = self.age_ms(now);
        let age_after = |time_ms: i128| u64::try_from((i128::from(age_ms) + time_ms).max(0)).unwrap_or(u64::MAX);
        let ttl_ms = age_after(left.fresh_ms);
        CacheRecord {
            age_ms,
            ttl_ms,
            stale_while_revalidate_ms: age_after(left.while_revalidating_ms) - ttl_ms,
            stale_if_error_ms: age_after(left.on_error_ms) - ttl_ms,
            ..record
        }
    }
}

/// Returns whether a response's validators show that it describes another value than the stored one (section 4.3.4).
pub(super) fn contradicts(headers: &HeaderMap, stored: &Validators) -> bool {
    let opaque = |etag: &str| etag.trim_start_matches("W/").to_owned();
    match (fields::validator(headers, header::ETAG), fields::validator(headers, header::LAST_MODIFIED)) {
        (Some(etag), _) => stored.etag.as_deref().map(opaque) != Some(opaque(&etag)),
        (None, Some(date)) => stored.last_modified.as_ref().is_some_and(|stored| *stored != date),
        (None, None) => false,
    }
}
