//! Coordinated reads: routes a read, and repeats it after a layout change, a restart or a GC seal.
//!
//! An owner begins with a [`FirstRound`], which returns the result if the first R replicas agree. Otherwise a
//! [`ReadAttempt`] continues with the same replies, calls and timer.

mod attempt;
mod calls;
mod first_round;
mod hedge_memory;
mod layout_retry;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use self::attempt::ReadAttempt;
use self::first_round::FirstRound;
use self::layout_retry::LayoutRetry;
use super::hint_replies::HintReplies;
use super::object_route::ObjectRoute;
use super::operation::{CoordinatedRead, ReadRequirements, SessionFloor};
use super::restart_retry::RestartRetry;
use super::state::Coordinator;
use crate::dynamo::cluster::{LayoutSnapshot, WriteFences};
use crate::kv::{Error, ErrorCode, Outcome, ReadOptions, RepairMode};
use crate::platform::transport::messages::RequestBody;
use crate::platform::transport::messages::gc::GcRequest;
use crate::protocol::gc::Epoch;
use crate::protocol::quorum::Requirement;
use crate::protocol::types::{Mono, ObjectId};

/// Initial delay before retrying a read that raced with a tombstone GC seal. Doubles on each retry.
const GC_RETRY_DELAY: Duration = Duration::from_millis(2);
/// Timeout for notifying the owners of a sealed GC epoch.
const SEAL_NOTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// The parts of a read that are the same in all its attempts.
#[derive(Clone, Copy)]
pub(super) struct ReadContext<'a> {
    coordinator: &'a Coordinator,
    pub(super) options: &'a ReadOptions,
    began: Mono,
    pub(super) deadline: Mono,
}

impl<'a> ReadContext<'a> {
    pub(super) fn begin(coordinator: &'a Coordinator, options: &'a ReadOptions) -> Self {
        let began = coordinator.now();
        Self { coordinator, options, began, deadline: began + options.timeout }
    }

    pub(super) fn locate(self, id: &ObjectId) -> Result<ObjectRoute, Error> {
        Ok(self.coordinator.locate(id)?.with_trace(self.options.trace.map(|trace| trace.id)))
    }
}

impl Coordinator {
    /// Reads an object, locally or by forwarding to an owner. The result is at least as new as `floor`, which is the
    /// decoded form of the floor token in `options`; the token itself is ignored.
    pub async fn get(
        &self,
        id: &ObjectId,
        options: &ReadOptions,
        floor: Option<&SessionFloor>,
    ) -> Result<CoordinatedRead, Error> {
        let _admitted = self.admit()?;
        let read @ ReadContext { began, deadline, .. } = ReadContext::begin(self, options);
        let permit = self.acquire_permit(&self.inner.reads, options.timeout / 4 * 3).await?;

        let mut floor_attempts = 0;
        let mut layout_retry = LayoutRetry::new(self);
        let mut restart_retry = RestartRetry::new(began, deadline);
        loop {
            let fences = WriteFences(&self.inner.layout_manager);
            if fences.is_fenced(&id.bucket) {
                Box::pin(fences.wait(&id.bucket, || deadline)).await?;
            }

            let located = read.locate(id)?;
            // Reject an invalid consistency level before forwarding: every node would reject it.
            let requirements = self.plan_read(&located, options, floor)?;
            let snapshot = Arc::clone(&located.snapshot);

            // All but the usual read are boxed, to keep the future small.
            let found = match self.check_read(&located, &requirements, options, floor) {
                Err(error) => Err(error),
                Ok(()) if options.sloppy => Box::pin(self.read_sloppy(located, requirements, read)).await,
                Ok(()) if !self.is_synced_owner(&located) || self.should_force_forward(&located) => {
                    Box::pin(self.forward_read(&located, options, &requirements, deadline)).await
                }
                Ok(()) if requirements.floor.is_some() => {
                    Box::pin(self.read_with_floor(located, requirements, read)).await
                }
                Ok(()) => {
                    let hints = HintReplies::default();
                    let found = self.compare_owners(located, requirements, hints, options, began, deadline).await;
                    found.map(|(found, _)| found)
                }
            };

            let Err(error) = found else { return permit.finish(found) };
            if Box::pin(self.wait_until_retryable(&error, &snapshot, &mut floor_attempts, deadline)).await {
                continue;
            }
            if !restart_retry.is_due(self, &error) && !layout_retry.wait(self, &error, deadline).await {
                return permit.finish(Err(error));
            }
        }
    }

    /// Rejects a read whose floor is from a later generation, or a strict one with too few replicas, before anything is sent.
    fn check_read(
        &self,
        located: &ObjectRoute,
        requirements: &ReadRequirements,
        options: &ReadOptions,
        floor: Option<&SessionFloor>,
    ) -> Result<(), Error> {
        self.check_generation_known(located, "floor", floor.map(|floor| floor.generation))?;
        if options.sloppy { Ok(()) } else { self.check_read_available(located, requirements) }
    }

    /// Returns whether to retry a request that failed in the layouts of `snapshot`, after the wait that its cause needs.
    pub(super) async fn wait_until_retryable(
        &self,
        error: &Error,
        snapshot: &LayoutSnapshot,
        floor_attempts: &mut u32,
        deadline: Mono,
    ) -> bool {
        self.can_retry_in_new_layout(snapshot, deadline)
            || self.wait_for_floor_retry(error, floor_attempts, deadline).await
            || self.wait_for_join_retry(error, deadline).await
    }

