//! Assigns a version to a client's write, as part of a [`Shard`]'s batch.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::dynamo::replica::hints::HintWork;
use crate::dynamo::replica::identity::{DotSource, WriteBlockReason};
use crate::dynamo::replica::place::Place;
use crate::dynamo::replica::shard::{Loaded, Shard};
use crate::dynamo::replica::{Claim, KeyMemory, LoggedRequest, OverwriteCheck, ReplicaError};
use crate::protocol::causality::mergeable::{Command, Rejection, Writer};
use crate::protocol::causality::{
    self, Dot, ExpiryChange, MergeRules, MintedWrite, NodeClock, Object, Supersedes, digest_of_record, encode_object,
    stamp_of_retry,
};
use crate::protocol::gc::{Epoch, GcState};
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{ActorId, Digest, Mono, Stamp, StoreId, Wall, whole_millis};

/// A client's write in a shard's queue, which is to get a version (dot) and be stored.
#[derive(Clone, Debug)]
pub(crate) struct LocalWrite {
    pub(crate) place: Place,
    /// The new value and the versions it supersedes.
    pub(crate) change: causality::Write,
    pub(crate) rules: MergeRules,
    /// Placement class of the bucket.
    pub(crate) class: u16,
    /// Sibling limit, enforced only if the write increases the count.
    pub(crate) max_siblings: usize,
    /// Maximum size of the resulting record in bytes.
    pub(crate) max_object: usize,
    /// Time after which the write is rejected if it has not started.
    pub(crate) deadline: Mono,
    /// Whether to flush before replying, regardless of the node's durability setting.
    pub(crate) flush: bool,
    /// The owner for which this node acts as fallback, if any.
    pub(crate) fallback_for: Option<StoreId>,
    /// A sibling that the object must still have. Otherwise the write is too late.
    pub(crate) replaces: Option<Dot>,
    /// For a retry, the time since which the object must remember all requests.
    pub(crate) first_attempt: Option<FirstAttempt>,
    pub(crate) overwrite_check: Option<OverwriteCheck>,
    pub(crate) expiry: ExpiryChange,
    pub(crate) expired: ExpiredValues,
}

/// The treatment of the expired values that a write does not replace.
///
/// Dropping one also destroys its copies on other replicas, where a touch may have extended it (I-TOUCH).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ExpiredValues {
    Keep,
    /// If there are any, the write fails with [`ReplicaError::NeedsExpiryCheck`].
    Report,
    /// The local copy has every touch from before this time, so the write drops what had expired by then.
    CheckedAt(Wall),
}

impl LocalWrite {
    fn is_update(&self) -> bool {
        Command::data_type_of(&self.change.payload).is_some()
    }

    fn logged_request(&self) -> Option<LoggedRequest> {
        let (id, _) = self.change.request?;
        let memory = if self.is_update() { KeyMemory::Ledger } else { KeyMemory::Object };
        Some(LoggedRequest::at(id.short(), memory, &self.place))
    }
}

/// A write that has its dot and can be replicated, but may not be locally durable yet.
#[derive(Clone, Debug)]
pub(crate) struct VersionedWrite {
    /// The whole resulting object.
    pub(crate) object: Object,
    /// The encoded object.
    pub(crate) record: Bytes,
    /// The digest of `record`.
    pub(crate) digest: Digest,
    /// The dot of the new sibling.
    pub(crate) dot: Dot,
    /// Whether no new dot was assigned, because this was an idempotent retry or `is_outranked`.
    pub(crate) replayed: bool,
    /// Whether the write has lost to the version `dot` of an ordered object.
    pub(crate) is_outranked: bool,
    /// The partition's GC epoch at the time of the write.
    pub(crate) epoch: Epoch,
}

impl VersionedWrite {
    pub(super) fn encode(object: Object, dot: Dot, replayed: bool, epoch: Epoch) -> Self {
        let record = encode_object(&object);
        Self { digest: digest_of_record(&record), object, record, dot, replayed, is_outranked: false, epoch }
    }
}

