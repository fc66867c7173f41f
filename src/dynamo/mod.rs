//! The replication core, which executes the decisions of `protocol`.
//!
//! A `coordinator` runs a client's request against each owner's `replica`, through `peers`. `cluster` gossips membership
//! and changes layouts, and `repair` hands off hints, runs anti-entropy and moves partitions.

#[doc(hidden)]
pub mod cluster;
#[doc(hidden)]
pub mod coordinator;
#[doc(hidden)]
pub mod peers;
#[doc(hidden)]
pub mod repair;
#[doc(hidden)]
pub mod replica;
