//! A layout: one version of partition ownership and of the bucket settings that need consensus.
//!
//! Layouts are immutable and always valid, because [`Layout::new`] checks the whole [`LayoutSpec`]. The encoding is
//! canonical, so the hash identifies the content. Owners are stored as member indexes, making a lookup a slice
//! operation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::movers::KnownMovers;
use super::trailer::Trailer;
use super::{BucketKind, Grid, InvalidGrid, Release, codec};
use crate::protocol::index::OrderBy;
use crate::protocol::types::{Bucket, ClusterId, NodeId, PartitionId, StoreId, Token};

/// Default for `replicas_max`, the maximum length of an owner list.
pub const DEFAULT_REPLICAS_MAX: u8 = 5;
/// Upper limit of `replicas_max`.
pub(crate) const REPLICAS_LIMIT: usize = 16;
/// Default replication factor.
pub(crate) const DEFAULT_N: u8 = 3;
/// The longest name, label or address in a layout, in bytes.
pub(super) const TEXT_MAX: usize = 255;
/// Maximum number of members in a layout.
pub(super) const MEMBERS_MAX: usize = 10_000;

/// A member of a layout: a node with one particular store.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// Identity of the data directory. The same node with another store is a different member.
    pub store: StoreId,
    /// Display name, unique in the layout.
    pub name: String,
    /// Region label; replicas are placed per region.
    pub region: String,
    /// Zone label. A partition's replicas go to different zones if there are enough.
    pub zone: String,
    /// Relative share of the load. Weight 0 marks a leaving member: it owns nothing, but stays listed until this layout
    /// is complete, so that all nodes see the leave and wait for it.
    pub weight: u32,
    /// `host:port` for connections from other nodes, unique in the layout.
    pub peer_address: String,
    /// `host:port` for client connections.
    pub client_address: String,
}

/// Index into [`Layout::members`], valid only for that layout.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct MemberIndex(pub u16);

impl MemberIndex {
    /// Returns the index as `usize`.
    #[must_use]
    pub const fn get(self) -> usize {
        self.0 as usize
    }
}

/// Content hash of a layout: BLAKE3 of its encoding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LayoutHash(pub [u8; 32]);

impl fmt::Display for LayoutHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for LayoutHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LayoutHash({self})")
    }
}

/// How a bucket resolves concurrent writes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Mode {
    /// Concurrent values are all kept and returned as siblings.
    #[default]
    Siblings,
    /// Last write wins, by hybrid logical timestamp.
    Lww,
}

/// Whether a bucket is a primary store or a cache.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Role {
    /// The bucket is the primary copy of its data.
    #[default]
    Store,
    /// The bucket caches data stored elsewhere, so entries may be dropped.
    Cache,
}

/// The bucket settings that affect safety and are stored in the layout. All others are gossiped.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct BucketSettings {
    /// Permanent id, which differs for a recreated bucket of the same name. 0 is the cluster default.
    pub id: u64,
    /// Part of every stored key; raised by purge and delete.
    pub generation: u64,
    /// Replicas in every region that `n_in_region` does not name. It is 0 for a bucket with `only_listed_regions`.
    pub n: u8,
    /// Replicas by region: sorted, unique; 0 keeps the bucket out of a region.
    pub n_in_region: Vec<(String, u8)>,
    /// How concurrent writes are resolved.
    pub mode: Mode,
    /// Whether the bucket is a primary store or a cache.
    pub role: Role,
    /// The field whose highest value wins, in a store with [`Mode::Lww`].
    pub order_by: Option<OrderBy>,
}

impl BucketSettings {
    /// Returns the requested replica count in `region`. The region may have fewer members ([`Layout::owners_in`]).
    #[must_use]
    pub(crate) fn n_in(&self, region: &str) -> u8 {
        self.n_in_region.iter().find(|(name, _)| name == region).map_or(self.n, |(_, n)| *n)
    }
}

impl Default for BucketSettings {
    fn default() -> Self {
        Self {
            id: 0,
            generation: 0,
            n: DEFAULT_N,
            n_in_region: Vec::new(),
            mode: Mode::default(),
            role: Role::default(),
            order_by: None,
        }
    }
}

/// The owners of every partition in one region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionOwners {
    /// The region's label.
    pub region: String,
    /// Owners per partition: at most `replicas_max`.
    pub width: u8,
    /// The partitions' owner lists, concatenated: `width` owners each, in preference order.
    pub owners: Vec<MemberIndex>,
}

