//! Client reads: the local copy, then the key's first owner that responds, then a local load.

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
use crate::kv::cache::{CacheOutcome, CacheRead, CacheStatus, Lease, OnMiss};
use crate::kv::millis;
use crate::kv::{Error, ErrorCode, FloorToken, ReadOptions};
use crate::platform::env::{Bug, bugs};
use crate::platform::request::CallerTrace;
use crate::protocol::types::{Bucket, Key, Mono, PartitionId, StoreId};

impl Cache {
    /// Returns the key's entry if this node may serve it without asking anyone.
    #[inline]
    pub(super) fn fresh_entry(&self, bucket: &CacheBucket, key: &[u8], now: Mono) -> Option<Arc<Entry>> {
        self.table.get(bucket, key, now).filter(|entry| entry.is_fresh(now))
    }

    /// Returns the bytes of a fresh local value, if its content type is `accepted`.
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

    /// Answers a read from a fresh local entry.
    pub(crate) fn read_local(&self, bucket: &CacheBucket, key: &Key, floor: Option<&FloorToken>) -> Option<CacheRead> {
        let now = self.env.clock.now();
        let entry = self.fresh_entry(bucket, key.as_bytes(), now)?;
        if self.must_bypass(bucket, key, &entry, floor) {
            return None;
        }
        Some(self.respond(bucket, entry.partition, CacheOutcome::Hit, Some(&entry), now))
    }