impl Shard {
    /// Gives a write its version, and adds the result to the batch: as the local copy, or on a fallback as a hint.
    pub(in crate::dynamo::replica) fn apply_client_write(
        &mut self,
        loaded: &mut BTreeMap<Bytes, Loaded>,
        hints: &mut HintWork,
        write: &LocalWrite,
        claim: &Claim,
    ) -> Result<VersionedWrite, ReplicaError> {
        self.check_can_start(write)?;
        let take_claim = || if claim.take() { Ok(()) } else { Err(ReplicaError::TooLate) };
        if let Some(owner) = write.fallback_for {
            take_claim()?;
            return self.write_as_fallback(hints, write, owner);
        }

        let entry = self.load_for_write(loaded, write)?;
        if write.replaces.is_some_and(|dot| entry.object.siblings().iter().all(|sibling| sibling.dot != dot)) {
            return Err(ReplicaError::TooLate);
        }
        let minted = self.assign_version(&entry.object, write, None, Stamp::default())?;
        if !minted.replayed && write.logged_request().is_some_and(|request| self.requests.was_rejected(request)) {
            return Err(ReplicaError::Rejected(Rejection::RetryTooOld));
        }

        // The steps above can wait for the disk. They change no object, and the dot has not left this thread.
        take_claim()?;
        if !minted.replayed {
            self.conflicts.record(&write.place.stored, &entry.object, &minted.object, || self.env.clock.now());
            self.leads.record(&write.place.stored, &entry.object, &minted.object);
            write.logged_request().into_iter().for_each(|request| self.requests.record(request));
            if !write.rules.last_write_wins && !write.is_update() {
                let has_read = write.overwrite_check.as_ref().is_some_and(|check| check.read.is_some());
                self.unconfirmed.insert(minted.dot, has_read);
            }
            self.store_write(entry, &minted, write);
        }
        Ok(minted)
    }

    pub(super) fn check_can_start(&self, write: &LocalWrite) -> Result<(), ReplicaError> {
        self.check_writable()?;
        if self.env.clock.now() >= write.deadline { Err(ReplicaError::TooLate) } else { Ok(()) }
    }

