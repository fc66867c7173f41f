//! The limits of a node's change logs, and the task that enforces them.

use std::time::Duration;

use tracing::warn;

use crate::node::{ConfigError, Node};
use crate::replica::ReplicaError;
use crate::types::Wall;

const TRIM_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Time after a start in which consumers can read the records that aged while the node was down.
const STARTUP_GRACE: Duration = Duration::from_secs(600);
const MAX_RETENTION: Duration = Duration::from_secs(365 * 24 * 3600);

/// The limits of the change log that a node keeps for each bucket with `changes=true`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ChangeLogOptions {
    /// Maximum age of an entry (`node.changes.retention`).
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
    pub(in crate::node) fn check(&self) -> Result<(), ConfigError> {
        if !(Duration::from_secs(1)..=MAX_RETENTION).contains(&self.retention) {
            let problem = format!("must be 1s to 365d, got {:?}", self.retention);
            return Err(ConfigError::new("node.changes.retention", problem));
        }
        if self.max_bytes < 4 << 10 {
            let problem = format!("must be at least 4KiB, got {} bytes", self.max_bytes);
            return Err(ConfigError::new("node.changes.max_bytes", problem));
        }
        Ok(())
    }
}

impl Node {
    pub(in crate::node) async fn trim_change_logs(self) {
        let (clock, replica) = (&self.inner.env.clock, &self.inner.replica);
        let started = clock.now();
        loop {
            clock.sleep(TRIM_INTERVAL).await;
            let ChangeLogOptions { retention, max_bytes } = self.options().changes;
            let uses_age =
                clock.now().since(started) >= retention.min(STARTUP_GRACE) && replica.identity().is_clock_confirmed();
            let oldest = if uses_age { clock.wall().0.saturating_sub(retention.as_millis() as u64) } else { 0 };
            match replica.trim_change_logs(Wall(oldest), max_bytes as u64).await {
                Ok(bytes) => drop(self.inner.metrics.changes.log_bytes.set(bytes as i64)),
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
