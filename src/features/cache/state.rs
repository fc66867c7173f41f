//! The state that all cache operations on a node share, and its periodic maintenance.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use tokio::sync::{Notify, Semaphore};

use super::backing::CacheHost;
use super::catalog::{CacheBucket, Catalog, CatalogVersion, Source, Target};
use super::contact::Contacts;
use super::gaps::Gap;
use super::handoff::{self, Departing, Handoff};
use super::missed::MissedWrites;
use super::options::CacheOptions;
use super::origin::Origins;
use super::stop::Stop;
use super::suspicion::Suspicion;
use super::table::Table;
use super::unconfirmed::{LEAD, UnconfirmedWrites};
use crate::dynamo::cluster::{BucketSettingsManager, LayoutManager, NodeContext};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::RequestLog;
use crate::platform::env::{Bug, Env};
use crate::platform::metrics::Metrics;
use crate::platform::storage::StorageError;
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Key, Mono, StoreId, Token};

/// Interval between scans that free expired entries.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of reads waiting at other nodes. It leaves half of a peer connection's capacity for replication.
const MAX_FORWARDED_READS: usize = 1024;
/// Maximum number of keys being compared with other nodes at once. Further readers wait.
const MAX_REVALIDATIONS: usize = 256;
/// Longest wait for a peer's response before treating it as unreachable.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// A node's part of all cache buckets.
pub(crate) struct Cache {
    pub(super) origins: Origins,
    pub(super) env: Env,
    pub(super) peers: Peers,
    pub(super) metrics: Arc<Metrics>,
    pub(super) me: StoreId,
    pub(super) boot: u64,
    pub(super) table: Table,
    pub(super) contacts: Arc<Contacts>,
    pub(super) catalog_changed: Notify,
    pub(super) revalidations: Semaphore,
    missed_writes: Mutex<MissedWrites>,
    pub(super) unconfirmed: UnconfirmedWrites,
    pub(super) forwarded_reads: Semaphore,
    operation_locks: [Mutex<()>; 256],
    pub(super) shared_runs: super::shared_runs::SharedRuns,
    pub(super) transactions: super::locks::TransactionState,
    pub(super) host: Arc<OnceLock<Box<dyn CacheHost>>>,
    pub(super) layouts: LayoutManager,
    settings: BucketSettingsManager,
    catalog: ArcSwap<Catalog>,
    pub(super) handoff: Handoff,
    pub(super) stop: Stop,
    last_sweep: Mutex<(Arc<Catalog>, Mono)>,
    last_guests: Mutex<Vec<StoreId>>,
}

impl Cache {
    pub(crate) fn new(
        context: &NodeContext,
        settings: &BucketSettingsManager,
        options: &CacheOptions,
        fleet_watermark: Option<u64>,
    ) -> Result<Arc<Self>, StorageError> {
        let NodeContext { env, replica, peers, layout_manager, metrics } = context;
        let hello = peers.hello();
        let contacts = Arc::new(Contacts::new(env, fleet_watermark));
        let unconfirmed = UnconfirmedWrites::load(replica)?;
        // A watermark can be ahead of the clock, and must not cover the writes from now on.
        unconfirmed.inherited.values().chain(&fleet_watermark).for_each(|watermark| contacts.observe_clock(*watermark));

        let host = Arc::new(OnceLock::new());
        let suspicion = Suspicion { contacts: Arc::clone(&contacts), host: Arc::clone(&host) };
        metrics.cache.capacity.set(gauge_value(options.size));

        Ok(Arc::new(Self {
            origins: Origins::default(),
            env: env.clone(),
            peers: peers.clone(),
            metrics: Arc::clone(metrics),
            me: hello.store,
            boot: hello.boot,
            table: Table::new(env, suspicion, RequestLog::of(replica).clone(), metrics, options.size),
            contacts,
            catalog_changed: Notify::new(),
            revalidations: Semaphore::new(MAX_REVALIDATIONS),
            missed_writes: Mutex::new(MissedWrites::with_watermarks(unconfirmed.inherited.clone())),
            unconfirmed,
            forwarded_reads: Semaphore::new(MAX_FORWARDED_READS),
            shared_runs: super::shared_runs::SharedRuns::default(),
            operation_locks: std::array::from_fn(|_| Mutex::default()),
            transactions: super::locks::TransactionState::default(),
            host,
            layouts: layout_manager.clone(),
            settings: settings.clone(),
            catalog: ArcSwap::default(),
            handoff: Handoff::default(),
            stop: Stop::default(),
            last_sweep: Mutex::default(),
            last_guests: Mutex::default(),
        }))
    }

