//! Wire format of tombstone GC rounds ([`crate::protocol::gc`]).

use bytes::Bytes;
use prost::Message;

use super::rpc::NamedRpc;
use crate::protocol::causality::Dot;
use crate::protocol::gc::{Epoch, GcCandidate, GcRound, GcRoundId, GcStage, GcStatus};
use crate::protocol::ring::holders::FormerHolders;
use crate::protocol::types::{ActorId, Digest, PartitionId, Stamp, StoreId};

/// Request to run one step of a GC round on a partition.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct GcRequest {
    /// The partition.
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// Highest epoch that the GC driver knows any owner to have sealed. An owner with a lower epoch has lost a mark.
    #[prost(uint64, tag = "2")]
    pub sealed: u64,
    /// Step to run.
    #[prost(enumeration = "GcRequestStep", tag = "3")]
    pub step: i32,
    /// Round ID, or `None` for a status query.
    #[prost(message, optional, tag = "4")]
    pub round: Option<WireRoundId>,
    /// Objects to mark (mark step only).
    #[prost(message, repeated, tag = "5")]
    pub listed: Vec<WireGcCandidate>,
    /// Rounds that all owners had dropped when this round started (mark step only).
    #[prost(message, repeated, tag = "6")]
    pub after: Vec<WireRoundId>,
    /// Whether the driver aborted the round before all owners marked it (forget step only). An owner that has sealed
    /// the round disregards this claim.
    #[prost(bool, tag = "7")]
    pub given_up: bool,
}

/// Step of a GC round.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum GcRequestStep {
    /// Only report the GC status.
    Ask = 0,
    /// Mark the listed objects.
    Mark = 1,
    /// Confirm that no hints from earlier epochs remain, and refuse new ones.
    Drain = 2,
    /// Seal the marked round.
    Seal = 3,
    /// Remove the tombstones of the sealed round.
    Drop = 4,
    /// Discard a round that no owner has dropped or can still drop.
    Forget = 5,
}

/// Wire form of a GC round ID.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WireRoundId {
    /// The round's GC epoch.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// Random bits.
    #[prost(fixed64, tag = "2")]
    pub nonce: u64,
    /// Hash of the round's candidate list.
    #[prost(bytes = "bytes", tag = "3")]
    pub hash: Bytes,
}

/// Object with tombstones to remove or version-vector entries to prune.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WireGcCandidate {
    /// The object's stored key.
    #[prost(bytes = "bytes", tag = "1")]
    pub stored: Bytes,
    /// Digest of an object that contains only tombstones; empty for version-vector pruning.
    #[prost(bytes = "bytes", tag = "2")]
    pub digest: Bytes,
    /// Actor of each tombstone or version-vector entry.
    #[prost(fixed64, repeated, tag = "3")]
    pub actors: Vec<u64>,
    /// Timestamp for each entry of `actors`.
    #[prost(fixed64, repeated, tag = "4")]
    pub stamps: Vec<u64>,
}

/// Result of a GC step, with the node's GC status for the partition.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct GcReply {
    /// Whether the step is complete, possibly from an earlier request.
    #[prost(bool, tag = "1")]
    pub done: bool,
    /// Human-readable reason the step is not complete.
    #[prost(string, tag = "2")]
    pub detail: String,
    /// The partition's epoch.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// Oldest GC epoch from which the node accepts object states.
    #[prost(uint64, tag = "4")]
    pub sealed: u64,
    /// GC rounds recorded on the node.
    #[prost(message, repeated, tag = "5")]
    pub rounds: Vec<WireRoundStage>,
    /// Candidate keys whose local state differs, which prevented marking the round.
    #[prost(bytes = "bytes", repeated, tag = "6")]
    pub differs: Vec<Bytes>,
    /// Whether the node does not own the partition but still has data awaiting cleanup.
    #[prost(bool, tag = "7")]
    pub leftover: bool,
    /// Whether the node does not own the partition but stores hints for its owners.
    #[prost(bool, tag = "8")]
    pub keeps: bool,
    /// Whether the node owns the partition but is excluded from quorums until it has synced or recovered.
    #[prost(bool, tag = "9")]
    pub syncing: bool,
    /// Whether the node has lost its mark for an epoch that the driver reports as sealed.
    #[prost(bool, tag = "10")]
    pub behind: bool,
    /// Whether this owner has unreadable keys, so writes it acknowledged may survive only on other nodes.
    #[prost(bool, tag = "11")]
    pub damaged: bool,
}

