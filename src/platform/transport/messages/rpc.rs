//! Pairs each peer request with its reply.
//!
//! The messages of the core have their own variants of [`RequestBody`] and [`ReplyBody`], and are listed here. Any other
//! message implements [`NamedRpc`], and so needs no change to those enums or to a transport.

use prost::Message;

use super::buckets::BucketTable;
use super::gc::{GcReply, GcRequest};
use super::gossip::{Gossip, GossipReply};
use super::layouts::{
    AbortProposalsRequest, Digests, Layouts, LayoutsReply, ListDigests, WirePaxosReply, WirePaxosRequest,
};
use super::lists::{List, ListKeysReply};
use super::merkle::{CompareRoots, Descend, Descended, RootsCompared};
use super::snapshot::{SnapshotStepReply, SnapshotStepRequest};
use super::{
    BarrierReply, BarrierRequest, Failed, Fetch, ForwardedRead, ForwardedWrite, Heartbeat, LastRunReply,
    LastRunRequest, Named, Page, Probe, ProbeReply, Read, ReadDone, ReadReply, RefusalReply, Reply, ReplyBody,
    RequestBody, StoreHintRequest, Write, WriteAck, WriteBatchReply, WriteDone, Writes,
};
use crate::platform::transport::RpcError;

/// A peer request and its reply. The receiver may get a request more than once, unless it is a forwarded write.
pub(crate) trait Rpc: Sized + 'static {
    /// Identifies the message among the handlers, and in logs and spans.
    const NAME: &'static str;
    /// Whether callers that are in none of the receiver's live layouts are refused before the handler runs. The handlers
    /// of the core decide that themselves, after they have fetched the caller's layouts.
    const MEMBERS_ONLY: bool = false;
    type Reply: 'static;

    fn to_body(&self) -> RequestBody;

    /// Like [`Self::to_body`], without a copy.
    fn into_body(self) -> RequestBody {
        self.to_body()
    }

    fn from_body(body: RequestBody) -> Result<Self, RefusalReply>;

    fn encode_reply(reply: Self::Reply) -> ReplyBody;

    fn decode_reply(body: ReplyBody) -> Option<Self::Reply>;
}

/// Makes a protobuf message an [`Rpc`] that travels as [`RequestBody::Named`].
pub(crate) trait NamedRpc: Message + Default + 'static {
    /// Identifies the message on the wire, as `area.subject`. Never change or reuse a name.
    const NAME: &'static str;
    /// See [`Rpc::MEMBERS_ONLY`].
    const MEMBERS_ONLY: bool = true;
    type Reply: Message + Default + 'static;
}

impl<M: NamedRpc> Rpc for M {
    const NAME: &'static str = <M as NamedRpc>::NAME;
    const MEMBERS_ONLY: bool = <M as NamedRpc>::MEMBERS_ONLY;
    type Reply = <M as NamedRpc>::Reply;

    fn to_body(&self) -> RequestBody {
        RequestBody::Named(Named { name: <M as NamedRpc>::NAME.to_owned(), payload: self.encode_to_vec().into() })
    }

    fn from_body(body: RequestBody) -> Result<Self, RefusalReply> {
        let RequestBody::Named(named) = body else { return Err(wrong_body()) };
        M::decode(named.payload).map_err(RefusalReply::malformed)
    }

    fn encode_reply(reply: <M as NamedRpc>::Reply) -> ReplyBody {
        ReplyBody::Named(reply.encode_to_vec().into())
    }

    fn decode_reply(body: ReplyBody) -> Option<<M as NamedRpc>::Reply> {
        let ReplyBody::Named(payload) = body else { return None };
        Message::decode(payload).ok()
    }
}

/// Names of the named messages whose receiver coordinates a client's write.
pub(crate) mod forwarded_writes {
    pub(crate) const ATOMIC_OPERATION: &str = "atomic.operation";
    pub(crate) const ATOMIC_STEPS: &str = "atomic.steps";
    pub(crate) const CACHE_OPERATION: &str = "cache.operation";
    pub(crate) const CACHE_RELAY: &str = "cache.relay";
    pub(crate) const CACHE_REORDER: &str = "cache.reorder";
    pub(crate) const ALL: [&str; 5] = [ATOMIC_OPERATION, ATOMIC_STEPS, CACHE_OPERATION, CACHE_RELAY, CACHE_REORDER];
}

/// Implements [`Rpc`] for each row, and [`RequestBody::name`]. A row has a name, the variant of the request, and that of
/// the reply. With a second variant, the reply is a `Result`.
macro_rules! core_rpcs {
    ($($name:literal: $variant:ident($request:ty) => $($reply_variant:ident($reply:ty))|+;)*) => {
        $(impl Rpc for $request {
            const NAME: &'static str = $name;

            fn to_body(&self) -> RequestBody {
                Self::clone(self).into_body()
            }

            #[inline]
            fn into_body(self) -> RequestBody {
                RequestBody::$variant(self)
            }

            #[inline]
            fn from_body(body: RequestBody) -> Result<Self, RefusalReply> {
                if let RequestBody::$variant(request) = body { Ok(request) } else { Err(wrong_body()) }
            }

            reply_codec!($($reply_variant($reply))|+);
        })*

        impl RequestBody {
            /// Returns the [`Rpc::NAME`] of the request.
            pub(crate) fn name(&self) -> &str {
                match self {
                    $(Self::$variant(_) => $name,)*
                    Self::ReadKept(_) => ReadHints::NAME,
                    Self::Named(named) => &named.name,
                }
            }
        }
    };
}

