//! The phi accrual failure detector, based on direct heartbeats.
//!
//! Phi is -log10 of the probability that a live peer stays silent this long: 8 means one in a hundred million. The
//! probability is estimated from each peer's heartbeat intervals, so a slow link gets a longer timeout, within limits.
//!
//! A local stall (a paused process or busy runtime) makes all peers look silent, so every peer's timeout restarts after
//! one. Intervals that span a stall or an outage are not sampled, because they do not describe the link.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::protocol::types::{Mono, StoreId};

/// Parameters of the failure detector.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct PhiRules {
    /// Phi at which a peer is marked down.
    pub(crate) threshold: f64,
    /// Heartbeat interval, used as the initial estimate of the mean.
    pub(crate) every: Duration,
    /// Minimum standard deviation, since even a very regular link can lose two frames in a row.
    pub(crate) least_deviation: Duration,
    /// Cap on a sampled interval, so that a steadily slowing peer is eventually marked down.
    pub(crate) longest: Duration,
    /// Number of intervals kept per peer.
    pub(crate) window: usize,
    /// Gap between calls to the detector beyond which this node is assumed to have stalled.
    pub(crate) stall: Duration,
}

impl Default for PhiRules {
    /// A regular peer is down 1.3 s after its last heartbeat; the most irregular one within 4 s.
    fn default() -> Self {
        Self {
            threshold: 8.0,
            every: Duration::from_millis(250),
            least_deviation: Duration::from_millis(200),
            longest: Duration::from_secs(1),
            window: 128,
            stall: Duration::from_millis(500),
        }
    }
}

/// The failure detector's assessment of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Liveness {
    /// No heartbeat has arrived, and the peer has not timed out yet.
    Unheard,
    /// The peer answers heartbeats.
    Up,
    /// The peer is considered down until its next heartbeat.
    Down,
}

#[derive(Clone, Debug)]
struct HeartbeatHistory {
    liveness: Liveness,
    /// Time of the last heartbeat; initially, when monitoring started.
    last: Mono,
    /// Recent heartbeat intervals in seconds.
    intervals: VecDeque<f64>,
}

impl HeartbeatHistory {
    /// Computes phi for the given time without a heartbeat.
    fn phi(&self, rules: &PhiRules, silence: Duration) -> f64 {
        // Two synthetic samples seed the mean. Real samples soon outweigh them.
        let every = rules.every.as_secs_f64();
        let count = self.intervals.len() as f64 + 2.0;
        let mean = (self.intervals.iter().sum::<f64>() + 2.0 * every) / count;
        let squares: f64 = self.intervals.iter().map(|interval| (interval - mean).powi(2)).sum();
        let deviation = ((squares + 2.0 * (every - mean).powi(2)) / count).sqrt();
        let y = (silence.as_secs_f64() - mean) / deviation.max(rules.least_deviation.as_secs_f64());
        // The normal distribution's tail, to within 1 %: 1 / (1 + e^x).
        let x = y * (1.5976 + 0.070_566 * y * y);
        // Above 40, ln(1 + e^x) rounds to x. Using x directly avoids overflow.
        (if x > 40.0 { x } else { x.exp().ln_1p() }) / std::f64::consts::LN_10
    }
}

/// Phi accrual failure detector for a node's peers. Report heartbeats and connection failures as they occur, and call
/// [`Self::detect_failures`] about once per heartbeat interval.
#[derive(Clone, Debug)]
pub(crate) struct FailureDetector {
    rules: PhiRules,
    peers: BTreeMap<StoreId, HeartbeatHistory>,
    /// Time of the last call, for detecting local stalls.
    observed: Option<Mono>,
    /// End of the last local stall.
    resumed: Option<Mono>,
    /// The start of the stall that ended at `resumed`.
    stalled: Mono,
    /// Whether that stall began soon after the previous one.
    has_stalled_again: bool,
}

impl FailureDetector {
    /// Creates a detector with no peers.
    #[must_use]
    pub(crate) const fn new(rules: PhiRules) -> Self {
        Self {
            rules,
            peers: BTreeMap::new(),
            observed: None,
            resumed: None,
            stalled: Mono(0),
            has_stalled_again: false,
        }
    }

