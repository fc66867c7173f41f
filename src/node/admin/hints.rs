//! The hint admin API: reports pending hints and waits for their handoff.

use std::time::Duration;

use crate::dynamo::replica::TargetHintStats;
use crate::kv::admin::{HintTarget, HintsLeft, HintsView, HintsWaited};
use crate::kv::wire::date;
use crate::node::Node;
use crate::platform::env::BoxFuture;
use crate::platform::metrics::HintDropReason;
use crate::protocol::types::{StoreId, Wall};

#[doc(hidden)]
impl Node {
    /// Returns the hints pending on this node, by target.
    pub fn hints_view(&self) -> HintsView {
        let node = &self.services().state;
        let stats = node.replica.hints();
        let metrics = &node.metrics.hints;
        let working = node.workers.get().map(|workers| workers.hints.now()).unwrap_or_default();
        let target = |(store, waiting): (StoreId, TargetHintStats)| {
            let replaying = working.get(&store).cloned().unwrap_or_default();
            HintTarget {
                node: node.layout_manager.name(store),
                store: store.to_string(),
                keys: waiting.keys,
                bytes: waiting.bytes,
                owed: waiting.owed,
                oldest: date::rfc3339(waiting.oldest),
                state: replaying.stage.as_str().to_owned(),
                replayed: replaying.replayed,
                error: replaying.trouble,
            }
        };

        let targets = stats.targets();
        let sum = |select: fn(&TargetHintStats) -> u64| targets.values().map(select).sum();
        HintsView {
            node: node.config.node.name.clone(),
            keys: sum(|waiting| waiting.keys),
            bytes: sum(|waiting| waiting.bytes),
            owed: sum(|waiting| waiting.owed),
            targets: targets.clone().into_iter().map(target).collect(),
            unreadable: stats.unreadable(),
            max_bytes: stats.max_bytes(),
            left: metrics.left.get(),
            replayed: metrics.replayed.get(),
            dropped: metrics.all_dropped(),
            marked: stats.marked().len() as u64,
        }
    }

    /// Waits up to `timeout` for the replay of all hints stored on this node up to `until` (default: now).
    pub fn wait_for_hints(&self, timeout: Duration, until: Option<Wall>) -> BoxFuture<'_, HintsWaited> {
        let until = until.unwrap_or_else(|| self.services().state.env.clock.wall());
        Box::pin(async move {
            let node = &self.services().state;
            let left = crate::dynamo::repair::wait_for_hints(&node.env, &node.replica, until, timeout).await;
            HintsWaited {
                node: node.config.node.name.clone(),
                until,
                done: left.is_empty(),
                left: left
                    .into_iter()
                    .map(|(store, keys)| HintsLeft { node: node.layout_manager.name(store), keys })
                    .collect(),
                dropped: node.metrics.hints.dropped(HintDropReason::TooOld).get(),
            }
        })
    }
}
