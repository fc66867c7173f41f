//! Runs one complete simulation from a seed.
//!
//! 1. **Safety phase**: clients run while faults are injected.
//! 2. **Heal**: all faults are cleared and every process is restarted.
//! 3. **Liveness**: within a bounded time, every node must serve quorums and reach its peers.
//! 4. **Checks**: every object is read at R = N through every node ([`finish_without`]). Then [`lost`], [`overlap`],
//!    [`mono`], [`session`], `converge` and the storage audit run.
//!
//! The [`RunScenario`] adjusts the last phases. Runs with wipes or layout churn wait until no layout change is in
//! progress. A node on a copied directory must end outside the cluster. Sloppy-quorum histories are checked only by
//! [`lost`]. Session runs use R = W = 1, and [`session`] checks their floors.
//!
//! A rolled-back replica counts towards quorums until a peer proves the rollback, which is impossible if the backup is
//! very recent or no reachable peer saw a later state. No data is lost, but reads may be stale; `exemptions` defines
//! which.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::check::{Violation, collected, exemptions, lost, mono, overlap, session};
use super::cluster::{Cluster, NodeWrappers, Setup, TokenDecoder};
use super::faults::{self, Profile, Schedule, SimFault, SimFaultKind};
use super::finish::{finish_settled, finish_without};
use super::history::{Event, Line, Recorder};
use super::layouts::{ChurnFocus, ChurnStats, MACHINES, churn};
use super::net::CrashKind;
use super::rare;
use super::rollbacks::RollbackLog;
use super::tally::SimStats;
use super::time::{CannotSimulate, SimClock, SimTime, run as simulate};
use super::workload::{self, Plan, Runner};
use crate::platform::env::{Entropy, Tasks};
use crate::platform::storage::Durability;
use crate::protocol::ring::buckets;
use crate::protocol::ring::{BucketSettings, Mode};
use crate::protocol::types::{Bucket, Digest, whole_micros};

/// Number of concurrent clients.
const CLIENTS: u32 = 8;
/// Each operation's deadline.
const DEADLINE: Duration = Duration::from_secs(1);

/// GC grace period in runs with tombstone GC. It exceeds the time for which a request is retried.
const LINGER: Duration = Duration::from_secs(3);

/// Type of simulation run, which selects its faults and final checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunScenario {
    /// All machines stay members.
    Members,
    /// One data directory, a minority of each key's replicas, is wiped.
    Wiped,
    /// A second process starts on a copy of a member's directory and also receives client requests.
    Copied,
    /// Nodes join, leave, fail and are replaced; weights change; layout changes are aborted.
    Layouts,
    /// Too many owners are down for a strict quorum, so fallbacks are used. Only durability is checked.
    Sloppy,
    /// Clients use session floor tokens with R = W = 1, through random nodes.
    Sessions,
    /// Combines layout changes, wipes, restored backups, crashes, partitions, hints and tombstone GC.
    Everything,
}

impl RunScenario {
    /// Returns whether cluster membership changes during the run.
    const fn has_layout_churn(self) -> bool {
        matches!(self, Self::Layouts | Self::Everything)
    }
}

/// Parameters of one run, printed if it fails.
#[derive(Clone, Debug)]
pub struct Options {
    /// Seed of all randomness.
    pub seed: u64,
    /// Scenario to run.
    pub variety: RunScenario,
    /// Initial number of machines.
    pub nodes: usize,
    /// Duration of the safety phase.
    pub length: Duration,
    /// Durability of acknowledged writes.
    pub durability: Durability,
    /// Faults that may be injected.
    pub profile: Profile,
    /// GC grace period, or `None` to keep tombstones for the whole run.
    pub linger: Option<Duration>,
    /// Mean time between two steps of a client.
    pub think: Duration,
    /// Probability that a coordinator's local commit is delayed after the write gets its dot.
    pub lag: f64,
    /// Probabilities of the other forced rare paths.
    pub rare: rare::Chances,
    /// Decorators and injected bug for every node.
    pub wraps: NodeWrappers,
}

