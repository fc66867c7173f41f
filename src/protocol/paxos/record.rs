//! Durable acceptor state and its encoding.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thiserror::Error;

use super::{Accepted, Ballot, Value};
use crate::protocol::types::NodeId;

const FORMAT: u8 = 1;
const PROMISED: u8 = 1;
const ACCEPTED: u8 = 2;
const ATTESTED: u8 = 4;

/// An acceptor's durable state for one Paxos instance, written and read as a unit.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Record {
    /// The highest promised ballot.
    pub promised: Option<Ballot>,
    /// The last accepted proposal.
    pub accepted: Option<Accepted>,
    /// The attestation recorded with the first accept.
    pub attestation: Option<Bytes>,
}

/// Error from decoding an acceptor record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum RecordError {
    /// The format byte is unknown: the record is corrupt or from a newer release.
    #[error("unknown Paxos record format {0}; the record is corrupt or was written by a newer release")]
    Format(u8),
    /// The record has the wrong length or inconsistent fields.
    #[error("malformed Paxos record")]
    Malformed,
}

impl Record {
    /// Format byte (1) | flags | per flag: promised ballot | accepted ballot, length (u32), value | length (u32),
    /// attestation. A ballot is round (u64), node (16 bytes), proposal (u64); integers are big endian.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(128);
        out.put_u8(FORMAT);
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        out.put_u8(
            flag(self.promised.is_some(), PROMISED)
                | flag(self.accepted.is_some(), ACCEPTED)
                | flag(self.attestation.is_some(), ATTESTED),
        );

        self.promised.iter().for_each(|ballot| put_ballot(&mut out, ballot));
        if let Some(accepted) = &self.accepted {
            put_ballot(&mut out, &accepted.ballot);
            put_bytes(&mut out, accepted.value.bytes());
        }
        self.attestation.iter().for_each(|attestation| put_bytes(&mut out, attestation));
        out.freeze()
    }

    /// Decodes a record. Corruption is an error and never yields an empty record, which would make the acceptor break
    /// its promises.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut bytes = bytes;
        let format = bytes.try_get_u8().map_err(|_| RecordError::Malformed)?;
        if format != FORMAT {
            return Err(RecordError::Format(format));
        }
        match read(&mut bytes) {
            Some(record) if bytes.is_empty() => Ok(record),
            _ => Err(RecordError::Malformed),
        }
    }
}

fn read(bytes: &mut &[u8]) -> Option<Record> {
    let flags = bytes.try_get_u8().ok()?;
    let mut record = Record::default();
    if flags & !(PROMISED | ACCEPTED | ATTESTED) != 0 {
        return None;
    }

    if flags & PROMISED != 0 {
        record.promised = Some(ballot(bytes)?);
    }
    if flags & ACCEPTED != 0 {
        record.accepted = Some(Accepted { ballot: ballot(bytes)?, value: Value::new(read_length_prefixed(bytes)?) });
    }
    if flags & ATTESTED != 0 {
        record.attestation = Some(read_length_prefixed(bytes)?);
    }

    let accepted = record.accepted.as_ref().map(|accepted| accepted.ballot);
    // An accept implies a promise and an attestation. A recovered acceptor has an attestation without an accept.
    let attested = accepted.is_none() || record.attestation.is_some();
    (accepted <= record.promised && attested).then_some(record)
}

fn put_ballot(out: &mut BytesMut, ballot: &Ballot) {
    out.put_u64(ballot.round);
    out.put_slice(ballot.node.as_bytes());
    out.put_u64(ballot.proposal);
}

fn put_bytes(out: &mut BytesMut, bytes: &Bytes) {
    // Values arrive in network messages, which are far smaller than 4 GiB.
    out.put_u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
    out.put_slice(bytes);
}

fn ballot(bytes: &mut &[u8]) -> Option<Ballot> {
    let round = bytes.try_get_u64().ok()?;
    let node = NodeId::from_slice(bytes.split_off(..16)?)?;
    Some(Ballot { round, node, proposal: bytes.try_get_u64().ok()? })
}

fn read_length_prefixed(bytes: &mut &[u8]) -> Option<Bytes> {
    let length = usize::try_from(bytes.try_get_u32().ok()?).ok()?;
    Some(Bytes::copy_from_slice(bytes.split_off(..length)?))
}
