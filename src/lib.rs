//! Quorate is a leaderless, Dynamo-style key-value database with tunable quorums.
//!
//! ```
//! use quorate::Node;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let node = Node::builder().peer_listen("127.0.0.1:0").start().await?;
//!     node.wait_until_ready().await?;
//!     let greetings = node.open_bucket("greetings")?;
//!     greetings.put("world", "hello").await?;
//!     assert_eq!(greetings.get("world").await?, Some("hello".into()));
//!     Ok(node.shutdown().await?)
//! }
//! ```
//!
//! A [`BucketHandle`] works the same over a [`Node`] in your process, a `Client` of a remote cluster, a [`NearCache`]
//! in front of either, and a [`MockKv`] in tests. [`Builder`] adds disk storage, peers and HTTP listeners. The [`Kv`]
//! trait underneath exposes contexts, metadata and key listing.
//!
//! The API is what these pages show, at the paths where they show it. **Hidden items are not API**: they are public only
//! for Quorate's own binary and tests, and any release may change or remove them. A release may also add fields to a
//! struct of options, so end its literal with `..Default::default()`.

#![warn(clippy::match_bool)]
// Only a build with every feature can tell which code is dead.
#![cfg_attr(not(all(feature = "backup", feature = "unstable")), allow(dead_code, unused_imports))]

#[doc(no_inline)]
pub use bytes::Bytes;
#[cfg(feature = "client")]
#[doc(inline)]
pub use client::Client;
#[doc(inline)]
pub use kv::{
    BoxError, BucketChange, BucketHandle, ChangeOptions, Codec, Condition, Confirmation, ContextToken, Counter, Error,
    ErrorCode, HandleError, Json, KeyEntry, Kv, KvWrapper, LockGuard, Map, NearCache, NearCacheStats, Outcome,
    ReadAnswer, Session, Set, SiblingView, Update, Value, Version, WriteAnswer, mock::MockKv,
};
#[doc(inline)]
pub use node::{Builder, Node};
#[doc(inline)]
pub use platform::env::BoxFuture;
#[doc(inline)]
pub use protocol::quorum::Level;
#[doc(inline)]
pub use protocol::types::{Bucket, Key, ObjectId};

/// Settings of nodes, clients and requests.
pub mod options {
    #[cfg(feature = "client")]
    #[doc(inline)]
    pub use crate::client::{ClientBuilder, ClientConfig};
    #[cfg(feature = "redis")]
    #[doc(inline)]
    pub use crate::node::RedisOptions;
    #[doc(inline)]
    pub use crate::{
        datatypes::atomic::{Condition, Version},
        dynamo::replica::Reserve,
        kv::mock::MockRules,
        kv::{BucketOptions, Lifetime, Patch, ReadOptions, RepairMode, Update, WriteOptions, WriteRequest},
        node::{CacheOptions, ChangeLogOptions, ClusterConfig, Config, FleetOptions, NodeConfig, NodeOptions},
        node::{OnDataLoss, ResourceOptions, SampleRate},
        platform::security::{AccessOptions, TlsMode, TlsOptions},
        platform::storage::Durability,
    };
}

/// Errors of startup, shutdown, clients and bucket handles, and the reasons of request errors.
pub mod errors {
    #[cfg(feature = "cli")]
    #[doc(inline)]
    pub use crate::cli::config::SettingsError;
    #[cfg(feature = "client")]
    #[doc(inline)]
    pub use crate::client::{ClientBuildError, ClientError};
    #[doc(inline)]
    pub use crate::{
        datatypes::atomic::InvalidVersion,
        kv::cache::{CacheProblem, CacheProblemKind},
        kv::{ErrorReason, HandleError, Redacted, ReplicaReport},
        node::{ConfigError, HandOverError, InvalidSampleRate, StartError, StopError},
        platform::storage::{Keyspace, StorageError},
        protocol::types::{InvalidBucket, InvalidKey},
    };
}

/// Change feeds and waiting for keys.
pub mod changes {
    #[doc(inline)]
    pub use crate::kv::{Change, ChangeCursor, ChangeOptions, ChangePage, Invalidations, Until, Watch, WatchKv};
}

/// The status of a read from a cache bucket, and the leases of loads.
pub mod cache {
    #[doc(inline)]
    pub use crate::kv::cache::{CacheOutcome, CacheStatus, Lease, LeaseUpdate, OnMiss};
}

