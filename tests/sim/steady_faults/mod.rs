//! Automatic layout changes come to rest.
//!
//! Nodes join while one fault lasts for minutes. The fault may cause only a few layouts. Once it ends, every node must
//! become a ready owner that serves all acknowledged writes, without an operator.

mod rules;

use std::ops::Range;
use std::time::Duration;

use quorate::kv::WriteOptions;
use quorate::node::Config;
use quorate::platform::env::{Bug, Entropy};
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::SimTime;

use crate::harness::{SECOND, id, machine, sim, start_cluster};
use crate::link_faults::{LinkFault, LinkFaultKind};
use crate::options::number;
use crate::random_faults::log_if_requested;
use crate::sweep::{pick, quick_or_full, up_to};
use crate::world::{World, newest_layouts};

/// The first part of a fault, which outlasts the two minutes after which a join without progress is aborted.
const REACTION_TIME: Duration = Duration::from_secs(160);
/// The last part of a fault, in which a steady one may cause no layout.
const QUIET_TIME: Duration = Duration::from_secs(60);
/// Longer than the wait that the failed joins of one fault can build up.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(400);
/// Longer than the delay before the load is evened out for a member that has returned.
const REST_TIME: Duration = Duration::from_secs(40);
const WRITE_INTERVAL: Duration = Duration::from_secs(10);
const INITIAL_KEYS: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Link(LinkFaultKind),
    JoinersCutOff,
    DeadMember,
    DeadJoiner,
    /// All nodes crash, and all but one member restart.
    RestartWithoutMember,
    FullDisk,
    /// One joiner is cut off and reconnected in turn. This is the only fault that is not steady.
    FlappingJoiner,
}

impl Fault {
    const ALL: [Self; 9] = [
        Self::Link(LinkFaultKind::Uncallable),
        Self::Link(LinkFaultKind::CannotCall),
        Self::Link(LinkFaultKind::CutLink),
        Self::JoinersCutOff,
        Self::DeadMember,
        Self::DeadJoiner,
        Self::RestartWithoutMember,
        Self::FullDisk,
        Self::FlappingJoiner,
    ];
}

/// The moment at which the fault begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Onset {
    BeforeJoin,
    /// Within seconds of the joiners' start, so at any step of the join.
    DuringJoin,
    /// After the admission. The joiners can copy nothing until then, as if there were much data.
    DuringCopy,
}

/// The choices of a seed.
#[derive(Clone, Copy, Debug)]
struct Plan {
    founders: usize,
    joiners: usize,
    /// The machines from this one on are in a second region.
    first_remote: usize,
    fault: Fault,
    onset: Onset,
}

impl Plan {
    fn of(seed: u64) -> Self {
        let entropy = &Entropy::seeded(seed ^ 0x7374_6561_6479);
        // Small clusters are cheaper to simulate, and closer to losing their majority.
        let founders = pick(entropy, &[3, 3, 3, 3, 3, 3, 4, 4, 5, 6]);
        let joiners = pick(entropy, &[1, 1, 1, 1, 2, 3]);
        let one_region = founders + joiners;
        Self {
            founders,
            joiners,
            first_remote: pick(entropy, &[one_region, one_region, founders, founders.div_ceil(2)]),
            // Consecutive seeds cover all faults.
            fault: Fault::ALL[seed as usize % Fault::ALL.len()],
            onset: pick(entropy, &[Onset::BeforeJoin, Onset::DuringJoin, Onset::DuringCopy]),
        }
    }

    fn machines(self) -> Range<usize> {
        0..self.founders + self.joiners
    }

    fn joining_machines(self) -> Range<usize> {
        self.founders..self.machines().end
    }

    fn place(self, machine: usize, config: &mut Config) {
        config.node.region = if machine < self.first_remote { "eu" } else { "us" }.into();
        // Anti-entropy could hide a write that a transfer has missed.
        config.node.repair_interval = 3600 * SECOND;
    }

