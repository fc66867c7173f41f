//! Background work that keeps replicas consistent and reclaims space.
//!
//! - [Recovery](start) restores quarantined keys and unsynced partitions.
//! - [`Transfers`] copies partitions gained in a layout change.
//! - [Cleanup](clear_leftovers) deletes data that this node no longer owns.
//! - [Purging](start_purging) deletes old generations of buckets.
//! - [Expiry](start_expiry) deletes expired objects.
//! - [`Hints`] delivers missed writes.
//! - [`AntiEntropy`] compares Merkle trees and repairs differences.
//! - [`Scrub`] detects disk corruption.
//! - [`Reaper`] garbage-collects tombstones.
//! - Compaction frees the disk space of deleted data.
//!
//! Each is a named [`Worker`] that an operator can list, pause and trigger, and `pacer` makes them yield to clients.
//! [`Snapshots`] are taken on request, and `backups` serves their files.

mod anti_entropy;
mod backups;
mod cleanup;
mod compaction;
mod compat;
mod error;
mod expiry;
mod failures;
mod gc;
mod hints;
mod marks;
mod pacer;
mod purge;
mod rate;
mod recovery;
mod scrub;
mod snapshot;
mod transfer;
mod worker;

pub use anti_entropy::{AntiEntropy, Repaired, Scope};
pub(crate) use backups::Backups;
pub use cleanup::start as clear_leftovers;
pub(crate) use compaction::start as start_compaction;
pub use expiry::start as start_expiry;
pub use gc::{GcBacklog, GcBlockingNode, Reaper, ReaperOptions, execute_gc_step};
pub use hints::{HINTS_CARRIED, HandoffStage, HintOptions, Hints, Replaying, wait_for as wait_for_hints};
pub use purge::start as start_purging;
pub use recovery::{DataLossPermit, RecoveryState, start};
pub use scrub::{Report, Scrub, ScrubOptions};
pub(crate) use snapshot::Required;
pub use snapshot::{
    GIVES_UP_AFTER, SnapshotRoundProgress, SnapshotWaitReason, Snapshots, StoredSnapshots, handle_snapshot_request,
};
pub use transfer::{Progress, Transfers};
pub use worker::{Worker, WorkerRegistry, WorkerStatus};

pub use compat::*;
