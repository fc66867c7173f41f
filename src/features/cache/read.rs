//! Client reads of a cache bucket.
//!
//! A *local hit* is an entry of this node that is fresh, and not *suspect*: the node cannot have missed its invalidation.
//! Any other read is a *lookup*. It goes to the key's first owner that responds, or else runs on this node (`load`), so
//! that one node loads the key for all callers. This node keeps a copy of the owner's entry if that is safe.
//!
//! An owner can be cut off from some nodes that this one reaches, so its reply may be outdated. The reply therefore names
//! the nodes that are out of its contact, and marks an entry as *provisional* if it could not be checked against the
//! backing bucket.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::backing::Recency;
use super::catalog::{CacheBucket, Source, Target};
use super::contact::CONTACT_TIME;
use super::entry::{Entry, answer_of};
use super::messages::{CacheRecord, Lookup, LookupOutcome, LookupReply, Ping};
use super::read_level::VersionFloor;
use super::revalidate::REVALIDATION_WAIT;
use super::state::{Cache, PEER_TIMEOUT};
use super::table::Found;
use crate::kv::cache::{CacheOutcome, CacheStatus, Lease, OnMiss};
use crate::kv::{Error, ErrorCode, FloorToken, ReadAnswer, ReadOptions, millis};
use crate::platform::env::Bug;
use crate::platform::request::CallerTrace;
use crate::protocol::types::{Bucket, Key, Mono, PartitionId, StoreId};

impl Cache {
    /// Returns the key's entry if this node may serve it without asking another. Every local hit comes from here.
    #[inline]
    pub(super) fn fresh_entry(&self, bucket: &CacheBucket, key: &[u8], now: Mono) -> Option<Arc<Entry>> {
        self.table.get(bucket, key, now).filter(|entry| entry.is_fresh(now))
    }

    /// Returns only the bytes of a local hit, which needs no allocation, if its content type is `accepted`.
    pub(crate) fn local_value(&self, bucket: &Bucket, key: &[u8], accepted: fn(Option<&str>) -> bool) -> Option<Bytes> {
        let catalog = self.catalog();
        let bucket = catalog.buckets.get(bucket).filter(|bucket| bucket.reads_one)?;
        let entry = self.fresh_entry(bucket, key, self.env.clock.now())?;
        if !accepted(entry.record.content_type.as_deref()) {
            return None;
        }

        let value = entry.record.value.clone()?;
        self.metrics.cache.hits.inc();
        Some(value)
    }

    /// Returns a local hit with its tokens and metadata, unless it is older than the session `floor`.
    pub(crate) fn local_answer(
        &self,
        bucket: &CacheBucket,
        key: &Key,
        floor: Option<&FloorToken>,
    ) -> Option<ReadAnswer> {
        let now = self.env.clock.now();
        let entry = self.fresh_entry(bucket, key.as_bytes(), now)?;
        if self.must_bypass(bucket, key, &entry, floor) {
            return None;
        }
        Some(self.respond(bucket, entry.partition, CacheOutcome::Hit, Some(&entry), now))
    }

    /// Answers a read that has no local hit. Returns `None` if the caller must read the backing bucket instead.
    pub(crate) async fn read(
        self: &Arc<Self>,
        bucket: &Arc<CacheBucket>,
        key: &Key,
        options: &ReadOptions,
    ) -> Result<Option<ReadAnswer>, Error> {
        let target = Target::new(bucket, key);

        // Above a level of one, the result must be as new as the backing bucket, or as that many owners.
        let began = self.env.clock.now();
        let floor = match bucket.backing() {
            _ if options.r.is_one() => VersionFloor::default(),
            Some(_) => return Ok(None),
            None => Box::pin(self.compare_owners(&target, options.r, options.timeout)).await?,
        };
        let timeout = options.timeout.saturating_sub(self.env.clock.now().since(began));

        // A cache with an origin loads the key itself, and one with a backing bucket grants leases in `backed_lease`.
        let has_loader = options.on_miss == OnMiss::Lease;
        let load = (has_loader && bucket.source == Source::Callers).then(|| self.env.entropy.u64());
        let (grantor, result) = self.lookup(&target, load, timeout).await;
        let found = self.or_stale(&target, result).inspect_err(|_| self.count(CacheOutcome::Miss))?;
        floor.check(&found)?;

        // A session may have seen a newer version in the backing bucket.
        let Found { outcome, entry } = found;
        if entry.as_ref().is_some_and(|entry| self.must_bypass(bucket, key, entry, options.floor.as_ref())) {
            self.count(CacheOutcome::Miss);
            return Ok(None);
        }

        let reported = match outcome {
            LookupOutcome::Hit => CacheOutcome::Hit,
            LookupOutcome::Stale => CacheOutcome::Stale,
            LookupOutcome::Loaded | LookupOutcome::LoadedOnce => CacheOutcome::Loaded,
            LookupOutcome::Miss | LookupOutcome::Leased | LookupOutcome::Unavailable => CacheOutcome::Miss,
            // Not with a backing bucket, whose responses must carry its context and floor.
            LookupOutcome::Pending if has_loader && bucket.backing().is_none() => CacheOutcome::Pending,
            LookupOutcome::Pending => {
                self.count(CacheOutcome::Miss);
                let detail = format!(
                    "{}/{key} is still being loaded after {:?}; retry, or read with a longer timeout",
                    bucket.name, options.timeout
                );
                return Err(Error::refused(ErrorCode::ReadTimeout, detail));
            }
        };

        let lease = load.filter(|_| outcome == LookupOutcome::Leased).map(|load| Lease { grantor, load });
        let answer = self.respond(bucket, target.partition, reported, entry.as_deref(), self.env.clock.now());
        Ok(Some(ReadAnswer { cache: answer.cache.map(|status| CacheStatus { lease, ..status }), ..answer }))
    }

