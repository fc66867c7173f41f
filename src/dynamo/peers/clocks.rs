//! Clock drift detection. A node whose clock is too far from its peers' assigns no versions until the clock is
//! corrected.

use std::collections::BTreeMap;
use std::time::Duration;

use tracing::{error, info};

use super::Peers;
use crate::dynamo::replica::{Renewal, WriteBlockReason};
use crate::protocol::causality::{ClockSample, Drift, DriftRule};
use crate::protocol::types::StoreId;

/// Interval between clock drift checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The latest clock reading from each reachable member.
#[derive(Debug)]
pub(super) struct Clocks {
    rule: DriftRule,
    readings: BTreeMap<StoreId, ClockSample>,
    /// The result of [`Clocks::median_offset`], which every request needs.
    offset: Option<(i64, bool)>,
}

impl Clocks {
    pub(super) fn new(max_clock_drift: Duration) -> Self {
        Self { rule: DriftRule { max_clock_drift }, readings: BTreeMap::new(), offset: None }
    }

    pub(super) fn record(&mut self, store: StoreId, reading: ClockSample) {
        self.readings.insert(store, reading);
        self.offset = self.compute_offset();
    }

    pub(super) fn forget(&mut self, store: StoreId) {
        self.readings.remove(&store);
        self.offset = self.compute_offset();
    }

    /// Returns the maximum offset at which two clocks count as agreeing.
    fn limit(&self) -> Duration {
        self.rule.max_clock_drift / 2
    }

    /// Counts the clocks that agree with the local one, including itself.
    fn count_agreeing_clocks(&self) -> usize {
        let limit = i64::try_from(self.limit().as_millis()).unwrap_or(i64::MAX);
        let agrees =
            |reading: &&ClockSample| reading.ahead_ms.saturating_abs().saturating_sub(reading.error_ms) <= limit;
        1 + self.readings.values().filter(agrees).count()
    }

    fn drift(&self) -> Drift {
        let readings: Vec<ClockSample> = self.readings.values().copied().collect();
        self.rule.evaluate(&readings)
    }

    /// Returns the milliseconds by which this clock is ahead of the members' lower median, and whether the drift limit
    /// is exceeded. Returns `None` if no member is reachable.
    pub(super) const fn median_offset(&self) -> Option<(i64, bool)> {
        self.offset
    }

    fn compute_offset(&self) -> Option<(i64, bool)> {
        let mut ahead: Vec<i64> = self.readings.values().map(|reading| -reading.ahead_ms).collect();
        if ahead.is_empty() {
            return None;
        }
        ahead.push(0);
        ahead.sort_unstable_by(|a, b| b.cmp(a));
        Some((ahead[(ahead.len() - 1) / 2], self.drift() != Drift::InTime))
    }
}

/// Starts the task that checks clock drift.
pub(super) fn start(peers: &Peers) {
    let peers = peers.clone();
    let tasks = peers.inner.env.tasks.clone();
    tasks.spawn(async move {
        let mut was_ahead = false;
        loop {
            peers.inner.env.clock.sleep(CHECK_INTERVAL).await;
            let identity = peers.inner.replica.identity();
            let (drift, began_ahead) = {
                let clocks = peers.inner.clocks.lock();
                let offset = clocks.median_offset().map_or(0, |(ahead_ms, _)| ahead_ms);
                peers.inner.metrics.peers.clock_offset.set(offset as f64 / 1000.0);
                let drift = clocks.drift();
                let members =
                    peers.inner.chain.load().as_ref().map_or(usize::MAX, |chain| chain.newest().members().len());
                // Require a majority of all members, because several clocks can be wrong in the same way.
                let confirmed = 2 * clocks.count_agreeing_clocks() > members && drift == Drift::InTime;
                identity.confirm_clock(confirmed.then_some(clocks.limit()));
                // Only a confirmed clock can show that the previous process run's clock was ahead.
                (drift, identity.is_clock_confirmed() && identity.clock_started_ahead(clocks.limit()))
            };
            match drift {
                Drift::InTime => {
                    if was_ahead || began_ahead {
                        // Change incarnation, so the corrected clock cannot reissue timestamps assigned while it was
                        // ahead.
                        if let Err(error) = peers.inner.replica.renew_incarnation(Renewal::ClockReset).await {
                            error!(failed = %error, "the clock is back in sync, but storing a new incarnation failed");
                            continue;
                        }
                        was_ahead = false;
                        let incarnation = identity.incarnation();
                        peers.update_hello(|hello| hello.incarnation = incarnation);
                    }
                    if identity.unblock_writes(WriteBlockReason::ClockDrift) {
                        info!("the clock is back in sync; coordinating writes again");
                    }
                }
                Drift::Ahead(offset) | Drift::Behind(offset) => {
                    was_ahead |= matches!(drift, Drift::Ahead(_));
                    if identity.block_writes(WriteBlockReason::ClockDrift) {
                        error!(by = ?offset,
                            ahead = matches!(drift, Drift::Ahead(_)),
                            "this node's clock is too far from its peers' clocks; it will not coordinate writes \
                             until the clock is corrected"
                        );
                    }
                }
            }
        }
    });
}
