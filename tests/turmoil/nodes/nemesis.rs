//! Applies a fault schedule to the simulated network and machines.
//!
//! Partitions, pauses and power cuts overlap, so each link's desired state is recomputed after every event.
//! - Power cuts must be silent, but turmoil closes a crashed host's connections. Links are therefore held before the
//!   crash, and the held packets are dropped at restart.
//! - Packet loss breaks links at random. There is no retransmission, so the connection hangs until it times out.
//! - Delayed requests are held above TCP by `transport::faults`, and sent over new connections after the network heals.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate::platform::env::Entropy;
use quorate::platform::transport::faults::LinkFault as MessageFault;
use quorate::sim::faults::SimFault;
use quorate::sim::net::{CrashKind, Link};
use turmoil::Sim;

use super::cluster::{Cluster, host, peer_address};

/// Maximum latency of a healthy link.
pub(super) const LATENCY: Duration = Duration::from_millis(5);
/// Link failure rate as a fraction of the scheduled loss rate.
const BREAKS: f64 = 0.05;

/// State of the link between two hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LinkState {
    Open,
    /// Packets from the first host to the second are dropped.
    OneWay(usize, usize),
    Cut,
    /// Packets are queued until the link is released.
    Held,
}

pub(super) struct Nemesis {
    cluster: Arc<Cluster>,
    /// Names of all hosts: nodes, then clients.
    hosts: Vec<String>,
    /// Per client, the node whose side it takes in a partition. `None` if partitions do not affect it.
    attached_to: Vec<Option<usize>>,
    /// Blocked (source, destination) host pairs.
    cuts: BTreeSet<(usize, usize)>,
    link: Link,
    /// Probability that a request blocked by a partition is delivered after it heals.
    late_delivery: f64,
    paused: BTreeSet<usize>,
    powered_off: BTreeSet<usize>,
    between: BTreeMap<(usize, usize), LinkState>,
}

impl Nemesis {
    pub(super) fn new(cluster: Arc<Cluster>, clients: &[String], entropy: &Entropy) -> Self {
        let nodes = cluster.len();
        let attached_to = (0..clients.len()).map(|client| entropy.chance(0.5).then_some(client % nodes)).collect();
        let hosts = (0..nodes).map(host).chain(clients.iter().cloned()).collect();
        let (cuts, paused, powered_off, between) = Default::default();
        let late_delivery = [0.1, 0.4, 0.8][entropy.below(3) as usize];
        Self { cluster, hosts, attached_to, cuts, link: Link::default(), late_delivery, paused, powered_off, between }
    }

    pub(super) fn apply(&mut self, sim: &mut Sim<'_>, fault: &SimFault) {
        let cluster = Arc::clone(&self.cluster);
        cluster.world.note(|| format!("{fault:?}"));
        match fault {
            SimFault::Crash { node, death } => self.crash(sim, *node, *death),
            SimFault::Restart { node } => self.start(sim, *node),
            SimFault::Pause { node } => {
                cluster.coverage.count("pauses");
                cluster.clock(*node).pause(true);
                self.paused.insert(*node);
            }
            SimFault::Resume { node } => self.resume(*node),
            SimFault::Partition { side } => {
                cluster.coverage.count("partitions");
                self.cut_off(side);
            }
            SimFault::OneWay { from, to } => {
                cluster.coverage.count("one-way cuts");
                self.cuts.insert((*from, *to));
            }
            SimFault::Heal => self.cuts.clear(),
            SimFault::Links(link) => self.links(sim, link),
            SimFault::ClockJump { node, millis } => cluster.clock(*node).jump(*millis),
            SimFault::ClockDrift { node, ppm } => cluster.clock(*node).drift(*ppm),
            SimFault::ClockCorrect { node } => cluster.clock(*node).correct(),
            SimFault::DiskError { node } => cluster.disk(*node, |disk| disk.fail()),
            SimFault::DiskFull { node } => cluster.disk(*node, |disk| disk.fill()),
            SimFault::DiskSlow { node, stall } => cluster.disk(*node, |disk| disk.slow(*stall)),
            SimFault::DiskDamage { node, pick } => cluster.damage(*node, *pick),
            // `quorate::sim` covers scheduled clean shutdowns. Treat this one as a kill.
            SimFault::Stop { node } => self.crash(sim, *node, CrashKind::Killed),
            SimFault::Wipe { .. } | SimFault::KeepCopy { .. } | SimFault::RollBack { .. } | SimFault::Copy { .. } => {
                panic!("{fault:?} is supported only by quorate::sim")
            }
        }
        self.connect(sim);
        self.update_message_faults();
    }

    /// Kills a machine's process or cuts its power.
    pub(super) fn crash(&mut self, sim: &mut Sim<'_>, node: usize, death: CrashKind) {
        self.resume(node);
        if death == CrashKind::PowerCut {
            self.cluster.coverage.count("power cuts");
            self.powered_off.insert(node);
        }
        self.connect(sim);
        sim.crash(host(node));
        self.cluster.on_process_exit(node, death);
    }

