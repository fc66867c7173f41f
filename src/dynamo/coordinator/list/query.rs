//! Collects the candidate rows of a secondary index from a quorum of each partition's replicas.
//!
//! A row is settled only if all those replicas list it with one digest. A silent one may have a newer value, so any other
//! row needs a read of its key. Replies are never merged, and so need no check of GC epochs. A partition with too few
//! replicas fails the query (I-QUERY).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::assignment::{Assignment, Failure, Share};
use super::calls::{CallLimit, ListCall, hedge_delay, may_hedge};
use super::{FoundKey, GroupPage, ListPlan, ListRules, PageSlot, is_chosen};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::coordinator::pending::Pending;
use crate::dynamo::coordinator::replies::level_error;
use crate::dynamo::coordinator::retry::{Cause, Retries};
use crate::dynamo::coordinator::route::Routes;
use crate::dynamo::coordinator::state::{Coordinator, InFlightSlot};
use crate::kv::index::PageQuery;
use crate::kv::{Error, ErrorCode, FEW_KEYS, Outcome, ReplicaReport, SMALL_PAGE_BYTES};
use crate::platform::env::Bug;
use crate::platform::transport::messages::lists::List;
use crate::protocol::quorum::list::{KeyRangeReply, Keys as _, compare, reply_limits};
use crate::protocol::quorum::{Level, NoVote};
use crate::protocol::ring::{BucketKind, Layout};
use crate::protocol::types::{Bucket, Key, Mono, StoreId};

/// Time for which a query waits for replicas that are building, as they briefly are after a purge.
const BUILD_WAIT: Duration = Duration::from_secs(1);
const BUILD_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The candidates of one round.
pub(crate) struct Candidates {
    pub(crate) page: GroupPage,
    /// Whether they end because a replica has sent as many rows as it was asked for.
    pub(crate) is_limited_by_rows: bool,
}

/// The requests to the replicas of one assignment.
struct Attempt {
    assignment: Arc<Assignment>,
    awaited: Vec<StoreId>,
    replies: Vec<KeyRangeReply<FoundKey>>,
    /// The positions at which replies have reached their limit on rows.
    full_at: Vec<Bytes>,
}

/// The rounds of requests for one page.
pub(crate) struct IndexRead<'a> {
    coordinator: &'a Coordinator,
    plan: &'a ListPlan,
    query: &'a PageQuery<'a>,
    began: Mono,
    limit: CallLimit,
    /// Later rounds do not repeat these requests.
    failures: Vec<Failure>,
    _admitted: InFlightSlot,
    large_page: Option<PageSlot>,
}

impl<'a> IndexRead<'a> {
    pub(crate) fn begin(
        coordinator: &'a Coordinator,
        plan: &'a ListPlan,
        query: &'a PageQuery<'a>,
    ) -> Result<Self, Error> {
        Ok(Self {
            began: coordinator.now(),
            limit: CallLimit::Failover,
            failures: Vec::new(),
            _admitted: coordinator.admit()?,
            large_page: None,
            coordinator,
            plan,
            query,
        })
    }

    /// Returns whether `stores` include a quorum at `level` for each of a bucket's partitions. A level that is invalid on
    /// this node, such as `local_quorum` in a region without replicas, counts as `quorum`.
    pub(crate) fn is_possible(
        coordinator: &Coordinator,
        bucket: &Bucket,
        level: Level,
        stores: &BTreeSet<StoreId>,
    ) -> bool {
        coordinator.routes().is_some_and(|(snapshot, routes)| {
            snapshot.newest().grid().partitions().all(|partition| {
                let route = routes.get(partition, bucket);
                let requirement = route.read_requirement(level).or_else(|_| route.read_requirement(Level::Quorum));
                requirement.is_ok_and(|requirement| requirement.feasible(|store| stores.contains(&store)).is_ok())
            })
        })
    }

