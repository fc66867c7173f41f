//! The API of cache buckets beyond get, put and delete: cache status, load leases and [`get_or_load`].

mod api;
mod loader;

pub use api::{CacheKv, CacheOutcome, CacheRead, CacheStatus, Lease, LeaseUpdate, OnMiss};
pub(crate) use api::{LEASE_TIME, MAX_LOAD_TIME};
pub(crate) use loader::{DEFAULT_MAX_WAIT, Waiting, get_or_load_with, is_outage};
pub use loader::{LoadError, get_or_load};
