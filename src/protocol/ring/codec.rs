//! The canonical encoding of a layout, which is hashed, stored and sent.
//!
//! Integers are fixed-width big endian, strings have a length byte, and lists have a count and an order that
//! `Layout::new` checks. 1,000 members on 1,024 partitions take about 100 KiB.
//!
//! The first byte is the number of the *layout encoding*. Encodings 1 to 5 belong to the format versions of the same
//! numbers (`docs/upgrade.md`). Format version 6 still uses encoding 5; encodings 6 and 7 belong to fleets.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use super::changes::fleet::scope::Partitions;
use super::changes::fleet::{FleetState, LossMark, LossScope};
use super::layout::{MEMBERS_MAX, TEXT_MAX};
use super::trailer::Trailer;
use super::{
    BucketSettings, Grid, Index, LayoutError, LayoutHash, LayoutSpec, Member, MemberIndex, Mode, RegionOwners, Release,
    Role,
};
use crate::protocol::index::{IndexId, IndexScope, IndexSpec, IndexVersion, MAX_PER_CLUSTER, OrderBy, check_name};
use crate::protocol::types::{Bucket, ClusterId, NodeId, StoreId, Wall};

const PLAIN_ENCODING: u8 = 1;
/// The same fields, for a layout with a bucket kind or change feed that older releases lack. They refuse it, instead
/// of accepting ordinary or unlogged writes to that bucket.
const ENCODING_WITH_KINDS: u8 = 2;
/// The same fields, for a layout with a bucket that may hold locks, which older releases would ignore.
const ENCODING_WITH_TRANSACTIONS: u8 = 3;
/// The same fields, for a layout with a bucket that has only listed regions, or left a region while it was empty.
const ENCODING_WITH_EXCLUSIONS: u8 = 4;
/// The same fields, followed by a [`Trailer`]: major and minor release | count, store IDs of the non-voters. If there
/// are indexes, they end the layout: count, then bucket | name | ID | scope | count (u8), fields. An index of
/// version 2 adds 2 to its scope, and needs release 0.7. A release from 0.9 on is followed by the time of a restore, or 0.
/// Buckets with `order_by` need release 0.9, and follow the indexes, whose count may then be 0: count, then bucket | pointer.
const ENCODING_WITH_TRAILER: u8 = 5;
/// As encoding 5, followed by a [`FleetState`]: founding time | branch | losses | mark. It never reaches a disk.
const ENCODING_OF_FLEET: u8 = 6;
/// As encoding 6, with a [`LossScope`] after the mark: count of losses | bitmap of partitions | count, then bucket | bitmap.
const ENCODING_WITH_LOSS_SCOPE: u8 = 7;

fn encoding_of(buckets: &BTreeMap<Bucket, BucketSettings>) -> u8 {
    if buckets.values().any(BucketSettings::needs_format_4) {
        return ENCODING_WITH_EXCLUSIONS;
    }
    if buckets.values().any(BucketSettings::has_transactions) {
        return ENCODING_WITH_TRANSACTIONS;
    }
    if buckets.values().any(BucketSettings::needs_format_2) { ENCODING_WITH_KINDS } else { PLAIN_ENCODING }
}

