//! Partition ownership: layouts, replica placement, cluster bootstrap and layout change rules.
//!
//! The ring is divided once into Q equal partitions ([`Grid`]). A [`Layout`] lists each partition's owners per region.
//! Owners, preference lists and fallbacks depend only on the layout, so all nodes compute the same ones. Successive
//! layouts form a [`Chain`].
//!
//! | Module | Purpose |
//! |---|---|
//! | [`planner`], [`report`] | compute a placement and measure its quality |
//! | [`bootstrap`], [`restored`] | create the first layout of a new or restored cluster |
//! | [`trackers`] | each member's progress through a change |
//! | `movers`, `hold` | which members a change waits for, and plans that spare those that are down |
//! | `confirmation` | the majority decision that reads may switch to a layout |
//! | [`live`] | which layouts reads and writes use |
//! | [`sync`] | which data a new owner must fetch |
//! | `holders` | which members may store a partition's data |
//! | [`validation`] | which requests a replica serves |
//! | [`change`], [`risk`] | which layout may come next, and what it may lose |
//! | [`operations`], [`buckets`] | turn operator requests into layouts |
//! | `bucket_id` | the encodings of a bucket's ID and generation |
//! | `trailer` | the lowest release of the members, and those that do not vote yet |
//! | `indexes` | the definitions of secondary indexes |
//! | [`auto`] | changes that need no operator |
//! | `fleet` | the removals, loss marks and branches of an in-memory fleet |
//!
//! The model in `tests/models/chain` checks the change rules exhaustively. Consensus, failure detection and I/O are in
//! other modules.

pub mod auto;
pub mod bootstrap;
mod bucket_id;
pub mod buckets;
mod chain;
mod chain_codec;
pub mod change;
mod codec;
mod compat;
#[cfg(feature = "unstable")]
pub mod confirmation;
#[cfg(not(feature = "unstable"))]
pub(crate) mod confirmation;
mod creation;
pub(crate) mod exclusion;
mod feed;
pub(crate) mod fleet;
mod grid;
pub(crate) mod grouping;
pub(crate) mod hold;
pub(crate) mod holders;
mod indexes;
mod kind;
mod labels;
mod layout;
pub mod live;
mod majority;
pub(crate) mod movers;
pub mod operations;
mod placement;
pub mod planner;
mod preference;
mod release;
pub mod report;
pub mod restored;
pub mod risk;
pub mod sync;
mod targets;
pub mod trackers;
pub(crate) mod trailer;
pub(crate) mod transactions;
pub mod validation;

pub use chain::{Chain, ChainError};
pub(crate) use feed::{FeedId, drops_majority};
pub use grid::{Grid, InvalidGrid};
pub(crate) use indexes::Index;
pub(crate) use kind::BucketKind;
pub use layout::{
    BucketSettings, DEFAULT_N, DEFAULT_REPLICAS_MAX, Layout, LayoutError, LayoutHash, LayoutSpec, Member, MemberIndex,
    Mode, REPLICAS_LIMIT, RegionOwners, Role,
};
pub use live::ChainView;
pub(crate) use majority::NoMajority;
pub(crate) use release::Release;
pub use trackers::{Tracker, Trackers};

pub use compat::*;