/// The unvalidated content of a layout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LayoutSpec {
    /// The layout version, starting at 1.
    pub version: u64,
    /// Hash of the previous layout; zero in layout 1.
    pub parent: LayoutHash,
    /// The cluster id. `None` in layout 1, from whose hash the id is derived.
    pub cluster: Option<ClusterId>,
    /// The cluster's display name.
    pub cluster_name: String,
    /// Number of partitions.
    pub q: u32,
    /// Maximum length of an owner list.
    pub replicas_max: u8,
    /// The members, sorted by node id.
    pub members: Vec<Member>,
    /// One owner table for each region with a non-leaving member, sorted by label. A region whose join was aborted may
    /// have none.
    pub regions: Vec<RegionOwners>,
    /// Settings of unconfigured buckets.
    pub default_bucket: BucketSettings,
    /// Settings of individual buckets.
    pub buckets: BTreeMap<Bucket, BucketSettings>,
}

/// Error from decoding or validating a layout.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum LayoutError {
    /// The encoding is truncated.
    #[error("the encoded layout is truncated")]
    Short,
    /// The encoding has this many trailing bytes.
    #[error("the encoded layout has {0} trailing bytes")]
    Trailing(usize),
    /// The format byte is unknown.
    #[error("unknown layout format {0}; it was written by a newer release, so upgrade this node")]
    Format(u8),
    /// The named field has an invalid encoding.
    #[error("cannot decode the layout: invalid {0}")]
    Unreadable(&'static str),
    /// The number of partitions is invalid.
    #[error(transparent)]
    Grid(#[from] InvalidGrid),
    /// The layout violates the given rule.
    #[error("invalid layout: {0}")]
    Unsound(String),
}

/// A validated, immutable assignment of partitions to members. Cheap to clone.
#[derive(Clone)]
pub struct Layout {
    spec: Arc<LayoutSpec>,
    trailer: Option<Arc<Trailer>>,
    grid: Grid,
    hash: LayoutHash,
    by_store: Arc<[(StoreId, MemberIndex)]>,
    /// Digests by which the rules compare layouts cheaply: of the owner lists, and of the buckets' replica counts.
    pub(super) owners_digest: [u8; 32],
    pub(super) counts_digest: [u8; 32],
    pub(super) known_movers: KnownMovers,
}

impl PartialEq for Layout {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
    }
}

impl Eq for Layout {}

impl std::hash::Hash for Layout {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.hash.hash(state);
    }
}

impl fmt::Debug for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Layout({} of {}, {} members, {})", self.version(), self.cluster(), self.members().len(), self.hash)
    }
}

impl Layout {
    /// Validates `spec` and computes its hash.
    pub fn new(spec: LayoutSpec) -> Result<Self, LayoutError> {
        Self::with_trailer(spec, None)
    }

    pub(super) fn with_trailer(spec: LayoutSpec, mut trailer: Option<Trailer>) -> Result<Self, LayoutError> {
        if let Some(trailer) = &mut trailer
            && let Some(needed) = trailer.needed_release()
        {
            trailer.lowest_release = trailer.lowest_release.max(needed);
        }
        if spec.buckets.values().any(|settings| settings.order_by.is_some()) {
            let trailer = trailer.get_or_insert_with(Trailer::new);
            trailer.lowest_release = trailer.lowest_release.max(Release::ORDERED_BUCKETS);
        }

        let grid = Grid::new(spec.q)?;
        validate_spec(&spec, trailer.as_ref().map_or(&BTreeSet::new(), |trailer| &trailer.non_voters))?;

        let hash = LayoutHash(*blake3::hash(&codec::encode(&spec, trailer.as_ref())).as_bytes());
        let mut by_store: Vec<_> =
            spec.members.iter().zip(0..).map(|(member, index)| (member.store, MemberIndex(index))).collect();
        by_store.sort_unstable();
        let owners_digest = codec::digest_owners(&spec);
        let counts_digest = codec::digest_replica_counts(&spec);
        let trailer = trailer.map(Arc::new);
        Ok(Self {
            spec: Arc::new(spec),
            trailer,
            grid,
            hash,
            by_store: by_store.into(),
            owners_digest,
            counts_digest,
            known_movers: KnownMovers::default(),
        })
    }

    pub(super) fn with_new_trailer(&self, trailer: Trailer) -> Result<Self, LayoutError> {
        Self::with_trailer(self.spec().clone(), Some(trailer))
    }

