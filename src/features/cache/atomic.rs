//! Atomic operations in a cache bucket without a source.
//!
//! The key's first reachable owner in the client's region applies them one at a time, and delivers each result like a
//! put. Nothing fences a former first owner, so they are atomic only while all nodes choose the same one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::catalog::{CacheBucket, Source, Target};
use super::entry::record_of;
use super::invalidate::Delivery;
use super::messages::{ApplyOperation, CacheRecord, RelayOperation, RelayReply, store_to_wire};
use super::redeliver::{Reach, Redelivery};
use super::revalidate::REVALIDATION_WAIT;
use super::shared_runs::SharedRuns;
use super::state::Cache;
use super::table::{MAX_REQUESTS, logged_request};
use super::write::NO_REQUEST;
use crate::datatypes::atomic::{Action, Applied, Change, Entry, Operation, Rejection, Step, Version};
use crate::datatypes::btree::Pages;
use crate::datatypes::redis::ValueType;
use crate::dynamo::coordinator::other_attempts::report_rejection;
use crate::dynamo::peers::{Caller, Rank};
use crate::features::atomic::messages::OperationReply;
use crate::kv::atomic::not_atomic_error;
use crate::kv::{Counted, Error, ErrorCode, Outcome, Value};
use crate::platform::env::compute::compute;
use crate::platform::transport::RpcError;
use crate::protocol::quorum::Level;
use crate::protocol::types::lock::Lock;
use crate::protocol::types::{Bucket, Key, Mono, ObjectId, StoreId, Wall};

impl Cache {
    /// Returns the level of an operation that names none, such as a Redis command.
    pub(crate) fn write_level(&self, bucket: &Bucket) -> Level {
        let rules = self.bucket(bucket).and_then(|_| self.host.get()?.rules(bucket));
        rules.map_or(Level::Quorum, |rules| rules.w)
    }

    pub(crate) async fn apply_operation(
        self: &Arc<Self>,
        bucket: &Arc<CacheBucket>,
        key: &Key,
        operation: &Operation,
        level: Level,
        timeout: Duration,
    ) -> Result<(Applied, Counted), Error> {
        if bucket.source != Source::Callers {
            let mut error = not_atomic_error(&ObjectId::new(bucket.name.clone(), key.clone()));
            if matches!(bucket.source, Source::Origin(_)) {
                error.detail = format!(
                    "cache bucket {} has an origin, so it supports no update, condition or increment; change the value at \
                     the origin and delete the key, or use a plain put",
                    bucket.name
                );
            }
            return Err(error);
        }

        let target = Target::new(bucket, key);
        let deadline = self.env.clock.now() + timeout;
        let mut owners = self.ranked_owners(&target);
        owners.retain(|owner| !self.contacts.is_unreachable(*owner));
        for owner in owners {
            let applied = if owner == self.me {
                Some(self.apply_here(&target, operation, level, deadline).await?)
            } else {
                self.apply_at(owner, &target, operation, level, deadline).await?
            };
            if let Some(applied) = applied {
                return Ok((applied, bucket.counted(target.partition, 1)));
            }
        }

        let detail = "no owner of the key in this region is available; retry, or check `quorate status`";
        Err(Error::refused(ErrorCode::QuorumUnavailable, detail))
    }

    /// Forwards an operation. Returns `None` if `owner` provably did not apply it, and the next one may.
    async fn apply_at(
        &self,
        owner: StoreId,
        target: &Target,
        operation: &Operation,
        level: Level,
        deadline: Mono,
    ) -> Result<Option<Applied>, Error> {
        let message =
            ApplyOperation { key: target.to_wire(), operation: operation.clone().into(), level: level.to_string() };
        match self.send_operation(owner, target, message, deadline).await {
            Ok(OperationReply { error: Some(error), .. }) => {
                let error = Error::from_peer_json(&error).unwrap_or_else(unanswered_error);
                // Such an owner refuses every node until it has stored the layout, so all choose the same next one.
                let misses_layout = error.code == ErrorCode::NotServing && !self.peers.up().has_working_disk(owner);
                if misses_layout && error.outcome == Outcome::NotApplied { Ok(None) } else { Err(error) }
            }
            Ok(reply) => {
                reply.applied.and_then(|applied| applied.parse()).map(Some).ok_or_else(|| unanswered_error("bad reply"))
            }
            Err(RpcError::NotSent(_)) => Ok(None),
            Err(RpcError::Unknown(_)) if operation.is_read() => Ok(None),
            Err(RpcError::Unknown(error)) => Err(unanswered_error(error)),
            Err(refused) => Err(Error::refused(ErrorCode::ReplicasFailed, format!("the key's first owner: {refused}"))),
        }
    }

