//! The API of cache buckets beyond get, put and delete: cache status and load leases.
//!
//! `kv::handle::load` runs one call of `get_or_load`, and `features::cache::load` grants its lease.

mod api;
mod problem;

pub use api::{CacheKv, CacheOutcome, CacheRead, Lease, LeaseUpdate, OnMiss};
pub(crate) use api::{CacheStatus, LEASE_TIME, MAX_LOAD_TIME, NO_HISTORY, not_a_cache_error};
pub(crate) use problem::is_outage;
pub use problem::{CacheProblem, CacheProblemKind};
