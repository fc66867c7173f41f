//! Cache of each partition's owners and quorum requirements.
//!
//! Routes depend on the layouts, the partition and the bucket's replication factor, but not on the key. They are
//! computed on first use and kept until the live layouts or the read layout change. Partitions with the same ordered
//! owners share a route, so a small cluster has only a few, which stay in the CPU cache. The size is bounded by
//! partitions times distinct replication factors.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use super::list::RecentAssignments;
use crate::dynamo::cluster::LayoutSnapshot;
use crate::protocol::quorum::{Level, LevelError, OwnersIn, RegionOwners, Requirement, requirement};
use crate::protocol::ring::{BucketSettings, Layout};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, PartitionId, StoreId};

/// The levels whose requirements are cached. Numeric levels are rare and numerous, so they are computed each time.
const CACHED_LEVELS: [Level; 8] = [
    Level::One,
    Level::Two,
    Level::Three,
    Level::Quorum,
    Level::All,
    Level::LocalOne,
    Level::LocalQuorum,
    Level::EachQuorum,
];

/// The owners of one partition's objects.
pub(crate) struct Route {
    /// The distinct owners in all live layouts, in preference order. Owners in the read layout come first.
    pub(crate) stores: Vec<StoreId>,
    /// The owners by live layout and region, the newest first.
    pub(crate) live: Vec<OwnersIn>,
    /// This node's region, to which `local_` levels refer.
    pub(super) home: Box<str>,
    /// The layout that reads use.
    read: u64,
    requirements: [OnceLock<Result<Requirement, LevelError>>; CACHED_LEVELS.len()],
    reads: [OnceLock<Result<Requirement, LevelError>>; CACHED_LEVELS.len()],
}

impl Route {
    /// Computes a partition's route. `settings` has one entry per layout.
    fn new(layouts: &[Layout], read: u64, home: &str, partition: PartitionId, settings: &[BucketSettings]) -> Self {
        let mut stores: Vec<StoreId> = Vec::new();
        let both = || layouts.iter().zip(settings);
        let first = both().filter(|(layout, _)| layout.version() == read);
        for (layout, settings) in first.chain(both().filter(|(layout, _)| layout.version() != read)) {
            for index in layout.preference_list(home, partition, settings) {
                let store = layout.member(index).store;
                if !stores.contains(&store) {
                    stores.push(store);
                }
            }
        }

        let in_layout = |(layout, settings): (&Layout, &BucketSettings)| {
            let regions = layout.regions().map(|region| {
                let n = settings.n_in(region);
                let owners = layout.owners_in(region, partition, n).iter().map(|index| layout.member(*index).store);
                RegionOwners { region: region.into(), n: usize::from(n), owners: owners.collect() }
            });
            OwnersIn { layout: layout.version(), regions: regions.collect() }
        };

        let live = both().rev().map(in_layout).collect();
        Self { stores, live, home: home.into(), read, requirements: Default::default(), reads: Default::default() }
    }

    /// Returns the acks that a write at `level` needs: a quorum in every live layout.
    pub(super) fn write_requirement(&self, level: Level) -> Result<Requirement, LevelError> {
        let make = || requirement(level, &self.live, &self.home);
        cached_requirement(&self.requirements, level, make)
    }

    /// Returns the responses that a read at `level` needs in the read layout. The level is validated against the newest
    /// layout.
    pub(super) fn read_requirement(&self, level: Level) -> Result<Requirement, LevelError> {
        if self.live.len() == 1 {
            return self.write_requirement(level);
        }

        let make = || {
            let all = self.write_requirement(level)?;
            all.in_layout(self.read).ok_or(LevelError::NoOwners)
        };
        cached_requirement(&self.reads, level, make)
    }

    /// Returns whether `store` is an owner in the layout that reads use.
    pub(crate) fn reads_from(&self, store: StoreId) -> bool {
        self.is_owner_in(self.read, store)
    }

    /// Returns whether the owner `store` gives up the partition when the running change completes.
    pub(super) fn is_departing(&self, store: StoreId) -> bool {
        self.live.len() > 1 && !self.is_owner_in(self.live[0].layout, store)
    }

