//! Lookups and loads at the node that acts as a key's first owner.

use std::sync::Arc;

use tracing::debug;

use super::backing;
use super::catalog::{CacheBucket, Source, Target};
use super::entry::{Entry, record_of};
use super::origin::OriginRequest;
use super::settings::ttl_required;
use super::state::Cache;
use super::table::{Found, Load, Step};
use crate::env::bugs;
use crate::kv::cache::{LEASE_TIME, Lease, LeaseUpdate};
use crate::kv::{Error, ErrorCode};
use crate::transport::messages::cache::{CacheRecord, LookupOutcome, UpdateLease};
use crate::types::{Key, Mono};

impl Cache {
    /// Looks up a key on this node, waiting for its load until `deadline`. A caller with a loader passes a `lease` ID.
    pub(super) async fn lookup_here(
        self: &Arc<Self>,
        target: &Target,
        lease: Option<u64>,
        deadline: Mono,
    ) -> Result<Found, Error> {
        let has_source = target.bucket.source != Source::Callers;
        loop {
            let now = self.env.clock.now();
            let load_id = if has_source { Some(self.env.entropy.u64()) } else { lease };
            let (mut result, until) = match self.table.next_step(target, load_id, now)? {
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
                    self.env.tasks.spawn(Arc::clone(self).run_load(target.clone(), load, previous.clone()));
                    if let Some(stale) = previous.filter(|entry| entry.is_usable_during_load(now)) {
                        return Ok(Found::new(LookupOutcome::Stale, stale));
                    }
                    (result, deadline)
                }
            };
            let loaded = async { result.wait_for(Option::is_some).await.ok().and_then(|result| result.clone()) };
            if let Ok(Some(result)) = self.env.timeout(until.since(now), loaded).await {
                return result;
            }
            if self.env.clock.now() >= deadline {
                return Ok(Found::new(LookupOutcome::Pending, None));
            }
        }
    }

    /// Substitutes this node's stale entry, if it is still usable, for a load that failed or has not finished.
    pub(super) fn or_stale(&self, target: &Target, result: Result<Found, Error>) -> Result<Found, Error> {
        if result.as_ref().is_ok_and(|found| found.outcome != LookupOutcome::Pending) {
            return result;
        }
        match self.table.get(&target.bucket, target.key.as_bytes()) {
            Some(entry) if entry.is_usable_on_error(self.env.clock.now()) => {
                Ok(Found::new(LookupOutcome::Stale, entry))
            }
            _ => result,
        }
    }

    async fn run_load(self: Arc<Self>, target: Target, load: Arc<Load>, previous: Option<Arc<Entry>>) {
        let started = self.env.clock.now();
        let loaded = self.fetch(&target, previous.as_deref()).await.map(|record| self.loaded_entry(&target, record));
        let now = self.env.clock.now();
        self.metrics.cache.load_seconds.observe(now.since(started).as_secs_f64());
        let was_current = self.table.finish(&target, load.id, loaded.as_ref().ok(), now);
        let result = match loaded {
            Ok(_) if was_current => return,
            // The waiting reads began before the invalidation, so they may still have this value. Making them load
            // again would starve the readers of a frequently written key.
            Ok(entry) => Ok(Found::new(LookupOutcome::LoadedOnce, entry)),
            Err(error) => {
                debug!(bucket = %target.bucket.name, %error, "cannot load a key into the cache");
                self.metrics.cache.load_failures.inc();
                Err(error)
            }
        };
        load.result.send_replace(Some(result));
    }

    async fn fetch(&self, target: &Target, previous: Option<&Entry>) -> Result<CacheRecord, Error> {
        let host = self.host.get().ok_or_else(|| Error::refused(ErrorCode::NotServing, "this node is starting"))?;
        let Source::Origin(template) = &target.bucket.source else {
            let previous = previous.filter(|_| !self.env.buggify.breaks(bugs::LOAD_IGNORES_AWAITED_WRITES));
            return backing::load(&**host, target, previous, &*self.env.clock).await;
        };
        let request = OriginRequest {
            target,
            template,
            previous: previous.map(|entry| &entry.record),
            options: &host.options(),
            max_bytes: host.max_value(&target.bucket.name),
        };
        self.origins.fetch(&self.env, &request).await.map_err(|failure| failure.error)
    }

    fn loaded_entry(&self, target: &Target, mut record: CacheRecord) -> Arc<Entry> {
        let fresh_for = record.ttl_ms.saturating_sub(record.age_ms);
        record.ttl_ms -= target.bucket.jitter_ms(fresh_for, &self.env.entropy);
        Entry::new(record, target.partition, self.env.clock.now())
    }

    /// Delivers a loader's report to the node that granted its lease.
    pub(crate) async fn update_lease(
        &self,
        bucket: &Arc<CacheBucket>,
        key: &Key,
        lease: Lease,
        update: LeaseUpdate,
    ) -> Result<(), Error> {
        let (target, renew) = (Target::new(bucket, key), update == LeaseUpdate::Renew);
        let loaded = match update {
            LeaseUpdate::Fill(value, ttl) => {
                Some((Some(value), ttl.within(Some(bucket.ttl)).ok_or_else(ttl_required)?))
            }
            LeaseUpdate::Absent => Some((None, bucket.ttl)),
            LeaseUpdate::Renew | LeaseUpdate::Release => None,
        };
        let record = loaded.map(|(value, ttl)| bucket.with_lifetimes(record_of(value, self.env.clock.wall()), ttl));
        let message = UpdateLease { key: target.to_wire(), lease: lease.load, renew, record };
        if lease.grantor == self.me {
            self.update_lease_here(&target, message);
        } else if let Err(error) = self.peers.send(lease.grantor, &message, LEASE_TIME).await {
            debug!(%error, "cannot reach the node that granted a cache lease");
        }
        Ok(())
    }

    pub(super) fn update_lease_here(&self, target: &Target, message: UpdateLease) {
        let now = self.env.clock.now();
        if message.renew {
            return self.table.renew(target, message.lease, now);
        }
        let entry = message.record.map(|record| self.loaded_entry(target, record));
        if self.table.finish(target, message.lease, entry.as_ref(), now) && entry.is_none() {
            self.metrics.cache.load_failures.inc();
        }
    }
}
