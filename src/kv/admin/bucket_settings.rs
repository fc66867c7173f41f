//! Gossiped bucket settings: consistency levels, limits and `blind_writes`. Quorums overlap without them, so they are
//! merged by last-writer-wins and need no consensus.
//!
//! Versions are ordered by bucket ID (a re-created bucket has a higher one), timestamp, author and encoded bytes. The
//! order is total, so the result does not depend on delivery order. The author's encoding is kept as is, so fields from
//! a newer release are forwarded and hashed unchanged. Only the guard rails merge setting by setting.
//!
//! The table holds at most as many buckets as a layout can, with [`VALUES_MAX`] bytes each. Anything more is ignored.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

use super::BucketSpec;
use super::GuardRails;
use super::cache_settings::CacheSettings;
use super::guard_rails::GossipedGuardRails;
use crate::kv::millis;
use crate::protocol::causality::BlindWrites;
use crate::protocol::quorum::Level;
use crate::protocol::ring::Layout;
use crate::protocol::ring::buckets::BUCKETS_MAX;
use crate::protocol::types::{Bucket, NodeId, Stamp};

/// Maximum encoded size of one bucket's settings, in bytes.
pub(crate) const VALUES_MAX: usize = 1024;

/// A bucket's overrides of the cluster defaults. `None` means the default applies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BucketValues {
    /// Default read consistency level.
    pub r: Option<Level>,
    /// Default write consistency level.
    pub w: Option<Level>,
    /// Policy for writes without a context.
    pub blind_writes: Option<BlindWrites>,
    /// Default time to live.
    pub ttl: Option<Duration>,
    /// Maximum value size in bytes.
    pub max_value: Option<u64>,
    /// Maximum number of siblings, enforced on client writes only.
    pub max_siblings: Option<u32>,
    /// Maximum object size in bytes, enforced on client writes only.
    pub max_object: Option<u64>,
    /// Whether requests use a sloppy quorum by default.
    pub sloppy: Option<bool>,
}

/// Protobuf encoding of [`BucketValues`]. Never reuse a tag number. Tags 16 to 31 belong to [`CacheSettings`], and the
/// later ones to [`GuardRails`].
#[derive(Clone, PartialEq, Eq, Message)]
struct Encoded {
    #[prost(string, optional, tag = "1")]
    r: Option<String>,
    #[prost(string, optional, tag = "2")]
    w: Option<String>,
    #[prost(string, optional, tag = "3")]
    blind_writes: Option<String>,
    #[prost(uint64, optional, tag = "4")]
    max_value: Option<u64>,
    #[prost(uint32, optional, tag = "5")]
    max_siblings: Option<u32>,
    #[prost(uint64, optional, tag = "6")]
    max_object: Option<u64>,
    /// In milliseconds.
    #[prost(uint64, optional, tag = "7")]
    ttl: Option<u64>,
    #[prost(bool, optional, tag = "8")]
    sloppy: Option<bool>,
}

/// Names of the policies for writes without a context.
pub(crate) const BLIND_WRITES: [(&str, BlindWrites); 3] =
    [("sibling", BlindWrites::Sibling), ("reject", BlindWrites::Reject), ("overwrite", BlindWrites::Overwrite)];

/// Returns the name of a blind-write policy.
#[must_use]
pub(crate) fn blind_writes_name(blind: BlindWrites) -> &'static str {
    BLIND_WRITES.into_iter().find(|(_, candidate)| *candidate == blind).map_or("sibling", |(word, _)| word)
}

/// Parses the name of a blind-write policy.
#[must_use]
pub(crate) fn parse_blind_writes(text: &str) -> Option<BlindWrites> {
    BLIND_WRITES.into_iter().find(|(word, _)| *word == text).map(|(_, blind)| blind)
}

impl BucketValues {
    /// Returns the default levels (`r`, `w`) that need more than `replicas` replicas. Requests relying on them would be
    /// rejected.
    #[must_use]
    pub(crate) fn unsatisfiable_levels(&self, replicas: usize) -> Vec<(&'static str, Level)> {
        let own = [("r", self.r), ("w", self.w)].into_iter().filter_map(|(name, level)| Some((name, level?)));
        own.filter(|(_, level)| level.number().is_some_and(|count| count > replicas)).collect()
    }

