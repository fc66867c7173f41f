//! Messages for layout history, member progress, Paxos on the next layout and digest listings.
//!
//! Histories, trackers and decisions use the `ring` and `paxos` encodings where they exist, because those decoders
//! validate the whole value.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::{Message, Oneof};
use thiserror::Error;

use crate::protocol::paxos;
use crate::protocol::types::{NodeId, StoreId};

/// Request for the layout history and the members' progress.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Layouts {
    /// Newest layout version known to the sender. The reply contains the later ones.
    #[prost(uint64, tag = "1")]
    pub since: u64,
}

/// Layout history and member progress returned by a peer.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LayoutsReply {
    /// Layout history from the requested version on, in the `ring` encoding. `None` before cluster bootstrap.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub chain: Option<Bytes>,
    /// Last known layout progress of each member.
    #[prost(message, repeated, tag = "2")]
    pub trackers: Vec<WireTracker>,
}

/// One member's progress through the layout history.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WireTracker {
    /// The member's store id.
    #[prost(bytes = "bytes", tag = "1")]
    pub store: Bytes,
    /// The member's progress tracker, in the `ring` encoding.
    #[prost(bytes = "bytes", tag = "2")]
    pub tracker: Bytes,
}

/// Request for the keys and digests in a range of a partition.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ListDigests {
    /// The partition.
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// Stored key to resume after; empty for the first page.
    #[prost(bytes = "bytes", tag = "2")]
    pub after: Bytes,
    /// Inclusive upper bound on the stored key; empty for no bound.
    #[prost(bytes = "bytes", tag = "3")]
    pub to: Bytes,
    /// Maximum number of entries.
    #[prost(uint32, tag = "4")]
    pub most: u32,
}

/// Page of keys and digests.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Digests {
    /// Stored keys and digests, in order of the keys.
    #[prost(message, repeated, tag = "1")]
    pub entries: Vec<WireKeyDigest>,
    /// Stored key to resume after, or `None` on the last page.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub next: Option<Bytes>,
}

/// One object's digest.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WireKeyDigest {
    /// The object's stored key.
    #[prost(bytes = "bytes", tag = "1")]
    pub stored: Bytes,
    /// The digest.
    #[prost(bytes = "bytes", tag = "2")]
    pub digest: Bytes,
}

/// Paxos prepare or accept request.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WirePaxosRequest {
    /// Paxos instance ID: the hash of the layout whose successor is being chosen.
    #[prost(bytes = "bytes", tag = "1")]
    pub decision: Bytes,
    /// The proposer's ballot.
    #[prost(message, required, tag = "2")]
    pub ballot: Ballot,
    /// Value to accept, or `None` for a prepare.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub value: Option<Bytes>,
}

/// Request to abort a node's running Paxos proposals.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AbortProposalsRequest {
    /// Paxos instance ID: the hash of the layout whose successor is being chosen.
    #[prost(bytes = "bytes", tag = "1")]
    pub decision: Bytes,
}

/// Paxos ballot.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Ballot {
    /// Round number.
    #[prost(uint64, tag = "1")]
    pub round: u64,
    /// Node ID of the proposer.
    #[prost(bytes = "bytes", tag = "2")]
    pub node: Bytes,
    /// Random ID of the proposal.
    #[prost(fixed64, tag = "3")]
    pub proposal: u64,
}

/// Reply from a Paxos acceptor.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WirePaxosReply {
    /// Reply payload.
    #[prost(oneof = "PaxosReplyBody", tags = "1, 2, 3, 4, 5, 6")]
    pub voice: Option<PaxosReplyBody>,
}

/// Payload of an acceptor's reply.
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum PaxosReplyBody {
    /// The acceptor promises to reject lower ballots.
    #[prost(message, tag = "1")]
    Promised(Promised),
    /// The acceptor accepted the value.
    #[prost(message, tag = "2")]
    Accepted(Accepted),
    /// The acceptor has promised a higher ballot.
    #[prost(message, tag = "3")]
    Refused(BallotRejected),
    /// The acceptor already knows the chosen value.
    #[prost(message, tag = "4")]
    Known(AlreadyChosen),
    /// The node is not an acceptor for this instance, or does not know the layout.
    #[prost(message, tag = "5")]
    Other(Other),
    /// Reply to [`super::RequestBody::Renounce`]: the node has aborted its proposals for this instance.
    #[prost(message, tag = "6")]
    Renounced(ProposalsAborted),
}

/// Confirmation that a node has aborted its proposals.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProposalsAborted {
    /// Highest Paxos round that the node has seen.
    #[prost(uint64, tag = "1")]
    pub highest: u64,
}

