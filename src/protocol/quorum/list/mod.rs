//! Key listing: chooses replicas and merges their replies into one ordered page.
//!
//! Keys are placed by hash, so an ordered listing needs every partition. A `Cover` assigns partitions to replicas and
//! reassigns them after failures, and a [`Merge`] combines the replies. Two rules prevent silent omissions:
//! - A truncated reply reports the key up to which it is complete. The page ends at the lowest such bound unless more
//!   is fetched.
//! - A partition with too few responses is reported as a gap, with reasons, and none of its keys is on the page.
//!
//! A range within one group needs only one partition, and `agreement` compares its replies instead.

mod agreement;
mod core;
mod cover;
mod merge;
#[cfg(test)]
mod tests;

pub(crate) use agreement::compare;
pub use core::Keys;
pub(crate) use core::{KeyRangeReply, ListCore, ListPage, ListStep, PageBounds, reply_limits};
pub(crate) use cover::{Cover, Gap};
pub use merge::Merge;
pub(crate) use merge::MergeStep;
