//! The stored record of how a store became a member, by which two clusters decide which is older.

use bytes::Bytes;
use prost::Message;

use crate::dynamo::replica::ReplicaError;
use crate::platform::storage::{Keyspace, Storage, meta_keys};
use crate::protocol::ring::Chain;
use crate::protocol::ring::replacement::Founder;
use crate::protocol::types::{StoreId, Wall};

/// A store's entry into its cluster. Stores that joined before release 0.8.0 have none, nor do those of a fleet.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Enrolment {
    #[prost(uint64, tag = "1")]
    time_ms: u64,
    /// The store's address in layout 1, if that lists it.
    #[prost(string, optional, tag = "2")]
    founding_address: Option<String>,
}

impl Enrolment {
    /// Describes a store whose first layouts are `chain`.
    pub(super) fn new(chain: &Chain, store: StoreId, now: Wall) -> Option<Self> {
        if chain.newest().fleet().is_some() {
            return None;
        }

        let founder = chain.get(1).and_then(|first| first.members().iter().find(|member| member.store == store));
        Some(Self { time_ms: now.0, founding_address: founder.map(|member| member.peer_address.clone()) })
    }

    pub(super) fn load(storage: &dyn Storage) -> Result<Option<Self>, ReplicaError> {
        let Some(bytes) = storage.get(Keyspace::Meta, meta_keys::ENROLMENT)? else { return Ok(None) };
        Self::decode(bytes).map(Some).map_err(|_| ReplicaError::Malformed("the stored enrolment cannot be read".into()))
    }

    pub(super) fn to_entry(&self) -> (Bytes, Bytes) {
        (Bytes::from_static(meta_keys::ENROLMENT), self.encode_to_vec().into())
    }

    pub(super) const fn time(&self) -> Wall {
        Wall(self.time_ms)
    }

    pub(super) fn founder(&self) -> Option<Founder> {
        Some(Founder { address: self.founding_address.clone()?, since: self.time() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::transport::messages::membership::OlderCluster;

    #[test]
    fn stored_records_keep_their_bytes() {
        let enrolment = Enrolment { time_ms: 5, founding_address: Some("a:1".into()) };
        assert_eq!(enrolment.to_entry().1, &b"\x08\x05\x12\x03a:1"[..]);

        let [cluster, caller_name, caller_address, claimed_address] = ["c", "n", "a", "b"].map(String::from);
        let older = OlderCluster { cluster, caller_name, caller_address, claimed_address };
        assert_eq!(older.encode_to_vec(), b"\x0a\x01c\x12\x01n\x1a\x01a\x22\x01b");
    }
}
