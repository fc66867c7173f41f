//! Judges this node's clock from heartbeats (I-CLOCK).
//!
//! The verdict decides whether the node sets and applies expiry times. While its peers show that its clock is wrong, it
//! also leaves all other writes to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tracing::{error, info};

use super::Peers;
use crate::dynamo::replica::{ClockPair, Judgement, Renewal, WriteBlockReason};
use crate::kv::Error;
use crate::platform::env::Bug;
use crate::platform::transport::messages::Heartbeat;
use crate::protocol::causality::clock_steps::ForwardSteps;
use crate::protocol::causality::clock_verdict::{ClockEvidence, ClockVerdict, ClusterTime};
use crate::protocol::causality::{ClockSample, Drift, DriftRule, Object};
use crate::protocol::types::{Mono, StoreId, Wall};

/// Interval at which a node checks whether it may assign versions again.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time after a start or a step in which the reachable members answer a heartbeat.
pub(crate) const SETTLING_TIME: Duration = Duration::from_secs(1);
const SETTLING_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A reply takes longer only if this process was paused. Its error would let any clock agree.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Reading {
    sent: ClockPair,
    sample: ClockSample,
    verdict: ClockVerdict,
}

/// The latest clock reading from each reachable member.
#[derive(Debug)]
pub(super) struct Clocks {
    rule: DriftRule,
    readings: BTreeMap<StoreId, Reading>,
    /// The time at which the last start, step or dispute was noticed.
    unsettled_at: Mono,
    forward_steps: ForwardSteps,
    became_right: Arc<Notify>,
    /// Whether the node may have assigned timestamps that lead the members' time.
    was_ahead: bool,
}

impl Clocks {
    pub(super) fn new(max_clock_drift: Duration) -> Self {
        Self {
            rule: DriftRule { max_clock_drift },
            readings: BTreeMap::new(),
            unsettled_at: Mono::default(),
            forward_steps: ForwardSteps::default(),
            became_right: Arc::default(),
            was_ahead: false,
        }
    }

    pub(super) fn forget(&mut self, store: StoreId) {
        self.readings.remove(&store);
    }

    /// Returns the maximum offset at which two clocks count as agreeing.
    fn limit(&self) -> Duration {
        self.rule.max_clock_drift / 2
    }

    /// Returns a member's offset from this clock as it is `now`, unless this clock has stepped since the heartbeat.
    fn reading_of(&self, store: StoreId, now: ClockPair) -> Option<(ClockSample, ClockVerdict)> {
        let Reading { sent, sample, verdict } = *self.readings.get(&store)?;
        let ahead_ms = sample.ahead_ms.saturating_sub(now.gain_since(sent, self.limit())?);
        Some((ClockSample { ahead_ms, ..sample }, verdict))
    }

    /// Records that `verdict` replaces `held`, which is `None` after a start or step.
    fn record_verdict(&mut self, held: Option<ClockVerdict>, verdict: ClockVerdict, now: ClockPair) {
        if let Some(time) = (ClusterTime { wall: now.wall, verdict }).known() {
            self.forward_steps.observe(now.mono, time, self.rule.max_clock_drift);
        }
        if held.is_none() || held != Some(verdict) && verdict == ClockVerdict::Disputed {
            self.unsettled_at = now.mono;
        }
        if held != Some(verdict) && verdict == ClockVerdict::Right {
            self.became_right.notify_one();
        }
    }

    /// Returns the milliseconds by which this clock leads the lower median of the reachable ones, if there are any.
    fn median_offset(&self) -> Option<i64> {
        let mut ahead: Vec<i64> = self.readings.values().map(|reading| reading.sample.ahead_ms).chain([0]).collect();
        ahead.sort_unstable();
        if ahead.len() > 1 { Some(ahead[(ahead.len() - 1) / 2].saturating_neg()) } else { None }
    }
}

/// Error for a clock that the reachable members contradict.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("this node's clock differs from those of a majority, or from a confirmed one; correct the clock that is wrong")]
pub(crate) struct Contradicted;

/// The members' time, as far as the node with these peers knows it.
#[derive(Clone, Copy)]
pub(crate) struct ClusterClock<'a>(pub(super) &'a Peers);