    /// Returns the most layouts that may be chosen during the fault.
    fn max_layouts(self) -> u64 {
        // Each joiner may be admitted alone, and that change be aborted or planned again. Both have a follow-up.
        let steady = 4 * self.joiners as u64 + 1;
        // Waits that double from five seconds leave time for five more attempts, each with its abort.
        if self.fault == Fault::FlappingJoiner { steady + 2 * 5 } else { steady }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    TooManyLayouts,
    LayoutInQuietTime,
    /// A change does not end beside a dead member, and no member is named as the reason.
    UnexplainedWait,
    /// The founders cannot write, although only joiners without data are cut off.
    BlockedByJoiners,
    /// After the fault, a node does not become a ready owner, or the layout keeps changing.
    NoRest,
    UnreadableWrite,
}

#[derive(Debug)]
struct Violation {
    rule: Rule,
    detail: String,
}

struct Run {
    plan: Plan,
    world: World,
    entropy: Entropy,
    writes: usize,
    acknowledged: Vec<String>,
    violations: Vec<Violation>,
}

impl Run {
    async fn start(time: SimTime, seed: u64, plan: Plan, broken: Option<Bug>) -> Self {
        let build = async |wraps| {
            let setup = Setup { wraps, ..Setup::new(seed, plan.founders) };
            start_cluster(time, setup, move |machine, config| plan.place(machine, config)).await
        };
        let world = World::built_by(time, NodeWrappers { broken, ..NodeWrappers::default() }, build).await;
        for machine in plan.joining_machines() {
            assert_eq!(world.cluster.add_machine(None), machine);
            world.cluster.configure(machine, move |config| plan.place(machine, config));
        }
        time.sleep(3 * SECOND).await;
        let entropy = Entropy::seeded(!seed);
        Self { plan, world, entropy, writes: 0, acknowledged: Vec::new(), violations: Vec::new() }
    }

    fn report(&mut self, rule: Rule, detail: String) {
        self.violations.push(Violation { rule, detail });
    }

    fn version(&self) -> u64 {
        newest_layouts(&self.world.cluster).newest().version()
    }

    fn any_of(&self, machines: Range<usize>) -> usize {
        machines.start + self.entropy.below(machines.len() as u64) as usize
    }

    async fn sleep_up_to(&self, longest: Duration) {
        self.world.time.sleep(up_to(&self.entropy, longest)).await;
    }

    /// Writes a new key through one of the machines, and returns whether it was acknowledged.
    async fn write(&mut self, machines: Range<usize>) -> bool {
        let Some(kv) = self.world.cluster.kv(self.any_of(machines)) else { return false };
        self.writes += 1;
        let key = format!("k{}", self.writes);
        let options = WriteOptions { timeout: SECOND, ..WriteOptions::default() };
        let is_acknowledged = kv.put(id(&key), "v".into(), options).await.is_ok();
        self.acknowledged.extend(is_acknowledged.then_some(key));
        is_acknowledged
    }

    async fn start_nodes(&self, machines: impl Iterator<Item = usize>) {
        for machine in machines {
            let started = self.world.cluster.start(machine).await;
            assert!(started.is_ok() || self.plan.fault == Fault::FullDisk, "n{machine}: {started:?}");
        }
    }

    /// Starts the joiners and the fault in the planned order. Returns the layout version at the fault's start.
    async fn join_and_begin_fault(&self) -> u64 {
        let Self { plan, world, .. } = self;
        if plan.onset == Onset::DuringCopy {
            world.lose(|_, _, request| matches!(request, RequestBody::Fetch(_)));
        }
        if plan.onset != Onset::BeforeJoin {
            self.start_nodes(plan.joining_machines()).await;
            if plan.onset == Onset::DuringCopy {
                let is_admitted = || newest_layouts(&world.cluster).newest().members().len() > plan.founders;
                assert!(world.cluster.until(30 * SECOND, is_admitted).await, "{plan:?}: no joiner is admitted");
            }
            self.sleep_up_to(4 * SECOND).await;
            world.heal();
        }
        let version = self.version();
        self.begin_fault().await;
        if plan.onset == Onset::BeforeJoin {
            self.sleep_up_to(15 * SECOND).await;
            self.start_nodes(plan.joining_machines()).await;
            if plan.fault == Fault::DeadJoiner {
                // It lives just long enough to ask for admission.
                self.sleep_up_to(SECOND).await;
                self.begin_fault().await;
            }
        }
        version
    }

