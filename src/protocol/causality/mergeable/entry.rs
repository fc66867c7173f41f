//! The stored form of entries and heads.
//!
//! Only a head decides whether a key has a value. An entry is therefore stored as a value that expired long ago, which
//! listings, expiry and tombstone GC already disregard. The head of a deleted key is stored in the same way.
//!
//! ```text
//! member   1, name
//! field    2, name, JSON
//! share    3, name, timestamp of its first increment, total
//! head     the time at which the key's current lifetime began, timestamp of the update that set its expiry, ledger
//! ```
//!
//! Text is prefixed with its length, and integers are as in the record format.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::BufMut;

use super::DataType;
use super::ledger::{Ledger, RETENTION};
use crate::protocol::causality::codec::{Input, put_int, put_text};
use crate::protocol::causality::{Object, Payload, RecordError, Sibling};
use crate::protocol::types::{Stamp, Wall};

/// Metadata entry that marks a head. It holds the data type.
const HEAD: &str = "\0type";
/// The expiry time of entries, and of the head of a deleted key.
pub(crate) const LONG_AGO: Wall = Wall(1);

const MEMBER: u8 = 1;
const FIELD: u8 = 2;
const SHARE: u8 = 3;

/// One part of a counter, set or map.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Entry<'a> {
    Member(&'a str),
    Field {
        name: &'a str,
        json: &'a str,
    },
    /// The sum of one actor's increments of a field, from the one at `first` to the sibling's own dot.
    Share {
        name: &'a str,
        first: Stamp,
        total: i128,
    },
}

impl<'a> Entry<'a> {
    pub(super) const fn name(self) -> &'a str {
        let (Self::Member(name) | Self::Field { name, .. } | Self::Share { name, .. }) = self;
        name
    }

    pub(super) fn into_payload(self, written_at: Wall) -> Payload {
        let mut out = Vec::with_capacity(self.name().len() + 24);
        out.put_u8(match self {
            Self::Member(_) => MEMBER,
            Self::Field { .. } => FIELD,
            Self::Share { .. } => SHARE,
        });
        put_text(&mut out, self.name());

        match self {
            Self::Member(_) => {}
            Self::Field { json, .. } => put_text(&mut out, json),
            Self::Share { first, total, .. } => {
                out.put_u64(first.0);
                put_signed(&mut out, total);
            }
        }

        Payload { value: Some(out.into()), written_at, expires_at: Some(LONG_AGO), ..Payload::default() }
    }

    pub(super) fn decode(payload: &'a Payload) -> Result<Self, RecordError> {
        let mut input = Input(payload.value.as_deref().unwrap_or_default());
        let tag = input.byte()?;
        let name = input.str()?;
        match tag {
            MEMBER => Ok(Self::Member(name)),
            FIELD => Ok(Self::Field { name, json: input.str()? }),
            SHARE => Ok(Self::Share { name, first: Stamp(input.fixed()?), total: signed(&mut input)? }),
            _ => Err(RecordError::Malformed("unknown kind of entry")),
        }
    }
}

/// The contents of the sibling that every update leaves.
pub(super) struct Head {
    /// The time at which the key last got a value after having none, as far as the writer knew.
    pub(super) began: Wall,
    /// The timestamp of the update that chose the expiry, or 0 for the bucket's default.
    pub(super) expiry_set: Stamp,
    pub(super) ledger: Ledger,
}

impl Head {
    pub(super) fn into_payload(self, data_type: DataType, written_at: Wall, expires_at: Option<Wall>) -> Payload {
        let mut out = Vec::new();
        put_int(&mut out, self.began.0);
        put_int(&mut out, self.expiry_set.0);
        self.ledger.encode(&mut out);
        let meta = [(HEAD.to_owned(), data_type.name().to_owned())].into();
        Payload { value: Some(out.into()), content_type: None, meta, written_at, expires_at }
    }

