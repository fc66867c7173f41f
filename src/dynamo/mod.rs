//! The replication core, which executes the decisions of `protocol`.
//!
//! | Idea | Rule, in `protocol/` | I/O, here |
//! |---|---|---|
//! | Ring | `ring/grid.rs`, `ring/preference.rs` | `coordinator/route.rs` |
//! | Quorums | `quorum/put.rs`, `quorum/get.rs` | `coordinator/put/`, `coordinator/get.rs` |
//! | Version vectors | `causality/version_vector.rs` | `replica/requests/client_write.rs` |
//! | Hinted handoff | `quorum/put.rs` | `replica/hints.rs`, `repair/hints.rs` |
//! | Read repair | `quorum/get.rs` | `coordinator/get/attempt.rs` |
//! | Merkle trees | `merkle/` | `repair/anti_entropy.rs` |
//! | Gossip | `membership/` | `cluster/gossiper.rs` |
//!
//! A `coordinator` sends a client's request through `peers` to each owner, whose `service` answers from its `replica`.
//! `cluster` gossips membership and changes layouts, and `repair` hands off hints, runs anti-entropy and moves partitions.

pub mod cluster;
pub mod coordinator;
pub mod peers;
pub mod repair;
pub mod replica;
pub(crate) mod service;
