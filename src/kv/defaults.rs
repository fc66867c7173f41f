//! The bucket settings that decide the options of a request.

use std::time::Duration;

use super::admin::{BucketDetails, BucketRules, BucketView, Precondition, parse_blind_writes};
use super::{Error, ErrorCode, WriteOptions};
use crate::protocol::causality::BlindWrites;
use crate::protocol::quorum::Level;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::parse;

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
    /// For a linearizable bucket, the time by which a value may expire early. Locks need it.
    pub max_clock_drift: Option<Duration>,
    /// Whether the bucket is known not to be a cache.
    pub(crate) is_store: bool,
    /// Whether a write without a context replaces only the versions that its replicas have.
    pub(crate) replaces_only_seen: bool,
    /// Whether a write that needs a context may ask to overwrite instead.
    pub(crate) accepts_overwrite: bool,
    /// Longest time for which a cache records the absence of a key.
    pub(crate) negative_ttl: Duration,
    /// Maximum size of a value in bytes.
    pub(crate) max_value: u64,
}

impl Default for BucketDefaults {
    fn default() -> Self {
        Self {
            r: Level::Quorum,
            w: Level::Quorum,
            sloppy: false,
            needs_context: true,
            load_timeout: Duration::ZERO,
            max_clock_drift: None,
            is_store: false,
            replaces_only_seen: true,
            accepts_overwrite: false,
            negative_ttl: Duration::ZERO,
            max_value: BucketRules::BUILT_IN.max_value,
        }
    }
}

impl BucketDefaults {
    /// Derives the defaults from a bucket's resolved rules. `kind` is `None` for a kind that this version does not know.
    pub(crate) fn new(rules: &BucketRules, kind: Option<BucketKind>, load_timeout: Duration) -> Self {
        let is_cache = kind == Some(BucketKind::Cache);
        let needs_context = match rules.blind_writes {
            _ if is_cache => false,
            BlindWrites::Overwrite => false,
            BlindWrites::Sibling => {
                !matches!(kind, Some(BucketKind::LastWriteWins | BucketKind::Linearizable | BucketKind::Mergeable(_)))
            }
            BlindWrites::Reject => true,
        };
        // In a cache with a source, `r` is the level of a load.
        let r = if load_timeout.is_zero() { rules.r } else { Level::One };
        let is_store = kind.is_some() && !is_cache;
        let replaces_only_seen =
            !is_cache && !matches!(kind, Some(BucketKind::LastWriteWins | BucketKind::Linearizable));
        let BucketRules { w, sloppy, .. } = *rules;
        let accepts_overwrite = kind == Some(BucketKind::Siblings) && rules.blind_writes == BlindWrites::Sibling;
        Self {
            r,
            w,
            sloppy,
            needs_context,
            load_timeout,
            is_store,
            replaces_only_seen,
            accepts_overwrite,
            max_value: rules.max_value,
            ..Self::default()
        }
    }

    /// Returns whether a write should overwrite in one request, instead of reading a context.
    pub(crate) fn should_overwrite(&self, write: &WriteOptions) -> bool {
        self.accepts_overwrite && write.can_overwrite()
    }

    /// Returns whether the bucket is a cache with an origin or backing bucket.
    pub(crate) const fn has_source(&self) -> bool {
        !self.load_timeout.is_zero()
    }

    /// Adds a cache's `negative_ttl`, which its `ttl` limits.
    pub(crate) fn with_negative_ttl(self, negative_ttl: Duration, ttl: Option<Duration>) -> Self {
        Self { negative_ttl: negative_ttl.min(ttl.unwrap_or(Duration::MAX)), ..self }
    }

    /// Extracts the defaults from the settings that a node has resolved and reported.
    pub(crate) fn of(details: &BucketDetails) -> Result<Self, Error> {
        let view = &details.view;
        let level = |text: &str| {
            text.parse::<Level>().map_err(|error| Error::refused(ErrorCode::Unexpected, error.to_string()))
        };
        // A write with a context is safe under any policy, including one that this version does not know.
        let blind_writes = parse_blind_writes(&view.blind_writes).unwrap_or(BlindWrites::Reject);
        let r = level(&view.r)?;
        let w = level(&view.w)?;
        let ttl = view.ttl.as_deref().and_then(|ttl| parse::duration(ttl).ok());
        let rules = BucketRules {
            r,
            w,
            blind_writes,
            ttl,
            sloppy: view.sloppy,
            max_value: view.max_value,
            ..BucketRules::BUILT_IN
        };

        let cache = details.cache.as_ref();
        let source = cache.filter(|cache| cache.origin.is_some() || cache.backing.is_some());
        let load_timeout = source.and_then(|cache| parse::duration(&cache.origin_timeout).ok()).unwrap_or_default();
        let negative_ttl = cache.and_then(|cache| parse::duration(&cache.negative_ttl).ok()).unwrap_or_default();
        Ok(Self::new(&rules, view.kind(), load_timeout).with_negative_ttl(negative_ttl, ttl))
    }
}

/// Lets an application that declares its settings at startup start in a minority, if its node has those settings.
pub(crate) fn accept_repeat(error: Error) -> Result<super::Confirmation, Error> {
    if error.reason() == Some(super::ErrorReason::UnconfirmedRepeat) {
        Ok(super::Confirmation::Unconfirmed)
    } else {
        Err(error)
    }
}

/// Returns the precondition under which any settings of the bucket are replaced.
pub(crate) fn replace_any(view: &BucketView) -> Precondition {
    Precondition { matches: view.configured.then(|| "*".into()), absent: false }
}
