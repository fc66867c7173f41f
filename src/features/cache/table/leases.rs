//! The leases of keys that a backing bucket lacks.
//!
//! They are apart from the node's own loads, which go on meanwhile: a plain read never waits for a caller's loader.

use tokio::sync::watch;

use super::{Load, LoadResult, MAX_GRANTS_PER_KEY, Table, owned_key};
use crate::features::cache::catalog::Target;
use crate::features::cache::entry::Entry;
use crate::features::cache::messages::{BackingVersion, CacheRecord};
use crate::kv::Error;
use crate::kv::cache::{LEASE_TIME, MAX_LOAD_TIME};
use crate::protocol::types::Mono;

/// A loader's right to replace one "not found" of the backing bucket.
pub(super) struct BackedLease {
    /// Dropping it wakes the waiting callers.
    pub(super) load: Load,
    pub(super) expires: Mono,
    /// The time from which another caller may load the key too.
    exclusive_until: Mono,
    absence: BackingVersion,
}

/// The answer to a request for a lease.
pub(in crate::features::cache) enum LeaseStep {
    Granted,
    /// Another caller has the lease, until this channel closes or this time passes.
    Wait(watch::Receiver<LoadResult>, Mono),
    /// The entry has changed since the lookup.
    Outdated,
    /// This node has no entry that a fill could replace.
    Unavailable,
}

fn records_absence(entry: &Entry, absence: &BackingVersion) -> bool {
    entry.record.absence_in_store().is_some_and(|own| own.floor == absence.floor)
}

impl Table {
    /// Grants a lease if the key's entry still records `absence`, and no other caller has one.
    pub(in crate::features::cache) fn request_lease(
        &self,
        target: &Target,
        id: u64,
        absence: &BackingVersion,
        now: Mono,
    ) -> Result<LeaseStep, Error> {
        let mut stripe = self.lock(target);
        match self.peek(target).filter(|entry| !entry.is_provisional()) {
            None => return Ok(LeaseStep::Unavailable),
            Some(entry) if !records_absence(&entry, absence) => return Ok(LeaseStep::Outdated),
            Some(_) => {}
        }

        let key = owned_key(target);
        if let Some(latest) = stripe.leases.get(&key).and_then(|leases| leases.last()) {
            let until = latest.expires.min(latest.exclusive_until);
            if now < until {
                return Ok(LeaseStep::Wait(latest.load.result.subscribe(), until));
            }
        }

        let load = self.new_load(id)?;
        let leases = stripe.leases.entry(key).or_default();
        leases.retain(|lease| now < lease.expires);
        // The oldest loaders are the closest to their results.
        leases.truncate(MAX_GRANTS_PER_KEY - 1);
        let (expires, exclusive_until) = (now + LEASE_TIME, now + MAX_LOAD_TIME);
        leases.push(BackedLease { load, expires, exclusive_until, absence: absence.clone() });
        Ok(LeaseStep::Granted)
    }

    /// Ends a lease. Returns whether `loaded` has become the key's entry.
    pub(in crate::features::cache) fn end_lease(
        &self,
        target: &Target,
        id: u64,
        loaded: Option<CacheRecord>,
        now: Mono,
    ) -> bool {
        let mut stripe = self.lock(target);
        let key = owned_key(target);
        let Some(leases) = stripe.leases.get_mut(&key) else { return false };
        let Some(position) = leases.iter().position(|lease| lease.load.id == id) else { return false };
        let lease = leases.remove(position);
        if leases.is_empty() {
            stripe.leases.remove(&key);
        }

        // A reload can find a write before its invalidation arrives, which then revokes nothing.
        let entry = self.peek(target).filter(|entry| records_absence(entry, &lease.absence) && !entry.is_provisional());
        let Some((loaded, entry)) = loaded.zip(entry) else { return false };

        // The result is as suspect as the absence that it rests on.
        let backing = Some(Box::new(BackingVersion { is_from_loader: true, ..lease.absence }));
        let record = CacheRecord { backing, version: entry.record.version, ..loaded };
        self.set(target, &Entry::new(record, target.partition, entry.validated(), now), now);
        stripe.leases.remove(&key);
        true
    }

    /// Returns the record to keep after a load. A read of the store that overlapped a fill must not undo it.
    pub(super) fn unless_filled(&self, target: &Target, loaded: CacheRecord, now: Mono) -> CacheRecord {
        let Some(absence) = loaded.absence_in_store() else { return loaded };
        let is_fill = |entry: &Entry| entry.record.absence_behind_load().is_some_and(|own| own.floor == absence.floor);
        let entry = self.get(&target.bucket, target.key.as_bytes(), now);
        let filled = entry.filter(|entry| entry.is_fresh(now) && is_fill(entry));
        filled.map_or(loaded, |entry| entry.to_wire(now))
    }
}
