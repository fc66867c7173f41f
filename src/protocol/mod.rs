//! Dynamo's rules, as pure functions and state machines: no clock, randomness, disk or network.
//!
//! `ring` places keys, `causality` versions and merges them, and `quorum` counts replies. `merkle` and `gc` decide what
//! to repair and remove, `membership` detects failures, and `paxos` agrees on layouts. `dynamo` performs their I/O.

pub mod causality;
pub mod gc;
pub(crate) mod index;
pub mod membership;
pub mod merkle;
pub(crate) mod pacing;
pub mod paxos;
pub mod quorum;
pub mod ring;
pub mod snapshot;
pub mod types;
