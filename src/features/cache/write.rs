//! Puts and deletes in a cache bucket that has no backing bucket.
//!
//! The coordinator first probes the region's owners, so that its version exceeds theirs and a retry is recognized
//! before any owner applies it. It then delivers the change to every owner. `reorder` handles a race with an atomic operation.

use std::sync::Arc;
use std::time::Duration;

use super::catalog::{CacheBucket, Target};
use super::entry::{KEEP_FOR_RELOAD_MS, answer_of, record_of};
use super::invalidate::{Required, owner_wait};
use super::messages::CacheRecord;
use super::redeliver::{Reach, Redelivery};
use super::revalidate::Probed;
use super::state::Cache;
use super::table::MAX_REQUESTS;
use crate::kv::admin::cache_ttl_required;
use crate::kv::{ETag, Error, ErrorCode, Lifetime, Outcome, Value, WriteAnswer, WriteOptions, request_of};
use crate::platform::env::Bug;
use crate::protocol::quorum::Level;
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{Digest, Key, Mono, ObjectId, Wall};

/// Stands for a write without an idempotency key in [`CacheRecord::requests`].
pub(super) const NO_REQUEST: u64 = 0;

/// Hashes an idempotency key together with its write.
fn request_hash(target: &Target, idempotency_key: &[u8], value: Option<&Value>) -> u64 {
    let id = ObjectId::new(target.bucket.name.clone(), target.key.clone());
    let (request, fingerprint) = request_of(idempotency_key, &id, value, Lifetime::default(), None);
    (u128::from_le_bytes(request.0) ^ u128::from_le_bytes(fingerprint.0)) as u64
}

/// Fails in a region whose join was aborted, because no node there would keep the write.
fn required_owners(target: &Target, level: Level) -> Result<Required, Error> {
    let home = &target.bucket.region;
    if target.bucket.layout().regions().all(|region| region != home) {
        let detail = format!("no member in region {home:?} owns cache entries yet; use another region");
        return Err(Error::refused(ErrorCode::QuorumUnavailable, detail));
    }
    Required::new(target, level)
}

impl Cache {
    pub(crate) async fn write(
        self: &Arc<Self>,
        bucket: &Arc<CacheBucket>,
        key: &Key,
        value: Option<Value>,
        options: &WriteOptions,
        first_attempt: Option<FirstAttempt>,
    ) -> Result<WriteAnswer, Error> {
        let _writing = self.stop.track_write();
        let target = Target::new(bucket, key);
        let began = self.env.clock.now();
        let wall = self.peers.clock().now().estimate();
        let ttl = options.ttl.within(Some(bucket.ttl)).ok_or_else(cache_ttl_required)?;
        let request = options.idempotency_key.as_ref().map(|key| request_hash(&target, key, value.as_ref()));
        let record = value.map(|value| bucket.with_lifetimes(record_of(Some(value), wall), ttl)).unwrap_or_default();
        self.table.check_size(&target, &record)?;
        self.check_reachable(&required_owners(&target, options.w)?)?;

        let (change, replayed) = self.assign_version(&target, record.clone(), request, first_attempt, options).await?;
        // The owners may have changed during the probe.
        let current = self.bucket(&bucket.name).filter(|current| current.namespace == bucket.namespace);
        let bucket = current.as_ref().unwrap_or(bucket);
        let mut target = Target::new(bucket, key);
        let required = required_owners(&target, options.w)?;
        let mut delivery = self.deliver(&target, &change, bucket.all_owners(target.partition), options.timeout);
        // An owner that used up the wait during the probe gets only as long as the others need.
        let wait = owner_wait(options.timeout);
        let optional_deadline = (began + wait).max(self.env.clock.now() + wait / 4);
        let deadline = began + options.timeout;
        let redelivery =
            Redelivery { cache: self, level: options.w, reach: Reach::AllRegions, optional_deadline, deadline };
        redelivery.confirm(&mut target, &mut delivery).await?;
        // A replay delivers a record that the first owner may have applied long ago.
        if delivery.is_overtaken && !replayed {
            Box::pin(self.reorder(&target, change.clone(), options.w, deadline)).await?;
        }
        if delivery.confirmed.is_empty() && !self.env.buggify.injects(Bug::CacheForgetsMissedWrites) {
            Box::pin(self.record_unconfirmed(&target, change.written, deadline)).await?;
        }

        let confirmed = self.local_owners(&target).filter(|owner| delivery.confirmed.contains(owner)).count();
        let mut counted = bucket.counted(target.partition, u32::try_from(confirmed).unwrap_or(u32::MAX));
        counted.needed = required.in_region(&target.bucket.region);
        let read = answer_of(&record, wall + ttl, counted);
        Ok(WriteAnswer {
            context: Some(read.context),
            floor: read.floor,
            etag: read.etag.unwrap_or(ETag { digest: Digest([0; 16]), expired: 0 }),
            sibling_count: 1,
            siblings: options.return_body.then_some(read.siblings),
            expires_at: record.value.is_some().then_some(wall + ttl),
            replayed,
            superseded: false,
            counted: read.counted,
            explain: None,
        })
    }