    /// Returns all candidates from the start of the page to some later position, within about `rows` and `bytes`.
    pub(crate) async fn round(&mut self, rows: usize, mut bytes: usize) -> Result<Candidates, Error> {
        let Self { coordinator, plan, query, .. } = *self;
        if bytes > SMALL_PAGE_BYTES && self.large_page.is_none() {
            match coordinator.begin_page() {
                Ok(slot) => self.large_page = Some(slot),
                Err(_) if plan.keys <= FEW_KEYS => bytes = SMALL_PAGE_BYTES,
                Err(error) => return Err(error),
            }
        }

        let env = &coordinator.inner.env;
        loop {
            let (snapshot, routes) = coordinator.member_routes()?;
            if snapshot.newest().index(&plan.bucket, &query.index.name).is_none_or(|index| index.id != query.index.id) {
                let detail = "this node has just learned that the index was dropped or its bucket purged; start again";
                return Err(coordinator.refuse_for_now(ErrorCode::ReplicasFailed, detail));
            }

            let partitions = self.partitions(snapshot.newest());
            let is_shared = partitions.len() > 1;
            let recent = if is_shared && self.failures.is_empty() {
                routes.assignments.get(plan, env.clock.now())
            } else {
                None
            };
            let assignment = match recent.clone() {
                Some(recent) => recent,
                None => Assignment::new(coordinator, &routes, plan, partitions.clone(), &self.failures)
                    .map_err(level_error)?
                    .into(),
            };

            if !assignment.gaps.is_empty() && !env.buggify.injects(Bug::QueryHidesGaps) {
                self.wait_to_retry(self.gap_error(&snapshot, &assignment), &snapshot).await?;
                continue;
            }

            let request = |share: &Share| {
                let (keys, bytes) = reply_limits(rows, bytes, share.partitions.len(), partitions.len());
                List {
                    partitions: share.partitions.clone(),
                    after: plan.after.clone(),
                    records: share.sends_records,
                    ..plan.request(snapshot.newest().settings(&plan.bucket).generation, keys, bytes)
                }
            };
            if let Some(Attempt { assignment, replies, full_at, .. }) =
                self.ask(&snapshot, &routes, assignment, request).await
            {
                let page = self.settle(&snapshot, &assignment, replies);
                if is_shared && recent.is_none_or(|recent| !Arc::ptr_eq(&recent, &assignment)) {
                    routes.assignments.insert(plan, env.clock.now(), assignment);
                }
                let is_limited_by_rows = page.upto.as_ref().is_some_and(|upto| full_at.contains(upto));
                return Ok(Candidates { page, is_limited_by_rows });
            }

            if self.time_left().is_zero() {
                let detail = "too few replicas answered the query in time; retry with the same cursor";
                return Err(Error::new(ErrorCode::ReadTimeout, Outcome::Unknown, detail));
            }
            if coordinator.layouts_changed(&snapshot) {
                self.failures.clear();
            }
        }
    }

    fn deadline(&self) -> Mono {
        self.began + self.plan.timeout
    }

    fn time_left(&self) -> Duration {
        self.coordinator.time_left(self.deadline())
    }

    /// Returns the partition of the prefix's group, or else all of them.
    fn partitions(&self, layout: &Layout) -> Range<u32> {
        let ListPlan { bucket, prefix, .. } = self.plan;
        let delimiter = layout.settings(bucket).delimiter().filter(|delimiter| prefix.contains(&delimiter.byte()));
        let group = delimiter.and_then(|_| Key::new(prefix.clone()).ok());
        group.map(|key| layout.partition_of(bucket, &key).0).map_or(0..layout.grid().q(), |only| only..only + 1)
    }

    /// Returns an attempt that has every replica's reply, or records why some are missing. While replicas are silent, it
    /// also tries an assignment without them.
    async fn ask(
        &mut self,
        snapshot: &Arc<LayoutSnapshot>,
        routes: &Routes,
        assignment: Arc<Assignment>,
        request: impl Fn(&Share) -> List,
    ) -> Option<Attempt> {
        let Self { coordinator, plan, query, .. } = *self;
        let clock = &coordinator.inner.env.clock;
        let call = ListCall::new(coordinator, plan, &query.bounds.entries, Arc::clone(snapshot), self.limit)
            .with_index(query.index.id);
        let began = clock.now();
        let min_delay = hedge_delay(coordinator, plan, &Vec::from_iter(assignment.stores()));

        let mut attempts: Vec<Attempt> = Vec::new();
        let mut pending = Pending::new();
        let mut next = Some(assignment);
        loop {
            if let Some(assignment) = next.take() {
                for share in &assignment.shares {
                    let list = request(share);
                    let sent = (attempts.len(), share.store, list.keys as usize);
                    let reply = call.clone().send(share.store, list, self.deadline());
                    pending.push(Box::pin(async move { (sent, reply.await) }));
                }
                let awaited = assignment.stores().collect();
                attempts.push(Attempt { assignment, awaited, replies: Vec::new(), full_at: Vec::new() });
            }

            let is_complete = |attempt: &Attempt| attempt.replies.len() == attempt.assignment.shares.len();
            if let Some(complete) = attempts.iter().position(is_complete) {
                return Some(attempts.swap_remove(complete));
            }

            // A large page is slow on every replica, so the others get as long again as the last reply took.
            let delay = min_delay.map_or(plan.timeout, |delay| delay.max(clock.now().since(began)));
            let Ok(reply) = coordinator.inner.env.timeout(delay, pending.next()).await else {
                next = self.hedge(snapshot.newest(), routes, &attempts, began);
                continue;
            };

            let ((attempt, store, max_rows), result) = reply?;
            let attempt = &mut attempts[attempt];
            attempt.awaited.retain(|other| *other != store);
            match result {
                Ok((reply, _)) if reply.unable.is_empty() => {
                    if reply.keys.len() >= max_rows {
                        attempt.full_at.extend(reply.whole.clone());
                    }
                    attempt.replies.push(reply);
                }
                Ok((reply, _)) => {
                    let failure = |(partition, reason)| Failure { store, partition: Some(partition), reason };
                    self.failures.extend(reply.unable.into_iter().map(failure));
                }
                Err(reason) => self.failures.push(Failure { store, partition: None, reason }),
            }
        }
    }