impl Options {
    /// Derives the cluster size (three or five), durability, pacing and rare paths from `seed`.
    #[must_use]
    pub fn of(seed: u64, length: Duration) -> Self {
        let entropy = Entropy::seeded(seed ^ 0x0070_7469_6f6e_7300);
        let nodes = if entropy.chance(0.4) { 5 } else { 3 };
        let durability = if entropy.chance(0.25) { Durability::Os } else { Durability::Flush };
        let mut profile = Profile::quorum(nodes, 3, length);
        profile.kinds.remove(&SimFaultKind::Wipe);
        profile.kinds.remove(&SimFaultKind::Copy);
        profile.every = Duration::from_millis(150 + entropy.below(600));
        let think = Duration::from_millis(100 + entropy.below(500));
        let lag = if entropy.chance(0.3) { 0.5 } else { 0.05 };
        let mut rare = rare::choose(&entropy);
        let wraps = NodeWrappers::default();
        let variety = RunScenario::Members;
        if seed % 4 == 3 {
            rare.insert(crate::platform::env::rare_paths::NO_SHORT_READ_PATH, 1.0);
        }
        // Use a separate generator so that this choice does not shift the others.
        let collects = Entropy::seeded(seed ^ 0x0063_6f6c_6c65_6374).chance(0.5);
        let linger = collects.then_some(LINGER);
        Self { seed, variety, nodes, length, durability, profile, linger, think, lag, rare, wraps }
    }

    /// Derives the options for the given scenario from `seed`.
    #[must_use]
    pub fn with(variety: RunScenario, seed: u64, length: Duration) -> Self {
        let mut options = Self { variety, ..Self::of(seed, length) };
        match variety {
            RunScenario::Members => return options,
            RunScenario::Wiped => {
                // Recovery from a power cut, or from a commit that failed after the write was replicated, needs *every*
                // other owner. A wiped owner cannot contribute, so exclude both.
                options.durability = Durability::Flush;
                for kind in [SimFaultKind::DiskError, SimFaultKind::DiskFull] {
                    options.profile.kinds.remove(&kind);
                }
                options.force_fault_kind(SimFaultKind::Wipe);
            }
            RunScenario::Copied => options.force_fault_kind(SimFaultKind::Copy),
            RunScenario::Sloppy => {
                // Data may exist on a single disk (a fallback's hint, for example), so it must be flushed.
                options.durability = Durability::Flush;
                options.nodes = 5;
                let every = options.profile.every;
                options.profile = Profile { every, max_down: 3, ..Profile::quorum(5, 3, length) };
                for kind in [SimFaultKind::Wipe, SimFaultKind::Copy, SimFaultKind::RollBack, SimFaultKind::DiskDamage] {
                    options.profile.kinds.remove(&kind);
                }
                options.force_fault_kind(SimFaultKind::Crash);
            }
            RunScenario::Sessions => {
                // A write acknowledged by a single replica must survive there.
                options.durability = Durability::Flush;
                options.profile.kinds.retain(|kind| !loses_flushed_data(*kind));
            }
            RunScenario::Layouts | RunScenario::Everything => {
                // Layout churn already destroys one replica at a time, so other data-losing faults would exceed the
                // guarantees. Some machines are added later; faults aimed at a missing machine are skipped.
                let entropy = Entropy::seeded(seed ^ 0x6d61_6368_696e_6573);
                options.nodes = 5 + usize::try_from(entropy.below(MACHINES as u64 - 4)).unwrap_or(0);
                let every = options.profile.every;
                let machines = MACHINES.min(options.nodes + 2);
                options.profile = Profile { every, ..Profile::quorum(machines, 3, length) };
                for kind in [SimFaultKind::Wipe, SimFaultKind::RollBack, SimFaultKind::DiskDamage] {
                    options.profile.kinds.remove(&kind);
                }
                if variety == RunScenario::Everything {
                    options.durability = Durability::Flush;
                    options.linger = Some(LINGER);
                    options.profile.kinds.remove(&SimFaultKind::Copy);
                    for kind in [SimFaultKind::Crash, SimFaultKind::Partition, SimFaultKind::Reorder] {
                        options.force_fault_kind(kind);
                    }
                }
            }
        }
        options
    }

    fn force_fault_kind(&mut self, kind: SimFaultKind) {
        self.profile.kinds.insert(kind);
        self.profile.always.insert(kind);
    }
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, variety, nodes, length, durability, linger, think, lag, rare, .. } = self;
        write!(f, "seed {seed} ({variety:?}): {nodes} nodes, {length:?}, durability {durability:?}, ")?;
        write!(
            f,
            "think time {think:?}, GC grace period {linger:?}, commit lag probability {lag}, forced rare paths: \
             {:?}",
            rare.keys()
        )
    }
}