    /// Starts monitoring a peer, unless it is already monitored.
    pub(crate) fn watch(&mut self, peer: StoreId, now: Mono) {
        self.detect_local_stall(now);
        let fresh = || HeartbeatHistory { liveness: Liveness::Unheard, last: now, intervals: VecDeque::new() };
        self.peers.entry(peer).or_insert_with(fresh);
    }

    /// Stops monitoring a peer.
    pub(crate) fn forget(&mut self, peer: StoreId) {
        self.peers.remove(&peer);
    }

    /// Records a direct heartbeat. Returns `true` if this changed the peer to up.
    pub(crate) fn heartbeat(&mut self, peer: StoreId, now: Mono) -> bool {
        self.detect_local_stall(now);
        // Heartbeats queued during a local stall arrive in a burst, so do not sample them.
        let sample_after = self.resumed.map(|resumed| resumed + self.rules.longest);

        let Some(watched) = self.peers.get_mut(&peer) else { return false };
        let before = watched.liveness;
        if before == Liveness::Up && sample_after.is_none_or(|from| watched.last >= from) {
            let interval = now.since(watched.last).min(self.rules.longest);
            if watched.intervals.len() >= self.rules.window {
                watched.intervals.pop_front();
            }
            watched.intervals.push_back(interval.as_secs_f64());
        }

        watched.last = watched.last.max(now);
        watched.liveness = Liveness::Up;
        before != Liveness::Up
    }

    /// Marks a peer down after a refused or reset connection. Returns `true` if it was not already down.
    pub(crate) fn connection_failed(&mut self, peer: StoreId) -> bool {
        let Some(watched) = self.peers.get_mut(&peer) else { return false };
        std::mem::replace(&mut watched.liveness, Liveness::Down) != Liveness::Down
    }

    /// Marks peers down whose phi has reached the threshold, and returns the newly failed ones. Time lost in a local
    /// stall does not count.
    pub(crate) fn detect_failures(&mut self, now: Mono) -> Vec<StoreId> {
        self.detect_local_stall(now);
        let mut fallen = Vec::new();
        for (peer, watched) in &mut self.peers {
            let silence = now.since(watched.last.max(self.resumed.unwrap_or_default()));
            if watched.liveness != Liveness::Down && watched.phi(&self.rules, silence) >= self.rules.threshold {
                watched.liveness = Liveness::Down;
                fallen.push(*peer);
            }
        }
        fallen
    }

    /// Returns a peer's liveness; `Unheard` if it is not monitored.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn liveness(&self, peer: StoreId) -> Liveness {
        self.peers.get(&peer).map_or(Liveness::Unheard, |watched| watched.liveness)
    }

    /// Returns a peer's current phi, for display.
    #[must_use]
    pub(crate) fn phi(&self, peer: StoreId, now: Mono) -> Option<f64> {
        let silence = |watched: &HeartbeatHistory| now.since(watched.last.max(self.resumed.unwrap_or_default()));
        self.peers.get(&peer).map(|watched| watched.phi(&self.rules, silence(watched)))
    }

    /// Returns whether this node stalled until less than `within` ago.
    pub(crate) fn has_stalled(&mut self, now: Mono, within: Duration) -> bool {
        self.recent_stall(now, within).is_some()
    }

    /// Returns the time since this node's last stall began, if that ended less than `within` ago.
    pub(crate) fn recent_stall(&mut self, now: Mono, within: Duration) -> Option<Duration> {
        self.detect_local_stall(now);
        self.resumed.filter(|resumed| now.since(*resumed) < within).map(|_| now.since(self.stalled))
    }

    /// Returns whether this node has just stalled twice in a row, and so may be about to stall again.
    pub(crate) fn is_stuttering(&mut self, now: Mono) -> bool {
        self.has_stalled(now, self.rules.stall) && self.has_stalled_again
    }

    fn detect_local_stall(&mut self, now: Mono) {
        if let Some(before) = self.observed.filter(|before| now.since(*before) > self.rules.stall) {
            self.has_stalled_again = self.resumed.is_some_and(|resumed| before.since(resumed) < self.rules.stall);
            self.stalled = before;
            self.resumed = Some(now);
        }
        self.observed = self.observed.max(Some(now));
    }
}
