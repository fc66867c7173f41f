//! Lookups and loads at the node that acts as a key's first owner.

use std::sync::Arc;

use tracing::debug;

use super::backing;
use super::catalog::{CacheBucket, Source, Target};
use super::entry::{Entry, record_of};
use super::handoff::{self, Departing, Handoff};
use super::messages::{CacheRecord, LookupOutcome, UpdateLease};
use super::origin::{LoadError, OriginRequest};
use super::revalidate::REVALIDATION_WAIT;
use super::state::{Cache, PEER_TIMEOUT};
use super::table::{Finished, Found, Load, Step};
use crate::kv::Error;
use crate::kv::admin::cache_ttl_required;
use crate::kv::cache::{LEASE_TIME, Lease, LeaseUpdate};
use crate::platform::env::Bug;
use crate::platform::request::{self, CallerTrace, OpenSpan, RequestContext};
use crate::protocol::types::{Key, Mono, StoreId};

impl Cache {
    /// Looks up a key on this node, waiting for its load until `deadline`. A caller with a loader passes a `lease` ID.
    /// The node `lacking` has just reported that it has no entry.
    pub(super) async fn lookup_here(
        self: &Arc<Self>,
        target: &Target,
        lease: Option<u64>,
        lacking: Option<StoreId>,
        deadline: Mono,
    ) -> Result<Found, Error> {
        if target.bucket.backing().is_some() {
            let found = Box::pin(self.lookup_backed(target, deadline)).await?;
            let Some(lease) = lease else { return Ok(found) };
            return Box::pin(self.lease_here(target, lease, found, deadline)).await;
        }
        self.lookup_or_load(target, lease, lacking, deadline).await
    }

    /// Reloads a suspect entry. A node that is cut off from the store keeps serving it.
    async fn lookup_backed(self: &Arc<Self>, target: &Target, deadline: Mono) -> Result<Found, Error> {
        self.wait_until_members_know(&target.bucket, deadline).await;
        let now = self.env.clock.now();
        let started = self.contacts.tick();
        let suspect = self.table.peek(target).filter(|entry| self.table.is_suspect(target, entry, now));
        if let Some(entry) = suspect.filter(|entry| entry.is_usable_on_error(now)) {
            self.metrics.cache.revalidations.inc();
            let result =
                self.lookup_or_load(target, None, None, now + REVALIDATION_WAIT.min(deadline.since(now) / 2)).await;
            if result.as_ref().is_ok_and(|found| found.outcome != LookupOutcome::Pending) {
                return result;
            }
            if target.bucket.replicas(&target.key).any(|replica| self.contacts.is_out_of_contact(replica)) {
                entry.mark_provisional(started, self.env.clock.now());
            }
        }
        self.lookup_or_load(target, None, None, deadline).await
    }

