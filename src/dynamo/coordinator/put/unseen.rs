//! The second round of a blind delete or overwrite whose coordinator had missed an earlier write (I-REPLACE).
//!
//! An ack says whether its replica has a sibling that the write had not seen. The coordinator then fetches those replicas'
//! copies and writes again. One more round is enough, because each earlier write was stored before the first.
//!
//! The second version must not erase a write that has replaced the first. In that case the coordinator only waits for the
//! earlier values to be gone.
//!
//! An update of a counter, set or map takes a second round if an ack shows that it or a concurrent one has missed a new
//! expiry. That round is an empty update, which adopts the expiry.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::try_join_all;

use super::Round;
use super::task::WriteTask;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::operation::{ClientWrite, CoordinatedWrite, WritePlan};
use crate::dynamo::coordinator::replies::is_layout_mismatch;
use crate::dynamo::coordinator::state::Coordinator;
use crate::dynamo::replica::{MergeCause, MergeRequest, VersionedWrite};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::{Bug, bugs};
use crate::platform::transport::messages::{Read, ReplyBody, RequestBody};
use crate::protocol::causality::mergeable::Command;
use crate::protocol::causality::{Dot, Object, Sibling, decode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::pacing::Backoff;
use crate::protocol::types::{Mono, StoreId};

const BACKOFF: Backoff = Backoff { base: Duration::from_millis(5), cap: Duration::from_millis(200) };

/// An acknowledged write that may need a second round.
pub(super) struct Unseen {
    coordinator: Coordinator,
    located: Arc<ObjectRoute>,
    plan: WritePlan,
    first: VersionedWrite,
    differing: Vec<StoreId>,
    /// The siblings at the first sign that the write was replaced. They include every earlier write that is left.
    possibly_earlier: OnceLock<Vec<Dot>>,
    began: Mono,
    deadline: Mono,
}

impl Unseen {
    pub(super) fn of(task: &WriteTask, first: &VersionedWrite) -> Option<Box<Self>> {
        let is_update = task.located.kind().data_type().is_some();
        if !is_update && !task.plan.is_blind_delete() {
            return None;
        }
        // A retry may follow an attempt that failed after its first round.
        let is_unfinished = || match is_update {
            true => first.object.outlives_its_expiry(task.coordinator.inner.env.clock.wall()),
            false => first.object.siblings().len() > 1,
        };
        if task.differing.is_empty() && !(first.replayed && is_unfinished()) {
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
            possibly_earlier: OnceLock::new(),
            began: task.began,
            deadline: task.deadline,
        }))
    }

    /// Returns the result of the second round, or `wrote` if the write needs none.
    pub(super) async fn replace(&self, wrote: CoordinatedWrite) -> Result<CoordinatedWrite, Error> {
        let env = &self.coordinator.inner.env;
        let mut attempt = 0;
        let cause = loop {
            let error = match env.timeout(self.deadline.since(env.clock.now()), Box::pin(self.write_again())).await {
                Ok(Ok(None)) => return Ok(wrote),
                Ok(Ok(Some(again))) => return Ok(CoordinatedWrite { replayed: wrote.replayed, ..again }),
                Ok(Err(error)) => error,
                Err(_) => break "the timeout has passed".to_owned(),
            };
            let delay = BACKOFF.delay(attempt, env.entropy.u64());
            if error.outcome != Outcome::NotApplied || env.clock.now() + delay >= self.deadline {
                break error.detail;
            }
            env.clock.sleep(delay).await;
            attempt += 1;
        };
        let detail = match self.located.kind().data_type() {
            Some(_) => format!("the update was stored, but the key may outlive its latest ttl: {cause}"),
            None => format!("the write was stored, but an earlier value may remain beside it: {cause}"),
        };
        Err(Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail))
    }

    async fn write_again(&self) -> Result<Option<CoordinatedWrite>, Error> {
        let coordinator = &self.coordinator;
        // Register as in flight before reading the layouts; see `InFlightOps`.
        let guard = coordinator.inner.layout_manager.in_flight().take();
        let located = coordinator.locate(&self.located.id)?.with_trace(self.plan.trace);
        if located.generation != self.located.generation {
            // A node that has not learned of that yet still returns the earlier value.
            return Err(Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, "the bucket was emptied meanwhile"));
        }
        if !coordinator.is_synced_owner(&located) {
            return Err(Error::refused(ErrorCode::NotServing, "the coordinator no longer has the key"));
        }
        let mut merged = self.first.object.clone();
        for copy in try_join_all(self.differing.iter().map(|owner| self.fetch(&located, *owner))).await? {
            merged.merge(&copy, &located.rules);
        }
        let mut plan = WritePlan { request: None, floor: None, ..self.plan.clone() };
        let mut round = Round { fallback_for: None, replaces: None };
        let now = coordinator.inner.env.clock.wall();
        match located.kind().data_type() {
            Some(data_type) if merged.outlives_its_expiry(now) => {
                plan.payload = Command::adopt_expiry(data_type).to_payload(now);
            }
            None if self.needs_second_version(&merged)? => round.replaces = Some(self.first.dot),
            _ => return Ok(None),
        }
        let plan = ClientWrite { plan, first_attempt: None };
        Ok(Some(coordinator.write_version(located, plan, round, self.began, self.deadline, guard).await?.wrote))
    }

    /// Returns whether a sibling can be from an earlier write. Fails if replacing it could also erase a later one.
    fn needs_second_version(&self, merged: &Object) -> Result<bool, Error> {
        let VersionedWrite { dot, replayed, .. } = self.first;
        let now = self.coordinator.inner.env.clock.wall();
        let is_visible = |sibling: &&Sibling| sibling.is_live(now) || sibling.is_tombstone() && self.plan.adds_value();
        let others = || merged.siblings().iter().filter(is_visible).filter(|sibling| sibling.dot != dot);
        let has_older = others().any(|other| other.dot.stamp < dot.stamp);
        let has_newer = others().any(|other| other.dot.stamp >= dot.stamp);
        let has_possibly_earlier = || {
            let from_elsewhere = || others().map(|other| other.dot).filter(|other| other.actor != dot.actor);
            let first_seen = self.possibly_earlier.get_or_init(|| from_elsewhere().collect());
            from_elsewhere().any(|other| first_seen.contains(&other))
        };
        let conflict =
            |outcome| Error::new(ErrorCode::WriteTimeout, outcome, "another client has also written the key");
        match merged.siblings().iter().any(|sibling| sibling.dot == dot) {
            // The first attempt may have succeeded long ago.
            true if replayed && has_newer => Err(conflict(Outcome::Unknown)),
            true => Ok(has_older || has_newer),
            // A version that has replaced this write has a later timestamp. So may an earlier write from a node whose
            // timestamps lead, but not as the only sibling.
            false if has_older || merged.siblings().len() > 1 && has_possibly_earlier() => {
                Err(conflict(Outcome::NotApplied))
            }
            false => Ok(false),
        }
    }

    /// Merges an owner's copy into the local one, and returns it.
    async fn fetch(&self, located: &ObjectRoute, owner: StoreId) -> Result<Object, Error> {
        let inner = &self.coordinator.inner;
        let failed =
            || Error::refused(ErrorCode::ReplicasFailed, format!("{} did not send its copy", located.name(owner)));
        if owner == inner.me {
            let record = inner.replica.read(located.place.clone()).await.ok().flatten();
            return record.and_then(|record| decode_object(record).ok()).ok_or_else(failed);
        }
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
