//! Background work that keeps replicas consistent and reclaims space.
//!
//! - Recovery restores quarantined keys and unsynced partitions.
//! - `Transfers` copies partitions gained in a layout change.
//! - Cleanup deletes data that this node no longer owns.
//! - Purging deletes old generations of buckets.
//! - Indexing builds and removes secondary indexes.
//! - Expiry deletes expired objects.
//! - [`Hints`] delivers missed writes.
//! - `AntiEntropy` compares Merkle trees and repairs differences.
//! - [`Scrub`] detects disk corruption.
//! - `Reaper` garbage-collects tombstones.
//! - Compaction frees the disk space of deleted data.
//!
//! Each is a named `Worker` that an operator can list, pause and trigger, and `pacer` makes them yield to clients.
//! `Snapshots` are taken on request, and `backups` serves their files. `archives` keeps the followers' reports.
//! `reclaim` frees a filling in-memory store.

mod anti_entropy;
mod archives;
mod backups;
mod cleanup;
mod compaction;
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

pub(crate) use anti_entropy::{AntiEntropy, AntiEntropyOptions};
pub use anti_entropy::{Repaired, Scope};
pub(crate) use archives::Archives;
pub(crate) use backups::Backups;
pub(crate) use cleanup::spawn as spawn_cleanup;
pub(crate) use compaction::spawn as spawn_compaction;
pub(crate) use expiry::spawn as spawn_expiry;
pub use gc::execute_gc_step;
pub(crate) use gc::{GcBacklog, Reaper, ReaperOptions};
pub use hints::{HINTS_CARRIED, Hints};
pub(crate) use hints::{HintOptions, wait_for as wait_for_hints};
pub(crate) use indexes::spawn as spawn_indexing;
pub(crate) use pacer::Priority;
pub(crate) use purge::spawn as spawn_purging;
pub(crate) use reclaim::spawn as spawn_reclaiming;
pub(crate) use recovery::{RecoveryState, spawn as spawn_recovery};
pub(crate) use scrub::ScrubOptions;
pub use scrub::{Report, Scrub};
pub(crate) use snapshot::{Required, SnapshotRoundProgress, SnapshotWaitReason, Snapshots, handle_snapshot_request};
pub(crate) use transfer::Transfers;
pub(crate) use worker::{Worker, WorkerRegistry, WorkerStatus};
