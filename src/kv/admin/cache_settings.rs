//! The settings that only cache buckets have.

use std::time::Duration;

use prost::Message;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kv::Lifetime;

/// Time to live in a cache bucket that sets none.
pub(crate) const DEFAULT_CACHE_TTL: Duration = Duration::from_secs(300);

/// A cache bucket's gossiped settings. They are appended to the encoding of the common settings, which owns tags 1 to
/// 15.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct CacheSettings {
    #[prost(string, optional, tag = "16")]
    pub(crate) origin: Option<String>,
    #[prost(string, optional, tag = "17")]
    pub(crate) backing: Option<String>,
    #[prost(uint64, tag = "18")]
    pub(crate) stale_while_revalidate_ms: u64,
    #[prost(uint64, tag = "19")]
    pub(crate) stale_if_error_ms: u64,
    #[prost(uint64, tag = "20")]
    pub(crate) negative_ttl_ms: u64,
    #[prost(uint32, tag = "21")]
    pub(crate) ttl_jitter: u32,
    #[prost(uint64, tag = "22")]
    pub(crate) origin_timeout_ms: u64,
}

/// The effective settings that only a cache bucket has.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CacheView {
    /// URL template from which misses are loaded.
    pub origin: Option<String>,
    /// Store bucket that is read on a miss and receives all writes.
    pub backing: Option<String>,
    /// Time after expiry in which a value is served while it is reloaded.
    pub stale_while_revalidate: String,
    /// Time after expiry in which a value is served if its source fails.
    pub stale_if_error: String,
    /// Time for which the absence of a key is cached.
    pub negative_ttl: String,
    /// Maximum percentage by which a loaded value's time to live is randomly shortened.
    pub ttl_jitter: u32,
    /// Time limit for one load from the origin or backing bucket.
    pub origin_timeout: String,
}

impl From<&CacheSettings> for CacheView {
    fn from(settings: &CacheSettings) -> Self {
        let text = |ms| if ms == 0 { "0s".to_owned() } else { Lifetime::For(Duration::from_millis(ms)).to_string() };
        Self {
            origin: settings.origin.clone(),
            backing: settings.backing.clone(),
            stale_while_revalidate: text(settings.stale_while_revalidate_ms),
            stale_if_error: text(settings.stale_if_error_ms),
            negative_ttl: text(settings.negative_ttl_ms),
            ttl_jitter: settings.ttl_jitter,
            origin_timeout: text(settings.origin_timeout_ms),
        }
    }
}
