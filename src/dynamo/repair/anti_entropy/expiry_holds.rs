//! Compares the partitions in which expired objects wait to be removed (see `replica::expiry_holds`).

use std::collections::BTreeSet;

use super::{AntiEntropy, Inner, Scope, other_members, shared_partitions};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::protocol::types::{Bucket, PartitionId};

/// Releases each held partition that this node can compare with all its other owners now, or else those of its buckets
/// whose owners are up.
pub(super) async fn release(worker: &AntiEntropy, snapshot: &LayoutSnapshot) {
    let Inner { env, replica, peers, .. } = &*worker.inner;
    let mut partitions: BTreeSet<PartitionId> = replica.upkeep().expiry_holds().held_partitions().into_iter().collect();
    if partitions.is_empty() || !replica.identity().is_clock_confirmed() {
        return;
    }

    let began = env.clock.wall();
    let up = peers.up();
    let (live, down): (Vec<_>, Vec<_>) = other_members(snapshot).partition(|peer| up.is_up(*peer));
    let layout = snapshot.newest();
    let shared_with = |peer: &_| shared_partitions(layout, snapshot.me, *peer).into_values().flatten();
    let incomplete: BTreeSet<PartitionId> = down.iter().flat_map(shared_with).collect();

    let reachable_buckets = |partition: PartitionId| {
        let is_reachable = |bucket: &&Bucket| {
            let owners: Vec<_> = layout.owner_stores(bucket, partition).collect();
            owners.contains(&snapshot.me) && !owners.iter().any(|owner| down.contains(owner))
        };
        layout.spec().buckets.keys().filter(is_reachable).cloned().collect::<Vec<_>>()
    };
    partitions.retain(|partition| !incomplete.contains(partition) || !reachable_buckets(*partition).is_empty());

    for peer in worker.healthy_first(live) {
        if partitions.is_empty() {
            return;
        }
        worker.round(peer, &Scope::default(), Some(&mut partitions), &|_| {}).await;
    }
    if worker.check_layout_unchanged(snapshot).is_err() {
        return;
    }

    for partition in partitions {
        if !incomplete.contains(&partition) {
            replica.upkeep().expiry_holds().release(partition, began);
            continue;
        }
        for bucket in reachable_buckets(partition) {
            replica.upkeep().expiry_holds().release_bucket(partition, bucket, began);
        }
    }
}
