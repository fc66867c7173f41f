//! A model check of cluster bootstrap, run on the production state machine (`ring::founding`).
//!
//! The search is breadth-first: exhaustive for two nodes and bounded for three. It covers any start order, reordered or
//! lost probes and replies, probe timeouts, one crash (losing unflushed data) and one wiped directory (a crash with new
//! node and store IDs). A reply reaches only the process that sent the probe, at most once, possibly after its sender
//! has died.
//!
//! Safety: there is only one layout 1, and no node advertises a layout before flushing it. Liveness: once all nodes run
//! and messages arrive, a cluster forms and all its members serve. Each rule is also disabled in turn, and the model
//! must find the resulting violation.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use quorate::protocol::ring::bootstrap::{
    Bootstrap, BootstrapParams, BootstrapStep, DirectoryContents, ProbeAnswer, ProbeResult, StartOptions,
};
use quorate::protocol::ring::{BucketSettings, Chain, Grid, Member};
use quorate::protocol::types::{NodeId, StoreId};

/// An injected bug that disables one bootstrap rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// An unresponsive seed is treated as an empty node.
    IgnoresSilentSeed,
    /// The layout is advertised before it is flushed.
    AdvertisesBeforeFlush,
    /// The second seed acts as the first.
    SecondSeedBootstraps,
    /// A reply from a cluster member is treated as one from an empty node.
    WipedNodeBootstrapsAgain,
    /// Replies to earlier probe rounds are accepted.
    OldAnswersCount,
}