/// Encodes a layout. An invalid `spec` may produce undecodable bytes.
pub(super) fn encode(spec: &LayoutSpec, trailer: Option<&Trailer>) -> Bytes {
    let owners: usize = spec.regions.iter().map(|table| table.owners.len()).sum();
    let mut out = BytesMut::with_capacity(128 + 128 * spec.members.len() + 2 * owners + 64 * spec.buckets.len());
    out.put_u8(match trailer {
        Some(Trailer { loss_scope: Some(_), .. }) => ENCODING_WITH_LOSS_SCOPE,
        Some(Trailer { fleet: Some(_), .. }) => ENCODING_OF_FLEET,
        Some(_) => ENCODING_WITH_TRAILER,
        None => encoding_of(&spec.buckets),
    });

    out.put_u64(spec.version);
    out.put_slice(&spec.parent.0);
    out.put_u8(u8::from(spec.cluster.is_some()));
    spec.cluster.iter().for_each(|cluster| out.put_slice(cluster.as_bytes()));
    put_text(&mut out, &spec.cluster_name);
    out.put_u32(spec.q);
    out.put_u8(spec.replicas_max);

    put_count(&mut out, spec.members.len());
    for member in &spec.members {
        out.put_slice(member.node.as_bytes());
        out.put_slice(member.store.as_bytes());
        out.put_u32(member.weight);
        for text in [&member.name, &member.region, &member.zone, &member.peer_address, &member.client_address] {
            put_text(&mut out, text);
        }
    }

    put_count(&mut out, spec.regions.len());
    for table in &spec.regions {
        put_text(&mut out, &table.region);
        out.put_u8(table.width);
        table.owners.iter().for_each(|owner| out.put_u16(owner.0));
    }

    put_settings(&mut out, &spec.default_bucket);
    put_count(&mut out, spec.buckets.len());
    for (bucket, settings) in &spec.buckets {
        put_text(&mut out, bucket.as_str());
        put_settings(&mut out, settings);
    }

    if let Some(trailer) = trailer {
        put_trailer(&mut out, trailer);
        put_indexes_and_orders(&mut out, &trailer.indexes, &spec.buckets);
    }
    out.freeze()
}

fn put_trailer(out: &mut BytesMut, trailer: &Trailer) {
    let Trailer { lowest_release: Release(major, minor), non_voters, fleet, loss_scope, indexes: _, restored_at } =
        trailer;
    out.put_u16(*major);
    out.put_u16(*minor);
    if trailer.lowest_release >= Release::RESTORE_TIMES {
        out.put_u64(restored_at.unwrap_or_default().0);
    }
    put_count(out, non_voters.len());
    non_voters.iter().for_each(|store| out.put_slice(store.as_bytes()));

    if let Some(FleetState { founded_at, branch, losses, mark }) = fleet {
        out.put_u64(founded_at.0);
        out.put_u64(*branch);
        out.put_u32(*losses);
        out.put_u8(mark.code());
    }

    if let Some(LossScope { since, default, buckets }) = loss_scope {
        out.put_u32(*since);
        out.put_slice(&default.0);
        put_count(out, buckets.len());
        for (bucket, partitions) in buckets {
            put_text(out, bucket.as_str());
            out.put_slice(&partitions.0);
        }
    }
}

fn put_indexes_and_orders(out: &mut BytesMut, indexes: &[Index], buckets: &BTreeMap<Bucket, BucketSettings>) {
    let orders: Vec<_> =
        buckets.iter().filter_map(|(bucket, settings)| Some((bucket, settings.order_by.as_ref()?))).collect();
    if !indexes.is_empty() || !orders.is_empty() {
        put_count(out, indexes.len());
        indexes.iter().for_each(|index| put_index(out, index));
    }

    if !orders.is_empty() {
        put_count(out, orders.len());
        for (bucket, order_by) in orders {
            put_text(out, bucket.as_str());
            put_text(out, order_by.as_str());
        }
    }
}

/// Hashes the owner lists by store, so that the other members do not matter. The result is never stored or sent.
pub(super) fn digest_owners(spec: &LayoutSpec) -> [u8; 32] {
    let mut out = BytesMut::new();
    for table in &spec.regions {
        put_text(&mut out, &table.region);
        out.put_u8(table.width);
        table.owners.iter().for_each(|owner| out.put_slice(spec.members[owner.get()].store.as_bytes()));
    }
    blake3::hash(&out).into()
}

/// Hashes the default replica counts and those that differ from them. The result is never stored or sent.
pub(super) fn digest_replica_counts(spec: &LayoutSpec) -> [u8; 32] {
    let default = &spec.default_bucket;
    let mut out = BytesMut::new();
    put_replica_counts(&mut out, default);
    for (bucket, settings) in &spec.buckets {
        if settings.n != default.n || settings.n_in_region != default.n_in_region {
            put_text(&mut out, bucket.as_str());
            put_replica_counts(&mut out, settings);
        }
    }
    blake3::hash(&out).into()
}

