//! Cache buckets: in-memory entries, local to each region, with read-through from a loader, origin or backing bucket.
//!
//! A write goes to all of the key's owners (`write`, `invalidate`). The first owner that responds runs the key's loads
//! (`load`); the other owners copy its result, and non-owners forward every read (`read`). Only `unconfirmed` uses the disk.
//!
//! Invalidations can be lost, so nodes stay in `contact`. Each records the `gaps` in which it may have missed one,
//! treats the entries that they concern as *suspect* (`suspicion`), and checks those before their next use
//! (`revalidate`). The guarantees are the `I-CACHE` invariants in `docs/internals/algorithm.md`.

mod announce;
mod atomic;
mod backed_lease;
mod backing;
mod catalog;
mod contact;
mod entry;
mod gaps;
mod handoff;
mod invalidate;
mod list;
mod load;
mod locks;
mod memory;
mod messages;
mod missed;
mod moves;
mod options;
mod origin;
mod read;
mod read_level;
mod redeliver;
mod reorder;
mod revalidate;
mod service;
mod shared_runs;
mod sizes;
mod state;
mod status;
mod stop;
mod suspicion;
mod table;
mod unconfirmed;
mod write;

pub(crate) use backing::CacheHost;
pub(crate) use catalog::{CacheBucket, Source};
pub use options::CacheOptions;
pub(crate) use origin::check_origin;
pub(crate) use state::Cache;
