//! Value types shared by all modules: IDs, buckets, keys, tokens and timestamps.
//!
//! This module has no protocol logic, reads no clock and generates no random numbers: callers supply the bits for IDs.
//! `Token` is the only user of murmur3.

pub(crate) mod collect;
pub(crate) mod entry;
pub(crate) mod escape;
mod id;
mod index_query;
mod invariant;
pub(crate) mod json;
mod key;
pub(crate) mod lock;
mod nearest;
pub(crate) mod parse;
mod range;
pub(crate) mod retry;
pub(crate) mod secret;
mod setting;
mod stamp;
pub(crate) mod sync;
mod time;
mod trace;
pub(crate) mod version;

pub(crate) use id::OwnershipId;
pub use id::{ActorId, ClusterId, Digest, Incarnation, NodeId, PartitionId, StoreId};
pub use index_query::IndexQuery;
pub(crate) use invariant::invariant;
pub(crate) use key::MAX_KEY_LEN;
pub use key::{Bucket, InvalidBucket, InvalidKey, Key, ObjectId, Token};
#[cfg(feature = "http")]
pub(crate) use nearest::closest;
pub(crate) use nearest::nearest;
pub use range::ListRange;
pub(crate) use range::{PageSize, prefix_end};
pub(crate) use setting::Setting;
pub use stamp::Stamp;
pub use time::{Mono, Wall};
pub(crate) use time::{TimeLimit, whole_micros, whole_millis};
pub use trace::{RequestName, Trace, TraceId};
