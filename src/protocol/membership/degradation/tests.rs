//! A model of monitors that exchange reports, in steps of one heartbeat interval.

use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::protocol::types::{Mono, StoreId};

const STEP_MS: u64 = 250;
const STEPS_PER_SECOND: u64 = 4;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn store(node: usize) -> StoreId {
    StoreId::from_bits(node as u128)
}

/// A node's delays in one step, in milliseconds.
#[derive(Clone, Copy, Default)]
struct Delays {
    disk: u64,
    stall: u64,
    /// Added to the round trip of every heartbeat from or to the node.
    link: u64,
}

const HEALTHY: Delays = Delays { disk: 5, stall: 1, link: 0 };
const SLOW_DISK: Delays = Delays { disk: 400, ..HEALTHY };

struct Model {
    regions: Vec<&'static str>,
    monitors: Vec<DegradationMonitor>,
    step: u64,
}

impl Model {
    fn new(regions: &[&'static str], rules: Rules) -> Self {
        let monitors = regions.iter().map(|_| DegradationMonitor::new(rules)).collect();
        let mut model = Self { regions: regions.to_vec(), monitors, step: 0 };
        model.run(1, |_, _| HEALTHY);
        model
    }

    /// Runs for some seconds with the delays of each node and step. Returns each node's own verdict after each step.
    fn run(&mut self, seconds: u64, delays: impl Fn(usize, u64) -> Delays) -> Vec<Vec<Option<Cause>>> {
        let nodes = 0..self.regions.len();
        let mut causes = vec![Vec::new(); nodes.len()];
        for step in 0..seconds * STEPS_PER_SECOND {
            let now = Mono(self.step * STEP_MS * 1000);
            self.step += 1;
            for (from, to) in nodes.clone().flat_map(|from| nodes.clone().map(move |to| (from, to))) {
                let distance = if self.regions[from] == self.regions[to] { 1 } else { 200 };
                let round_trip = ms(distance + delays(from, step).link + delays(to, step).link);
                let report = Report::from_bits(self.monitors[to].report_for(store(from)).bits());
                if from != to {
                    self.monitors[from].on_heartbeat_sent(store(to), now);
                    self.monitors[from].on_heartbeat_ended(store(to), now + round_trip);
                    self.monitors[from].on_report(store(to), 1, report);
                }
            }
            for node in nodes.clone() {
                let others = nodes.clone().filter(|other| *other != node);
                let peers = others.map(|other| (store(other), self.regions[other])).collect();
                let Delays { disk, stall, .. } = delays(node, step);
                let home = self.regions[node];
                self.monitors[node].sample(now + ms(STEP_MS), ms(stall), ms(disk), &Locality { home, peers });
                causes[node].push(self.monitors[node].own_cause());
            }
        }
        causes
    }

    fn verdicts(&self, node: usize) -> Vec<(StoreId, Verdict)> {
        self.monitors[node].verdicts().collect()
    }
}

fn only_first(delays: Delays) -> impl Fn(usize, u64) -> Delays {
    move |node, _| if node == 0 { delays } else { HEALTHY }
}

fn is_never_degraded(causes: &[Vec<Option<Cause>>]) -> bool {
    causes.iter().flatten().all(Option::is_none)
}

#[test]
fn every_node_names_the_one_slow_node_and_its_cause_until_it_recovers() {
    let cases = [
        (SLOW_DISK, Cause::SlowDisk),
        (Delays { disk: 3_600_000, ..HEALTHY }, Cause::SlowDisk),
        (Delays { stall: 300, disk: 500, ..HEALTHY }, Cause::Stalls),
        (Delays { link: 200, ..HEALTHY }, Cause::SlowResponses),
    ];
    for (nodes, (delays, cause)) in [3, 5].into_iter().flat_map(|nodes| cases.map(|case| (nodes, case))) {
        let mut model = Model::new(&vec!["eu"; nodes], Rules::DEFAULT);
        model.run(2, only_first(delays));
        assert!((1..nodes).all(|node| model.verdicts(node).len() == 1), "{cause:?} is not avoided");
        assert!(is_never_degraded(&model.run(30, only_first(delays))[1..]), "{cause:?}");
        assert!((1..nodes).all(|node| model.verdicts(node) == [(store(0), Verdict::Reported(cause))]), "{cause:?}");
        assert_eq!(model.verdicts(0), [], "the slow node blames a peer");
        model.run(5, |_, _| HEALTHY);
        assert!((0..nodes).all(|node| model.verdicts(node).is_empty()), "no recovery from {cause:?}");
    }
}

#[test]
fn nodes_that_slow_down_together_are_degraded_only_without_the_comparison() {
    let is_spared = |rules, delays: Delays| {
        let mut model = Model::new(&["eu"; 3], rules);
        is_never_degraded(&model.run(30, |_, step| if step < 80 { delays } else { HEALTHY }))
    };
    let slow = [
        SLOW_DISK,
        Delays { disk: 60_000, ..HEALTHY },
        Delays { stall: 400, ..HEALTHY },
        Delays { link: 99, ..HEALTHY },
    ];
    for delays in slow {
        assert!(is_spared(Rules::DEFAULT, delays));
        assert!(!is_spared(Rules { factor: 0, ..Rules::DEFAULT }, delays));
    }
}

#[test]
fn a_relative_difference_degrades_a_quick_node_only_without_the_minimum_delay() {
    let is_spared =
        |rules| is_never_degraded(&Model::new(&["eu"; 3], rules).run(9, only_first(Delays { disk: 90, ..HEALTHY })));
    assert!(is_spared(Rules::DEFAULT));
    assert!(!is_spared(Rules { min_delay: Duration::ZERO, ..Rules::DEFAULT }));
}

#[test]
fn a_single_node_a_distant_region_and_a_region_with_slow_disks_stay_healthy() {
    assert!(is_never_degraded(&Model::new(&["eu"], Rules::DEFAULT).run(30, only_first(SLOW_DISK))));
    assert!(is_never_degraded(&Model::new(&["ap", "eu", "eu", "eu"], Rules::DEFAULT).run(30, |_, _| HEALTHY)));
    let mut model = Model::new(&["ap", "ap", "eu", "eu", "eu"], Rules::DEFAULT);
    assert!(is_never_degraded(&model.run(30, |node, _| if node < 2 { SLOW_DISK } else { HEALTHY })));
    assert!((0..5).all(|node| model.verdicts(node).is_empty()));
}

#[test]
fn one_pause_or_one_slow_flush_degrades_no_node() {
    for once in [Delays { stall: 30_000, disk: 30_000, ..HEALTHY }, SLOW_DISK, Delays { link: 200, ..HEALTHY }] {
        let delays = |node, step| if node == 0 && step % 40 < 2 { once } else { HEALTHY };
        assert!(is_never_degraded(&Model::new(&["eu"; 3], Rules::DEFAULT).run(30, delays)));
    }
}

#[test]
fn an_intermittent_fault_flaps_only_without_the_recovery_time() {
    let recoveries = |rules| {
        let delays = |node, step| if node == 0 && step % 40 < 8 { SLOW_DISK } else { HEALTHY };
        let causes = Model::new(&["eu"; 3], rules).run(300, delays);
        causes[0].windows(2).filter(|pair| pair[0].is_some() && pair[1].is_none()).count()
    };
    assert_eq!(recoveries(Rules::DEFAULT), 2, "the recovery time doubles until it spans the gaps");
    assert_eq!(recoveries(Rules { recovery: Duration::ZERO, ..Rules::DEFAULT }), 30);
}

#[test]
fn a_lost_call_makes_a_peer_suspect_but_never_degraded() {
    let mut model = Model::new(&["eu"; 3], Rules::DEFAULT);
    for _ in 0..10 {
        assert!(model.monitors[0].on_call_sent(store(1), Mono(model.step * STEP_MS * 1000)));
        assert!(is_never_degraded(&model.run(1, |_, _| HEALTHY)));
        assert_eq!(model.verdicts(0), [(store(1), Verdict::Suspect)]);
    }
    model.run(4, |_, _| HEALTHY);
    assert_eq!(model.verdicts(0), []);
}

#[test]
fn an_outage_does_not_count_toward_a_recovery() {
    let mut model = Model::new(&["eu"; 3], Rules::DEFAULT);
    model.run(1, only_first(Delays { link: 200, ..HEALTHY }));
    let without_first = Locality { home: "eu", peers: [(store(2), "eu")].into() };
    for _ in 0..10 * STEPS_PER_SECOND {
        model.step += 1;
        model.monitors[1].sample(Mono(model.step * STEP_MS * 1000), ms(1), ms(5), &without_first);
    }
    model.run(2, |_, _| HEALTHY);
    assert_eq!(model.verdicts(1), [(store(0), Verdict::Suspect)]);
}

#[test]
fn report_has_fixed_bits_and_is_absent_from_older_heartbeats() {
    let report = Report { cause: Some(Cause::Stalls), finds_recipient_slow: true, disk_delay: ms(400), stall: ms(9) };
    assert_eq!(report.bits(), 0x0194_b000);
    assert_eq!(Report::from_bits(report.bits() | 0xfff), Some(report));
    assert_eq!(Report::from_bits(0xfff), None);
}

proptest! {
    #[test]
    fn slow_disks_degrade_at_most_half_of_the_nodes(disks in proptest::collection::vec(0u64..20_000, 1..7), scale in 1u64..200) {
        let mut model = Model::new(&vec!["eu"; disks.len()], Rules::DEFAULT);
        let causes = model.run(6, |node, _| Delays { disk: disks[node] / scale.pow(node as u32 % 2), ..HEALTHY });
        prop_assert!(2 * causes.iter().filter(|causes| causes.iter().any(Option::is_some)).count() <= disks.len());
    }
}
