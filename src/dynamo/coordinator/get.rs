//! Coordinated reads: `admit_read` routes a read, and `read_from_owners` asks the replicas.
//!
//! An owner begins with a [`FirstRound`], which returns the result if the first R replicas agree. Otherwise a
//! [`ReadAttempt`] continues with the same replies, calls and timer.

mod attempt;
mod calls;
mod first_round;
mod hedge_memory;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use self::attempt::ReadAttempt;
use self::first_round::FirstRound;
use super::hint_replies::HintReplies;
use super::object_route::ObjectRoute;
use super::operation::{CoordinatedRead, QuorumRead, ReadRequirements, SessionFloor};
use super::retry::{Cause, Retries};
use super::state::Coordinator;
use crate::dynamo::cluster::WriteFences;
use crate::kv::{Error, ErrorCode, Outcome, RepairMode};
use crate::platform::transport::messages::gc::GcRequest;
use crate::protocol::gc::Epoch;
use crate::protocol::quorum::Requirement;
use crate::protocol::types::{ObjectId, StoreId, TimeLimit};

/// Initial delay before retrying a read that raced with a tombstone GC seal. Doubles on each retry.
const GC_RETRY_DELAY: Duration = Duration::from_millis(2);
/// Timeout for notifying the owners of a sealed GC epoch.
const SEAL_NOTIFY_TIMEOUT: Duration = Duration::from_secs(2);

const RETRY_CAUSES: &[Cause] =
    &[Cause::LayoutChanged, Cause::FloorUnmet, Cause::MemberStarting, Cause::ReplicaReturned, Cause::LayoutRefused];

impl Coordinator {
    /// Waits for a permit, and routes the read until it is answered or can no longer be retried. The result is at least
    /// as new as `floor`.
    pub(crate) async fn admit_read(
        &self,
        id: &ObjectId,
        read: &QuorumRead,
        floor: Option<&SessionFloor>,
    ) -> Result<CoordinatedRead, Error> {
        let _admitted = self.admit()?;
        let (now, deadline) = (self.now(), read.time.deadline);
        let permit = self.acquire_permit(&self.inner.reads, deadline.since(now) / 4 * 3).await?;

        let mut retries = Retries::new(self, RETRY_CAUSES, now, deadline);
        loop {
            let fences = WriteFences(&self.inner.layout_manager);
            if fences.is_fenced(&id.bucket) {
                Box::pin(fences.wait(&id.bucket, deadline)).await?;
            }

            let located = self.locate(id)?.with_trace(read.trace);
            // Reject an invalid consistency level before forwarding: every node would reject it.
            let requirements = self.plan_read(&located, read, floor)?;
            let snapshot = Arc::clone(&located.snapshot);

            // All but the usual read are boxed, to keep the future small.
            let found = match self.check_read(&located, &requirements, read, floor) {
                Err(error) => Err(error),
                Ok(()) if read.sloppy => Box::pin(self.read_sloppy(located, requirements, read)).await,
                Ok(()) if !self.is_synced_owner(&located) || self.should_force_forward(&located) => {
                    Box::pin(self.forward_read(&located, read, &requirements)).await
                }
                Ok(()) if requirements.floor.is_some() => {
                    Box::pin(self.read_with_floor(located, requirements, read)).await
                }
                Ok(()) => self.read_from_owners(located, requirements, HintReplies::default(), read).await,
            };

            match found {
                Err(error) if retries.wait(&error, &snapshot).await.is_some() => {}
                found => return permit.finish(found),
            }
        }
    }

    /// Rejects a read whose floor is from a later generation, or a strict one with too few replicas, before anything is sent.
    fn check_read(
        &self,
        located: &ObjectRoute,
        requirements: &ReadRequirements,
        read: &QuorumRead,
        floor: Option<&SessionFloor>,
    ) -> Result<(), Error> {
        self.check_generation_known(located, "floor", floor.map(|floor| floor.generation))?;
        if read.sloppy { Ok(()) } else { self.check_read_available(located, requirements) }
    }

