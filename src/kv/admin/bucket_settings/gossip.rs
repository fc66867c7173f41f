//! The versions of bucket policies. Quorums overlap without a policy, so versions merge by last-writer-wins and need no
//! consensus.
//!
//! Versions are ordered by bucket ID (a re-created bucket has a higher one), timestamp, author and encoded bytes. The
//! order is total, so the result does not depend on delivery order. The author's encoding is kept as is, so fields from
//! a newer release are forwarded and hashed unchanged. Only the guard rails merge setting by setting.
//!
//! The table holds at most as many buckets as a layout can, with [`VALUES_MAX`] bytes each. Anything more is ignored.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

use super::{BucketPolicy, BucketSpec};
use crate::protocol::quorum::Level;
use crate::protocol::ring::Layout;
use crate::protocol::ring::buckets::BUCKETS_MAX;
use crate::protocol::types::{Bucket, NodeId, Stamp};

/// Maximum encoded size of one bucket's settings, in bytes.
pub(crate) const VALUES_MAX: usize = 1024;

/// The gossiped form of the guard rails, which ends the encoding of a policy. The other settings own tags 1 to 31.
///
/// Each merges by its own timestamp, so that a concurrent request that omits it cannot remove it.
#[derive(Clone, Copy, PartialEq, Message)]
struct StampedGuardRails {
    #[prost(message, optional, tag = "32")]
    max_rate: Option<Stamped>,
    #[prost(message, optional, tag = "33")]
    max_bytes: Option<Stamped>,
    #[prost(message, optional, tag = "34")]
    protected: Option<Stamped>,
}

/// A value from the latest request that named the setting. Zero removes the setting.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
struct Stamped {
    #[prost(uint64, tag = "1")]
    stamp: u64,
    #[prost(uint64, tag = "2")]
    value: u64,
}

impl StampedGuardRails {
    fn of_request(spec: &BucketSpec, Stamp(stamp): Stamp) -> Self {
        let stamped = |value: Option<u64>| value.map(|value| Stamped { stamp, value });
        Self {
            max_rate: stamped(spec.max_rate),
            max_bytes: stamped(spec.max_bytes),
            protected: stamped(spec.protected.map(u64::from)),
        }
    }

    fn join(self, other: Self) -> Self {
        Self {
            max_rate: self.max_rate.max(other.max_rate),
            max_bytes: self.max_bytes.max(other.max_bytes),
            protected: self.protected.max(other.protected),
        }
    }

    fn add_to(self, policy: BucketPolicy) -> BucketPolicy {
        let value = |setting: Option<Stamped>| setting.map(|setting| setting.value).filter(|value| *value > 0);
        BucketPolicy {
            max_rate: value(self.max_rate),
            max_bytes: value(self.max_bytes),
            protected: value(self.protected).is_some(),
            ..policy
        }
    }
}

/// One version of a bucket's gossiped settings. The greater version wins a merge.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct GossipedSettings {
    /// The bucket's ID in the layout, which distinguishes it from a deleted bucket of the same name.
    id: u64,
    stamp: Stamp,
    author: NodeId,
    encoded: Bytes,
}

impl GossipedSettings {
    /// Creates a version written by `author` at `stamp`. It has only the guard rails that `request` names, so that a merge
    /// keeps the others.
    #[must_use]
    pub(crate) fn new(id: u64, stamp: Stamp, author: NodeId, policy: &BucketPolicy, request: &BucketSpec) -> Self {
        Self { id, stamp, author, encoded: policy.encode().into() }
            .append(StampedGuardRails::of_request(request, stamp))
    }

    /// Returns whether a later version with these settings would leave the policy as it is.
    pub(crate) fn is_repeated_by(&self, policy: &BucketPolicy, request: &BucketSpec) -> bool {
        let later = Self::new(self.id, Stamp(u64::MAX), self.author, policy, request);
        self.join(&later).policy() == self.policy()
    }

    fn append(self, guard_rails: StampedGuardRails) -> Self {
        Self { encoded: [&self.encoded[..], &guard_rails.encode_to_vec()].concat().into(), ..self }
    }

    /// Separates the guard rails from the other settings.
    fn split(&self) -> (Self, StampedGuardRails) {
        let guard_rails = StampedGuardRails::decode(self.encoded.clone()).unwrap_or_default();
        let others = self.encoded.strip_suffix(&guard_rails.encode_to_vec()[..]).unwrap_or(&self.encoded);
        (Self { encoded: self.encoded.slice_ref(others), ..self.clone() }, guard_rails)
    }

