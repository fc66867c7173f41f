//! HTTP headers of cache buckets.

use crate::kv::cache::CacheOutcome;

/// Response header that reports how a cache bucket answered (RFC 9211).
pub(crate) const CACHE_STATUS: &str = "cache-status";
/// Header that requests, grants, renews or ends a load lease.
pub(crate) const LEASE: &str = "quorate-lease";
/// Request header that makes a write fail unless its bucket has this role.
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) const ROLE: &str = "quorate-role";
/// Error code of a failed origin request.
pub(crate) const ORIGIN_FAILED: &str = "origin_failed";

/// Returns the `Cache-Status` value for an outcome.
#[must_use]
pub(crate) const fn status_text(outcome: CacheOutcome) -> &'static str {
    match outcome {
        CacheOutcome::Hit => "quorate; hit",
        CacheOutcome::Stale => "quorate; hit; detail=stale",
        CacheOutcome::Loaded => "quorate; fwd=miss",
        CacheOutcome::Miss => "quorate; detail=miss",
        CacheOutcome::Pending => "quorate; detail=pending",
    }
}

/// Parses a `Cache-Status` value, ignoring the entries that proxies have appended.
#[must_use]
pub(crate) fn parse_status(text: &str) -> Option<CacheOutcome> {
    use CacheOutcome::{Hit, Loaded, Miss, Pending, Stale};
    let first = text.split(',').next()?.trim();
    [Hit, Stale, Loaded, Miss, Pending].into_iter().find(|outcome| status_text(*outcome) == first)
}