    fn encode(&self) -> Bytes {
        let encoded = Encoded {
            r: self.r.map(|level| level.to_string()),
            w: self.w.map(|level| level.to_string()),
            blind_writes: self.blind_writes.map(|blind| blind_writes_name(blind).to_owned()),
            max_value: self.max_value,
            max_siblings: self.max_siblings,
            max_object: self.max_object,
            ttl: self.ttl.map(millis),
            sloppy: self.sloppy,
        };
        encoded.encode_to_vec().into()
    }

    /// Decodes the settings, treating anything unrecognised as unset.
    fn decode(bytes: &Bytes) -> Self {
        let Ok(encoded) = Encoded::decode(bytes.clone()) else { return Self::default() };
        let level = |text: Option<String>| text?.parse().ok();
        Self {
            r: level(encoded.r).filter(|level| *level != Level::Any),
            w: level(encoded.w),
            blind_writes: encoded.blind_writes.as_deref().and_then(parse_blind_writes),
            max_value: encoded.max_value,
            max_siblings: encoded.max_siblings,
            max_object: encoded.max_object,
            ttl: encoded.ttl.map(Duration::from_millis),
            sloppy: encoded.sloppy,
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
    /// Creates a version written by `author` at `stamp`.
    #[must_use]
    pub(crate) fn new(id: u64, stamp: Stamp, author: NodeId, values: &BucketValues) -> Self {
        Self { id, stamp, author, encoded: values.encode() }
    }

    /// Adds the settings of a cache bucket.
    pub(crate) fn with_cache(self, cache: Option<&CacheSettings>) -> Self {
        let appended = cache.map(Message::encode_to_vec).unwrap_or_default();
        Self { encoded: [&self.encoded[..], &appended].concat().into(), ..self }
    }

    /// Adds the guard rails that a request names. They must come last.
    pub(crate) fn with_guard_rails(self, spec: Option<&BucketSpec>) -> Self {
        let named = spec.map(|spec| GossipedGuardRails::of_request(spec, self.stamp)).unwrap_or_default();
        self.append(named)
    }

    pub(crate) fn guard_rails(&self) -> GuardRails {
        self.split().1.values()
    }

    fn append(self, guard_rails: GossipedGuardRails) -> Self {
        Self { encoded: [&self.encoded[..], &guard_rails.encode_to_vec()].concat().into(), ..self }
    }

    /// Separates the guard rails from the other settings.
    fn split(&self) -> (Self, GossipedGuardRails) {
        let guard_rails = GossipedGuardRails::decode(self.encoded.clone()).unwrap_or_default();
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

    /// Decodes the settings of a cache bucket, if there are any.
    pub(crate) fn cache(&self) -> Option<CacheSettings> {
        CacheSettings::decode(self.encoded.clone()).ok().filter(|cache| *cache != CacheSettings::default())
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

    /// Decodes the setting values.
    #[must_use]
    pub(crate) fn values(&self) -> BucketValues {
        BucketValues::decode(&self.encoded)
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
pub(crate) struct SettingsTable(BTreeMap<Bucket, (GossipedSettings, BucketValues)>);

impl SettingsTable {
    /// Returns the entry for a bucket name, regardless of bucket ID.
    #[must_use]
    pub(crate) fn get(&self, bucket: &Bucket) -> Option<&GossipedSettings> {
        self.0.get(bucket).map(|(settings, _)| settings)
    }

    /// Returns the overrides of the bucket with this name and ID.
    #[must_use]
    pub(crate) fn values(&self, bucket: &Bucket, id: u64) -> BucketValues {
        let known = self.0.get(bucket).filter(|(settings, _)| settings.id == id);
        known.map_or_else(BucketValues::default, |(_, values)| *values)
    }

    /// Returns whether the table is empty, in which case callers can skip lookups.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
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
            let values = joined.values();
            self.0.insert(bucket.clone(), (joined, values));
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
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::ring::buckets::{BucketLayoutSpec, delete, set};
    use crate::protocol::ring::{BucketSettings, Grid, Member, Mode, Role, planner};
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
            let values = BucketValues {
                w: w.map(Level::Count),
                blind_writes: blind.map(|index| BLIND_WRITES[index].1),
                max_value,
                ..BucketValues::default()
            };
            GossipedSettings::new(id, Stamp(stamp), NodeId::from_bits(author), &values).with_guard_rails(Some(&spec))
        })
    }

    #[test]
    fn later_request_that_omits_a_guard_rail_keeps_it() {
        let version = |stamp, spec: &str| {
            let spec: BucketSpec = serde_json::from_str(spec).unwrap();
            let values = BucketValues { max_value: Some(stamp), ..BucketValues::default() };
            ("a", GossipedSettings::new(1, Stamp(stamp), NodeId::from_bits(1), &values).with_guard_rails(Some(&spec)))
        };
        let table = table_of(&[
            version(3, r#"{"max_rate":0}"#),
            version(1, r#"{"max_rate":5,"protected":true}"#),
            version(2, r#"{"max_bytes":7}"#),
        ]);
        let expected = GuardRails { max_rate: None, max_bytes: Some(7), protected: true };
        assert_eq!(table.get(&bucket("a")).unwrap().guard_rails(), expected);
        assert_eq!(table.values(&bucket("a"), 1).max_value, Some(3));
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
            prop_assert_eq!(decoded.values(), settings.values());
            prop_assert_eq!(decoded, settings);
            let garbage = Bytes::from(garbage);
            if let Some(read) = GossipedSettings::decode(&garbage) {
                prop_assert_eq!(read.encode(), garbage);
                prop_assert_eq!(read.values(), BucketValues::decode(&read.encoded));
            }
        }
    }

    #[test]
    fn unknown_fields_are_preserved_and_treated_as_unset() {
        let newer = Encoded {
            r: Some("most".into()),
            w: Some("every".into()),
            blind_writes: Some("queue".into()),
            max_siblings: Some(3),
            ..Encoded::default()
        };
        let mut bytes = newer.encode_to_vec();
        bytes.extend([0x52, 0x01, 0x07]); // a field with the unassigned tag 10
        let newer = GossipedSettings { id: 1, stamp: Stamp(1), author: NodeId::from_bits(1), encoded: bytes.into() };
        let read = GossipedSettings::decode(&newer.encode()).unwrap();
        assert_eq!(read, newer);
        assert_eq!(read.values(), BucketValues { max_siblings: Some(3), ..BucketValues::default() });
        let long = GossipedSettings { encoded: vec![0; VALUES_MAX + 1].into(), ..newer };
        assert_eq!(GossipedSettings::decode(&long.encode()), None);
    }

    #[test]
    fn every_setting_round_trips() {
        let all = BucketValues {
            r: Some(Level::One),
            w: Some(Level::Count(2)),
            blind_writes: Some(BlindWrites::Reject),
            ttl: Some(Duration::from_secs(60)),
            max_value: Some(1),
            max_siblings: Some(2),
            max_object: Some(3),
            sloppy: Some(true),
        };
        assert_eq!(GossipedSettings::new(1, Stamp(1), NodeId::from_bits(1), &all).values(), all);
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
        let wanted = BucketLayoutSpec { n: 3, n_in_region: Vec::new(), mode: Mode::Siblings, role: Role::Store };
        let made = set(&first, &b, &wanted).unwrap().unwrap();
        let id = made.settings(&b).id;
        let values = BucketValues { max_siblings: Some(3), ..BucketValues::default() };
        let mut table = SettingsTable::default();
        let author = NodeId::from_bits(1);
        assert!(table.merge(&b, &GossipedSettings::new(id, Stamp(9), author, &values)));
        assert_eq!(table.values(&b, id), values);
        assert_eq!(table.values(&b, 0), BucketValues::default(), "another bucket ID has no overrides");
        assert_eq!(table.prune(&first), [], "the bucket was created by a later layout");
        assert_eq!(table.prune(&made), []);
        let gone = delete(&made, &b).unwrap();
        let recreated = set(&gone, &b, &wanted).unwrap().unwrap();
        assert_eq!(table.values(&b, recreated.settings(&b).id), BucketValues::default());
        let earlier = table.get(&b).unwrap().clone();
        assert!(table.merge(&b, &GossipedSettings::new(recreated.settings(&b).id, Stamp(1), author, &values)));
        assert!(!table.merge(&b, &earlier), "a deleted bucket's settings lose even with a newer timestamp");
        table = table_of(&[("b", earlier)]);
        assert_eq!(table.prune(&gone), [b]);
        assert!(table.is_empty());
    }
}