/// Result of a simulation run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Parameters of the run.
    pub options: Options,
    /// The faults that the seed chose.
    pub faults: Schedule,
    /// Violations found. Empty if the run passed.
    pub violations: Vec<Violation>,
    /// All client requests and responses.
    pub history: Vec<Line>,
    /// Hash of all network traffic.
    pub trace: Digest,
    /// Event counts.
    pub tally: SimStats,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n{}\n{}", self.options, self.faults.options, self.tally)?;
        for violation in self.violations.iter().take(20) {
            writeln!(f, "  {violation}")?;
        }
        if self.violations.len() > 20 {
            writeln!(f, "  and {} more", self.violations.len() - 20)?;
        }
        let seconds = self.options.length.as_secs();
        write!(
            f,
            "replay: QUORATE_SEED={} QUORATE_VARIETY={:?} QUORATE_SECONDS={seconds} scripts/test sim replay \
             --nocapture",
            self.options.seed, self.options.variety
        )
    }
}

/// Runs one simulation.
///
/// # Errors
/// If the build lacks `--cfg tokio_unstable`.
pub fn run(options: &Options) -> Result<Report, CannotSimulate> {
    simulate(options.seed, |time| drive(time, options.clone(), 0))
}

/// Like [`run`], but a quarter of the clients send their requests in batches.
///
/// # Errors
/// If the build lacks `--cfg tokio_unstable`.
#[cfg(feature = "unstable")]
pub fn run_with_batches(options: &Options) -> Result<Report, CannotSimulate> {
    simulate(options.seed, |time| drive(time, options.clone(), CLIENTS / 4))
}

/// Returns whether this fault can destroy data that a replica has flushed.
#[must_use]
pub fn loses_flushed_data(kind: SimFaultKind) -> bool {
    matches!(kind, SimFaultKind::DiskDamage | SimFaultKind::RollBack | SimFaultKind::Wipe)
}

/// Restricts power cuts, corruption and rollbacks to node 0, for clusters that do not flush. Writes at W >= 2 survive
/// data loss on one node.
pub fn confine_data_loss_to_first_node(schedule: &mut Schedule) {
    for event in &mut schedule.events {
        if let faults::SimFault::Crash { node, death } = &mut event.fault
            && *node != 0
        {
            *death = CrashKind::Killed;
        }
    }
    schedule.events.retain(|event| {
        !matches!(
            event.fault,
            faults::SimFault::DiskDamage { node, .. } | faults::SimFault::RollBack { node } if node != 0
        )
    });
}

/// Turns every power cut into a kill, for runs in which layout churn injects power cuts one at a time.
fn replace_power_cuts_with_kills(schedule: &mut Schedule) {
    for event in &mut schedule.events {
        if let SimFault::Crash { death, .. } = &mut event.fault {
            *death = CrashKind::Killed;
        }
    }
}

/// Applies one scheduled fault, recording backups and rollbacks.
async fn apply(cluster: &Cluster, backs: &RollbackLog, fault: &SimFault) {
    if fault.machine().is_some_and(|machine| machine >= cluster.len()) {
        return;
    }
    match fault {
        SimFault::KeepCopy { node } => backs.copied(*node),
        SimFault::RollBack { node } => backs.record_rollback(*node),
        _ => {}
    }
    cluster.apply(fault).await;
}

/// Returns the machines that started from a copied directory, which must not end up as members.
fn cloned_machines(cluster: &Cluster) -> BTreeSet<usize> {
    (cluster.setup().nodes..cluster.len()).collect()
}