    /// Reads without forwarding, for an operation that has its permit: a write, or a read that another node has forwarded.
    pub(super) async fn read_as_owner(
        &self,
        mut located: ObjectRoute,
        floor: Option<&SessionFloor>,
        read: &QuorumRead,
    ) -> Result<CoordinatedRead, Error> {
        let TimeLimit { began, deadline } = read.time;
        let mut retries = Retries::new(self, &[Cause::LayoutChanged], began, deadline);
        loop {
            let snapshot = Arc::clone(&located.snapshot);
            let id = located.id.clone();
            let requirements = self.plan_read(&located, read, floor)?;

            let fences = WriteFences(&self.inner.layout_manager);
            let passed = fences.pass(&id.bucket, snapshot.newest(), deadline).await.map_err(Error::from);
            let found = match passed.and_then(|()| self.check_read_available(&located, &requirements)) {
                Ok(()) => Box::pin(self.read_with_floor(located, requirements, read)).await,
                Err(short) => Err(short),
            };

            match found {
                Err(error) if retries.wait(&error, &snapshot).await.is_some() => {}
                found => return found,
            }
            located = self.locate(&id)?.with_trace(read.trace);
        }
    }

    /// Reads an object, and fails unless each of `stores` that owns it responds. This node coordinates, even if it is no owner.
    pub(crate) async fn read_including(
        &self,
        id: &ObjectId,
        stores: &[StoreId],
        read: &QuorumRead,
    ) -> Result<CoordinatedRead, Error> {
        let _admitted = self.admit()?;
        let TimeLimit { began, deadline } = read.time;
        let permit = self.acquire_permit(&self.inner.reads, self.time_left(deadline) / 2).await?;

        let mut retries = Retries::new(self, &[Cause::LayoutChanged], began, deadline);
        loop {
            let located = self.locate(id)?.with_trace(read.trace);
            let snapshot = Arc::clone(&located.snapshot);
            let requirements = ReadRequirements { required: stores.to_vec(), ..self.plan_read(&located, read, None)? };
            self.check_read_available(&located, &requirements)?;

            match self.read_from_owners(located, requirements, HintReplies::default(), read).await {
                Err(error) if retries.wait(&error, &snapshot).await.is_some() => {}
                found => return permit.finish(found),
            }
        }
    }

    pub(crate) fn plan_read(
        &self,
        located: &ObjectRoute,
        read: &QuorumRead,
        floor: Option<&SessionFloor>,
    ) -> Result<ReadRequirements, Error> {
        let votes = self.read_requirement(located, read.r)?;
        let repair = match read.repair {
            Some(RepairMode::Off) => RepairMode::Off,
            Some(RepairMode::Sync) if read.sloppy => {
                let detail = "repair=sync cannot be combined with a sloppy read, which cannot guarantee that the owners \
                 store the result; use sloppy=off or repair=async";
                return Err(Error::refused(ErrorCode::BadParameter, detail));
            }
            _ if read.sloppy => RepairMode::Async,
            requested => requested.unwrap_or_else(|| default_repair(&votes)),
        };

        // Read repair is a write, so it counts in every live layout.
        let hold = self.write_requirement(located, read.r)?;
        let floor = self.read_floor(located, floor)?;
        Ok(ReadRequirements { votes, hold, repair, floor, required: Vec::new() })
    }

    /// Fails fast if too few replicas are up to respond or, during a layout change, to accept blocking read repair.
    /// Otherwise the read would wait until its deadline for down owners of the older layout.
    pub(crate) fn check_read_available(
        &self,
        located: &ObjectRoute,
        requirements: &ReadRequirements,
    ) -> Result<(), Error> {
        let up = self.inner.peers.up();
        let ReadRequirements { votes, hold, repair, .. } = requirements;
        let held = (located.route.live.len() > 1 && *repair == RepairMode::Sync).then_some(hold);
        for requirement in std::iter::once(votes).chain(held) {
            if let Err(short) = requirement.feasible(|store| up.is_up(store)) {
                return Err(self.unavailable_error(located, &short));
            }
        }
        Ok(())
    }

    /// Reads from the owners and merges in the hints in `hints`, retrying if the read races with a tombstone GC seal.
    /// Data from hints is only merged: the owners are not guaranteed to store it.
    pub(crate) async fn read_from_owners(
        &self,
        located: ObjectRoute,
        requirements: ReadRequirements,
        hints: HintReplies,
        read: &QuorumRead,
    ) -> Result<CoordinatedRead, Error> {
        let mut first_round = FirstRound::begin(self, &located, &requirements);
        if hints.answered.is_empty()
            && requirements.required.is_empty()
            && let Some(found) = first_round.read_if_replicas_agree(self, read, &located, &requirements).await
        {
            return Ok(found);
        }

        // Boxed to keep the future small for reads whose replicas agree.
        Box::pin(self.merge_replies(read, first_round, Arc::new(located), requirements, hints)).await
    }