    /// Returns the current catalog, rebuilding it if the layout or the settings have changed.
    pub(super) fn catalog(&self) -> Guard<Arc<Catalog>> {
        let catalog = self.catalog.load();
        match self.layouts.borrow_snapshot().as_ref() {
            Some(snapshot) if catalog.version != Catalog::version_of(snapshot, &self.settings) => {
                let rebuilt = Arc::new(Catalog::new(snapshot, &self.settings, &catalog, self.env.clock.now()));
                self.record_layout_gaps(&catalog, rebuilt.version);
                self.catalog.store(Arc::clone(&rebuilt));
                if !(catalog.buckets.is_empty() && rebuilt.buckets.is_empty()) {
                    self.catalog_changed.notify_one();
                }
                Guard::from_inner(rebuilt)
            }
            _ => catalog,
        }
    }

    fn record_layout_gaps(&self, earlier: &Catalog, after: CatalogVersion) {
        let before = earlier.version;
        self.contacts.set_own_layout(after.layout);
        if before.layout != after.layout {
            // This node gets no invalidations for keys while it does not own them.
            self.contacts.record_unless(Gap::Layout(before.layout), Bug::CacheIgnoresLayoutChange);
        }
        if before.live_from != after.live_from && !earlier.buckets.values().all(|bucket| self.is_at_rest(bucket)) {
            // From now on, the gaps of a key's former replicas no longer concern it.
            self.contacts.record_unless(Gap::Layout(before.live_from), Bug::CacheIgnoresLayoutChange);
        }
    }

    /// Returns whether a bucket's entries are unaffected when the older live layouts are dropped.
    fn is_at_rest(&self, bucket: &CacheBucket) -> bool {
        let layout = bucket.layout();
        let is_informed = |store| store == self.me || self.contacts.is_informed(store, layout.version());
        !bucket.is_moving() && layout.members().iter().all(|member| is_informed(member.store))
    }

    /// Returns the cache bucket with this name, or `None` for a store bucket.
    pub(crate) fn bucket(&self, name: &Bucket) -> Option<Arc<CacheBucket>> {
        self.catalog().buckets.get(name).cloned()
    }

    /// Returns the name of a cache bucket that is backed by `store`, if there is one.
    pub(crate) fn cache_of(&self, store: &Bucket) -> Option<Bucket> {
        Some(self.catalog().by_backing.get(store)?.first()?.name.clone())
    }

    pub(crate) fn has_origin(&self, name: &Bucket) -> bool {
        self.catalog().buckets.get(name).is_some_and(|bucket| matches!(bucket.source, Source::Origin(_)))
    }

    /// Returns a value that changes whenever the entries of a cache bucket are hidden, or any may have become suspect.
    pub(crate) fn validity_of(&self, name: &Bucket) -> Option<(u64, u64)> {
        let bucket = self.bucket(name)?;
        Some((bucket.namespace, self.table.suspicion.suspect_before(&bucket, None, self.env.clock.now())))
    }

    pub(super) fn report_change(&self, target: &Target) {
        if let Some(host) = self.host.get()
            && !self.env.buggify.injects(Bug::WatchSkipsCacheChanges)
        {
            host.report_change(&target.bucket.name, &target.key);
        }
    }

    pub(super) fn local_owners<'a>(&'a self, target: &'a Target) -> impl Iterator<Item = StoreId> + 'a {
        target.bucket.owners(&target.bucket.region, target.partition)
    }

    /// Returns the region's owners in the order in which requests use them. A slow disk does not matter to a cache.
    pub(super) fn ranked_owners(&self, target: &Target) -> Vec<StoreId> {
        let mut owners: Vec<_> = self.local_owners(target).collect();
        let up = self.peers.up();
        owners.sort_by_key(|owner| up.reports_slow_process(*owner));
        owners
    }

    /// Returns whether requests wait for an owner that their level does not require.
    pub(super) fn is_awaited(&self, owner: StoreId) -> bool {
        owner == self.me || !self.peers.up().reports_slow_process(owner)
    }

