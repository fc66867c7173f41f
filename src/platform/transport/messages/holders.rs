//! The former owners and fallbacks of partitions, as owners exchange and store them.

use bytes::Bytes;
use prost::Message;

use super::rpc::NamedRpc;
use crate::protocol::ring::holders::FormerHolders;
use crate::protocol::types::{PartitionId, StoreId};

/// Asks another owner for its list of a partition's former holders.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueryFormerHolders {
    #[prost(uint32, tag = "1")]
    pub(crate) partition: u32,
}

impl NamedRpc for QueryFormerHolders {
    const NAME: &'static str = "gc.former_holders";
    type Reply = WireFormerHolders;
}

/// The encoded form of [`FormerHolders`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct WireFormerHolders {
    #[prost(uint64, tag = "1")]
    live_from: u64,
    #[prost(message, repeated, tag = "2")]
    lists: Vec<WireList>,
}

#[derive(Clone, PartialEq, Message)]
struct WireList {
    #[prost(uint32, tag = "1")]
    partition: u32,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    stores: Vec<Bytes>,
}

impl From<&FormerHolders> for WireFormerHolders {
    fn from(former: &FormerHolders) -> Self {
        let lists = former.lists.iter().map(|(partition, stores)| WireList {
            partition: partition.0,
            stores: stores.iter().map(|store| Bytes::copy_from_slice(store.as_bytes())).collect(),
        });
        Self { live_from: former.live_from, lists: lists.collect() }
    }
}

impl From<WireFormerHolders> for FormerHolders {
    /// Omits a malformed list, so that any member counts as a former holder of its partition.
    fn from(wire: WireFormerHolders) -> Self {
        let lists = wire.lists.iter().filter_map(|list| {
            let stores = list.stores.iter().map(|store| StoreId::from_slice(store)).collect::<Option<_>>()?;
            Some((PartitionId(list.partition), stores))
        });
        Self { live_from: wire.live_from, lists: lists.collect() }
    }
}
