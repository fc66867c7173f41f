//! Messages that carry a write's record to another region once.

use bytes::Bytes;
use prost::{Message, Oneof};

use super::rpc::NamedRpc;
use super::{Reply, Write};

/// A replica write to one of several owners in another region.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RelayedWrite {
    /// The write. Its record is empty unless the receiver is the relay.
    #[prost(message, required, tag = "1")]
    pub(crate) write: Write,
    /// The digest of the record.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) digest: Bytes,
    /// The newest layout in which the ack counts.
    #[prost(uint64, tag = "3")]
    pub(crate) layout: u64,
    /// The older layouts in which the ack counts, newest first.
    #[prost(uint64, repeated, tag = "4")]
    pub(crate) older_layouts: Vec<u64>,
    /// Maximum wait for the relay, in microseconds.
    #[prost(uint64, tag = "5")]
    pub(crate) fetch_timeout_us: u64,
    #[prost(oneof = "RelayRole", tags = "6, 7")]
    pub(crate) role: Option<RelayRole>,
}

/// The receiver's part in a relayed write.
#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum RelayRole {
    /// Keep the record until this many owners have fetched it.
    #[prost(uint32, tag = "6")]
    ShareWith(u32),
    /// Fetch the record from the relay with this store ID.
    #[prost(bytes = "bytes", tag = "7")]
    FetchFrom(Bytes),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RelayedWriteReply {
    /// The reply to the replica write, or `None` if the receiver could not get the record.
    #[prost(message, optional, tag = "1")]
    pub(crate) reply: Option<Reply>,
}

impl NamedRpc for RelayedWrite {
    const NAME: &'static str = "relay.write";
    type Reply = RelayedWriteReply;
}

/// A request to the relay for a record that it has received or is about to receive.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FetchRelayed {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) digest: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct FetchRelayedReply {
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub(crate) record: Option<Bytes>,
}

impl NamedRpc for FetchRelayed {
    const NAME: &'static str = "relay.fetch";
    type Reply = FetchRelayedReply;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_messages_keep_their_encoding() {
        let digest = Bytes::from_static(b"d");
        let write = Write::default();
        let role = Some(RelayRole::ShareWith(2));
        let write = RelayedWrite { write, digest, layout: 8, older_layouts: vec![7], fetch_timeout_us: 9, role };
        assert_eq!(write.encode_to_vec(), b"\x0a\x02\x0a\x00\x12\x01d\x18\x08\x22\x01\x07\x28\x09\x30\x02");
    }
}