    async fn lookup_or_load(
        self: &Arc<Self>,
        target: &Target,
        lease: Option<u64>,
        mut lacking: Option<StoreId>,
        deadline: Mono,
    ) -> Result<Found, Error> {
        let has_source = target.bucket.source != Source::Callers;
        let mut has_waited = false;
        loop {
            if target.bucket.backing().is_none() {
                self.revalidate(target, lacking.take(), deadline, REVALIDATION_WAIT).await;
                // Contact may have changed again, and a suspect entry must not be mistaken for a miss.
                let now = self.env.clock.now();
                if now < deadline && self.table.peek(target).is_some() && self.table.needs_peers(target, now) {
                    continue;
                }
            }

            let now = self.env.clock.now();
            // A caller that has waited may have left, and its lease would block the key. It must request one again.
            let load_id = if has_source {
                Some(self.env.entropy.u64())
            } else if has_waited {
                None
            } else {
                lease
            };

            let (mut result, until) = match self.table.next_step(target, load_id, now)? {
                Step::Serve(Found { outcome: LookupOutcome::Miss, .. }) if has_waited => {
                    return Ok(Found::new(LookupOutcome::Pending, None));
                }
                Step::Serve(found) => return Ok(found),
                Step::Wait(result, expires) => (result, expires.min(deadline)),
                Step::Load(load, previous) => {
                    self.metrics.cache.loads.inc();
                    if !has_source {
                        let stale = previous.filter(|entry| entry.is_usable_on_error(now));
                        return Ok(Found::new(LookupOutcome::Leased, stale));
                    }
                    let result = load.result.subscribe();
                    // Spawned, so that the load survives the cancellation of the read that started it.
                    let name = if target.bucket.backing().is_some() { "backing load" } else { "origin load" };
                    let span = OpenSpan::of_step(name, RequestContext::current_trace());
                    let trace = span.as_ref().map(|span| span.trace).or_else(RequestContext::current_trace);
                    let context = RequestContext { caller: CallerTrace::current(), ..RequestContext::of_trace(trace) };
                    self.env.tasks.spawn(context.scope(Arc::clone(self).run_load(target.clone(), load, span)));
                    if let Some(stale) = previous.filter(|entry| entry.is_usable_during_load(now)) {
                        return Ok(Found::new(LookupOutcome::Stale, stale));
                    }
                    (result, deadline)
                }
            };

            let loaded = async { result.wait_for(Option::is_some).await.ok().and_then(|result| result.clone()) };
            let waiting = request::Step::start("wait for load", now);
            let loaded = self.env.timeout(until.since(now), loaded).await;
            waiting.end(self.env.clock.now());

            if let Ok(Some(result)) = loaded {
                return result;
            }
            if self.env.clock.now() >= deadline {
                return Ok(Found::new(LookupOutcome::Pending, None));
            }
            has_waited = true;
        }
    }

    /// Substitutes this node's stale entry, if it is still usable, for a load that failed or has not finished.
    pub(super) fn or_stale(&self, target: &Target, result: Result<Found, Error>) -> Result<Found, Error> {
        if result.as_ref().is_ok_and(|found| found.outcome != LookupOutcome::Pending) {
            return result;
        }
        let now = self.env.clock.now();
        match self.table.get(&target.bucket, target.key.as_bytes(), now) {
            // The store's "not found" is no answer for a caller that waits for another's loader.
            Some(entry) if result.is_ok() && entry.record.absence_in_store().is_some() => result,
            Some(entry) if entry.is_usable_on_error(now) => Ok(Found::new(LookupOutcome::Stale, entry)),
            _ => result,
        }
    }

    async fn run_load(self: Arc<Self>, target: Target, load: Arc<Load>, span: Option<OpenSpan>) {
        let started = self.env.clock.now();
        let loaded = self.fetch(&target, self.table.peek(&target).as_deref()).await;
        let now = self.env.clock.now();
        if let Some((span, failure)) = span.zip(loaded.as_ref().err()) {
            span.fail(if failure.error.is_origin_failure() { "origin_failed" } else { failure.error.code.as_str() });
        }
        self.metrics.cache.load_seconds.observe(now.since(started).as_secs_f64());
        let (record, error) = match loaded {
            Ok(record) => (Some(self.with_jitter(&target, record)), None),
            Err(LoadError { error, withdraws }) => {
                debug!(bucket = %target.bucket.name, error = error.code.as_str(), "cannot load a key into the cache");
                self.metrics.cache.load_failures.inc();
                (withdraws.then(CacheRecord::default), Some(error))
            }
        };

        // The key may have moved during the load.
        let current = self.bucket(&target.bucket.name).filter(|current| current.namespace == target.bucket.namespace);
        let target = Target::new(current.as_ref().unwrap_or(&target.bucket), &target.key);
        if let Some(finished) = self.table.finish(&target, load.id, record.clone(), error.clone()) {
            if finished.supersedes.is_some() {
                self.report_change(&target);
            }
            return self.publish(&target, finished).await;
        }
        // The waiting reads began before the invalidation, so they may still have this value. Making them load again
        // would starve the readers of a frequently written key.
        let once = Entry::new(record.unwrap_or_default(), target.partition, 0, now);
        load.result.send_replace(Some(error.map_or(Ok(Found::new(LookupOutcome::LoadedOnce, once)), Err)));
    }

