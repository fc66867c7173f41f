//! The failures that `get_or_load` reports instead of returning them.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tracing::warn;

use crate::kv::{BoxError, Error, ErrorCode};
use crate::platform::env::{Clock, SystemClock};
use crate::protocol::types::Bucket;

/// Shortest time between two warnings of one kind.
const LOG_INTERVAL_MS: u64 = 10_000;

/// Returns whether a request failed because the cluster is unavailable, and not because it was invalid or denied.
pub(crate) const fn is_outage(error: &Error) -> bool {
    matches!(
        error.code,
        ErrorCode::Unreachable
            | ErrorCode::NotServing
            | ErrorCode::Overloaded
            | ErrorCode::QuorumUnavailable
            | ErrorCode::ReplicasFailed
            | ErrorCode::ReadTimeout
            | ErrorCode::WriteTimeout
            | ErrorCode::SessionUnmet
            // Includes a 502 or 503 from a load balancer in front of the nodes.
            | ErrorCode::Internal
    )
}

/// The kind of a [`CacheProblem`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum CacheProblemKind {
    /// The key could not be read, so it was loaded without the cache.
    ReadFailed,
    /// The stored value does not have the handle's type, so the key was loaded again.
    Undecodable,
    /// The loaded value could not be encoded or stored.
    NotStored,
    /// A load outlasted another caller's wait for it.
    SlowLoad,
    /// The bucket is no longer the cache that the handle has set up.
    SettingsLost,
}

impl CacheProblemKind {
    /// Returns the `snake_case` name, as for a metric's label.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ReadFailed => "read_failed",
            Self::Undecodable => "undecodable",
            Self::NotStored => "not_stored",
            Self::SlowLoad => "slow_load",
            Self::SettingsLost => "settings_lost",
        }
    }
}

/// A failure of a cache that was not returned to the caller. See
/// [`BucketHandle::on_cache_problem`](crate::kv::BucketHandle::on_cache_problem).
#[derive(Debug)]
#[non_exhaustive]
pub struct CacheProblem {
    /// The kind of failure.
    pub kind: CacheProblemKind,
    /// The bucket.
    pub bucket: Bucket,
    /// The key, or `None` if the problem concerns the whole bucket.
    pub key: Option<String>,
    /// The error: a [`kv::Error`](crate::kv::Error), or one from the codec or the key's validation.
    pub cause: BoxError,
}

impl CacheProblem {
    /// Logs a warning, unless this process has recently logged one of the same kind.
    pub(crate) fn log(&self) {
        static LOGGED_AT: [AtomicU64; 5] = [const { AtomicU64::new(0) }; 5];
        let now = SystemClock::default().wall().0;
        let if_due = |last: u64| (now.abs_diff(last) >= LOG_INTERVAL_MS).then_some(now);
        if LOGGED_AT[self.kind as usize].fetch_update(Relaxed, Relaxed, if_due).is_ok() {
            warn!(bucket = %self.bucket, kind = self.kind.as_str(), cause = %self.cause, "a cache has a problem");
        }
    }
}

impl fmt::Display for CacheProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in bucket {}: {}", self.kind.as_str(), self.bucket, self.cause)
    }
}
