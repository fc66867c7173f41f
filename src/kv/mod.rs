//! The key-value API shared by embedded nodes, the HTTP server and the client.
//!
//! [`Kv`] gets, puts, deletes and lists keys. A response carries the siblings, a [`ContextToken`] for the next write,
//! and the number of replicas that responded ([`Counted`]). Every error carries an [`Outcome`]: applied, not applied or
//! unknown (I-HONEST).
//!
//! The operator API is in [`admin`], and the HTTP body types are in [`wire`].

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::platform::env::BoxFuture;
use crate::protocol::causality::Dot;
use crate::protocol::quorum::{Explain, Level};
use crate::protocol::types::{Bucket, Digest, ObjectId, Trace, Wall};

pub mod admin;
pub(crate) mod atomic;
pub mod batch;
mod bucket_options;
pub mod cache;
mod changes;
pub(crate) mod context_read;
mod convert;
pub(crate) mod defaults;
mod elements;
pub(crate) mod ensure;
mod error;
mod error_codec;
pub(crate) mod expiry;
pub(crate) mod folders;
mod forward;
mod handle;
pub(crate) mod index;
pub(crate) mod inheritance;
#[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "only the Redis listener calls it"))]
pub(crate) mod keyspace;
mod lifetime;
mod list;
pub(crate) mod mergeable;
pub mod mock;
pub(crate) mod moment;
mod near_cache;
#[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "only the Redis listener calls it"))]
pub(crate) mod notifications;
mod range;
pub(crate) mod range_delete;
mod reason;
mod request;
mod retry;
mod session;
pub(crate) mod streams;
pub(crate) mod transaction;
pub(crate) mod usage;
mod watch;
pub mod wire;

pub use crate::datatypes::atomic::{Condition, InvalidVersion, Version};
pub use crate::protocol::causality::mergeable::Update;
pub use crate::protocol::index::{IndexScope, IndexSpec};
pub use crate::protocol::quorum::{Counted, Repair as RepairMode};
pub use crate::protocol::types::{IndexQuery, ListRange};
pub use bucket_options::BucketOptions;
pub use changes::{Change, ChangeCursor, ChangeOptions, ChangePage};
pub(crate) use changes::{Coverage, MAX_CHANGES_WAIT, Transactions};
pub use convert::views;
pub(crate) use convert::{
    check_expiry, check_write, etag_of, expired, open_context, open_floor, payload_of, request_of, requested_lifetime,
    views_without_overwritten,
};
pub use defaults::BucketDefaults;
pub use elements::ElementPage;
pub use ensure::Confirmation;
pub(crate) use error::InternalCause;
pub use error::{Error, ErrorCode, ReplicaReport};
pub(crate) use forward::{forward, lists_through_range, writes_through_submit};
pub use handle::{BoxError, BucketHandle, Codec, Counter, HandleError, Json, LockGuard, Map, Set, Transaction};
pub use handle::{KeyEntry, Scan, ScanEntry, ScanPage};
pub use index::{BuildState, IndexKv, IndexProgress, IndexStatus};
pub use lifetime::{LONGEST_TTL, Lifetime};
pub(crate) use lifetime::{LifetimeError, millis};
pub(crate) use list::{GapsSeen, LIST_BYTES, MAX_PAGE_KEYS, MAX_PREFIX_BYTES};
pub use list::{KeyGap, KeyPage, KeyView, ListCursor, ListOptions, Pages};
pub use near_cache::{NearCache, NearCacheStats};
pub(crate) use range::{FEW_KEYS, SMALL_PAGE_BYTES};
pub use range::{RangeKey, RangePage};
pub use reason::ErrorReason;
pub use request::{Patch, WriteRequest};
pub use session::Session;
pub use streams::Watch;
pub use transaction::{KeyOperation, KeyResult, TransactionAnswer, TransactionRequest};
pub(crate) use watch::check_wait;
pub use watch::{Invalidations, Until, WatchKv};

/// Opaque, authenticated token for an object's causal history, bound to its bucket and key.
///
/// Send it with the next write to supersede exactly the versions it covers.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct ContextToken(pub String);

/// Session token: the oldest state that a later read may return or a later write may build on. It cannot be used as a
/// [`ContextToken`].
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct FloorToken(pub String);

