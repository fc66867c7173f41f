//! Sloppy quorums: fallback nodes count in place of owners that are down.
//!
//! **Writes.** The coordinator sends hints to fallbacks immediately for down owners, and later for owners that fail or
//! are silent for half of the timeout (`put`). If no owner can coordinate, the first available fallback does, applying
//! the write to its local hint (`replica::hints`). A fallback cannot see the stored object, so it rejects a delete
//! without a context, which would otherwise succeed and delete nothing.
//!
//! **Reads** merge the hints from all fallbacks with the owners' copies. A fallback that responds counts in place of a
//! down owner. Reads assign no version, so the node that the client contacted coordinates them.
//!
//! When heartbeats show that hint storage is nearly full, writes fail with 503 `hints_full` before anything is sent.
//! The threshold leaves space for the largest object, so few writes are rejected after getting a version.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::hint_replies::HintReplies;
use super::object_route::ObjectRoute;
use super::operation::{
    CoordinatedRead, CoordinatedWrite, QuorumRead, QuorumWrite, ReadRequirements, SessionFloor, covers_versions,
};
use super::replies::{can_retry_elsewhere, may_succeed_elsewhere, reply_of_call, reply_of_read};
use super::state::Coordinator;
use crate::dynamo::replica::{ReplicaError, ValueHintRequest};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::transport::messages::rpc::ReadHints;
use crate::platform::transport::messages::{CopyStatus, Read};
use crate::protocol::causality::encode_object;
use crate::protocol::gc::Epoch;
use crate::protocol::quorum::{Fallbacks, NoVote, ReplicaReply, Requirement};
use crate::protocol::types::{Mono, StoreId};

impl Coordinator {
    /// Returns whether `store` is believed to be able to accept a hint.
    pub(super) fn can_be_fallback(&self, store: StoreId, grows: bool) -> bool {
        if store != self.inner.me {
            return self.inner.peers.up().can_be_fallback(store, grows);
        }
        self.accepts_write(store, grows) && !self.inner.replica.hints().is_full()
    }

    /// Returns the fallbacks available for a write; empty for a strict quorum.
    pub(super) fn fallbacks_for(&self, located: &ObjectRoute, write: &QuorumWrite) -> Fallbacks {
        if !write.sloppy {
            return Fallbacks::default();
        }
        located.fallbacks().only(|store| self.can_be_fallback(store, write.adds_value()))
    }

    /// Returns whether fallbacks can complete the quorum of a write that has too few available owners.
    pub(super) fn check_sloppy(
        &self,
        located: &ObjectRoute,
        write: &QuorumWrite,
        requirement: &Requirement,
    ) -> Result<bool, Error> {
        if !write.sloppy {
            return Ok(false);
        }

        let accepts = |store| self.accepts_write(store, write.adds_value());
        let down: Vec<StoreId> = requirement.members().iter().copied().filter(|store| !accepts(*store)).collect();
        let enough = |mut fallbacks: Fallbacks| {
            let assignments = fallbacks.take_for_all(requirement, &down);
            requirement.feasible(|store| accepts(store) || assignments.iter().any(|(owner, _)| *owner == store)).is_ok()
        };

        if enough(self.fallbacks_for(located, write)) {
            return Ok(true);
        }

        let up = self.inner.peers.up();
        let has_room =
            |store| if store == self.inner.me { accepts(store) } else { up.accepts_writes(store, write.adds_value()) };
        if enough(located.fallbacks().only(has_room)) {
            return Err(self.hints_full());
        }
        Ok(false)
    }

    pub(super) fn hints_full(&self) -> Error {
        let detail = "hint storage on the fallback nodes is full; bring the down owners back or raise \
         `node.hints.max_bytes`; nothing was sent";
        self.refuse_for_now(ErrorCode::HintsFull, detail)
    }

