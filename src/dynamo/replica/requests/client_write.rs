//! Assigns a version to a client's write, as part of a [`Shard`]'s batch.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::dynamo::replica::hints::HintWork;
use crate::dynamo::replica::identity::WriteBlockReason;
use crate::dynamo::replica::place::Place;
use crate::dynamo::replica::shard::{Loaded, Shard};
use crate::dynamo::replica::{Claim, ReplicaError, WriteFailure};
use crate::protocol::causality::mergeable::{Command, Rejection, Writer};
use crate::protocol::causality::{
    self, ExpiryChange, Fingerprint, MergeRules, NodeClock, Object, Payload, digest_of_record, encode_object,
};
use crate::protocol::gc::{Epoch, GcState};
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{Digest, Mono, Stamp, StoreId, Wall, invariant};

/// A client write that this node is to assign a version (dot) and store.
#[derive(Clone, Debug)]
pub struct ClientWriteRequest {
    /// The object's storage location.
    pub place: Place,
    /// The new value and the versions it supersedes.
    pub write: causality::Write,
    /// The bucket's merge rules.
    pub rules: MergeRules,
    /// Placement class of the bucket ([`Layout::class_of`](crate::protocol::ring::Layout::class_of)).
    pub class: u16,
    /// Sibling limit, enforced only if the write increases the count.
    pub max_siblings: usize,
    /// Maximum size of the resulting record in bytes.
    pub max_object: usize,
    /// Time after which the write is rejected if it has not started.
    pub deadline: Mono,
    /// Whether to flush before replying, regardless of the node's durability setting.
    pub flush: bool,
    /// The replica that this node is a fallback for, or `None` if this node is itself a replica.
    pub stands_for: Option<StoreId>,
}

/// A client's write in a shard's queue.
#[derive(Debug)]
pub(crate) struct LocalWrite {
    pub(crate) request: ClientWriteRequest,
    /// A sibling that the object must still have. Otherwise the write is too late.
    pub(crate) replaces: Option<causality::Dot>,
    pub(crate) checks: WriteChecks,
}

/// The inputs with which a replica checks a write against the stored object.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteChecks {
    /// For a retry, the time since which the object must remember all requests.
    pub(crate) first_attempt: Option<FirstAttempt>,
    pub(crate) expiry: ExpiryChange,
    /// The time for which this replica may have missed touches. A value that expired since then may be live elsewhere.
    pub(crate) behind: Duration,
}

/// A write that has its dot and can be replicated, but may not be locally durable yet.
#[derive(Clone, Debug)]
pub struct VersionedWrite {
    /// The whole resulting object.
    pub object: Object,
    /// The encoded object.
    pub record: Bytes,
    /// The digest of `record`.
    pub digest: Digest,
    /// The dot of the new sibling.
    pub dot: causality::Dot,
    /// Whether this was an idempotent retry, so that no new dot was assigned.
    pub replayed: bool,
    /// The partition's GC epoch at the time of the write.
    pub epoch: Epoch,
}

impl Shard {
    pub(in crate::dynamo::replica) fn apply_client_write(
        &mut self,
        loaded: &mut BTreeMap<Bytes, Loaded>,
        hints: &mut HintWork,
        write: &LocalWrite,
        claim: &Claim,
    ) -> Result<VersionedWrite, WriteFailure> {
        let LocalWrite { ref request, replaces, checks } = *write;
        self.check_can_start(request)?;
        let take_claim = || if claim.take() { Ok(()) } else { Err(ReplicaError::TooLate) };
        if let Some(owner) = request.stands_for {
            take_claim()?;
            return self.write_as_fallback(hints, request, owner, checks);
        }
        let entry = self.load_for_write(loaded, request)?;
        if replaces.is_some_and(|dot| entry.object.siblings().iter().all(|sibling| sibling.dot != dot)) {
            return Err(ReplicaError::TooLate.into());
        }
        let minted = self.assign_version(&entry.object, request, None, Stamp::default(), checks)?;
        // The steps above can wait for the disk. They change no object, and the dot has not left this thread.
        take_claim()?;
        if !minted.replayed {
            self.conflicts.record(&request.place.stored, &entry.object, &minted.object, || self.env.clock.now());
            self.leads.record(&request.place.stored, &entry.object, &minted.object);
            self.store_write(entry, &minted, request);
        }
        Ok(minted)
    }

    pub(super) fn check_can_start(&self, request: &ClientWriteRequest) -> Result<(), ReplicaError> {
        self.check_writable()?;
        if self.env.clock.now() >= request.deadline { Err(ReplicaError::TooLate) } else { Ok(()) }
    }