/// Paxos promise (phase 1 reply).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Promised {
    /// Ballot of the request.
    #[prost(message, required, tag = "1")]
    pub ballot: Ballot,
    /// Ballot of the previously accepted value, if any.
    #[prost(message, optional, tag = "2")]
    pub accepted: Option<Ballot>,
    /// Previously accepted value, if any.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub value: Option<Bytes>,
}

/// Paxos acceptance (phase 2 reply).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Accepted {
    /// Ballot of the request.
    #[prost(message, required, tag = "1")]
    pub ballot: Ballot,
    /// The hash of the value accepted.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// The acceptor's attestation, which is opaque to Paxos.
    #[prost(bytes = "bytes", tag = "3")]
    pub attestation: Bytes,
}

/// Rejection of a ballot lower than the promised one.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BallotRejected {
    /// Ballot of the request.
    #[prost(message, required, tag = "1")]
    pub ballot: Ballot,
    /// Highest ballot promised.
    #[prost(message, required, tag = "2")]
    pub highest: Ballot,
}

/// Reply containing the value that Paxos has already chosen.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AlreadyChosen {
    /// The value.
    #[prost(bytes = "bytes", tag = "1")]
    pub value: Bytes,
}

/// Reply from a node that does not take part in the Paxos instance.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Other {}

