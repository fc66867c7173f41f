//! The contents of a slot: the version and the writes of the last attempt that committed in it.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use crate::protocol::types::entry::{Entry, WireEntry};
use crate::protocol::types::version::{Version, WireVersion};
use crate::protocol::types::{Bucket, Key, ObjectId};

/// The new value of each key, or `None` for a delete.
pub(crate) type Writes = BTreeMap<ObjectId, Option<Entry>>;

/// The default is the record of an empty slot, since no attempt has the initial version.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct CommitRecord {
    pub(crate) attempt: Version,
    pub(crate) writes: Writes,
}

#[derive(Clone, PartialEq, Message)]
struct StoredRecord {
    #[prost(message, required, tag = "1")]
    attempt: WireVersion,
    #[prost(message, repeated, tag = "2")]
    writes: Vec<StoredWrite>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredWrite {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    /// Whether the key is in the hidden bucket.
    #[prost(bool, tag = "2")]
    is_hidden: bool,
    #[prost(message, optional, tag = "3")]
    entry: Option<WireEntry>,
}

impl CommitRecord {
    /// Returns whether the transaction deletes pages or other internal records, and changes no client's key.
    pub(crate) fn frees_space(&self) -> bool {
        self.writes.keys().all(|id| id.bucket.parent().is_some()) && self.writes.values().any(Option::is_none)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let stored = |(id, entry): (&ObjectId, &Option<Entry>)| StoredWrite {
            key: id.key.as_bytes().clone(),
            is_hidden: id.bucket.parent().is_some(),
            entry: entry.clone().map(Into::into),
        };
        let writes = self.writes.iter().map(stored).collect();
        StoredRecord { attempt: self.attempt.into(), writes }.encode_to_vec().into()
    }

    /// Decodes the record of a slot of `bucket`.
    pub(crate) fn decode(bucket: &Bucket, bytes: Bytes) -> Option<Self> {
        let StoredRecord { attempt, writes } = StoredRecord::decode(bytes).ok()?;
        let write = |StoredWrite { key, is_hidden, entry }| {
            let bucket = if is_hidden { bucket.hidden() } else { bucket.clone() };
            Some((ObjectId::new(bucket, Key::new(key).ok()?), entry.map(Into::into)))
        };
        Some(Self { attempt: attempt.into(), writes: writes.into_iter().map(write).collect::<Option<_>>()? })
    }
}
