//! Partition ownership: layouts, replica placement, cluster bootstrap and layout change rules.
//!
//! The ring is divided once into Q equal partitions ([`Grid`]). A [`Layout`] lists each partition's owners per region.
//! Owners, preference lists and fallbacks depend only on the layout, so all nodes compute the same ones. Successive
//! layouts form a [`Chain`].
//!
//! | Module | Purpose |
//! |---|---|
//! | `grid`, `preference` | a key's partition, and that partition's owners and fallbacks |
//! | `layout`, `codec`, `trailer` | one layout, and its encoding |
//! | `planning` | assigns partitions to members |
//! | `changes` | the first layout, and the safe steps from one to the next |
//! | `settings` | the bucket settings that a layout stores |
//!
//! Consensus, failure detection and I/O are in other modules.

mod changes;
mod codec;
mod grid;
mod labels;
mod layout;
mod planning;
mod preference;
mod release;
mod settings;
pub(crate) mod trailer;

pub use changes::chain::Chain;
pub(crate) use changes::chain::ChainError;
pub use changes::live::ChainView;
pub(crate) use changes::majority::NoMajority;
pub use changes::trackers::{Tracker, Trackers};
pub use grid::Grid;
pub(crate) use grid::InvalidGrid;
pub(crate) use layout::DEFAULT_N;
pub use layout::{
    BucketSettings, DEFAULT_REPLICAS_MAX, Layout, LayoutError, LayoutHash, LayoutSpec, Member, MemberIndex, Mode,
    RegionOwners, Role,
};
pub(crate) use release::Release;
pub(crate) use settings::feed::{FeedId, drops_majority};
pub(crate) use settings::indexes::Index;
pub(crate) use settings::kind::BucketKind;

#[cfg(feature = "sim")]
pub(crate) use changes::hold;
pub use changes::{
    auto, bootstrap, change, confirmation, live, operations, replacement, restored, risk, sync, trackers, validation,
};
pub(crate) use changes::{fleet, holders, movers};
pub use planning::{planner, report};
pub use settings::buckets;
pub(crate) use settings::{exclusion, grouping, transactions};
