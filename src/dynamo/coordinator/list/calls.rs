//! Requests a page of keys from one replica, which may be the local one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::serve::{ScanOptions, scan_local_keys};
use super::{FoundKey, ListPlan};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::coordinator::replies::{classify_call_error, classify_refusal, is_layout_mismatch};
use crate::dynamo::coordinator::state::Coordinator;
use crate::dynamo::peers::{SILENT_AFTER, Silence};
use crate::platform::transport::messages::lists::{
    List, ListInRange, ListKeysReply, ListSavings, ListedKey, UnlistedPartition, WirePartitionEpochs,
};
use crate::protocol::causality::decode_object;
use crate::protocol::index::IndexId;
use crate::protocol::quorum::list::KeyRangeReply;
use crate::protocol::quorum::{Level, NoVote};
use crate::protocol::ring::validation::RequestLayouts;
use crate::protocol::types::{Digest, ListRange, Mono, PartitionId, StoreId, TraceId};

/// A replica's keys, and the GC epochs in which it read them.
pub(super) type ListReply = Result<(KeyRangeReply<FoundKey>, Vec<WirePartitionEpochs>), NoVote>;

const MIN_CALL_TIME: Duration = Duration::from_millis(20);
const MIN_HEDGE_DELAY: Duration = Duration::from_millis(5);
/// Time after which the first attempt at a page replaces a silent replica.
pub(super) const FAILOVER_TIME: Duration = Duration::from_secs(1);

/// Returns the time after which the `asked` replicas are hedged, and credits the hedge budget.
pub(super) fn hedge_delay(coordinator: &Coordinator, plan: &ListPlan, asked: &[StoreId]) -> Option<Duration> {
    let inner = &coordinator.inner;
    inner.hedges.lock().deposit();
    // The samples are mostly of single reads, which take less than a page.
    let delay_of = |store: &StoreId| {
        let limit = Silence(&inner.peers).limit(*store);
        inner.peers.p95(*store).map_or(limit.min(plan.timeout / 8), |p95| (2 * p95).clamp(MIN_HEDGE_DELAY, limit))
    };
    let delay = asked.iter().filter(|store| **store != inner.me).map(delay_of).max().unwrap_or(SILENT_AFTER);
    (plan.r != Level::All).then_some(delay)
}

/// Returns whether a page that has waited for these replicas since `began` may hedge. That is free if one is silent.
pub(super) fn may_hedge(coordinator: &Coordinator, mut awaited: impl Iterator<Item = StoreId>, began: Mono) -> bool {
    let inner = &coordinator.inner;
    let waited = inner.env.clock.now().since(began);
    awaited.any(|store| Silence(&inner.peers).is_silent(store, waited)) || inner.hedges.lock().spend()
}

/// The time that a replica gets for one request. A slow replica returns the keys that it has read by then.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CallLimit {
    /// At most [`FAILOVER_TIME`], because other replicas may be faster.
    Failover,
    /// Half of the caller's remaining time, because too few replicas were that fast.
    Deadline,
}

impl CallLimit {
    fn budget(self, time_left: Duration) -> Duration {
        let half = (time_left / 2).max(MIN_CALL_TIME);
        if self == Self::Failover { half.min(FAILOVER_TIME) } else { half }
    }

    /// Switches to [`Self::Deadline`], and returns whether that gives the replicas more time.
    pub(super) fn extend(&mut self, time_left: Duration) -> bool {
        std::mem::replace(self, Self::Deadline).budget(time_left) < self.budget(time_left)
    }
}

/// The parameters that all list requests for one page share.
#[derive(Clone)]
pub(super) struct ListCall {
    coordinator: Coordinator,
    snapshot: Arc<LayoutSnapshot>,
    scan: ScanOptions,
    /// Whether the page returns the values, which then count against its size.
    values: bool,
    trace: Option<TraceId>,
    limit: CallLimit,
}