pub(super) fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32(u32::try_from(count).unwrap_or(u32::MAX));
}

fn put_text(out: &mut BytesMut, text: &str) {
    debug_assert!(text.len() <= TEXT_MAX, "layout validation limits string lengths");
    out.put_u8(u8::try_from(text.len()).unwrap_or(u8::MAX));
    out.put_slice(text.as_bytes());
}

fn put_replica_counts(out: &mut BytesMut, settings: &BucketSettings) {
    out.put_u8(settings.n);
    out.put_u8(u8::try_from(settings.n_in_region.len()).unwrap_or(u8::MAX));
    for (region, n) in &settings.n_in_region {
        put_text(out, region);
        out.put_u8(*n);
    }
}

fn put_index(out: &mut BytesMut, Index { bucket, name, id, spec, version }: &Index) {
    put_text(out, bucket.as_str());
    put_text(out, name);
    out.put_u64(id.0);
    out.put_u8(match (version, spec.scope) {
        (IndexVersion::V1, IndexScope::Bucket) => 0,
        (IndexVersion::V1, IndexScope::Group) => 1,
        (IndexVersion::V2, IndexScope::Bucket) => 2,
        (IndexVersion::V2, IndexScope::Group) => 3,
    });
    out.put_u8(u8::try_from(spec.fields.len()).unwrap_or(u8::MAX));
    spec.fields.iter().for_each(|field| put_text(out, field));
}

fn put_settings(out: &mut BytesMut, settings: &BucketSettings) {
    out.put_u64(settings.id);
    out.put_u64(settings.generation);
    put_replica_counts(out, settings);
    out.put_u8(match settings.mode {
        Mode::Siblings => 0,
        Mode::Lww => 1,
    });
    out.put_u8(match settings.role {
        Role::Store => 0,
        Role::Cache => 1,
    });
}

/// Parses a layout, leaving validation to `Layout::new`. Allocation is proportional to the input size.
pub(super) fn decode(bytes: &[u8]) -> Result<(LayoutSpec, Option<Trailer>), LayoutError> {
    let mut from = Reader(bytes);
    let format = from.u8()?;
    if !(PLAIN_ENCODING..=ENCODING_WITH_LOSS_SCOPE).contains(&format) {
        return Err(LayoutError::Format(format));
    }

    let version = from.u64()?;
    let parent = LayoutHash(from.array()?);
    let cluster = match from.u8()? {
        0 => None,
        1 => Some(ClusterId::from_bits(from.u128()?)),
        _ => return Err(LayoutError::Unreadable("cluster id")),
    };
    let cluster_name = from.text("cluster name")?;
    let q = Grid::new(from.u32()?)?.q();
    let replicas_max = from.u8()?;

    let members = (0..from.count(MEMBERS_MAX, "members")?).map(|_| from.member()).collect::<Result<_, _>>()?;
    let mut regions = Vec::new();
    for _ in 0..from.count(MEMBERS_MAX, "regions")? {
        let region = from.text("region")?;
        let width = from.u8()?;
        let raw = from.take(2 * usize::from(width) * q as usize)?;
        let owners = raw.chunks(2).map(|pair| MemberIndex(u16::from(pair[0]) << 8 | u16::from(pair[1]))).collect();
        regions.push(RegionOwners { region, width, owners });
    }

    let default_bucket = from.settings()?;
    let mut buckets = BTreeMap::<Bucket, BucketSettings>::new();
    for _ in 0..from.u32()? {
        let bucket = Bucket::new(&from.text("bucket")?).map_err(|_| LayoutError::Unreadable("bucket"))?;
        if buckets.last_key_value().is_some_and(|(last, _)| *last >= bucket) {
            return Err(LayoutError::Unsound("buckets must be sorted and unique".into()));
        }
        let settings = from.settings()?;
        buckets.insert(bucket, settings);
    }

    let trailer = if format >= ENCODING_WITH_TRAILER { Some(from.trailer(format, q)?) } else { None };
    if trailer.is_none() && format != encoding_of(&buckets) || !buckets.values().all(BucketSettings::has_known_kind) {
        return Err(LayoutError::Unreadable("bucket's mode"));
    }
    if !from.0.is_empty() && trailer.as_ref().is_some_and(|it| it.lowest_release >= Release::ORDERED_BUCKETS) {
        from.orders(&mut buckets)?;
    }
    if !from.0.is_empty() {
        return Err(LayoutError::Trailing(from.0.len()));
    }

    let spec = LayoutSpec {
        version,
        parent,
        cluster,
        cluster_name,
        q,
        replicas_max,
        members,
        regions,
        default_bucket,
        buckets,
    };
    Ok((spec, trailer))
}

