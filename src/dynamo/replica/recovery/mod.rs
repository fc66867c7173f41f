//! The local steps of anti-entropy, transfers, snapshots and salvage, and the writes that a bucket change has hidden.

pub(super) mod bulk;
pub(super) mod compare;
#[cfg(feature = "backup")]
pub(crate) mod copied;
pub(super) mod ingest;
pub(super) mod isolated_writes;
pub(super) mod last_writes;
pub(super) mod page;
pub(super) mod recent;
pub(super) mod restored;
mod resync;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
pub(crate) mod salvage;
pub(crate) mod snapshot;
pub(super) mod stranded;

use super::Replica;

/// The replica's steps of anti-entropy, resyncs, transfers and snapshots.
#[derive(Clone, Copy)]
pub struct Recovery<'a> {
    pub(in crate::dynamo::replica) replica: &'a Replica,
    pub(super) snapshotting: &'a snapshot::Snapshotting,
}