    /// Returns an assignment without the silent replicas, if there is one and the hedge budget allows it.
    fn hedge(&self, layout: &Layout, routes: &Routes, attempts: &[Attempt], began: Mono) -> Option<Arc<Assignment>> {
        let Self { coordinator, plan, .. } = *self;
        let inner = &coordinator.inner;
        let silent = || attempts.iter().flat_map(|attempt| attempt.awaited.iter().copied());
        let mut failures = self.failures.clone();
        failures.extend(silent().map(|store| Failure { store, partition: None, reason: NoVote::TimedOut }));
        let assignment = Assignment::new(coordinator, routes, plan, self.partitions(layout), &failures).ok()?;

        // If a concurrent query has already succeeded without them, this one follows it at no cost.
        let recent = routes.assignments.get(plan, inner.env.clock.now());
        let is_proven = recent.is_some_and(|recent| recent.stores().all(|store| silent().all(|other| other != store)));
        if !assignment.gaps.is_empty() || !(is_proven || may_hedge(coordinator, silent(), began)) {
            return None;
        }

        inner.metrics.quorum.hedges.inc();
        Some(assignment.into())
    }

    fn settle(
        &self,
        snapshot: &LayoutSnapshot,
        assignment: &Assignment,
        mut replies: Vec<KeyRangeReply<FoundKey>>,
    ) -> GroupPage {
        let Self { coordinator, plan, query, .. } = *self;
        let bugs = &coordinator.inner.env.buggify;
        if bugs.injects(Bug::QueryPassesShortReply) {
            let longest = replies.iter().filter_map(|reply| reply.whole.clone()).max();
            replies.iter_mut().for_each(|reply| reply.whole.clone_from(&longest));
        }

        let layout = snapshot.newest();
        let rules = ListRules::new(coordinator, snapshot, plan, &query.bounds.entries);
        let is_linearizable = layout.settings(&plan.bucket).kind() == BucketKind::Linearizable;

        let agreed = |position: &Bytes, mut entries: Vec<FoundKey>| {
            let replicas =
                assignment.replicas_of(layout.partition_of(&plan.bucket, &query.bounds.key_at(position)?))?;
            let is_on_all = entries.len() >= replicas || bugs.injects(Bug::QueryIgnoresSilence);
            let are_equal = entries.iter().all(|entry| entry.digest == entries[0].digest);
            if !is_on_all || !are_equal && !bugs.injects(Bug::RangeTrustsOneReply) {
                return None;
            }
            entries.retain(|entry| entry.object.is_some());
            entries.truncate(1);
            if is_linearizable && !is_chosen(entries.first()?.object.as_ref()?, snapshot) {
                return None;
            }
            rules.join(position, entries)
        };

        let compared = compare(replies);
        let keys = compared.keys.into_iter().map(|(position, entries)| {
            let found = agreed(&position, entries);
            (position, found)
        });
        GroupPage { keys: keys.collect(), upto: compared.upto, layout: snapshot.read_version() }
    }

    /// Forgets the failures if asking again may help, and returns `error` otherwise.
    async fn wait_to_retry(&mut self, error: Error, snapshot: &LayoutSnapshot) -> Result<(), Error> {
        let clock = &self.coordinator.inner.env.clock;
        let failures = std::mem::take(&mut self.failures);
        let has_failed = |reason| failures.iter().any(|failure| failure.reason == reason);
        if has_failed(NoVote::TimedOut) && self.limit.extend(self.time_left()) {
            return Ok(());
        }

        // A replica refuses while it or this node lacks the newest layout.
        let is_transient = has_failed(NoVote::Syncing) || has_failed(NoVote::Refused);
        if is_transient && clock.now().since(self.began) < BUILD_WAIT.min(self.plan.timeout / 2) {
            clock.sleep(BUILD_POLL_INTERVAL).await;
            return Ok(());
        }

        let mut retries = Retries::new(self.coordinator, &[Cause::MemberStarting], self.began, self.deadline());
        retries.wait(&error, snapshot).await.map(drop).ok_or(error)
    }

    fn gap_error(&self, snapshot: &LayoutSnapshot, assignment: &Assignment) -> Error {
        let ListPlan { bucket, r, .. } = self.plan;
        let name = &self.query.index.name;
        let silent = || assignment.gaps.iter().flat_map(|gap| &gap.silent);
        let advice = if silent().any(|(_, reason)| *reason == NoVote::Syncing) {
            format!(
                "some are still building it or syncing, or have a value with too many array elements; see `quorate index show {bucket} {name}`"
            )
        } else {
            "retry with the same cursor".to_owned()
        };

        let detail = format!("too few replicas can answer from index {name} at r={r}; {advice}");
        let states: BTreeSet<_> = silent().map(|(store, reason)| (*store, reason.as_str())).collect();
        let report =
            |(store, state): (_, &str)| ReplicaReport { node: snapshot.chain.name(store), state: state.to_owned() };

        let mut error = self.coordinator.refuse_for_now(ErrorCode::QuorumUnavailable, detail);
        error.replicas = states.into_iter().map(report).collect();
        error.layout = Some(snapshot.read_version());
        error
    }
}