    /// Keeps other writes from coming between an atomic operation's read of the key and its result.
    pub(super) fn lock_operations(&self, target: &Target) -> MutexGuard<'_, ()> {
        self.operation_locks[target.token.0 as usize % self.operation_locks.len()].lock()
    }

    pub(super) fn missed_writes(&self) -> MutexGuard<'_, MissedWrites> {
        self.missed_writes.lock()
    }

    /// Returns the fleet's watermark with which this process rejoins. It covers the writes that this member has acknowledged
    /// apart from the others, because the record of those is discarded.
    pub(crate) fn watermark_for_rejoin(&self) -> u64 {
        self.contacts.tick() + LEAD
    }

    /// Returns the version up to which a bucket's values must be dropped.
    pub(super) fn fleet_watermark_of(&self, bucket: &CacheBucket) -> u64 {
        if Handoff::applies_to(bucket) { self.contacts.fleet_watermark() } else { 0 }
    }

    /// Frees all entries of a node that has stopped.
    pub(crate) fn clear(&self) {
        self.table.memory.clear();
    }

    /// Updates the gauges, and frees lapsed leases and entries that are expired, purged or no longer owned.
    pub(crate) fn maintain(self: &Arc<Self>) {
        let now = self.env.clock.now();
        let catalog = self.catalog();
        let memory = &self.table.memory;
        self.table.drop_lapsed_leases(now);
        let guests = self.peers.guests().added_to(Vec::new());
        if std::mem::replace(&mut *self.last_guests.lock(), guests.clone()) != guests {
            self.catalog_changed.notify_one();
        }
        catalog.buckets.values().for_each(|bucket| self.handoff.update_log(bucket, None, now));
        self.drop_unverifiable_entries();
        let mut last_sweep = self.last_sweep.lock();
        if last_sweep.0.version != catalog.version || now.since(last_sweep.1) >= SWEEP_INTERVAL {
            let (earlier, _) = std::mem::replace(&mut *last_sweep, (Arc::clone(&catalog), now));
            handoff::start(self, self.sweep(&catalog, &earlier, now));
        }
        self.metrics.cache.bytes.set(gauge_value(memory.weight()));
        self.metrics.cache.entries.set(gauge_value(memory.len()));
        self.metrics.cache.running_loads.set(gauge_value(self.table.running_loads()));
    }

    /// Drops the values that a missed write may have replaced, once the peer that knew its version is lost. A fleet's
    /// member does not return, so a revalidation could accept them permanently. Other owners can supply the current ones.
    pub(super) fn drop_unverifiable_entries(&self) {
        // No revalidation may begin before the values are gone.
        let _sweeping = self.last_sweep.lock();
        let reported_at = self.contacts.take_lost_miss_report();
        if reported_at == 0 {
            return;
        }

        let catalog = self.catalog();
        let in_fleet = catalog.buckets.values().filter(|bucket| Handoff::applies_to(bucket));
        let names: BTreeMap<_, _> = in_fleet.map(|bucket| (bucket.namespace, &bucket.name)).collect_map();
        if names.is_empty() {
            return;
        }

        self.table.memory.retain(|key, entry| {
            let (Some(name), Some(_)) = (names.get(&key.0), &entry.record.value) else { return true };
            let Ok(key) = Key::new(Bytes::copy_from_slice(&key.1)) else { return false };
            let missed_at = self.contacts.latest_miss_of(Token::of(name, &key)).min(reported_at);
            missed_at == 0 || entry.validated() >= missed_at && !entry.is_provisional()
        });
    }

    /// Removes the entries that `catalog` has no use for. Returns those that a new owner should get.
    fn sweep(&self, catalog: &Catalog, earlier: &Catalog, now: Mono) -> Vec<Departing> {
        let live: BTreeMap<_, _> = catalog.buckets.values().map(|bucket| (bucket.namespace, bucket)).collect_map();
        let departing = RefCell::new(Vec::new());
        self.table.memory.retain(|key, entry| {
            let Some(bucket) = live.get(&key.0) else { return false };
            if !entry.is_worth_keeping(now) {
                return false;
            }
            if bucket.is_owner(entry.partition) {
                return true;
            }
            if let Some(former) = earlier.buckets.get(&bucket.name)
                && Handoff::applies_to(bucket)
                && former.namespace == key.0
                && former.is_owner(entry.partition)
            {
                departing.borrow_mut().push(Departing {
                    bucket: Arc::clone(former),
                    key: Bytes::copy_from_slice(&key.1),
                    entry: Arc::clone(entry),
                });
            }
            false
        });
        departing.into_inner()
    }
}

fn gauge_value(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}