impl ListCall {
    pub(super) fn new(
        coordinator: &Coordinator,
        plan: &ListPlan,
        range: &ListRange,
        snapshot: Arc<LayoutSnapshot>,
        limit: CallLimit,
    ) -> Self {
        Self {
            coordinator: coordinator.clone(),
            snapshot,
            scan: ScanOptions { range: range.clone(), ..ScanOptions::default() },
            values: plan.values,
            trace: plan.trace,
            limit,
        }
    }

    pub(super) fn with_savings(mut self, savings: ListSavings) -> Self {
        self.scan.savings = savings;
        self
    }

    pub(super) fn with_index(mut self, index: IndexId) -> Self {
        self.scan.index = Some(index);
        self
    }

    pub(super) async fn send(self, store: StoreId, list: List, deadline: Mono) -> ListReply {
        let inner = &self.coordinator.inner;
        let budget = self.limit.budget(self.coordinator.time_left(deadline));
        let wants_objects = list.records;

        let listed = if store == inner.me {
            inner.env.timeout(budget, self.list_locally(&list, budget)).await.unwrap_or(Err(NoVote::TimedOut))?
        } else {
            tokio::select! {
                biased;
                listed = self.list_at_peer(store, list, budget) => listed?,
                () = Silence(&inner.peers).until_down(store), if budget > FAILOVER_TIME => return Err(NoVote::Unreachable),
            }
        };

        let keys: Option<Vec<_>> = listed.keys.into_iter().map(|key| self.decode(key, wants_objects)).collect();
        let from_wire =
            |unlisted: UnlistedPartition| (PartitionId(unlisted.partition), classify_refusal(unlisted.why()));
        let unable = listed.unable.into_iter().map(from_wire).collect();
        Ok((KeyRangeReply { keys: keys.ok_or(NoVote::Failed)?, whole: listed.whole, unable }, listed.read))
    }

    async fn list_at_peer(&self, store: StoreId, list: List, budget: Duration) -> Result<ListKeysReply, NoVote> {
        let inner = &self.coordinator.inner;
        let peers = inner.peers.traced(self.trace);
        let read_layout = self.snapshot.read_version();
        inner.metrics.lists.asked.inc();

        let ScanOptions { ref range, savings, index } = self.scan;
        let request = ListInRange { list, range: range.into(), read_layout, savings, index: index.map(|id| id.0) };
        let reply = if range.is_plain() && index.is_none() && savings == ListSavings::default() {
            peers.call_in(store, request.list, read_layout, Vec::new(), budget).await
        } else {
            peers.call(store, &request, budget).await.map_err(|error| classify_call_error(&error))?.parse::<List>()
        };

        if matches!(&reply, Err(error) if error.refusal().is_some_and(is_layout_mismatch)) {
            self.coordinator.sync_layouts_with(store).await;
        }
        reply.map_err(|error| classify_call_error(&error))
    }

    /// Lists the local replica, with the same layout checks as for a peer's request.
    async fn list_locally(&self, list: &List, budget: Duration) -> Result<ListKeysReply, NoVote> {
        let inner = &self.coordinator.inner;
        let current = inner.layout_manager.snapshot().ok_or(NoVote::Syncing)?;
        let counted = [self.snapshot.read_version()];
        let named = RequestLayouts { sender: inner.me, newest: current.newest().version(), counted: &counted };
        let listed = scan_local_keys(&self.coordinator, &current, named, list, &self.scan, budget).await;
        listed.map_err(|refused| classify_refusal(refused.why()))
    }

    /// Decodes a key from a replica's reply. Returns `None` if it is malformed.
    fn decode(&self, reply: ListedKey, wants_object: bool) -> Option<(Bytes, FoundKey)> {
        let ListedKey { key, digest, siblings, expired, record } = reply;
        let bytes = if self.values { record.as_ref().map_or(0, Bytes::len) } else { 0 };
        let object = record.map(decode_object).transpose().ok()?;

        // In a query, only a key's first row has its record.
        let may_lack_record = self.scan.index.is_some() || self.scan.savings.omits_expired && siblings == 0;
        let is_well_formed = object.is_some() || !wants_object || may_lack_record;
        let digest = Digest::from_slice(&digest)?;
        is_well_formed.then_some((key, FoundKey { digest, siblings, expired, object, bytes }))
    }
}
