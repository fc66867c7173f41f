//! Handles a tombstone GC coordinator's requests on a replica or hint holder.

use std::sync::Arc;

use bytes::Bytes;

use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::replica::{Replica, ReplicaError};
use crate::platform::transport::messages::gc::{GcReply, GcRequest, GcRequestStep, WireRoundId};
use crate::protocol::gc::{Epoch, GcMarkError};
use crate::protocol::ring::Layout;
use crate::protocol::ring::holders::holders;
use crate::protocol::ring::live::replicas_of;
use crate::protocol::ring::sync::placements;
use crate::protocol::types::{Bucket, PartitionId, StoreId};

/// Durably executes one GC step and returns this node's GC status.
///
/// `has_reported` returns whether this node has done its rollback check with a peer since startup.
pub async fn execute_gc_step(
    replica: &Replica,
    snapshot: &LayoutSnapshot,
    has_reported: impl Fn(StoreId) -> bool,
    request: GcRequest,
) -> Result<GcReply, ReplicaError> {
    let partition = PartitionId(request.partition);
    if request.partition >= snapshot.newest().grid().q() {
        return Err(ReplicaError::Malformed("the GC request names a partition that does not exist".into()));
    }

    let live = snapshot.chain.live();
    let buckets = placements(live);
    let owns = |layout: &Layout| {
        buckets.iter().any(|bucket| replicas_of(layout, partition, bucket.as_ref()).contains(snapshot.me))
    };
    let owned = live.iter().any(owns);

    // Include the local sealed epoch, in case the node stopped during rollback recovery.
    let behind =
        owned && replica.gc().missed_sealed_epoch(partition, Epoch(request.sealed).max(replica.gc().sealed(partition)));
    if behind {
        // Report the rollback, and take no part in rounds until resynced.
        replica.gc().flag_rollback(partition).await?;
        if request.step() != GcRequestStep::Ask {
            return Err(ReplicaError::Syncing);
        }
    }

    let refused = step(replica, snapshot, has_reported, partition, request).await?.err();
    // The coordinator may already have dropped older layouts. Until this node has too, it still accepts data and hints
    // under them, so being empty now is no guarantee.
    let leftover = if owned { !owns(snapshot.newest()) } else { !replica.gc().is_partition_empty(partition)? };
    let accepts_hints = || holders(live, partition).contains(&snapshot.me);
    let keeps = !owned && (accepts_hints() || !replica.gc().has_no_hinted_objects(partition).await?);

    let Refused { why, differs } = refused.clone().unwrap_or_default();
    let status = GcReply::new(&replica.gc().rounds(partition));
    let syncing = owned && !replica.gc().counts_toward_quorum(partition);
    let damaged = owned && replica.health().is_damaged(partition);
    Ok(GcReply { done: refused.is_none(), detail: why, differs, leftover, keeps, syncing, behind, damaged, ..status })
}

/// The reason a GC step was refused.
#[derive(Clone, Default)]
struct Refused {
    why: String,
    /// Listed keys whose local objects differ.
    differs: Vec<Bytes>,
}

async fn step(
    replica: &Replica,
    snapshot: &LayoutSnapshot,
    has_reported: impl Fn(StoreId) -> bool,
    partition: PartitionId,
    request: GcRequest,
) -> Result<Result<(), Refused>, ReplicaError> {
    let step = request.step();
    if step == GcRequestStep::Ask {
        return Ok(Ok(()));
    }
    let Some(id) = request.round.as_ref().and_then(WireRoundId::id) else {
        return Err(ReplicaError::Malformed("the GC request has no round ID".into()));
    };

    let no = |reason: &dyn std::fmt::Display| Err(Refused { why: reason.to_string(), differs: Vec::new() });
    if replica.recovery().snapshot_in_progress() {
        return Ok(no(&"a snapshot is in progress"));
    }

    Ok(match step {
        GcRequestStep::Ask => Ok(()),
        GcRequestStep::Mark => {
            let Some(round) = request.round() else {
                return Err(ReplicaError::Malformed("the GC round's entries do not match its ID".into()));
            };
            // Marking would hide an earlier rollback, so first require contact with the other replicas, which can
            // detect one.
            let owners = super::owners(snapshot.newest(), partition);
            if let Some(store) = owners.iter().find(|store| **store != snapshot.me && !has_reported(**store)) {
                return Ok(no(&format_args!("it is not in contact with replica {}", snapshot.chain.name(*store))));
            }

            let stable_in = snapshot.chain.is_stable(partition).then(|| snapshot.newest().version());
            let layout = snapshot.newest().clone();
            let me = snapshot.me;
            let owns = move |bucket: &Bucket| replicas_of(&layout, partition, Some(bucket)).contains(me);
            match replica.gc().mark(partition, round, stable_in, Arc::new(owns)).await? {
                Ok(()) => Ok(()),
                Err(GcMarkError::Differs(differs)) => {
                    let why = GcMarkError::Differs(differs.clone()).to_string();
                    Err(Refused { why, differs })
                }
                Err(reason) => no(&reason),
            }
        }
        GcRequestStep::Drain => {
            if replica.gc().drain(partition, id.epoch).await? {
                Ok(())
            } else {
                // After an undetected rollback, this shows which hints the owners will never accept.
                replica.gc().record_peer_epochs(partition, Epoch(request.sealed), Epoch::FIRST).await?;
                no(&"it has undelivered hints from before the GC round")
            }
        }
        GcRequestStep::Seal => replica.gc().seal(partition, id).await?.or_else(|reason| no(&reason)),
        GcRequestStep::Drop => replica.gc().drop_round(partition, id).await?.map(drop).or_else(|reason| no(&reason)),
        GcRequestStep::Forget => {
            replica.gc().forget_round(partition, id, request.given_up).await?;
            Ok(())
        }
    })
}
