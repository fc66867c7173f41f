//! Services built on the replication core: linearizable and cache buckets, transactions, large collections, watches,
//! publish and subscribe, change feeds, the folding of shares, the list of clients, and usage.
//!
//! Each has its own type, and defines the peer messages that the core does not use. Every node runs all of them,
//! because any owner may become a proposer.

pub(crate) mod atomic;
pub(crate) mod cache;
#[cfg(feature = "redis")]
pub(crate) mod clients;
pub(crate) mod collections;
pub(crate) mod feed;
pub(crate) mod folding;
pub(crate) mod pubsub;
pub(crate) mod transactions;
pub(crate) mod usage;
pub(crate) mod watch;
