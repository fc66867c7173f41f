//! Change feeds (I-FEED).
//!
//! Every store logs the keys that it changes. A page takes keys from all members' logs and reports what a quorum read
//! then returns. See `docs/internals/changes.md`.
//!
//! `dynamo::replica::change_log` stores each replica's log, and `protocol::ring::settings::feed` identifies a feed.

mod complete;
mod cursor;
mod logs;
mod page;
mod request;
mod retention;
mod round;
mod state;
mod waiters;
mod whole;

pub use retention::ChangeLogOptions;
pub(crate) use state::{FeedHost, Feeds};
