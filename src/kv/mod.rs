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
use futures_util::TryFutureExt as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::cache::{CacheStatus, Lease, LeaseUpdate, OnMiss};
use crate::platform::env::{BoxFuture, Env};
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
pub(crate) mod ensure;
mod error;
mod error_codec;
pub(crate) mod expiry;
pub(crate) mod folders;
mod handle;
pub(crate) mod index;
pub(crate) mod inheritance;
#[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "only the Redis listener calls it"))]
pub(crate) mod keyspace;
mod lifetime;
mod list;
pub(crate) mod mergeable;
pub mod mock;
mod near_cache;
pub(crate) mod range_delete;
mod reason;
mod request;
mod session;
pub(crate) mod streams;
pub(crate) mod transaction;
pub(crate) mod usage;
mod watch;
pub mod wire;
mod wrapper;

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
pub use ensure::Confirmation;
pub(crate) use error::InternalCause;
pub use error::{Error, ErrorCode, Redacted, ReplicaReport};
pub use handle::{BoxError, BucketHandle, Codec, Counter, HandleError, Json, LockGuard, Map, Set, Transaction};
pub use handle::{KeyEntry, Scan, ScanEntry, ScanPage};
pub use index::{BuildState, IndexKv, IndexProgress, IndexStatus};
pub use lifetime::{LONGEST_TTL, Lifetime};
pub(crate) use lifetime::{LifetimeError, millis};
pub use list::{ElementPage, KeyGap, KeyPage, KeyView, ListCursor, ListOptions, Pages};
pub(crate) use list::{FEW_KEYS, GapsSeen, LIST_BYTES, MAX_PAGE_KEYS, MAX_PREFIX_BYTES, SMALL_PAGE_BYTES};
pub use near_cache::{NearCache, NearCacheStats};
pub use reason::ErrorReason;
pub use request::{Patch, WriteRequest};
pub use session::Session;
pub use streams::Watch;
pub use transaction::{KeyOperation, KeyResult, TransactionAnswer, TransactionRequest};
pub(crate) use watch::check_wait;
pub use watch::{Invalidations, Until, WatchKv};
pub use wrapper::KvWrapper;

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
    /// Whether a miss in a cache bucket acquires the lease to load the key. It does not apply to batches and waits.
    pub on_miss: OnMiss,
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
            on_miss: OnMiss::Report,
            trace: None,
        }
    }
}

/// The options that every write has.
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
    /// The way in which a cache bucket answered. `None` for any other bucket, and in the results of a client's batch or wait.
    pub cache: Option<CacheStatus>,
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
    /// Whether a put has changed nothing, because its key has a higher value or a delete in a bucket with `order_by`.
    pub superseded: bool,
    /// Replica counts for the write quorum.
    pub counted: Counted,
    /// Per-replica trace, if requested.
    pub explain: Option<Explain>,
}

/// A change of a bucket's settings, which are given in their JSON form.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BucketChange {
    /// Changes the given settings and keeps the others. A null resets a setting.
    Ensure(serde_json::Value),
    /// Replaces the settings, so that most omitted ones revert to their defaults.
    Replace(serde_json::Value),
}

/// A quorum-replicated key-value store: an embedded node, or a client of a remote cluster.
///
/// A type that passes requests on to another store implements [`KvWrapper`] instead.
pub trait Kv: Send + Sync {
    /// Reads an object.
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>>;

    /// Puts, deletes or patches an object.
    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>>;

    /// Returns one page of a bucket's keys. Use [`Pages`] to iterate over all pages.
    fn list(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>>;

    /// Runs a transaction on the keys of a linearizable bucket.
    fn transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>>;

    /// Returns one page of a bucket's change feed, waiting up to [`ChangeOptions::wait`] if there is no change yet.
    ///
    /// Fails with [`ErrorReason::CursorExpired`] if changes after the cursor can no longer be delivered.
    fn changes(&self, bucket: Bucket, options: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>>;

    /// Returns a bucket's request defaults.
    fn bucket_defaults(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>>;

    /// Creates a bucket or changes its settings, and returns whether a majority of the members has confirmed them.
    fn change_bucket(&self, bucket: Bucket, change: BucketChange) -> BoxFuture<'_, Result<Confirmation, Error>>;

    /// Renews or ends a lease that a read with [`OnMiss::Lease`] has got. Has no effect if it has lapsed or was revoked.
    fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>>;

    /// Returns the operations that wait for changes, if the store has them. They bypass sessions and near caches.
    fn as_watch(&self) -> Option<&dyn WatchKv>;

    /// Returns the management of secondary indexes, if the store has them.
    fn as_indexes(&self) -> Option<&dyn IndexKv>;

    /// [Submits](Self::submit) a put.
    fn put(&self, id: ObjectId, value: Value, options: WriteOptions) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        self.submit(WriteRequest::put(id, value).with_options(options))
    }

    /// [Submits](Self::submit) a delete, which writes a tombstone.
    fn delete(&self, id: ObjectId, options: WriteOptions) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        self.submit(WriteRequest::delete(id).with_options(options))
    }

    /// Applies [`BucketChange::Ensure`], and logs a warning if the settings are unconfirmed.
    fn ensure_bucket(&self, bucket: Bucket, settings: serde_json::Value) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.change_bucket(bucket.clone(), BucketChange::Ensure(settings)).map_ok(move |got| got.log(&bucket)))
    }

    /// Applies [`BucketChange::Replace`].
    fn configure_bucket(&self, bucket: Bucket, settings: serde_json::Value) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.change_bucket(bucket, BucketChange::Replace(settings)).map_ok(drop))
    }

    /// Returns a cache bucket's fresh value from this process's memory, without allocating. On `None`, use `get`.
    #[doc(hidden)]
    fn local_hit(&self, _bucket: &Bucket, _key: &[u8]) -> Option<Bytes> {
        None
    }

    /// Returns the clock, entropy and tasks with which a handle waits, backs off and renews leases.
    #[doc(hidden)]
    fn environment(&self) -> Env {
        Env::real()
    }
}