#[derive(Clone, Copy)]
struct Options {
    bug: Bug,
    nodes: usize,
    expect: usize,
    /// The second node is configured with another seed list.
    lists_differ: bool,
    rounds: u8,
    /// Whether probes time out.
    silence: bool,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Node {
    process: Option<Bootstrap>,
    /// Number of starts, which identifies the process that a reply is addressed to.
    boot: u8,
    /// Number of times the directory was wiped (0 or 1).
    wiped: u8,
    disk: Option<Chain>,
    flushing: Option<Chain>,
    /// The latest probe round.
    round: u64,
    rounds_left: u8,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Message {
    from: usize,
    to: usize,
    /// Boot number of the probing process.
    boot: u8,
    round: u64,
    /// The reply, or `None` if this message is a probe.
    answer: Option<ProbeResult>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    nodes: Vec<Node>,
    network: Vec<Message>,
    crashes: u8,
    wipes: u8,
}

fn address(node: usize) -> String {
    format!("n{node}:1")
}

fn member(node: usize, wiped: u8) -> Member {
    Member {
        node: NodeId::from_bits((1 + node + 10 * usize::from(wiped)) as u128),
        store: StoreId::from_bits((101 + node + 10 * usize::from(wiped)) as u128),
        name: format!("n{node}"),
        region: "home".into(),
        zone: String::new(),
        weight: 1,
        peer_address: address(node),
        client_address: format!("n{node}:2"),
    }
}

fn seeds(options: Options, node: usize) -> Vec<String> {
    let other_first = node == 1 && (options.lists_differ || options.bug == Bug::SecondSeedBootstraps);
    let mut seeds: Vec<String> = (0..options.nodes).map(address).collect();
    if other_first {
        seeds.swap(0, 1);
    }
    seeds
}

impl State {
    fn first(options: Options) -> Self {
        let node = Node {
            process: None,
            boot: 0,
            wiped: 0,
            disk: None,
            flushing: None,
            round: 0,
            rounds_left: options.rounds,
        };
        Self { nodes: vec![node; options.nodes], network: Vec::new(), crashes: 1, wipes: 1 }
    }

    fn send(&mut self, message: Message) {
        if !self.network.contains(&message) {
            self.network.push(message);
            self.network.sort_by_cached_key(hash);
        }
    }

    fn start(&mut self, options: Options, index: usize) {
        let params = BootstrapParams {
            cluster_name: "model".into(),
            grid: Grid::new(1).unwrap(),
            replicas_max: 5,
            default_bucket: BucketSettings::default(),
            seeds: seeds(options, index),
            bootstrap_expect: Some(options.expect),
        };
        let directory = self.nodes[index].disk.clone().map_or(DirectoryContents::Fresh, DirectoryContents::Ring);
        let (process, step) =
            Bootstrap::start(member(index, self.nodes[index].wiped), params, directory, StartOptions::default());
        self.nodes[index].process = Some(process);
        self.nodes[index].boot += 1;
        self.take(options, index, step);
    }

    fn stop(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        (node.process, node.flushing, node.round) = (None, None, 0);
        let boot = node.boot;
        // Replies to the stopped process are lost. Its probes could only trigger another round, so drop them too.
        self.network.retain(|m| {
            !(m.answer.is_some() && m.to == index || m.answer.is_none() && m.from == index && m.boot == boot)
        });
    }

    fn take(&mut self, options: Options, index: usize, step: BootstrapStep) {
        match step {
            BootstrapStep::Probe { round, seeds } => {
                self.nodes[index].round = round;
                let boot = self.nodes[index].boot;
                // Answers to earlier rounds would change nothing, unless a bug makes them count.
                if options.bug != Bug::OldAnswersCount {
                    self.network.retain(|m| m.answer.is_none() || m.to != index);
                    self.network.retain(|m| m.answer.is_some() || m.from != index);
                }
                for seed in seeds {
                    let to = (0..options.nodes).find(|node| address(*node) == seed).unwrap();
                    self.send(Message { from: index, to, boot, round, answer: None });
                }
            }
            BootstrapStep::Found(layout) | BootstrapStep::Adopt(layout) => {
                self.nodes[index].flushing = Some(layout);
                if options.bug == Bug::AdvertisesBeforeFlush {
                    self.nodes[index].process.as_mut().unwrap().on_flushed();
                }
            }
            BootstrapStep::Serve(_) | BootstrapStep::Wait { .. } | BootstrapStep::Refuse { .. } => {}
        }
    }

    fn deliver(&mut self, options: Options, message: &Message) {
        let at = message.to;
        let me = member(at, self.nodes[at].wiped);
        let Some(process) = self.nodes[at].process.as_mut() else { return };
        if let Some(received) = &message.answer {
            let mut received = received.clone();
            if options.bug == Bug::SecondSeedBootstraps
                && let ProbeResult::Fresh { seeds: theirs, .. } = &mut received
            {
                *theirs = seeds(options, at);
            }
            let guessed =
                || ProbeResult::Fresh { member: member(message.from, 0), seeds: seeds(options, at), has_init: false };
            match (options.bug, &received) {
                (Bug::IgnoresSilentSeed, ProbeResult::Silent(_)) => received = guessed(),
                (Bug::WipedNodeBootstrapsAgain, ProbeResult::Ring(chain))
                    if !chain.newest().has_member(me.node, me.store) =>
                {
                    received = guessed();
                }
                _ => {}
            }
            let round = if options.bug == Bug::OldAnswersCount { current_round(process) } else { message.round };
            let step = process.on_probe_result(round, &address(message.from), received);
            self.take(options, at, step);
        } else {
            let reply = process.on_probe(&address(message.from));
            let result = match reply {
                ProbeAnswer::Fresh { seeds, has_init } => ProbeResult::Fresh { member: me, seeds, has_init },
                ProbeAnswer::Ring(chain) => ProbeResult::Ring(chain),
                ProbeAnswer::Busy => ProbeResult::Busy,
            };
            if self.nodes[message.from].boot == message.boot && self.nodes[message.from].process.is_some() {
                let (boot, round) = (message.boot, message.round);
                self.send(Message { from: at, to: message.from, boot, round, answer: Some(result) });
            }
        }
    }

    fn flush(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.disk = node.flushing.take();
        node.process.as_mut().unwrap().on_flushed();
    }

    fn next(&self, options: Options) -> Vec<Self> {
        let mut next = Vec::new();
        let mut push = |change: &dyn Fn(&mut Self)| {
            let mut state = self.clone();
            change(&mut state);
            next.push(state);
        };
        for index in 0..options.nodes {
            let node = &self.nodes[index];
            let Some(process) = &node.process else {
                push(&|state| state.start(options, index));
                continue;
            };
            if node.flushing.is_some() {
                push(&|state| state.flush(index));
            }
            if node.rounds_left > 0 && node.flushing.is_none() && !serves(process) {
                push(&|state| {
                    state.nodes[index].rounds_left -= 1;
                    let step = state.nodes[index].process.as_mut().unwrap().begin_round();
                    state.take(options, index, step);
                });
            }
            if self.crashes > 0 {
                push(&|state| {
                    state.crashes -= 1;
                    state.stop(index);
                });
            }
            if self.wipes > 0 {
                push(&|state| {
                    state.wipes -= 1;
                    state.stop(index);
                    (state.nodes[index].disk, state.nodes[index].wiped) = (None, 1);
                });
            }
        }
        for (index, message) in self.network.iter().enumerate() {
            push(&|state| {
                state.network.remove(index);
                state.deliver(options, message);
            });
            if options.silence && message.answer.is_none() && self.nodes[message.from].round == message.round {
                let answer = Some(ProbeResult::Silent("timed out".into()));
                let silent = Message { from: message.to, to: message.from, answer, ..message.clone() };
                push(&|state| state.deliver(options, &silent));
            }
        }
        next
    }

    /// Returns the safety violation in this state, if any.
    fn violation(&self) -> Option<String> {
        let on_disk: Vec<&Chain> = self.nodes.iter().filter_map(|node| node.disk.as_ref()).collect();
        if on_disk.windows(2).any(|pair| pair[0] != pair[1]) {
            return Some(format!("two clusters: {on_disk:?}"));
        }
        for node in &self.nodes {
            if let Some(BootstrapStep::Serve(layout)) = node.process.as_ref().map(current_step)
                && node.disk.as_ref() != Some(&layout)
            {
                return Some("a node advertises a layout that it has not flushed".into());
            }
        }
        None
    }

    /// Checks liveness: runs all nodes on a reliable network and expects the cluster to form.
    fn check_liveness(mut self, options: Options) -> Result<(), String> {
        for _ in 0..6 {
            for index in 0..options.nodes {
                if self.nodes[index].process.is_none() {
                    self.start(options, index);
                }
                if self.nodes[index].flushing.is_some() {
                    self.flush(index);
                }
                let step = self.nodes[index].process.as_mut().unwrap().begin_round();
                self.take(options, index, step);
                for _ in 0..2 {
                    for message in std::mem::take(&mut self.network) {
                        self.deliver(options, &message);
                    }
                }
            }
        }
        if options.lists_differ {
            let founded = self.nodes.iter().any(|node| node.disk.is_some());
            return if founded { Err("bootstrapped although the seed lists differ".into()) } else { Ok(()) };
        }
        let Some(chain) = self.nodes.iter().find_map(|node| node.disk.clone()) else {
            return Err("no cluster was bootstrapped".into());
        };
        for (index, node) in self.nodes.iter().enumerate() {
            let me = member(index, node.wiped);
            let served = node.process.as_ref().map(serves).unwrap_or_default();
            if served != chain.newest().has_member(me.node, me.store) {
                return Err(format!("n{index} is listed: {}, serves: {served}", !served));
            }
        }
        Ok(())
    }
}

fn current_step(process: &Bootstrap) -> BootstrapStep {
    // `begin_round` only reports the current step once a node has a layout.
    process.clone().begin_round()
}

fn serves(process: &Bootstrap) -> bool {
    matches!(current_step(process), BootstrapStep::Serve(_))
}

fn current_round(process: &Bootstrap) -> u64 {
    match current_step(process) {
        BootstrapStep::Probe { round, .. } => round - 1,
        _ => 0,
    }
}

fn hash<T: Hash>(value: &T) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The result of a state-space search.
struct Explored {
    states: usize,
    /// Whether the search was exhaustive.
    all: bool,
    violation: Option<String>,
}

fn explore(options: Options, max_states: usize) -> Explored {
    let first = State::first(options);
    let mut seen = BTreeSet::from([hash(&first)]);
    let mut queue = VecDeque::from([(first, 0)]);
    let mut all = true;
    while let Some((state, depth)) = queue.pop_front() {
        let violation = state.violation().or_else(|| {
            // The liveness check is expensive and similar for neighbouring states, so sample one state in eight.
            let check_liveness = options.bug == Bug::None && hash(&state) % 8 == 0;
            check_liveness.then(|| state.clone().check_liveness(options).err()).flatten()
        });
        if violation.is_some() {
            let violation = violation.map(|violation| format!("after {depth} steps: {violation}"));
            return Explored { states: seen.len(), all: false, violation };
        }
        for next in state.next(options) {
            let hash = hash(&next);
            if seen.len() >= max_states {
                all &= seen.contains(&hash);
            } else if seen.insert(hash) {
                queue.push_back((next, depth + 1));
            }
        }
    }
    Explored { states: seen.len(), all, violation: None }
}

const SOUND: Options = Options { bug: Bug::None, nodes: 2, expect: 2, lists_differ: false, rounds: 0, silence: false };

#[test]
fn bootstrap_forms_one_cluster_and_all_members_serve() {
    for (what, options, max_states) in [
        ("two of two", SOUND, usize::MAX),
        ("two of two, silence", Options { silence: true, ..SOUND }, usize::MAX),
        ("one of two", Options { expect: 1, ..SOUND }, usize::MAX),
        ("lists differ", Options { lists_differ: true, ..SOUND }, usize::MAX),
        ("two of two, another round each", Options { rounds: 1, ..SOUND }, 100_000),
        ("three of three", Options { nodes: 3, expect: 3, ..SOUND }, 8_000),
        ("two of three", Options { nodes: 3, ..SOUND }, 4_000),
    ] {
        let Explored { states, all, violation } = explore(options, max_states);
        println!("bootstrap, {what}: {states} states, {}", if all { "all" } else { "the first" });
        assert_eq!(violation, None, "{what}");
        assert!(states > 200, "{what}: the model hardly ran: {states}");
    }
}

#[test]
fn disabling_any_bootstrap_rule_causes_a_violation() {
    for bug in [
        Bug::IgnoresSilentSeed,
        Bug::AdvertisesBeforeFlush,
        Bug::SecondSeedBootstraps,
        Bug::WipedNodeBootstrapsAgain,
        Bug::OldAnswersCount,
    ] {
        let silence = bug == Bug::IgnoresSilentSeed;
        let Explored { states, violation, .. } = explore(Options { bug, silence, ..SOUND }, usize::MAX);
        println!("bootstrap without a rule, {bug:?}: {states} states, {violation:?}");
        assert!(violation.is_some(), "{bug:?} was not found");
    }
}
