//! The current GC backlog, from the replica's running counts of tombstones (see `replica::census`).

use std::collections::BTreeMap;
use std::time::Duration;

use tracing::debug;

use super::{GcBacklog, Inner, Reaper, gc_coordinator};
use crate::dynamo::repair::pacer::Priority;
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::{Bucket, PartitionId, Wall};

/// Delay before continuing the count of a partition whose index could not be read.
const RETRY_DELAY: Duration = Duration::from_secs(10);

impl Reaper {
    /// Returns the GC backlog of the buckets and partitions that this node coordinates.
    #[must_use]
    pub(crate) fn backlog(&self) -> BTreeMap<PartitionId, GcBacklog> {
        let Inner { env, replica, peers, layout_manager, grace_period, .. } = &*self.inner;
        let Some(snapshot) = layout_manager.snapshot() else { return BTreeMap::new() };
        // The owners in newer layouts may not have the tombstones yet.
        let layout = &snapshot.chain.live()[0];
        let up = peers.up();
        let is_up = |store| store == snapshot.me || up.is_up(store);
        let grace_ms = u64::try_from(grace_period.as_millis()).unwrap_or(u64::MAX);
        let before = Wall(env.clock.wall().0.saturating_sub(grace_ms));
        let mut last_scans = self.lock_state().backlog.clone();
        let current = |partition: PartitionId| {
            let is_mine = |bucket: &Bucket| gc_coordinator(layout, partition, Some(bucket), is_up) == Some(snapshot.me);
            let count = replica.upkeep().count_tombstones(partition, before, is_mine);
            let scan = last_scans.remove(&partition).unwrap_or_default();
            let deletions = if count.is_complete { count.total } else { count.total.max(scan.deletions) };
            // The last scan saw exact ages.
            let backlog = GcBacklog { deletions, ripe: count.ripe.max(scan.ripe).min(deletions), ..scan };
            (backlog != GcBacklog::default()).then_some((partition, backlog))
        };
        layout.grid().partitions().filter_map(current).collect_map()
    }

    /// Runs the scans that the census needs: of the tombstones after a start, and of all keys after an upgrade or damage.
    pub(super) async fn run_census(self) {
        let Inner { env, replica, worker, .. } = &*self.inner;
        let rest = |worked| worker.rest_or_pause(Priority::High, worked);
        loop {
            let mut has_failed = false;
            for partition in replica.upkeep().uncounted_partitions() {
                worker.wait_if_paused().await;
                if let Err(error) = replica.upkeep().complete_census(partition, rest).await {
                    debug!(%partition, fault = %error, "cannot count a partition's keys; will retry");
                    has_failed = true;
                }
            }
            if has_failed {
                env.clock.sleep(RETRY_DELAY).await;
            } else {
                replica.upkeep().wait_for_uncounted_partition().await;
            }
        }
    }
}
