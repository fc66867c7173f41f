//! Collects a bucket's dead keys without the regions that have no replica of it.
//!
//! An ordinary round needs the owners of every bucket in the partition, so a silent region would let in-memory stores fill
//! up. Under memory pressure, a bucket then gets rounds of its own, with the same four steps and the same guarantee (I-DELETE):
//!
//! - Its owners mark, seal and drop. Every member of its regions drains, and must have no copy that awaits cleanup.
//! - The drain and the seal apply only to this bucket. The partition's other owners have not raised their epoch, and their
//!   writes to other buckets must still be accepted.
//! - Each member of the other regions must have confirmed that it has no data of the bucket, in a layout since which its
//!   region has had no replica. That is asked while the member still answers.
//! - The round leaves no record, which an ordinary driver would misread. So it prunes no version vector, and a tombstone that
//!   returns from an owner which missed the drop is simply collected again.
//!
//! A bucket with a change feed has no such rounds, because a later owner could not tell that it has missed deletes (I-FEED).
//! `tests/sim/fleet/bucket_rounds.rs` checks these rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::{GcError, MAX_ATTEMPTS, MAX_ROUND_BYTES, RPC_TIMEOUT, Reaper, chunks, gc_coordinator, held_up};
use crate::dynamo::cluster::{LayoutManager, LayoutSnapshot, NodeContext};
use crate::dynamo::replica::{BucketFn, Replica, ReplicaError};
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::gc::{GcReply, GcRequest, GcRequestStep};
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::protocol::gc::{Epoch, GcCandidate, GcMarkError, GcRound, MAX_KEYS_PER_ROUND};
use crate::protocol::ring::live::replicas_of;
use crate::protocol::ring::{Layout, Member};
use crate::protocol::types::{Bucket, PartitionId, StoreId};

/// The members that have confirmed that they have no data of a bucket, and the newest layout for which that is known.
pub(super) type Bystanders = BTreeMap<(Bucket, StoreId), u64>;

/// Asks a member whether it has nothing to do with a bucket. The reply is `done` if so.
#[derive(Clone, PartialEq, Message)]
struct QueryBystander {
    #[prost(string, tag = "1")]
    bucket: String,
    #[prost(uint64, tag = "2")]
    layout: u64,
}

impl NamedRpc for QueryBystander {
    const NAME: &'static str = "gc.bystander";
    type Reply = GcReply;
}

/// One step of a bucket's round. The members keep no round, so the drop lists the keys again.
#[derive(Clone, PartialEq, Message)]
struct BucketStep {
    #[prost(string, tag = "1")]
    bucket: String,
    #[prost(message, required, tag = "2")]
    request: GcRequest,
}

impl NamedRpc for BucketStep {
    const NAME: &'static str = "gc.bucket_step";
    type Reply = GcReply;
}