/// Stage that a GC round has reached on one node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WireRoundStage {
    /// The round.
    #[prost(message, required, tag = "1")]
    pub round: WireRoundId,
    /// 0 marked, 1 sealed, 2 dropped.
    #[prost(uint32, tag = "2")]
    pub stage: u32,
}

impl From<GcRoundId> for WireRoundId {
    fn from(id: GcRoundId) -> Self {
        Self { epoch: id.epoch.0, nonce: id.nonce, hash: Bytes::copy_from_slice(&id.listed.0) }
    }
}

impl WireRoundId {
    /// Decodes the round ID, or returns `None` if it is malformed.
    #[must_use]
    pub fn id(&self) -> Option<GcRoundId> {
        Some(GcRoundId { epoch: Epoch(self.epoch), nonce: self.nonce, listed: Digest::from_slice(&self.hash)? })
    }
}

impl From<&GcCandidate> for WireGcCandidate {
    fn from(listed: &GcCandidate) -> Self {
        Self {
            stored: listed.stored.clone(),
            digest: listed.digest.map_or_else(Bytes::new, |digest| Bytes::copy_from_slice(&digest.0)),
            actors: listed.dots.iter().map(|dot| dot.actor.0).collect(),
            stamps: listed.dots.iter().map(|dot| dot.stamp.0).collect(),
        }
    }
}

impl WireGcCandidate {
    fn read(self) -> Option<GcCandidate> {
        let Self { stored, digest, actors, stamps } = self;
        if actors.len() != stamps.len() {
            return None;
        }
        let dot = |(actor, stamp)| Dot::new(ActorId(actor), Stamp(stamp));
        let dots = actors.into_iter().zip(stamps).map(dot).collect();
        let digest = if digest.is_empty() { None } else { Some(Digest::from_slice(&digest)?) };
        Some(GcCandidate { stored, digest, dots })
    }
}

impl GcRequest {
    /// Creates a GC status query.
    #[must_use]
    pub fn status_query(partition: u32, sealed: Epoch) -> Self {
        Self { partition, sealed: sealed.0, ..Self::default() }
    }

    /// Creates a request for a step of an already marked round.
    #[must_use]
    pub(crate) fn of_round(partition: u32, sealed: Epoch, step: GcRequestStep, id: GcRoundId) -> Self {
        Self { step: step.into(), round: Some(id.into()), ..Self::status_query(partition, sealed) }
    }

    /// Creates a request to mark `round`.
    #[must_use]
    pub fn mark(partition: u32, sealed: Epoch, round: &GcRound) -> Self {
        Self {
            listed: round.candidates().iter().map(WireGcCandidate::from).collect(),
            after: round.after().iter().map(|id| WireRoundId::from(*id)).collect(),
            ..Self::of_round(partition, sealed, GcRequestStep::Mark, round.id())
        }
    }

    /// Decodes the round to mark. Returns `None` if it is malformed or does not match its ID.
    #[must_use]
    pub fn round(self) -> Option<GcRound> {
        let id = self.round?.id()?;
        let listed = self.listed.into_iter().map(WireGcCandidate::read).collect::<Option<_>>()?;
        let after = self.after.iter().map(WireRoundId::id).collect::<Option<_>>()?;
        Some(GcRound::new(id.epoch, id.nonce, listed, after)).filter(|round| round.id() == id)
    }
}