impl FloorToken {
    /// Combines two tokens for the same object into one that requires a state at least as new as both.
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        if self == other { self.clone() } else { Self(format!("{},{}", self.0, other.0)) }
    }
}

impl fmt::Debug for ContextToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ContextToken({})", self.0)
    }
}

impl fmt::Debug for FloorToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FloorToken({})", self.0)
    }
}

/// The effect of an operation on stored data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Applied on the requested number of replicas.
    Applied,
    /// Definitely not applied, and never will be.
    NotApplied,
    /// May have been applied, or may be applied later. A timed-out write has this outcome.
    Unknown,
}

/// Options for [`Kv::get`].
#[derive(Clone, PartialEq, Debug)]
pub struct ReadOptions {
    /// Read consistency level (R).
    pub r: Level,
    /// Time limit for the read.
    pub timeout: Duration,
    /// Read repair mode. `None` selects [`RepairMode::Sync`] if R is at least a quorum, and asynchronous repair
    /// otherwise.
    pub repair: Option<RepairMode>,
    /// Whether to query an extra replica when one is slow (speculative retry).
    pub hedge: bool,
    /// Whether to include a per-replica trace in the response.
    pub explain: bool,
    /// Whether to merge in hints stored on fallback nodes, and count those nodes toward R in place of down owners.
    pub sloppy: bool,
    /// Session token from an earlier response for this object ([`Session`] tracks these). The result is at least that
    /// new. If the first R replicas are older, all owners are queried. Fails with [`ErrorCode::SessionUnmet`] if an
    /// owner that may have the state does not respond in time.
    pub floor: Option<FloorToken>,
    /// Trace context, propagated to every participating node and included in its logs.
    pub trace: Option<Trace>,
}

impl Default for ReadOptions {
    fn default() -> Self {
        let timeout = Duration::from_secs(1);
        Self {
            r: Level::Quorum,
            timeout,
            repair: None,
            hedge: true,
            explain: false,
            sloppy: false,
            floor: None,
            trace: None,
        }
    }
}

/// Options for [`Kv::put`] and [`Kv::delete`].
#[derive(Clone, PartialEq, Debug)]
pub struct WriteOptions {
    /// Write consistency level (W).
    pub w: Level,
    /// Minimum number of the W replicas that must flush the write to disk.
    pub durable: u32,
    /// Time limit for the write.
    pub timeout: Duration,
    /// Context from an earlier read. The write supersedes exactly the versions it covers. `None` is a blind write.
    pub context: Option<ContextToken>,
    /// Key that deduplicates retries of this write: 1 to 255 bytes.
    pub idempotency_key: Option<Bytes>,
    /// Time to live. Must be left at its default for a delete.
    pub ttl: Lifetime,
    /// Whether to return the resulting siblings. The response then always includes a context.
    pub return_body: bool,
    /// Whether to include a per-replica trace in the response.
    pub explain: bool,
    /// Whether a hint on a fallback node counts toward W in place of a down owner. Implied by [`Level::Any`].
    pub sloppy: bool,
    /// Session token. The write builds on a state at least this new, so a reader that sees the write also sees what the
    /// writer had seen. Unlike a context, it supersedes nothing.
    pub floor: Option<FloorToken>,
    /// Trace context, propagated to every participating node and included in its logs.
    pub trace: Option<Trace>,
}

impl Default for WriteOptions {
    fn default() -> Self {
        Self {
            w: Level::Quorum,
            durable: 0,
            timeout: Duration::from_secs(1),
            context: None,
            idempotency_key: None,
            ttl: Lifetime::UNSPECIFIED,
            return_body: false,
            explain: false,
            sloppy: false,
            floor: None,
            trace: None,
        }
    }
}

/// A value with its content type and metadata.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Value {
    /// The bytes.
    pub bytes: Bytes,
    /// Media type.
    pub content_type: Option<String>,
    /// User-defined metadata, at most 2 KiB in total.
    pub meta: BTreeMap<String, String>,
}

impl<T: Into<Bytes>> From<T> for Value {
    fn from(bytes: T) -> Self {
        Self { bytes: bytes.into(), content_type: None, meta: BTreeMap::new() }
    }
}