macro_rules! reply_codec {
    ($variant:ident($reply:ty)) => {
        type Reply = $reply;

        #[inline]
        fn encode_reply(reply: $reply) -> ReplyBody {
            ReplyBody::$variant(reply)
        }

        #[inline]
        fn decode_reply(body: ReplyBody) -> Option<$reply> {
            if let ReplyBody::$variant(reply) = body { Some(reply) } else { None }
        }
    };
    ($done:ident($reply:ty) | $failed:ident($error:ty)) => {
        type Reply = Result<$reply, $error>;

        fn encode_reply(reply: Self::Reply) -> ReplyBody {
            reply.map_or_else(ReplyBody::$failed, ReplyBody::$done)
        }

        fn decode_reply(body: ReplyBody) -> Option<Self::Reply> {
            match body {
                ReplyBody::$done(reply) => Some(Ok(reply)),
                ReplyBody::$failed(error) => Some(Err(error)),
                _ => None,
            }
        }
    };
}

core_rpcs! {
    "read": Read(Read) => Copy(ReadReply);
    "write": Write(Write) => Written(WriteAck);
    "write a batch": Writes(Writes) => WrittenEach(WriteBatchReply);
    "store a hint": Keep(StoreHintRequest) => Written(WriteAck);
    "list": List(List) => Listed(ListKeysReply);
    "coordinate a read": HandedRead(ForwardedRead) => ReadDone(ReadDone) | Failed(Failed);
    "coordinate a write": HandedWrite(ForwardedWrite) => WriteDone(WriteDone) | Failed(Failed);

    "probe": Probe(Probe) => Probed(ProbeReply);
    "heartbeat": Heartbeat(Heartbeat) => Alive(Heartbeat);
    "check a data directory": Recall(LastRunRequest) => Recalled(LastRunReply);
    "gossip": Gossip(Gossip) => Gossiped(GossipReply);
    "exchange bucket settings": Buckets(BucketTable) => Buckets(BucketTable);
    "fetch layouts": Layouts(Layouts) => Layouts(LayoutsReply);
    "agree on a layout": Decide(WirePaxosRequest) => Decided(WirePaxosReply);
    "abort proposals": Renounce(AbortProposalsRequest) => Decided(WirePaxosReply);

    "fetch a page": Fetch(Fetch) => Page(Page);
    "list digests": ListDigests(ListDigests) => Digests(Digests);
    "wait for quorums": Settle(BarrierRequest) => Settled(BarrierReply);
    "compare roots": CompareRoots(CompareRoots) => RootsCompared(RootsCompared);
    "compare subtrees": Descend(Descend) => Descended(Descended);
    "run a GC step": Collect(GcRequest) => Collected(GcReply);
    "run a snapshot step": Snapshot(SnapshotStepRequest) => Snapshot(SnapshotStepReply);
}

/// A read of an object from a fallback's hints.
pub(crate) struct ReadHints(pub(crate) Read);

impl Rpc for ReadHints {
    const NAME: &'static str = "read hints";

    fn to_body(&self) -> RequestBody {
        RequestBody::ReadKept(self.0.clone())
    }

    fn from_body(body: RequestBody) -> Result<Self, RefusalReply> {
        if let RequestBody::ReadKept(read) = body { Ok(Self(read)) } else { Err(wrong_body()) }
    }

    reply_codec!(Copy(ReadReply));
}

fn wrong_body() -> RefusalReply {
    RefusalReply::malformed("the request has the name of another message")
}

impl Reply {
    /// Creates the reply to a request of type `M` from its handler's result.
    #[inline]
    pub(crate) fn of<M: Rpc>(result: Result<M::Reply, RefusalReply>) -> Self {
        Self::new(result.map_or_else(ReplyBody::Refused, M::encode_reply))
    }

    /// Reads the reply to a request of type `M`. An unreadable one leaves open whether the peer executed the request.
    #[inline]
    pub(crate) fn parse<M: Rpc>(self) -> Result<M::Reply, RpcError> {
        match self.tell {
            Some(ReplyBody::Refused(refusal)) => Err(RpcError::Refused(refusal)),
            body => body.and_then(M::decode_reply).ok_or_else(|| RpcError::unreadable_reply(M::NAME)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::RefusalCode;
    use super::super::relay::FetchRelayed;
    use super::*;

    #[test]
    fn named_message_keeps_its_encoding() {
        let request = super::super::Request::new(FetchRelayed { digest: "d".into() }.into_body());
        assert_eq!(request.encode_to_vec(), b"\xb2\x04\x12\x0a\x0brelay.fetch\x12\x03\x0a\x01d");
        assert_eq!(Reply::new(ReplyBody::Named("r".into())).encode_to_vec(), b"\xb2\x04\x01r");
    }

    #[test]
    fn only_a_refusal_shows_that_a_delivered_request_was_not_executed() {
        let refusal = RefusalReply::new(RefusalCode::Syncing, "not yet");
        assert_eq!(Reply::of::<Write>(Err(refusal.clone())).parse::<Write>(), Err(RpcError::Refused(refusal)));
        for reply in [Reply::default(), Reply::of::<Read>(Ok(ReadReply::default()))] {
            assert!(matches!(reply.clone().parse::<Write>(), Err(RpcError::Unknown(_))));
            assert!(matches!(reply.parse::<FetchRelayed>(), Err(RpcError::Unknown(_))));
        }
    }
}
