//! A node's verdicts on itself and on each peer.

use std::collections::BTreeMap;
use std::time::Duration;

use super::report::{Cause, Report};
use super::signal::{Rules, Signal};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::{Mono, StoreId};

/// Slow samples that make a node degraded. A report has the second longest delay, so when all nodes slow down at once,
/// each has the others' reports before it reaches these counts.
const SLOW_DISK_SAMPLES: usize = 4;
const STALL_SAMPLES: usize = 3;
const REPORTED_SAMPLE: usize = 2;
/// Slow samples after which a peer is avoided. One lost heartbeat gives two.
const SLOW_RESPONSE_SAMPLES: usize = 2;
/// Slow samples after which a peer is called degraded. A peer that has stopped is down before then.
const SUSTAINED_SAMPLES: usize = 9;
/// Age after which an unanswered call is no longer timed.
const MAX_CALL_AGE: Duration = Duration::from_millis(500);

/// A node's verdict on a member that is not healthy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// The member reports that it is degraded.
    Reported(Cause),
    /// The member keeps responding slowly to this node.
    SlowFromHere,
    /// The member has just responded slowly to this node. It is avoided, but not called degraded.
    Suspect,
}

/// The regions of this node and of its peers that are up.
pub(crate) struct Locality<'a> {
    pub(crate) home: &'a str,
    pub(crate) peers: BTreeMap<StoreId, &'a str>,
}

impl Locality<'_> {
    fn in_region(&self, region: &str) -> impl Iterator<Item = StoreId> {
        self.peers.iter().filter(move |(_, other)| **other == region).map(|(store, _)| *store)
    }
}

#[derive(Default)]
struct Peer {
    boot: u64,
    report: Option<Report>,
    heartbeats: RoundTrips,
    /// Replica reads and writes. Under load they reveal a lossy link that has spared the heartbeats.
    calls: RoundTrips,
}

/// The round trips of one kind of message to one peer, timed one at a time.
#[derive(Default)]
struct RoundTrips {
    signal: Signal,
    /// The time at which the unanswered message was sent.
    sent: Option<Mono>,
    /// The longest round trip since the last sample.
    slowest: Duration,
}

impl RoundTrips {
    fn end(&mut self, now: Mono) {
        self.slowest = self.slowest.max(now.since(self.sent.take().unwrap_or(now)));
    }

    fn sample(&mut self, rules: &Rules, now: Mono, is_up: bool, has_stalled: bool) {
        let slowest = std::mem::take(&mut self.slowest);
        if has_stalled || !is_up {
            self.sent = self.sent.map(|_| now);
        }
        if is_up {
            let delay = slowest.max(now.since(self.sent.unwrap_or(now)));
            self.signal.record(now, if has_stalled { Duration::ZERO } else { delay });
        } else {
            self.signal.excuse(rules, now);
        }
    }
}

/// The state from which a node judges itself and its peers. Call [`Self::sample`] once per heartbeat interval.
pub(crate) struct DegradationMonitor {
    rules: Rules,
    disk: Signal,
    stalls: Signal,
    own: Report,
    peers: BTreeMap<StoreId, Peer>,
    /// The time of the last sample.
    now: Mono,
}

impl DegradationMonitor {
    pub(crate) fn new(rules: Rules) -> Self {
        let (disk, stalls, own, peers, now) = Default::default();
        Self { rules, disk, stalls, own, peers, now }
    }

    pub(crate) fn on_heartbeat_sent(&mut self, store: StoreId, now: Mono) {
        self.peers.entry(store).or_default().heartbeats.sent = Some(now);
    }

    /// Records that a heartbeat was answered, failed or timed out.
    pub(crate) fn on_heartbeat_ended(&mut self, store: StoreId, now: Mono) {
        if let Some(peer) = self.peers.get_mut(&store) {
            peer.heartbeats.end(now);
        }
    }

    /// Starts timing a replica read or write. Returns `false` if another one to this peer is being timed.
    pub(crate) fn on_call_sent(&mut self, store: StoreId, now: Mono) -> bool {
        let calls = self.peers.get_mut(&store).map(|peer| &mut peer.calls);
        calls.filter(|calls| calls.sent.is_none()).map(|calls| calls.sent = Some(now)).is_some()
    }

    /// Records that the timed call was answered, failed or was abandoned.
    pub(crate) fn on_call_ended(&mut self, store: StoreId, now: Mono) {
        if let Some(peer) = self.peers.get_mut(&store) {
            peer.calls.end(now);
        }
    }

    /// Records the report of the peer's process `boot`.
    pub(crate) fn on_report(&mut self, store: StoreId, boot: u64, report: Option<Report>) {
        let peer = self.peers.entry(store).or_default();
        if peer.boot != boot {
            *peer = Peer { boot, ..Peer::default() };
        }
        peer.report = report;
    }

    pub(crate) fn forget(&mut self, store: StoreId) {
        self.peers.remove(&store);
    }