/// The reason that a member does not take a step.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("the request is malformed")]
    Malformed,
    #[error("its store is not in memory")]
    HasDisk,
    #[error("it has another layout, or the bucket is moving")]
    OtherLayout,
    #[error("it has hints, or a copy of the bucket that awaits cleanup")]
    HasData,
    #[error(transparent)]
    Mark(#[from] GcMarkError),
    #[error(transparent)]
    Replica(#[from] ReplicaError),
}

fn reply_of(result: Result<Epoch, Refusal>) -> GcReply {
    match result {
        Ok(epoch) => GcReply { done: true, epoch: epoch.0, ..GcReply::default() },
        Err(Refusal::Mark(GcMarkError::Differs(differs))) => GcReply { differs, ..GcReply::default() },
        Err(refusal) => GcReply { detail: refusal.to_string(), ..GcReply::default() },
    }
}

/// Answers the other members' requests.
pub(super) fn serve(node: &NodeContext) {
    node.peers.register(node.clone(), |node, _, query: QueryBystander| async move {
        reply_of(confirm_bystander(&node, &query).await.map(|()| Epoch::FIRST))
    });
    node.peers.register(node.clone(), |node, _, step: BucketStep| async move {
        reply_of(take_step(&node.replica, &node.layout_manager, step).await)
    });
}

fn has_replicas(layout: &Layout, bucket: &Bucket, region: &str) -> bool {
    layout.settings(bucket).n_in(region) > 0
}

/// Returns the buckets that can have rounds of their own.
fn regional_buckets(layout: &Layout) -> impl Iterator<Item = &Bucket> {
    layout.buckets_with_own_counts().filter(move |bucket| {
        let settings = layout.settings(bucket);
        !settings.kind().is_cache()
            && settings.feed().is_none()
            && layout.regions().any(|region| !has_replicas(layout, bucket, region))
    })
}

async fn confirm_bystander(node: &NodeContext, query: &QueryBystander) -> Result<(), Refusal> {
    let bucket = Bucket::new(&query.bucket).map_err(|_| Refusal::Malformed)?;
    let snapshot = node.layout_manager.member_snapshot().ok_or(Refusal::OtherLayout)?;
    let may_get_data = snapshot.chain.live().iter().any(|layout| has_replicas(layout, &bucket, snapshot.region()));
    if snapshot.newest().version() != query.layout || may_get_data {
        return Err(Refusal::OtherLayout);
    }

    let gc = node.replica.gc();
    for partition in snapshot.newest().grid().partitions() {
        if gc.stores_bucket(partition, &bucket)? || !gc.has_no_hinted_objects(partition).await? {
            return Err(Refusal::HasData);
        }
    }
    Ok(())
}

/// Takes a step, and returns the partition's epoch.
async fn take_step(replica: &Replica, layouts: &LayoutManager, step: BucketStep) -> Result<Epoch, Refusal> {
    let BucketStep { bucket, request } = step;
    let bucket = Bucket::new(&bucket).map_err(|_| Refusal::Malformed)?;
    let snapshot = layouts.member_snapshot().ok_or(Refusal::OtherLayout)?;
    let layout = snapshot.newest();
    if request.partition >= layout.grid().q() {
        return Err(Refusal::Malformed);
    }
    if !replica.health().disk_space().is_memory() {
        return Err(Refusal::HasDisk);
    }

    let gc = replica.gc();
    let partition = PartitionId(request.partition);
    let stable_in = snapshot.chain.is_stable(partition).then(|| layout.version());
    let epoch = request.round.as_ref().map(|round| Epoch(round.epoch));
    match (request.step(), epoch) {
        (GcRequestStep::Ask, _) => {}
        (GcRequestStep::Mark, _) => {
            gc.mark_bucket(partition, request.round().ok_or(Refusal::Malformed)?, stable_in).await??;
        }
        (GcRequestStep::Drain, Some(epoch)) => {
            if stable_in != Some(epoch.layout()) {
                return Err(Refusal::OtherLayout);
            }
            let is_owner = replicas_of(layout, partition, Some(&bucket)).contains(snapshot.me);
            if !gc.drain_bucket(partition, &bucket, epoch).await?
                || !is_owner && gc.stores_bucket(partition, &bucket)?
            {
                return Err(Refusal::HasData);
            }
        }
        (GcRequestStep::Seal, Some(epoch)) => gc.seal_bucket(partition, &bucket, epoch).await?,
        (GcRequestStep::Drop, _) => gc.drop_unchanged(partition, request.round().ok_or(Refusal::Malformed)?).await?,
        _ => return Err(Refusal::Malformed),
    }
    Ok(gc.epoch(partition))
}

impl Reaper {
    /// Collects the confirmations that a bucket's rounds will need once a region is silent.
    pub(super) async fn check_bystanders(&self, snapshot: &LayoutSnapshot) {
        let layout = snapshot.newest();
        let known = std::mem::take(&mut *self.inner.bystanders.lock());
        let up = self.inner.peers.up();
        let is_bystander = async |bucket: &Bucket, member: &Member| {
            let is_absent = |version| {
                snapshot.chain.get(version).is_some_and(|layout| {
                    !has_replicas(layout, bucket, layout.region_of(member.store).unwrap_or(&member.region))
                })
            };
            let since = known.get(&(bucket.clone(), member.store));
            if since.is_some_and(|since| (since + 1..=layout.version()).all(is_absent)) {
                return true;
            }
            let query = QueryBystander { bucket: bucket.to_string(), layout: layout.version() };
            up.is_up(member.store)
                && self.inner.peers.call(member.store, &query, RPC_TIMEOUT).await.is_ok_and(|reply| reply.done)
        };

        let mut pairs = Vec::new();
        for bucket in regional_buckets(layout).filter(|bucket| has_replicas(layout, bucket, snapshot.region())) {
            let others = layout.members().iter().filter(|member| !has_replicas(layout, bucket, &member.region));
            pairs.extend(others.map(|member| (bucket, member)));
        }
        let checks: Vec<_> = pairs.iter().map(|(bucket, member)| is_bystander(bucket, member)).collect();
        let results = join_all(checks).await;

        let confirmed = pairs.iter().zip(results).filter(|(_, is_confirmed)| *is_confirmed);
        *self.inner.bystanders.lock() =
            confirmed.map(|((bucket, member), _)| (((*bucket).clone(), member.store), layout.version())).collect();
    }

    /// Runs the rounds of each regional bucket that this node coordinates in a partition. Returns the first failure.
    pub(super) async fn collect_by_bucket(
        &self,
        snapshot: &LayoutSnapshot,
        partition: PartitionId,
    ) -> Result<(), GcError> {
        let layout = snapshot.newest();
        let up = self.inner.peers.up();
        let is_up = |store: StoreId| store == snapshot.me || up.is_up(store);
        let buckets: Vec<&Bucket> = regional_buckets(layout).collect();

        let mut result = Ok(());
        for bucket in buckets {
            let (near, far): (Vec<&Member>, Vec<&Member>) =
                layout.members().iter().partition(|member| has_replicas(layout, bucket, &member.region));
            let is_bystander = |member: &&Member| {
                self.inner.bystanders.lock().get(&(bucket.clone(), member.store)) == Some(&layout.version())
            };
            if gc_coordinator(layout, partition, Some(bucket), is_up) != Some(snapshot.me)
                || !near.iter().all(|member| is_up(member.store))
                || !far.iter().all(is_bystander)
            {
                continue;
            }

            let owners = replicas_of(layout, partition, Some(bucket)).stores().collect();
            let holders = near.iter().map(|member| member.store).collect();
            let rounds = BucketRounds { reaper: self, snapshot, partition, bucket, owners, holders };
            result = result.and(rounds.collect().await);
        }
        result
    }
}

/// The rounds of one bucket in one partition, as their coordinator runs them.
struct BucketRounds<'a> {
    reaper: &'a Reaper,
    snapshot: &'a LayoutSnapshot,
    partition: PartitionId,
    bucket: &'a Bucket,
    owners: Vec<StoreId>,
    /// The members of the bucket's regions, any of which may have hints for it.
    holders: Vec<StoreId>,
}

