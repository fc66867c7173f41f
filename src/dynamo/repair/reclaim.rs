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
use crate::protocol::types::{Mono, PartitionId, Wall};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The index of expiry times has whole seconds.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);
/// Each chunk of expired keys waits for the other owners, which may be in another region.
const CONCURRENT_PARTITIONS: usize = 16;
/// The change logs keep the larger of these parts of the store's limit and of its free space. A short record takes five
/// times its size in memory.
const LIMIT_DIVISOR: u64 = 64;
const FREE_SPACE_DIVISOR: u64 = 12;
/// Time after a layout change in which consumers can read the entries of the keys that it has moved.
const CATCH_UP_TIME: Duration = Duration::from_secs(600);

/// The log bytes of recent layout changes. A gainer logs all keys that it copies, faster than any consumer reads them, and a
/// consumer may have to wait until the change is complete.
#[derive(Default)]
struct MovedEntries {
    bytes: u64,
    needed_until: Mono,
    /// The live layouts and the logged bytes at the previous poll.
    live: Vec<u64>,
    logged: u64,
}

impl MovedEntries {
    /// Records a poll, and returns the bytes that the logs keep beyond their usual size.
    fn update(&mut self, live: Vec<u64>, logged: u64, now: Mono) -> u64 {
        if now > self.needed_until {
            self.bytes = 0;
        }
        if live.len() > 1 || live != self.live {
            self.bytes += logged.saturating_sub(self.logged);
            self.needed_until = now + CATCH_UP_TIME;
        }
        (self.live, self.logged) = (live, logged);
        self.bytes
    }
}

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
    let mut moved = MovedEntries::default();
    loop {
        node.env.clock.sleep(POLL_INTERVAL).await;
        let Some(snapshot) = node.layout_manager.snapshot() else { continue };
        let moved_bytes = moved.update(snapshot.live(), node.replica.logged_bytes(), node.env.clock.now());
        if !tracker.is_under_pressure() {
            continue;
        }

        let Some((space, reserve)) = tracker.space() else { continue };
        let feeds = snapshot.newest().feeds().count() as u64;
        let all_bytes = (space.total / LIMIT_DIVISOR).max(space.free / FREE_SPACE_DIVISOR);
        let Some(share) = all_bytes.checked_div(feeds) else { continue };

        // A consumer can start again, so its entries must not be the reason that writes are refused.
        let has_room = space.free > reserve + reserve / 4;
        let max_bytes = if has_room { share + moved_bytes } else { share };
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
