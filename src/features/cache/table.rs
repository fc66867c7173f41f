//! This node's entries and running loads. Every change to a key happens under one lock, which orders fills and
//! invalidations. Hits do not take that lock.

mod leases;

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::catalog::{CacheBucket, Source, Target};
use super::entry::Entry;
use super::memory::{self, KeyRef, Memory, OwnedKey};
use super::messages::{CacheRecord, LookupOutcome, Receipt};
use super::suspicion::Suspicion;
use super::write::NO_REQUEST;
use crate::dynamo::replica::{KeyMemory, LoggedRequest, RequestLog};
use crate::kv::cache::{LEASE_TIME, MAX_LOAD_TIME};
use crate::kv::{Error, ErrorCode};
use crate::platform::env::{Bug, Env};
use crate::platform::metrics::Metrics;
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;
use leases::BackedLease;
pub(super) use leases::LeaseStep;

const STRIPES: usize = 256;
/// Maximum number of keys loading at once on a node.
const MAX_LOADS: usize = 4096;
/// Maximum number of loaders that may still fill one key.
const MAX_GRANTS_PER_KEY: usize = 4;
/// Microseconds by which an entry must be newer than another region's write to survive it. The version clocks of two
/// regions differ by up to their latency.
const REGION_CLOCK_MARGIN: u64 = 1_000_000;

/// Maximum number of idempotency keys remembered per cache key.
pub(super) const MAX_REQUESTS: usize = 16;

/// The region of the node that coordinated a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeFrom {
    ThisRegion,
    OtherRegion,
}

/// The result of looking up a key.
#[derive(Clone)]
pub(super) struct Found {
    pub(super) outcome: LookupOutcome,
    pub(super) entry: Option<Arc<Entry>>,
}

impl Found {
    pub(super) fn new(outcome: LookupOutcome, entry: impl Into<Option<Arc<Entry>>>) -> Self {
        Self { outcome, entry: entry.into() }
    }
}

/// A load's result, once it has one.
pub(super) type LoadResult = Option<Result<Found, Error>>;

/// A running load. Dropping it without a result makes the waiting readers try again.
pub(super) struct Load {
    pub(super) id: u64,
    pub(super) result: watch::Sender<LoadResult>,
    _permit: OwnedSemaphorePermit,
}

/// A load's right to fill its key.
struct Grant {
    load: Arc<Load>,
    /// The time from which another reader may load the key too.
    exclusive_until: Mono,
    expires: Mono,
    /// The version of the loaded record: the version clock when the load began.
    version: u64,
    /// The bucket as of then.
    bucket: Arc<CacheBucket>,
}

#[derive(Default)]
struct Stripe {
    invalidations: u64,
    /// Oldest first. A key has several if callers have stopped waiting for a slow loader.
    grants: BTreeMap<OwnedKey, Vec<Grant>>,
    /// Likewise, for callers' loaders in a bucket with a backing bucket.
    leases: BTreeMap<OwnedKey, Vec<BackedLease>>,
}

/// The effect of a load that was not revoked.
#[derive(Default)]
pub(super) struct Finished {
    /// The marker for the other owners, if the load replaced or withdrew a value of which they may have copies.
    pub(super) supersedes: Option<CacheRecord>,
    /// The loaded entry and its bucket when the load began, if this node has stopped owning the key since.
    pub(super) moved: Option<(Arc<CacheBucket>, Arc<Entry>)>,
}

/// The next step for a reader.
pub(super) enum Step {
    Serve(Found),
    /// Wait for another reader's load, at most until its lease expires.
    Wait(watch::Receiver<LoadResult>, Mono),
    /// Run this load. The entry is the expired one that it replaces, unless that is suspect.
    Load(Arc<Load>, Option<Arc<Entry>>),
}

pub(super) struct Table {
    pub(super) memory: Memory,
    stripes: Box<[Mutex<Stripe>]>,
    permits: Arc<Semaphore>,
    max_entry_size: u64,
    pub(super) suspicion: Suspicion,
    pub(super) requests: RequestLog,
    env: Env,
}

/// Returns the entry for one of [`CacheRecord::requests`] in the node's log of requests.
pub(super) fn logged_request(request: u64) -> LoggedRequest {
    LoggedRequest::new(request, KeyMemory::Cache, 0)
}

fn owned_key(target: &Target) -> OwnedKey {
    OwnedKey(target.bucket.namespace, target.key.as_bytes()[..].into())
}

/// Orders the records of a key. A marker supersedes a value of the same version.
fn rank(record: &CacheRecord) -> (u64, bool, &[u8]) {
    (record.version, record.is_marker(), &record.digest)
}