    /// Reads a key through its first owner. Returns `None` if the caller must read the backing bucket instead.
    pub(crate) async fn read(
        self: &Arc<Self>,
        bucket: &Arc<CacheBucket>,
        key: &Key,
        options: &ReadOptions,
        on_miss: OnMiss,
    ) -> Result<Option<CacheRead>, Error> {
        let target = Target::new(bucket, key);
        let began = self.env.clock.now();
        let floor = match bucket.backing() {
            _ if options.r.is_one() => VersionFloor::default(),
            Some(_) => return Ok(None),
            None => Box::pin(self.compare_owners(&target, options.r, options.timeout)).await?,
        };
        let timeout = options.timeout.saturating_sub(self.env.clock.now().since(began)).max(options.timeout / 2);

        let wants_lease = on_miss == OnMiss::Lease && bucket.source == Source::Callers;
        let lease = if wants_lease { Some(self.env.entropy.u64()) } else { None };
        let (grantor, result) = self.lookup(&target, lease, timeout).await;
        let found = self.or_stale(&target, result).inspect_err(|_| self.count(CacheOutcome::Miss))?;
        floor.check(&found)?;

        let Found { outcome, entry } = found;
        let reported = match outcome {
            _ if entry.as_ref().is_some_and(|entry| self.must_bypass(bucket, key, entry, options.floor.as_ref())) => {
                self.count(CacheOutcome::Miss);
                return Ok(None);
            }
            LookupOutcome::Hit => CacheOutcome::Hit,
            LookupOutcome::Stale => CacheOutcome::Stale,
            LookupOutcome::Loaded | LookupOutcome::LoadedOnce => CacheOutcome::Loaded,
            LookupOutcome::Miss | LookupOutcome::Leased | LookupOutcome::Unavailable => CacheOutcome::Miss,
            // Not with a backing bucket, whose responses must carry its context and floor.
            LookupOutcome::Pending if on_miss == OnMiss::Lease && bucket.backing().is_none() => CacheOutcome::Pending,
            LookupOutcome::Pending => {
                self.count(CacheOutcome::Miss);
                let detail = format!(
                    "{}/{key} is still being loaded after {:?}; retry, or read with a longer timeout",
                    bucket.name, options.timeout
                );
                return Err(Error::refused(ErrorCode::ReadTimeout, detail));
            }
        };
        let read = self.respond(bucket, target.partition, reported, entry.as_deref(), self.env.clock.now());
        let lease = if outcome == LookupOutcome::Leased { lease.map(|load| Lease { grantor, load }) } else { None };
        Ok(Some(CacheRead { lease, ..read }))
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
        if target.bucket.backing().is_none() && self.table.peek(target).is_some() {
            // This node may be the only owner that kept a put.
            Box::pin(self.revalidate(target, None, deadline, REVALIDATION_WAIT)).await;
            if let Some(entry) = self.fresh_entry(&target.bucket, target.key.as_bytes(), self.env.clock.now()) {
                return (self.me, Ok(Found::new(LookupOutcome::Hit, entry)));
            }
        }
        // An owner that cannot read the store offers a provisional entry. It is served only if no node does better.
        let mut provisional = None;
        let or_provisional = |answer: (StoreId, Result<Found, Error>), provisional: Option<Found>| match provisional {
            Some(found) if !answer.1.as_ref().is_ok_and(|found| found.entry.is_some()) => (answer.0, Ok(found)),
            _ => answer,
        };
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
                Some(Ok(found))
                    if target.bucket.backing().is_some()
                        && found.entry.as_deref().is_some_and(Entry::is_provisional) =>
                {
                    provisional = Some(found);
                }
                Some(result) => return or_provisional((owner, result), provisional),
                None => {}
            }
            self.metrics.cache.owner_fallbacks.inc();
        }
        or_provisional((self.me, self.lookup_here(target, lease, None, deadline).await), provisional)
    }

    /// Queries `owner` and keeps a copy of its entry. Returns `None` if it cannot serve the key.
    async fn lookup_at(
        &self,
        owner: StoreId,
        target: &Target,
        lease: Option<u64>,
        deadline: Mono,
    ) -> Option<Result<Found, Error>> {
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
        let reply = self.peers.send(owner, &message, wait.saturating_add(PEER_TIMEOUT)).await.ok()?;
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

    /// Returns whether another owner's entry predates a gap that this node has recorded, and that owner perhaps not yet.
    /// Nothing would invalidate a copy of it.
    fn may_be_unaware_of_gap(&self, target: &Target, entry: &Entry, requested: u64, now: Mono) -> bool {
        if target.bucket.backing().is_none() || self.env.buggify.injects(Bug::CacheCopiesAfterGap) {
            return false;
        }
        let gap = self.table.suspicion.suspect_before(&target.bucket, Some(&target.key), now);
        entry.record.version < gap && Duration::from_micros(requested.saturating_sub(gap)) < 2 * CONTACT_TIME
    }

    /// Returns whether an owner that the reply's sender cannot reach has, or may have, a newer record.
    async fn is_contradicted(&self, target: &Target, reply: &LookupReply) -> bool {
        if reply.out_of_contact.is_empty() || self.env.buggify.breaks(bugs::CACHE_TRUSTS_ISOLATED_OWNER) {
            return false;
        }
        let owners: Vec<_> = reply.out_of_contact.iter().filter_map(|owner| StoreId::from_slice(owner)).collect();
        let probed = Box::pin(self.probe(target, owners, u64::MAX, REVALIDATION_WAIT)).await;
        if target.bucket.backing().is_some() {
            return !probed.responders.is_empty();
        }
        let version = reply.record.as_ref().map_or(0, |record| record.version);
        probed.written > version || probed.records.last().is_some_and(|(_, newest)| newest.version > version)
    }

    /// Completes when `owner` misses a ping. This distinguishes a hung owner from one that waits for a slow source.
    async fn until_unresponsive(&self, owner: StoreId, interval: Duration) {
        loop {
            self.env.clock.sleep(interval).await;
            if self.peers.send(owner, &Ping {}, interval).await.is_err() {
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
    ) -> CacheRead {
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
    ) -> CacheRead {
        let nothing = CacheRecord::default();
        let (record, age_ms) = entry.map_or((&nothing, 0), |entry| (&entry.record, entry.age_ms(now)));
        let expires_at =
            self.peers.clock().now().estimate() + Duration::from_millis(record.ttl_ms.saturating_sub(age_ms));
        CacheRead {
            answer: answer_of(record, expires_at, bucket.counted(partition, 1)),
            status: Some(CacheStatus { outcome, age: Duration::from_millis(age_ms) }),
            lease: None,
        }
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
