//! The connections that a client protocol has on other nodes.

use std::sync::Arc;

use crate::platform::env::BoxFuture;

/// A connection. It is also a part of a peer message.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ListedClient {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(string, tag = "2")]
    pub(crate) address: String,
    /// The bucket that it has selected.
    #[prost(string, tag = "3")]
    pub(crate) bucket: String,
    #[prost(bool, tag = "4")]
    pub(crate) is_subscriber: bool,
    /// Its line in the protocol's own listing.
    #[prost(string, tag = "5")]
    pub(crate) description: String,
}

/// Returns a node's connections, the most important first.
pub(crate) type ClientSource = Arc<dyn Fn() -> Vec<ListedClient> + Send + Sync>;

pub(crate) trait ClientDirectory: Send + Sync {
    /// Shows this node's connections to the others.
    fn serve(&self, source: ClientSource);

    /// Returns the connections of the other nodes that respond in time.
    fn list_others(&self) -> BoxFuture<'_, Vec<ListedClient>>;
}
