//! Checks that a joiner has the disk space for its share of the data.

use std::time::Duration;

use bytes::Bytes;

use crate::dynamo::peers::Peers;
use crate::dynamo::replica::{Replica, range_of};
use crate::platform::storage::Keyspace;
use crate::platform::transport::Hello;
use crate::platform::transport::messages::membership::{FreeSpace, QueryFreeSpace};
use crate::protocol::ring::Layout;
use crate::protocol::ring::live::replicas_of;
use crate::protocol::types::PartitionId;

const TIMEOUT: Duration = Duration::from_secs(2);
/// Number of local partitions whose size is looked up.
const SAMPLE: usize = 16;

pub(super) fn free_space(replica: &Replica) -> FreeSpace {
    let health = replica.health();
    let measured = health.disk_space().space().map(|(space, reserve)| space.free.saturating_sub(reserve));
    let is_full = health.is_read_only() || health.disk_space().is_below_reserve();
    FreeSpace { bytes: if is_full { Some(0) } else { measured } }
}

/// Returns the reason that the joiner's disk is too small, if it is. A joiner that cannot tell passes.
pub(super) async fn check(
    peers: &Peers,
    replica: &Replica,
    layout: &Layout,
    joiner: &Hello,
    weight: u32,
) -> Option<String> {
    // Joiners must be able to relieve a fleet that is over its budget, even if the first cannot hold its share.
    if layout.fleet().is_some() {
        return None;
    }

    let answer = peers.call_address(&joiner.peer_address, None, &QueryFreeSpace {}, TIMEOUT).await.ok()?;
    let free = answer.reply.ok()?.bytes?;
    let advice = "free some space, raise an in-memory store's node.memory, or lower node.disk_reserve";
    if free == 0 {
        return Some(format!("its disk is full or has failed; {advice}"));
    }

    let needed = partition_bytes(replica, layout)?.saturating_mul(share(layout, joiner, weight));
    if free >= needed {
        return None;
    }
    Some(format!(
        "its share of the data is about {} MiB, but its disk has room for {} MiB; {advice} or node.weight",
        needed.div_ceil(1 << 20),
        free >> 20
    ))
}

/// Estimates the size of one replica of a partition from those that this node stores.
fn partition_bytes(replica: &Replica, layout: &Layout) -> Option<u64> {
    let me = replica.identity().store();
    let owned = layout.grid().partitions().filter(|partition| replicas_of(layout, *partition, None).contains(me));
    let range = |partition: PartitionId| {
        let (first, end) = range_of(partition);
        (first, end.unwrap_or(Bytes::from_static(&[0xff; 8])))
    };
    let ranges: Vec<(Bytes, Bytes)> = owned.take(SAMPLE).map(range).collect();
    let sizes = replica.storage().sizes(Keyspace::Objects, &ranges)?;
    sizes.iter().sum::<u64>().checked_div(sizes.len() as u64)
}

/// Returns the number of partitions that the joiner gets by its weight.
fn share(layout: &Layout, joiner: &Hello, weight: u32) -> u64 {
    let others = layout.members().iter().filter(|member| member.region == joiner.region && member.name != joiner.name);
    let total = others.map(|member| u64::from(member.weight)).sum::<u64>() + u64::from(weight);
    let partitions = u64::from(layout.grid().q());
    let replicas = partitions * u64::from(layout.spec().default_bucket.n_in(&joiner.region));
    (replicas * u64::from(weight) / total.max(1)).min(partitions)
}
