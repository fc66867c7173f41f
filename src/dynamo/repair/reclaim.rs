//! Frees everything but live values in an in-memory store that is under pressure (I-RECLAIM).
//!
//! Change logs go without any peer, and expired keys need a majority of their owners in each region (see `touch_check`).
//! Tombstones need GC rounds, which this task speeds up. A round's coordinator may have room itself, so the members gossip
//! their pressure.

mod touch_check;

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tracing::debug;

use crate::dynamo::cluster::{Gossiper, NodeContext};
use crate::dynamo::replica::{ReplicaError, expire_early};
use crate::protocol::ring::Layout;
use crate::protocol::types::{PartitionId, Wall};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The index of expiry times has whole seconds.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);
/// Each chunk of expired keys waits for the other owners, which may be in another region.
const CONCURRENT_PARTITIONS: usize = 16;
/// The change logs keep the larger of these parts of the store's limit and of its free space. A short record takes five
/// times its size in memory.
const LIMIT_DIVISOR: u64 = 64;
const FREE_SPACE_DIVISOR: u64 = 12;

/// Answers other members' checks. Starts the tasks, if the store is in memory and has a limit.
pub(crate) fn spawn(node: &NodeContext, gossiper: &Gossiper) {
    touch_check::serve(node);
    if node.replica.health().disk_space().is_memory() {
        node.env.tasks.spawn(run_log_trimming(node.clone()));
        node.env.tasks.spawn(run_expiry(node.clone(), gossiper.clone()));
    }
}

async fn run_log_trimming(node: NodeContext) {
    let tracker = node.replica.health().disk_space();
    loop {
        node.env.clock.sleep(POLL_INTERVAL).await;
        if !tracker.is_under_pressure() {
            continue;
        }

        let Some((space, _)) = tracker.space() else { continue };
        let feeds = node.layout_manager.newest().map_or(0, |layout| layout.feeds().count() as u64);
        let all_bytes = (space.total / LIMIT_DIVISOR).max(space.free / FREE_SPACE_DIVISOR);
        let Some(max_bytes) = all_bytes.checked_div(feeds) else { continue };
        if let Err(error) = node.replica.upkeep().trim_change_logs(Wall(0), max_bytes).await {
            debug!(%error, "cannot shorten the change logs; will retry");
        }
    }
}

async fn run_expiry(node: NodeContext, gossiper: Gossiper) {
    let tracker = node.replica.health().disk_space();
    loop {
        node.env.clock.sleep(EXPIRY_INTERVAL).await;
        let Some(layout) = node.layout_manager.newest() else { continue };

        let reports: Vec<_> = layout.members().iter().map(|member| gossiper.memory_of(member.node)).collect();
        let mut is_pressed = tracker.is_under_pressure();
        let latest = node.peers.clock().now().known().unwrap_or(Wall(u64::MAX));
        tracker.pressure().limit_to(latest);
        for report in reports.iter().flatten() {
            is_pressed |= report.is_under_pressure;
            tracker.pressure().forget_until(report.forgotten_until.min(latest));
        }

        // A member with a disk relies on the whole grace period in a GC round.
        tracker.pressure().set_collects_early(is_pressed && reports.iter().all(Option::is_some));
        if is_pressed && let Err(error) = expire_all(&node, &layout).await {
            debug!(%error, "cannot remove expired keys early; will retry");
        }
    }
}

async fn expire_all(node: &NodeContext, layout: &Layout) -> Result<(), ReplicaError> {
    let passes: Vec<_> = layout.grid().partitions().map(|partition| expire_partition(node, partition)).collect();
    stream::iter(passes).buffer_unordered(CONCURRENT_PARTITIONS).try_collect().await
}

async fn expire_partition(node: &NodeContext, partition: PartitionId) -> Result<(), ReplicaError> {
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let confirm = |keys, expired_by| touch_check::confirm_expired(node, keys, expired_by);
        next = expire_early(&node.replica, partition, after, confirm).await?;
    }
    Ok(())
}
