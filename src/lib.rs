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

#![warn(clippy::match_bool)]

#[doc(no_inline)]
pub use bytes::Bytes;
#[cfg(feature = "client")]
#[doc(inline)]
pub use client::Client;
#[doc(inline)]
pub use kv::{
    BucketHandle, Confirmation, ContextToken, Error, ErrorCode, Json, KeyEntry, Kv, LockGuard, NearCache,
    NearCacheStats, Outcome, ReadAnswer, Session, SiblingView, Value, WriteAnswer, mock::MockKv,
};
#[doc(inline)]
pub use node::{Builder, Node};
#[doc(inline)]
pub use protocol::quorum::Level;
#[doc(inline)]
pub use protocol::types::{Bucket, Key, ObjectId};
// The contents of these modules can be imported from the crate root too.
#[doc(hidden)]
pub use {changes::*, errors::*, listing::*, options::*};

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
        kv::{BucketOptions, Lifetime, Patch, ReadOptions, Update, WriteOptions, WriteRequest},
        node::{Config, FleetOptions, NodeOptions, OnDataLoss, ResourceOptions},
        platform::security::{AccessOptions, TlsMode, TlsOptions},
    };
}

/// Errors of startup, shutdown, clients and bucket handles, and the reasons of request errors.
pub mod errors {
    #[cfg(feature = "client")]
    #[doc(inline)]
    pub use crate::client::{ClientBuildError, ClientError};
    #[doc(inline)]
    pub use crate::{
        datatypes::atomic::InvalidVersion,
        kv::cache::{CacheProblem, CacheProblemKind},
        kv::{ErrorReason, HandleError},
        node::{HandOverError, StartError, StopError},
    };
}

/// Change feeds and waiting for keys.
pub mod changes {
    #[doc(inline)]
    pub use crate::kv::{Change, ChangeCursor, ChangeOptions, ChangePage, Invalidations, Until, Watch, WatchKv};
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
        ElementPage, KeyPage, ListOptions, ListRange, Pages, RangeKey, RangePage, Scan, ScanEntry, ScanPage,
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

// The source folders, lowest first, as in `docs/architecture.md`. Those that are public stay so for compatibility.
mod protocol;

mod platform;

mod datatypes;

#[doc(hidden)]
pub mod kv;

mod dynamo;

mod features;

#[cfg(feature = "http")]
mod server;

#[cfg(feature = "client")]
#[doc(hidden)]
pub mod client;

#[doc(hidden)]
pub mod node;

#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod sim;

#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;

mod compat;
pub use compat::*;

/// Runs the examples in the embedding guide as doctests.
#[cfg(all(doctest, feature = "cli"))]
#[doc = include_str!("../docs/guides/embedding.md")]
pub struct Guide;

/// Runs the example in the data modelling guide as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../docs/guides/data-modelling.md")]
pub struct DataModellingGuide;

/// Runs the example in the caching guide as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../docs/guides/caching.md")]
pub struct CachingGuide;

/// Runs the example in the guide to watches and change feeds as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../docs/guides/changes.md")]
struct ChangesGuide;

/// Runs the examples in the guide to linearizable buckets as doctests.
#[cfg(doctest)]
#[doc = include_str!("../docs/guides/linearizable.md")]
struct LinearizableGuide;

/// Runs the example in the guide to transactions as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../docs/guides/transactions.md")]
struct TransactionsGuide;

/// Runs the example in the guide to counters, sets and maps as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../docs/guides/mergeable.md")]
struct MergeableGuide;
