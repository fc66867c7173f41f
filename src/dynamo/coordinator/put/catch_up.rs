//! The read with which an owner brings its copy up to date before it coordinates a write. Most writes go ahead if it
//! fails. One that may repeat another attempt, the restart of an expired key and a write that keeps or changes the current
//! expiry do not, unless they are sloppy.

use futures_util::future::join;

use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::operation::{QuorumRead, QuorumWrite};
use crate::dynamo::coordinator::record_memory::RecordPermit;
use crate::dynamo::coordinator::retry::{Cause, Retries};
use crate::dynamo::coordinator::state::Coordinator;
use crate::dynamo::coordinator::write_memory::WriteMemory;
use crate::dynamo::peers::Rank;
use crate::dynamo::replica::{ExpiredValues, LocalRead, OverwriteCheck};
use crate::kv::{Error, ErrorCode, RepairMode};
use crate::platform::env::Bug;
use crate::protocol::causality::mergeable::LONG_AGO;
use crate::protocol::causality::{ExpiryChange, Supersedes, VersionVector, decode_head, encode_object};
use crate::protocol::quorum::Level;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::retry::AttemptLookup;
use crate::protocol::types::{StoreId, Wall};

/// The state of the local copy of a counter, set or map.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LocalCopy {
    Live,
    Expired,
    /// Never written, or deleted.
    Absent,
}

impl LocalCopy {
    fn of(found: LocalRead, now: Wall) -> Self {
        let siblings = found.ok().flatten().and_then(|record| decode_head(&record).ok()).map(|head| head.siblings);
        let siblings = siblings.unwrap_or_default();
        if siblings.iter().any(|sibling| sibling.is_live(now)) {
            Self::Live
        } else if siblings.iter().any(|sibling| sibling.expires_at > Some(LONG_AGO)) {
            Self::Expired
        } else {
            Self::Absent
        }
    }
}

/// The search for another attempt of a write on the other replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lookup {
    None,
    /// The storage thread decides whether the local copy needs one.
    IfNeeded,
    /// The write goes ahead if the read fails, unless the coordinator has been cut off.
    Attempted,
    Required,
    /// Like `Required`, at the write's own level. An overwrite then has all that it must replace.
    AtWriteLevel,
    /// Like `Required`, and the coordinator also asks for the requests that it has missed.
    AfterCut,
}

impl Lookup {
    pub(super) fn of(coordinator: &Coordinator, located: &ObjectRoute, write: &QuorumWrite) -> Self {
        if write.request.is_none() || write.lookup == AttemptLookup::Never && write.first_attempt.is_none() {
            // The response must show the winner, which this replica may have missed.
            let shows_winner = write.return_body && located.order_by().is_some();
            return if shows_winner { Self::Attempted } else { Self::None };
        }
        if coordinator.may_have_missed_requests(located) {
            return Self::AfterCut;
        }
        if write.first_attempt.is_some() {
            return Self::Required;
        }
        if write.lookup == AttemptLookup::Always || located.kind() != BucketKind::Siblings {
            return Self::Attempted;
        }

        match write.supersedes {
            // With a context, every attempt replaces the same versions.
            Supersedes::Covered(_) => Self::None,
            _ if write.confirms_version() => Self::IfNeeded,
            _ => Self::Attempted,
        }
    }

    pub(super) const fn reads(self) -> bool {
        !matches!(self, Self::None | Self::IfNeeded)
    }
}

/// The result of [`Coordinator::catch_up`].
#[derive(Default)]
pub(super) struct CaughtUp {
    /// The context that a successful read has returned.
    pub(super) read: Option<VersionVector>,
    _memory: RecordPermit,
}

