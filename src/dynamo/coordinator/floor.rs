//! Session floors: the oldest version that a read may return or a write may build on (I-SESSION).
//!
//! If R responses do not cover the floor, the read queries every owner (`quorum::GetCore`). An owner that fails to
//! respond may have the version, so the read retries until its deadline and then fails with 504 `session_unmet`. If all
//! owners respond, their merged state is the result: a version that none has was garbage-collected, expired or lost. It
//! may also exist only as a hint, so hint holders are queried too. While one of them is unreachable, only versions at
//! or below this owner's GC watermark are treated as gone.
//!
//! A write first fetches a state that covers the floor, so no reader sees the write without what its writer had seen.
//! The floor is never used as a context, because the client may not have seen every value that it covers (I-CONCUR).
//!
//! Emptying a bucket starts a new generation, which satisfies all earlier floors. If a floor or context comes from a
//! generation that this node does not know yet, the operation waits for that generation.

use bytes::Bytes;

use super::hint_replies::HintReplies;
use super::object_route::ObjectRoute;
use super::operation::{CoordinatedRead, QuorumRead, QuorumWrite, ReadRequirements, SessionFloor, covers_versions};
use super::replies::quorum_error;
use super::state::Coordinator;
use crate::dynamo::replica::ReplicaError;
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::Bug;
use crate::protocol::causality::{VersionVector, decode_head, encode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::quorum::{self, Level};
use crate::protocol::types::{ObjectId, StoreId};

impl Coordinator {
    /// Converts a session floor for the read state machine. Returns `None` if it is from another bucket generation.
    pub(super) fn read_floor(
        &self,
        located: &ObjectRoute,
        floor: Option<&SessionFloor>,
    ) -> Result<Option<quorum::ReadFloor>, Error> {
        let Some(floor) = floor.filter(|floor| floor.generation == located.generation) else { return Ok(None) };

        let mut owners = self.read_requirement(located, Level::All)?.members().to_vec();
        if self.inner.env.buggify.injects(Bug::SessionReadSkipsOwners) {
            owners.clear();
        }

        let mut seen = floor.seen.clone();
        // Only an owner may remove garbage-collected entries from the floor: a fallback never saw those versions.
        if self.is_synced_owner(located) || self.inner.env.buggify.injects(Bug::NonOwnerPrunesSessionToken) {
            self.inner.replica.gc().strip_collected_dots(&located.place, &mut seen);
        }
        Ok(Some(quorum::ReadFloor { seen, owners }))
    }

    /// Rejects a floor or context that was issued under a newer bucket generation than this node knows.
    pub(super) fn check_generation_known(
        &self,
        located: &ObjectRoute,
        what: &str,
        generation: Option<u64>,
    ) -> Result<(), Error> {
        if generation.is_none_or(|generation| generation <= located.generation) {
            return Ok(());
        }

        let detail = format!(
            "the {what} was issued after the bucket was emptied, and this node has not received that change yet; \
         retry shortly"
        );
        Err(Error::refused(ErrorCode::SessionUnmet, detail))
    }

    /// Reads from the owners. If all respond and the result does not cover the session floor, also searches hints.
    pub(super) async fn read_with_floor(
        &self,
        located: ObjectRoute,
        requirements: ReadRequirements,
        read: &QuorumRead,
    ) -> Result<CoordinatedRead, Error> {
        let floor = requirements
            .floor
            .as_ref()
            .map(|floor| SessionFloor { generation: located.generation, seen: floor.seen.clone() });
        let id = located.id.clone();
        let found = self.read_from_owners(located, requirements, HintReplies::default(), read).await?;

        match floor {
            Some(floor)
                if !covers_versions(&found, &floor.seen)
                    && !self.inner.env.buggify.injects(Bug::SessionReadSkipsOwners) =>
            {
                self.search_hints_for_floor(&id, &floor, read).await
            }
            _ => Ok(found),
        }
    }

    /// Queries every member for hints, then reads the owners again. Used when no owner's copy covers the session floor.
    pub(super) async fn search_hints_for_floor(
        &self,
        id: &ObjectId,
        floor: &SessionFloor,
        read: &QuorumRead,
    ) -> Result<CoordinatedRead, Error> {
        let located = self.locate(id)?.with_trace(read.trace);
        let holders = located.possible_hint_holders();
        let hints = self.read_hints(&located, &holders, read.time.deadline).await;

        // Read the owners last: a hint that was just handed off has reached its owner by now.
        let again = self.plan_read(&located, read, Some(floor))?;
        let answered = hints.answered.clone();
        let found = Box::pin(self.read_from_owners(located, again, hints, read)).await?;
        self.accept_unless_hint_possible(&self.locate(id)?, &floor.seen, found, &answered)
    }

    /// Returns `found`, unless it misses part of the floor and a member that did not respond could have that part as a
    /// hint.
    fn accept_unless_hint_possible(
        &self,
        located: &ObjectRoute,
        seen: &VersionVector,
        found: CoordinatedRead,
        answered: &[StoreId],
    ) -> Result<CoordinatedRead, Error> {
        if covers_versions(&found, seen) {
            return Ok(found);
        }

        let silent: Vec<String> = located
            .possible_hint_holders()
            .into_iter()
            .filter(|store| !answered.contains(store))
            .map(|store| located.name(store))
            .collect();

        // Versions at or below the GC watermark count as gone: GC drains hints first, and expired values are dropped
        // long after expiry. This misses a hint of that age on a node that was down the whole time.
        let dropped = self.inner.replica.identity().collected(located.place.partition);
        let missing = |dot| !found.object.as_ref().is_some_and(|object| object.context().covers(dot));
        if silent.is_empty() || seen.iter().all(|dot| !missing(dot) || dot.stamp <= dropped) {
            self.inner.metrics.sessions.gone.inc();
            return Ok(found);
        }

        let detail = format!(
            "no replica has the version that the session floor requires, and it may be in a hint on {}, which \
             did not respond; retry later, or read without the floor",
            silent.join(", ")
        );
        self.inner.metrics.sessions.unmet.inc();
        Err(quorum_error(ErrorCode::SessionUnmet, detail, found.counted))
    }

    /// Returns the merge of this fallback's hints for all owners. A remove in a counter, set or map affects only the
    /// hint for `owner`, so that hint gets the result first.
    async fn read_hints_for_floor(&self, located: &ObjectRoute, owner: StoreId) -> Result<Option<Bytes>, ReplicaError> {
        let hinted = self.inner.replica.read_value_hints(located.place.clone(), located.rules).await?;
        let Some((record, epoch)) = hinted else { return Ok(None) };

        if located.kind().data_type().is_some() && !self.inner.env.buggify.injects(Bug::FallbackRemovesFromOneHint) {
            self.store_local_hint(located, owner, record.clone(), Epoch(epoch), false).await?;
        }
        Ok(Some(record))
    }

    /// Updates the local copy (on a fallback, the local hint) to cover the session floor before a write gets its
    /// version. Uses at most half of the remaining time.
    pub(super) async fn meet_floor(&self, located: &ObjectRoute, write: &QuorumWrite) -> Result<(), Error> {
        let Some(floor) = write.floor.as_ref().filter(|floor| floor.generation >= located.generation) else {
            return Ok(());
        };
        self.check_generation_known(located, "floor", Some(floor.generation))?;
        if self.covers_floor(located, floor, write.fallback_for).await.map_err(|fault| self.client_error(&fault))? {
            self.inner.metrics.sessions.at_once.inc();
            return Ok(());
        }

        let found = self.fetch_floor(located, floor, write).await?;
        let Some(object) = found.object else { return Ok(()) };

        let record = encode_object(&object);
        let merged = match write.fallback_for {
            Some(owner) => self.store_local_hint(located, owner, record, found.epoch, false).await,
            None => self.inner.replica.merge(located.repair_request(record, found.epoch)).await,
        };
        merged.map(drop).map_err(|error| match error {
            ReplicaError::TooOld(_) => {
                let detail = "tombstone GC advanced while fetching the version that the session floor requires, so \
                     nothing was written; retry the request";
                Error::refused(ErrorCode::SessionUnmet, detail)
            }
            fault => self.client_error(&fault),
        })
    }

    /// Returns whether the local copy, or on a fallback the local hints, already cover the floor.
    async fn covers_floor(
        &self,
        located: &ObjectRoute,
        floor: &SessionFloor,
        fallback_for: Option<StoreId>,
    ) -> Result<bool, ReplicaError> {
        let replica = &self.inner.replica;
        let stored = match fallback_for {
            None => replica.read(located.place.clone()).await?,
            Some(owner) => self.read_hints_for_floor(located, owner).await?,
        };

        let mut seen = floor.seen.clone();
        if fallback_for.is_none() {
            replica.gc().strip_collected_dots(&located.place, &mut seen);
        }
        let head = stored.and_then(|record| decode_head(&record).ok());
        Ok(head.map_or(seen.is_empty(), |head| head.context.covers_all(&seen)))
    }

    /// Reads a state that covers a write's floor. No version has been assigned, so every failure is `NotApplied`.
    async fn fetch_floor(
        &self,
        located: &ObjectRoute,
        floor: &SessionFloor,
        write: &QuorumWrite,
    ) -> Result<CoordinatedRead, Error> {
        let sloppy = write.sloppy || write.fallback_for.is_some();
        let read = &QuorumRead { sloppy, ..self.read_before(write, Level::One) };
        let located = self.locate(&located.id)?.with_trace(read.trace);

        let found = if sloppy {
            let requirements = self.plan_read(&located, read, Some(floor))?;
            self.read_sloppy(located, requirements, read).await
        } else {
            self.read_as_owner(located, Some(floor), read).await
        };
        found.map_err(|error| {
            // Errors unrelated to the floor keep their code and message.
            if !matches!(error.code, ErrorCode::SessionUnmet | ErrorCode::ReadTimeout) {
                return Error { outcome: Outcome::NotApplied, ..error };
            }
            let detail = format!(
                "could not fetch the version that the session floor requires, so nothing was written: {}",
                error.detail
            );
            Error { outcome: Outcome::NotApplied, code: ErrorCode::SessionUnmet, detail, ..error }
        })
    }
}