    /// Loads the object that an owner's write builds on, unless the partition is unsynced or proves to be rolled back.
    pub(super) fn load_for_write<'a>(
        &self,
        loaded: &'a mut BTreeMap<Bytes, Loaded>,
        request: &ClientWriteRequest,
    ) -> Result<&'a mut Loaded, ReplicaError> {
        let ClientWriteRequest { place, write, .. } = request;
        if !self.health.is_synced(place.partition) {
            return Err(ReplicaError::Syncing);
        }
        if let causality::Supersedes::Covered(context) = &write.supersedes {
            let entry = self.load(loaded, place)?;
            self.check_rollback(place, &entry.object, context)?;
            if !self.health.is_synced(place.partition) {
                return Err(ReplicaError::Syncing);
            }
        }
        self.load(loaded, place)
    }

    pub(super) fn store_write(&self, entry: &mut Loaded, write: &VersionedWrite, request: &ClientWriteRequest) {
        entry.object = write.object.clone();
        entry.set_dirty(write.digest, write.record.clone(), &request.place, request.class);
        self.charge_space(write.record.len());
    }

    /// Reads the wall clock. A write whose result depends on what has expired needs a right one (I-CLOCK).
    fn time_of_write(&self, local: &Object, payload: &Payload, expiry: ExpiryChange) -> Result<Wall, ReplicaError> {
        let depends_on_expiry = expiry != ExpiryChange::Replace || Command::data_type_of(payload).is_some();
        if !depends_on_expiry || !local.has_expiry() {
            return Ok(self.env.clock.wall());
        }
        let time = self.identity.clock().time();
        time.is_right().then_some(time.wall).ok_or(ReplicaError::Barred(WriteBlockReason::ClockDrift))
    }

    /// Assigns a dot with a timestamp above `above` to a write, and applies it to `local`. `on_hint` is the hint's
    /// ownership ID if this node is a fallback.
    pub(in crate::dynamo::replica) fn assign_version(
        &mut self,
        local: &Object,
        request: &ClientWriteRequest,
        on_hint: Option<u64>,
        above: Stamp,
        WriteChecks { first_attempt, expiry, behind }: WriteChecks,
    ) -> Result<VersionedWrite, WriteFailure> {
        let ClientWriteRequest { place, write, rules, max_siblings, max_object, .. } = request;
        let epoch = self.epoch(place.partition);
        let first_attempt = first_attempt.map(|first| self.health.disk_space().pressure().backdate(first));
        let below_attempts = match first_attempt {
            Some(first) if on_hint.is_none() => self.leads.below_attempts(&place.stored, local, first),
            _ => Stamp::default(),
        };
        if let Some((id, fingerprint)) = write.request {
            // Allow for the clock drift of the node that handled the original request.
            let window = rules.idempotency_window + self.drift;
            if let Some(found) = local.recent().find(id, self.env.clock.wall(), window) {
                return Ok(replay(local, found, fingerprint, epoch)?);
            }
            // An update has its own log, in which the first attempt may yet be found.
            if let Some(first) = first_attempt.filter(|_| Command::data_type_of(&write.payload).is_none()) {
                // Requests are trimmed by the newest timestamp, which can be ahead of the clock.
                let newest = local.greatest_stamp().unwrap_or_default().wall();
                let may_be_trimmed = first.0.max(below_attempts.wall()) + rules.idempotency_window <= newest;
                let evicted_until = local.recent().evicted_until(below_attempts);
                if may_be_trimmed
                    || first.may_be_forgotten(self.env.clock.wall(), rules.idempotency_window, evicted_until)
                {
                    return Err(WriteFailure::Rejected(Rejection::RetryTooOld));
                }
            }
        }
        if write.payload.value.is_some()
            && self.health.disk_space().is_below_reserve()
            && !local.admits_on_full_disk(&write.payload)
        {
            return Err(self.reject_for_disk_space().into());
        }
        // Check for write blocks before advancing the clock: an issued dot must be committed.
        let mut minter = self.identity.dot_source(place.partition).map_err(ReplicaError::Barred)?;
        if Some(minter.era) != self.era {
            self.era = Some(minter.era);
            self.clock = NodeClock::starting_after(minter.clock_base);
        }
        let wall = self.time_of_write(local, &write.payload, expiry)?;
        if expiry == ExpiryChange::Touch && !local.is_live(wall) {
            return Err(WriteFailure::Rejected(Rejection::NoValue));
        }
        self.isolated_writes.mark(self, place, wall)?;
        let reading = self.clock.next(wall);
        if minter.lease.needs_renewal(reading, wall) {
            minter.lease = self.identity.extend_lease(minter.era, reading, wall).map_err(|failed| {
                self.enter_read_only(&failed);
                ReplicaError::from_commit(&failed)
            })?;
        }
        if !minter.lease.covers(reading) {
            // The clock was reset concurrently. The next write will use the new one.
            return Err(ReplicaError::Barred(WriteBlockReason::ClockDrift).into());
        }
        let actor = on_hint.map_or(minter.actor, |tenure| self.identity.hint_actor(place.partition, tenure));
        // After a restart the node's clock leads the wall clock, which would let this write win against later ones, or
        // make the key's requests look newer than any retry. An owner needs no lead, because its earlier dots for the key
        // are in the object or below the watermark (I-MINT).
        let is_ordered_by_time = rules.last_write_wins || Command::data_type_of(&write.payload).is_some();
        let has_requests = write.request.is_some() || !local.recent().as_slice().is_empty();
        let avoids_lead = (is_ordered_by_time || has_requests) && on_hint.is_none() && reading.wall() > wall;
        let reading = if avoids_lead { Stamp::at(wall) } else { reading };
        if let Some(command) = Command::of(&write.payload) {
            let command = command.map_err(|invalid| WriteFailure::Rejected(invalid.into()))?;
            let stamp = reading.max(minter.floor.next());
            let idempotency_window = rules.idempotency_window + self.drift;
            let writer = Writer { actor, stamp, now: wall, idempotency_window, first_attempt, below_attempts };
            return self.apply_update(local, request, &command, writer);
        }
        // Expired values are invisible to readers, so do not keep them as siblings. That also replaces their touched
        // copies, so a replica that may lack one waits until it needs the room (I-TOUCH).
        let margin = if needs_room(local, request) { self.drift } else { self.drift.max(behind) };
        let shed = if self.identity.is_clock_confirmed() { local.without_expired(wall, margin) } else { None };
        let base = shed.as_ref().unwrap_or(local);
        let mut write = write.clone();
        if write.request.is_some() {
            // The forwarding node's clock may be ahead, and a later time would mark this attempt as touched.
            write.payload.written_at = write.payload.written_at.min(wall);
        }
        let mut floor = minter.floor.max(above);
        if let causality::Supersedes::Covered(context) = &mut write.supersedes {
            // The new timestamp must exceed the client's whole context. The GC watermark covers collected dots only on
            // nodes that dropped them, not on those that imported the GC state.
            floor = floor.max(context.greatest_stamp().unwrap_or_default());
            // A collected dot would look like an unseen write and stop the object from ever expiring.
            self.gc_states.strip_context(place, context);
        }
        let knows_context =
            matches!(&write.supersedes, causality::Supersedes::Covered(seen) if base.context().covers_all(seen));
        if (expiry == ExpiryChange::Keep || expiry == ExpiryChange::Refresh && knows_context)
            && let Some(current) = base.longest_lived(wall)
        {
            write.payload.expires_at = current.expires_at;
        }
        let minted = if expiry == ExpiryChange::Touch {
            causality::touch(base, &write, actor, reading.max(floor.next()), wall, rules)
        } else {
            causality::write(base, write, actor, reading, floor, rules)
        };
        if minted.dot.stamp == Stamp(u64::MAX) {
            return Err(ReplicaError::EndOfTime.into());
        }
        // An old context may contain entries that have since been pruned.
        let (object, _) = self.gc_states.strip_collected(place, minted.object, GcState::strip_outgoing);
        invariant!("I-MINT", minted.dot.stamp > minter.floor);
        invariant!("I-CONVERGE", object.is_canonical());
        let siblings = object.siblings().len();
        if siblings > *max_siblings && siblings > local.siblings().len() {
            return Err(ReplicaError::TooManySiblings { siblings: local.siblings().len() }.into());
        }
        let record = encode_object(&object);
        if record.len() > *max_object && siblings > 1 && expiry != ExpiryChange::Touch {
            return Err(ReplicaError::ObjectTooLarge { bytes: record.len(), most: *max_object }.into());
        }
        let digest = digest_of_record(&record);
        self.metrics.replica.minted.inc();
        Ok(VersionedWrite { object, record, digest, dot: minted.dot, replayed: false, epoch })
    }
}

/// Returns whether the write would exceed a limit if it replaced no sibling.
fn needs_room(local: &Object, request: &ClientWriteRequest) -> bool {
    let payloads = local.siblings().iter().flat_map(|sibling| &sibling.payloads).chain([&request.write.payload]);
    let bytes: usize = payloads.filter_map(|payload| payload.value.as_ref()).map(Bytes::len).sum();
    // The other half is left for the metadata.
    local.siblings().len() >= request.max_siblings || bytes > request.max_object / 2
}

/// Returns the original outcome of an idempotent retry, or an error if the request differs.
fn replay(
    object: &Object,
    found: &causality::RecentRequest,
    fingerprint: Fingerprint,
    epoch: Epoch,
) -> Result<VersionedWrite, ReplicaError> {
    if found.fingerprint != fingerprint {
        return Err(ReplicaError::IdempotencyReused);
    }
    let record = encode_object(object);
    let digest = digest_of_record(&record);
    let dot = object.sibling_of(found).unwrap_or(found.dot);
    Ok(VersionedWrite { object: object.clone(), record, digest, dot, replayed: true, epoch })
}
