//! The cache buckets that the layout and the gossiped settings define.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::messages::{CacheKey, CacheRecord};
use super::moves::Moves;
use crate::dynamo::cluster::{BucketSettingsManager, LayoutSnapshot};
use crate::kv::Counted;
use crate::kv::admin::{BucketPolicy, DEFAULT_CACHE_TTL};
use crate::kv::millis;
use crate::platform::env::Entropy;
use crate::protocol::quorum::Level;
use crate::protocol::ring::change::has_same_owners;
use crate::protocol::ring::{BucketSettings, Layout};
use crate::protocol::types::{Bucket, Key, Mono, PartitionId, StoreId, Token};

/// The place from which a cache bucket loads missing keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Source {
    /// The bucket's gossiped settings have not arrived. Requests are rejected, because it may have a backing bucket.
    Unknown,
    /// Callers supply the values, by writing them or through loaders.
    Callers,
    /// An HTTP server, given as a URL template.
    Origin(String),
    Backing(Bucket),
}

/// An immutable view of one cache bucket.
pub(crate) struct CacheBucket {
    pub(crate) source: Source,
    pub(crate) settings: Arc<BucketPolicy>,
    pub(crate) name: Bucket,
    /// Prefix of the bucket's keys in memory. A purge or a new source changes it, which hides all earlier entries.
    pub(super) namespace: u64,
    pub(crate) ttl: Duration,
    /// Whether the default read level is one, so that a local copy may answer a read that names none.
    pub(super) reads_one: bool,
    /// This node's region in the newest layout.
    pub(crate) region: String,
    pub(super) moves: Moves,
    /// The moves of the backing bucket, if there is one.
    pub(super) backing_moves: Moves,
    /// The time at which this node learned of the namespace.
    pub(super) first_seen: Mono,
    placement: BucketSettings,
    snapshot: Arc<LayoutSnapshot>,
}

impl CacheBucket {
    fn new(name: &Bucket, snapshot: &Arc<LayoutSnapshot>, manager: &BucketSettingsManager, now: Mono) -> Self {
        let placement = snapshot.newest().settings(name).clone();
        let settings = manager.policy(name, placement.gossip_id());
        let source = match (&settings.backing, &settings.origin) {
            (Some(name), _) => Bucket::new(name).map_or(Source::Unknown, Source::Backing),
            (None, Some(template)) => Source::Origin(template.clone()),
            (None, None) if settings.is_of_cache() => Source::Callers,
            (None, None) => Source::Unknown,
        };

        let moves = Moves::unknown(snapshot.newest());
        Self {
            reads_one: source != Source::Callers || settings.r.is_none_or(Level::is_one),
            backing_moves: moves.clone(),
            moves,
            first_seen: now,
            name: name.clone(),
            namespace: namespace(name, &source, snapshot.newest()),
            ttl: settings.ttl.unwrap_or(DEFAULT_CACHE_TTL),
            settings,
            source,
            placement,
            snapshot: Arc::clone(snapshot),
            region: snapshot.region().to_owned(),
        }
    }

    /// Continues the history of an earlier view of the same entries.
    fn inherit_history(&mut self, earlier: &Self) {
        self.first_seen = earlier.first_seen;
        let chain = &self.snapshot.chain;
        self.moves = earlier.moves.advance(&self.name, earlier.layout(), chain);
        if let Some(backing) = earlier.backing() {
            self.backing_moves = earlier.backing_moves.advance(backing, earlier.layout(), chain);
        }
    }

    pub(crate) fn layout(&self) -> &Layout {
        self.snapshot.newest()
    }

    pub(super) fn live_layouts(&self) -> &[Layout] {
        self.snapshot.chain.live()
    }

    /// Returns whether a key may have other owners, or other replicas in the backing bucket, in an older live layout.
    pub(super) fn is_moving(&self) -> bool {
        let newest = self.layout();
        self.live_layouts().iter().any(|older| {
            let has_other_counts = |bucket| !older.settings(bucket).has_same_counts(newest.settings(bucket));
            let is_resized = older.settings(&self.name).kind().is_cache() && has_other_counts(&self.name);
            !has_same_owners(older, newest) || is_resized || self.backing().is_some_and(has_other_counts)
        })
    }

    pub(crate) fn backing(&self) -> Option<&Bucket> {
        match &self.source {
            Source::Backing(backing) => Some(backing),
            _ => None,
        }
    }

    pub(crate) fn load_timeout(&self) -> Duration {
        self.settings.origin_timeout
    }

    /// Iterates over the nodes in `region` that may keep a copy, first owner first.
    pub(super) fn owners(&self, region: &str, partition: PartitionId) -> impl ExactSizeIterator<Item = StoreId> {
        let owners = self.layout().owners_in(region, partition, self.placement.n_in(region));
        owners.iter().map(|index| self.layout().member(*index).store)
    }

    pub(super) fn all_owners(&self, partition: PartitionId) -> impl Iterator<Item = StoreId> {
        self.layout().regions().flat_map(move |region| self.owners(region, partition))
    }

    /// Returns whether any live layout has this node in `region`, so that loads there may read its replicas.
    pub(super) fn is_member_of(&self, region: &str) -> bool {
        self.live_layouts().iter().any(|layout| layout.region_of(self.snapshot.me) == Some(region))
    }