impl BucketRounds<'_> {
    async fn collect(&self) -> Result<(), GcError> {
        let gc = self.reaper.inner.replica.gc();
        let before = self.reaper.ripe_before(self.snapshot)?;
        let own = self.bucket.clone();
        let is_own: BucketFn<bool> = Arc::new(move |bucket| *bucket == own);

        let mut next = Some(Bytes::new());
        while next.is_some() {
            // A key that was written between two chunks can be in both.
            let mut listed = BTreeMap::new();
            let mut bytes = 0;
            while let Some(after) = next.take_if(|_| listed.len() < MAX_KEYS_PER_ROUND && bytes < MAX_ROUND_BYTES) {
                let found = gc.deletions(self.partition, after, before, None, Arc::clone(&is_own)).await?;
                listed.extend(found.ripe.into_iter().map(|candidate| (candidate.stored.clone(), candidate)));
                bytes += found.bytes;
                next = found.next;
            }
            for some in chunks(listed.into_values().collect()) {
                self.run_round(some).await?;
            }
        }
        Ok(())
    }

    async fn run_round(&self, mut listed: Vec<GcCandidate>) -> Result<(), GcError> {
        let partition = self.partition.0;
        for _ in 0..MAX_ATTEMPTS {
            if listed.is_empty() {
                break;
            }

            // A fallback labels its hints with its own epoch, which the rounds of other buckets may have raised.
            let replies = self.request_all(&self.holders, GcRequest::status_query(partition, Epoch::FIRST)).await?;
            let highest = replies.iter().map(|reply| Epoch(reply.epoch)).max().unwrap_or_default();
            let epoch = highest.next_in_layout(self.snapshot.newest().version());
            let epoch = epoch.ok_or_else(|| held_up(self.snapshot.me, "its layout has no further GC epoch"))?;

            let round = GcRound::new(epoch, 0, listed.clone(), Vec::new());
            let mark = GcRequest::mark(partition, Epoch::FIRST, &round);
            let replies = self.request_all(&self.owners, mark.clone()).await?;
            let differs: BTreeSet<Bytes> = replies.into_iter().flat_map(|reply| reply.differs).collect();
            if !differs.is_empty() {
                listed.retain(|listed| !differs.contains(&listed.stored));
                continue;
            }

            let step = |step| GcRequest::of_round(partition, Epoch::FIRST, step, round.id());
            self.request_all(&self.holders, step(GcRequestStep::Drain)).await?;
            self.request_all(&self.owners, step(GcRequestStep::Seal)).await?;
            self.request_all(&self.owners, GcRequest { step: GcRequestStep::Drop.into(), ..mark }).await?;
            self.reaper.inner.metrics.collect.rounds.inc();
            break;
        }
        Ok(())
    }

    /// Sends a step to all `stores` at once. Fails unless each has taken it, or names the keys that differ.
    async fn request_all(&self, stores: &[StoreId], request: GcRequest) -> Result<Vec<GcReply>, GcError> {
        let step = BucketStep { bucket: self.bucket.to_string(), request };
        let calls: Vec<_> = stores.iter().map(|store| self.request(*store, &step)).collect();
        join_all(calls).await.into_iter().collect()
    }

    async fn request(&self, store: StoreId, step: &BucketStep) -> Result<GcReply, GcError> {
        let inner = &self.reaper.inner;
        let reply = if store == self.snapshot.me {
            reply_of(take_step(&inner.replica, &inner.layout_manager, step.clone()).await)
        } else {
            inner.peers.call(store, step, RPC_TIMEOUT).await.map_err(|error| held_up(store, error.to_string()))?
        };
        if reply.done || !reply.differs.is_empty() { Ok(reply) } else { Err(held_up(store, reply.detail)) }
    }
}
