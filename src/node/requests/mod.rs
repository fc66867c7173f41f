//! Client requests: `observation` admits and records each one, and `dispatch` or `write` sends it to the service
//! for its bucket.

mod api;
mod atomic;
mod cache;
mod cache_api;
pub(super) mod describe;
pub(super) mod dispatch;
mod elements;
mod fleet_gate;
mod growth;
mod keyspace;
mod list;
mod mergeable;
pub(super) mod observation;
mod query;
mod routing;
mod store;
mod transactions;
mod watch;
mod write;
