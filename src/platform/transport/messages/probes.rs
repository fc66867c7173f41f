//! The probe that checks whether a joiner has room for its share.

use prost::Message;

use super::rpc::NamedRpc;

/// Asks a joiner how much data it can store.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueryFreeSpace {}

/// Reply to [`QueryFreeSpace`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FreeSpace {
    /// Free bytes above the disk reserve, if the store can measure them.
    #[prost(uint64, optional, tag = "1")]
    pub(crate) bytes: Option<u64>,
}

impl NamedRpc for QueryFreeSpace {
    const NAME: &'static str = "join.free_space";
    const MEMBERS_ONLY: bool = false;
    type Reply = FreeSpace;
}