    /// Decodes and validates a layout. Accepts only what [`Layout::encode`] can produce.
    pub fn decode(bytes: &[u8]) -> Result<Self, LayoutError> {
        let (spec, trailer) = codec::decode(bytes)?;
        Self::with_trailer(spec, trailer)
    }

    /// Returns the canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        codec::encode(&self.spec, self.trailer())
    }

    pub(super) fn trailer(&self) -> Option<&Trailer> {
        self.trailer.as_deref()
    }

    /// Returns the hash of the encoding.
    #[must_use]
    pub const fn hash(&self) -> LayoutHash {
        self.hash
    }

    /// Returns the layout's content.
    #[must_use]
    pub fn spec(&self) -> &LayoutSpec {
        &self.spec
    }

    /// Returns this layout's content as the next version.
    pub(super) fn next_spec(&self) -> LayoutSpec {
        LayoutSpec {
            version: self.version() + 1,
            parent: self.hash(),
            cluster: Some(self.cluster()),
            ..self.spec().clone()
        }
    }

    /// Returns the layout version, starting at 1.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.spec.version
    }

    /// Returns the cluster id: the first 16 bytes of layout 1's hash.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.spec.cluster.unwrap_or_else(|| {
            let (head, _) = self.hash.0.split_at(16);
            ClusterId::from_bits(head.iter().fold(0, |bits, byte| bits << 8 | u128::from(*byte)))
        })
    }

    /// Returns the division of the ring into partitions.
    #[must_use]
    pub const fn grid(&self) -> Grid {
        self.grid
    }

    /// Returns the members, sorted by node id.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.spec.members
    }

    /// Returns the member at `index`.
    ///
    /// # Panics
    /// If the index is out of range, as one from another layout may be.
    #[must_use]
    pub fn member(&self, index: MemberIndex) -> &Member {
        &self.spec.members[index.get()]
    }

    /// Finds the member with this store id.
    #[must_use]
    pub fn member_by_store(&self, store: StoreId) -> Option<MemberIndex> {
        self.by_store.binary_search_by_key(&store, |entry| entry.0).ok().map(|index| self.by_store[index].1)
    }

    pub(crate) fn member_with(&self, store: StoreId) -> Option<&Member> {
        self.member_by_store(store).map(|index| self.member(index))
    }

    pub(crate) fn has_store(&self, store: StoreId) -> bool {
        self.member_by_store(store).is_some()
    }

    /// Iterates over the members' stores, in the order of [`Layout::members`].
    pub(crate) fn stores(&self) -> impl Iterator<Item = StoreId> + Clone {
        self.members().iter().map(|member| member.store)
    }

    /// Finds the member with this node id, regardless of its store.
    #[must_use]
    pub(crate) fn member_by_node(&self, node: NodeId) -> Option<MemberIndex> {
        let at = self.spec.members.binary_search_by_key(&node, |member| member.node).ok()?;
        u16::try_from(at).ok().map(MemberIndex)
    }

    /// Returns whether a member has both this node id and this store id.
    #[must_use]
    pub fn has_member(&self, node: NodeId, store: StoreId) -> bool {
        self.member_with(store).is_some_and(|member| member.node == node)
    }

    /// Iterates over the leaving members, which own nothing and are removed once this layout is complete.
    pub fn leaving(&self) -> impl Iterator<Item = &Member> {
        self.spec.members.iter().filter(|member| member.weight == 0)
    }

    /// Returns a token's partition.
    #[must_use]
    pub const fn partition(&self, token: Token) -> PartitionId {
        self.grid.partition(token)
    }

    /// Returns the settings of `bucket`, or the defaults if it has no entry.
    #[must_use]
    pub fn settings(&self, bucket: &Bucket) -> &BucketSettings {
        let buckets = &self.spec.buckets;
        buckets.get(bucket).or_else(|| buckets.get(&bucket.parent()?)).unwrap_or(&self.spec.default_bucket)
    }

    /// Iterates over the region labels in sorted order.
    pub fn regions(&self) -> impl ExactSizeIterator<Item = &str> {
        self.spec.regions.iter().map(|region| region.region.as_str())
    }

    /// Returns up to `n` owners of `partition` in `region`, in preference order. The length is the effective N, and
    /// zero for a region without members.
    ///
    /// # Panics
    /// If the grid has no such partition.
    #[must_use]
    pub fn owners_in(&self, region: &str, partition: PartitionId, n: u8) -> &[MemberIndex] {
        self.spec
            .regions
            .iter()
            .find(|table| table.region == region)
            .map_or(&[], |table| table.first_owners(partition, n))
    }

    /// Iterates over the regions that store a bucket, with the partition's owners there in preference order. Each
    /// slice's length is that region's effective N.
    ///
    /// # Panics
    /// If the grid has no such partition.
    pub fn owners<'a>(
        &'a self,
        partition: PartitionId,
        settings: &'a BucketSettings,
    ) -> impl Iterator<Item = (&'a str, &'a [MemberIndex])> + 'a {
        self.spec.regions.iter().filter_map(move |table| {
            let owners = table.first_owners(partition, settings.n_in(&table.region));
            (!owners.is_empty()).then_some((table.region.as_str(), owners))
        })
    }

    /// Returns whether `member` is a replica of `partition` for a bucket with these settings.
    #[must_use]
    pub(crate) fn owns(&self, member: MemberIndex, partition: PartitionId, settings: &BucketSettings) -> bool {
        self.owners(partition, settings).any(|(_, owners)| owners.contains(&member))
    }

    /// Iterates over a bucket's owners of `partition` in all regions.
    pub(crate) fn owner_stores(&self, bucket: &Bucket, partition: PartitionId) -> impl Iterator<Item = StoreId> {
        let owners = self.owners(partition, self.settings(bucket)).flat_map(|(_, owners)| owners);
        owners.map(|index| self.member(*index).store)
    }

    /// Returns whether a bucket's `partition` has the same owners, in the same order, in `other`.
    pub(crate) fn has_same_owners(&self, other: &Self, bucket: &Bucket, partition: PartitionId) -> bool {
        self.owner_stores(bucket, partition).eq(other.owner_stores(bucket, partition))
    }

    /// Returns whether some owner list contains `store`.
    pub(crate) fn is_owner(&self, store: StoreId) -> bool {
        let is_listed = |index| self.spec.regions.iter().any(|table| table.owners.contains(&index));
        self.member_by_store(store).is_some_and(is_listed)
    }

    /// Returns the partitions whose owner list contains `store` at any position, in order.
    #[must_use]
    pub fn partitions_of(&self, store: StoreId) -> Vec<PartitionId> {
        let Some(index) = self.member_by_store(store) else { return Vec::new() };
        let listed = |partition: &PartitionId| {
            self.spec.regions.iter().any(|table| table.first_owners(*partition, u8::MAX).contains(&index))
        };
        self.grid.partitions().filter(listed).collect()
    }
}

