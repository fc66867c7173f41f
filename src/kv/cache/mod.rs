//! The API of cache buckets beyond get, put and delete: cache status, load leases and [`get_or_load`].
//!
//! `kv::handle::load` runs one call, and `features::cache::load` grants its lease.

mod api;
mod loader;
mod problem;

pub use api::{CacheKv, CacheOutcome, CacheRead, Lease, LeaseUpdate, OnMiss};
pub(crate) use api::{CacheStatus, LEASE_TIME, MAX_LOAD_TIME, NO_HISTORY, not_a_cache_error};
pub(crate) use loader::{DEFAULT_MAX_WAIT, Found, Lookup, Miss, is_outage, still_loading_error};
pub use loader::{LoadError, get_or_load};
pub use problem::{CacheProblem, CacheProblemKind};
