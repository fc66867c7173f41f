//! Reads a range within one group from a quorum of that group's replicas.
//!
//! Unlike a listing of the whole bucket, it fails instead of leaving a gap. [`compare`]
//! has the rule for the replies. A page scans at most [`MAX_SCANNED`] keys, however many of them are deleted or expired.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::calls::{CallLimit, ListCall, hedge_delay, may_hedge};
use super::page_digest::PageDigest;
use super::{FoundKey, ListPlan, ListRules, RETRY_CAUSES, is_chosen};
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::pending::Pending;
use crate::dynamo::coordinator::ranking::Ranking;
use crate::dynamo::coordinator::replies::votes_needed;
use crate::dynamo::coordinator::retry::Retries;
use crate::dynamo::coordinator::state::Coordinator;
use crate::dynamo::peers::SILENT_AFTER;
use crate::kv::{Error, ErrorCode, Outcome, SMALL_PAGE_BYTES};
use crate::platform::env::Bug;
use crate::platform::transport::messages::lists::{List, ListSavings};
use crate::protocol::quorum::list::{KeyRangeReply, Keys as _, compare};
use crate::protocol::quorum::{NoVote, Requirement};
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Key, ListRange, Mono, ObjectId, StoreId};

const MAX_SCANNED: usize = 16_384;
/// Least and greatest number of keys per round once a page has met deleted keys.
const SCAN_BATCH: (usize, usize) = (256, 4096);
/// Number of deleted keys that a replica passes without needing another round.
const SPARE_DEAD_KEYS: u32 = 64;

/// A page of a group's keys or of an index's candidate rows, by position.
#[derive(Debug)]
pub(crate) struct GroupPage {
    /// A key without an entry needs a read of its own, which may find it deleted.
    pub(crate) keys: Vec<(Bytes, Option<FoundKey>)>,
    pub(crate) upto: Option<Bytes>,
    pub(crate) layout: u64,
}

/// One attempt to read a page, under one set of layouts.
pub(crate) struct GroupRead<'a> {
    coordinator: &'a Coordinator,
    plan: &'a ListPlan,
    range: &'a ListRange,
    located: ObjectRoute,
    requirement: Requirement,
    rules: ListRules,
    is_linearizable: bool,
    deadline: Mono,
    limit: CallLimit,
    /// The replicas that have failed, which later rounds do not ask.
    failed: Vec<(StoreId, NoVote)>,
}

/// The position and size of one round's requests.
struct Round {
    after: Bytes,
    keys: usize,
    bytes: usize,
    /// The reply of the replicas that send no objects.
    check: Detail,
}

/// The detail in which a replica describes its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    Objects,
    KeyDigests,
    PageDigest,
}

impl<'a> GroupRead<'a> {
    /// Reads a page if the range lies within one group, and returns `None` otherwise.
    pub(crate) async fn page(
        coordinator: &'a Coordinator,
        plan: &'a ListPlan,
        range: &'a ListRange,
    ) -> Result<Option<GroupPage>, Error> {
        let began = coordinator.now();
        let deadline = began + plan.timeout;
        let mut retries = Retries::new(coordinator, RETRY_CAUSES, began, deadline);
        let mut limit = CallLimit::Failover;

        loop {
            let Some(mut read) = Self::begin(coordinator, plan, range, deadline, limit)? else { return Ok(None) };
            let _admitted = coordinator.admit()?;
            let error = match read.run().await {
                Ok(page) => return Ok(Some(page)),
                Err(error) => error,
            };

            let was_slow = error.code == ErrorCode::ReadTimeout || read.has_timeouts();
            if was_slow && limit.extend(coordinator.time_left(deadline)) {
                continue;
            }
            if retries.wait(&error, &read.located.snapshot).await.is_none() {
                return Err(error);
            }
        }
    }

