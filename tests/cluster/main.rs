//! Whole clusters over real TCP, both in-process and as server processes.
//!
//! Every test starts by taking a guard from `support::cpu`, so that heavy tests run alone.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests may panic and run in real time")]

#[path = "../support/mod.rs"]
mod support;

#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod addresses;
#[cfg(feature = "backup")]
mod backups;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod bucket_changes;
mod cache;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod complete_results;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod corruption;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod degraded;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod disk_full;
#[cfg(feature = "backup")]
mod down_members;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod durability;
mod embedding;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod feed_mirror;
mod fleet;
mod hints;
mod host_program;
#[cfg(feature = "rocksdb")]
mod large_stores;
#[cfg(all(feature = "cli", feature = "rocksdb", target_os = "linux"))]
mod late_copies;
mod layouts;
mod leaks;
mod library;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod linearizable;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod listing_races;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod membership;
mod memory_budget;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod mergeable;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod one_cluster;
#[cfg(feature = "cli")]
mod operations;
#[cfg(feature = "backup")]
mod partial_faults;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod queries;
#[cfg(feature = "redis")]
mod redis_listener;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod regions;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod restarts;
#[cfg(feature = "cli")]
mod routing;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod snapshots;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod two_faults;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod upkeep;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod usage;
