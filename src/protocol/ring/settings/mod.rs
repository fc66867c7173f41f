//! The bucket settings that a layout stores, and the rules for changing them.

mod bucket_id;
pub mod buckets;
mod creation;
pub(crate) mod exclusion;
pub(super) mod feed;
pub(crate) mod grouping;
pub(super) mod indexes;
pub(super) mod kind;
pub(crate) mod transactions;
