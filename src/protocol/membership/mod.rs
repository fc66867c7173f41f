//! Scuttlebutt gossip and the phi accrual failure detector.
//!
//! **Gossip.** Each node has a `GossipState`: a [`ProcessRun`] and versioned, named values. Only that node changes
//! it, so states never need merging: the later run wins, and within a run the higher version. A [`GossipView`] contains
//! all states a node knows, including its own. Two views are reconciled in up to four messages:
//!
//! ```text
//!  A                                B
//!  | -- 16 bytes: hash of the view --> |   if equal, B replies "same" and the exchange ends
//!  | <---- digest: node, run, version --|
//!  | -- push: what B lacks, what A wants --> |
//!  | <---- delta: what A wants ---------|
//! ```
//!
//! Deltas have a size limit; the remainder follows in later exchanges. Changes travel in version order without gaps, so
//! a version implies all earlier ones. Packing starts at a random node, so busy nodes cannot starve quiet ones.
//!
//! Removed node ids are rejected permanently, and inactive non-members expire. A node never adopts its own state from
//! peers. If it sees a later run of itself, or its generation with another boot nonce, a [`GossipEvent`] reports that
//! its data directory was rolled back or copied.
//!
//! **Failure detection** (`FailureDetector`) uses only direct heartbeats, because indirect reports hide broken links
//! (scylla#8488). Liveness is local and is not gossiped. `degradation` finds the nodes that are up but slow, and
//! `proximity` ranks them by distance.
//!
//! This module does no I/O. The caller supplies time and randomness, sends the messages and interprets the values.
//!
//! References: van Renesse et al., *Efficient Reconciliation and Flow Control for Anti-Entropy Protocols*
//! (scuttlebutt); Hayashibara et al., *The phi Accrual Failure Detector*; Cassandra's `Gossiper`; Quickwit's chitchat.

mod choose;
pub(crate) mod degradation;
mod encryption;
mod exchange;
mod phi;
mod process_run;
pub(crate) mod proximity;
mod state;
#[cfg(test)]
mod tests;
mod view;

pub use choose::choose;
pub use encryption::all_can_encrypt;
pub use exchange::{DELTA_MAX, Delta, Digest, KNOWN_MAX, NodeDelta, Push};
pub(crate) use exchange::{DigestEntry, DigestScope, REMOVED_MAX};
pub(crate) use phi::{FailureDetector, PhiRules};
pub(crate) use process_run::GENERATION_MAX;
pub use process_run::{ProcessRun, next_generation};
pub(crate) use state::{ENTRIES_MAX, GossipState, NAME_MAX, SetValueError, VALUE_MAX};
pub use state::{Entry, Name};
pub(crate) use view::ViewHash;
pub use view::{GossipEvent, GossipView};