impl RegionOwners {
    /// Returns the first `n` owners of a partition.
    pub(super) fn first_owners(&self, partition: PartitionId, n: u8) -> &[MemberIndex] {
        let width = usize::from(self.width);
        let first = partition.0 as usize * width;
        &self.owners[first..first + width.min(usize::from(n))]
    }
}

/// Checks the layout invariants that the encoding does not enforce.
fn validate_spec(spec: &LayoutSpec, non_voters: &BTreeSet<StoreId>) -> Result<(), LayoutError> {
    rule(spec.version >= 1, || "versions count from 1".into())?;
    rule((spec.version == 1) == spec.cluster.is_none(), || {
        "the cluster id must be absent in layout 1 and present in all others".into()
    })?;
    rule((spec.version == 1) == (spec.parent == LayoutHash::default()), || "only layout 1 has no parent".into())?;
    let limits = 1..=REPLICAS_LIMIT;
    rule(limits.contains(&usize::from(spec.replicas_max)), || format!("replicas_max must be 1 to {REPLICAS_LIMIT}"))?;
    rule(fits_text_limit(&spec.cluster_name), || "the cluster's name is too long".into())?;

    check_members(spec, non_voters)?;
    check_regions(spec, non_voters)?;
    check_buckets(spec)
}

fn rule(kept: bool, broken: impl FnOnce() -> String) -> Result<(), LayoutError> {
    if kept { Ok(()) } else { Err(LayoutError::Unsound(broken())) }
}

