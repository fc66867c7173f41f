//! Receives a write through a relay in this region, or acts as that relay.

use std::time::Duration;

use bytes::Bytes;

use super::DataService;
use crate::dynamo::coordinator::relay_buffer::MAX_FETCH_WAIT;
use crate::dynamo::peers::Caller;
use crate::platform::transport::messages::relay::{
    FetchRelayed, FetchRelayedReply, RelayRole, RelayedWrite, RelayedWriteReply,
};
use crate::platform::transport::messages::{CountedLayouts, Reply, Write};
use crate::protocol::causality::digest_of_record;
use crate::protocol::types::{Digest, StoreId};

impl DataService {
    pub(super) async fn serve_relayed_write(self, caller: Caller, message: RelayedWrite) -> RelayedWriteReply {
        let Some(record) = self.share_or_fetch(&message).await else { return RelayedWriteReply { reply: None } };

        let caller = Caller { counted: CountedLayouts::new(message.layout, message.older_layouts), ..caller };
        let result = self.serve_write(caller, Write { record, ..message.write }).await;
        RelayedWriteReply { reply: Some(Reply::of::<Write>(result)) }
    }

    /// Performs this node's role in a relayed write and returns the record.
    async fn share_or_fetch(&self, message: &RelayedWrite) -> Option<Bytes> {
        let digest = parse_digest(&message.digest)?;
        match message.role.as_ref()? {
            RelayRole::ShareWith(owners) => {
                let record = &message.write.record;
                self.node().relay_buffer.lock().share(self.node().env.clock.now(), digest, record, *owners as usize);
                Some(record.clone())
            }
            RelayRole::FetchFrom(relay) => {
                let peers = &self.node().peers;
                let relay = StoreId::from_slice(relay).filter(|relay| peers.up().is_up(*relay))?;
                let timeout = MAX_FETCH_WAIT.min(Duration::from_micros(message.fetch_timeout_us));
                let reply = peers.call(relay, &FetchRelayed { digest: message.digest.clone() }, timeout).await.ok()?;
                reply.record.filter(|record| digest_of_record(record) == digest)
            }
        }
    }

    pub(super) async fn serve_relay_fetch(self, caller: Caller, fetch: FetchRelayed) -> FetchRelayedReply {
        let Some(digest) = parse_digest(&fetch.digest) else { return FetchRelayedReply { record: None } };

        let env = &self.node().env;
        let arrival = self.node().relay_buffer.lock().fetch(env.clock.now(), digest);
        let record = env.timeout(MAX_FETCH_WAIT.min(caller.budget), arrival).await;
        FetchRelayedReply { record: record.ok().and_then(Result::ok) }
    }
}

fn parse_digest(bytes: &[u8]) -> Option<Digest> {
    bytes.try_into().ok().map(Digest)
}
