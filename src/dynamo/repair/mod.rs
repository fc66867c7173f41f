//! Background work that keeps replicas consistent and reclaims space.
//!
//! - Recovery restores quarantined keys and unsynced partitions.
//! - [`Transfers`] copies partitions gained in a layout change.
//! - Cleanup deletes data that this node no longer owns.
//! - Purging deletes old generations of buckets.
//! - Indexing builds and removes secondary indexes.
//! - Expiry deletes expired objects.
//! - [`Hints`] delivers missed writes.
//! - [`AntiEntropy`] compares Merkle trees and repairs differences.
//! - [`Scrub`] detects disk corruption.
//! - [`Reaper`] garbage-collects tombstones.
//! - Compaction frees the disk space of deleted data.
//!
//! Each is a named [`Worker`] that an operator can list, pause and trigger, and `pacer` makes them yield to clients.
//! [`Snapshots`] are taken on request, and `backups` serves their files. `archives` keeps the followers' reports.
//! `reclaim` frees a filling in-memory store.

mod anti_entropy;
mod archives;
mod backups;
mod cleanup;
mod compaction;
mod compat;
mod error;
mod expiry;
mod failures;
mod gc;
mod hints;
mod indexes;
mod marks;
mod pacer;
mod purge;
mod rate;
mod reclaim;
mod recovery;
mod scrub;
mod slow_disk;
mod snapshot;
mod transfer;
mod worker;

pub(crate) use anti_entropy::AntiEntropyOptions;
pub use anti_entropy::{AntiEntropy, Repaired, Scope};
pub(crate) use archives::Archives;
pub(crate) use backups::Backups;
pub(crate) use cleanup::spawn as spawn_cleanup;
pub(crate) use compaction::spawn as spawn_compaction;
pub(crate) use expiry::spawn as spawn_expiry;
pub use gc::{GcBacklog, GcBlockingNode, Reaper, ReaperOptions, execute_gc_step};
pub use hints::{HINTS_CARRIED, HandoffStage, HintOptions, Hints, Replaying, wait_for as wait_for_hints};
pub(crate) use indexes::spawn as spawn_indexing;
pub(crate) use pacer::Priority;
pub(crate) use purge::spawn as spawn_purging;
pub(crate) use reclaim::spawn as spawn_reclaiming;
pub(crate) use recovery::spawn as spawn_recovery;
pub use recovery::{DataLossPermit, RecoveryState};
pub use scrub::{Report, Scrub, ScrubOptions};
pub(crate) use snapshot::Required;
pub use snapshot::{
    GIVES_UP_AFTER, SnapshotRoundProgress, SnapshotWaitReason, Snapshots, StoredSnapshots, handle_snapshot_request,
};
pub use transfer::{Progress, Transfers};
pub use worker::{Worker, WorkerRegistry, WorkerStatus};

pub use compat::*;