impl Coordinator {
    /// Brings the local copy, or a fallback's hint, up to date. For a counter, set or map, an owner also reserves the
    /// memory to rebuild it.
    pub(super) async fn catch_up(
        &self,
        located: &ObjectRoute,
        write: &QuorumWrite,
        lookup: Lookup,
    ) -> Result<CaughtUp, Error> {
        if let Some(owner) = write.fallback_for {
            self.fetch_hints_for_deduplication(located, owner, write.deadline()).await;
            return Ok(CaughtUp::default());
        }
        if located.kind().data_type().is_none() {
            let read = self.fetch_missing(located, write, lookup, false).await?;
            return Ok(CaughtUp { read, _memory: RecordPermit::default() });
        }

        let memory = WriteMemory::of(self);
        let (found, permit) = match memory.try_load(&located.place) {
            Some(loaded) => loaded,
            None => memory.load(&located.place).await,
        };
        // A copy that looks live may have missed a `ttl` that has already passed.
        let is_live = LocalCopy::of(found, self.inner.env.clock.wall()) == LocalCopy::Live;
        // An update with an idempotency key reads anyway, to look for another attempt.
        let needs_own_read = write.request.is_none() && write.lookup != AttemptLookup::Never;
        let is_missing = needs_own_read || self.inner.peers.has_incoming_hints() || !is_live;
        self.fetch_missing(located, write, lookup, is_missing).await.map(|read| CaughtUp { read, _memory: permit })
    }

    /// Fetches an earlier attempt of a write with an idempotency key, and the expiry of a key whose write depends on it.
    async fn fetch_missing(
        &self,
        located: &ObjectRoute,
        write: &QuorumWrite,
        lookup: Lookup,
        is_missing: bool,
    ) -> Result<Option<VersionVector>, Error> {
        let uses_expiry = write.expiry != ExpiryChange::Replace && !write.sloppy;
        if !is_missing && !uses_expiry && !lookup.reads() {
            return Ok(None);
        }

        let level =
            if lookup == Lookup::AtWriteLevel { write.w } else { self.deduplication_read_level(located, write.w) };
        let ask = async {
            let Some(request) = write.logged_request(located).filter(|_| lookup == Lookup::AfterCut) else {
                return Ok(());
            };
            Box::pin(self.ask_for_other_attempts(located, request, level, write.deadline())).await
        };
        let (fetched, asked) = join(self.look_up(located, level, write), ask).await;
        let fetched = fetched.and_then(|read| asked.map(|()| read));

        let restarts_key = is_missing && self.local_copy(located).await == LocalCopy::Expired;
        let may_repeat = match lookup {
            Lookup::None | Lookup::IfNeeded => false,
            // The read may have failed because a cut has just begun.
            Lookup::Attempted => fetched.is_err() && self.may_have_missed_requests(located),
            Lookup::Required | Lookup::AtWriteLevel | Lookup::AfterCut => true,
        };
        let needs_read = (restarts_key || uses_expiry || may_repeat) && !write.sloppy;
        if !needs_read || self.inner.env.buggify.injects(Bug::WriteAfterFailedRead) {
            return Ok(fetched.ok());
        }

        fetched.map(Some).map_err(|cause| {
            let subject = if restarts_key || uses_expiry { "a later expiry" } else { "an earlier attempt" };
            let detail = format!("could not check the replicas for {subject}, so nothing was written: {cause}");
            self.refuse_for_now(ErrorCode::ReplicasFailed, detail)
        })
    }

    /// Fetches the touches that this owner has missed, so that a write can drop the values that have really expired.
    pub(super) async fn check_expired_values(&self, located: &ObjectRoute, write: &QuorumWrite) -> ExpiredValues {
        // A majority in each region has every touch at a quorum level. Only one at `one` can be elsewhere.
        let up = self.inner.peers.up();
        let is_healthy = located.stores().all(|owner| up.rank(owner) == Rank::Healthy);
        let r = if is_healthy { Level::All } else { Level::EachQuorum };

        let began = self.inner.env.clock.wall();
        let skips_read = self.inner.env.buggify.injects(Bug::UpdateTrustsLocalExpiry);
        if skips_read || self.can_read_at(located, r) && self.fetch_other_copies(located, r, write).await.is_ok() {
            ExpiredValues::CheckedAt(began)
        } else {
            ExpiredValues::Keep
        }
    }

    /// Reads the key for a write, and returns the context of the result.
    async fn look_up(&self, located: &ObjectRoute, r: Level, write: &QuorumWrite) -> Result<VersionVector, Error> {
        if write.logged_overwrite(located).is_none() || self.pairs_meet_quorums(located, write.w) {
            return self.fetch_other_copies(located, r, write).await;
        }

        // Between two replies, another attempt can succeed and a later write follow it. A second read then finds that attempt.
        let local = self.inner.replica.read(located.place.clone()).await.ok().flatten();
        let known = local.and_then(|record| decode_head(&record).ok()).map(|head| head.context).unwrap_or_default();
        let read = self.fetch_other_copies(located, r, write).await?;
        if !known.covers_all(&read) {
            self.fetch_other_copies(located, r, write).await?;
        }
        Ok(read)
    }

