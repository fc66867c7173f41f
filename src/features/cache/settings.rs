//! Validation and defaults of a cache bucket's settings.

use std::time::Duration;

use crate::kv::admin::{BucketSpec, CacheSettings};
use crate::kv::cache::MAX_LOAD_TIME;
use crate::kv::millis;
use crate::kv::{Error, LONGEST_TTL, Lifetime};
use crate::protocol::ring::Role;
use crate::protocol::types::parse;

pub(crate) const DEFAULT_TTL: Duration = crate::kv::admin::DEFAULT_CACHE_TTL;
const DEFAULT_NEGATIVE_TTL: Duration = Duration::from_secs(5);
const DEFAULT_LOAD_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_JITTER_PERCENT: u32 = 10;
const MAX_JITTER_PERCENT: u32 = 50;

pub(super) fn ttl_required() -> Error {
    Error::bad_parameter("ttl cannot be never in a cache bucket; use a time")
}

/// Returns the cache settings in `spec` with defaults filled in, or `None` for a store bucket.
pub(crate) fn parse_settings(spec: &BucketSpec, role: Role) -> Result<Option<CacheSettings>, Error> {
    if role == Role::Store {
        return match first_cache_setting(spec) {
            Some(name) => {
                Err(Error::bad_parameter(format!("{name} applies only to cache buckets; create one with role=cache")))
            }
            None => Ok(None),
        };
    }
    if spec.origin.is_some() && spec.backing.is_some() {
        return Err(Error::bad_parameter("a cache bucket has one source; set origin or backing, not both"));
    }
    if spec.ttl.as_deref().is_some_and(|text| text.parse() == Ok(Lifetime::Forever)) {
        return Err(ttl_required());
    }
    if let Some((region, _)) = spec.regions.iter().find(|(_, n)| **n == 0) {
        return Err(Error::bad_parameter(format!(
            "regions: {region:?} must be at least 1, because each region has its own cache"
        )));
    }
    let ttl_jitter = spec.ttl_jitter.unwrap_or(DEFAULT_JITTER_PERCENT);
    if ttl_jitter > MAX_JITTER_PERCENT {
        return Err(Error::bad_parameter(format!(
            "ttl_jitter must be 0 to {MAX_JITTER_PERCENT} percent, got {ttl_jitter}"
        )));
    }
    let origin_timeout_ms = time_ms("origin_timeout", &spec.origin_timeout, DEFAULT_LOAD_TIMEOUT)?;
    if !(1..=millis(MAX_LOAD_TIME)).contains(&origin_timeout_ms) {
        return Err(Error::bad_parameter(format!(
            "origin_timeout must be 1ms to {MAX_LOAD_TIME:?}, got {origin_timeout_ms}ms"
        )));
    }
    Ok(Some(CacheSettings {
        origin: spec.origin.clone(),
        backing: spec.backing.clone(),
        stale_while_revalidate_ms: time_ms("stale_while_revalidate", &spec.stale_while_revalidate, Duration::ZERO)?,
        stale_if_error_ms: time_ms("stale_if_error", &spec.stale_if_error, Duration::ZERO)?,
        negative_ttl_ms: time_ms("negative_ttl", &spec.negative_ttl, DEFAULT_NEGATIVE_TTL)?,
        ttl_jitter,
        origin_timeout_ms,
    }))
}

fn first_cache_setting(spec: &BucketSpec) -> Option<&'static str> {
    let settings = [
        ("origin", spec.origin.is_some()),
        ("backing", spec.backing.is_some()),
        ("stale_while_revalidate", spec.stale_while_revalidate.is_some()),
        ("stale_if_error", spec.stale_if_error.is_some()),
        ("negative_ttl", spec.negative_ttl.is_some()),
        ("ttl_jitter", spec.ttl_jitter.is_some()),
        ("origin_timeout", spec.origin_timeout.is_some()),
    ];
    settings.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
}

fn time_ms(name: &str, text: &Option<String>, default: Duration) -> Result<u64, Error> {
    match text.as_deref().map_or(Ok(default), parse::duration_or_seconds) {
        Ok(time) if time <= LONGEST_TTL => Ok(millis(time)),
        Ok(_) => Err(Error::bad_parameter(format!("{name} must be at most {}", Lifetime::For(LONGEST_TTL)))),
        Err(error) => Err(Error::bad_parameter(format!("{name} {error}"))),
    }
}
