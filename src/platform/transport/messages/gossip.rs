//! Protobuf encoding and validation of the `membership` gossip messages.
//!
//! No release sends a message that exceeds the size limits, so such a message is rejected as a whole.

use std::time::Duration;

use bytes::Bytes;
use prost::{Message, Oneof};
use thiserror::Error;

use crate::protocol::membership::{
    self, DELTA_MAX, DigestScope, ENTRIES_MAX, KNOWN_MAX, NAME_MAX, Name, ProcessRun, REMOVED_MAX, VALUE_MAX, ViewHash,
};
use crate::protocol::types::{NodeId, whole_millis};

/// Gossip request.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Gossip {
    /// Request payload.
    #[prost(oneof = "GossipRequestBody", tags = "1, 2")]
    pub ask: Option<GossipRequestBody>,
}

/// Payload of a gossip request: the opening hash or the follow-up push.
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum GossipRequestBody {
    /// 16-byte hash of the sender's view. Answered with [`GossipReplyBody::Same`] or [`GossipReplyBody::Digest`].
    #[prost(bytes = "bytes", tag = "1")]
    Hash(Bytes),
    /// Follow-up to a digest. Answered with [`GossipReplyBody::Delta`].
    #[prost(message, tag = "2")]
    Push(Push),
}

/// Reply to a gossip request.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct GossipReply {
    /// Reply payload.
    #[prost(oneof = "GossipReplyBody", tags = "1, 2, 3")]
    pub tell: Option<GossipReplyBody>,
}

/// Payload of a gossip reply.
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum GossipReplyBody {
    /// Both nodes have the same view.
    #[prost(message, tag = "1")]
    Same(Same),
    /// Summary of the versions in the replying node's view.
    #[prost(message, tag = "2")]
    Digest(Digest),
    /// Updates that the requester was missing.
    #[prost(message, tag = "3")]
    Delta(Delta),
}

/// Empty payload of [`GossipReplyBody::Same`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Same {}

/// Latest version of one node's gossip state known to the sender.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WireNodeVersion {
    /// The node, 16 bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub node: Bytes,
    /// Generation of the node's process run.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// Boot nonce of that run.
    #[prost(fixed64, tag = "3")]
    pub boot: u64,
    /// Version up to which the sender has every update.
    #[prost(uint64, tag = "4")]
    pub version: u64,
}

/// Summary of the versions in a node's gossip view.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Digest {
    /// Latest known version per node.
    #[prost(message, repeated, tag = "1")]
    pub known: Vec<WireNodeVersion>,
    /// First node ID of the range covered, or `None` if the digest covers all nodes.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub first: Option<Bytes>,
    /// Last node ID of the range covered.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub last: Option<Bytes>,
    /// 16-byte hash of the set of removed node IDs.
    #[prost(bytes = "bytes", tag = "4")]
    pub removed: Bytes,
}

/// One gossiped attribute of a node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Entry {
    /// Attribute name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Attribute value, which gossip does not interpret.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// The originating node's update counter when the value was set.
    #[prost(uint64, tag = "3")]
    pub version: u64,
}

/// Changes of one node's state.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeDelta {
    /// The node, 16 bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub node: Bytes,
    /// Generation of the process run that made the changes.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// Boot nonce of that run.
    #[prost(fixed64, tag = "3")]
    pub boot: u64,
    /// Version on top of which the changes apply.
    #[prost(uint64, tag = "4")]
    pub base: u64,
    /// Time since the node was last known to be alive, in milliseconds.
    #[prost(uint64, tag = "5")]
    pub age_ms: u64,
    /// The changes, ascending by version.
    #[prost(message, repeated, tag = "6")]
    pub entries: Vec<Entry>,
}

/// Gossip updates for several nodes.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Delta {
    /// Updates, with at most one element per node.
    #[prost(message, repeated, tag = "1")]
    pub nodes: Vec<NodeDelta>,
    /// Ids of removed nodes, 16 bytes each.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub removed: Vec<Bytes>,
}

