//! The tombstone admin API: reports GC progress and the nodes that block it.

use std::collections::BTreeMap;

use crate::dynamo::repair::GcBacklog;
use crate::kv::admin::{GcBlocker, TombstonesView};
use crate::node::Node;
use crate::node::lifecycle::workers::Workers;
use crate::protocol::types::StoreId;

#[doc(hidden)]
impl Node {
    /// Returns the current backlog of the partitions whose GC this node coordinates.
    pub fn tombstones_view(&self) -> TombstonesView {
        let state = &self.services().state;
        let metrics = &state.metrics.collect;
        let node = state.config.node.name.clone();
        let Some(Workers { reaper, .. }) = state.workers.get() else {
            return TombstonesView { node, ..TombstonesView::default() };
        };

        let waits = reaper.backlog();
        let sum = |select: fn(&GcBacklog) -> u64| waits.values().map(select).sum();
        let mut holders: BTreeMap<StoreId, GcBlocker> = BTreeMap::new();
        for one in waits.values() {
            let Some(held_up) = &one.held_up else { continue };
            let holder = holders.entry(held_up.by).or_insert_with(|| GcBlocker {
                node: state.layout_manager.name(held_up.by),
                store: held_up.by.to_string(),
                why: held_up.why.clone(),
                ..GcBlocker::default()
            });
            holder.partitions += 1;
            holder.waiting += one.deletions;
        }

        TombstonesView {
            node,
            waiting: sum(|waits| waits.deletions),
            ripe: sum(|waits| waits.ripe),
            partitions: waits.values().filter(|waits| waits.deletions > 0).count() as u64,
            linger_s: reaper.grace_period().as_secs(),
            collected: metrics.dropped.get(),
            rounds: metrics.rounds.get(),
            held_up_by: holders.into_values().collect(),
        }
    }
}
