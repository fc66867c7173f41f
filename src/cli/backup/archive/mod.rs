//! Archives: the change feeds of buckets, stored so that a bucket can be restored to a time (I-POINT).
//!
//! A [`Follower`] appends segments to a chain. A [`Catalog`] knows from their names which times can be restored, and a
//! [`Replay`] applies their rows. An [`Undo`] decides from the [`Timeline`] of each key.
//! `docs/internals/archives.md` has the rules and the format.
//!
//! In a node, `features::feed::complete` proves that a page is complete, and `dynamo::repair::archives` keeps the
//! reports of the followers.

mod audit;
mod catalog;
mod follower;
mod history;
mod name;
mod omitted;
mod open_chain;
mod replay;
mod row;
mod segment;
#[cfg(test)]
mod tests;
mod timeline;
mod undo;
#[cfg(feature = "unstable")]
pub mod unstable;

pub(crate) use super::error::ArchiveError;
pub(crate) use catalog::{Catalog, Chain, Moment, Point};
pub(crate) use follower::{FollowOptions, Follower};
pub(crate) use history::{EventKind, KeyHistory, Period};
pub(crate) use omitted::Omitted;
pub(crate) use replay::{Replay, verify};
pub(crate) use row::KeyState;
pub(crate) use segment::Header;
pub(crate) use timeline::Timeline;
pub(crate) use undo::{KeyPlan, Refusal, Undo, Verdict};
