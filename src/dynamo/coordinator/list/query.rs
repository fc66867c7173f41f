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
use futures_util::future::join_all;

use super::assignment::{Assignment, Failure, Share};
use super::calls::{CallLimit, ListCall};
use super::{FoundKey, GroupPage, ListPlan, ListRules, PageSlot, is_chosen};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::coordinator::state::{Coordinator, InFlightSlot, time_left};
use crate::kv::index::PageQuery;
use crate::kv::{Error, ErrorCode, Outcome, ReplicaReport, SMALL_PAGE_BYTES};
use crate::platform::env::Bug;
use crate::platform::transport::messages::lists::List;
use crate::protocol::quorum::list::{KeyRangeReply, Keys as _, compare, reply_limits};
use crate::protocol::quorum::{Level, NoVote};
use crate::protocol::ring::{BucketKind, Layout};
use crate::protocol::types::{Bucket, Key, Mono, StoreId};

/// Time for which a query waits for replicas that are building, as they briefly are after a purge.
const BUILD_WAIT: Duration = Duration::from_secs(1);
const BUILD_POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    _large_page: Option<PageSlot>,
}

impl<'a> IndexRead<'a> {
    pub(crate) fn begin(
        coordinator: &'a Coordinator,
        plan: &'a ListPlan,
        query: &'a PageQuery<'a>,
    ) -> Result<Self, Error> {
        Ok(Self {
            began: coordinator.inner.env.clock.now(),
            limit: CallLimit::Failover,
            failures: Vec::new(),
            _admitted: coordinator.admit()?,
            _large_page: (plan.bytes > SMALL_PAGE_BYTES).then(|| coordinator.begin_page()).transpose()?,
            coordinator,
            plan,
            query,
        })
    }

    /// Returns whether `stores` include a quorum at `level` for each of a bucket's partitions.
    pub(crate) fn is_possible(
        coordinator: &Coordinator,
        bucket: &Bucket,
        level: Level,
        stores: &BTreeSet<StoreId>,
    ) -> bool {
        coordinator.routes().is_some_and(|(snapshot, routes)| {
            snapshot.newest().grid().partitions().all(|partition| {
                let requirement = routes.get(partition, bucket).read_requirement(level);
                requirement.is_ok_and(|requirement| requirement.feasible(|store| stores.contains(&store)).is_ok())
            })
        })
    }

    /// Returns all candidates from `after` to some later position, about `rows` of them.
    pub(crate) async fn round(&mut self, after: &Bytes, rows: usize) -> Result<GroupPage, Error> {
        let Self { coordinator, plan, query, .. } = *self;
        let env = &coordinator.inner.env;
        loop {
            let (snapshot, routes) = coordinator.member_routes()?;
            if snapshot.newest().index(&plan.bucket, &query.index.name).is_none_or(|index| index.id != query.index.id) {
                let detail = "this node has just learned that the index was dropped or its bucket purged; start again";
                return Err(coordinator.with_retry_after(Error::refused(ErrorCode::ReplicasFailed, detail)));
            }
            let partitions = self.partitions(snapshot.newest());
            let shared = Some(&routes.assignments).filter(|_| partitions.len() > 1);
            let recent =
                shared.filter(|_| self.failures.is_empty()).and_then(|shared| shared.get(plan, env.clock.now()));
            let assignment = match recent.clone() {
                Some(recent) => recent,
                None => Assignment::new(coordinator, &routes, plan, partitions.clone(), &self.failures)
                    .map_err(|error| Error::refused(ErrorCode::BadParameter, error.to_string()))?
                    .into(),
            };
            if !assignment.gaps.is_empty() && !env.buggify.injects(Bug::QueryHidesGaps) {
                self.wait_to_retry(self.gap_error(&snapshot, &assignment)).await?;
                continue;
            }
            let request = |share: &Share| {
                let (keys, bytes) = reply_limits(rows, plan.bytes, share.partitions.len(), partitions.len());
                List {
                    partitions: share.partitions.clone(),
                    after: after.clone(),
                    records: share.sends_records,
                    ..plan.request(snapshot.newest().settings(&plan.bucket).generation, keys, bytes)
                }
            };
            if let Some(replies) = self.ask(&snapshot, &assignment, request).await {
                let page = self.settle(&snapshot, &assignment, replies);
                if let Some(shared) = shared.filter(|_| recent.is_none()) {
                    shared.insert(plan, env.clock.now(), assignment);
                }
                return Ok(page);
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
        time_left(self.deadline(), self.coordinator.inner.env.clock.now())
    }

    /// Returns the partition of the prefix's group, or else all of them.
    fn partitions(&self, layout: &Layout) -> Range<u32> {
        let ListPlan { bucket, prefix, .. } = self.plan;
        let delimiter = layout.settings(bucket).delimiter().filter(|delimiter| prefix.contains(&delimiter.byte()));
        let group = delimiter.and_then(|_| Key::new(prefix.clone()).ok());
        group.map(|key| layout.partition_of(bucket, &key).0).map_or(0..layout.grid().q(), |only| only..only + 1)
    }

    /// Returns every assigned replica's reply, or records why some are missing.
    async fn ask(
        &mut self,
        snapshot: &Arc<LayoutSnapshot>,
        assignment: &Assignment,
        request: impl Fn(&Share) -> List,
    ) -> Option<Vec<KeyRangeReply<FoundKey>>> {
        let call =
            ListCall::new(self.coordinator, self.plan, &self.query.bounds.entries, Arc::clone(snapshot), self.limit)
                .with_index(self.query.index.id);
        let calls =
            assignment.shares.iter().map(|share| call.clone().send(share.store, request(share), self.deadline()));
        let results = join_all(calls).await;
        let mut replies = Vec::with_capacity(results.len());
        for (&Share { store, .. }, result) in assignment.shares.iter().zip(results) {
            match result {
                Ok((reply, _)) if reply.unable.is_empty() => replies.push(reply),
                Ok((reply, _)) => {
                    let failure = |(partition, reason)| Failure { store, partition: Some(partition), reason };
                    self.failures.extend(reply.unable.into_iter().map(failure));
                }
                Err(reason) => self.failures.push(Failure { store, partition: None, reason }),
            }
        }
        (replies.len() == assignment.shares.len()).then_some(replies)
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
    async fn wait_to_retry(&mut self, error: Error) -> Result<(), Error> {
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
        if self.coordinator.wait_for_join_retry(&error, self.deadline()).await { Ok(()) } else { Err(error) }
    }

    fn gap_error(&self, snapshot: &LayoutSnapshot, assignment: &Assignment) -> Error {
        let ListPlan { bucket, r, .. } = self.plan;
        let name = &self.query.index.name;
        let silent = || assignment.gaps.iter().flat_map(|gap| &gap.silent);
        let advice = match silent().any(|(_, reason)| *reason == NoVote::Syncing) {
            true => format!("some are still building it or syncing; see `quorate index show {bucket} {name}`"),
            false => "retry with the same cursor".to_owned(),
        };
        let detail = format!("too few replicas can answer from index {name} at r={r}; {advice}");
        let states: BTreeSet<_> = silent().map(|(store, reason)| (*store, reason.as_str())).collect();
        let report =
            |(store, state): (_, &str)| ReplicaReport { node: snapshot.chain.name(store), state: state.to_owned() };
        let mut error = self.coordinator.with_retry_after(Error::refused(ErrorCode::QuorumUnavailable, detail));
        error.replicas = states.into_iter().map(report).collect();
        error.layout = Some(snapshot.read_version());
        error
    }
}
