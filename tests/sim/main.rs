//! Deterministic simulation of whole clusters: random faults, scripted scenarios and injected bugs.
//!
//! Few seeds run by default; `QUORATE_FULL=1` runs the full sweeps. For the random runs (test filter `no_seed`),
//! `QUORATE_SEEDS=300` overrides the number of seeds and `QUORATE_SEED=n` sets the first. A failure prints the command
//! that replays it.
#![cfg(all(feature = "sim", feature = "unstable"))]
#![allow(clippy::unwrap_used, clippy::print_stderr)]

mod acceptor_recovery;
mod addresses;
mod anti_entropy;
mod blind_writes;
mod bucket_changes;
mod buckets;
mod cache;
#[path = "../support/cache_order.rs"]
mod cache_order;
mod changes;
#[cfg(feature = "redis")]
mod collections;
mod context_pruning;
mod degraded;
#[cfg(feature = "redis")]
mod disk_reads;
mod dot_assignment;
mod down_members;
mod exclusion;
mod expiry;
mod failure_detector;
mod fleet;
mod forced_layout;
mod gc;
mod gc_faults;
mod gossip;
mod guard_rails;
mod handoffs;
mod harness;
mod healthy;
mod hedging;
mod hints;
mod indexes;
mod injected_bugs;
mod intercept;
mod large_cluster;
mod late_writes;
mod layout_bugs;
mod layout_rules;
mod layouts;
mod linearizable;
mod link_faults;
mod lists;
mod loaders;
mod lww_expiry;
mod maintenance;
mod mergeable;
mod missed_writes;
mod nearest;
mod one_cluster;
mod operators;
#[path = "../options/mod.rs"]
mod options;
mod ordered;
mod pages;
mod product;
mod queues;
mod random_faults;
mod range_delete;
mod ranges;
mod readiness;
#[allow(dead_code, reason = "simulations open no socket")]
#[path = "../support/redis.rs"]
mod redis;
mod regions;
mod rejections;
mod relay;
mod repair_cost;
mod replica_counts;
mod reply_rewriting;
mod retries;
mod scenarios;
mod scrub;
mod sessions;
#[path = "../support/skip.rs"]
mod skip;
mod sloppy;
mod sloppy_layouts;
mod snapshots;
mod steady_faults;
mod sweep;
mod touches;
mod transactions;
mod transfer_cost;
mod unconfirmed_clock;
mod unknown_buckets;
mod watch;
mod world;

/// These tests allocate a lot, and the C library's allocator is slower.
#[cfg(feature = "allocator")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
