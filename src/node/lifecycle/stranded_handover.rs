//! Passes a leaving member's stranded keys to a member that stays. A fleet's instance cannot wait for an operator to export them.

use std::time::Duration;

use bytes::Bytes;
use tracing::{debug, warn};

use crate::dynamo::cluster::NodeContext;
use crate::dynamo::replica::{Replica, ReplicaError, StrandedKeys};
use crate::node::state::NodeState;
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::protocol::causality::decode_object;
use crate::protocol::types::{Bucket, Key, ObjectId, Setting, StoreId};

const RPC_TIMEOUT: Duration = Duration::from_secs(3);

/// A page of one bucket's stranded keys, for the receiver to keep.
#[derive(Clone, PartialEq, prost::Message)]
struct KeepStranded {
    #[prost(string, tag = "1")]
    bucket: String,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    keys: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    records: Vec<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Kept {
    #[prost(bool, tag = "1")]
    is_kept: bool,
}

impl NamedRpc for KeepStranded {
    const NAME: &'static str = "buckets.keep_stranded";
    type Reply = Kept;
}

#[derive(Debug, thiserror::Error)]
enum PassError {
    #[error(transparent)]
    Read(#[from] ReplicaError),
    #[error(transparent)]
    Peer(#[from] RpcError),
    #[error("the member is leaving too, or cannot store them")]
    Refused,
}

/// Accepts the keys of other members.
pub(super) fn serve(context: &NodeContext, is_leaving: Setting<bool>) {
    context.peers.register((context.replica.clone(), is_leaving), |(replica, is_leaving), _, page| async move {
        // This order ensures that a member which confirms the keys includes them in its own hand-over.
        Kept { is_kept: keep(replica, page).await.is_some() && !is_leaving.get() }
    });
}

async fn keep(replica: Replica, page: KeepStranded) -> Option<()> {
    let bucket = Bucket::new(&page.bucket).ok()?;
    for (key, record) in page.keys.into_iter().zip(page.records) {
        let id = ObjectId::new(bucket.clone(), Key::new(key).ok()?);
        StrandedKeys(&replica).keep_object(id, decode_object(record).ok()?).await.ok()?;
    }
    Some(())
}

/// Copies this node's stranded keys to the first member that accepts them.
pub(super) async fn hand_over(node: &NodeState) {
    let Some(layout) = node.layout_manager.newest() else { return };
    'buckets: for bucket in StrandedKeys(&node.replica).buckets() {
        for member in layout.members() {
            if member.store == node.store() || !node.peers.up().is_up(member.store) {
                continue;
            }
            match pass(node, &bucket, member.store).await {
                Ok(()) => continue 'buckets,
                Err(error) => debug!(%bucket, member = member.name, %error, "cannot pass on stranded keys"),
            }
        }
        warn!(%bucket, "no member has accepted this node's stranded keys, so they end with it");
    }
}

async fn pass(node: &NodeState, bucket: &Bucket, receiver: StoreId) -> Result<(), PassError> {
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let page = StrandedKeys(&node.replica).page(bucket.clone(), after).await?;
        let (keys, records): (Vec<_>, _) = page.records.into_iter().unzip();
        next = keys.last().filter(|_| page.has_more).cloned();

        let request = KeepStranded { bucket: bucket.to_string(), keys, records };
        if !node.peers.call(receiver, &request, RPC_TIMEOUT).await?.is_kept {
            return Err(PassError::Refused);
        }
    }
    Ok(())
}
