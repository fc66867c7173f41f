//! Lists the Redis connections of all nodes. It keeps no state, and leaves out a node that is down or slow.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;

use crate::dynamo::peers::Peers;
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::rpc::NamedRpc;

const TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of a node's reply. It omits the connections beyond that.
const MAX_REPLY_BYTES: usize = 4 << 20;

/// A connection. It is also a part of a peer message.
#[derive(Clone, PartialEq, Message)]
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

#[derive(Clone, PartialEq, Message)]
struct ListClients {}

impl NamedRpc for ListClients {
    const NAME: &'static str = "clients.list";
    type Reply = ClientList;
}

#[derive(Clone, PartialEq, Message)]
struct ClientList {
    #[prost(message, repeated, tag = "1")]
    clients: Vec<ListedClient>,
}

pub(crate) struct Directory(pub(crate) Peers);

impl Directory {
    /// Shows this node's connections to the others.
    pub(crate) fn serve(&self, source: ClientSource) {
        self.0.register(source, |source: ClientSource, _, ListClients {}| async move {
            let mut bytes = 0;
            let fits = |client: &ListedClient| {
                bytes += client.encoded_len();
                bytes <= MAX_REPLY_BYTES
            };
            ClientList { clients: source().into_iter().take_while(fits).collect() }
        });
    }

    /// Returns the connections of the other nodes that respond in time.
    pub(crate) async fn list_others(&self) -> Vec<ListedClient> {
        let peers = &self.0;
        let mut members = peers.members();
        members.retain(|member| *member != peers.hello().store && peers.up().is_up(*member));
        let replies = join_all(members.into_iter().map(|member| peers.call(member, &ListClients {}, TIMEOUT)));
        replies.await.into_iter().flatten().flat_map(|list| list.clients).collect()
    }
}