/// One of an object's concurrent versions, as returned to a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiblingView {
    /// ID of the write that created this version.
    pub dot: Dot,
    /// The value, or `None` for a delete that was concurrent with a write.
    pub value: Option<Value>,
    /// The coordinator's wall clock at the write. For display only.
    pub written_at: Wall,
    /// Expiry time, if the value has a TTL.
    pub expires_at: Option<Wall>,
}

/// An object's entity tag: its digest, and how many of its siblings have expired. Equal on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ETag {
    /// The whole object's digest.
    pub digest: Digest,
    /// Number of siblings that have expired.
    pub expired: usize,
}

impl fmt::Display for ETag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.expired {
            0 => write!(f, "{}", self.digest),
            k => write!(f, "{}-{k}", self.digest),
        }
    }
}

/// Result of a successful read.
#[derive(Clone, PartialEq, Debug)]
pub struct ReadAnswer {
    /// Live siblings and any concurrent tombstones, newest first. Empty if there is no live sibling (not found).
    pub siblings: Vec<SiblingView>,
    /// Context covering all of `siblings`. Present even if the key was not found.
    pub context: ContextToken,
    /// Session token for later requests on this object.
    pub floor: FloorToken,
    /// Entity tag, or `None` if nothing is stored under the key.
    pub etag: Option<ETag>,
    /// Replica counts for the read quorum.
    pub counted: Counted,
    /// Per-replica trace, if requested.
    pub explain: Option<Explain>,
}

/// Result of a successful put or delete.
#[derive(Clone, PartialEq, Debug)]
pub struct WriteAnswer {
    /// Context covering the new version. Present only if that is the sole sibling or `return_body` was set, because a
    /// context must not cover versions the client has not seen.
    pub context: Option<ContextToken>,
    /// Session token for later requests on this object.
    pub floor: FloorToken,
    /// Entity tag of the resulting object.
    pub etag: ETag,
    /// Number of siblings after the write.
    pub sibling_count: u32,
    /// The resulting siblings, with `return_body`.
    pub siblings: Option<Vec<SiblingView>>,
    /// Expiry time, if the value has a TTL.
    pub expires_at: Option<Wall>,
    /// Whether this was a retry of a write already applied under the same idempotency key.
    pub replayed: bool,
    /// Replica counts for the write quorum.
    pub counted: Counted,
    /// Per-replica trace, if requested.
    pub explain: Option<Explain>,
}

/// A quorum-replicated key-value store: an embedded node, or a client of a remote cluster.
pub trait Kv: Send + Sync {
    /// Reads an object.
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>>;
    /// Stores a value.
    fn put(&self, id: ObjectId, value: Value, options: WriteOptions) -> BoxFuture<'_, Result<WriteAnswer, Error>>;
    /// Deletes an object by writing a tombstone.
    fn delete(&self, id: ObjectId, options: WriteOptions) -> BoxFuture<'_, Result<WriteAnswer, Error>>;
    /// Returns one page of a bucket's keys. Use [`Pages`] to iterate over all pages.
    fn list(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>>;

    /// Like [`list`](Self::list), between bounds, in reverse, by a secondary index or with folders. Values come with
    /// their contexts.
    ///
    /// A range within one group of a bucket with `group_by` reads only that group's replicas, and has no gaps.
    ///
    /// The default implementation serves only the default range, without contexts.
    fn list_range(
        &self,
        bucket: Bucket,
        range: ListRange,
        options: ListOptions,
    ) -> BoxFuture<'_, Result<RangePage, Error>> {
        Box::pin(async move {
            if !range.is_plain() {
                let detail = format!("cannot list a range of {bucket}: this Kv implementation lacks list_range");
                return Err(Error::refused(ErrorCode::NotYet, detail));
            }
            self.list(bucket, options).await.map(RangePage::from)
        })
    }

    /// Returns the operations specific to cache buckets, if supported.
    #[doc(hidden)]
    fn as_cache(&self) -> Option<&dyn cache::CacheKv> {
        None
    }

    /// Returns the operations that wait for changes, if supported. They bypass sessions and near caches.
    fn as_watch(&self) -> Option<&dyn WatchKv> {
        None
    }

