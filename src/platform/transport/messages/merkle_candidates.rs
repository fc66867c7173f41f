//! The request that compares the last written keys under some Merkle leaves.

use bytes::Bytes;
use prost::Message;

use super::merkle::WireCompareParams;
use super::rpc::NamedRpc;
use crate::protocol::merkle::Candidates;

/// Asks a replica to add its own candidates to `keys`, and to return its state of all of them.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CompareCandidates {
    #[prost(message, required, tag = "1")]
    pub(crate) terms: WireCompareParams,
    #[prost(uint32, tag = "2")]
    pub(crate) partition: u32,
    /// The number of each leaf.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) leaves: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub(crate) keys: Vec<Bytes>,
    /// The bytes of keys that the receiver may add.
    #[prost(uint64, tag = "5")]
    pub(crate) max_bytes: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CandidatesCompared {
    /// Absent if the responder cannot compare the partition.
    #[prost(uint64, optional, tag = "1")]
    remainder: Option<u64>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    keys: Vec<Bytes>,
    /// The fingerprint of each key's element.
    #[prost(uint64, repeated, tag = "3")]
    elements: Vec<u64>,
}

impl NamedRpc for CompareCandidates {
    const NAME: &'static str = "merkle.candidates";
    type Reply = CandidatesCompared;
}

impl From<Candidates> for CandidatesCompared {
    fn from(candidates: Candidates) -> Self {
        let (keys, elements) = candidates.keys.into_iter().unzip();
        Self { remainder: Some(candidates.remainder), keys, elements }
    }
}

impl CandidatesCompared {
    /// Decodes the reply, or returns `None` if it is malformed or nothing was compared.
    pub(crate) fn read(self) -> Option<Candidates> {
        let remainder = self.remainder.filter(|_| self.keys.len() == self.elements.len())?;
        Some(Candidates { keys: self.keys.into_iter().zip(self.elements).collect(), remainder })
    }
}
