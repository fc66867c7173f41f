//! The settings of buckets: `catalog` reads them, `changes` changes them, and the other modules check a change.
//!
//! `dynamo::cluster::buckets` spreads the gossiped settings, and `dynamo::cluster::fences` holds writes during a
//! creation. A member that misses a change keeps its writes in `dynamo::replica::recovery::stranded`.

pub(super) mod api;
mod caches;
pub(super) mod catalog;
pub(super) mod changes;
pub(super) mod confirmation;
mod emptiness;
pub(super) mod ensure;
mod exclusion;
pub(super) mod existence;
pub(super) mod indexes;
mod lease;
pub(super) mod locks;
pub(super) mod names;
pub(super) mod purge;
mod restores;
pub(super) mod second_cluster;
pub(super) mod stranded;
pub(super) mod survey;
