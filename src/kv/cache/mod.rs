//! The status of a read from a cache bucket, and the leases of loads.
//!
//! `kv::handle::load` runs one call of `get_or_load`, and `features::cache::load` grants its lease.

mod problem;

use std::fmt;
use std::time::Duration;

pub(crate) use problem::is_outage;
pub use problem::{CacheProblem, CacheProblemKind};

use crate::kv::{Error, ErrorCode, Lifetime, Value};
use crate::protocol::types::{Bucket, StoreId};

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
    /// Nothing fresh is cached, and the bucket has no source that has a value.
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
    /// The lease, if the caller requested one and must now load the key. A value beside it is stale, and serves only if the
    /// load fails.
    pub lease: Option<Lease>,
}

impl CacheStatus {
    /// Creates the status of a read that has no lease, and no value or a new one.
    pub(crate) const fn new(outcome: CacheOutcome) -> Self {
        Self { outcome, age: Duration::ZERO, lease: None }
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