    fn begin(
        coordinator: &'a Coordinator,
        plan: &'a ListPlan,
        range: &'a ListRange,
        deadline: Mono,
        limit: CallLimit,
    ) -> Result<Option<Self>, Error> {
        if plan.bucket.parent().is_some() {
            return Ok(None);
        }

        let newest = coordinator.inner.layout_manager.newest();
        let delimiter = newest.and_then(|layout| layout.settings(&plan.bucket).delimiter());
        let group = delimiter.and_then(|delimiter| range.common_group(&plan.prefix, delimiter.byte()));
        let Some(key) = group.and_then(|group| Key::new(group.to_vec()).ok()) else { return Ok(None) };

        let located = coordinator.locate(&ObjectId::new(plan.bucket.clone(), key))?;
        let settings = located.snapshot.newest().settings(&plan.bucket);
        if settings.delimiter() != delimiter {
            // The bucket has just been deleted.
            return Ok(None);
        }

        Ok(Some(Self {
            requirement: coordinator.read_requirement(&located, plan.r)?,
            rules: ListRules::new(coordinator, &located.snapshot, plan, range),
            is_linearizable: settings.kind() == BucketKind::Linearizable,
            failed: Vec::new(),
            coordinator,
            plan,
            range,
            located,
            deadline,
            limit,
        }))
    }

    async fn run(&mut self) -> Result<GroupPage, Error> {
        let Self { coordinator, plan, deadline, .. } = *self;
        let up = coordinator.inner.peers.up();
        self.requirement
            .feasible(|store| up.is_up(store))
            .map_err(|short| coordinator.unavailable_error(&self.located, &short))?;

        let mut page = GroupPage { keys: Vec::new(), upto: None, layout: self.located.snapshot.read_version() };
        let mut round = Round {
            after: plan.after.clone(),
            keys: plan.keys,
            bytes: plan.bytes.min(SMALL_PAGE_BYTES),
            check: Detail::PageDigest,
        };
        let mut bytes = 0;
        let mut scanned = 0;
        let mut slot = None;
        loop {
            let replies = match self.ask_quorum(&round).await {
                Err(_) if page.upto.is_some() && self.has_timeouts() => return Ok(page),
                replies => replies?,
            };

            let replicas = replies.len();
            let compared = compare(replies);
            if compared.upto.as_ref().is_some_and(|upto| *upto <= round.after) {
                return if page.upto.is_some() { Ok(page) } else { Err(self.failure(ErrorCode::ReadTimeout, 0)) };
            }

            scanned += compared.keys.len();
            page.upto = compared.upto;
            let last = compared.keys.last_key_value().map(|(last, _)| last.clone());
            for (position, entries) in compared.keys {
                let Some(found) = self.settle(&position, entries, replicas) else { continue };
                bytes += found.as_ref().map_or(position.len(), |found| self.rules.bytes(&position, found));
                page.keys.push((position.clone(), found));
                if page.keys.len() >= plan.keys || bytes >= plan.bytes {
                    let is_end = page.upto.is_none() && last.as_ref() == Some(&position);
                    page.upto = (!is_end).then_some(position);
                    return Ok(page);
                }
            }

            let has_time = coordinator.time_left(deadline) > plan.timeout / 2;
            if scanned >= MAX_SCANNED || !has_time {
                return Ok(page);
            }
            let Some(after) = page.upto.clone() else { return Ok(page) };

            // Later rounds can be large, so they count against the limit on concurrent pages.
            slot = slot.or_else(|| coordinator.begin_page().ok());
            if slot.is_none() {
                return Ok(page);
            }

            let skipped = scanned - page.keys.len();
            let ahead = if skipped == 0 { 0 } else { (2 * skipped).clamp(SCAN_BATCH.0, SCAN_BATCH.1) };
            // A reply with objects may well reach its byte limit, and so end at another key than the others.
            round = Round {
                after,
                keys: (plan.keys - page.keys.len()).max(ahead),
                bytes: plan.bytes - bytes,
                check: Detail::KeyDigests,
            };
        }
    }