/// Error for a malformed Paxos message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("malformed Paxos message: {0}")]
pub struct InvalidPaxosMessage(&'static str);

impl From<&paxos::Ballot> for Ballot {
    fn from(ballot: &paxos::Ballot) -> Self {
        let paxos::Ballot { round, node, proposal } = *ballot;
        Self { round, node: Bytes::copy_from_slice(node.as_bytes()), proposal }
    }
}

impl TryFrom<&Ballot> for paxos::Ballot {
    type Error = InvalidPaxosMessage;

    fn try_from(ballot: &Ballot) -> Result<Self, InvalidPaxosMessage> {
        let node = NodeId::from_slice(&ballot.node).ok_or(InvalidPaxosMessage("node ID must have 16 bytes"))?;
        Ok(Self { round: ballot.round, node, proposal: ballot.proposal })
    }
}

fn hash(bytes: &Bytes) -> Result<[u8; 32], InvalidPaxosMessage> {
    bytes.as_ref().try_into().map_err(|_| InvalidPaxosMessage("hash must have 32 bytes"))
}

impl From<&paxos::Request> for WirePaxosRequest {
    fn from(request: &paxos::Request) -> Self {
        let decision = Bytes::copy_from_slice(&request.decision().0);
        let value = match request {
            paxos::Request::Prepare(_) => None,
            paxos::Request::Accept(accept) => Some(accept.value.bytes().clone()),
        };
        Self { decision, ballot: (&request.ballot()).into(), value }
    }
}

impl TryFrom<&WirePaxosRequest> for paxos::Request {
    type Error = InvalidPaxosMessage;

    fn try_from(decide: &WirePaxosRequest) -> Result<Self, InvalidPaxosMessage> {
        let decision = paxos::DecisionId(hash(&decide.decision)?);
        let ballot = (&decide.ballot).try_into()?;
        Ok(match &decide.value {
            None => Self::Prepare(paxos::Prepare { decision, ballot }),
            Some(value) => Self::Accept(paxos::Accept { decision, ballot, value: paxos::Value::new(value.clone()) }),
        })
    }
}

impl From<&paxos::Reply> for WirePaxosReply {
    fn from(reply: &paxos::Reply) -> Self {
        let body = match reply {
            paxos::Reply::Promised { ballot, accepted } => PaxosReplyBody::Promised(Promised {
                ballot: ballot.into(),
                accepted: accepted.as_ref().map(|accepted| (&accepted.ballot).into()),
                value: accepted.as_ref().map(|accepted| accepted.value.bytes().clone()),
            }),
            paxos::Reply::Accepted { ballot, value, attestation } => PaxosReplyBody::Accepted(Accepted {
                ballot: ballot.into(),
                value: Bytes::copy_from_slice(&value.0),
                attestation: attestation.clone(),
            }),
            paxos::Reply::Refused { ballot, highest } => {
                PaxosReplyBody::Refused(BallotRejected { ballot: ballot.into(), highest: highest.into() })
            }
            paxos::Reply::Decided(decided) => {
                PaxosReplyBody::Known(AlreadyChosen { value: decided.value.bytes().clone() })
            }
            paxos::Reply::OtherDecision => PaxosReplyBody::Other(Other {}),
            paxos::Reply::Renounced { highest } => PaxosReplyBody::Renounced(ProposalsAborted { highest: *highest }),
        };
        Self { voice: Some(body) }
    }
}

impl WirePaxosReply {
    /// Decodes the reply to a request about `decision`.
    pub fn reply(&self, decision: paxos::DecisionId) -> Result<paxos::Reply, InvalidPaxosMessage> {
        Ok(match &self.voice {
            Some(PaxosReplyBody::Promised(promised)) => {
                let accepted = match (&promised.accepted, &promised.value) {
                    (None, None) => None,
                    (Some(ballot), Some(value)) => {
                        let value = paxos::Value::new(value.clone());
                        Some(paxos::Accepted { ballot: ballot.try_into()?, value })
                    }
                    _ => {
                        return Err(InvalidPaxosMessage(
                            "accepted value and ballot must both be present or both absent",
                        ));
                    }
                };
                paxos::Reply::Promised { ballot: (&promised.ballot).try_into()?, accepted }
            }
            Some(PaxosReplyBody::Accepted(accepted)) => paxos::Reply::Accepted {
                ballot: (&accepted.ballot).try_into()?,
                value: paxos::ValueHash(hash(&accepted.value)?),
                attestation: accepted.attestation.clone(),
            },
            Some(PaxosReplyBody::Refused(refused)) => {
                paxos::Reply::Refused { ballot: (&refused.ballot).try_into()?, highest: (&refused.highest).try_into()? }
            }
            Some(PaxosReplyBody::Known(known)) => paxos::Reply::Decided(paxos::Decided {
                decision,
                value: paxos::Value::new(known.value.clone()),
                attestations: BTreeMap::new(),
            }),
            Some(PaxosReplyBody::Other(_)) => paxos::Reply::OtherDecision,
            Some(PaxosReplyBody::Renounced(aborted)) => paxos::Reply::Renounced { highest: aborted.highest },
            None => return Err(InvalidPaxosMessage("missing payload")),
        })
    }
}

impl WireTracker {
    /// Pairs a store ID with its encoded tracker.
    #[must_use]
    pub fn new(store: StoreId, tracker: Bytes) -> Self {
        Self { store: Bytes::copy_from_slice(store.as_bytes()), tracker }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ballot() -> impl Strategy<Value = paxos::Ballot> {
        (any::<u64>(), any::<u128>(), any::<u64>()).prop_map(|(round, node, proposal)| paxos::Ballot {
            round,
            node: NodeId::from_bits(node),
            proposal,
        })
    }

    fn value() -> impl Strategy<Value = paxos::Value> {
        proptest::collection::vec(any::<u8>(), 0..20).prop_map(paxos::Value::new)
    }

    fn reply() -> impl Strategy<Value = paxos::Reply> {
        let accepted = (ballot(), value()).prop_map(|(ballot, value)| paxos::Accepted { ballot, value });
        prop_oneof![
            (ballot(), proptest::option::of(accepted))
                .prop_map(|(ballot, accepted)| paxos::Reply::Promised { ballot, accepted }),
            (ballot(), value(), proptest::collection::vec(any::<u8>(), 0..9)).prop_map(|(ballot, value, attested)| {
                paxos::Reply::Accepted { ballot, value: value.hash(), attestation: attested.into() }
            }),
            (ballot(), ballot()).prop_map(|(ballot, highest)| paxos::Reply::Refused { ballot, highest }),
            value().prop_map(|value| {
                let decision = paxos::DecisionId([7; 32]);
                paxos::Reply::Decided(paxos::Decided { decision, value, attestations: BTreeMap::new() })
            }),
            Just(paxos::Reply::OtherDecision),
            any::<u64>().prop_map(|highest| paxos::Reply::Renounced { highest }),
        ]
    }

    proptest! {
        #[test]
        fn paxos_requests_and_replies_round_trip(decision in any::<[u8; 32]>(), ballot in ballot(), value in value(), reply in reply()) {
            let decision = paxos::DecisionId(decision);
            for request in [
                paxos::Request::Prepare(paxos::Prepare { decision, ballot }),
                paxos::Request::Accept(paxos::Accept { decision, ballot, value }),
            ] {
                let sent = WirePaxosRequest::decode(&WirePaxosRequest::from(&request).encode_to_vec()[..]).unwrap();
                prop_assert_eq!(paxos::Request::try_from(&sent), Ok(request));
            }
            let sent = WirePaxosReply::decode(&WirePaxosReply::from(&reply).encode_to_vec()[..]).unwrap();
            prop_assert_eq!(sent.reply(paxos::DecisionId([7; 32])), Ok(reply));
        }
    }
}
