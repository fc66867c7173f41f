//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::platform::transport::{CallResponse as Answer, ForeignNode as Stranger};

pub(super) mod faults_aliases {
    #[doc(hidden)]
    pub use crate::platform::transport::faults::{FaultyTransport as Faults, LinkFault as Fault};
}

pub(super) mod frame_aliases {
    #[doc(hidden)]
    pub use crate::platform::transport::frame::{FRAGMENT_LEN as PIECE, FrameKind as Kind};
}

pub(super) mod handshake_aliases {
    #[doc(hidden)]
    pub use crate::platform::transport::handshake::{HandshakeStep as Step, check_same_cluster as of_one_cluster};
}

pub(super) mod messages_aliases {
    #[doc(hidden)]
    pub use crate::platform::transport::messages::gc as collect;
    #[doc(hidden)]
    pub use crate::platform::transport::messages::{
        BarrierReply as Settled, BarrierRequest as Settle, CopyStatus as Held, ForwardedRead as HandedRead,
        ForwardedWrite as HandedWrite, LastRunReply as Recalled, LastRunRequest as Recall,
        MAX_WRITES_PER_REQUEST as WRITES_MOST, ProbeReply as Probed, QuorumCounts as Counted, ReadReply as Copy,
        RefusalCode as Refusal, RefusalReply as Refused, ReplyBody as Tell, RequestBody as Ask,
        StoreHintRequest as Keep, WriteAck as Written, WriteBatchReply as WrittenEach,
    };
}

pub(super) mod messages_gc_aliases {
    #[doc(hidden)]
    pub use crate::platform::transport::messages::gc::{
        GcReply as Collected, GcRequest as Collect, GcRequestStep as CollectStep, WireGcCandidate as ListedKey,
        WireRoundId as RoundName, WireRoundStage as RoundAt,
    };
}

pub(super) mod messages_gossip_aliases {
    #[doc(hidden)]
    pub use crate::platform::transport::messages::gossip::{
        GossipReply as Gossiped, GossipReplyBody as GossipTell, GossipRequestBody as GossipAsk,
        WireNodeVersion as Known,
    };
}

pub(super) mod messages_layouts_aliases {
    #[doc(hidden)]
    pub use crate::platform::transport::messages::layouts::{
        AbortProposalsRequest as Renounce, AlreadyChosen as Known, BallotRejected as Refused,
        InvalidPaxosMessage as BadDecide, LayoutsReply as LayoutsTold, PaxosReplyBody as Voice,
        ProposalsAborted as Renounced, WireKeyDigest as DigestOf, WirePaxosReply as Decided,
        WirePaxosRequest as Decide, WireTracker as TrackerOf,
    };
}

pub(super) mod messages_lists_aliases {
    #[doc(hidden)]
    pub use crate::platform::transport::messages::lists::{
        ListKeysReply as Listed, UnlistedPartition as Unable, WirePartitionEpochs as ReadUnder,
    };
}

pub(super) mod messages_merkle_aliases {
    #[doc(hidden)]
    pub use crate::platform::transport::messages::merkle::WireCompareParams as TermsOf;
}

pub(super) mod messages_snapshot_aliases {
    #[doc(hidden)]
    pub use crate::platform::transport::messages::snapshot::{
        SnapshotRequestStep as PartStep, SnapshotStepReply as PartTaken, SnapshotStepRequest as TakePart,
    };
}

#[doc(hidden)]
impl crate::platform::transport::CallError {
    pub const fn proves_unseen(&self) -> bool {
        self.is_definitely_undelivered()
    }
}

#[doc(hidden)]
impl crate::platform::transport::handshake::Secrets {
    pub fn all_in(&self, others: &Self) -> bool {
        self.is_subset_of(others)
    }
}

#[doc(hidden)]
impl crate::platform::transport::messages::WriteOutcome {
    pub fn tell(self) -> Option<crate::platform::transport::messages::ReplyBody> {
        self.into_reply_body()
    }
}

#[doc(hidden)]
impl crate::platform::transport::messages::gc::GcRequest {
    pub fn ask(partition: u32, sealed: crate::protocol::gc::Epoch) -> Self {
        Self::status_query(partition, sealed)
    }
}