    /// Sends an operation to `owner`, through another owner if only this node finds it slow. Choosing another first owner
    /// instead would give the key two.
    async fn send_operation(
        &self,
        owner: StoreId,
        target: &Target,
        operation: ApplyOperation,
        deadline: Mono,
    ) -> Result<OperationReply, RpcError> {
        let up = self.peers.up();
        let time_left = || deadline.since(self.env.clock.now());
        let is_healthy = |other: &StoreId| *other != self.me && up.rank(*other) == Rank::Healthy;
        if up.may_have_bad_link(owner)
            && let Some(relay) = self.local_owners(target).find(is_healthy)
        {
            let message = RelayOperation { owner: store_to_wire(owner), operation: operation.clone() };
            match self.peers.call(relay, &message, time_left()).await {
                Ok(RelayReply { reply: Some(reply) }) => return Ok(reply),
                Err(RpcError::Unknown(error)) => return Err(error.into()),
                _ => {}
            }
        }
        self.peers.call(owner, &operation, time_left()).await
    }

    pub(super) async fn handle_relay(self: Arc<Self>, caller: Caller, message: RelayOperation) -> RelayReply {
        let Some(owner) = StoreId::from_slice(&message.owner) else { return RelayReply::default() };
        let reply = match self.peers.call(owner, &message.operation, caller.budget).await {
            Err(RpcError::Unknown(error)) => Some(error_reply(&unanswered_error(error))),
            reply => reply.ok(),
        };
        RelayReply { reply }
    }

    pub(super) async fn handle_operation(self: Arc<Self>, caller: Caller, message: ApplyOperation) -> OperationReply {
        let target = self.shared_target(&message.key).filter(|target| target.bucket.is_owner(target.partition));
        let result = match (target, message.operation.parse(), message.level.parse()) {
            (Some(target), Some(operation), Ok(level)) => {
                self.apply_here(&target, &operation, level, self.env.clock.now() + caller.budget).await
            }
            _ => Err(Error::not_serving("the cache's owners or settings are changing; retry")),
        };
        match result {
            Ok(applied) => OperationReply { applied: Some(applied.into()), ..OperationReply::default() },
            Err(error) => error_reply(&error),
        }
    }

    async fn apply_here(
        self: &Arc<Self>,
        target: &Target,
        operation: &Operation,
        level: Level,
        deadline: Mono,
    ) -> Result<Applied, Error> {
        if operation.step().is_some_and(Step::is_on_slot) {
            return Ok(self.transactions.apply_to_slot(id_of(target), operation, self.peers.clock().now().estimate()));
        }

        let _writing = self.stop.track_write();
        let reach = reach_of(operation);
        if may_write(operation) {
            self.check_reachable(&reach.required(target, level)?)?;
        }
        self.peers.clock().settled(deadline.since(self.env.clock.now())).await;

        // A blind write needs only a higher version than the other owners' copies of a key that is missing here.
        let skips_owners = matches!(&operation.action, Action::Redis(program) if program.only_overwrites())
            && self.table.peek(target).is_none()
            && self.local_owners(target).all(|owner| owner == self.me || self.contacts.follows_clock_of(owner));
        if !skips_owners {
            // This leaves time for the delivery, and for the way back over a slow link.
            let max_wait = REVALIDATION_WAIT.min(deadline.since(self.env.clock.now()) / 8);
            Box::pin(self.revalidate(target, None, deadline, max_wait)).await;
        }

        if let Some(request) = operation.idempotency.and(request_hash(operation))
            && self.local_owners(target).any(|owner| owner != self.me && self.peers.may_have_missed_writes_of(owner))
        {
            // Another owner may have applied the request meanwhile (I-LATE).
            let wait = REVALIDATION_WAIT.min(deadline.since(self.env.clock.now()) / 8);
            let owners: Vec<_> = self.local_owners(target).collect();
            if Box::pin(self.probe_for_write(target, owners, u64::MAX, request, wait)).await.has_request {
                self.table.record_stored(request);
            }
        }

        let stored = || self.table.peek(target).and_then(|entry| entry_of(&entry.record));
        let is_heavy = matches!(operation.action, Action::Redis(_)) && operation.is_heavy(stored().as_ref());
        let is_hot = operation.can_share_run(operation)
            && self.table.peek(target).is_some_and(|entry| is_collection(&entry.record));
        if is_hot
            && self.env.clock.now() < deadline
            && let Some(result) =
                Box::pin(SharedRuns::apply(self, id_of(target), target, operation, level, deadline)).await
        {
            return result;
        }

        let now = self.env.clock.now();
        if now >= deadline {
            return Err(Error::refused(ErrorCode::WriteTimeout, "timed out waiting for the key's other owners"));
        }
        let apply = |current: Option<&Entry>, version, lock: &mut _, wall| {
            operation.apply_with_lock(current, [version, Version::default()], lock, wall, &Pages::default())
        };
        let (applied, delivery) =
            compute(is_heavy, || self.execute(target, operation, &[], deadline.since(now), apply)).await?;

        // The first attempt of a retry may not have reached enough owners.
        let redeliver = || {
            let record = self.table.peek(target).filter(|_| applied.replayed)?.to_wire(self.env.clock.now());
            Some(self.deliver(target, &record, reach.owners(target), deadline.since(now)))
        };
        if let Some(mut delivery) = delivery.or_else(redeliver) {
            Redelivery::new(self, level, reach, now, deadline).confirm(&mut target.clone(), &mut delivery).await?;
        }
        Ok(applied)
    }