    async fn begin_fault(&self) {
        let Self { plan, world, entropy, .. } = self;
        let cluster = &world.cluster;
        let death = pick(entropy, &[CrashKind::Killed, CrashKind::PowerCut]);
        // The member with the lowest store ID is the first to propose automatic changes.
        let layouts = newest_layouts(cluster);
        let founders = layouts.newest().members().iter().filter(|member| machine(&member.name) < plan.founders);
        let proposer = machine(&founders.min_by_key(|member| member.store).unwrap().name);
        let member = pick(entropy, &[proposer, self.any_of(0..plan.founders)]);
        let node = pick(entropy, &[member, member, self.any_of(plan.joining_machines())]);
        match plan.fault {
            Fault::Link(kind) => {
                world.block(Some(LinkFault::random(entropy, kind, node, cluster.len())));
            }
            Fault::JoinersCutOff => world.isolate(&plan.joining_machines().collect::<Vec<_>>()).await,
            Fault::DeadMember => cluster.crash(member, death),
            Fault::DeadJoiner => cluster.crash(plan.founders, death),
            Fault::RestartWithoutMember => {
                let running: Vec<_> = plan.machines().filter(|machine| cluster.node(*machine).is_some()).collect();
                running.iter().for_each(|machine| cluster.crash(*machine, death));
                self.sleep_up_to(2 * SECOND).await;
                self.start_nodes(running.into_iter().filter(|machine| *machine != member)).await;
            }
            Fault::FullDisk => cluster.disk(node, |disk| disk.fill()),
            Fault::FlappingJoiner => world.isolate(&[plan.founders]).await,
        }
    }

    /// Lets the fault last for `length`, with occasional writes.
    async fn endure(&mut self, length: Duration) {
        let time = self.world.time;
        let end = time.now() + length.as_micros() as u64;
        let mut is_cut = true;
        while time.now() < end {
            self.sleep_up_to(2 * WRITE_INTERVAL).await;
            self.write(self.plan.machines()).await;
            if self.plan.fault == Fault::FlappingJoiner {
                is_cut = !is_cut;
                match is_cut {
                    true => self.world.isolate(&[self.plan.founders]).await,
                    false => self.world.heal(),
                }
            }
        }
    }

    async fn check_fault(&mut self) {
        let plan = self.plan;
        let at_start = self.join_and_begin_fault().await;
        self.endure(REACTION_TIME).await;
        let after_reaction = self.version();
        self.endure(QUIET_TIME).await;
        let at_end = self.version();
        if at_end - at_start > plan.max_layouts() {
            self.report(Rule::TooManyLayouts, format!("{} of at most {}", at_end - at_start, plan.max_layouts()));
        }
        if at_end > after_reaction && plan.fault != Fault::FlappingJoiner {
            self.report(Rule::LayoutInQuietTime, format!("from version {after_reaction} to {at_end}"));
        }
        if matches!(plan.fault, Fault::DeadMember | Fault::RestartWithoutMember) {
            let is_stuck = |machine: &usize| {
                let view = self.world.cluster.node(*machine).map(|node| node.layout());
                view.is_some_and(|view| view.live.len() > 1 && view.waits_for.is_empty())
            };
            if let Some(machine) = plan.machines().find(is_stuck) {
                self.report(Rule::UnexplainedWait, format!("on n{machine}, with layout {at_end}"));
            }
        }
        if plan.fault == Fault::JoinersCutOff && plan.onset == Onset::DuringCopy {
            for _ in 0..INITIAL_KEYS {
                if !self.write(0..plan.founders).await {
                    return self.report(Rule::BlockedByJoiners, format!("the write of k{} failed", self.writes));
                }
            }
        }
    }