    /// Returns the greater version, with the latest of each guard rail.
    fn join(&self, other: &Self) -> Self {
        if self.id != other.id || self == other {
            return self.max(other).clone();
        }
        let (own, own_rails) = self.split();
        let (other, other_rails) = other.split();
        own.max(other).append(own_rails.join(other_rails))
    }

    /// Returns the bucket's ID in the layout.
    #[must_use]
    pub(crate) const fn id(&self) -> u64 {
        self.id
    }

    /// Returns the timestamp of this version.
    #[must_use]
    pub(crate) const fn stamp(&self) -> Stamp {
        self.stamp
    }

    /// Decodes the settings, treating anything unrecognised as unset.
    fn policy(&self) -> BucketPolicy {
        let mut policy = BucketPolicy::decode(&self.encoded);
        policy.r.take_if(|level| *level == Level::Any);
        self.split().1.add_to(policy)
    }

    /// Encodes for disk and network: id (u64) | stamp (u64) | author (16 bytes) | values.
    #[must_use]
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(32 + self.encoded.len());
        out.put_u64(self.id);
        out.put_u64(self.stamp.0);
        out.put_slice(self.author.as_bytes());
        out.put_slice(&self.encoded);
        out.freeze()
    }

    /// Decodes the output of [`Self::encode`]. Returns `None` if it is malformed or too long.
    #[must_use]
    pub(crate) fn decode(bytes: &Bytes) -> Option<Self> {
        let number = |index: usize| Some(u64::from_be_bytes(bytes.get(index..index + 8)?.try_into().ok()?));
        let author = NodeId::from_slice(bytes.get(16..32)?)?;
        let encoded = bytes.slice(32..);
        let whole = Self { id: number(0)?, stamp: Stamp(number(8)?), author, encoded };
        (whole.encoded.len() <= VALUES_MAX).then_some(whole)
    }
}

/// The gossiped settings of all buckets known to this node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SettingsTable(BTreeMap<Bucket, (GossipedSettings, Arc<BucketPolicy>)>);

impl SettingsTable {
    /// Returns the entry for a bucket name, regardless of bucket ID.
    #[must_use]
    pub(crate) fn get(&self, bucket: &Bucket) -> Option<&GossipedSettings> {
        self.0.get(bucket).map(|(settings, _)| settings)
    }

    /// Returns the policy of the bucket with this name and ID.
    #[must_use]
    pub(crate) fn policy(&self, bucket: &Bucket, id: u64) -> Option<&Arc<BucketPolicy>> {
        self.0.get(bucket).filter(|(settings, _)| settings.id == id).map(|(_, policy)| policy)
    }

