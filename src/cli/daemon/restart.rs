//! Decides when the server restarts its node, because only reopening the store makes it writable again.

use std::time::Duration;

use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The schedule of checks. It spans restarts, so that a failure that returns at once cannot keep the node restarting.
#[derive(Default)]
pub(crate) struct RestartCheck {
    interval: Duration,
}

impl RestartCheck {
    /// Returns once the node is read-only, and a restart would end that.
    pub(crate) async fn wait_until_needed(&mut self, node: &Node) {
        loop {
            node.env().clock.sleep(POLL_INTERVAL).await;
            let node = node.until_rejoin();
            if !node.replica().health().is_read_only() {
                continue;
            }
            node.env().clock.sleep(self.interval).await;
            self.interval = (self.interval * 2 + POLL_INTERVAL).min(MAX_CHECK_INTERVAL);
            let replica = node.replica();
            let check = replica.upkeep().maintain(|store| Ok(store.recovers_by_reopening()));
            if check.await.unwrap_or(false) {
                return;
            }
        }
    }
}
