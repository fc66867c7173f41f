//! Lets a caller's loader fill a key that the backing bucket lacks.
//!
//! The loaded record takes the place of the store's "not found", and keeps its version. So whatever would invalidate that
//! "not found" invalidates the loaded value. A fill needs a lease that no invalidation has revoked, and an entry that
//! still records the same absence. So a load that began before a write never fills after it.

use std::sync::Arc;

use super::backing::write_marker;
use super::catalog::{CacheBucket, Target};
use super::entry::Entry;
use super::invalidate::Required;
use super::messages::{BackingVersion, CacheRecord, LookupOutcome};
use super::revalidate::REVALIDATION_WAIT;
use super::state::{Cache, PEER_TIMEOUT};
use super::table::{Found, LeaseStep};
use crate::kv::cache::{CacheOutcome, CacheStatus, Lease};
use crate::kv::{Error, ReadAnswer, ReadOptions};
use crate::protocol::types::{Key, Mono};

impl CacheRecord {
    /// Returns the version at which the backing bucket had no value, if the record says only that.
    pub(super) fn absence_in_store(&self) -> Option<&BackingVersion> {
        let is_absence = |version: &&BackingVersion| {
            self.value.is_none() && version.awaited.is_none() && !version.has_siblings && !version.is_from_loader
        };
        self.backing.as_deref().filter(is_absence)
    }

    /// Returns the version at which the backing bucket had no value, if the record is a loader's result.
    pub(super) fn absence_behind_load(&self) -> Option<&BackingVersion> {
        self.backing.as_deref().filter(|version| version.is_from_loader)
    }
}

impl Cache {
    /// Continues a caller's read that has found no value: gets the lease, or the result of another caller's loader.
    pub(crate) async fn lease_missing_key(
        self: &Arc<Self>,
        bucket: &Arc<CacheBucket>,
        key: &Key,
        options: &ReadOptions,
        missing: ReadAnswer,
    ) -> Result<ReadAnswer, Error> {
        let target = Target::new(bucket, key);
        let is_result = |entry: &Entry| {
            // Above a level of one, the store has just shown that a copy of its value is outdated.
            let may_serve = options.r.is_one() || entry.record.absence_behind_load().is_some();
            may_serve
                && entry.record.absence_in_store().is_none()
                && !self.must_bypass(bucket, key, entry, options.floor.as_ref())
        };
        let serve =
            |entry: &Entry| self.answer(bucket, target.partition, CacheOutcome::Hit, Some(entry), self.env.clock.now());
        let report =
            |outcome, lease| ReadAnswer { cache: Some(CacheStatus { lease, ..CacheStatus::new(outcome) }), ..missing };

        // A loader's "not found" is a local hit like any other.
        if let Some(entry) =
            self.fresh_entry(bucket, key.as_bytes(), self.env.clock.now()).filter(|entry| is_result(entry))
        {
            return Ok(serve(&entry));
        }

        let load = self.env.entropy.u64();
        let (owner, found) = self.lookup(&target, Some(load), options.timeout).await;
        let Found { outcome, entry } = found?;
        let grantor = match (outcome, entry) {
            (LookupOutcome::Leased, _) => owner,
            (LookupOutcome::Pending, _) => return Ok(report(CacheOutcome::Pending, None)),
            (_, Some(entry)) if is_result(&entry) => return Ok(serve(&entry)),
            // The owner could not keep the result, or runs release 0.8.0. The caller loads, under a lease that fills nothing.
            _ => self.me,
        };
        Ok(report(CacheOutcome::Miss, Some(Lease { grantor, load })))
    }

    /// Grants the lease if a lookup on this node has `found` that the store has no value, or waits for its holder.
    pub(super) async fn lease_here(
        &self,
        target: &Target,
        id: u64,
        found: Found,
        deadline: Mono,
    ) -> Result<Found, Error> {
        let absence = found.entry.as_deref().and_then(|entry| entry.record.absence_in_store());
        let Some(absence) = absence.filter(|_| found.outcome != LookupOutcome::LoadedOnce) else { return Ok(found) };

        let now = self.env.clock.now();
        match self.table.request_lease(target, id, absence, now)? {
            LeaseStep::Granted => {
                self.metrics.cache.loads.inc();
                return Ok(Found::new(LookupOutcome::Leased, None));
            }
            LeaseStep::Unavailable => return Ok(found),
            LeaseStep::Outdated => {}
            LeaseStep::Wait(mut end, until) => {
                drop(self.env.timeout(until.min(deadline).since(now), end.changed()).await)
            }
        }

        // A caller that has waited may have left, and its lease would block the key. It must request one again.
        let entry = self.fresh_entry(&target.bucket, target.key.as_bytes(), self.env.clock.now());
        Ok(match entry.filter(|entry| entry.record.absence_in_store().is_none()) {
            Some(entry) => Found::new(LookupOutcome::Hit, entry),
            None => Found::new(LookupOutcome::Pending, None),
        })
    }

    /// Ends a lease that this node has granted, and stores the loader's result if it has one.
    pub(super) async fn end_lease_here(self: &Arc<Self>, target: &Target, id: u64, loaded: Option<CacheRecord>) {
        self.metrics.cache.load_failures.inc_by(loaded.is_none().into());
        if !self.table.end_lease(target, id, loaded, self.env.clock.now()) {
            return;
        }
        self.report_change(target);

        // The other owners may have copies of the "not found", which the caller's next read must not get.
        let others = self.local_owners(target).filter(|owner| *owner != self.me);
        let mut delivery = self.deliver(target, &write_marker(None), others, PEER_TIMEOUT);
        let deadline = self.env.clock.now() + REVALIDATION_WAIT;
        // Cannot fail, because no owner is required.
        let _ = self.confirm(target, &mut delivery, &Required::default(), deadline, deadline).await;
    }
}
