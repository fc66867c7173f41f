//! Request limits and defaults.

use std::time::Duration;

use crate::kv::admin::BucketRules;
use crate::kv::transaction;
use crate::node::Node;
use crate::protocol::quorum::Level;
use crate::protocol::types::Bucket;

/// Per-request limits and defaults. They are validated with the node's configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestLimits {
    /// Maximum value size in bytes. A longer body is rejected before it is buffered.
    pub max_value: usize,
    /// Time limit for receiving a request body.
    pub body_time: Duration,
    /// Maximum bytes of bodies buffered across all requests. Small bodies are always accepted.
    pub max_bodies: usize,
    /// Maximum total size of header names and values. Must allow for a 32 KiB context.
    pub max_header_bytes: usize,
    /// Maximum number of headers.
    pub max_headers: usize,
    /// Default read consistency level.
    pub r: Level,
    /// Default write consistency level.
    pub w: Level,
    /// Default request timeout.
    pub timeout: Duration,
    /// Whether requests use a sloppy quorum by default.
    pub sloppy: bool,
}

impl RequestLimits {
    /// Longest timeout a request may specify.
    pub(crate) const MAX_TIMEOUT: Duration = Duration::from_secs(30);

    /// Returns the limits and defaults with a bucket's overrides applied.
    pub(crate) fn for_bucket(self, node: &Node, bucket: &Bucket) -> Self {
        let Self { r, w, sloppy, max_value, .. } = self;
        let listener = BucketRules { r, w, sloppy, max_value: max_value as u64, ..BucketRules::BUILT_IN };
        let BucketRules { r, w, sloppy, max_value, .. } = node.bucket_rules(bucket, listener);
        Self { r, w, sloppy, max_value: usize::try_from(max_value).unwrap_or(usize::MAX), ..self }
    }

    /// Like [`Self::for_bucket`], for a read of one key. In a cache with a source, `r` is the level of a load, which
    /// takes time too.
    pub(crate) fn for_read(self, node: &Node, bucket: &Bucket) -> Self {
        let limits = self.for_bucket(node, bucket);
        match node.load_timeout(bucket) {
            None | Some(Duration::ZERO) => limits,
            Some(load_timeout) => Self { r: Level::One, timeout: self.timeout + load_timeout, ..limits },
        }
    }

    /// Returns the defaults of a transaction.
    pub(crate) fn for_transaction(self) -> Self {
        Self { timeout: (self.timeout * transaction::TIMEOUT_FACTOR).min(Self::MAX_TIMEOUT), ..self }
    }
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self {
            max_value: 1 << 20,
            body_time: Duration::from_secs(30),
            max_bodies: 256 << 20,
            max_header_bytes: 64 * 1024,
            max_headers: 96,
            r: Level::Quorum,
            w: Level::Quorum,
            timeout: Duration::from_secs(1),
            sloppy: false,
        }
    }
}
