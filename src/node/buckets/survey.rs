//! Asks every member to fence a bucket's writes, and then to report whether it stores a value of the bucket.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::dynamo::cluster::{LayoutSnapshot, NodeContext, WriteFences};
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::ReplicaError;
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::protocol::ring::Layout;
use crate::protocol::types::{Bucket, StoreId};

/// Longest wait for a member. It leaves the proposal time before the members end the fence.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(3);
/// Wait for a member that seems down or has a slow disk, if the others are enough.
const SHORT_WAIT: Duration = Duration::from_millis(250);

#[derive(Clone, PartialEq, prost::Message)]
struct RaiseFence {
    #[prost(fixed64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    bucket: String,
    /// The version of the layout whose successor the sender will propose.
    #[prost(uint64, tag = "3")]
    layout: u64,
    /// Whether deleted and expired values count. They do if the generation stays, since an absent member may have what they
    /// replaced.
    #[prost(bool, tag = "4")]
    counts_tombstones: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct FenceReply {
    #[prost(enumeration = "Report", tag = "1")]
    report: i32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
#[repr(i32)]
enum Report {
    /// The member cannot tell, for example because it is recovering data.
    Unknown = 0,
    Empty = 1,
    HasValues = 2,
    HasNewerLayout = 3,
}

impl NamedRpc for RaiseFence {
    const NAME: &'static str = "buckets.fence";
    type Reply = FenceReply;
}

#[derive(Clone, PartialEq, prost::Message)]
struct LiftFence {
    #[prost(fixed64, tag = "1")]
    id: u64,
}

impl NamedRpc for LiftFence {
    const NAME: &'static str = "buckets.lift_fence";
    type Reply = ();
}

/// Answers other members' surveys.
pub(crate) fn serve(context: &NodeContext) {
    context.peers.register(context.clone(), |context, caller: Caller, request: RaiseFence| async move {
        context.layout_manager.catch_up_with_sender(&caller.hello, request.layout).await;
        FenceReply { report: local_report(&context, &request, caller.budget).await.into() }
    });
    context.peers.register(context.layout_manager.clone(), |layouts, _, request: LiftFence| async move {
        WriteFences(&layouts).lift(request.id);
    });
}

async fn local_report(context: &NodeContext, request: &RaiseFence, timeout: Duration) -> Report {
    let (Some(layout), Ok(bucket)) = (context.layout_manager.newest(), Bucket::new(&request.bucket)) else {
        return Report::Unknown;
    };
    if layout.version() != request.layout {
        return if layout.version() > request.layout { Report::HasNewerLayout } else { Report::Unknown };
    }
    let report = context.env.timeout(timeout, fence_if_empty(context, request, &bucket, &layout)).await;
    report.ok().and_then(Result::ok).unwrap_or(Report::Unknown)
}

async fn fence_if_empty(
    context: &NodeContext,
    request: &RaiseFence,
    bucket: &Bucket,
    layout: &Layout,
) -> Result<Report, ReplicaError> {
    let live_at = || (!request.counts_tombstones).then(|| context.peers.clock().now().earliest());
    let has_values = || context.replica.has_values(layout, bucket, live_at());
    // The first search spares a bucket in use the fence.
    if has_values().await? {
        return Ok(Report::HasValues);
    }

    WriteFences(&context.layout_manager).raise(request.id, bucket, layout.version()).await?;
    let is_synced = context.replica.health().unsynced().is_empty();
    Ok(if has_values().await? {
        Report::HasValues
    } else if is_synced {
        Report::Empty
    } else {
        Report::Unknown
    })
}

/// The result of a survey.
pub(super) enum Finding {
    ValuesOn(StoreId),
    /// Every member but these has fenced the bucket, and has no value.
    EmptyExcept(BTreeSet<StoreId>),
    /// The layout already has a successor.
    Outdated,
}

/// One survey, which owns the members' fences. Dropping it lifts them.
pub(super) struct Survey {
    context: NodeContext,
    request: RaiseFence,
    /// The members that may have the fence.
    members: BTreeSet<StoreId>,
}

impl Survey {
    pub(super) fn new(
        context: NodeContext,
        snapshot: &LayoutSnapshot,
        bucket: &Bucket,
        counts_tombstones: bool,
    ) -> Self {
        let id = context.env.entropy.u64();
        let request =
            RaiseFence { id, bucket: bucket.to_string(), layout: snapshot.newest().version(), counts_tombstones };
        let members = snapshot.chain.live().iter().flat_map(Layout::members).map(|member| member.store).collect();
        Self { context, request, members }
    }

    /// Waits for the healthy members, and for as many others as `can_do_without` requires.
    pub(super) async fn run(&self, timeout: Duration, can_do_without: impl Fn(&BTreeSet<StoreId>) -> bool) -> Finding {
        let NodeContext { env, peers, layout_manager, .. } = &self.context;
        let ask = |store: StoreId| async move { (store, self.report_of(store, timeout).await) };
        let mut reports: FuturesUnordered<_> = self.members.iter().copied().map(ask).collect();
        let mut pending = self.members.clone();
        let mut absent = self.members.clone();

        // Even a refusal waits for the members, so that lifting their fences cannot overtake raising them.
        let mut holder = None;
        loop {
            let (store, report) = match env.timeout(SHORT_WAIT, reports.next()).await {
                Ok(Some(report)) => report,
                Ok(None) => break,
                Err(_) if pending.iter().any(|store| peers.up().has_working_disk(*store)) => continue,
                Err(_) if holder.is_some() || can_do_without(&absent) => break,
                Err(_) => continue,
            };

            pending.remove(&store);
            match report {
                Report::Unknown => {}
                Report::Empty => drop(absent.remove(&store)),
                Report::HasValues => holder = holder.or(Some(store)),
                Report::HasNewerLayout => {
                    // After a failure, the next survey gets the same report.
                    let _ = env.timeout(timeout, layout_manager.catch_up(store, self.request.layout + 1)).await;
                    return Finding::Outdated;
                }
            }
        }

        if layout_manager.newest().is_some_and(|newest| newest.version() > self.request.layout) {
            return Finding::Outdated;
        }
        holder.map_or(Finding::EmptyExcept(absent), Finding::ValuesOn)
    }

    async fn report_of(&self, store: StoreId, timeout: Duration) -> Report {
        let NodeContext { peers, replica, .. } = &self.context;
        if store == replica.identity().store() {
            return local_report(&self.context, &self.request, timeout).await;
        }
        peers.call(store, &self.request, timeout).await.map_or(Report::Unknown, |reply| reply.report())
    }

    /// Leaves the fences until the next layout is decided. Call it before proposing one.
    pub(super) fn keep_fences(mut self) {
        self.members.clear();
    }
}

impl Drop for Survey {
    fn drop(&mut self) {
        let NodeContext { env, peers, replica, layout_manager, .. } = &self.context;
        let id = self.request.id;
        for &store in &self.members {
            if store == replica.identity().store() {
                WriteFences(layout_manager).lift(id);
            } else {
                // A member that misses this ends the fence by itself.
                let lifted = peers.call(store, &LiftFence { id }, MAX_WAIT);
                env.tasks.spawn(async move { drop(lifted.await) });
            }
        }
    }
}
