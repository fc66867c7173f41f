//! Peer messages about usage. Never reuse a tag number.

use std::collections::BTreeMap;

use prost::Message;

use crate::kv::usage::HotRow;
use crate::platform::metrics::RequestTotals;
use crate::platform::transport::messages::rpc::NamedRpc;

/// A node's demand and bucket sizes. It is sent to all members while a `max_rate` is in use or a `max_bytes` is set.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Status {
    /// Requests per second, by bucket.
    #[prost(btree_map = "string, double", tag = "1")]
    pub(super) bucket_demand: BTreeMap<String, f64>,
    /// Requests per second, by token name.
    #[prost(btree_map = "string, double", tag = "2")]
    pub(super) token_demand: BTreeMap<String, f64>,
    /// The sender's share of each bucket with a `max_bytes`. Empty if it sent the same lately.
    #[prost(btree_map = "string, message", tag = "3")]
    pub(super) bytes: BTreeMap<String, QuotaShare>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct QuotaShare {
    #[prost(uint64, tag = "1")]
    pub(super) bytes: u64,
    /// The parts of `bytes` that the sender counts for owners that it considers down, by their store ID.
    #[prost(btree_map = "string, uint64", tag = "2")]
    pub(super) taken_over: BTreeMap<String, u64>,
}

impl NamedRpc for Status {
    const NAME: &'static str = "usage.status";
    type Reply = ();
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Query {
    #[prost(string, optional, tag = "1")]
    pub(super) only_bucket: Option<String>,
    #[prost(bool, tag = "2")]
    pub(super) with_sizes: bool,
    #[prost(bool, tag = "3")]
    pub(super) with_hot_rows: bool,
}

impl NamedRpc for Query {
    const NAME: &'static str = "usage.query";
    type Reply = QueryReply;
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct QueryReply {
    /// The time that `requests` and `hot_rows` cover.
    #[prost(uint64, tag = "1")]
    pub(super) window_ms: u64,
    #[prost(btree_map = "string, message", tag = "2")]
    pub(super) requests: BTreeMap<String, RequestTotals>,
    #[prost(btree_map = "string, message", tag = "3")]
    pub(super) shares: BTreeMap<String, Share>,
    /// Whether the node has not yet counted all its partitions since it started.
    #[prost(bool, tag = "4")]
    pub(super) is_counting: bool,
    #[prost(message, repeated, tag = "5")]
    pub(super) hot_rows: Vec<HotRow>,
}

/// A node's part of a bucket's size. The parts of all nodes that are up add up to one copy.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Share {
    #[prost(double, tag = "1")]
    pub(super) keys: f64,
    #[prost(double, tag = "2")]
    pub(super) bytes: f64,
}