    /// Iterates over the replicas of a key in the backing bucket.
    pub(super) fn replicas(&self, key: &Key) -> impl Iterator<Item = StoreId> {
        let layout = self.layout();
        let owners_of = |backing| layout.owner_stores(backing, layout.partition_of(backing, key));
        self.backing().map(owners_of).into_iter().flatten()
    }

    /// Returns whether this node may keep a copy. Only owners receive invalidations.
    pub(super) fn is_owner(&self, partition: PartitionId) -> bool {
        self.owners(&self.region, partition).any(|store| store == self.snapshot.me)
    }

    pub(super) fn counted(&self, partition: PartitionId, answered: u32) -> Counted {
        let n = u32::try_from(self.owners(&self.region, partition).len()).unwrap_or(u32::MAX);
        Counted { answered, needed: 0, n, layout: self.layout().version(), sloppy: 0 }
    }

    /// Gives `record` this time to live and the bucket's stale windows. An absence is never served stale.
    pub(super) fn with_lifetimes(&self, record: CacheRecord, ttl: Duration) -> CacheRecord {
        match record.value {
            Some(_) => CacheRecord {
                ttl_ms: millis(ttl),
                stale_while_revalidate_ms: millis(self.settings.stale_while_revalidate),
                stale_if_error_ms: millis(self.settings.stale_if_error),
                ..record
            },
            None => CacheRecord { ttl_ms: millis(self.settings.negative_ttl.min(ttl)), ..record },
        }
    }

    /// Returns a random time to take off a time to live, so that keys loaded together do not expire together.
    pub(super) fn jitter_ms(&self, ttl_ms: u64, entropy: &Entropy) -> u64 {
        entropy.below(ttl_ms.saturating_mul(self.settings.ttl_jitter.min(100).into()) / 100 + 1)
    }
}

fn namespace(name: &Bucket, source: &Source, layout: &Layout) -> u64 {
    let source = match source {
        Source::Unknown => "unknown".to_owned(),
        Source::Callers => String::new(),
        Source::Origin(template) => template.clone(),
        Source::Backing(backing) => format!("{backing} {}", layout.settings(backing).generation),
    };
    let text = format!("{name} {} {source}", layout.settings(name).generation);
    let mut prefix = [0; 8];
    prefix.copy_from_slice(&blake3::hash(text.as_bytes()).as_bytes()[..8]);
    u64::from_be_bytes(prefix)
}

/// A key in a cache bucket, with its position on the ring.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) bucket: Arc<CacheBucket>,
    pub(super) key: Key,
    pub(super) token: Token,
    pub(super) partition: PartitionId,
}

impl Target {
    pub(super) fn new(bucket: &Arc<CacheBucket>, key: &Key) -> Self {
        let token = Token::of(&bucket.name, key);
        Self { bucket: Arc::clone(bucket), key: key.clone(), token, partition: bucket.layout().partition(token) }
    }

    pub(super) fn to_wire(&self) -> CacheKey {
        let Self { bucket, key, .. } = self;
        CacheKey { bucket: bucket.name.to_string(), key: key.as_bytes().clone(), namespace: bucket.namespace }
    }
}

/// All cache buckets, as of one layout version and one state of the gossiped settings.
#[derive(Default)]
pub(super) struct Catalog {
    pub(super) version: CatalogVersion,
    pub(super) buckets: BTreeMap<Bucket, Arc<CacheBucket>>,
    pub(super) by_backing: BTreeMap<Bucket, Vec<Arc<CacheBucket>>>,
    /// Whether some bucket's source is unknown.
    pub(super) lacks_settings: bool,
}

/// The state from which a catalog is built.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct CatalogVersion {
    /// The newest layout version.
    pub(super) layout: u64,
    /// The oldest live layout version.
    pub(super) live_from: u64,
    settings_hash: [u8; 16],
}

impl Catalog {
    pub(super) fn new(
        snapshot: &Arc<LayoutSnapshot>,
        manager: &BucketSettingsManager,
        earlier: &Self,
        now: Mono,
    ) -> Self {
        let mut catalog = Self { version: Self::version_of(snapshot, manager), ..Self::default() };
        for (name, _) in snapshot.newest().spec().buckets.iter().filter(|(_, settings)| settings.kind().is_cache()) {
            let mut bucket = CacheBucket::new(name, snapshot, manager, now);
            catalog.lacks_settings |= bucket.source == Source::Unknown;
            if let Some(earlier) = earlier.buckets.get(name).filter(|earlier| earlier.namespace == bucket.namespace) {
                bucket.inherit_history(earlier);
            }
            let bucket = Arc::new(bucket);
            if let Some(backing) = bucket.backing() {
                catalog.by_backing.entry(backing.clone()).or_default().push(Arc::clone(&bucket));
            }
            catalog.buckets.insert(name.clone(), bucket);
        }
        catalog
    }

    pub(super) fn version_of(snapshot: &LayoutSnapshot, manager: &BucketSettingsManager) -> CatalogVersion {
        CatalogVersion {
            layout: snapshot.newest().version(),
            live_from: snapshot.chain.live_from(),
            settings_hash: manager.table_hash(),
        }
    }
}