    /// Returns `None` for a key that is not listed, and `Some(None)` for one that needs a read.
    fn settle(&self, position: &Bytes, mut entries: Vec<FoundKey>, replicas: usize) -> Option<Option<FoundKey>> {
        let are_equal = entries.len() == replicas && entries.iter().all(|entry| entry.digest == entries[0].digest);
        let is_agreed = are_equal || self.coordinator.inner.env.buggify.injects(Bug::RangeTrustsOneReply);
        // In a linearizable bucket, a key without a value may have a lock, which stands for a committed write.
        if !self.is_linearizable && entries.iter().all(|entry| entry.siblings == 0) {
            return None;
        }

        let found = entries.swap_remove(entries.iter().position(|entry| entry.object.is_some()).unwrap_or(0));
        let needs_read = match &found.object {
            // The replica that sends objects has left out an expired one, which therefore has no lock or promise.
            None if found.siblings == 0 => self.located.route.live.len() > 1,
            None => self.needs_objects() || self.rules.hides_winner(&found),
            Some(object) => self.is_linearizable && !is_chosen(object, &self.located.snapshot),
        };
        if !is_agreed || needs_read {
            return Some(None);
        }

        entries.clear();
        entries.push(found);
        self.rules.join(position, entries).map(Some)
    }

    fn has_timeouts(&self) -> bool {
        self.failed.iter().any(|(_, reason)| *reason == NoVote::TimedOut)
    }

    const fn needs_objects(&self) -> bool {
        self.plan.values || self.is_linearizable
    }

    /// Returns the replies of a quorum, without those whose page digest equals the first one's. A replica that fails is
    /// replaced, and one that is slow is hedged.
    async fn ask_quorum(&mut self, round: &Round) -> Result<Vec<KeyRangeReply<FoundKey>>, Error> {
        let inner = &self.coordinator.inner;
        let clock = &inner.env.clock;
        let mut unasked: Vec<_> = Ranking::new(self.coordinator, &self.located, &self.requirement).stores().collect();
        let up = inner.peers.up();
        unasked.retain(|store| up.is_up(*store) && self.failed.iter().all(|(failed, _)| failed != store));

        let mut pending = Pending::new();
        let mut awaited = Vec::new();
        let mut answered = Vec::new();
        let mut replies = Vec::new();
        // Their replicas stay awaited until there is a reply to compare with.
        let mut digests = Vec::new();
        // The first replica sends objects, and so does any that is asked later, because it may replace that one.
        let mut is_first_batch = true;

        let began = clock.now();
        let mut hedge = self.hedge_delay(&unasked).map(|delay| clock.sleep(delay));
        loop {
            while let Some(store) = self.take_needed(&mut unasked, &[&awaited[..], &answered[..]].concat()) {
                let detail = if is_first_batch && !awaited.is_empty() { round.check } else { Detail::Objects };
                pending.push(Box::pin(self.ask(store, round, detail)));
                awaited.push(store);
            }
            is_first_batch = false;

            if self.requirement.feasible(|store| answered.contains(&store)).is_ok() {
                return Ok(replies);
            }
            if pending.is_empty() {
                let is_late = self.coordinator.time_left(self.deadline).is_zero();
                let code = if is_late { ErrorCode::ReadTimeout } else { ErrorCode::ReplicasFailed };
                return Err(self.failure(code, answered.len() + digests.len()));
            }

            let reply = tokio::select! {
                biased;
                reply = pending.next() => reply,
                () = async { hedge.as_mut().expect("the branch is enabled").await }, if hedge.is_some() => None,
            };
            let Some((store, reply)) = reply else {
                hedge = if unasked.is_empty() {
                    None
                } else {
                    Some(clock.sleep(SILENT_AFTER.max(clock.now().since(began))))
                };
                let unanswered =
                    awaited.iter().copied().filter(|store| digests.iter().all(|(other, _)| other != store));
                if hedge.is_some()
                    && may_hedge(self.coordinator, unanswered, began)
                    && let Some(store) = self.take_needed(&mut unasked, &answered)
                {
                    inner.metrics.quorum.hedges.inc();
                    pending.push(Box::pin(self.ask(store, round, Detail::Objects)));
                    awaited.push(store);
                }
                continue;
            };

            match reply.map(|reply| (PageDigest::sent_in(&reply), reply)) {
                Ok((Some(digest), _)) => digests.push((store, digest)),
                Ok((None, reply)) => {
                    answered.push(store);
                    replies.push(reply);
                }
                Err(reason) => {
                    awaited.retain(|other| *other != store);
                    self.failed.push((store, reason));
                    if self.coordinator.layouts_changed(&self.located.snapshot) {
                        return Err(self.failure(ErrorCode::ReplicasFailed, answered.len() + digests.len()));
                    }
                }
            }

            if let Some(first) = replies.first() {
                for (store, digest) in digests.drain(..) {
                    if digest == PageDigest::of_keys(first) {
                        answered.push(store);
                    } else {
                        pending.push(Box::pin(self.ask(store, round, Detail::KeyDigests)));
                    }
                }
            }
            awaited.retain(|store| !answered.contains(store));
        }
    }

