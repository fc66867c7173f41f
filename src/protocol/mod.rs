//! Dynamo's rules, as pure functions and state machines: no clock, randomness, disk or network.
//!
//! `ring` places keys, `causality` versions and merges them, and `quorum` counts replies. `merkle` and `gc` decide what
//! to repair and remove, `membership` detects failures, and `paxos` agrees on layouts. `dynamo` performs their I/O.

#[doc(hidden)]
pub mod causality;
#[doc(hidden)]
pub mod gc;
pub(crate) mod index;
#[doc(hidden)]
pub mod membership;
#[doc(hidden)]
pub mod merkle;
#[doc(hidden)]
pub mod pacing;
#[doc(hidden)]
pub mod paxos;
#[doc(hidden)]
pub mod quorum;
#[doc(hidden)]
pub mod ring;
#[doc(hidden)]
pub mod snapshot;
#[doc(hidden)]
pub mod types;
