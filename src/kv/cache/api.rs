//! The [`CacheKv`] trait and its types.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use crate::kv::{Error, ErrorCode, Lifetime, ListCursor, ListOptions, ListRange, ReadAnswer, ReadOptions, Value};
use crate::platform::env::{BoxFuture, Env};
use crate::protocol::types::{Bucket, ObjectId, StoreId};

pub(crate) type CachedKeys = (Vec<Bytes>, Option<ListCursor>);

/// Time after which a lease lapses unless it is renewed.
pub(crate) const LEASE_TIME: Duration = Duration::from_secs(3);
/// Time after which another caller gets a lease too, so that a hung loader does not block its key.
pub(crate) const MAX_LOAD_TIME: Duration = Duration::from_secs(30);

/// Returns the error of a request that expects a cache, and finds a store bucket.
pub(crate) fn not_a_cache_error(bucket: &Bucket) -> Error {
    let detail = format!("{bucket} is not a cache: it was deleted, or the cluster lost its settings; create it again");
    Error::refused(ErrorCode::PreconditionFailed, detail)
}

/// The context and floor of values in a cache without a backing bucket. Writes to such a bucket ignore both.
pub(crate) const NO_HISTORY: &str = "cache";

/// The way in which a cache bucket answered a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum CacheOutcome {
    /// A fresh entry was found, possibly one that records the key's absence.
    Hit,
    /// An expired entry was served, because its reload is in progress or has failed.
    Stale,
    /// The answer came from the source during this read.
    Loaded,
    /// Nothing is cached, and the bucket has no source.
    Miss,
    /// Another caller holds the lease, or held it when the read began. Repeat the read.
    Pending,
}

/// The outcome of a read from a cache bucket, and the age of its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct CacheStatus {
    /// The way in which the read was answered.
    pub outcome: CacheOutcome,
    /// Time since the value was written, loaded or revalidated. Whole seconds over HTTP.
    pub age: Duration,
}

/// The result of [`CacheKv::read`].
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct CacheRead {
    /// The value. Together with a lease, it is a stale value to use only if the load fails.
    pub answer: ReadAnswer,
    /// The cache status, or `None` for a store bucket.
    pub status: Option<CacheStatus>,
    /// The lease, if the caller requested one and must now load the key.
    pub lease: Option<Lease>,
}

impl From<ReadAnswer> for CacheRead {
    fn from(answer: ReadAnswer) -> Self {
        Self { answer, status: None, lease: None }
    }
}

/// The action that a read takes on a miss in a cache bucket without an origin. A backing bucket is read first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum OnMiss {
    /// Report the miss.
    Report,
    /// Acquire the lease, or wait for the caller that holds it.
    Lease,
}

/// The right to load one key for a region. Invalidating the key revokes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    pub(crate) grantor: StoreId,
    pub(crate) load: u64,
}

impl Lease {
    /// Parses the `Display` form.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (grantor, load) = text.split_once('-')?;
        let grantor = StoreId::from_bits(u128::from_str_radix(grantor, 16).ok()?);
        Some(Self { grantor, load: u64::from_str_radix(load, 16).ok()? })
    }
}

impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.grantor.bits(), self.load)
    }
}

/// A report from the holder of a lease.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum LeaseUpdate {
    /// The load is still running.
    Renew,
    /// The load found this value, to be cached with this time to live.
    Fill(Value, Lifetime),
    /// The load found that the key does not exist.
    Absent,
    /// The load failed or was cancelled.
    Release,
}

/// Cache operations of a node or client, from [`Kv::as_cache`](crate::kv::Kv::as_cache).
pub trait CacheKv: Send + Sync {
    /// Returns a fresh value from this process's memory without allocating. On `None`, use an ordinary read.
    fn local_hit(&self, _bucket: &Bucket, _key: &[u8]) -> Option<Bytes> {
        None
    }

    /// Reads an object together with its cache status.
    fn read(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<CacheRead, Error>> {
        self.read_or(id, options, OnMiss::Report)
    }

    /// Reads an object, optionally acquiring the lease on a miss.
    fn read_or(&self, id: ObjectId, options: ReadOptions, on_miss: OnMiss) -> BoxFuture<'_, Result<CacheRead, Error>>;

    /// Renews or ends a lease. Has no effect if the lease has lapsed or was revoked.
    fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>>;

    /// Lists a page of the keys that have a fresh value in this region, and returns the cursor of the next. Of `options`, it
    /// uses the prefix, cursor, limit and timeout.
    fn cached_keys(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<CachedKeys, Error>> {
        self.cached_range(bucket, ListRange::default(), options)
    }

    /// Like `cached_keys`, between bounds or in reverse.
    fn cached_range(&self, bucket: Bucket, _: ListRange, _: ListOptions) -> BoxFuture<'_, Result<CachedKeys, Error>> {
        let detail = format!("the cached keys of {bucket} can be listed only by a node");
        Box::pin(std::future::ready(Err(Error::bad_parameter(detail))))
    }

    /// Returns the environment in which leases are renewed and released.
    fn lease_env(&self) -> &Env;
}
