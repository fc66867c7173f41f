//! Notification of changed keys, for key waits and near caches. Nothing here touches the disk.
//!
//! While a bucket is watched, each node keeps a `log` of the keys that it changes (`source`). A node with a watching
//! client polls the logs of all members and merges them (`subscription`). From there it wakes the reads that `wait`,
//! `signals` blocked Redis clients, and answers near caches (`invalidations`). Whatever may have hidden a change causes a *reset*, which stands for
//! all keys. The guarantee is I-WATCH in `docs/internals/watches.md`.

mod invalidations;
mod log;
mod messages;
mod registry;
mod signals;
mod source;
mod state;
mod subscription;
mod wait;

pub(crate) use state::Watches;
pub(crate) use wait::KeyWait;