    /// Loads the object that an owner's write builds on, unless the partition is unsynced or proves to be rolled back.
    pub(super) fn load_for_write<'a>(
        &self,
        loaded: &'a mut BTreeMap<Bytes, Loaded>,
        LocalWrite { place, change, .. }: &LocalWrite,
    ) -> Result<&'a mut Loaded, ReplicaError> {
        if !self.health.is_synced(place.partition) {
            return Err(ReplicaError::Syncing);
        }

        if let Supersedes::Covered(context) = &change.supersedes {
            let entry = self.load(loaded, place)?;
            self.check_rollback(place, &entry.object, context)?;
            if !self.health.is_synced(place.partition) {
                return Err(ReplicaError::Syncing);
            }
        }
        self.load(loaded, place)
    }

    pub(super) fn store_write(&self, entry: &mut Loaded, minted: &VersionedWrite, write: &LocalWrite) {
        entry.object = minted.object.clone();
        entry.set_dirty(minted.digest, minted.record.clone(), &write.place, write.class);
        self.charge_space(minted.record.len());
    }

    /// Assigns a dot with a timestamp above `above` to a write, and applies it to `local`. Only a fallback has a
    /// `hint_ownership_id`.
    pub(in crate::dynamo::replica) fn assign_version(
        &mut self,
        local: &Object,
        write: &LocalWrite,
        hint_ownership_id: Option<u64>,
        above: Stamp,
    ) -> Result<VersionedWrite, ReplicaError> {
        let LocalWrite { place, change, rules, .. } = write;
        let epoch = self.epoch(place.partition);

        let first_attempt =
            write.logged_request().and_then(|request| self.requests.first_attempt(request, write.first_attempt));
        let first_attempt = first_attempt.map(|first| self.health.disk_space().pressure().backdate(first));
        let below_attempts = match first_attempt {
            Some(first) if hint_ownership_id.is_none() => self.leads.below_attempts(&place.stored, local, first),
            _ => Stamp::default(),
        };
        if let Some(dot) = self.find_earlier_attempt(local, write, first_attempt, below_attempts)? {
            return Ok(VersionedWrite::encode(local.clone(), dot, true, epoch));
        }

        // The winner is replicated in its place, because it may be on fewer replicas than the write's level promises.
        if let Some(winner) = local.outranking(&change.payload) {
            let unchanged = VersionedWrite::encode(local.clone(), winner.dot, true, epoch);
            return Ok(VersionedWrite { is_outranked: true, ..unchanged });
        }

        let narrowed = self.check_overwrite(local, write)?;
        let write = narrowed.as_deref().unwrap_or(write);

        if change.payload.value.is_some()
            && self.health.disk_space().is_below_reserve()
            && !local.admits_on_full_disk(&change.payload)
        {
            return Err(self.reject_for_disk_space());
        }

        // Check for write blocks before advancing the clock: an issued dot must be committed.
        let minter = self.identity.dot_source(place.partition).map_err(ReplicaError::Barred)?;
        let (wall, mut reading) = self.advance_clock(&minter, local, write)?;
        if hint_ownership_id.is_none() && reading.wall() > wall && must_avoid_lead(local, write) {
            reading = Stamp::at(wall);
        }
        let actor = hint_ownership_id.map_or(minter.actor, |tenure| self.identity.hint_actor(place.partition, tenure));

        if let Some(command) = Command::of(&change.payload) {
            let command = command.map_err(|invalid| ReplicaError::Rejected(invalid.into()))?;
            let stamp = reading.max(minter.floor.next());
            let idempotency_window = rules.idempotency_window + self.drift;
            let drops_expired_before = self.expired_entries_end(local, write, wall)?;
            let writer = Writer {
                actor,
                stamp,
                now: wall,
                idempotency_window,
                first_attempt,
                below_attempts,
                drops_expired_before,
            };
            return self.apply_update(local, write, &command, writer);
        }

        let floor = minter.floor.max(above);
        if first_attempt.is_some() {
            reading = stamp_of_retry(reading.max(greatest_stamp_before(local, write).max(floor).next()));
        }
        let minted = self.apply_change(local, write, actor, wall, reading, floor);
        if minted.dot.stamp == Stamp(u64::MAX) {
            return Err(ReplicaError::EndOfTime);
        }
        if self.expired_values(write) == ExpiredValues::Report
            && minted.object.without_expired(wall, self.drift).is_some()
        {
            return Err(ReplicaError::NeedsExpiryCheck);
        }
        // An old context may contain entries that have since been pruned.
        let (object, _) = self.gc_states.strip_collected(place, minted.object, GcState::strip_outgoing);
        let invariants = &self.metrics.invariants;
        let is_new_dot = minted.dot.stamp > minter.floor && !local.context().covers(minted.dot);
        invariants.check("I-MINT", is_new_dot).map_err(ReplicaError::Breach)?;
        invariants.check("I-CONVERGE", object.is_canonical()).map_err(ReplicaError::Breach)?;

        let versioned = VersionedWrite::encode(object, minted.dot, false, epoch);
        check_limits(local, write, &versioned)?;
        self.metrics.replica.minted.inc();
        Ok(versioned)
    }

    /// Returns the dot of an earlier attempt with the write's idempotency key. Fails if that was a different request, or
    /// if the object may have forgotten it.
    fn find_earlier_attempt(
        &self,
        local: &Object,
        LocalWrite { change, rules, .. }: &LocalWrite,
        first_attempt: Option<FirstAttempt>,
        below_attempts: Stamp,
    ) -> Result<Option<Dot>, ReplicaError> {
        let Some((id, fingerprint)) = change.request else { return Ok(None) };
        let window = rules.idempotency_window;

        // Allow for the clock drift of the node that handled the original request.
        if let Some(found) = local.recent().find(id, self.env.clock.wall(), window + self.drift) {
            if found.fingerprint != fingerprint {
                return Err(ReplicaError::IdempotencyReused);
            }
            return Ok(Some(local.sibling_of(found).unwrap_or(found.dot)));
        }

        // An update has its own log, in which the first attempt may yet be found.
        if let Some(first) = first_attempt
            && Command::data_type_of(&change.payload).is_none()
        {
            // Requests are trimmed by the newest timestamp, which can be ahead of the clock.
            let newest = local.greatest_stamp().unwrap_or_default().wall();
            let may_be_trimmed = first.0.max(below_attempts.wall()) + window <= newest;
            let evicted_until = local.recent().evicted_until(below_attempts);
            if may_be_trimmed || first.may_be_forgotten(self.env.clock.wall(), window, evicted_until) {
                return Err(ReplicaError::Rejected(Rejection::RetryTooOld));
            }
        }
        Ok(None)
    }

    /// Keeps a write without a context from replacing one that has followed another attempt's success (I-ONCE). If that
    /// could happen, it fails if the write has skipped its lookup, and otherwise returns one that replaces only what that found.
    fn check_overwrite(&self, local: &Object, write: &LocalWrite) -> Result<Option<Box<LocalWrite>>, ReplicaError> {
        let Some(check) = &write.overwrite_check else { return Ok(None) };
        let own = self.identity.actor_id(write.place.partition);
        let FirstAttempt(since) =
            FirstAttempt::of_age(write.rules.idempotency_window, self.env.clock.wall(), self.drift);
        if self.unconfirmed.allow(check, local, own, Stamp::at(since)) {
            return Ok(None);
        }

        let mut narrowed = Box::new(write.clone());
        narrowed.change.supersedes = Supersedes::Covered(check.read.clone().ok_or(ReplicaError::NeedsLookup)?);
        Ok(Some(narrowed))
    }

    /// Returns the wall time of a write and the next reading of the node's clock, which the stored lease covers.
    fn advance_clock(
        &mut self,
        minter: &DotSource,
        local: &Object,
        write: &LocalWrite,
    ) -> Result<(Wall, Stamp), ReplicaError> {
        if Some(minter.era) != self.era {
            self.era = Some(minter.era);
            self.clock = NodeClock::starting_after(minter.clock_base);
        }

        let wall = self.time_of_write(local, write)?;
        if write.expiry == ExpiryChange::Touch && !local.is_live(wall) {
            return Err(ReplicaError::Rejected(Rejection::NoValue));
        }
        self.isolated_writes.mark(self, &write.place, wall)?;

        let reading = self.clock.next(wall);
        let mut lease = minter.lease;
        if lease.needs_renewal(reading, wall) {
            lease = self.identity.extend_lease(minter.era, reading, wall).map_err(|failed| {
                self.enter_read_only(&failed);
                ReplicaError::from_commit(&failed)
            })?;
        }
        if !lease.covers(reading) {
            // The clock was reset concurrently. The next write will use the new one.
            return Err(ReplicaError::Barred(WriteBlockReason::ClockDrift));
        }
        Ok((wall, reading))
    }

    /// Reads the wall clock. A write whose result depends on what has expired needs a right one (I-CLOCK).
    fn time_of_write(&self, local: &Object, write: &LocalWrite) -> Result<Wall, ReplicaError> {
        let depends_on_expiry =
            write.expiry != ExpiryChange::Replace || Command::data_type_of(&write.change.payload).is_some();
        if !depends_on_expiry || !local.has_expiry() {
            return Ok(self.env.clock.wall());
        }

        let time = self.identity.clock().time();
        if time.is_right() { Ok(time.wall) } else { Err(ReplicaError::Barred(WriteBlockReason::ClockDrift)) }
    }

    fn expired_values(&self, write: &LocalWrite) -> ExpiredValues {
        if self.identity.is_clock_confirmed() { write.expired } else { ExpiredValues::Keep }
    }

    /// Returns the time before which an update may drop the expired entries of a counter, set or map.
    fn expired_entries_end(&self, local: &Object, write: &LocalWrite, wall: Wall) -> Result<Wall, ReplicaError> {
        // Until the drift has passed, an owner with a slower clock can still extend the key.
        let end_at =
            |time: Wall| local.expired_entries_end(Wall(time.0.saturating_sub(whole_millis(self.drift))), wall);
        match self.expired_values(write) {
            ExpiredValues::Report if end_at(wall).is_some() => Err(ReplicaError::NeedsExpiryCheck),
            ExpiredValues::CheckedAt(time) => Ok(end_at(time.min(wall)).unwrap_or_default()),
            ExpiredValues::Keep | ExpiredValues::Report => Ok(Wall::default()),
        }
    }

    /// Applies a put, delete or touch to `local`, under a new dot with a timestamp above `floor`.
    fn apply_change(
        &self,
        local: &Object,
        write: &LocalWrite,
        actor: ActorId,
        wall: Wall,
        reading: Stamp,
        mut floor: Stamp,
    ) -> MintedWrite {
        // Expired values are invisible to readers, so do not keep them as siblings.
        let shed = match self.expired_values(write) {
            ExpiredValues::CheckedAt(time) => local.without_expired(time.min(wall), self.drift),
            ExpiredValues::Keep | ExpiredValues::Report => None,
        };
        let base = shed.as_ref().unwrap_or(local);

        let mut change = write.change.clone();
        if change.request.is_some() {
            // The forwarding node's clock may be ahead, and a later time would mark this attempt as touched.
            change.payload.written_at = change.payload.written_at.min(wall);
        }
        if let Supersedes::Covered(context) = &mut change.supersedes {
            // The new timestamp must exceed the client's whole context. The GC watermark covers collected dots only on
            // nodes that dropped them, not on those that imported the GC state.
            floor = floor.max(context.greatest_stamp().unwrap_or_default());
            // A collected dot would look like an unseen write and stop the object from ever expiring.
            self.gc_states.strip_context(&write.place, context);
        }

        if write.expiry == ExpiryChange::Touch {
            return causality::touch(base, &change, actor, reading.max(floor.next()), wall, &write.rules);
        }
        change.payload.expires_at = write.expiry.resolve(local, &change, wall);
        causality::write(base, change, actor, reading, floor, &write.rules)
    }
}