    /// Iterates over the entries in name order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Bucket, &GossipedSettings)> {
        self.0.iter().map(|(bucket, (settings, _))| (bucket, settings))
    }

    /// Stores `settings` if they are newer than the current entry, and returns whether they were stored. New names are
    /// ignored when the table is full.
    pub(crate) fn merge(&mut self, bucket: &Bucket, settings: &GossipedSettings) -> bool {
        let has_capacity = self.0.len() < BUCKETS_MAX || self.0.contains_key(bucket);
        let joined = self.get(bucket).map_or_else(|| settings.clone(), |known| known.join(settings));
        let news = has_capacity && self.get(bucket) != Some(&joined);
        if news {
            let policy = Arc::new(joined.policy());
            self.0.insert(bucket.clone(), (joined, policy));
        }
        news
    }

    /// Removes the entries of buckets deleted as of `layout` and returns their names. Keeps buckets created by a later
    /// layout.
    pub(crate) fn prune(&mut self, layout: &Layout) -> Vec<Bucket> {
        let past = |bucket: &Bucket, settings: &GossipedSettings| {
            settings.id <= layout.version() && layout.settings(bucket).gossip_id() != settings.id
        };
        let gone: Vec<Bucket> = self.iter().filter(|(bucket, s)| past(bucket, s)).map(|(b, _)| b.clone()).collect();
        gone.iter().for_each(|bucket| drop(self.0.remove(bucket)));
        gone
    }

    /// Hashes the table, so that nodes can compare their copies.
    #[must_use]
    pub(crate) fn hash(&self) -> [u8; 16] {
        let mut hasher = blake3::Hasher::new();
        for (bucket, settings) in self.iter() {
            let encoded = settings.encode();
            for part in [bucket.as_str().as_bytes(), &encoded] {
                hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
            }
        }
        let mut half = [0; 16];
        half.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        half
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::super::table::BLIND_WRITES;
    use super::*;
    use crate::protocol::causality::BlindWrites;
    use crate::protocol::ring::buckets::{delete, set};
    use crate::protocol::ring::{BucketSettings, Grid, Member, Role, planner};
    use crate::protocol::types::StoreId;

    fn bucket(name: &str) -> Bucket {
        Bucket::new(name).unwrap()
    }

    fn settings() -> impl Strategy<Value = GossipedSettings> {
        let values = (proptest::option::of(1u8..5), proptest::option::of(0usize..3), proptest::option::of(1u64..9));
        let rails = (proptest::option::of(0u64..3), proptest::option::of(any::<bool>()));
        (0u64..3, 0u64..4, 0u128..3, values, rails).prop_map(|(id, stamp, author, (w, blind, max_value), rails)| {
            let mut spec = BucketSpec::default();
            (spec.max_rate, spec.protected) = rails;
            let values = BucketPolicy {
                w: w.map(Level::Count),
                blind_writes: blind.map(|index| BLIND_WRITES[index].1),
                max_value,
                ..BucketPolicy::default()
            };
            GossipedSettings::new(id, Stamp(stamp), NodeId::from_bits(author), &values, &spec)
        })
    }

    #[test]
    fn later_request_that_omits_a_guard_rail_keeps_it() {
        let version = |stamp, spec: &str| {
            let spec: BucketSpec = serde_json::from_str(spec).unwrap();
            let values = BucketPolicy { max_value: Some(stamp), ..BucketPolicy::default() };
            ("a", GossipedSettings::new(1, Stamp(stamp), NodeId::from_bits(1), &values, &spec))
        };
        let table = table_of(&[
            version(3, r#"{"max_rate":0}"#),
            version(1, r#"{"max_rate":5,"protected":true}"#),
            version(2, r#"{"max_bytes":7}"#),
        ]);
        let expected =
            BucketPolicy { max_value: Some(3), max_bytes: Some(7), protected: true, ..BucketPolicy::default() };
        assert_eq!(**table.policy(&bucket("a"), 1).unwrap(), expected);
    }

    fn table_of(all: &[(&str, GossipedSettings)]) -> SettingsTable {
        let mut table = SettingsTable::default();
        for (name, settings) in all {
            table.merge(&bucket(name), settings);
        }
        table
    }

    proptest! {
        #[test]
        fn merge_is_order_independent_and_idempotent(
            heard in proptest::collection::vec(("[ab]", settings()), 0..8),
            order in any::<prop::sample::Index>(),
        ) {
            let all: Vec<(&str, GossipedSettings)> = heard.iter().map(|(name, s)| (name.as_str(), s.clone())).collect();
            let forth = table_of(&all);
            let mut other = all.clone();
            if !other.is_empty() {
                let offset = order.index(other.len());
                other.rotate_left(offset);
                other.extend(all.iter().take(offset).cloned());
            }
            other.reverse();
            let back = table_of(&other);
            prop_assert_eq!(&forth, &back);
            prop_assert_eq!(forth.hash(), back.hash());
            for (name, settings) in &all {
                prop_assert!(forth.get(&bucket(name)).unwrap().split().0 >= settings.split().0);
                prop_assert!(!forth.clone().merge(&bucket(name), settings), "a repeated merge changes nothing");
            }
            let both: Vec<_> = forth.iter().map(|(b, s)| (b.as_str(), s.clone())).collect();
            prop_assert_eq!(table_of(&both), forth, "the table can be rebuilt from its entries");
        }

        #[test]
        fn settings_and_any_decodable_bytes_round_trip(
            settings in settings(),
            garbage in proptest::collection::vec(any::<u8>(), 0..80),
        ) {
            let decoded = GossipedSettings::decode(&settings.encode()).unwrap();
            prop_assert_eq!(decoded.policy(), settings.policy());
            prop_assert_eq!(decoded, settings);
            let garbage = Bytes::from(garbage);
            if let Some(read) = GossipedSettings::decode(&garbage) {
                prop_assert_eq!(read.encode(), garbage);
                prop_assert_ne!(read.policy().r, Some(Level::Any));
            }
        }
    }

    #[test]
    fn unknown_fields_are_preserved_and_treated_as_unset() {
        // The values of r, w and blind_writes are unknown, and max_siblings is 3.
        let mut bytes = b"\x0a\x04most\x12\x05every\x1a\x05queue\x28\x03".to_vec();
        bytes.extend([0x52, 0x01, 0x07]); // a field with the unassigned tag 10
        let newer = GossipedSettings { id: 1, stamp: Stamp(1), author: NodeId::from_bits(1), encoded: bytes.into() };
        let read = GossipedSettings::decode(&newer.encode()).unwrap();
        assert_eq!(read, newer);
        assert_eq!(read.policy(), BucketPolicy { max_siblings: Some(3), ..BucketPolicy::default() });
        let long = GossipedSettings { encoded: vec![0; VALUES_MAX + 1].into(), ..newer };
        assert_eq!(GossipedSettings::decode(&long.encode()), None);
    }

    #[test]
    fn every_setting_round_trips_in_its_released_encoding() {
        let spec = r#"{"origin":"o","stale_while_revalidate":"1ms","stale_if_error":"2ms","negative_ttl":"3ms",
            "ttl_jitter":4,"origin_timeout":"5ms","max_rate":6,"max_bytes":7,"protected":true}"#;
        let spec: BucketSpec = serde_json::from_str(spec).unwrap();
        let all = BucketPolicy {
            r: Some(Level::One),
            w: Some(Level::Count(2)),
            blind_writes: Some(BlindWrites::Reject),
            ttl: Some(Duration::from_millis(60)),
            max_value: Some(1),
            max_siblings: Some(2),
            max_object: Some(3),
            sloppy: Some(true),
            backing: Some("b".into()),
            max_rate: Some(6),
            max_bytes: Some(7),
            protected: true,
            ..spec.cache_policy(Role::Cache).unwrap()
        };

        let version = GossipedSettings::new(1, Stamp(9), NodeId::from_bits(1), &all, &spec);
        let released: [&[u8]; 3] = [
            b"\x0a\x03one\x12\x012\x1a\x06reject\x20\x01\x28\x02\x30\x03\x38\x3c\x40\x01",
            b"\x82\x01\x01o\x8a\x01\x01b\x90\x01\x01\x98\x01\x02\xa0\x01\x03\xa8\x01\x04\xb0\x01\x05",
            b"\x82\x02\x04\x08\x09\x10\x06\x8a\x02\x04\x08\x09\x10\x07\x92\x02\x04\x08\x09\x10\x01",
        ];
        assert_eq!(version.encoded, released.concat());
        assert_eq!(version.policy(), all);
        assert!(version.is_repeated_by(&all, &BucketSpec::default()), "omitted guard rails are kept");
        assert!(!version.is_repeated_by(&all, &serde_json::from_str(r#"{"max_rate":0}"#).unwrap()));
        assert!(!version.is_repeated_by(&BucketPolicy { sloppy: None, ..all }, &spec));
    }

    #[test]
    fn settings_do_not_outlive_their_bucket() {
        let member = Member {
            node: NodeId::from_bits(1),
            store: StoreId::from_bits(1),
            name: "n1".into(),
            region: "home".into(),
            zone: String::new(),
            weight: 1,
            peer_address: "n1:1".into(),
            client_address: "n1:2".into(),
        };
        let b = bucket("b");
        let first =
            planner::initial_layout("test", Grid::new(1).unwrap(), 5, BucketSettings::default(), vec![member]).unwrap();
        let wanted = BucketSettings::default();
        let made = set(&first, &b, &wanted).unwrap().unwrap();
        let id = made.settings(&b).id;
        let values = BucketPolicy { max_siblings: Some(3), ..BucketPolicy::default() };
        let mut table = SettingsTable::default();
        let version =
            |id, stamp| GossipedSettings::new(id, Stamp(stamp), NodeId::from_bits(1), &values, &BucketSpec::default());
        assert!(table.merge(&b, &version(id, 9)));
        assert_eq!(**table.policy(&b, id).unwrap(), values);
        assert_eq!(table.policy(&b, 0), None, "another bucket ID has no overrides");
        assert_eq!(table.prune(&first), [], "the bucket was created by a later layout");
        assert_eq!(table.prune(&made), []);
        let gone = delete(&made, &b).unwrap();
        let recreated = set(&gone, &b, &wanted).unwrap().unwrap();
        assert_eq!(table.policy(&b, recreated.settings(&b).id), None);
        let earlier = table.get(&b).unwrap().clone();
        assert!(table.merge(&b, &version(recreated.settings(&b).id, 1)));
        assert!(!table.merge(&b, &earlier), "a deleted bucket's settings lose even with a newer timestamp");
        table = table_of(&[("b", earlier)]);
        assert_eq!(table.prune(&gone), [b]);
        assert_eq!(table, SettingsTable::default());
    }
}
