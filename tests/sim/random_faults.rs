//! Random fault injection: runs are deterministic per seed, and none violates an invariant.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use quorate::platform::env::rare_paths::NO_SHORT_READ_PATH;
use quorate::sim::drive::{Options, Report, RunScenario, run, run_with_batches};
use quorate::sim::history::{self, Event, Line};
use quorate::sim::tally::SimStats;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::options::{first_seed, number};
use crate::sweep::quick_or_full;

fn length() -> Duration {
    Duration::from_secs(number("QUORATE_SECONDS").unwrap_or(60))
}

fn run_default(seed: u64, length: Duration) -> Report {
    run_variety(RunScenario::Members, seed, length)
}

fn run_variety(variety: RunScenario, seed: u64, length: Duration) -> Report {
    run_with_batches(&Options::with(variety, seed, length)).unwrap()
}

/// Number of seeds in a full run, and the minimum at which rare-event coverage is checked.
const FULL_SEEDS: u64 = 40;

/// Number of seeds with layout changes in a full run. From this many on, the rare churn events must occur too.
const FULL_LAYOUT_SEEDS: u64 = 200;

/// Maximum factor by which a sweep is extended to cover missing events.
const MAX_EXTENSION: u64 = 4;

/// Runs `count` seeds and asserts that none violates an invariant.
///
/// `never` lists the expected events that have not occurred; only full-size sweeps check it. Rare events can be absent
/// by chance, so the sweep is extended before it fails for that reason.
fn run_sweep(variety: RunScenario, count: u64, never: impl Fn(&SimStats) -> Vec<&'static str>) {
    let first = first_seed();
    eprintln!("{variety:?}: {count} seeds from {first}, {:?} each", length());
    let mut total = SimStats::default();
    let mut failed = Vec::new();
    let missing = |total: &SimStats| if seed_count() < FULL_SEEDS { Vec::new() } else { never(total) };
    let mut batched = 0;
    let mut run = 0;
    while run < count || (run < count * MAX_EXTENSION && !missing(&total).is_empty()) {
        let seed = first.wrapping_add(run);
        let report = run_variety(variety, seed, length());
        total.add(&report.tally);
        batched += successes_in_batches(&report);
        if !report.violations.is_empty() {
            eprintln!("{report}");
            failed.push(seed);
        }
        run += 1;
    }
    eprintln!("{variety:?}: {run} seeds: {total}; {batched} successes in batches");
    assert!(failed.is_empty(), "{variety:?}: {} of {run} seeds violated an invariant: {failed:?}", failed.len());
    assert!(batched > 0, "no operation of a batch succeeded");
    assert_eq!(total.clashes, 0, "one dot with two values");
    assert_eq!(missing(&total), [""; 0], "expected events that occurred in none of {run} seeds");
}

fn successes_in_batches(report: &Report) -> usize {
    let is_batched =
        |line: &&Line| matches!(&line.event, Event::Invoke(invoke) if invoke.client >= 1000 && !invoke.last);
    let batched: BTreeSet<_> = report.history.iter().filter(is_batched).map(|line| line.op).collect();
    report.history.iter().filter(|line| matches!(line.event, Event::Ok(_)) && batched.contains(&line.op)).count()
}

fn seed_count() -> u64 {
    number("QUORATE_SEEDS").unwrap_or_else(|| quick_or_full(1, FULL_SEEDS))
}

#[test]
fn the_same_seed_is_the_same_run_byte_for_byte() {
    for seed in [11, 12] {
        let length = Duration::from_secs(20);
        let (first, second) = (run_default(seed, length), run_default(seed, length));
        assert_eq!(history::write(&first.history), history::write(&second.history), "seed {seed}");
        assert_eq!(first.trace, second.trace, "seed {seed}: the network");
        assert_eq!(first.tally, second.tally, "seed {seed}");
    }
    let other = run_default(13, Duration::from_secs(20));
    assert_ne!(other.trace, run_default(11, Duration::from_secs(20)).trace);
}

#[test]
fn the_short_read_path_changes_no_response_and_no_message() {
    let varieties = [RunScenario::Members, RunScenario::Layouts, RunScenario::Sloppy, RunScenario::Everything];
    let mut sloppy_runs = 0;
    for (seed, variety) in (1..=quick_or_full(4, 40)).zip(varieties.into_iter().cycle()) {
        let [short, long] = [false, true].map(|is_long| {
            let mut options = Options::with(variety, seed, Duration::from_secs(20));
            // Neither a missing path nor a certain one draws a random number.
            options.rare.remove(NO_SHORT_READ_PATH);
            options.rare.extend(is_long.then_some((NO_SHORT_READ_PATH, 1.0)));
            run(&options).unwrap()
        });
        // A sloppy read can take the short path only while no fallback answers, which some seeds never bring about.
        let could_be_short = long.tally.forced.contains_key(NO_SHORT_READ_PATH);
        assert!(could_be_short || variety == RunScenario::Sloppy, "seed {seed}: no read could take the short path");
        sloppy_runs += u32::from(could_be_short && variety == RunScenario::Sloppy);
        assert!(short.history == long.history, "seed {seed}: the responses differ");
        assert_eq!(short.trace, long.trace, "seed {seed}: the network");
    }
    assert!(sloppy_runs > 0, "no sloppy read could take the short path");
}

#[test]
fn no_seed_violates_invariants() {
    run_sweep(RunScenario::Members, seed_count(), |total| {
        let late = (seed_count() >= 400 && total.too_old == 0).then_some("states too old");
        total.missing_events().into_iter().chain(late).collect()
    });
}

/// A wiped node's "not found" never counts toward a quorum, so acknowledged writes stay readable.
#[test]
fn no_seed_with_a_wiped_directory_violates_invariants() {
    run_sweep(RunScenario::Wiped, seed_count().div_ceil(4), |total| {
        (total.wipes == 0).then_some("wiped disks").into_iter().collect()
    });
}