/// Returns the newest timestamp that the new version of a write must exceed.
fn greatest_stamp_before(local: &Object, write: &LocalWrite) -> Stamp {
    let seen_by_client = match &write.change.supersedes {
        Supersedes::Covered(context) => context.greatest_stamp(),
        Supersedes::Tombstones | Supersedes::Seen => None,
    };
    local.greatest_stamp().max(seen_by_client).unwrap_or_default()
}

/// Returns whether an owner must use the wall time when the node's clock leads it, as it does after a restart.
///
/// The lead would let the write win against later ones, or make the key's requests look newer than any retry. An owner
/// needs no lead, because its earlier dots for the key are in the object or below the watermark (I-MINT).
fn must_avoid_lead(local: &Object, LocalWrite { change, rules, .. }: &LocalWrite) -> bool {
    let is_ordered_by_time = rules.last_write_wins || Command::data_type_of(&change.payload).is_some();
    is_ordered_by_time || change.request.is_some() || !local.recent().as_slice().is_empty()
}

/// Rejects a result that exceeds the bucket's limits. A write that replaces all siblings always passes.
fn check_limits(local: &Object, write: &LocalWrite, result: &VersionedWrite) -> Result<(), ReplicaError> {
    let siblings = result.object.siblings().len();
    if siblings > write.max_siblings && siblings > local.siblings().len() {
        return Err(ReplicaError::TooManySiblings { siblings: local.siblings().len() });
    }

    let bytes = result.record.len();
    if bytes > write.max_object && siblings > 1 && write.expiry != ExpiryChange::Touch {
        return Err(ReplicaError::ObjectTooLarge { bytes, most: write.max_object });
    }
    Ok(())
}