/// Follow-up to a digest, which sends updates and requests the missing ones.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Push {
    /// Updates that the digest's sender is missing.
    #[prost(message, required, tag = "1")]
    pub delta: Delta,
    /// Nodes for which the peer has newer state, each with the sender's current version.
    #[prost(message, repeated, tag = "2")]
    pub wants: Vec<WireNodeVersion>,
    /// 16-byte hash of the sender's set of removed node IDs.
    #[prost(bytes = "bytes", tag = "3")]
    pub removed: Bytes,
}

/// Reason a gossip message is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum BadGossip {
    /// An ID or hash is not 16 bytes long.
    #[error("gossiped ID or hash has {0} bytes, expected 16")]
    Sixteen(usize),
    /// The digest's node range has only one bound.
    #[error("gossip digest has only one bound of its node range")]
    HalfAScope,
    /// A count or size exceeds its limit.
    #[error("too many {what}: {got}, at most {most}")]
    TooMany {
        /// Name of the limited quantity.
        what: &'static str,
        /// Actual value.
        got: usize,
        /// Maximum allowed value.
        most: usize,
    },
    /// A name is empty or too long.
    #[error("gossip attribute name must have 1 to {NAME_MAX} bytes, got {0}")]
    Name(usize),
    /// The payload is missing, or has a type from a newer release.
    #[error("gossip message is empty or of an unknown type")]
    Nothing,
}

fn decode_u128(bytes: &Bytes) -> Result<u128, BadGossip> {
    bytes.as_ref().try_into().map(u128::from_be_bytes).map_err(|_| BadGossip::Sixteen(bytes.len()))
}

fn node(bytes: &Bytes) -> Result<NodeId, BadGossip> {
    decode_u128(bytes).map(NodeId::from_bits)
}

fn encode_u128(bits: u128) -> Bytes {
    Bytes::copy_from_slice(&bits.to_be_bytes())
}

fn id(node: NodeId) -> Bytes {
    Bytes::copy_from_slice(node.as_bytes())
}

const fn check_limit(what: &'static str, got: usize, most: usize) -> Result<(), BadGossip> {
    if got > most { Err(BadGossip::TooMany { what, got, most }) } else { Ok(()) }
}

impl From<ViewHash> for Gossip {
    fn from(hash: ViewHash) -> Self {
        Self { ask: Some(GossipRequestBody::Hash(Bytes::copy_from_slice(&hash.0))) }
    }
}

impl From<&membership::Push> for Gossip {
    fn from(push: &membership::Push) -> Self {
        let wants = push.wants.iter().map(WireNodeVersion::from).collect();
        let push = Push { delta: (&push.delta).into(), wants, removed: encode_u128(push.removed) };
        Self { ask: Some(GossipRequestBody::Push(push)) }
    }
}

impl From<Option<&membership::Digest>> for GossipReply {
    fn from(digest: Option<&membership::Digest>) -> Self {
        let body = digest.map_or(GossipReplyBody::Same(Same {}), |digest| {
            let (first, last) = match digest.scope {
                DigestScope::All => (None, None),
                DigestScope::Arc(first, last) => (Some(id(first)), Some(id(last))),
            };
            let known = digest.known.iter().map(WireNodeVersion::from).collect();
            GossipReplyBody::Digest(Digest { known, first, last, removed: encode_u128(digest.removed) })
        });
        Self { tell: Some(body) }
    }
}

impl From<&membership::Delta> for GossipReply {
    fn from(delta: &membership::Delta) -> Self {
        Self { tell: Some(GossipReplyBody::Delta(delta.into())) }
    }
}

impl From<&membership::DigestEntry> for WireNodeVersion {
    fn from(known: &membership::DigestEntry) -> Self {
        let ProcessRun { generation, boot } = known.life;
        Self { node: id(known.node), generation, boot, version: known.version }
    }
}