async fn drive(time: SimTime, options: Options, batching_clients: u32) -> Report {
    let seed = options.seed;
    let mut schedule = Schedule::generate(seed, &options.profile);
    let unflushed_acks = options.durability == Durability::Os;
    let layouts = options.variety.has_layout_churn();
    if unflushed_acks {
        if layouts {
            replace_power_cuts_with_kills(&mut schedule)
        } else {
            confine_data_loss_to_first_node(&mut schedule)
        }
    }
    let setup = Setup {
        durability: options.durability,
        linger: options.linger,
        lag: options.lag,
        rare: options.rare.clone(),
        wraps: options.wraps.clone(),
        ..Setup::new(seed, options.nodes)
    };
    let n = setup.n;
    let cluster = Cluster::bootstrapped(time, setup).await;
    let mut runner = runner(&cluster);
    runner.sloppy = options.variety == RunScenario::Sloppy;
    runner.sessions = options.variety == RunScenario::Sessions;
    if layouts {
        let latest = Bucket::new("latest").expect("the bucket name is valid");
        create_lww_bucket(&cluster, &latest).await;
        runner.latest = Some(latest);
        runner.words = true;
    }
    let started_at = time.now();
    let tasks = Tasks::default();
    let mut all_done = spawn_clients(&options, batching_clients, &schedule, &runner, &tasks);
    let backs = RollbackLog::new(&cluster, &tasks);
    let (moved, mut moves) = tokio::sync::mpsc::channel::<ChurnStats>(1);
    if layouts {
        let cluster = cluster.clone();
        let backs = backs.clone();
        let length = options.length;
        let after = if options.variety == RunScenario::Everything { ChurnFocus::Copies } else { ChurnFocus::Layouts };
        let buckets: Vec<Bucket> = runner.latest.iter().cloned().chain([runner.bucket.clone()]).collect();
        tasks.spawn(async move {
            // The receiver is gone if the run ended early.
            let _ = moved.send(churn(&cluster, (seed, after), length, &buckets, &backs).await).await;
        });
    }
    for event in &schedule.events {
        time.until(started_at + whole_micros(event.at)).await;
        apply(&cluster, &backs, &event.fault).await;
    }
    // Ends when every client has dropped its sender.
    let _ = all_done.recv().await;
    let churned = if layouts { moves.recv().await.unwrap_or_default() } else { ChurnStats::default() };
    let entropy = Entropy::seeded(seed);
    let comes_back = options.variety == RunScenario::Wiped;
    let mut violations = if layouts || comes_back {
        finish_settled(&cluster, &runner, &entropy).await
    } else {
        finish_without(&cluster, &runner, &entropy, &cloned_machines(&cluster)).await
    };
    let history = runner.recorder.lines();
    let mut checked = Cow::Borrowed(&history);
    if let Some(linger) = options.linger {
        // Sloppy reads have no freshness guarantee.
        if !runner.sloppy {
            violations.extend(collected::check(&history, n));
        }
        // A wrong clock can shorten the grace period. That is safe, because every owner confirms a tombstone before GC.
        let has_clock_faults =
            [SimFaultKind::ClockJump, SimFaultKind::ClockDrift].iter().any(|kind| options.profile.kinds.contains(kind));
        let linger = if has_clock_faults { Duration::ZERO } else { linger };
        checked =
            Cow::Owned(collected::restore_collected_dots(&history, linger, runner.latest.as_ref().map(Bucket::as_str)));
    }
    if runner.sloppy {
        violations.extend(lost::check(&filter_by_bucket(&checked, &runner.bucket)));
    } else {
        violations.extend(check_history(&filter_by_bucket(&checked, &runner.bucket), n, false, runner.sessions));
    }
    if let Some(latest) = &runner.latest {
        violations.extend(check_history(&filter_by_bucket(&checked, latest), n, true, runner.sessions));
    }
    let violations = exemptions::unexplained(&checked, n, violations, &backs.rollbacks(&runner));
    let counted = count_operations(cluster.tally(), &history);
    let ChurnStats { layouts, replicas, damaged, unflushed, rolled_back, restored, wiped } = churned;
    let wipes = counted.wipes + wiped;
    let tally = SimStats { layouts, replicas, damaged, unflushed, rolled_back, restored, wipes, ..counted };
    let trace = cluster.net().trace();
    tasks.cancel();
    cluster.end();
    Report { options, faults: schedule, violations, history, trace, tally }
}

/// Runs the history checkers on one bucket's operations.
fn check_history(lines: &[Line], n: u8, lww: bool, floors: bool) -> Vec<Violation> {
    let mut violations = lost::check(lines);
    // Under LWW a write may lose to a newer concurrent one. `overlap` verifies that from the final reads.
    violations.retain(|violation| !(lww && violation.rule == "lost"));
    violations.extend(overlap::check(lines, overlap::Rules { n, lww }));
    violations.extend(mono::check(lines, n));
    violations.extend(session::check(lines, session::Rules { n, floors }));
    violations
}