    /// Decodes only [`Head::began`].
    pub(super) fn began(payload: &Payload) -> Result<Wall, RecordError> {
        Input(payload.value.as_deref().unwrap_or_default()).int().map(Wall)
    }

    pub(super) fn decode(payload: &Payload) -> Result<Self, RecordError> {
        let mut input = Input(payload.value.as_deref().unwrap_or_default());
        Ok(Self { began: Wall(input.int()?), expiry_set: Stamp(input.int()?), ledger: Ledger::decode(&mut input)? })
    }
}

impl Payload {
    /// Returns the data type if the payload is a head.
    pub(super) fn head_type(&self) -> Option<DataType> {
        DataType::named(self.meta.get(HEAD)?)
    }
}

impl Object {
    /// Calls `visit` with the ID and timestamp of each update in this counter, set or map that `known` has not seen.
    pub(crate) fn visit_updates_unknown_to(&self, known: &Self, mut visit: impl FnMut(u64, Stamp)) {
        let heads = self.siblings.iter().filter(|sibling| !known.context.covers(sibling.dot) && sibling.is_head());
        for head in heads.flat_map(|sibling| &sibling.payloads).flat_map(Head::decode) {
            let unknown = head.ledger.requests().filter(|(dot, _)| !known.context.covers(*dot));
            unknown.for_each(|(dot, id)| visit(id, dot.stamp));
        }
    }
}

impl Sibling {
    /// Returns whether the sibling is the head of a counter, set or map, and so holds none of its data.
    pub(crate) fn is_head(&self) -> bool {
        self.payloads.iter().any(|payload| payload.meta.contains_key(HEAD))
    }

    /// Returns whether the sibling is an entry of a counter, set or map, or the head of a deleted one.
    pub(crate) fn was_never_live(&self) -> bool {
        self.payloads.iter().all(|payload| payload.expires_at == Some(LONG_AGO))
    }
}

impl Object {
    /// Returns whether the object is a counter, set or map.
    pub(crate) fn is_mergeable(&self) -> bool {
        self.siblings.iter().any(Sibling::is_head)
    }

    /// Returns the size of the entries, with one share for each field. Further shares and their deductions depend on how
    /// many actors the cluster has had, which is not in a client's hands.
    pub(crate) fn entry_bytes(&self) -> usize {
        let mut counted = BTreeSet::new();
        let entries = self.payloads().filter(|payload| payload.head_type().is_none());
        let entries = entries.filter(|payload| match Entry::decode(payload) {
            Ok(Entry::Share { name, .. }) => counted.insert(name),
            _ => true,
        });
        entries.filter_map(|payload| payload.value.as_ref()).map(|value| value.len()).sum()
    }

    /// Returns how much longer than a tombstone the object must be kept. The head of a deleted key has the deductions
    /// for shares that a late hint can bring back.
    pub(in crate::protocol::causality) fn deductions_grace(&self) -> Duration {
        let heads = self.siblings.iter().filter(|sibling| sibling.is_head() && sibling.was_never_live());
        let mut heads = heads.flat_map(|sibling| &sibling.payloads).filter_map(|payload| Head::decode(payload).ok());
        if heads.any(|head| head.ledger.has_deductions()) { RETENTION } else { Duration::ZERO }
    }
}

/// Writes a zigzag-encoded integer as its low and high halves. The high half is one zero byte for any 64-bit amount.
pub(super) fn put_signed(out: &mut Vec<u8>, n: i128) {
    let zigzag = ((n << 1) ^ (n >> 127)) as u128;
    put_int(out, zigzag as u64);
    put_int(out, (zigzag >> 64) as u64);
}

pub(super) fn signed(input: &mut Input<'_>) -> Result<i128, RecordError> {
    let zigzag = u128::from(input.int()?) | u128::from(input.int()?) << 64;
    Ok((zigzag >> 1) as i128 ^ -((zigzag & 1) as i128))
}
