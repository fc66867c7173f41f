//! The request for the names of the buckets in which a node stores values.

use super::rpc::NamedRpc;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct BucketNamesRequest {}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct BucketNamesReply {
    #[prost(string, repeated, tag = "1")]
    pub(crate) names: Vec<String>,
    /// False if the node is unsynced or stopped early, at its deadline, the name limit or a storage error.
    #[prost(bool, tag = "2")]
    pub(crate) complete: bool,
}

impl NamedRpc for BucketNamesRequest {
    const NAME: &'static str = "buckets.names";
    type Reply = BucketNamesReply;
}