    /// Forwards a write to an owner. If none accepts it, a fallback coordinates it: this node, or else another.
    pub(super) async fn forward_sloppy_write(
        &self,
        located: ObjectRoute,
        write: &QuorumWrite,
        guard: impl Send + 'static,
    ) -> Result<CoordinatedWrite, Error> {
        let mut last = match self.forward_write(&located, write).await {
            Err(error) if may_succeed_elsewhere(&error) => error,
            wrote => return wrote,
        };

        let fallbacks = located.fallbacks();
        if fallbacks.stores().any(|store| store == self.inner.me) {
            match self.choose_hint_target(&located, write, Some(&last)) {
                Ok(owner) => {
                    let as_fallback = QuorumWrite { fallback_for: Some(owner), ..write.clone() };
                    match Box::pin(self.coordinate_write(located.clone(), as_fallback, guard)).await {
                        // The local hint may be damaged or predate a GC seal. Another fallback may succeed.
                        Err(error) if error.outcome == Outcome::NotApplied && can_retry_elsewhere(error.code) => {
                            last = error
                        }
                        wrote => return wrote,
                    }
                }
                Err(error) if write.is_blind_delete() => return Err(error),
                Err(_) => drop(guard),
            }
        } else {
            drop(guard);
        }

        let up = self.inner.peers.up();
        let accepts = |store: &StoreId| {
            *store != self.inner.me
                && up.can_coordinate_writes(*store)
                && up.can_be_fallback(*store, write.adds_value())
                && located.level_means_same_on(write.w, *store)
        };
        let mut hosts: Vec<StoreId> = fallbacks.stores().filter(accepts).collect();
        let distances = self.inner.peers.distances();
        hosts.sort_by_key(|store| (up.rank(*store), distances.of(*store).tier));

        if write.is_blind_delete() && !hosts.is_empty() {
            return Err(self.context_required_error(Some(&last)));
        }
        self.forward_write_to(&located, write, hosts, last).await
    }

    /// Builds the error for a delete without a context on a fallback. `last` is the last owner's error, if any.
    fn context_required_error(&self, last: Option<&Error>) -> Error {
        let (code, reason) = match last {
            Some(last) => (last.code, &*last.detail),
            None => (ErrorCode::QuorumUnavailable, "this node owns no copy of the object"),
        };
        let detail = format!(
            "{reason}; a fallback node cannot determine which values this write replaces, so send the context from \
             an earlier read; nothing was done"
        );
        self.refuse_for_now(code, detail)
    }

    /// Chooses the owner that this node replaces when it coordinates as a fallback, preferring one that is down. `last`
    /// is the last owner's error, if any.
    pub(super) fn choose_hint_target(
        &self,
        located: &ObjectRoute,
        write: &QuorumWrite,
        last: Option<&Error>,
    ) -> Result<StoreId, Error> {
        if write.is_blind_delete() {
            return Err(self.context_required_error(last));
        }
        if let Some(block_reason) = self.inner.replica.identity().write_block_reason() {
            return Err(self.client_error(&ReplicaError::Barred(block_reason)));
        }
        if self.inner.replica.hints().is_full() {
            return Err(self.hints_full());
        }

        let requirement = self.write_requirement(located, write.w)?;
        let (up, mut down): (Vec<StoreId>, Vec<StoreId>) =
            requirement.members().iter().copied().partition(|store| self.accepts_write(*store, write.adds_value()));
        // Prefer owners that count in the most layouts, as the availability check did.
        down.sort_by_key(|store| std::cmp::Reverse(requirement.layouts_of(*store).len()));
        let owner = located.fallbacks().owner_for(self.inner.me, down.into_iter().chain(up));
        owner.ok_or_else(|| {
            let detail = "this node is not a fallback for the key";
            self.refuse_for_now(ErrorCode::ReplicasFailed, detail)
        })
    }

    /// Reads the object's hints from all fallbacks that are up.
    async fn read_fallback_hints(&self, located: &ObjectRoute, deadline: Mono) -> HintReplies {
        let fallbacks: Vec<StoreId> = located.fallbacks().stores().collect();
        self.read_hints(located, &fallbacks, deadline).await
    }

    /// Reads the object's hints from those of the given nodes that are up, in at most half of the remaining time.
    pub(super) async fn read_hints(&self, located: &ObjectRoute, holders: &[StoreId], deadline: Mono) -> HintReplies {
        let timeout = self.time_left(deadline) / 2;
        let up = self.inner.peers.up();
        let me = self.inner.me;
        let fallbacks: Vec<StoreId> =
            holders.iter().copied().filter(|store| *store == me || up.is_up(*store)).collect();

        let requests = fallbacks.iter().map(|store| self.read_hints_from(located, *store, timeout));
        let replies = join_all(requests).await;

        let mut hints = HintReplies::default();
        for (store, (reply, epoch)) in fallbacks.into_iter().zip(replies) {
            hints.epoch = hints.epoch.min(epoch);
            match &reply {
                ReplicaReply::NoVote(_) => continue,
                ReplicaReply::Record(object, _) => {
                    let clashes = hints.add(object, &located.rules);
                    self.inner.metrics.replica.dot_clashes.inc_by(clashes);
                }
                ReplicaReply::Same | ReplicaReply::Nothing => {}
            }
            hints.answered.push(store);
            hints.each.push((store, reply, epoch));
        }
        hints
    }

