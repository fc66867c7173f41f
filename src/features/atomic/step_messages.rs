//! The steps of transactions, which travel as operations on one key.

use bytes::Bytes;
use prost::{Message, Oneof};

use crate::datatypes::atomic::{Change, Step};
use crate::protocol::types::StoreId;
use crate::protocol::types::entry::WireEntry;
use crate::protocol::types::lock::{AttemptId, Lock, SlotId};
use crate::protocol::types::version::WireVersion;

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireStep {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4, 5")]
    kind: Option<Kind>,
    /// The version that the step names, if any.
    #[prost(message, optional, tag = "8")]
    version: Option<WireVersion>,
    #[prost(bool, tag = "9")]
    yields: bool,
    #[prost(bool, tag = "10")]
    frees_space: bool,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(message, tag = "1")]
    Peek(()),
    #[prost(bytes = "vec", tag = "2")]
    Lock(Vec<u8>),
    #[prost(message, tag = "3")]
    Release(WireRelease),
    #[prost(message, tag = "4")]
    Raise(()),
    #[prost(bytes = "bytes", tag = "5")]
    Commit(Bytes),
}

#[derive(Clone, PartialEq, Message)]
struct WireRelease {
    #[prost(bytes = "vec", tag = "1")]
    store: Vec<u8>,
    #[prost(uint32, tag = "2")]
    index: u32,
    #[prost(bool, tag = "3")]
    deletes: bool,
    #[prost(message, optional, tag = "4")]
    entry: Option<WireEntry>,
}

impl From<Step> for WireStep {
    fn from(step: Step) -> Self {
        let yields = matches!(step, Step::Lock { yields: true, .. });
        let frees_space = matches!(step, Step::Commit { frees_space: true, .. });
        let (kind, version) = match step {
            Step::Peek { known } => (Kind::Peek(()), known),
            Step::Lock { lock, known, .. } => (Kind::Lock(lock.encode()), known),
            Step::Release { attempt: AttemptId { slot, version }, change } => {
                let deletes = change == Change::Delete;
                let entry = if let Change::Put(entry) = change { Some(entry.into()) } else { None };
                let store = slot.store.as_bytes().to_vec();
                let index = slot.index.into();
                (Kind::Release(WireRelease { store, index, deletes, entry }), Some(version))
            }
            Step::Raise { from } => (Kind::Raise(()), from),
            Step::Commit { at, record, .. } => (Kind::Commit(record), Some(at)),
        };
        Self { kind: Some(kind), version: version.map(Into::into), yields, frees_space }
    }
}

impl WireStep {
    /// Returns the step, or `None` if it is malformed or only a newer release knows it.
    pub(super) fn parse(self) -> Option<Step> {
        let version = self.version.map(Into::into);
        Some(match self.kind? {
            Kind::Peek(()) => Step::Peek { known: version },
            Kind::Lock(lock) => Step::Lock { lock: Lock::decode(&lock)?, known: version, yields: self.yields },
            Kind::Release(WireRelease { store, index, deletes, entry }) => {
                let slot = SlotId { store: StoreId::from_slice(&store)?, index: index.try_into().ok()? };
                let change = if deletes || entry.is_some() { Change::to(entry.map(Into::into)) } else { Change::Keep };
                Step::Release { attempt: AttemptId { slot, version: version? }, change }
            }
            Kind::Raise(()) => Step::Raise { from: version },
            Kind::Commit(record) => Step::Commit { at: version?, record, frees_space: self.frees_space },
        })
    }
}