impl From<&membership::Delta> for Delta {
    fn from(delta: &membership::Delta) -> Self {
        let entry = |entry: &membership::Entry| Entry {
            name: entry.name.as_str().to_owned(),
            value: entry.value.clone(),
            version: entry.version,
        };
        let nodes = delta.nodes.iter().map(|node| NodeDelta {
            node: id(node.node),
            generation: node.life.generation,
            boot: node.life.boot,
            base: node.base,
            age_ms: whole_millis(node.age),
            entries: node.entries.iter().map(entry).collect(),
        });
        Self { nodes: nodes.collect(), removed: delta.removed.iter().map(|node| id(*node)).collect() }
    }
}

/// Decodes the view hash that opens a gossip exchange.
pub fn hash(bytes: &Bytes) -> Result<ViewHash, BadGossip> {
    decode_u128(bytes).map(|bits| ViewHash(bits.to_be_bytes()))
}

impl TryFrom<&WireNodeVersion> for membership::DigestEntry {
    type Error = BadGossip;

    fn try_from(known: &WireNodeVersion) -> Result<Self, BadGossip> {
        let life = ProcessRun { generation: known.generation, boot: known.boot };
        Ok(Self { node: node(&known.node)?, life, version: known.version })
    }
}

impl TryFrom<&Digest> for membership::Digest {
    type Error = BadGossip;

    fn try_from(digest: &Digest) -> Result<Self, BadGossip> {
        check_limit("nodes in a digest", digest.known.len(), KNOWN_MAX)?;
        let scope = match (&digest.first, &digest.last) {
            (None, None) => DigestScope::All,
            (Some(first), Some(last)) => DigestScope::Arc(node(first)?, node(last)?),
            _ => return Err(BadGossip::HalfAScope),
        };
        let known = digest.known.iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        Ok(Self { scope, known, removed: decode_u128(&digest.removed)? })
    }
}

impl TryFrom<&Push> for membership::Push {
    type Error = BadGossip;

    fn try_from(push: &Push) -> Result<Self, BadGossip> {
        check_limit("nodes asked for", push.wants.len(), KNOWN_MAX)?;
        let wants = push.wants.iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        Ok(Self { delta: (&push.delta).try_into()?, wants, removed: decode_u128(&push.removed)? })
    }
}

impl TryFrom<&Delta> for membership::Delta {
    type Error = BadGossip;

    fn try_from(delta: &Delta) -> Result<Self, BadGossip> {
        check_limit("removed ids", delta.removed.len(), REMOVED_MAX)?;
        let nodes = delta.nodes.iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        let removed = delta.removed.iter().map(node).collect::<Result<_, _>>()?;
        let delta = Self { nodes, removed };
        check_limit("bytes in a delta", delta.weight(), DELTA_MAX)?;
        Ok(delta)
    }
}

impl TryFrom<&NodeDelta> for membership::NodeDelta {
    type Error = BadGossip;

    fn try_from(delta: &NodeDelta) -> Result<Self, BadGossip> {
        check_limit("values of a node", delta.entries.len(), ENTRIES_MAX)?;
        let entry = |entry: &Entry| {
            check_limit("bytes in a value", entry.value.len(), VALUE_MAX)?;
            let name = Name::new(&entry.name).map_err(|invalid| BadGossip::Name(invalid.0))?;
            Ok(membership::Entry { name, value: entry.value.clone(), version: entry.version })
        };
        Ok(Self {
            node: node(&delta.node)?,
            life: ProcessRun { generation: delta.generation, boot: delta.boot },
            base: delta.base,
            age: Duration::from_millis(delta.age_ms),
            entries: delta.entries.iter().map(entry).collect::<Result<_, _>>()?,
        })
    }
}

#[cfg(test)]
#[path = "gossip_tests.rs"]
mod tests;