impl ClusterClock<'_> {
    pub(crate) fn now(self) -> ClusterTime {
        self.0.inner.replica.identity().clock().time()
    }

    /// Like [`Self::now`], but gives a verdict that is on its way half of a request's `timeout` to arrive.
    pub(crate) async fn settled(self, timeout: Duration) -> ClusterTime {
        let inner = &self.0.inner;
        let mut time = self.now();
        let mut deadline = None;
        while time.known().is_none() {
            let now = inner.env.clock.now();
            self.judge();
            let settled_at = inner.clocks.lock().unsettled_at + SETTLING_TIME;
            time = self.now();

            if time.known().is_some() || now >= settled_at.min(*deadline.get_or_insert(now + timeout / 2)) {
                break;
            }
            inner.env.clock.sleep(SETTLING_POLL_INTERVAL).await;
        }
        time
    }

    /// Returns the time at which to show `object` to a client. Fails if it has an expiry, and the time is unknown.
    pub(crate) async fn time_to_read(self, object: Option<&Object>, deadline: Mono) -> Result<Wall, Error> {
        if !object.is_some_and(Object::has_expiry) {
            return Ok(self.0.inner.env.clock.wall());
        }
        self.settled(self.0.inner.env.deadline(deadline).left()).await.known().ok_or_else(Error::unconfirmed_clock)
    }

    /// Returns the distance by which the members' time has stepped forward within the last `age`.
    pub(crate) fn forward_steps_within(self, age: Duration) -> Duration {
        let inner = &self.0.inner;
        inner.clocks.lock().forward_steps.total_within(age, inner.env.clock.now())
    }

    /// Takes an operator's word that the clock is right, unless the reachable members contradict it.
    pub(crate) fn vouch(self) -> Result<(), Contradicted> {
        let inner = &self.0.inner;
        let status = inner.replica.identity().clock();
        let mut clocks = inner.clocks.lock();
        let now = ClockPair::read(&*inner.env.clock);
        let evidence = self.evidence(&clocks, now);
        if !evidence.allows_vouching() {
            return Err(Contradicted);
        }

        let held = status.judgement(now).map(|held| held.verdict);
        let verdict = ClockVerdict::Right;
        let is_by_majority = evidence.by_majority().is_some();
        status.set(Judgement { verdict, is_by_majority, at: now, limit: clocks.limit() });
        clocks.record_verdict(held, verdict, now);
        Ok(())
    }

    /// Returns this clock's lead in milliseconds, and whether it is known to be wrong.
    pub(super) fn offset(self) -> Option<(i64, bool)> {
        let verdict = self.now().verdict;
        let clocks = self.0.inner.clocks.lock();
        let is_agreeing = |ahead_ms: i64| u128::from(ahead_ms.unsigned_abs()) <= clocks.limit().as_millis();
        match (verdict, clocks.median_offset()) {
            (ClockVerdict::Wrong { ahead_ms }, _) => Some((ahead_ms, true)),
            // The median of a minority may be the wrong clock.
            (ClockVerdict::Right, Some(ahead_ms)) if !is_agreeing(ahead_ms) => None,
            (_, offset) => offset.map(|ahead_ms| (ahead_ms, false)),
        }
    }

    pub(super) fn on_heartbeat_reply(self, store: StoreId, sent: ClockPair, round_trip: Duration, reply: &Heartbeat) {
        if round_trip <= MAX_ROUND_TRIP {
            let sample = ClockSample::new(sent.wall, round_trip, Wall(reply.wall_ms));
            let verdict = ClockVerdict::from_bits(reply.state);
            self.0.inner.clocks.lock().readings.insert(store, Reading { sent, sample, verdict });
            self.judge();
        }
    }

    fn evidence(self, clocks: &Clocks, now: ClockPair) -> ClockEvidence {
        let members = self.0.inner.active_members.load();
        ClockEvidence {
            max_clock_drift: clocks.rule.max_clock_drift,
            members: members.len(),
            is_member: members.contains(&self.0.inner.replica.identity().store()),
            peers: members.iter().filter_map(|store| clocks.reading_of(*store, now)).collect(),
        }
    }

    /// Updates the verdict. Blocks version assignment and returns the drift if the peers show that the clock is off.
    fn judge(self) -> Drift {
        let inner = &self.0.inner;
        let identity = inner.replica.identity();
        let mut clocks = inner.clocks.lock();
        let now = ClockPair::read(&*inner.env.clock);
        let held = identity.clock().judgement(now).map(|held| held.verdict);
        let evidence = self.evidence(&clocks, now);

        let among_reachable = || clocks.rule.evaluate(&Vec::from_iter(evidence.peers.iter().map(|peer| peer.0)));
        let bug = if evidence.peers.is_empty() { Bug::TrustLoneClock } else { Bug::TrustReachableClocks };
        let fresh = if inner.env.buggify.injects(bug) && among_reachable() == Drift::InTime {
            Some(ClockVerdict::Right)
        } else {
            evidence.judge(held.unwrap_or_default())
        };

        let drift = match (fresh, held) {
            (Some(ClockVerdict::Right), _) | (None, Some(ClockVerdict::Right)) => Drift::InTime,
            (Some(ClockVerdict::Wrong { ahead_ms }), _) => {
                let offset = Duration::from_millis(ahead_ms.unsigned_abs());
                if ahead_ms > 0 { Drift::Ahead(offset) } else { Drift::Behind(offset) }
            }
            // Some node on this side must take the writes without an expiry.
            _ => among_reachable(),
        };

        if let Drift::Ahead(offset) | Drift::Behind(offset) = drift {
            let ahead = matches!(drift, Drift::Ahead(_));
            clocks.was_ahead |= ahead;
            if identity.block_writes(WriteBlockReason::ClockDrift) {
                error!(by = ?offset, ahead,
                    "this node's clock is too far from its peers' clocks; it will not coordinate writes until the \
                     clock is corrected"
                );
            }
        }

        if fresh.is_some() || held.is_none() {
            let verdict = fresh.unwrap_or_default();
            let is_by_majority = evidence.by_majority().is_some();
            identity.clock().set(Judgement { verdict, is_by_majority, at: now, limit: clocks.limit() });
            clocks.record_verdict(held, verdict, now);
        }
        drift
    }

    /// Lets the node assign versions again, if nothing shows that its clock is off.
    async fn unblock_if_in_time(self) {
        let inner = &self.0.inner;
        let identity = inner.replica.identity();
        if self.judge() != Drift::InTime {
            return;
        }

        let was_ahead = {
            let clocks = inner.clocks.lock();
            // No peer contradicts a clock that is corrected while the node is stopped, or together with all others.
            clocks.was_ahead || identity.is_clock_confirmed() && identity.is_lease_ahead(clocks.limit())
        };
        if was_ahead {
            // Change incarnation, so the corrected clock cannot reissue timestamps assigned while it was ahead.
            if let Err(error) = inner.replica.recovery().renew_incarnation(Renewal::ClockReset).await {
                return error!(failed = %error, "the clock is back in sync, but storing a new incarnation failed");
            }
            inner.clocks.lock().was_ahead = false;
            let incarnation = identity.incarnation();
            self.0.update_hello(|hello| hello.incarnation = incarnation);
        }

        if identity.unblock_writes(WriteBlockReason::ClockDrift) {
            info!("no reachable member contradicts this node's clock; coordinating writes again");
        }
    }
}

/// Starts the task that checks the clock between heartbeats.
pub(super) fn start(peers: &Peers) {
    peers.clock().judge();
    let peers = peers.clone();
    let tasks = peers.inner.env.tasks.clone();
    tasks.spawn(async move {
        let became_right = Arc::clone(&peers.inner.clocks.lock().became_right);
        loop {
            // The check is due either way.
            let _ = peers.inner.env.timeout(CHECK_INTERVAL, became_right.notified()).await;
            let offset = peers.clock_offset().map_or(0, |(ahead_ms, _)| ahead_ms);
            peers.inner.metrics.peers.clock_offset.set(offset as f64 / 1000.0);
            peers.clock().unblock_if_in_time().await;
        }
    });
}
