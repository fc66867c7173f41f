//! Notification of changed keys, for key waits and near caches. Nothing here touches the disk.
//!
//! While a bucket is watched, each node keeps a `log` of the keys that it changes (`source`). A node with a watching
//! client polls those logs (`follower`), in one of two ways:
//!
//! - For the reads that `wait` and the `signals` of blocked Redis clients, it polls only the owners of their keys
//!   (`waiters`), with a `filter`.
//! - For near caches (`invalidations`), it polls all members for `batches` of all keys, and merges them
//!   (`subscription`), each write once (`pending`).
//!
//! Whatever may have hidden a change causes a *reset*, which stands for all keys. The guarantee is I-WATCH in
//! `docs/internals/watches.md`.

mod batches;
mod filter;
mod follower;
mod invalidations;
mod log;
mod messages;
mod pending;
mod registry;
mod signals;
mod source;
mod state;
mod subscription;
mod wait;
mod waiters;

pub(crate) use state::Watches;
pub(crate) use wait::KeyWait;
