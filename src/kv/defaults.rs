//! The bucket settings that decide the options of a request.

use std::time::Duration;

use super::admin::{BucketSpec, BucketView, CacheView, Precondition, parse_blind_writes};
use super::{Error, ErrorCode};
use crate::causality::BlindWrites;
use crate::quorum::Level;
use crate::ring::BucketKind;
use crate::types::parse;

/// Time limit of [`Kv::configure_bucket`](super::Kv::configure_bucket).
pub(crate) const CONFIGURE_TIMEOUT: Duration = Duration::from_secs(30);

/// A bucket's defaults for requests that do not specify their own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct BucketDefaults {
    /// Read consistency level.
    pub r: Level,
    /// Write consistency level.
    pub w: Level,
    /// Whether requests use a sloppy quorum.
    pub sloppy: bool,
    /// Whether a write needs the context of a read to replace the current value.
    pub needs_context: bool,
    /// Extra time that a read needs if a cache loads the key from its origin or backing bucket.
    pub load_timeout: Duration,
}

impl Default for BucketDefaults {
    fn default() -> Self {
        Self { r: Level::Quorum, w: Level::Quorum, sloppy: false, needs_context: true, load_timeout: Duration::ZERO }
    }
}

impl BucketDefaults {
    /// Extracts the defaults from a bucket's settings.
    pub(crate) fn of(view: &BucketView, cache: Option<&CacheView>) -> Result<Self, Error> {
        let level = |text: &str| {
            text.parse::<Level>().map_err(|error| Error::refused(ErrorCode::Unexpected, error.to_string()))
        };
        let is_cache = view.kind() == Some(BucketKind::Cache);
        let needs_context = match parse_blind_writes(&view.blind_writes) {
            _ if is_cache => false,
            Some(BlindWrites::Overwrite) => false,
            Some(BlindWrites::Sibling) => view.kind() != Some(BucketKind::LastWriteWins),
            Some(BlindWrites::Reject) | None => true,
        };
        let r = if is_cache { Level::One } else { level(&view.r)? };
        let source = cache.filter(|cache| cache.origin.is_some() || cache.backing.is_some());
        let load_timeout = source.and_then(|cache| parse::duration(&cache.origin_timeout).ok()).unwrap_or_default();
        Ok(Self { r, w: level(&view.w)?, sloppy: view.sloppy, needs_context, load_timeout })
    }
}

/// Parses the JSON form of a bucket's settings.
pub(crate) fn parse_spec(settings: serde_json::Value) -> Result<BucketSpec, Error> {
    serde_path_to_error::deserialize(settings)
        .map_err(|error| Error::refused(ErrorCode::BadParameter, format!("invalid bucket settings: {error}")))
}

/// Returns the precondition under which any settings of the bucket are replaced.
pub(crate) fn replace_any(view: &BucketView) -> Precondition {
    Precondition { matches: view.configured.then(|| "*".into()), absent: false }
}
