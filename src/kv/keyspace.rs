//! The view of buckets that a protocol needs if it presents each as one flat key space.

use std::time::Duration;

use bytes::Bytes;

use super::Error;
use crate::platform::env::BoxFuture;
use crate::protocol::causality::mergeable::DataType;
use crate::protocol::types::Bucket;

/// The behaviour of a bucket's keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyspaceKind {
    /// The bucket has no settings yet.
    Unconfigured,
    Siblings,
    LastWriteWins,
    Linearizable,
    Mergeable(DataType),
    /// A cache without a source.
    Cache,
    OriginCache,
    BackedCache,
}

impl KeyspaceKind {
    pub(crate) const fn is_cache(self) -> bool {
        matches!(self, Self::Cache | Self::OriginCache | Self::BackedCache)
    }

    pub(crate) const fn data_type(self) -> Option<DataType> {
        if let Self::Mergeable(data_type) = self { Some(data_type) } else { None }
    }

    /// Returns whether the bucket supports [`AtomicKv`](super::atomic::AtomicKv).
    pub(crate) const fn is_atomic(self) -> bool {
        matches!(self, Self::Linearizable | Self::Cache)
    }
}

/// The first `limit` keys that start with `prefix` and sort after `after`.
#[derive(Clone, Debug)]
pub(crate) struct KeyRange {
    pub(crate) prefix: Bytes,
    pub(crate) after: Bytes,
    pub(crate) limit: usize,
}

/// One page of keys, in byte order. It may be short or empty although more follow.
#[derive(Debug)]
pub(crate) struct Keys {
    pub(crate) keys: Vec<Bytes>,
    /// The `after` of the next page, or `None` on the last.
    pub(crate) resume_after: Option<Bytes>,
}

/// The size of a bucket.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct KeyCount {
    pub(crate) keys: usize,
    /// The keys that will expire. In a cache, all do.
    pub(crate) expiring: usize,
}

/// Operations that treat buckets of all kinds alike.
pub(crate) trait Keyspace: Send + Sync {
    /// Fails if the bucket has `protected=true`, according to a majority of the members.
    fn check_unprotected<'a>(&'a self, bucket: &'a Bucket, timeout: Duration) -> BoxFuture<'a, Result<(), Error>>;

    /// Returns the bucket's kind, or an error if the node is not serving it. Does not block.
    fn kind(&self, bucket: &Bucket) -> Result<KeyspaceKind, Error>;

    /// Returns a number that each purge of the bucket changes.
    fn generation(&self, bucket: &Bucket) -> Option<u64>;

    /// Refuses a value that one of the bucket's indexes could not hold.
    fn check_indexable(&self, bucket: &Bucket, value: &Bytes) -> Result<(), Error>;

    /// Like [`Kv::local_hit`](super::Kv::local_hit), for a value whose content type is `accepted`.
    fn local_hit_if(&self, bucket: &Bucket, key: &[u8], accepted: fn(Option<&str>) -> bool) -> Option<Bytes>;

    /// Lists the keys of a store at a quorum, and fails rather than leave gaps. For a cache, lists the keys on this region's
    /// reachable nodes.
    fn keys<'a>(
        &'a self,
        bucket: &'a Bucket,
        range: &'a KeyRange,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Keys, Error>>;

    /// Counts the keys by listing them. `timeout` applies to each page.
    fn count<'a>(&'a self, bucket: &'a Bucket, timeout: Duration) -> BoxFuture<'a, Result<KeyCount, Error>>;
}