/// A process on a copied directory is never admitted, and requests sent to it do no harm.
#[test]
fn no_seed_with_a_copied_directory_violates_invariants() {
    run_sweep(RunScenario::Copied, seed_count().div_ceil(4), |total| {
        (total.copies == 0).then_some("copies").into_iter().collect()
    });
}

/// Nodes join, leave, die and are replaced in overlapping changes, under all other faults. Quorum writes survive, reads
/// are monotonic, replicas converge and every change completes.
#[test]
fn no_seed_with_layout_changes_violates_invariants() {
    let count = number("QUORATE_SEEDS").map_or(quick_or_full(1, FULL_LAYOUT_SEEDS), |seeds| seeds.div_ceil(2));
    run_sweep(RunScenario::Layouts, count, |total| total.missing_churn_events(count));
}

/// Combines layout changes, wipes, rollbacks, crashes, network faults, hints and tombstone GC. No deleted value
/// reappears, no write is lost, and no tombstone remains after recovery.
#[test]
fn no_seed_with_all_faults_violates_invariants() {
    run_sweep(RunScenario::Everything, seed_count().div_ceil(2), SimStats::missing_combined_events);
}

/// Too many owners crash for a strict quorum, so fallbacks accept writes. Every acknowledged write survives.
#[test]
fn no_seed_with_sloppy_quorums_loses_anything() {
    run_sweep(RunScenario::Sloppy, seed_count().div_ceil(2), SimStats::missing_sloppy_events);
}

/// Clients use R = W = 1 with session tokens through any node. Read-your-writes, monotonic reads and
/// writes-follow-reads all hold.
#[test]
fn no_seed_with_sessions_violates_invariants() {
    run_sweep(RunScenario::Sessions, seed_count().div_ceil(2), SimStats::missing_session_events);
}

/// Reruns seeds that exposed bugs.
#[test]
fn regression_seeds_pass() {
    use RunScenario::{Layouts, Members};
    let found = [
        (Members, 1, "a duplicated frame gave a forwarded write two dots"),
        (Members, 4, "a restarted node reported healthy while peers still considered it unable to coordinate"),
        (Members, 34, "a directory rolled back within one run replied not found; stale reads are allowed, loss is not"),
        (Members, 58, "a rollback went undetected while the only peer that saw the later run was cut off"),
        (Members, 1023, "a node that changed incarnation while stopping listened again after shutdown"),
        (
            Members,
            53_912_188_958_326,
            "a write rejected by a full disk came back before the actor ID changed and was mistaken for a \
             rollback",
        ),
        (
            Layouts,
            233_806_484_636_947,
            "the GC driver forgot a round, so another owner filtered that round's dots forever",
        ),
        (Members, 777_000_111_013, "anti-entropy kept repairing dots filtered by a forgotten GC round"),
        (Members, 6_453_668_554_685, "digest reads from the key index left a corrupt record for the final audit"),
    ];
    for (variety, seed, what) in found {
        let report = run(&Options::with(variety, seed, Duration::from_secs(60))).unwrap();
        assert!(report.violations.is_empty(), "{what}\n{report}\nwith QUORATE_BATCHES=0");
    }
}

/// A log timer that prints simulated time since the first log line.
struct SimulatedTimer(OnceLock<tokio::time::Instant>);

impl FormatTime for SimulatedTimer {
    #[allow(
        clippy::disallowed_methods,
        reason = "the paused clock of a simulation, which counts microseconds as milliseconds"
    )]
    fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
        let now = tokio::time::Instant::now();
        let micros = now.duration_since(*self.0.get_or_init(|| now)).as_millis();
        write!(writer, "{}.{:06}", micros / 1_000_000, micros % 1_000_000)
    }
}

/// Prints the node logs that `QUORATE_LOG` selects, until the result is dropped.
pub(crate) fn log_if_requested() -> Option<tracing::subscriber::DefaultGuard> {
    std::env::var("QUORATE_LOG").ok().map(|filter| {
        let log = tracing_subscriber::fmt().with_env_filter(filter).with_timer(SimulatedTimer(OnceLock::new()));
        tracing::subscriber::set_default(log.with_writer(std::io::stderr).with_ansi(false).finish())
    })
}

/// Replays `QUORATE_SEED`. `QUORATE_HISTORY` names a file for the history, and `QUORATE_LOG` sets a log filter such as
/// `info`. `QUORATE_BATCHES=0` leaves out the batches, as the regression seeds do.
#[test]
fn replay() {
    let Some(seed) = number("QUORATE_SEED") else {
        return crate::skip::skip("set QUORATE_SEED to the seed to replay");
    };
    let _logs = log_if_requested();
    let variety = match std::env::var("QUORATE_VARIETY").as_deref() {
        Ok("Wiped") => RunScenario::Wiped,
        Ok("Copied") => RunScenario::Copied,
        Ok("Layouts") => RunScenario::Layouts,
        Ok("Sloppy") => RunScenario::Sloppy,
        Ok("Sessions") => RunScenario::Sessions,
        Ok("Everything") => RunScenario::Everything,
        _ => RunScenario::Members,
    };
    let drive = if number("QUORATE_BATCHES") == Some(0) { run } else { run_with_batches };
    let report = drive(&Options::with(variety, seed, length())).unwrap();
    eprintln!("{report}");
    if let Ok(path) = std::env::var("QUORATE_HISTORY") {
        report.faults.events.iter().for_each(|event| eprintln!("{:?} {:?}", event.at, event.fault));
        std::fs::write(path, history::write(&report.history)).unwrap();
    }
    assert!(report.violations.is_empty());
}