    /// Makes a write that only this node knows of survive its restart.
    async fn record_unconfirmed(&self, target: &Target, version: u64, deadline: Mono) -> Result<(), Error> {
        let owners = target.bucket.all_owners(target.partition).filter(|owner| *owner != self.me).collect();
        let recording = self.unconfirmed.record(owners, version);
        let cause = match self.env.timeout(deadline.since(self.env.clock.now()), recording).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "its disk did not respond in time".to_owned(),
        };
        let detail = format!("no cache owner confirmed the write, and this node cannot record that: {cause}; retry");
        Err(Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail))
    }

    /// Returns whether a key with these records may have forgotten an attempt (I-RETRY). A record has no time for each
    /// request, so any write since the attempt may have evicted it from a full list.
    pub(super) fn may_have_forgotten<'a>(
        &self,
        first: FirstAttempt,
        records: impl IntoIterator<Item = &'a CacheRecord>,
    ) -> bool {
        let now = self.peers.clock().now().estimate();
        let full = records.into_iter().filter(|record| record.requests.len() >= MAX_REQUESTS);
        // Versions are readings of a clock in microseconds, which all nodes follow. Those of touches and increments lag.
        let age_ms = |written: u64| self.contacts.tick().saturating_sub(written) / 1000;
        let evicted_until =
            full.map(|record| Wall(now.0.saturating_sub(age_ms(record.written)).max(record.written_at))).max();
        first.may_be_forgotten(now, Duration::from_millis(KEEP_FOR_RELOAD_MS), evicted_until)
    }

    /// Returns the change to deliver, and whether the request is a retry. For a retry the change is the key's newest
    /// record, because the first attempt may not have reached enough owners.
    async fn assign_version(
        &self,
        target: &Target,
        record: CacheRecord,
        request: Option<u64>,
        first_attempt: Option<FirstAttempt>,
        options: &WriteOptions,
    ) -> Result<(CacheRecord, bool), Error> {
        // Read before the probe, so that a coordinator that stalls in it does not overtake later writes.
        let started = self.contacts.tick();
        let wait = owner_wait(options.timeout);
        let owners: Vec<_> = self.local_owners(target).filter(|owner| self.is_awaited(*owner)).collect();
        let Probed { mut records, has_request, had_value, .. } =
            self.probe_for_write(target, owners, u64::MAX, request.unwrap_or(NO_REQUEST), wait).await;

        let has_request = has_request && !self.env.buggify.injects(Bug::CacheAppliesRetry);
        let is_retry = request.is_some_and(|id| records.iter().any(|(_, known)| known.requests.contains(&id)))
            && !self.env.buggify.injects(Bug::CacheAppliesRetry);
        if is_retry {
            let newest = records.last().map_or(0, |(_, newest)| newest.version);
            let holders = records.iter().map(|(owner, _)| *owner).collect::<Vec<_>>();
            let fetched = self.probe(target, holders, newest.saturating_sub(1), wait).await.records.pop();
            let fetched = fetched.map(|(_, record)| record).filter(|record| record.version >= newest);
            let detail = "an owner that has this write's first attempt stopped responding; retry";
            let fetched = fetched.ok_or_else(|| Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail))?;
            // A marker of this very put means that the first attempt went to another region, unless its value has expired.
            if had_value
                || !(fetched.is_marker() && record.value.is_some() && fetched.requests.first() == request.as_ref())
            {
                return Ok((fetched, true));
            }
        } else if has_request
            || first_attempt.is_some_and(|first| self.may_have_forgotten(first, records.iter().map(|(_, known)| known)))
        {
            return Err(Error::retry_too_old());
        }

        if self.env.buggify.injects(Bug::CacheWriteIgnoresVersions) {
            records.clear();
        }

        let version = started.max(records.last().map_or(0, |(_, newest)| newest.version.saturating_add(1)));
        let mut requests = vec![request.unwrap_or(NO_REQUEST)];
        for id in records.iter().rev().flat_map(|(_, known)| &known.requests) {
            if requests.len() < MAX_REQUESTS && *id != NO_REQUEST && !requests.contains(id) {
                requests.push(*id);
            }
        }
        Ok((CacheRecord { version, written: version, requests, ..record }, is_retry))
    }
}