    /// Looks up a key at its first owner that can serve it, or else here. Also returns the node that answered.
    pub(super) async fn lookup(
        self: &Arc<Self>,
        target: &Target,
        lease: Option<u64>,
        timeout: Duration,
    ) -> (StoreId, Result<Found, Error>) {
        // A client hedges a read after half its timeout, and would lose a lease granted to the slower attempt.
        let deadline = self.env.clock.now() + if lease.is_some() { timeout / 3 } else { timeout };
        let has_backing = target.bucket.backing().is_some();

        // This node may be the only owner that kept a put, so it compares its own entry with the others' first.
        if !has_backing && self.table.peek(target).is_some() {
            Box::pin(self.revalidate(target, None, deadline, REVALIDATION_WAIT)).await;
            if let Some(entry) = self.fresh_entry(&target.bucket, target.key.as_bytes(), self.env.clock.now()) {
                return (self.me, Ok(Found::new(LookupOutcome::Hit, entry)));
            }
        }

        // Only the owners that rank before this node, so that all nodes agree on the one that loads.
        let mut provisional = None;
        for owner in self.ranked_owners(target).into_iter().take_while(|owner| *owner != self.me) {
            if self.contacts.is_unreachable(owner) {
                continue;
            }
            let Ok(_permit) = self.env.timeout(timeout, self.forwarded_reads.acquire()).await else {
                let detail = "too many cache reads on this node are waiting for loads; retry later";
                return (self.me, Err(Error::overloaded(detail)));
            };

            let reply = tokio::select! {
                biased;
                reply = self.lookup_at(owner, target, lease, deadline) => reply,
                () = self.until_unresponsive(owner, (timeout / 4).min(PEER_TIMEOUT)) => None,
            };
            match reply {
                // The next node may reach the backing bucket.
                Some(Ok(found)) if has_backing && found.entry.as_deref().is_some_and(Entry::is_provisional) => {
                    provisional = Some(found);
                }
                Some(result) => return (owner, or_provisional(result, provisional)),
                None => {}
            }
            self.metrics.cache.owner_fallbacks.inc();
        }

        (self.me, or_provisional(self.lookup_here(target, lease, None, deadline).await, provisional))
    }

    /// Queries `owner` and keeps a copy of its entry. Returns `None` if it cannot serve the key.
    async fn lookup_at(
        &self,
        owner: StoreId,
        target: &Target,
        lease: Option<u64>,
        deadline: Mono,
    ) -> Option<Result<Found, Error>> {
        // Taken before the request, so that an invalidation which overtakes the reply prevents the copy.
        let invalidations = self.table.invalidations(target);
        let requested = self.contacts.tick();

        let wait = deadline.since(self.env.clock.now());
        let status = self.status_for(owner);
        let own = self.table.peek(target);
        let caller = CallerTrace::current();
        let message = Lookup {
            key: target.to_wire(),
            lease,
            wait_ms: millis(wait),
            status,
            lacks_entry: own.is_none(),
            traceparent: caller.as_ref().map(|caller| caller.parent.traceparent()).unwrap_or_default(),
            tracestate: caller.map(|caller| caller.state.clone()).unwrap_or_default(),
        };
        let reply = self.peers.call(owner, &message, wait.saturating_add(PEER_TIMEOUT)).await.ok()?;

        if self.is_contradicted(target, &reply).await {
            return None;
        }

        if let Some(error) = &reply.error {
            // The load may have withdrawn the value, and this node must not fall back on its copy.
            if target.bucket.backing().is_none()
                && let Some(marker) = reply.record
            {
                self.table.adopt(target, marker);
            }
            return Error::from_peer_json(error.as_bytes()).ok().map(Err);
        }

        let outcome = reply.outcome();
        let Some(record) = reply.record else {
            return (outcome != LookupOutcome::Unavailable).then_some(Ok(Found::new(outcome, None)));
        };

        // An invalidation can reach this node before the owner, or instead of it.
        let recency = own.map_or(Recency::Current, |own| self.compare_with_own(target, &record, &own));
        if recency == Recency::Superseded {
            return None;
        }

        // The caller may have an entry that is not safe to keep for later reads.
        let now = self.env.clock.now();
        let entry = Entry::new(record, target.partition, requested, now);
        if reply.is_provisional {
            entry.mark_provisional(requested, now);
        } else if outcome != LookupOutcome::LoadedOnce
            && recency == Recency::Current
            && !self.may_be_unaware_of_gap(target, &entry, requested, now)
        {
            self.table.store_copy(target, &entry, invalidations, now);
        }
        Some(Ok(Found::new(outcome, entry)))
    }