    /// Continues a read with its state machine, and starts it again if it races with a GC seal.
    async fn merge_replies(
        &self,
        read: &QuorumRead,
        mut first_round: FirstRound,
        located: Arc<ObjectRoute>,
        mut requirements: ReadRequirements,
        mut hints: HintReplies,
    ) -> Result<CoordinatedRead, Error> {
        let mut beside = (!hints.answered.is_empty()).then(|| (requirements.clone(), hints.clone()));
        let floor = requirements.floor.clone();
        let required = requirements.required.clone();

        let mut pause = GC_RETRY_DELAY;

        loop {
            let sealed = match ReadAttempt::run(self, read, first_round, &located, requirements, hints).await? {
                Ok(found) => return Ok(found),
                Err(sealed) => sealed,
            };

            if pause > GC_RETRY_DELAY {
                // A second mismatch suggests that an owner was rolled back to before the seal.
                self.announce_sealed_epoch(&located, sealed);
            }
            self.inner.env.clock.sleep(pause.min(self.time_left(read.time.deadline))).await;
            pause *= 2;

            if self.time_left(read.time.deadline).is_zero() {
                let detail = "the read timed out because the replicas kept responding from different tombstone GC epochs; \
                 retry the request";
                return Err(Error::new(ErrorCode::ReadTimeout, Outcome::Unknown, detail));
            }

            // Query all replicas again. Sealing required every owner's mark, so none should still be in the older
            // epoch.
            (requirements, hints) = match &mut beside {
                None => (
                    ReadRequirements {
                        floor: floor.clone(),
                        required: required.clone(),
                        ..self.plan_read(&located, read, None)?
                    },
                    HintReplies::default(),
                ),
                Some((requirements, kept)) => {
                    kept.discard_before(sealed, &located.rules);
                    (requirements.clone(), kept.clone())
                }
            };
            first_round = FirstRound::begin(self, &located, &requirements);
        }
    }

    /// Sends a sealed GC epoch to the other owners, so that an owner that has lost its mark detects the rollback.
    fn announce_sealed_epoch(&self, located: &Arc<ObjectRoute>, sealed: Epoch) {
        let this = self.clone();
        let located = Arc::clone(located);
        self.inner.env.tasks.spawn(async move {
            let query = GcRequest::status_query(located.place.partition.0, sealed);
            let others = located.route.stores.iter().filter(|store| **store != this.inner.me);
            join_all(others.map(|store| this.inner.peers.call(*store, &query, SEAL_NOTIFY_TIMEOUT))).await;
        });
    }
}

/// Chooses blocking read repair if any two read quorums overlap (I-MONO), and background repair otherwise.
fn default_repair(votes: &Requirement) -> RepairMode {
    let overlaps = votes.groups().iter().all(|group| 2 * group.need > group.members.len());
    if overlaps { RepairMode::Sync } else { RepairMode::Async }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::quorum::{Level, OwnersIn, RegionOwners, requirement};

    fn store(number: u128) -> StoreId {
        StoreId::from_bits(number)
    }

    #[test]
    fn global_and_regional_quorum_reads_default_to_blocking_repair() {
        let region = |region: &str, from: u128| {
            let owners = (from..from + 3).map(store).collect();
            RegionOwners { region: region.into(), n: 3, owners }
        };
        let live = [OwnersIn { layout: 1, regions: vec![region("eu", 1), region("us", 4)] }];
        let repair = |level| default_repair(&requirement(level, &live, "eu").unwrap());
        for level in [Level::Quorum, Level::LocalQuorum, Level::EachQuorum, Level::All, Level::Count(4)] {
            assert_eq!(repair(level), RepairMode::Sync, "{level}");
        }
        for level in [Level::One, Level::LocalOne, Level::Three] {
            assert_eq!(repair(level), RepairMode::Async, "{level}");
        }
    }
}