/// Transactions across the keys of a linearizable bucket.
pub mod transactions {
    #[doc(inline)]
    pub use crate::kv::{KeyOperation, KeyResult, Transaction, TransactionAnswer, TransactionRequest};
}

/// Secondary indexes on JSON fields.
pub mod indexes {
    #[doc(inline)]
    pub use crate::kv::{BuildState, IndexKv, IndexProgress, IndexQuery, IndexScope, IndexSpec, IndexStatus};
}

/// Listing keys, and the elements of a Redis collection.
pub mod listing {
    #[doc(inline)]
    pub use crate::kv::{
        ElementPage, KeyGap, KeyPage, KeyView, ListCursor, ListOptions, ListRange, Pages, Scan, ScanEntry, ScanPage,
    };
}

/// Reading an embedded node's metrics and events, and testing an application against a region cut.
pub mod diagnostics {
    #[doc(inline)]
    pub use crate::node::{
        NodeEvent,
        diagnostics::{RegionCut, metrics_text},
    };
}

/// Many reads and writes in one request.
pub mod batch {
    #[doc(inline)]
    pub use crate::kv::batch::{BatchResult, Operation};
}

/// Times, IDs, tokens and the other parts of requests and responses.
pub mod types {
    #[doc(inline)]
    pub use crate::{
        kv::{BucketDefaults, Counted, ETag, FloorToken},
        protocol::causality::Dot,
        protocol::quorum::{Explain, ExplainedReplica, ReplicaResult, Role},
        protocol::types::{ActorId, ClusterId, Digest, PartitionId, RequestName, Stamp, Token, Trace, TraceId, Wall},
    };
}

/// The requests and responses of an operator's calls.
pub mod admin {
    #[doc(inline)]
    pub use crate::{
        dynamo::cluster::JoinState,
        dynamo::repair::{Repaired, Scope},
        kv::admin::layouts::{
            AbortRequest, CandidateView, CommitRequest, ForceRequest, LabelsRequest, LayoutChangeStarted,
            LayoutSummary, LayoutView, MoveView, OperationView, PlanRequest, PlanView, PlannedMember, PlannedZone,
            Replacement, RiskView, SkipRequest, TrackerView, WaitView,
        },
        kv::admin::{
            Addresses, BucketDetails, BucketList, BucketSamples, BucketStatistics, BucketView, CacheView, ChangeView,
            ClockConfirmation, ConfirmedClock, DiskFault, DiskFaultView, DrainView, FaultKind, FaultRequest, FaultView,
            FaultsView, GcBlocker, HealthWarning, HintTarget, HintsLeft, HintsView, HintsWaited, InitView, MemberView,
            Members, OlderRing, Overlap, OwnerView, Owners, PartitionView, Placement, Precondition, PurgeOptions,
            Reachability, ReadSamples, RegionView, RegionsView, RepairBegun, RepairRequest, RepairView, RingView,
            ScrubView, SnapshotBegun, SnapshotMember, SnapshotRequest, SnapshotView, SnapshotsView, StalenessCounts,
            StalenessView, Status, TombstonesView, UnreachableMember, WorkerCommand, WorkerView, WorkersView,
        },
    };
}

// The source folders, lowest first, as in `docs/architecture.md`. Some are public only for the binary and the tests.
#[doc(hidden)]
pub mod protocol;

#[doc(hidden)]
pub mod platform;

#[doc(hidden)]
pub mod datatypes;

#[doc(hidden)]
pub mod kv;

#[doc(hidden)]
pub mod dynamo;

mod features;

#[cfg(feature = "client")]
#[doc(hidden)]
pub mod client;

#[doc(hidden)]
pub mod node;

#[cfg(feature = "http")]
#[doc(hidden)]
pub mod server;

#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod sim;

#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;

/// Runs the examples in the embedding guide as doctests.
#[cfg(all(doctest, feature = "cli"))]
#[doc = include_str!("../docs/guides/embedding.md")]
struct Guide;

/// Runs the examples in the guide to the clients as doctests.
#[cfg(all(doctest, feature = "client"))]
#[doc = include_str!("../docs/guides/http-clients.md")]
struct ClientsGuide;

/// Runs the examples in the guide to expiry as doctests.
#[cfg(doctest)]
#[doc = include_str!("../docs/guides/expiry.md")]
struct ExpiryGuide;