    /// Removes and returns the nearest replica that a quorum needs beside the `counted` ones.
    fn take_needed(&self, unasked: &mut Vec<StoreId>, counted: &[StoreId]) -> Option<StoreId> {
        let is_needed = |store: &StoreId| {
            let mut groups = self.requirement.groups().iter().filter(|group| group.members.contains(store));
            groups.any(|group| group.members.iter().filter(|member| counted.contains(member)).count() < group.need)
        };
        unasked.iter().position(is_needed).map(|at| unasked.remove(at))
    }

    /// Returns the time after which another replica is asked too, and credits the hedge budget.
    fn hedge_delay(&self, nearest: &[StoreId]) -> Option<Duration> {
        let asked = votes_needed(&self.requirement);
        hedge_delay(self.coordinator, self.plan, &nearest[..asked.min(nearest.len())])
    }

    fn ask(
        &self,
        store: StoreId,
        round: &Round,
        detail: Detail,
    ) -> impl Future<Output = (StoreId, Result<KeyRangeReply<FoundKey>, NoVote>)> + Send + use<> {
        let list = List {
            partitions: vec![self.located.place.partition.0],
            after: round.after.clone(),
            records: detail == Detail::Objects && self.needs_objects(),
            dead: true,
            ..self.plan.request(self.located.generation, round.keys, round.bytes)
        };

        let call =
            ListCall::new(self.coordinator, self.plan, self.range, Arc::clone(&self.located.snapshot), self.limit);
        let savings = ListSavings {
            omits_expired: true,
            spare_dead_keys: SPARE_DEAD_KEYS,
            page_digest: detail == Detail::PageDigest,
        };

        let reply = call.with_savings(savings).send(store, list, self.deadline);
        async move {
            let reply =
                reply.await.and_then(|(reply, _)| reply.unable.first().map(|(_, why)| *why).map_or(Ok(reply), Err));
            (store, reply)
        }
    }

    fn failure(&self, code: ErrorCode, answered: usize) -> Error {
        let required = votes_needed(&self.requirement);
        let detail = format!(
            "only {answered} of {required} required replicas answered for the range; retry with the same cursor"
        );

        let mut error = self.coordinator.with_retry_after(Error::new(code, Outcome::Unknown, detail));
        error.required = u32::try_from(required).ok();
        error.answered = u32::try_from(answered).ok();
        error.layout = Some(self.located.snapshot.read_version());
        let states = self.failed.iter().map(|(store, reason)| (*store, reason.as_str()));
        self.located.report_replicas(&mut error, states);
        error
    }
}
