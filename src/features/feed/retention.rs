//! The limits of a node's change logs, and the task that enforces them.

use std::time::Duration;

use tracing::warn;

use super::state::Feeds;
use crate::dynamo::replica::ReplicaError;
use crate::platform::env::Bug;
use crate::protocol::types::Wall;

const TRIM_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Time in which the other members notice that a node is back.
const DETECTION_TIME: Duration = Duration::from_secs(2);
/// Time in which consumers can read the records that aged while the node was down, paused or cut off.
const GRACE: Duration = Duration::from_secs(600);
const MAX_RETENTION: Duration = Duration::from_secs(365 * 24 * 3600);

/// The limits of the change log that a node keeps for each bucket with `changes=true`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ChangeLogOptions {
    /// Age at which an entry is deleted, while all members are up (`node.changes.retention`).
    pub retention: Duration,
    /// Maximum size of one bucket's log (`node.changes.max_bytes`).
    pub max_bytes: usize,
}

impl Default for ChangeLogOptions {
    fn default() -> Self {
        Self { retention: Duration::from_secs(24 * 3600), max_bytes: 1 << 30 }
    }
}

impl ChangeLogOptions {
    /// Returns the name of the first invalid setting and its problem.
    pub(crate) fn problem(&self) -> Option<(&'static str, String)> {
        if !(Duration::from_secs(1)..=MAX_RETENTION).contains(&self.retention) {
            let problem = format!("must be 1s to 365d, got {:?}", self.retention);
            return Some(("node.changes.retention", problem));
        }
        if self.max_bytes < 4 << 10 {
            let problem = format!("must be at least 4KiB, got {} bytes", self.max_bytes);
            return Some(("node.changes.max_bytes", problem));
        }
        None
    }
}

impl Feeds {
    /// Enforces the limits for as long as the node runs. `options` returns those in effect.
    pub(crate) async fn trim_logs(&self, options: impl Fn() -> ChangeLogOptions) {
        let clock = &self.env.clock;
        let replica = &self.replica;
        // The end of the latest time in which some consumer could not read this node's logs.
        let mut readable_since = clock.now();
        let mut last_check = clock.now();
        loop {
            clock.sleep(TRIM_INTERVAL).await;
            let ChangeLogOptions { retention, max_bytes } = options();
            let wall = clock.wall();
            let now = clock.now();

            let has_stalled = now.since(std::mem::replace(&mut last_check, now)) > 2 * TRIM_INTERVAL;
            if (has_stalled || !self.peers.up().are_all_up()) && !self.env.buggify.injects(Bug::TrimUnreadableLog) {
                readable_since = now + DETECTION_TIME;
            }

            let uses_age = now.since(readable_since) >= retention.min(GRACE) && replica.identity().is_clock_confirmed();
            let oldest = if uses_age { wall.0.saturating_sub(retention.as_millis() as u64) } else { 0 };
            match replica.upkeep().trim_change_logs(Wall(oldest), max_bytes as u64).await {
                Ok(bytes) => drop(self.metrics.changes.log_bytes.set(bytes as i64)),
                // A read-only store is reported elsewhere.
                Err(ReplicaError::Overloaded | ReplicaError::ReadOnly(_) | ReplicaError::Stopping) => {}
                Err(error) => {
                    warn!(fault = %error, "cannot delete old change log entries; will retry");
                    clock.sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}