/// Cursor that decodes fields from the front of a byte slice.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, len: usize) -> Result<&'a [u8], LayoutError> {
        let (head, tail) = self.0.split_at_checked(len).ok_or(LayoutError::Short)?;
        self.0 = tail;
        Ok(head)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], LayoutError> {
        let (head, tail) = self.0.split_first_chunk().ok_or(LayoutError::Short)?;
        self.0 = tail;
        Ok(*head)
    }

    pub(super) fn u8(&mut self) -> Result<u8, LayoutError> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(super) fn u32(&mut self) -> Result<u32, LayoutError> {
        self.array().map(u32::from_be_bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64, LayoutError> {
        self.array().map(u64::from_be_bytes)
    }

    pub(super) fn u128(&mut self) -> Result<u128, LayoutError> {
        self.array().map(u128::from_be_bytes)
    }

    pub(super) fn count(&mut self, max: usize, what: &'static str) -> Result<u32, LayoutError> {
        let count = self.u32()?;
        if count as usize <= max { Ok(count) } else { Err(LayoutError::Unreadable(what)) }
    }

    fn text(&mut self, what: &'static str) -> Result<String, LayoutError> {
        let len = usize::from(self.u8()?);
        let raw = self.take(len)?.to_vec();
        String::from_utf8(raw).map_err(|_| LayoutError::Unreadable(what))
    }

    fn member(&mut self) -> Result<Member, LayoutError> {
        Ok(Member {
            node: NodeId::from_bits(self.u128()?),
            store: StoreId::from_bits(self.u128()?),
            weight: self.u32()?,
            name: self.text("member's name")?,
            region: self.text("member's region")?,
            zone: self.text("member's zone")?,
            peer_address: self.text("member's peer address")?,
            client_address: self.text("member's client address")?,
        })
    }

    fn trailer(&mut self, format: u8, q: u32) -> Result<Trailer, LayoutError> {
        let lowest_release = Release(u16::from_be_bytes(self.array()?), u16::from_be_bytes(self.array()?));
        if lowest_release > Release::current() {
            let detail = format!("the cluster needs release {lowest_release} or later; upgrade this node");
            return Err(LayoutError::Unsound(detail));
        }

        let restored_at = if lowest_release >= Release::RESTORE_TIMES { self.u64()? } else { 0 };
        let restored_at = (restored_at > 0).then_some(Wall(restored_at));

        let mut non_voters = Vec::new();
        for _ in 0..self.count(MEMBERS_MAX, "non-voters")? {
            non_voters.push(StoreId::from_bits(self.u128()?));
        }
        if !non_voters.is_sorted_by(|one, other| one < other) {
            return Err(LayoutError::Unreadable("non-voters"));
        }

        let fleet = if format >= ENCODING_OF_FLEET { Some(self.fleet()?) } else { None };
        let loss_scope = if format == ENCODING_WITH_LOSS_SCOPE { Some(self.loss_scope(q)?) } else { None };
        let indexes = if self.0.is_empty() { Vec::new() } else { self.indexes()? };

        let trailer = Trailer {
            lowest_release,
            non_voters: non_voters.into_iter().collect(),
            fleet,
            loss_scope,
            indexes,
            restored_at,
        };
        let is_canonical = trailer.needed_release() <= Some(lowest_release);
        if is_canonical { Ok(trailer) } else { Err(LayoutError::Unreadable("lowest release")) }
    }

    fn indexes(&mut self) -> Result<Vec<Index>, LayoutError> {
        let count = self.count(MAX_PER_CLUSTER, "indexes")?;
        let indexes = (0..count).map(|_| self.index()).collect::<Result<Vec<_>, _>>()?;
        let precedes_orders = !self.0.is_empty();
        let is_canonical =
            (count > 0 || precedes_orders) && indexes.is_sorted_by(|one, other| one.sort_key() < other.sort_key());
        if is_canonical { Ok(indexes) } else { Err(LayoutError::Unreadable("indexes")) }
    }

    fn index(&mut self) -> Result<Index, LayoutError> {
        let bucket =
            Bucket::new(&self.text("index's bucket")?).map_err(|_| LayoutError::Unreadable("index's bucket"))?;
        let name = self.text("index's name")?;
        let id = IndexId(self.u64()?);

        let (version, scope) = match self.u8()? {
            0 => (IndexVersion::V1, IndexScope::Bucket),
            1 => (IndexVersion::V1, IndexScope::Group),
            2 => (IndexVersion::V2, IndexScope::Bucket),
            3 => (IndexVersion::V2, IndexScope::Group),
            _ => return Err(LayoutError::Unreadable("index's scope")),
        };

        let fields = (0..self.u8()?).map(|_| self.text("index's field")).collect::<Result<_, _>>()?;
        let spec = IndexSpec { fields, scope };
        check_name(&name).and_then(|()| spec.check()).map_err(|error| LayoutError::Unsound(error.to_string()))?;
        Ok(Index { bucket, name, id, spec, version })
    }

    /// Adds the `order_by` of at least one bucket to its settings.
    fn orders(&mut self, buckets: &mut BTreeMap<Bucket, BucketSettings>) -> Result<(), LayoutError> {
        let invalid = || LayoutError::Unreadable("order_by");
        let count = self.u32()?;
        // One pass over the buckets finds only names that are in order.
        let mut rest = buckets.iter_mut();
        for _ in 0..count {
            let name = self.text("order_by")?;
            let (_, settings) = rest.find(|(bucket, _)| bucket.as_str() == name).ok_or_else(invalid)?;
            settings.order_by = Some(OrderBy::parse(&self.text("order_by")?).map_err(|_| invalid())?);
        }
        if count > 0 { Ok(()) } else { Err(invalid()) }
    }

    fn fleet(&mut self) -> Result<FleetState, LayoutError> {
        Ok(FleetState {
            founded_at: Wall(self.u64()?),
            branch: self.u64()?,
            losses: self.u32()?,
            mark: LossMark::from_code(self.u8()?.into()).ok_or(LayoutError::Unreadable("loss mark"))?,
        })
    }

    fn loss_scope(&mut self, q: u32) -> Result<LossScope, LayoutError> {
        let bitmap_len = q.div_ceil(8) as usize;
        let since = self.u32()?;
        let default = Partitions(self.take(bitmap_len)?.to_vec());

        let mut buckets = BTreeMap::new();
        for _ in 0..self.u32()? {
            let bucket = Bucket::new(&self.text("closed bucket")?).ok();
            let in_order = bucket.filter(|bucket| buckets.last_key_value().is_none_or(|(last, _)| last < bucket));
            buckets.insert(
                in_order.ok_or(LayoutError::Unreadable("closed bucket"))?,
                Partitions(self.take(bitmap_len)?.to_vec()),
            );
        }
        Ok(LossScope { since, default, buckets })
    }

    fn settings(&mut self) -> Result<BucketSettings, LayoutError> {
        let id = self.u64()?;
        let generation = self.u64()?;
        let n = self.u8()?;
        let mut n_in_region = Vec::new();
        for _ in 0..self.u8()? {
            n_in_region.push((self.text("bucket's region")?, self.u8()?));
        }

        let mode = match self.u8()? {
            0 => Mode::Siblings,
            1 => Mode::Lww,
            _ => return Err(LayoutError::Unreadable("bucket's mode")),
        };
        let role = match self.u8()? {
            0 => Role::Store,
            1 => Role::Cache,
            _ => return Err(LayoutError::Unreadable("bucket's role")),
        };
        Ok(BucketSettings { id, generation, n, n_in_region, mode, role, order_by: None })
    }
}
