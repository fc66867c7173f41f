//! The message by which the members of a cluster learn that it has replaced an older one.

use prost::Message;

use super::rpc::NamedRpc;

/// Describes the call that has revealed the older cluster. The receiver stops serving, and stores these bytes.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct OlderCluster {
    /// The older cluster's ID, as text.
    #[prost(string, tag = "1")]
    pub(crate) cluster: String,
    #[prost(string, tag = "2")]
    pub(crate) caller_name: String,
    #[prost(string, tag = "3")]
    pub(crate) caller_address: String,
    /// The address at which both clusters list a member.
    #[prost(string, tag = "4")]
    pub(crate) claimed_address: String,
}

impl NamedRpc for OlderCluster {
    const NAME: &'static str = "cluster.replaced";
    type Reply = ();
}