    /// Takes one sample of every signal. `stall` is the time by which this call is late, and `disk_delay` the longest
    /// storage operation since the last call, including those that are still running.
    pub(crate) fn sample(&mut self, now: Mono, stall: Duration, disk_delay: Duration, locality: &Locality<'_>) {
        self.now = now;
        // A stall also delays everything else that this node measures.
        let has_stalled = self.rules.is_slow(stall, Duration::ZERO);
        self.stalls.record(now, stall);
        self.disk.record(now, if has_stalled { disk_delay.saturating_sub(stall) } else { disk_delay });

        for (store, peer) in &mut self.peers {
            for round_trips in [&mut peer.heartbeats, &mut peer.calls] {
                round_trips.sample(&self.rules, now, locality.peers.contains_key(store), has_stalled);
            }
            // A lost call counts like a lost heartbeat, however long its caller waits.
            peer.calls.sent.take_if(|sent| now.since(*sent) >= MAX_CALL_AGE);
        }

        self.judge_peers(locality, |peer| &mut peer.heartbeats.signal);
        self.judge_peers(locality, |peer| &mut peer.calls.signal);
        self.judge_self(locality);
    }

    /// Compares each peer with the others in its region, which are equally far away.
    fn judge_peers(&mut self, locality: &Locality<'_>, signal: fn(&mut Peer) -> &mut Signal) {
        let longest: BTreeMap<StoreId, Duration> =
            self.peers.iter_mut().map(|(store, peer)| (*store, signal(peer).longest(1))).collect_map();
        for (store, region) in &locality.peers {
            let others = locality.in_region(region).filter(|other| other != store);
            let usual = majority_bound(others.filter_map(|other| longest.get(&other).copied()));
            if let (Some(peer), Some(usual)) = (self.peers.get_mut(store), usual) {
                signal(peer).judge(&self.rules, SLOW_RESPONSE_SAMPLES, usual);
            }
        }
    }

    /// Compares this node with the others in its region or, if it has none, with all.
    fn judge_self(&mut self, locality: &Locality<'_>) {
        let report = |store: StoreId| self.peers.get(&store)?.report;
        let all: Vec<Report> = locality.peers.keys().copied().filter_map(report).collect();
        let near: Vec<Report> = locality.in_region(locality.home).filter_map(report).collect();
        let reports = if near.is_empty() { &all } else { &near };

        if let Some(usual) = majority_bound(reports.iter().map(|report| report.stall)) {
            self.stalls.judge(&self.rules, STALL_SAMPLES, usual);
        }
        if let Some(usual) = majority_bound(reports.iter().map(|report| report.disk_delay)) {
            self.disk.judge(&self.rules, SLOW_DISK_SAMPLES, usual);
        }

        let cause = if self.stalls.is_slow(&self.rules, self.now) {
            Some(Cause::Stalls)
        } else if self.disk.is_slow(&self.rules, self.now) {
            Some(Cause::SlowDisk)
        } else {
            let complaints = all.iter().filter(|report| report.finds_recipient_slow).count();
            (2 * complaints > all.len()).then_some(Cause::SlowResponses)
        };

        let disk_delay = self.disk.longest(REPORTED_SAMPLE);
        let stall = self.stalls.longest(REPORTED_SAMPLE);
        self.own = Report { cause, finds_recipient_slow: false, disk_delay, stall };
    }

    /// Returns the reason that this node is degraded, if it is.
    pub(crate) const fn own_cause(&self) -> Option<Cause> {
        self.own.cause
    }

    pub(crate) fn report_for(&self, recipient: StoreId) -> Report {
        let observed = self.peers.get(&recipient).and_then(|peer| self.observed(peer));
        Report { finds_recipient_slow: observed == Some(Verdict::SlowFromHere), ..self.own }
    }

    /// Returns the peers that are not healthy.
    pub(crate) fn verdicts(&self) -> impl Iterator<Item = (StoreId, Verdict)> {
        let reported = |peer: &Peer| peer.report?.cause.map(Verdict::Reported);
        self.peers.iter().filter_map(move |(store, peer)| Some((*store, reported(peer).or(self.observed(peer))?)))
    }

    fn observed(&self, peer: &Peer) -> Option<Verdict> {
        let is_slow = |round_trips: &RoundTrips| round_trips.signal.is_slow(&self.rules, self.now);
        if is_slow(&peer.heartbeats) && peer.heartbeats.signal.slow_samples >= SUSTAINED_SAMPLES {
            return Some(Verdict::SlowFromHere);
        }
        // Calls also wait for the peer's disk, on which it reports itself.
        (is_slow(&peer.heartbeats) || is_slow(&peer.calls)).then_some(Verdict::Suspect)
    }

    /// Returns whether a local storage operation of this age is slow compared with the peer's.
    pub(crate) fn has_quicker_disk(&self, store: StoreId, age: Duration) -> bool {
        let report = self.peers.get(&store).and_then(|peer| peer.report);
        report.is_some_and(|report| self.rules.is_slow(age, report.disk_delay))
    }
}

/// Returns the shortest delay that more than half of `delays` do not exceed.
fn majority_bound(delays: impl Iterator<Item = Duration>) -> Option<Duration> {
    let mut delays: Vec<Duration> = delays.collect();
    delays.sort_unstable();
    delays.get(delays.len() / 2).copied()
}