/// Returns the operations on one bucket.
fn filter_by_bucket(lines: &[Line], bucket: &Bucket) -> Vec<Line> {
    let is_invocation = |line: &Line| matches!(&line.event, Event::Invoke(invoke) if invoke.bucket == bucket.as_str());
    let ops: BTreeSet<u64> = lines.iter().filter(|line| is_invocation(line)).map(|line| line.op).collect();
    lines.iter().filter(|line| ops.contains(&line.op)).cloned().collect()
}

/// Creates a last-write-wins bucket and waits until every node uses it.
async fn create_lww_bucket(cluster: &Cluster, bucket: &Bucket) {
    let Some(node) = cluster.node(0) else { return };
    let next = node.layouts().newest().and_then(|newest| {
        let BucketSettings { n, role, .. } = newest.spec().default_bucket.clone();
        let wanted =
            BucketSettings { n, n_in_region: Vec::new(), mode: Mode::Lww, role, ..newest.settings(bucket).clone() };
        buckets::set(&newest, bucket, &wanted).ok()?
    });
    let Some(next) = next else { return };
    let version = next.version();
    let proposed = node.layouts().propose(next, Duration::from_secs(30)).await;
    assert!(proposed.is_ok(), "failed to create the LWW bucket: {proposed:?}");
    let snapshot = |machine| {
        let snapshot = cluster.node(machine).and_then(|node| node.layouts().snapshot());
        snapshot.is_some_and(|snapshot| snapshot.live() == [version])
    };
    let made = cluster.until(Duration::from_secs(60), || (0..cluster.len()).all(snapshot)).await;
    assert!(made, "the layout with the LWW bucket never took effect: {:?}", cluster.health_problems());
}

/// Spawns the clients. The returned channel closes when all have finished.
fn spawn_clients(
    options: &Options,
    batching_clients: u32,
    schedule: &Schedule,
    runner: &Runner,
    tasks: &Tasks,
) -> tokio::sync::mpsc::Receiver<()> {
    let copied = options.variety == RunScenario::Copied;
    let layouts = options.variety.has_layout_churn();
    let forgetful = schedule.options.kinds.iter().any(|kind| loses_flushed_data(*kind)) || copied || layouts;
    let may_lose_writes = options.durability == Durability::Os || forgetful;
    let steps = options.length.as_micros() / options.think.as_micros().max(1);
    let plan = Plan::generate(
        options.seed,
        &workload::Options {
            clients: CLIENTS,
            // Add one for the node on a copied directory. The profile already includes nodes that join later.
            nodes: u32::try_from(options.profile.nodes).unwrap_or(u32::MAX) + u32::from(copied),
            steps: u32::try_from(steps).unwrap_or(u32::MAX),
            n: Setup::new(options.seed, options.nodes).n,
            strict: true,
            one: options.variety == RunScenario::Sessions,
            least_w: if may_lose_writes { 2 } else { 1 },
            // At R = 1, an undetected copy or rollback would serve its stale data unchecked.
            least_r: if copied || layouts { 2 } else { 1 },
            latest: layouts,
            think: options.think,
        },
    );
    let (done, all_done) = tokio::sync::mpsc::channel::<()>(1);
    for (client, steps) in (0..).zip(plan.clients) {
        let runner = runner.clone();
        let done = done.clone();
        tasks.spawn(async move {
            if client < batching_clients {
                runner.batching_client(client, &steps).await
            } else {
                runner.client(client, &steps).await
            }
            drop(done);
        });
    }
    all_done
}

fn count_operations(mut tally: SimStats, history: &[Line]) -> SimStats {
    for line in history {
        match line.event {
            Event::Invoke(_) => tally.operations += 1,
            Event::Ok(_) => tally.answered += 1,
            Event::Info { .. } => tally.unknown += 1,
            Event::Fail { .. } => {}
        }
    }
    tally
}

/// Creates a workload runner for `cluster` with an empty history.
#[must_use]
pub fn runner(cluster: &Cluster) -> Runner {
    Runner {
        nodes: cluster.nodes(),
        decode: Arc::new(TokenDecoder::default()),
        clock: SimClock::new(cluster.time()),
        recorder: Arc::new(Recorder::default()),
        bucket: Bucket::new("simulated").expect("the bucket name is valid"),
        latest: None,
        words: false,
        sloppy: false,
        sessions: false,
        timeout: DEADLINE,
    }
}