    pub(crate) fn is_owner_in(&self, layout: u64, store: StoreId) -> bool {
        let regions = self.live.iter().filter(|owners| owners.layout == layout).flat_map(|owners| &owners.regions);
        regions.into_iter().any(|region| region.owners.iter().take(region.n).any(|owner| *owner == store))
    }
}

fn cached_requirement(
    list: &[OnceLock<Result<Requirement, LevelError>>; CACHED_LEVELS.len()],
    level: Level,
    make: impl FnOnce() -> Result<Requirement, LevelError>,
) -> Result<Requirement, LevelError> {
    match CACHED_LEVELS.iter().position(|kept| *kept == level) {
        Some(index) => list[index].get_or_init(make).clone(),
        None => make(),
    }
}

/// The routes shared by buckets with the same replication factors.
struct ReplicationClass {
    /// The bucket settings in each live layout.
    settings: Vec<BucketSettings>,
    partitions: Box<[OnceLock<Arc<Route>>]>,
    /// The distinct routes computed so far.
    different: Mutex<Vec<Arc<Route>>>,
}

impl ReplicationClass {
    fn matches(&self, settings: &[&BucketSettings]) -> bool {
        let same = |(mine, theirs): (&BucketSettings, &&BucketSettings)| {
            mine.n == theirs.n && mine.n_in_region == theirs.n_in_region
        };
        self.settings.len() == settings.len() && self.settings.iter().zip(settings).all(same)
    }

    /// Returns the existing equal route, or stores this one.
    fn intern(&self, route: Route) -> Arc<Route> {
        let mut different = self.different.lock();
        let same = |snapshot: &&Arc<Route>| snapshot.stores == route.stores && snapshot.live == route.live;
        if let Some(known) = different.iter().find(same) {
            return Arc::clone(known);
        }

        let route = Arc::new(route);
        different.push(Arc::clone(&route));
        route
    }
}

/// The route cache for one set of live layouts.
pub(super) struct Routes {
    snapshot: Arc<LayoutSnapshot>,
    classes: Vec<ReplicationClass>,
    /// The class of each bucket with its own replica counts; all others are in the first.
    of_bucket: BTreeMap<Bucket, usize>,
    pub(super) assignments: RecentAssignments,
}

impl Routes {
    /// Creates an empty cache.
    pub(super) fn new(known: Arc<LayoutSnapshot>) -> Self {
        let mut classes: Vec<ReplicationClass> = Vec::new();
        let mut of_bucket: BTreeMap<Bucket, usize> = BTreeMap::new();

        let live = known.chain.live();
        let mut class_of = |settings: Vec<&BucketSettings>| {
            classes.iter().position(|class| class.matches(&settings)).unwrap_or_else(|| {
                let settings = settings.into_iter().cloned().collect();
                let partitions = known.newest().grid().partitions().map(|_| OnceLock::new()).collect();
                classes.push(ReplicationClass { settings, partitions, different: Mutex::default() });
                classes.len() - 1
            })
        };

        let _first = class_of(live.iter().map(|layout| &layout.spec().default_bucket).collect());
        for bucket in live.iter().flat_map(Layout::buckets_with_own_counts) {
            let class = class_of(live.iter().map(|layout| layout.settings(bucket)).collect());
            of_bucket.insert(bucket.clone(), class);
            if known.newest().settings(bucket).kind() == crate::protocol::ring::BucketKind::Linearizable {
                of_bucket.insert(bucket.hidden(), class);
            }
        }

        Self { snapshot: known, classes, of_bucket, assignments: RecentAssignments::default() }
    }

    /// Returns the layout snapshot that the routes are computed from.
    pub(super) fn layouts(&self) -> &Arc<LayoutSnapshot> {
        &self.snapshot
    }

    /// Returns the route for a bucket's objects in `partition`.
    pub(super) fn get(&self, partition: PartitionId, bucket: &Bucket) -> Arc<Route> {
        let class =
            &self.classes[if self.of_bucket.is_empty() { 0 } else { self.of_bucket.get(bucket).copied().unwrap_or(0) }];
        let make = || {
            let live = self.snapshot.chain.live();
            let read = self.snapshot.read_version();
            class.intern(Route::new(live, read, self.snapshot.region(), partition, &class.settings))
        };
        class.partitions[partition.0 as usize].get_or_init(make).clone()
    }
}