    /// Has `apply` compute the operation's effect on the local entry, and starts delivering the change, if there is one.
    /// The effect includes that of the operations in `sharing`, none of which is a retry.
    pub(super) fn execute(
        self: &Arc<Self>,
        target: &Target,
        operation: &Operation,
        sharing: &[&Operation],
        timeout: Duration,
        apply: impl FnOnce(Option<&Entry>, Version, &mut Option<Lock>, Wall) -> Result<(Change, Bytes), Rejection>,
    ) -> Result<(Applied, Option<Delivery>), Error> {
        let _one_at_a_time = self.lock_operations(target);
        let now = self.env.clock.now();
        let time = self.peers.clock().now();
        let wall = time.estimate();
        let stored = self.table.peek_as_use(target);
        let nothing = CacheRecord::default();
        let record = stored.as_ref().map_or(&nothing, |entry| &entry.record);
        let is_fresh = stored.as_ref().is_some_and(|entry| entry.is_fresh(now));
        let current = if is_fresh { entry_of(record) } else { None };
        let current = current.filter(|entry| !entry.is_expired(time.earliest()));
        let unchanged = |output| result_of(output, record, current.as_ref());
        let base = record.base_of_successor();

        let request = request_hash(operation);
        match request.and_then(|request| record.requests.iter().position(|known| *known == request)) {
            None if operation.first_attempt.is_some_and(|first| self.may_have_forgotten(first, [record])) => {
                return Err(Error::retry_too_old());
            }
            None if request.is_some_and(|request| self.table.has_stored(request)) => return Err(Error::retry_too_old()),
            None => {}
            Some(_) if matches!(&operation.action, Action::Redis(program) if program.only_overwrites()) => {
                return Ok((Applied { replayed: true, ..unchanged(Ok(Bytes::from_static(b"+OK\r\n"))) }, None));
            }
            Some(0) if operation.write_id.is_none() => {
                let output = match (&operation.action, &current) {
                    (Action::Increment(..), Some(sum)) => sum.value.clone(),
                    _ => Bytes::new(),
                };
                return Ok((Applied { replayed: true, ..unchanged(Ok(output)) }, None));
            }
            Some(_) => {
                let detail = "this request was already applied, but the cache no longer has its result; read the key";
                return Err(Error::new(ErrorCode::IdempotencyReused, Outcome::Applied, detail));
            }
        }

        let id = id_of(target);
        let version = unchanged(Ok(Bytes::new())).version;
        let before = self.transactions.lock_of(&id);
        let mut lock = before;
        let changed = apply(current.as_ref(), version, &mut lock, wall);

        if let Some(request) = operation.idempotency.and(request).map(logged_request) {
            // A late copy must not apply after its client has seen it fail (I-LATE).
            let log = &self.table.requests;
            match changed {
                Ok(_) if log.was_rejected(request) => return Err(Error::retry_too_old()),
                Ok(_) | Err(Rejection::Locked) => {}
                Err(_) => report_rejection(&self.env, &self.peers, log, self.local_owners(target), request),
            }
        }

        if lock != before {
            self.transactions.set_lock(id, lock);
        }
        let unchanged = |output| Applied { lock: lock.map(Box::new), ..unchanged(output) };
        let (entry, output) = match changed {
            Ok((Change::Put(entry), output)) => (Some(entry).filter(|entry| !entry.is_expired(wall)), output),
            Ok((Change::Delete, output)) => (None, output),
            Ok((change @ (Change::Keep | Change::Invalidate), output)) => {
                let entry = if operation.returns_entry(version) { current.clone() } else { None };
                // Otherwise the entry of a former owner could arrive, and undo a delete that has found nothing.
                let may_be_undone =
                    stored.is_none() && self.handoff.is_expected(&target.bucket) && may_write(operation);
                let delivery = if may_be_undone || change == Change::Invalidate {
                    let version = self.contacts.tick().max(record.version.saturating_add(1));
                    let marker = CacheRecord {
                        version,
                        written: version,
                        base,
                        requests: vec![NO_REQUEST],
                        ..CacheRecord::default()
                    };
                    Some(self.deliver(target, &marker, target.bucket.all_owners(target.partition), timeout))
                } else {
                    None
                };
                return Ok((Applied { entry, ..unchanged(Ok(output)) }, delivery));
            }
            Err(rejection) => {
                let applied = unchanged(Err(rejection));
                return Ok((Applied { entry: operation.shown_entry(&applied, current.as_ref()), ..applied }, None));
            }
        };

        // A result that stays in its region ranks just after the value that it has read. Another region's write then
        // supersedes it, however often the key was touched or incremented meanwhile.
        let stays = entry.is_some() && sharing.iter().chain([&operation]).all(|one| reach_of(one) == Reach::ThisRegion);
        let next = record.version.saturating_add(1);
        let version = if stays && current.is_some() { next } else { self.contacts.tick().max(next) };

        let earlier = record.requests.iter().copied().filter(|id| *id != NO_REQUEST);
        let others = sharing.iter().filter_map(|other| request_hash(other)).chain(earlier);
        let requests = std::iter::once(request.unwrap_or(NO_REQUEST)).chain(others).take(MAX_REQUESTS).collect();
        let value = entry.clone().map(|entry| record_for(&target.bucket, entry, wall)).unwrap_or_default();
        let change = CacheRecord { version, written: version, base, requests, ..value };
        self.table.check_size(target, &change)?;

        let reach = if stays { Reach::ThisRegion } else { Reach::AllRegions };
        let delivery = self.deliver(target, &change, reach.owners(target), timeout);
        let applied = result_of(Ok(output), &change, entry.as_ref());
        Ok((Applied { entry: operation.shown_entry(&applied, entry.as_ref()), ..applied }, Some(delivery)))
    }
}

