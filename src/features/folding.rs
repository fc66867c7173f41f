//! The worker that folds the shares of a fleet's former members in counters and maps (I-FOLD).
//!
//! `mergeable::fold` has the rule. It needs three conditions, which this worker establishes for each step:
//!
//! - **The shares are final.** Every member names its actor, and confirms that it has neither a hint nor a former owner's
//!   copy. No other actor can write again, and all that it wrote is on the owners. A fleet has no disk that could bring back
//!   more, and removes a member that does not answer.
//! - **Every replica has the previous step, and this one sees what they did before it.** The first of two reads repairs all
//!   replicas, and the second collects their state.
//! - **No other step is concurrent.** Only the key's first owner takes one, once all members have acknowledged its layout.
//!   It acknowledges no later layout meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use prost::Message;
use tracing::debug;

use crate::dynamo::cluster::{LayoutSnapshot, NodeContext};
use crate::dynamo::coordinator::{Coordinator, QuorumRead, QuorumWrite};
use crate::dynamo::repair::{Priority, Worker, WorkerRegistry};
use crate::dynamo::replica::{Inventory, ReplicaError, bucket_of, bucket_prefix, name_of};
use crate::kv::{Error, ReadOptions, RepairMode};
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::protocol::causality::mergeable::{Command, DataType, Fold, MAX_FOLD_TIME, State};
use crate::protocol::causality::{Object, decode_object};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, ObjectId, PartitionId};

const PAGE_BYTES: usize = 256 << 10;
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a member what it may still contribute to a bucket's keys in one partition.
#[derive(Clone, PartialEq, Message)]
struct QueryWriter {
    #[prost(string, tag = "1")]
    bucket: String,
    #[prost(uint32, tag = "2")]
    partition: u32,
    #[prost(uint64, tag = "3")]
    layout: u64,
}

/// Reply to [`QueryWriter`].
#[derive(Clone, PartialEq, Message)]
struct WriterReply {
    /// The member's actor. Absent if it may have writes that no owner has, or uses another layout.
    #[prost(fixed64, optional, tag = "1")]
    actor: Option<u64>,
}

impl NamedRpc for QueryWriter {
    const NAME: &'static str = "folding.writer";
    type Reply = WriterReply;
}