    /// Tells the storage thread how an overwrite has looked for its other attempts. `read` is the result of that lookup.
    pub(super) fn overwrite_check(
        &self,
        located: &ObjectRoute,
        write: &QuorumWrite,
        lookup: Lookup,
        read: Option<VersionVector>,
    ) -> Option<OverwriteCheck> {
        let read = match lookup {
            Lookup::IfNeeded => None,
            _ => Some(read.filter(|_| write.logged_overwrite(located).is_some())?),
        };
        Some(OverwriteCheck { read, pairs_meet_quorums: self.pairs_meet_quorums(located, write.w) })
    }

    /// Returns whether an overwrite's lookup has found all that it must replace, so that it needs no second round.
    pub(super) fn reads_at_write_level(&self, located: &ObjectRoute, write: &QuorumWrite, lookup: Lookup) -> bool {
        matches!(lookup, Lookup::Required | Lookup::AfterCut)
            && self.deduplication_read_level(located, write.w) == write.w
    }

    /// Returns whether every quorum at `w` includes this owner, or else each of the others.
    fn pairs_meet_quorums(&self, located: &ObjectRoute, w: Level) -> bool {
        let is_quorum_without = |pair: [StoreId; 2]| {
            self.write_requirement(located, w).is_ok_and(|acks| acks.feasible(|owner| !pair.contains(&owner)).is_ok())
        };
        let mut others = located.stores().filter(|owner| *owner != self.inner.me);
        !others.any(|owner| is_quorum_without([self.inner.me, owner]))
    }

    async fn local_copy(&self, located: &ObjectRoute) -> LocalCopy {
        let found = self.inner.replica.read(located.place.clone()).await;
        LocalCopy::of(found, self.inner.env.clock.wall())
    }

    fn can_read_at(&self, located: &ObjectRoute, r: Level) -> bool {
        let up = self.inner.peers.up();
        self.read_requirement(located, r).is_ok_and(|votes| votes.feasible(|store| up.is_up(store)).is_ok())
    }

    /// Returns a read that prepares `write`, and leaves it half of the remaining time.
    pub(crate) fn read_before(&self, write: &QuorumWrite, r: Level) -> QuorumRead {
        let time = write.time.first_half(self.now());
        QuorumRead { repair: Some(RepairMode::Off), trace: write.trace, ..QuorumRead::new(r, time) }
    }

    /// Merges the result of a read at level `r` into the local copy, if that read succeeds in half the remaining time.
    /// Returns the result's context.
    async fn fetch_other_copies(
        &self,
        located: &ObjectRoute,
        r: Level,
        write: &QuorumWrite,
    ) -> Result<VersionVector, Error> {
        let mut retries = Retries::new(self, &[Cause::ReplicaReturned], self.now(), write.deadline());
        let found = loop {
            let current = self.locate(&located.id)?.with_trace(write.trace);
            match self.read_as_owner(current, None, &self.read_before(write, r)).await {
                Err(error) if retries.wait(&error, &located.snapshot).await.is_some() => {}
                found => break found?,
            }
        };

        let Some(object) = found.object else { return Ok(VersionVector::new()) };
        let record = encode_object(&object);
        // A merge that changes nothing would still wait for a whole commit.
        if !matches!(self.inner.replica.read_cached(&located.place), Some(Ok(Some(local))) if local == record) {
            let merge = located.repair_request(record, found.epoch);
            self.inner.replica.merge(merge).await.map_err(|error| self.client_error(&error))?;
        }
        Ok(object.context().clone())
    }

    /// Chooses the read level for detecting a duplicate request. A quorum finds more duplicates than a smaller W, but W
    /// is used if no quorum is up. Single-replica and region-local writes keep their level.
    fn deduplication_read_level(&self, located: &ObjectRoute, w: Level) -> Level {
        match w {
            Level::Count(1) | Level::One | Level::LocalOne | Level::Any => Level::One,
            Level::LocalQuorum => w,
            w if w.number().is_some() && !self.can_read_at(located, Level::Quorum) => w,
            _ => Level::Quorum,
        }
    }
}