    /// Starts a process on a machine that has none.
    pub(super) fn start(&mut self, sim: &mut Sim<'_>, node: usize) {
        self.cluster.disk(node, |disk| disk.heal());
        if self.powered_off.remove(&node) {
            // Drop the packets sent while the machine was powered off.
            for other in (0..self.hosts.len()).filter(|other| *other != node) {
                sim.partition(self.hosts[node].as_str(), self.hosts[other].as_str());
                self.between.insert((node.min(other), node.max(other)), LinkState::Cut);
            }
            self.connect(sim);
        }
        self.cluster.coverage.count("restarts");
        sim.bounce(host(node));
    }

    /// Clears all network, pause and clock faults.
    pub(super) fn heal(&mut self, sim: &mut Sim<'_>) {
        self.cluster.world.disable_bit_flips();
        self.cuts.clear();
        self.links(sim, &Link::default());
        for node in 0..self.cluster.len() {
            self.resume(node);
            self.cluster.clock(node).correct();
        }
        self.connect(sim);
        self.update_message_faults();
    }

    fn resume(&mut self, node: usize) {
        self.cluster.clock(node).pause(false);
        self.paused.remove(&node);
    }

    /// Partitions the given nodes and their clients from the rest.
    fn cut_off(&mut self, side: &[usize]) {
        let nodes = self.cluster.len();
        let client =
            |(at, attached_to): (usize, &Option<usize>)| attached_to.map(|node| (nodes + at, side.contains(&node)));
        let placed: Vec<(usize, bool)> = (0..nodes)
            .map(|node| (node, side.contains(&node)))
            .chain(self.attached_to.iter().enumerate().filter_map(client))
            .collect();
        for (one, local) in &placed {
            self.cuts.extend(placed.iter().filter(|(_, remote)| local != remote).map(|(other, _)| (*one, *other)));
        }
    }

    fn links(&mut self, sim: &mut Sim<'_>, link: &Link) {
        self.link = link.clone();
        sim.set_fail_rate(link.loss * BREAKS);
        let slow = link.delay_max > Link::default().delay_max;
        sim.set_max_message_latency(if slow { LATENCY + link.delay_max / 4 } else { LATENCY });
        if link.loss == 0.0 {
            // Make `connect` repair the links that failed at random.
            self.between.retain(|_, between| *between != LinkState::Open);
        }
    }

    fn desired_link_state(&self, one: usize, other: usize) -> LinkState {
        let cut = |from, to| self.cuts.contains(&(from, to));
        let still = |host| self.paused.contains(&host) || self.powered_off.contains(&host);
        let still = still(one) || still(other);
        match (cut(one, other), cut(other, one)) {
            (true, true) => LinkState::Cut,
            // Turmoil cannot cut a link in one direction and hold it in the other.
            (true, false) | (false, true) if still => LinkState::Cut,
            (true, false) => LinkState::OneWay(one, other),
            (false, true) => LinkState::OneWay(other, one),
            (false, false) if still => LinkState::Held,
            (false, false) => LinkState::Open,
        }
    }

    /// Brings every link to its desired state.
    fn connect(&mut self, sim: &mut Sim<'_>) {
        for one in 0..self.hosts.len() {
            for other in one + 1..self.hosts.len() {
                let wanted = self.desired_link_state(one, other);
                let before = self.between.insert((one, other), wanted);
                if before == Some(wanted) {
                    continue;
                }
                let name = |host: usize| self.hosts[host].as_str();
                let (a, b) = (name(one), name(other));
                match wanted {
                    LinkState::Cut => sim.partition(a, b),
                    LinkState::Held => sim.hold(a, b),
                    LinkState::Open | LinkState::OneWay(..) if before == Some(LinkState::Held) => sim.release(a, b),
                    LinkState::Open | LinkState::OneWay(..) => sim.repair(a, b),
                }
                if let LinkState::OneWay(from, to) = wanted {
                    sim.partition_oneway(name(from), name(to));
                }
            }
        }
    }

    /// Updates each node's message-level faults.
    fn update_message_faults(&self) {
        for node in 0..self.cluster.len() {
            for other in (0..self.cluster.len()).filter(|other| *other != node) {
                let cut = self.cuts.contains(&(node, other)) || self.cuts.contains(&(other, node));
                let mut fault = message_fault(&self.link);
                if cut {
                    fault.hold = self.late_delivery;
                }
                self.cluster.set_message_fault(node, peer_address(other), fault);
            }
        }
    }
}

/// Converts `quorate::sim` link settings to a transport fault.
fn message_fault(link: &Link) -> MessageFault {
    let usual = Link::default();
    let late = if link.delay_max > usual.delay_max { link.delay_max } else { Duration::ZERO };
    let late = if link.reorder > 0.0 { late.max(Duration::from_millis(50)) } else { late };
    MessageFault {
        delay: late / 4,
        jitter: late,
        loss: link.loss,
        duplicate: link.duplicate,
        hold: link.reorder,
        ..MessageFault::default()
    }
}