#[derive(Debug, thiserror::Error)]
enum FoldError {
    #[error("the layout has changed, or a member has writes that the owners may lack")]
    Unsettled,
    #[error("the step took too long")]
    TimedOut,
    #[error(transparent)]
    Peer(#[from] RpcError),
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// Only the code is shown, because the message may name a key.
    #[error("a request failed with {}", .0.code.as_str())]
    Request(#[from] Error),
}

struct Folder {
    node: NodeContext,
    coordinator: Coordinator,
    worker: Worker,
    /// The time between two steps, for which a client's context stays usable.
    window: Duration,
}

/// Starts the worker, and answers those of the other members.
pub(crate) fn start(node: &NodeContext, coordinator: &Coordinator, registry: &WorkerRegistry, window: Duration) {
    node.peers
        .register(node.clone(), |node, _, query: QueryWriter| async move { describe_writer(&node, &query).await });

    let worker = registry.register("folding", "Folds the shares of former members in counters and maps.", None);
    node.env.tasks.spawn(Folder { node: node.clone(), coordinator: coordinator.clone(), worker, window }.run());
}

/// Returns whether `version` is this member's only live layout, and it has finished its writes in older ones.
fn is_settled_in(snapshot: &LayoutSnapshot, version: u64) -> bool {
    snapshot.is_member() && snapshot.live() == [version] && snapshot.view().own().ack == version
}

async fn describe_writer(node: &NodeContext, query: &QueryWriter) -> WriterReply {
    let unsettled = WriterReply { actor: None };
    let (Some(snapshot), Ok(bucket)) = (node.layout_manager.snapshot(), Bucket::new(&query.bucket)) else {
        return unsettled;
    };
    if !is_settled_in(&snapshot, query.layout) || query.partition >= snapshot.newest().grid().q() {
        return unsettled;
    }

    let partition = PartitionId(query.partition);
    if !snapshot.newest().owner_stores(&bucket, partition).any(|owner| owner == snapshot.me) {
        let page =
            node.replica.recovery().page(partition, bucket_prefix(partition, &bucket), 1, Inventory::default()).await;
        if !page.is_ok_and(|page| page.entries.iter().all(|(stored, _)| bucket_of(stored).as_ref() != Some(&bucket))) {
            return unsettled;
        }
    }
    if !matches!(node.replica.gc().has_no_hinted_objects(partition).await, Ok(true)) {
        return unsettled;
    }
    WriterReply { actor: Some(node.replica.identity().actor_id(partition).0) }
}

impl Folder {
    async fn run(self) {
        let mut signal = self.worker.run_signal();
        loop {
            self.worker.wait_for_next_run(&mut signal, self.window / 8).await;
            let Some(layout) = self.node.layout_manager.newest() else { continue };
            let me = self.node.replica.identity().store();
            let _run = self.worker.begin();

            for (bucket, settings) in &layout.spec().buckets {
                let Some(data_type @ (DataType::Counter | DataType::Map)) = settings.kind().data_type() else {
                    continue;
                };
                for partition in layout.grid().partitions() {
                    if layout.owner_stores(bucket, partition).next() == Some(me)
                        && let Err(error) = self.fold_partition(bucket, data_type, partition).await
                    {
                        debug!(%bucket, %partition, %error, "cannot fold shares now; will retry");
                    }
                }
            }
        }
    }

    async fn fold_partition(
        &self,
        bucket: &Bucket,
        data_type: DataType,
        partition: PartitionId,
    ) -> Result<(), FoldError> {
        let NodeContext { env, replica, layout_manager, .. } = &self.node;
        let mut next = Some(bucket_prefix(partition, bucket));
        while let Some(after) = next {
            let began = env.clock.now();
            let snapshot = layout_manager.snapshot().ok_or(FoldError::Unsettled)?;
            let layout = snapshot.newest();
            let owners: Vec<_> = layout.owner_stores(bucket, partition).collect();
            if owners.first() != Some(&snapshot.me) || !is_settled_in(&snapshot, layout.version()) {
                return Err(FoldError::Unsettled);
            }

            let page = replica.recovery().page(partition, after, PAGE_BYTES, Inventory::default()).await?;
            next = page.next.filter(|next| bucket_of(next).as_ref() == Some(bucket));
            let is_due = |object: &Object| {
                let now = env.clock.wall();
                matches!(State::of(object, now), Some(Ok(state)) if state.needs_folding(owners.len(), now, self.window))
            };
            let mut due = Vec::new();
            for (stored, record) in page.entries {
                if let Some((id, generation)) = name_of(&stored)
                    && (&id.bucket, generation) == (bucket, layout.settings(bucket).generation)
                    && let Some(object) = decode_object(record).ok().filter(is_due)
                {
                    due.push((id, object));
                }
            }
            self.worker.rest(Priority::Low, env.clock.now().since(began)).await;
            if due.is_empty() {
                continue;
            }

            // The objects were read first, so an actor that has begun since is not taken for a retired one.
            let live = self.live_actors(&snapshot, bucket, partition).await?;
            for (id, object) in due {
                let actors = object.siblings().iter().map(|sibling| sibling.dot.actor.0);
                let retired = actors.filter(|actor| !live.contains(actor)).collect();
                let fold = Fold { folder: replica.identity().actor_id(partition).0, retired };
                let command = Command { fold: Some(fold), ..Command::adopt_expiry(data_type) };

                let began = env.clock.now();
                let step = Box::pin(self.take_step(&id, command, layout.version()));
                env.timeout(MAX_FOLD_TIME / 2, step).await.map_err(|_| FoldError::TimedOut)??;
                self.worker.rest(Priority::High, env.clock.now().since(began)).await;
            }
        }
        Ok(())
    }

    async fn live_actors(
        &self,
        snapshot: &LayoutSnapshot,
        bucket: &Bucket,
        partition: PartitionId,
    ) -> Result<BTreeSet<u64>, FoldError> {
        let layout = snapshot.newest();
        let query = QueryWriter { bucket: bucket.to_string(), partition: partition.0, layout: layout.version() };
        let others = layout.members().iter().filter(|member| member.store != snapshot.me);
        let calls: Vec<_> = others.map(|member| self.node.peers.call(member.store, &query, RPC_TIMEOUT)).collect();

        let mut replies = join_all(calls).await;
        replies.push(Ok(describe_writer(&self.node, &query).await));
        replies.into_iter().map(|reply| reply?.actor.ok_or(FoldError::Unsettled)).collect()
    }

    async fn take_step(&self, id: &ObjectId, command: Command, layout: u64) -> Result<(), FoldError> {
        let NodeContext { env, layout_manager, .. } = &self.node;
        let _delays_next_layout = layout_manager.in_flight().take();
        if layout_manager.newest().is_none_or(|newest| newest.version() != layout) {
            return Err(FoldError::Unsettled);
        }

        let options = ReadOptions { r: Level::All, repair: Some(RepairMode::Sync), ..ReadOptions::default() };
        let read = || QuorumRead::with_options(&options, env.time_limit(options.timeout));
        self.coordinator.admit_read(id, &read(), None).await?;
        let found = self.coordinator.admit_read(id, &read(), None).await?;

        let write = QuorumWrite::new(command.to_payload(env.clock.wall()), Level::Quorum, env.time_limit(RPC_TIMEOUT));
        self.coordinator.admit_write(id, QuorumWrite { shown_under: Some(found.generation), ..write }).await?;
        Ok(())
    }
}
