//! Compares the partitions in which expired `lww` objects wait to be removed (see `replica::expiry_holds`).

use std::collections::BTreeSet;

use super::{AntiEntropy, Inner, Scope, other_members, shared_partitions};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::protocol::types::PartitionId;

/// Releases each held partition that this node can compare with all its other owners now.
pub(super) async fn release(worker: &AntiEntropy, snapshot: &LayoutSnapshot) {
    let Inner { env, replica, peers, .. } = &*worker.inner;
    let mut partitions: BTreeSet<PartitionId> = replica.expiry_holds().held_partitions().into_iter().collect();
    if partitions.is_empty() || !replica.identity().is_clock_confirmed() {
        return;
    }
    let began = env.clock.wall();
    let up = peers.up();
    let (live, down): (Vec<_>, Vec<_>) = other_members(snapshot).partition(|peer| up.is_up(*peer));
    for peer in down {
        for partition in shared_partitions(snapshot.newest(), snapshot.me, peer).into_values().flatten() {
            partitions.remove(&partition);
        }
    }
    for peer in worker.healthy_first(live) {
        if partitions.is_empty() {
            return;
        }
        worker.round(peer, &Scope::default(), Some(&mut partitions), &|_| {}).await;
    }
    if worker.check_layout_unchanged(snapshot).is_ok() {
        partitions.into_iter().for_each(|partition| replica.expiry_holds().release(partition, began));
    }
}
