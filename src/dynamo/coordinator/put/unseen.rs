//! The second round of a blind delete or overwrite whose coordinator had missed an earlier write (I-REPLACE).
//!
//! An ack says whether its replica has a sibling that the write had not seen. The coordinator then fetches those replicas'
//! copies and writes again. One more round is enough, because each earlier write was stored before the first.

use std::sync::Arc;

use futures_util::future::try_join_all;

use super::task::WriteTask;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::operation::{CoordinatedWrite, WritePlan};
use crate::dynamo::coordinator::replies::is_layout_mismatch;
use crate::dynamo::coordinator::state::Coordinator;
use crate::dynamo::replica::{MergeCause, MergeRequest, VersionedWrite};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::{Bug, bugs};
use crate::platform::transport::messages::{Read, ReplyBody, RequestBody};
use crate::protocol::causality::{Object, Sibling, Supersedes, VersionVector, decode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::types::{Mono, StoreId};

/// An acknowledged blind write that may have left earlier versions.
pub(super) struct Unseen {
    coordinator: Coordinator,
    located: Arc<ObjectRoute>,
    plan: WritePlan,
    first: VersionedWrite,
    differing: Vec<StoreId>,
    began: Mono,
    deadline: Mono,
}

impl Unseen {
    pub(super) fn of(task: &WriteTask, first: &VersionedWrite) -> Option<Box<Self>> {
        // A retry may follow an attempt that failed after its first round.
        let may_have_left = !task.differing.is_empty() || first.replayed && first.object.siblings().len() > 1;
        if !may_have_left || !task.plan.is_blind_delete() {
            return None;
        }
        // Timestamps decide in an `lww` bucket, and a fallback has no copy to bring up to date.
        if task.located.rules.last_write_wins || task.fallback_for.is_some() {
            return None;
        }
        let buggify = &task.coordinator.inner.env.buggify;
        if buggify.injects(Bug::KeepUnseenVersions) || buggify.breaks(bugs::WRITE_THROUGH_SKIPS_READ) {
            return None;
        }
        Some(Box::new(Self {
            coordinator: task.coordinator.clone(),
            located: Arc::clone(&task.located),
            plan: task.plan.clone(),
            first: first.clone(),
            differing: task.differing.clone(),
            began: task.began,
            deadline: task.deadline,
        }))
    }

    /// Returns the result of the second round, or `wrote` if the write needs none.
    pub(super) async fn replace(&self, wrote: CoordinatedWrite) -> Result<CoordinatedWrite, Error> {
        let env = &self.coordinator.inner.env;
        let cause = loop {
            let snapshot = self.coordinator.inner.layout_manager.snapshot();
            match env.timeout(self.deadline.since(env.clock.now()), Box::pin(self.write_again())).await {
                Ok(Ok(None)) => return Ok(wrote),
                Ok(Ok(Some(again))) => return Ok(CoordinatedWrite { replayed: wrote.replayed, ..again }),
                Ok(Err(_))
                    if snapshot.is_some_and(|old| self.coordinator.can_retry_in_new_layout(&old, self.deadline)) => {}
                Ok(Err(error)) => break error.detail,
                Err(_) => break "the timeout has passed".to_owned(),
            }
        };
        let detail = format!("the write was stored, but an earlier value may remain beside it: {cause}");
        Err(Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail))
    }

    async fn write_again(&self) -> Result<Option<CoordinatedWrite>, Error> {
        let coordinator = &self.coordinator;
        // Register as in flight before reading the layouts; see `InFlightOps`.
        let guard = coordinator.inner.layout_manager.in_flight().take();
        let located = coordinator.locate(&self.located.id)?.with_trace(self.plan.trace);
        if located.generation != self.located.generation {
            return Ok(None);
        }
        if !coordinator.is_synced_owner(&located) {
            return Err(Error::refused(ErrorCode::NotServing, "the coordinator no longer has the key"));
        }
        let mut merged = self.first.object.clone();
        for copy in try_join_all(self.differing.iter().map(|owner| self.fetch(&located, *owner))).await? {
            merged.merge(&copy, &located.rules);
        }
        let Some(supersedes) = self.to_supersede(&merged) else { return Ok(None) };
        let plan = WritePlan { supersedes, request: None, floor: None, ..self.plan.clone() };
        Ok(Some(coordinator.write_version(located, plan, None, self.began, self.deadline, guard).await?.wrote))
    }

    /// Returns what a second version must replace, or `None` if no sibling can be from an earlier write.
    fn to_supersede(&self, merged: &Object) -> Option<Supersedes> {
        let VersionedWrite { dot, replayed, .. } = self.first;
        let now = self.coordinator.inner.env.clock.wall();
        let is_current = merged.siblings().iter().any(|sibling| sibling.dot == dot);
        let is_visible = |sibling: &&Sibling| sibling.is_live(now) || sibling.is_tombstone() && self.plan.adds_value();
        let mut others =
            merged.siblings().iter().filter(is_visible).map(|sibling| sibling.dot).filter(|other| *other != dot);
        if !replayed {
            // A version that has replaced this write has a later timestamp.
            return others.any(|other| is_current || other.stamp < dot.stamp).then_some(Supersedes::Seen);
        }
        // The first attempt may have succeeded, so a retry spares the writes since then.
        let mut earlier = VersionVector::new();
        for other in others.filter(|other| other.stamp < dot.stamp) {
            earlier.add(other);
        }
        (is_current && !earlier.is_empty()).then(|| {
            earlier.add(dot);
            Supersedes::Covered(earlier)
        })
    }

    /// Merges an owner's copy into the local one, and returns it.
    async fn fetch(&self, located: &ObjectRoute, owner: StoreId) -> Result<Object, Error> {
        let inner = &self.coordinator.inner;
        let failed =
            || Error::refused(ErrorCode::ReplicasFailed, format!("{} did not send its copy", located.name(owner)));
        let read = RequestBody::Read(Read { target: located.target(), have: None, to_mend: true });
        let budget = self.deadline.since(inner.env.clock.now());
        let reply = inner.peers.traced(located.trace).call(owner, read, located.version(), budget).await;
        let copy = match reply.map(|reply| reply.tell) {
            Ok(Some(ReplyBody::Copy(copy))) => copy,
            Ok(Some(ReplyBody::Refused(refused))) if is_layout_mismatch(refused.why()) => {
                self.coordinator.sync_layouts_with(owner).await;
                return Err(failed());
            }
            _ => return Err(failed()),
        };
        let record = copy.record.ok_or_else(failed)?;
        let merge = MergeRequest {
            place: located.place.clone(),
            record: record.clone(),
            rules: located.rules,
            class: located.class,
            flush: false,
            cause: MergeCause::Repair,
            epoch: Epoch(copy.epoch),
        };
        inner.replica.merge(merge).await.map_err(|error| self.coordinator.client_error(&error))?;
        decode_object(record).map_err(|_| failed())
    }
}