    /// Reads as the coordinating owner.
    pub(super) async fn coordinate_read(
        &self,
        mut located: ObjectRoute,
        floor: Option<&SessionFloor>,
        read: ReadContext<'_>,
    ) -> Result<CoordinatedRead, Error> {
        loop {
            let snapshot = Arc::clone(&located.snapshot);
            let id = located.id.clone();
            let requirements = self.plan_read(&located, read.options, floor)?;
            let fences = WriteFences(&self.inner.layout_manager);
            let passed = fences.pass(&id.bucket, snapshot.newest(), || read.deadline).await.map_err(Error::from);
            let found = match passed.and_then(|()| self.check_read_available(&located, &requirements)) {
                Ok(()) => Box::pin(self.read_with_floor(located, requirements, read)).await,
                Err(short) => Err(short),
            };

            match found {
                Err(_) if self.can_retry_in_new_layout(&snapshot, read.deadline) => located = read.locate(&id)?,
                found => return found,
            }
        }
    }

    /// Returns whether to retry a failed operation: the layouts have changed since it started, and time remains.
    pub(crate) fn can_retry_in_new_layout(&self, snapshot: &LayoutSnapshot, deadline: Mono) -> bool {
        let can_retry = self.layouts_changed(snapshot) && !self.time_left(deadline).is_zero();
        if can_retry {
            self.inner.metrics.layout.retries.inc();
        }
        can_retry
    }

    pub(crate) fn plan_read(
        &self,
        located: &ObjectRoute,
        options: &ReadOptions,
        floor: Option<&SessionFloor>,
    ) -> Result<ReadRequirements, Error> {
        let votes = self.read_requirement(located, options.r)?;
        let repair = match options.repair {
            Some(RepairMode::Off) => RepairMode::Off,
            Some(RepairMode::Sync) if options.sloppy => {
                let detail = "repair=sync cannot be combined with a sloppy read, which cannot guarantee that the owners \
                 store the result; use sloppy=off or repair=async";
                return Err(Error::refused(ErrorCode::BadParameter, detail));
            }
            _ if options.sloppy => RepairMode::Async,
            requested => requested.unwrap_or_else(|| default_repair(&votes)),
        };

        // Read repair is a write, so it counts in every live layout.
        let hold = self.write_requirement(located, options.r)?;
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
    pub(super) async fn read_from_owners(
        &self,
        located: ObjectRoute,
        requirements: ReadRequirements,
        hints: HintReplies,
        read: ReadContext<'_>,
    ) -> Result<CoordinatedRead, Error> {
        let ReadContext { options, began, deadline, .. } = read;
        self.compare_owners(located, requirements, hints, options, began, deadline).await.map(|(found, _)| found)
    }

    /// Like [`Self::read_from_owners`], but also returns whether the replies differed.
    pub(crate) async fn compare_owners(
        &self,
        located: ObjectRoute,
        requirements: ReadRequirements,
        hints: HintReplies,
        options: &ReadOptions,
        began: Mono,
        deadline: Mono,
    ) -> Result<(CoordinatedRead, bool), Error> {
        let read = ReadContext { coordinator: self, options, began, deadline };

        let mut first_round = FirstRound::begin(self, &located, &requirements);
        if hints.answered.is_empty()
            && requirements.required.is_empty()
            && let Some(found) = first_round.read_if_replicas_agree(read, &located, &requirements).await
        {
            return Ok((found, false));
        }

        // Boxed to keep the future small for reads whose replicas agree.
        Box::pin(self.merge_replies(read, first_round, Arc::new(located), requirements, hints)).await
    }

    /// Continues a read with its state machine, and starts it again if it races with a GC seal.
    async fn merge_replies(
        &self,
        read: ReadContext<'_>,
        mut first_round: FirstRound,
        located: Arc<ObjectRoute>,
        mut requirements: ReadRequirements,
        mut hints: HintReplies,
    ) -> Result<(CoordinatedRead, bool), Error> {
        let mut beside = (!hints.answered.is_empty()).then(|| (requirements.clone(), hints.clone()));
        let floor = requirements.floor.clone();
        let required = requirements.required.clone();

        let mut pause = GC_RETRY_DELAY;

        loop {
            let sealed = match ReadAttempt::run(read, first_round, &located, requirements, hints).await? {
                Ok(found) => return Ok(found),
                Err(sealed) => sealed,
            };

            if pause > GC_RETRY_DELAY {
                // A second mismatch suggests that an owner was rolled back to before the seal.
                self.announce_sealed_epoch(&located, sealed);
            }
            self.inner.env.clock.sleep(pause.min(self.time_left(read.deadline))).await;
            pause *= 2;

            if self.time_left(read.deadline).is_zero() {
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
                        ..self.plan_read(&located, read.options, None)?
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
            let body = RequestBody::Collect(GcRequest::status_query(located.place.partition.0, sealed));
            let version = located.snapshot.newest().version();
            let others = located.route.stores.iter().filter(|store| **store != this.inner.me);
            join_all(others.map(|store| this.inner.peers.call(*store, body.clone(), version, SEAL_NOTIFY_TIMEOUT)))
                .await;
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
    use crate::protocol::types::StoreId;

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