/// Returns the operation's entry in [`CacheRecord::requests`].
fn request_hash(operation: &Operation) -> Option<u64> {
    let of_key = operation.idempotency.map(|request| request.id ^ u64::from(request.fingerprint));
    of_key.or(operation.write_id.map(|id| id.listener ^ id.sequence))
}

/// Returns whether the record has a collection whose encoding costs more than sharing it.
fn is_collection(record: &CacheRecord) -> bool {
    const MIN_BYTES: usize = 2 << 10;
    record.value.as_ref().is_some_and(|value| value.len() >= MIN_BYTES)
        && ValueType::of(record.content_type.as_deref()) != ValueType::String
}

/// Each region counts and renews for itself. An invalidation would reset the other regions' counters, and end their sessions.
fn reach_of(operation: &Operation) -> Reach {
    match &operation.action {
        Action::Increment(..) | Action::Touch(_) => Reach::ThisRegion,
        Action::Redis(program) if program.only_counts_or_touches() => Reach::ThisRegion,
        _ => Reach::AllRegions,
    }
}

fn may_write(operation: &Operation) -> bool {
    !operation.is_read() && !matches!(&operation.action, Action::Redis(program) if program.is_read_only())
}

fn id_of(target: &Target) -> ObjectId {
    ObjectId::new(target.bucket.name.clone(), target.key.clone())
}

fn unanswered_error(cause: impl std::fmt::Display) -> Error {
    let detail = format!("the key's first owner did not answer ({cause}); a write may still have been applied");
    Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail)
}

fn error_reply(error: &Error) -> OperationReply {
    OperationReply { error: Some(error.to_peer_json().into()), ..OperationReply::default() }
}

/// Returns a record's value. Its expiry comes from the write time, because the record's age is rounded down, and would
/// keep a frequently changed key alive.
fn entry_of(record: &CacheRecord) -> Option<Entry> {
    let written_at = Wall(record.written_at);
    Some(Entry {
        value: record.value.clone()?,
        content_type: record.content_type.clone(),
        meta: record.meta.clone(),
        written_at,
        expires_at: (!record.has_implicit_ttl).then(|| written_at + Duration::from_millis(record.ttl_ms)),
    })
}

/// Builds the record for an entry. One without an expiry is kept for the bucket's TTL.
fn record_for(bucket: &CacheBucket, entry: Entry, now: Wall) -> CacheRecord {
    let Entry { value, content_type, meta, expires_at, .. } = entry;
    let ttl = expires_at.map_or(bucket.ttl, |at| Duration::from_millis(at.0.saturating_sub(now.0)));
    let record = record_of(Some(Value { bytes: value, content_type, meta }), now);
    CacheRecord { has_implicit_ttl: expires_at.is_none(), ..bucket.with_lifetimes(record, ttl) }
}

/// Builds a result. The version is the content hash that reads return as the ETag.
fn result_of(output: Result<Bytes, Rejection>, record: &CacheRecord, entry: Option<&Entry>) -> Applied {
    let digest = if entry.is_some() { record.digest[..].try_into().ok() } else { None };
    Applied::new(output, Version(digest.map_or(0, u128::from_be_bytes)), entry)
}