    /// Reads one node's hints for the object, with their lowest GC epoch.
    async fn read_hints_from(&self, located: &ObjectRoute, store: StoreId, timeout: Duration) -> (ReplicaReply, Epoch) {
        let nothing = Epoch(u64::MAX);
        if store == self.inner.me {
            let found = self.inner.replica.read_value_hints(located.place.clone(), located.rules).await;
            let epoch = found.as_ref().ok().and_then(|kept| kept.as_ref()).map_or(nothing, |(_, epoch)| Epoch(*epoch));
            return (reply_of_read(found.map(|kept| kept.map(|(record, _)| record)), None), epoch);
        }

        let read = ReadHints(Read::new(located.target(), None));
        let reply = self.inner.peers.traced(located.trace).call(store, &read, timeout).await;
        let epoch = match &reply {
            Ok(copy) if copy.held() == CopyStatus::Same => return (ReplicaReply::NoVote(NoVote::Failed), nothing),
            Ok(copy) if copy.held() == CopyStatus::Object => Epoch(copy.epoch),
            _ => nothing,
        };
        (reply_of_call(reply), epoch)
    }

    /// Reads with a sloppy quorum: merges in the fallbacks' hints and counts fallbacks in place of down owners.
    pub(super) async fn read_sloppy(
        &self,
        located: ObjectRoute,
        requirements: ReadRequirements,
        read: &QuorumRead,
    ) -> Result<CoordinatedRead, Error> {
        let hints = self.read_fallback_hints(&located, read.time.deadline).await;

        let up = self.inner.peers.up();
        let me = self.inner.me;
        let votes = &requirements.votes;
        // An owner that is up but still syncing is queried anyway; its reply shows whether it counts.
        let down: Vec<StoreId> =
            votes.members().iter().copied().filter(|owner| *owner != me && !up.is_up(*owner)).collect();
        let mut free = located.fallbacks().only(|store| hints.answered.contains(&store));
        let assignments = free.take_for_all(votes, &down);

        let counted = votes.with_fallbacks(&assignments);
        let is_reachable = |store| store == me || up.is_up(store) || hints.answered.contains(&store);
        if let Err(short) = counted.feasible(is_reachable) {
            return Err(self.unavailable_error(&located, &short));
        }

        self.inner.metrics.quorum.sloppy_reads.inc();
        let fallback_count = u32::try_from(assignments.len()).unwrap_or(u32::MAX);
        let floor = requirements.floor.clone();
        let id = located.id.clone();
        let generation = located.generation;
        let requirements = ReadRequirements { votes: counted, ..requirements };
        let mut found = self.read_from_owners(located, requirements, hints, read).await?;
        found.counted.sloppy = fallback_count;

        match floor {
            Some(floor) if !covers_versions(&found, &floor.seen) => {
                let floor = SessionFloor { generation, seen: floor.seen };
                Box::pin(self.search_hints_for_floor(&id, &floor, read)).await
            }
            _ => Ok(found),
        }
    }

    /// Copies other fallbacks' hints before coordinating a write with an Idempotency-Key as a fallback, to detect
    /// duplicates.
    pub(super) async fn fetch_hints_for_deduplication(&self, located: &ObjectRoute, owner: StoreId, deadline: Mono) {
        let hints = self.read_fallback_hints(located, deadline).await;
        let Some(object) = hints.object else { return };
        // Deduplication is best effort, as it is among owners.
        let _ = self.store_local_hint(located, owner, encode_object(&object), hints.epoch, false).await;
    }

    /// Stores a record on this node as a hint for `owner`.
    pub(super) async fn store_local_hint(
        &self,
        located: &ObjectRoute,
        owner: StoreId,
        record: Bytes,
        Epoch(epoch): Epoch,
        flush: bool,
    ) -> Result<bool, ReplicaError> {
        let place = located.place.clone();
        let rules = located.rules;
        let sealed = self.inner.replica.gc().highest_known_sealed(place.partition);
        let request = ValueHintRequest { place, owner, record, epoch, sealed, rules, flush, since: None };
        self.inner.replica.store_value_hint(request).await
    }
}