    async fn end_fault(&self) {
        let cluster = &self.world.cluster;
        self.world.heal();
        for machine in self.plan.machines() {
            cluster.disk(machine, |disk| disk.heal());
            // After a failed commit, a node stays read-only until it restarts.
            if cluster.node(machine).is_some_and(|node| node.replica().health().is_read_only()) {
                assert_eq!(self.plan.fault, Fault::FullDisk);
                cluster.crash(machine, CrashKind::Killed);
            }
        }
        cluster.start_all().await;
    }

    /// Checks that a node is a ready owner in the complete layout `version`.
    fn check_node(&self, machine: usize, version: u64) -> Result<(), String> {
        let node = self.world.cluster.node(machine).unwrap();
        node.ready().map_err(|reason| format!("n{machine} is not ready: {reason}"))?;
        let layouts = node.layouts().snapshot().ok_or_else(|| format!("n{machine} knows no layout"))?;
        if layouts.live() != [version] || layouts.chain.has_non_voters() {
            let waits = layouts.view().pending_steps();
            return Err(format!("n{machine} has layouts {:?} of {version}, and waits for {waits:?}", layouts.live()));
        }
        if layouts.newest().partitions_of(node.replica().identity().store()).is_empty() {
            return Err(format!("n{machine} owns no partition in layout {version}"));
        }
        Ok(())
    }

    async fn await_rest(&self) -> Result<(), String> {
        let time = self.world.time;
        let deadline = time.now() + RECOVERY_TIMEOUT.as_micros() as u64;
        let check_nodes = |version| self.plan.machines().try_for_each(|machine| self.check_node(machine, version));
        loop {
            let version = self.version();
            let mut result = check_nodes(version);
            if result.is_ok() {
                time.sleep(REST_TIME).await;
                result = check_nodes(version);
            }
            if result.is_ok() || time.now() > deadline {
                return result;
            }
            time.sleep(SECOND).await;
        }
    }

    async fn read_everywhere(&self) -> Result<(), String> {
        for machine in self.plan.machines() {
            for key in &self.acknowledged {
                let read = self.world.read(machine, id(key)).await;
                if !read.as_ref().is_ok_and(|values| values.contains('v')) {
                    return Err(format!("{key} through n{machine}: {read:?}"));
                }
            }
        }
        Ok(())
    }
}

/// Runs a seed, and returns the rules that it breaks.
fn simulate(seed: u64) -> Vec<Violation> {
    sim(seed, |time| async move {
        let mut run = Box::pin(Run::start(time, seed, Plan::of(seed), None)).await;
        for _ in 0..INITIAL_KEYS {
            assert!(run.write(0..run.plan.founders).await, "seed {seed}: a write failed before the fault");
        }
        Box::pin(run.check_fault()).await;
        run.end_fault().await;
        if let Err(detail) = run.await_rest().await {
            run.report(Rule::NoRest, detail);
        } else if let Err(detail) = run.read_everywhere().await {
            run.report(Rule::UnreadableWrite, detail);
        }
        run.violations
    })
}

#[test]
fn no_seed_keeps_changing_the_layout_or_needs_an_operator() {
    let first = number("QUORATE_SEED").unwrap_or(1);
    let count = number("QUORATE_SEEDS").unwrap_or(quick_or_full(Fault::ALL.len() as u64, 300));
    let mut failed = Vec::new();
    for seed in first..first + count {
        let _logs = log_if_requested();
        let violations = simulate(seed);
        if !violations.is_empty() {
            eprintln!("seed {seed}: {:?}", Plan::of(seed));
            violations.iter().for_each(|Violation { rule, detail }| eprintln!("{rule:?}: {detail}"));
            eprintln!("replay: QUORATE_SEED={seed} QUORATE_SEEDS=1 scripts/test sim steady_faults::no_seed\n");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