    /// Returns the management of secondary indexes, if supported.
    fn as_indexes(&self) -> Option<&dyn IndexKv> {
        None
    }

    /// Puts or deletes with any options, including those that [`WriteOptions`] lacks.
    ///
    /// The default implementation calls the other write methods, and rejects options that they cannot express. A
    /// wrapper should override it and pass the request on.
    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        request.send_by_parts(self)
    }

    /// Stores a value that expires at a fixed time, like [`WriteRequest::with_expiry`]. The default implementation
    /// rejects the request.
    fn put_until(
        &self,
        id: ObjectId,
        value: Value,
        expires_at: Wall,
        options: WriteOptions,
    ) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        let _ = (id, value, expires_at, options);
        let detail = "this Kv implementation does not support expires_at; use ttl";
        Box::pin(async move { Err(Error::bad_parameter(detail)) })
    }

    /// Returns one page of a bucket's change feed, waiting up to [`ChangeOptions::wait`] if there is no change yet.
    ///
    /// Fails with [`ErrorReason::CursorExpired`] if changes after the cursor can no longer be delivered. The default
    /// implementation rejects the request.
    fn changes(&self, bucket: Bucket, options: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>> {
        let _ = options;
        let detail = format!("cannot follow bucket {bucket}: this Kv implementation has no change feed");
        Box::pin(async { Err(Error::refused(ErrorCode::NotYet, detail)) })
    }

    /// Runs a transaction on the keys of a linearizable bucket. The default implementation rejects the request.
    fn transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        let detail = format!("cannot change bucket {}: this Kv implementation has no transactions", request.bucket);
        Box::pin(async { Err(Error::refused(ErrorCode::NotYet, detail)) })
    }

    /// Reads a page of the Redis collection under a key of a linearizable bucket, starting at the cursor of an earlier page.
    /// The pages have every element that is present throughout. If the key has no collection, it fails with
    /// [`ErrorCode::PreconditionFailed`]. The default implementation rejects the request.
    fn elements(
        &self,
        id: ObjectId,
        cursor: Option<String>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ElementPage, Error>> {
        let _ = (cursor, timeout);
        Box::pin(async move { Err(elements::unsupported(&id)) })
    }

    /// Adds the elements of an [`ElementPage`] to an existing collection of their type. A list must have `offset` elements,
    /// so that a retry adds them once. The default implementation rejects the request.
    fn append_elements(
        &self,
        id: ObjectId,
        value: Value,
        offset: u64,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), Error>> {
        let _ = (value, offset, timeout);
        Box::pin(async move { Err(elements::unsupported(&id)) })
    }

    /// Returns a bucket's request defaults. The default implementation reports quorum reads and writes.
    fn bucket_defaults(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        let _ = (bucket, timeout);
        Box::pin(async { Ok(BucketDefaults::default()) })
    }

    /// Replaces a bucket's settings, given in their JSON form. The default implementation rejects the request.
    fn configure_bucket(&self, bucket: Bucket, settings: serde_json::Value) -> BoxFuture<'_, Result<(), Error>> {
        let _ = settings;
        let detail = format!("cannot configure bucket {bucket}: this Kv implementation has no bucket settings");
        Box::pin(async { Err(Error::refused(ErrorCode::NotYet, detail)) })
    }

    /// Changes only the given settings of a bucket. The default implementation rejects the request.
    fn ensure_bucket(&self, bucket: Bucket, settings: serde_json::Value) -> BoxFuture<'_, Result<(), Error>> {
        let _ = settings;
        let detail = format!("cannot change settings of bucket {bucket}: this Kv implementation lacks ensure_bucket");
        Box::pin(async { Err(Error::refused(ErrorCode::NotYet, detail)) })
    }

    /// Like [`ensure_bucket`](Self::ensure_bucket), and returns whether a majority of the members has confirmed the
    /// settings. The default implementation never confirms them.
    fn ensure_and_confirm_bucket(
        &self,
        bucket: Bucket,
        settings: serde_json::Value,
    ) -> BoxFuture<'_, Result<Confirmation, Error>> {
        Box::pin(async move { self.ensure_bucket(bucket, settings).await.map(|()| Confirmation::Unconfirmed) })
    }
}
