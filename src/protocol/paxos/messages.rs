//! Messages between Paxos proposers and acceptors.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use crate::protocol::types::{NodeId, StoreId};

/// Id of a Paxos instance. For layouts, the hash of the layout whose successor is being chosen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct DecisionId(pub [u8; 32]);

impl fmt::Debug for DecisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DecisionId(")?;
        self.0.iter().take(8).try_for_each(|byte| write!(f, "{byte:02x}"))?;
        f.write_str("..)")
    }
}

/// A Paxos ballot number, ordered by round first. The other fields make it unique.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ballot {
    /// Round number, raised above all competing ballots on retry.
    pub round: u64,
    /// The proposing node.
    pub node: NodeId,
    /// Random nonce per proposal. Without it a restarted node could reuse a ballot for another value, and two values
    /// could be chosen (`tests/models/paxos.rs`).
    pub proposal: u64,
}

/// BLAKE3 hash of a proposed value. For a layout this equals the layout hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ValueHash(pub [u8; 32]);

impl fmt::Display for ValueHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ValueHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ValueHash({self})")
    }
}

/// A proposed value: opaque bytes and their hash.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value {
    hash: ValueHash,
    bytes: Bytes,
}

impl Value {
    /// Wraps and hashes `bytes`.
    #[must_use]
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        Self { hash: ValueHash(*blake3::hash(&bytes).as_bytes()), bytes }
    }

    /// Returns the value's hash.
    #[must_use]
    pub const fn hash(&self) -> ValueHash {
        self.hash
    }

    /// Returns the value's bytes.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Value({:.8}, {} bytes)", self.hash.to_string(), self.bytes.len())
    }
}

/// Phase 1 request: promise to reject lower ballots, and report the last accepted value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Prepare {
    /// The Paxos instance.
    pub decision: DecisionId,
    /// The proposer's ballot.
    pub ballot: Ballot,
}

/// Phase 2 request: accept a value unless a higher ballot was promised.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Accept {
    /// The Paxos instance.
    pub decision: DecisionId,
    /// The proposer's ballot.
    pub ballot: Ballot,
    /// The value proposed under this ballot.
    pub value: Value,
}

/// A proposer's request to the acceptors.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Request {
    /// Paxos phase 1.
    Prepare(Prepare),
    /// Paxos phase 2.
    Accept(Accept),
}

impl Request {
    /// Returns the id of the request's Paxos instance.
    #[must_use]
    pub(crate) const fn decision(&self) -> DecisionId {
        match self {
            Self::Prepare(prepare) => prepare.decision,
            Self::Accept(accept) => accept.decision,
        }
    }

    /// Returns the request's ballot.
    #[must_use]
    pub const fn ballot(&self) -> Ballot {
        match self {
            Self::Prepare(prepare) => prepare.ballot,
            Self::Accept(accept) => accept.ballot,
        }
    }
}

/// The proposal an acceptor most recently accepted.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Accepted {
    /// The ballot under which the value was accepted.
    pub ballot: Ballot,
    /// The accepted value.
    pub value: Value,
}

/// An acceptor's reply. Promises and accepts are flushed before they are sent.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Reply {
    /// The acceptor will reject ballots below `ballot`.
    Promised {
        /// The request's ballot.
        ballot: Ballot,
        /// The last accepted proposal, if any.
        accepted: Option<Accepted>,
    },
    /// The acceptor has accepted the value.
    Accepted {
        /// The request's ballot.
        ballot: Ballot,
        /// Hash of the accepted value.
        value: ValueHash,
        /// Caller-defined bytes flushed with the first accept; see [`super::Acceptor::receive`].
        attestation: Bytes,
    },
    /// The acceptor has promised a higher ballot.
    Refused {
        /// The request's ballot.
        ballot: Ballot,
        /// The promised ballot, which a retry must exceed.
        highest: Ballot,
    },
    /// The acceptor already knows the chosen value.
    Decided(Decided),
    /// The node is not an acceptor for this Paxos instance.
    OtherDecision,
    /// The node has aborted its own proposals in this instance; see [`super::AcceptorRecovery`].
    Renounced {
        /// The highest round the node has seen.
        highest: u64,
    },
}

/// The final result of a Paxos instance. It can be passed on without being flushed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Decided {
    /// The Paxos instance.
    pub decision: DecisionId,
    /// The chosen value.
    pub value: Value,
    /// Attestations from the acceptors that replied, at least a majority.
    pub attestations: BTreeMap<StoreId, Bytes>,
}