impl Table {
    pub(super) fn new(env: &Env, suspicion: Suspicion, requests: RequestLog, metrics: &Metrics, bytes: usize) -> Self {
        let stripes = (0..STRIPES).map(|_| Mutex::default()).collect();
        Self {
            memory: memory::with_capacity(bytes, metrics.cache.evictions.clone()),
            stripes,
            permits: Arc::new(Semaphore::new(MAX_LOADS)),
            max_entry_size: memory::max_entry_size(bytes),
            suspicion,
            requests,
            env: env.clone(),
        }
    }

    fn lock(&self, target: &Target) -> MutexGuard<'_, Stripe> {
        self.stripes[target.token.0 as usize % STRIPES].lock()
    }

    /// Returns the key's entry, whether or not it is fresh, unless it is suspect.
    pub(super) fn get(&self, bucket: &CacheBucket, key: &[u8], now: Mono) -> Option<Arc<Entry>> {
        let entry = self.memory.get(&KeyRef(bucket.namespace, key))?;
        (bucket.is_owner(entry.partition) && !self.suspicion.is_suspect(bucket, key, &entry, now)).then_some(entry)
    }

    pub(super) fn is_suspect(&self, target: &Target, entry: &Entry, now: Mono) -> bool {
        self.suspicion.is_suspect(&target.bucket, target.key.as_bytes(), entry, now)
    }

    /// Returns the key's entry even if it is suspect, and does not count that as a use.
    pub(super) fn peek(&self, target: &Target) -> Option<Arc<Entry>> {
        self.memory.peek(&KeyRef(target.bucket.namespace, target.key.as_bytes()))
    }

    /// Returns the key's entry even if it is suspect, and protects it from eviction as a hit would.
    pub(super) fn peek_as_use(&self, target: &Target) -> Option<Arc<Entry>> {
        self.memory.get(&KeyRef(target.bucket.namespace, target.key.as_bytes()))
    }

    /// Returns whether this node owns the key, and its entry is suspect or is missing and not being loaded.
    pub(super) fn needs_peers(&self, target: &Target, now: Mono) -> bool {
        target.bucket.is_owner(target.partition)
            && match self.peek(target) {
                Some(entry) => self.is_suspect(target, &entry, now),
                None => !self.lock(target).grants.contains_key(&owned_key(target)),
            }
    }

    pub(super) fn check_size(&self, target: &Target, record: &CacheRecord) -> Result<(), Error> {
        let size = memory::entry_size(target.key.as_bytes(), record);
        let limit = self.max_entry_size;
        if size <= limit {
            return Ok(());
        }
        let detail = format!(
            "the entry needs {size} bytes of memory, but this node's cache keeps none above {limit}; store a smaller \
             value, or raise node.cache.buckets"
        );
        Err(Error::refused(ErrorCode::ValueTooLarge, detail))
    }

    /// Stores an entry. One that cannot be kept leaves a marker if it replaces another. Returns whether it was kept.
    fn set(&self, target: &Target, entry: &Arc<Entry>, now: Mono) -> bool {
        if !target.bucket.is_owner(target.partition) {
            self.memory.remove(&owned_key(target));
            return false;
        }
        let fits = self.check_size(target, &entry.record).is_ok();
        if fits && entry.is_worth_keeping(now) {
            self.memory.insert(owned_key(target), Arc::clone(entry));
        } else if self.peek(target).is_some() {
            let marker = Entry::new(entry.record.to_marker(), target.partition, entry.validated(), now);
            self.memory.insert(owned_key(target), marker);
        }
        fits
    }

    /// Decides whether a reader is served, waits or loads. `load_id` is `None` if it cannot load.
    pub(super) fn next_step(&self, target: &Target, load_id: Option<u64>, now: Mono) -> Result<Step, Error> {
        let mut stripe = self.lock(target);
        let entry = self.get(&target.bucket, target.key.as_bytes(), now);
        if entry.as_ref().is_some_and(|entry| entry.is_fresh(now)) {
            return Ok(Step::Serve(Found::new(LookupOutcome::Hit, entry)));
        }
        let Some(id) = load_id else { return Ok(Step::Serve(Found::new(LookupOutcome::Miss, None))) };

        let key = owned_key(target);
        let running = stripe.grants.get(&key).and_then(|grants| grants.last());
        let running = running.filter(|grant| now < grant.expires.min(grant.exclusive_until));
        // A load from before a possible invalidation must not serve a reader from after it. Without a backing bucket, the
        // loaded entry is revalidated instead, which spares the source.
        let is_backed = target.bucket.backing().is_some();
        let suspect_before = || self.suspicion.suspect_before(&target.bucket, Some(&target.key), now);
        let running = running.filter(|grant| !is_backed || grant.version >= suspect_before());

        if let Some(stale) = &entry
            && stale.is_usable_during_load(now)
            && (running.is_some() || stale.is_backing_off(now))
        {
            return Ok(Step::Serve(Found::new(LookupOutcome::Stale, entry)));
        }
        if let Some(grant) = running {
            return Ok(Step::Wait(grant.load.result.subscribe(), grant.expires.min(grant.exclusive_until)));
        }

        let load = Arc::new(self.new_load(id)?);
        // A node does not renew its own loads, which have a time limit.
        let is_own = target.bucket.source != Source::Callers;
        let expires = now + if is_own { LEASE_TIME + target.bucket.load_timeout() } else { LEASE_TIME };
        let version = self.suspicion.contacts.tick().max(self.peek(target).map_or(0, |entry| entry.record.version + 1));
        let exclusive_until = expires.max(now + MAX_LOAD_TIME);

        let grants = stripe.grants.entry(key).or_default();
        grants.retain(|grant| !is_own && now < grant.expires);
        // The oldest loaders are the closest to their results.
        grants.truncate(MAX_GRANTS_PER_KEY - 1);
        grants.push(Grant {
            load: Arc::clone(&load),
            exclusive_until,
            expires,
            version,
            bucket: Arc::clone(&target.bucket),
        });
        Ok(Step::Load(load, entry))
    }

    fn new_load(&self, id: u64) -> Result<Load, Error> {
        let permit = Arc::clone(&self.permits)
            .try_acquire_owned()
            .map_err(|_| Error::overloaded(format!("this node is already loading {MAX_LOADS} keys; retry later")))?;
        Ok(Load { id, result: watch::Sender::new(None), _permit: permit })
    }

    pub(super) fn renew(&self, target: &Target, id: u64, now: Mono) {
        let mut stripe = self.lock(target);
        let mut grants = stripe.grants.get_mut(&owned_key(target)).into_iter().flatten();
        if let Some(grant) = grants.find(|grant| grant.load.id == id) {
            grant.expires = now + LEASE_TIME;
        }
        let mut leases = stripe.leases.get_mut(&owned_key(target)).into_iter().flatten();
        if let Some(lease) = leases.find(|lease| lease.load.id == id) {
            lease.expires = now + LEASE_TIME;
        }
    }

    /// Ends a load and stores its record, if it has one. The waiting readers get `error`, if there is one, or else the
    /// record. Returns `None`, and does neither, if the load was revoked.
    pub(super) fn finish(
        &self,
        target: &Target,
        id: u64,
        loaded: Option<CacheRecord>,
        error: Option<Error>,
    ) -> Option<Finished> {
        let now = self.env.clock.now();
        let mut stripe = self.lock(target);
        let key = owned_key(target);
        let grants = stripe.grants.get_mut(&key)?;
        let position = grants.iter().position(|grant| grant.load.id == id)?;
        let grant = grants.remove(position);
        if loaded.is_some() {
            // The earlier loads would replace this value with an older one.
            grants.drain(..position);
        }
        if grants.is_empty() {
            stripe.grants.remove(&key);
        }

        let version = grant.version;
        let previous = self.peek(target);
        let Some(loaded) = loaded else {
            previous.inspect(|stale| stale.record_failed_load(now));
            if let Some(error) = error {
                grant.load.result.send_replace(Some(Err(error)));
            }
            return Some(Finished::default());
        };

        let loaded = self.unless_filled(target, loaded, now);
        let CacheRecord { written, requests, .. } =
            previous.as_ref().map(|entry| entry.record.to_marker()).unwrap_or_default();
        // Like an atomic operation, the load can outrank a write that is still on its way (I-CACHE-ORDER).
        let base = previous.as_ref().map_or(1, |entry| entry.record.base_of_successor());
        let entry =
            Entry::new(CacheRecord { version, written, requests, base, ..loaded }, target.partition, version, now);
        self.set(target, &entry, now);

        let is_replaced = |old: &Entry| {
            old.record.value.is_some() && (old.record.digest != entry.record.digest || !entry.is_worth_keeping(now))
        };
        // One version less, so that a copy of the new entry supersedes the marker.
        let marker = CacheRecord { version: version - 1, ..entry.record.to_marker() };
        let supersedes = previous.is_some_and(|old| is_replaced(&old)).then_some(marker);
        let has_moved = grant.bucket.is_owner(target.partition) && !target.bucket.is_owner(target.partition);
        let moved = has_moved.then(|| (grant.bucket, Arc::clone(&entry)));

        grant.load.result.send_replace(Some(error.map_or_else(|| Ok(Found::new(LookupOutcome::Loaded, entry)), Err)));
        Some(Finished { supersedes, moved })
    }

    /// Applies a write in a bucket without a backing bucket.
    pub(super) fn apply(&self, target: &Target, mut change: CacheRecord, from: ChangeFrom, now: Mono) -> Receipt {
        let mut stripe = self.lock(target);
        // The version of an operation's result can be much older than the entry that it has read.
        let known = self.peek(target).filter(|_| change.base != 0).map_or(0, |entry| entry.validated());
        let validated = change.version.max(known);
        if from == ChangeFrom::OtherRegion
            && let Some(entry) = self.peek(target)
        {
            let current = &entry.record;
            if current.version < validated.saturating_add(REGION_CLOCK_MARGIN) {
                change.version = change.version.max(current.version);
            }
            change
                .requests
                .extend(current.requests.iter().filter(|id| !change.requests.contains(id)).collect::<Vec<_>>());
            change.requests.truncate(MAX_REQUESTS);
        }

        if from == ChangeFrom::ThisRegion && self.peek(target).is_some_and(|entry| entry.record.has_overtaken(&change))
        {
            return Receipt::Overtaken;
        }
        if self.set_if_newer(&mut stripe, target, change, validated, now) { Receipt::Kept } else { Receipt::NotKept }
    }

    /// Stores a record from a revalidation, unless the entry is as new. Returns the entry if it has that record.
    pub(super) fn adopt(&self, target: &Target, record: CacheRecord) -> Option<Arc<Entry>> {
        let mut stripe = self.lock(target);
        let version = record.version;
        // Concurrent readers adopt the same record, and must not revoke each other's loads.
        if self.peek(target).is_none_or(|entry| rank(&entry.record) < rank(&record)) {
            self.set_if_newer(&mut stripe, target, record, 0, self.env.clock.now());
        }
        self.peek(target).filter(|entry| entry.record.version == version)
    }

    fn set_if_newer(
        &self,
        stripe: &mut Stripe,
        target: &Target,
        record: CacheRecord,
        validated: u64,
        now: Mono,
    ) -> bool {
        if let Some(&request) = record.requests.first().filter(|request| **request != NO_REQUEST) {
            self.record_stored(request);
            if record.value.is_some() {
                self.record_stored(!request);
            }
        }
        if self.has_newer(target, &record) {
            return true;
        }
        stripe.invalidations += 1;
        stripe.grants.remove(&owned_key(target));
        self.set(target, &Entry::new(record, target.partition, validated, now), now)
    }

    pub(super) fn record_stored(&self, request: u64) {
        self.requests.record(logged_request(request));
    }

    /// Returns whether this node has stored a write, even if its key has since forgotten it or been evicted (I-LATE).
    pub(super) fn has_stored(&self, request: u64) -> bool {
        request != NO_REQUEST && self.requests.find(logged_request(request).id).is_some()
    }

    /// Returns whether it has stored the write's value, and not only a marker. The log has that under the inverted ID.
    pub(super) fn has_stored_value(&self, request: u64) -> bool {
        request != NO_REQUEST && self.has_stored(!request)
    }

    /// Returns whether the key's entry supersedes `record`.
    pub(super) fn has_newer(&self, target: &Target, record: &CacheRecord) -> bool {
        self.peek(target).is_some_and(|entry| rank(&entry.record) > rank(record))
            && !self.env.buggify.injects(Bug::CacheAcceptsOlderVersion)
    }

    /// Replaces the key's entry with the marker that `next` returns, if any, and revokes its load and any copy in transit.
    pub(super) fn invalidate(
        &self,
        target: &Target,
        now: Mono,
        next: impl FnOnce(Option<&Entry>) -> Option<CacheRecord>,
    ) {
        let mut stripe = self.lock(target);
        let Some(marker) = next(self.peek(target).as_deref()) else { return };
        stripe.invalidations += 1;
        stripe.grants.remove(&owned_key(target));
        stripe.leases.remove(&owned_key(target));
        self.set(target, &Entry::new(marker, target.partition, self.suspicion.contacts.tick(), now), now);
    }

    /// Returns a counter that changes whenever this key, among others, is invalidated.
    pub(super) fn invalidations(&self, target: &Target) -> u64 {
        self.lock(target).invalidations
    }

    /// Stores a copy of the first owner's entry, unless [`Self::invalidations`] has changed since it was requested.
    pub(super) fn store_copy(&self, target: &Target, entry: &Arc<Entry>, invalidations: u64, now: Mono) {
        let stripe = self.lock(target);
        if stripe.invalidations == invalidations {
            self.set(target, entry, now);
        }
    }

    pub(super) fn running_loads(&self) -> usize {
        MAX_LOADS - self.permits.available_permits()
    }

    pub(super) fn drop_lapsed_leases(&self, now: Mono) {
        if self.running_loads() > 0 {
            for stripe in &self.stripes {
                let mut stripe = stripe.lock();
                stripe.grants.retain(|_, grants| {
                    grants.retain(|grant| now < grant.expires);
                    !grants.is_empty()
                });
                stripe.leases.retain(|_, leases| {
                    leases.retain(|lease| now < lease.expires);
                    !leases.is_empty()
                });
            }
        }
    }
}