fn check_members(spec: &LayoutSpec, non_voters: &BTreeSet<StoreId>) -> Result<(), LayoutError> {
    let members = &spec.members;
    rule((1..=MEMBERS_MAX).contains(&members.len()), || {
        format!("there must be 1 to {MEMBERS_MAX} members, not {}", members.len())
    })?;
    rule(members.is_sorted_by(|a, b| a.node < b.node), || "members must be unique and sorted by node id".into())?;

    let mut stores = BTreeSet::new();
    let mut names = BTreeSet::new();
    let mut addresses = BTreeSet::new();
    for member in members {
        let named = || format!("member {}", member.name);
        rule(stores.insert(member.store), || format!("{}: duplicate store id", named()))?;
        rule(names.insert(&member.name), || format!("{}: duplicate name", named()))?;
        rule(addresses.insert(&member.peer_address), || format!("{}: duplicate peer address", named()))?;
        rule(spec.version > 1 || member.weight >= 1, || {
            format!("{}: weight 0 marks a leaving member and is not allowed in layout 1", named())
        })?;
        let texts = [&member.name, &member.region, &member.zone, &member.peer_address, &member.client_address];
        rule(texts.iter().all(|part| fits_text_limit(part)), || {
            format!("{}: a name, label or address exceeds {TEXT_MAX} bytes", named())
        })?;
    }
    rule(non_voters.is_subset(&stores), || "a non-voter is not a member".into())
}

fn check_regions(spec: &LayoutSpec, non_voters: &BTreeSet<StoreId>) -> Result<(), LayoutError> {
    // A region whose join was aborted has no owners.
    let has_table = |member: &Member| spec.regions.iter().any(|table| table.region == member.region);
    let is_placed = |member: &Member| !non_voters.contains(&member.store) || has_table(member);
    let stay = spec.members.iter().filter(|member| member.weight > 0 && is_placed(member));
    let labels: BTreeSet<&str> = stay.map(|member| member.region.as_str()).collect();
    rule(!labels.is_empty(), || "every member is leaving (weight 0); at least one must stay".into())?;
    let tables = spec.regions.iter().map(|table| table.region.as_str());
    rule(tables.eq(labels.iter().copied()), || {
        "regions must be sorted and match those of the non-leaving members".into()
    })?;

    spec.regions.iter().try_for_each(|table| check_owners(spec, table))
}

fn check_buckets(spec: &LayoutSpec) -> Result<(), LayoutError> {
    check_settings(&spec.default_bucket)?;
    rule(spec.default_bucket.id == 0, || "the default bucket's id must be 0".into())?;
    let mut ids = BTreeSet::from([0]);
    for (bucket, settings) in &spec.buckets {
        check_settings(settings)?;
        rule(ids.insert(settings.id), || format!("bucket {bucket}: duplicate id"))?;
    }
    Ok(())
}

fn check_owners(spec: &LayoutSpec, table: &RegionOwners) -> Result<(), LayoutError> {
    let unsound = |what: String| Err(LayoutError::Unsound(format!("region {:?}: {what}", table.region)));
    let width = usize::from(table.width);
    if width == 0 || table.width > spec.replicas_max || table.owners.len() != width * spec.q as usize {
        return unsound("owner lists have the wrong length".into());
    }

    for (partition, owners) in table.owners.chunks(width).enumerate() {
        for (index, owner) in owners.iter().enumerate() {
            let Some(member) = spec.members.get(owner.get()).filter(|member| member.region == table.region) else {
                return unsound(format!("partition {partition}: owner {} is not a member in this region", owner.0));
            };
            if member.weight == 0 {
                return unsound(format!(
                    "partition {partition}: {} is leaving (weight 0) but is listed as an owner",
                    member.name
                ));
            }
            if owners[..index].contains(owner) {
                return unsound(format!("partition {partition}: owner {} is listed twice", owner.0));
            }
        }
    }
    Ok(())
}

fn check_settings(settings: &BucketSettings) -> Result<(), LayoutError> {
    let may_have_order = settings.is_configured() && settings.kind() == BucketKind::LastWriteWins;
    rule(settings.order_by.is_none() || may_have_order, || format!("bucket id {} cannot have order_by", settings.id))?;

    let regions = &settings.n_in_region;
    let sound = (settings.n >= 1 || settings.id != 0 && !regions.is_empty())
        && regions.len() <= usize::from(u8::MAX)
        && regions.iter().all(|(region, _)| fits_text_limit(region))
        && regions.is_sorted_by(|a, b| a.0 < b.0);
    rule(sound, || format!("invalid replica settings of bucket id {}", settings.id))
}

fn fits_text_limit(text: &str) -> bool {
    text.len() <= TEXT_MAX
}

#[cfg(test)]
pub(in crate::protocol::ring) mod tests;