impl GcReply {
    /// Creates a reply that reports `status`.
    #[must_use]
    pub fn new(status: &GcStatus) -> Self {
        let stage = |stage: GcStage| match stage {
            GcStage::Marked => 0,
            GcStage::Sealed => 1,
            GcStage::Dropped => 2,
        };
        let rounds = status.rounds.iter().map(|(id, at)| WireRoundStage { round: (*id).into(), stage: stage(*at) });
        Self { epoch: status.epoch.0, sealed: status.sealed.0, rounds: rounds.collect(), ..Self::default() }
    }

    /// Decodes the GC status, or returns `None` if it is malformed.
    #[must_use]
    pub fn status(&self) -> Option<GcStatus> {
        let stage = |stage| match stage {
            0 => Some(GcStage::Marked),
            1 => Some(GcStage::Sealed),
            2 => Some(GcStage::Dropped),
            _ => None,
        };
        let rounds = self.rounds.iter().map(|at| Some((at.round.id()?, stage(at.stage)?))).collect::<Option<_>>()?;
        Some(GcStatus { epoch: Epoch(self.epoch), sealed: Epoch(self.sealed), rounds })
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    fn round() -> GcRound {
        let before = GcRound::new(Epoch(1 << 32 | 1), 3, Vec::new(), Vec::new()).id();
        let dots = vec![Dot::new(ActorId(5), Stamp(6)), Dot::new(ActorId(7), Stamp(8))];
        let listed = GcCandidate { stored: Bytes::from_static(b"k"), digest: Some(Digest([9; 16])), dots };
        GcRound::new(Epoch(1 << 32 | 2), 4, vec![listed], vec![before])
    }

    #[test]
    fn gc_round_round_trips_and_rejects_mismatched_id() {
        let request = GcRequest::mark(11, Epoch(12), &round());
        let read = GcRequest::decode(request.encode_to_vec().as_slice()).unwrap();
        assert_eq!((read.partition, read.sealed, read.step()), (11, 12, GcRequestStep::Mark));
        assert_eq!(read.clone().round(), Some(round()));
        let other = GcRequest { listed: Vec::new(), ..read.clone() };
        assert_eq!(other.round(), None);
        let mut uneven = read;
        uneven.listed[0].stamps.pop();
        assert_eq!(uneven.round(), None);
    }

    #[test]
    fn gc_status_round_trips() {
        let rounds = [(round().id(), GcStage::Sealed)].into();
        let status = GcStatus { epoch: Epoch(8), sealed: Epoch(7), rounds };
        let mut wire = GcReply::new(&status);
        assert_eq!(wire.status(), Some(status));
        wire.rounds[0].stage = 3;
        assert_eq!(wire.status(), None);
    }

    /// Pins the encoding, which older and newer nodes must be able to read.
    #[test]
    fn golden_bytes() {
        let hex = |bytes: Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let id = GcRoundId { epoch: Epoch(300), nonce: 4, listed: Digest([9; 16]) };
        let name = "08ac02110400000000000000";
        let hash = format!("1a10{}", "09".repeat(16));
        let request = GcRequest::of_round(11, Epoch(12), GcRequestStep::Seal, id);
        assert_eq!(hex(request.encode_to_vec()), format!("080b100c1803221e{name}{hash}"));
        let dots = vec![Dot::new(ActorId(5), Stamp(6))];
        let listed = WireGcCandidate::from(&GcCandidate {
            stored: Bytes::from_static(b"k"),
            digest: Some(Digest([8; 16])),
            dots,
        });
        let expected = format!("0a016b1210{}1a0805000000000000002208{}", "08".repeat(16), "0600000000000000");
        assert_eq!(hex(listed.encode_to_vec()), expected);
        let wire = GcReply {
            done: true,
            leftover: true,
            rounds: vec![WireRoundStage { round: id.into(), stage: 2 }],
            epoch: 5,
            sealed: 6,
            ..GcReply::default()
        };
        assert_eq!(hex(wire.encode_to_vec()), format!("0801180520062a220a1e{name}{hash}10023801"));
    }
}
