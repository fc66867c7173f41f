//! Cluster membership at run time: bootstrap, layout changes and gossip.
//!
//! This module performs the I/O for the pure logic in `ring`, `paxos` and `membership`. It flushes state before
//! advertising it.
//!
//! - `ClusterService` bootstraps or joins a cluster; [`JoinState`] explains why a node is not serving.
//! - `LayoutManager` runs Paxos on the next layout and publishes a [`LayoutSnapshot`].
//! - `AutoLayout` proposes the changes that need no operator.
//! - `ReplacementGuard` stops a cluster that has taken the place of an older one.
//! - `Fleet` removes the crashed members of an in-memory fleet, and closes its stores after a loss.
//! - `InFlightOps` tracks writes, so that a layout is acked only when none uses an older one.
//! - `Gossiper` spreads node metadata, and `BucketSettingsManager` the bucket settings that need no consensus.
//! - [`restore`] turns a store from a snapshot into a member of a new cluster.

mod acceptor_recovery;
mod auto_layout;
mod bootstrap;
mod buckets;
mod checkpoints;
mod confirmations;
mod consensus;
mod context;
mod enrolment;
mod fences;
mod fleet;
mod format_5;
mod gossiper;
mod in_flight;
mod join_wait;
mod joiner_space;
mod joiners;
mod layout_adoption;
mod layout_exchange;
mod layout_manager;
mod layout_snapshot;
mod member_watch;
mod node_metadata;
mod reachability;
mod replacement;
mod restored;
mod seed_lookup;
mod seeds;
mod transfer_activity;

pub(crate) use auto_layout::AutoLayout;
pub(crate) use bootstrap::{BootstrapOptions, ClusterEvidence, ClusterService, InitError, InitOutcome, Precautions};
pub(crate) use buckets::{BucketSettingsManager, SettingsUpdateError};
pub use checkpoints::resume_key;
pub(crate) use consensus::EarlierTwin;
pub use consensus::{ProposalOutcome, ProposeError};
pub(crate) use context::NodeContext;
pub(crate) use fences::{FENCE_TIMEOUT, Fenced, WriteFences};
pub(crate) use fleet::{Evacuation, Fleet, FleetMemory, StoresClosed};
pub use fleet::{FleetOptions, OnDataLoss};
pub(crate) use format_5::{prepare_layout, start_format_5};
pub use gossiper::GossipSnapshot;
pub(crate) use gossiper::{Gossiper, MAX_STRANDED_BUCKETS};
pub(crate) use in_flight::{InFlightGuard, QuorumGuard};
pub(crate) use join_wait::MissingMajority;
pub(crate) use joiners::Joiners;
pub(crate) use layout_manager::{LayoutManager, stored_chain};
pub use layout_snapshot::LayoutSnapshot;
pub use node_metadata::DiskState;
pub(crate) use restored::RestoreStoreError;
pub use restored::restore;

pub use crate::protocol::ring::bootstrap::DirectoryContents;

/// A node's progress in joining its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JoinState {
    /// The node has not tried to join yet.
    Starting,
    /// The node is waiting to become a member, for the given reason.
    Waiting(String),
    /// The node refuses to serve until an operator acts, for the given reason.
    Refused(String),
    /// The node is a member and serves requests.
    Serving,
}