    /// Drops the other owners' copies of a value that a load has replaced, which they could otherwise serve as stale. If the key
    /// has moved during the load, passes the entry to a new owner.
    async fn publish(self: &Arc<Self>, target: &Target, finished: Finished) {
        if let Some(marker) = finished.supersedes
            && target.bucket.backing().is_none()
            && !self.env.buggify.injects(Bug::CacheLoadKeepsCopies)
        {
            self.deliver(target, &marker, self.local_owners(target).filter(|owner| *owner != self.me), PEER_TIMEOUT);
        }

        if let Some((bucket, entry)) = finished.moved.filter(|(bucket, _)| Handoff::applies_to(bucket)) {
            let departing = Departing { bucket, key: target.key.as_bytes().clone(), entry };
            let _timed_out = self.env.timeout(REVALIDATION_WAIT, Box::pin(handoff::send(self, vec![departing]))).await;
        }
    }

    async fn fetch(&self, target: &Target, previous: Option<&Entry>) -> Result<CacheRecord, LoadError> {
        let host = self.host.get().ok_or_else(|| Error::not_serving("this node is starting"))?;
        let Source::Origin(template) = &target.bucket.source else {
            let previous = if self.env.buggify.injects(Bug::LoadIgnoresAwaitedWrites) { None } else { previous };
            return Ok(backing::load(&**host, target, previous, &*self.env.clock).await?);
        };
        let request = OriginRequest {
            target,
            template,
            previous: previous.map(|entry| &entry.record),
            options: &host.options(),
            max_bytes: host.rules(&target.bucket.name).map_or(0, |rules| rules.max_value),
        };
        self.origins.fetch(&self.env, &request).await
    }

    fn with_jitter(&self, target: &Target, mut record: CacheRecord) -> CacheRecord {
        let fresh_for = record.ttl_ms.saturating_sub(record.age_ms);
        record.ttl_ms -= target.bucket.jitter_ms(fresh_for, &self.env.entropy);
        record
    }

    /// Delivers a loader's report to the node that granted its lease.
    pub(crate) async fn update_lease(
        self: &Arc<Self>,
        bucket: &Arc<CacheBucket>,
        key: &Key,
        lease: Lease,
        update: LeaseUpdate,
    ) -> Result<(), Error> {
        let target = Target::new(bucket, key);
        let renew = update == LeaseUpdate::Renew;
        let loaded = match update {
            LeaseUpdate::Fill(value, ttl) => {
                Some((Some(value), ttl.within(Some(bucket.ttl)).ok_or_else(cache_ttl_required)?))
            }
            LeaseUpdate::Absent => Some((None, bucket.ttl)),
            LeaseUpdate::Renew | LeaseUpdate::Release => None,
        };
        let record = loaded
            .map(|(value, ttl)| bucket.with_lifetimes(record_of(value, self.peers.clock().now().estimate()), ttl));
        let message = UpdateLease { key: target.to_wire(), lease: lease.load, renew, record };
        if lease.grantor == self.me {
            self.update_lease_here(&target, message).await;
        } else if let Err(error) = self.peers.call(lease.grantor, &message, LEASE_TIME).await {
            debug!(%error, "cannot reach the node that granted a cache lease");
        }
        Ok(())
    }

    pub(super) async fn update_lease_here(self: &Arc<Self>, target: &Target, message: UpdateLease) {
        let now = self.env.clock.now();
        if message.renew {
            return self.table.renew(target, message.lease, now);
        }
        let record = message.record.map(|record| self.with_jitter(target, record));
        if target.bucket.backing().is_some() {
            return Box::pin(self.end_lease_here(target, message.lease, record)).await;
        }

        let has_failed = record.is_none();
        if let Some(finished) = self.table.finish(target, message.lease, record, None) {
            self.metrics.cache.load_failures.inc_by(has_failed.into());
            if !has_failed {
                self.report_change(target);
            }
            self.publish(target, finished).await;
        }
    }
}
