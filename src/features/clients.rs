//! Lists the Redis connections of all nodes. It keeps no state, and leaves out a node that is down or slow.

use std::time::Duration;

use prost::Message;

use crate::dynamo::peers::Peers;
use crate::kv::clients::{ClientDirectory, ClientSource, ListedClient};
use crate::platform::env::BoxFuture;
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::extension::Extension;

const TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of a node's reply. It omits the connections beyond that.
const MAX_REPLY_BYTES: usize = 4 << 20;

#[derive(Clone, PartialEq, Message)]
struct ListClients {}

impl Extension for ListClients {
    const NAME: &'static str = "clients.list";
    type Reply = ClientList;
}

#[derive(Clone, PartialEq, Message)]
struct ClientList {
    #[prost(message, repeated, tag = "1")]
    clients: Vec<ListedClient>,
}

pub(crate) struct Directory(pub(crate) Peers);

impl ClientDirectory for Directory {
    fn serve(&self, source: ClientSource) {
        self.0.register(source, |source: ClientSource, _, ListClients {}| async move {
            let mut bytes = 0;
            let fits = |client: &ListedClient| {
                bytes += client.encoded_len();
                bytes <= MAX_REPLY_BYTES
            };
            ClientList { clients: source().into_iter().take_while(fits).collect() }
        });
    }

    fn list_others(&self) -> BoxFuture<'_, Vec<ListedClient>> {
        let peers = &self.0;
        let mut members = peers.members();
        members.retain(|member| *member != peers.hello().store && peers.up().is_up(*member));
        let replies = join_all(members.into_iter().map(|member| peers.send(member, &ListClients {}, TIMEOUT)));
        Box::pin(async { replies.await.into_iter().flatten().flat_map(|list| list.clients).collect() })
    }
}
