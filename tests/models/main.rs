//! Model checks that explore the interleavings of a few nodes, within small bounds. Most models call the real code in
//! `quorate::protocol::causality`, `paxos`, `membership` and `ring`. Each model can also disable its rules one at a time and must
//! then find a violation, which shows that the check is effective.
//!
//! By default, large models use reduced bounds or stop after `explore::QUICK_STATES` states. `QUORATE_FULL=1` runs them
//! at full size. Searches for injected bugs always run at full size.
//!
//! Run with `--nocapture` to see state counts and the shortest counterexample for each injected bug.

#![allow(clippy::unwrap_used, reason = "tests")]

mod backup_prune;
#[cfg(feature = "unstable")]
mod chain;
mod clock;
#[cfg(feature = "unstable")]
mod clock_verdict;
mod contexts;
mod dot_uniqueness;
mod encryption;
mod expiry;
mod explore;
mod first_attempt;
mod fleet;
mod gc;
mod generations;
mod handoff;
mod late_copies;
mod linearizable;
#[cfg(feature = "unstable")]
mod one_cluster;
mod ordered;
mod paxos;
mod records;
mod recovery;
mod replica_recovery;
mod shared_commit;
mod slow_attempts;
mod snapshot;
mod snapshot_majority;
mod transactions;
mod wiped_replica;
mod world;

/// These tests allocate a lot, and the C library's allocator is slower.
#[cfg(feature = "allocator")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