    /// Returns whether another owner's entry predates a *gap*, a time in which invalidations may have been lost. This node
    /// has recorded the gap, but that owner perhaps not yet, and nothing would invalidate a copy of the entry.
    fn may_be_unaware_of_gap(&self, target: &Target, entry: &Entry, requested: u64, now: Mono) -> bool {
        if target.bucket.backing().is_none() || self.env.buggify.injects(Bug::CacheCopiesAfterGap) {
            return false;
        }
        let gap = self.table.suspicion.suspect_before(&target.bucket, Some(&target.key), now);
        entry.record.version < gap && Duration::from_micros(requested.saturating_sub(gap)) < 2 * CONTACT_TIME
    }

    /// Returns whether an owner that the reply's sender cannot reach has, or may have, a newer record.
    async fn is_contradicted(&self, target: &Target, reply: &LookupReply) -> bool {
        if reply.out_of_contact.is_empty() || self.env.buggify.injects(Bug::CacheTrustsIsolatedOwner) {
            return false;
        }

        let owners: Vec<_> = reply.out_of_contact.iter().filter_map(|owner| StoreId::from_slice(owner)).collect();
        let probed = Box::pin(self.probe(target, owners, u64::MAX, REVALIDATION_WAIT)).await;
        if target.bucket.backing().is_some() {
            // A node that responds here may have sent an invalidation that the sender has missed.
            return !probed.responders.is_empty();
        }
        let version = reply.record.as_ref().map_or(0, |record| record.version);
        probed.written > version || probed.records.last().is_some_and(|(_, newest)| newest.version > version)
    }

    /// Completes when `owner` misses a ping. This distinguishes a hung owner from one that waits for a slow source.
    async fn until_unresponsive(&self, owner: StoreId, interval: Duration) {
        loop {
            self.env.clock.sleep(interval).await;
            if self.peers.call(owner, &Ping {}, interval).await.is_err() {
                return;
            }
        }
    }

    fn respond(
        &self,
        bucket: &CacheBucket,
        partition: PartitionId,
        outcome: CacheOutcome,
        entry: Option<&Entry>,
        now: Mono,
    ) -> ReadAnswer {
        self.count(outcome);
        self.answer(bucket, partition, outcome, entry, now)
    }

    /// Builds a response without counting it.
    pub(super) fn answer(
        &self,
        bucket: &CacheBucket,
        partition: PartitionId,
        outcome: CacheOutcome,
        entry: Option<&Entry>,
        now: Mono,
    ) -> ReadAnswer {
        let nothing = CacheRecord::default();
        let (record, age_ms) = entry.map_or((&nothing, 0), |entry| (&entry.record, entry.age_ms(now)));
        let expires_at =
            self.peers.clock().now().estimate() + Duration::from_millis(record.ttl_ms.saturating_sub(age_ms));

        let status = CacheStatus { outcome, age: Duration::from_millis(age_ms), lease: None };
        ReadAnswer { cache: Some(status), ..answer_of(record, expires_at, bucket.counted(partition, 1)) }
    }

    fn count(&self, outcome: CacheOutcome) {
        let metrics = &self.metrics.cache;
        match outcome {
            CacheOutcome::Hit => metrics.hits.inc(),
            CacheOutcome::Stale => metrics.stale_hits.inc(),
            CacheOutcome::Loaded | CacheOutcome::Miss => metrics.misses.inc(),
            CacheOutcome::Pending => return,
        };
    }
}

/// Returns an earlier owner's provisional entry, unless `result` has an entry.
fn or_provisional(result: Result<Found, Error>, provisional: Option<Found>) -> Result<Found, Error> {
    match provisional {
        Some(found) if !result.as_ref().is_ok_and(|found| found.entry.is_some()) => Ok(found),
        _ => result,
    }
}
