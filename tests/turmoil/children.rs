//! Runs each seed in a child process, by re-executing this binary with a job name and a seed.
//!
//! Runs are deterministic only if they share no hash keys, thread locals or state left by a panic. A child prints its
//! [`Outcome`] as one JSON line. If it exits without doing so, the run fails with the child's stderr.

use std::collections::BTreeMap;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::{Deserialize, Serialize};

const CHILD: &str = "--child";
const TRACED: &str = "--traced";
const OUTCOME_PREFIX: &str = "outcome: ";

/// A named simulation. Its function takes the seed and whether to record a trace.
#[derive(Clone, Copy)]
pub(crate) struct Job(pub(crate) &'static str, pub(crate) fn(u64, bool) -> Outcome);

/// Result of one run.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// Event counts by name.
    pub(crate) counts: BTreeMap<String, u64>,
    /// Invariant violations. Empty if the run passed.
    pub(crate) broken: Vec<String>,
    /// The event trace, if requested.
    pub(crate) trace: String,
}

/// Runs the job named in `args`. Returns `None` if this process is not a child.
pub(crate) fn run_if_child(args: &[String], jobs: &[Job]) -> Option<ExitCode> {
    let [child, name, seed, rest @ ..] = args else { return None };
    if child != CHILD {
        return None;
    }
    let Job(_, run) = jobs.iter().find(|Job(job, _)| job == name).expect("the job name is registered in JOBS");
    let outcome = run(seed.parse().unwrap(), rest.first().is_some_and(|flag| flag == TRACED));
    println!("{OUTCOME_PREFIX}{}", serde_json::to_string(&outcome).unwrap());
    Some(ExitCode::SUCCESS)
}

fn spawn_child(job: &str, seed: u64, traced: bool) -> Outcome {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([CHILD, job, &seed.to_string()]).stdin(Stdio::null());
    if traced {
        command.arg(TRACED);
    }
    let ended = command.output().unwrap();
    let stdout = String::from_utf8_lossy(&ended.stdout);
    let outcome = stdout.lines().find_map(|line| line.strip_prefix(OUTCOME_PREFIX)).map(serde_json::from_str);
    match outcome {
        Some(outcome) if ended.status.success() => outcome.unwrap(),
        _ => {
            let reason = String::from_utf8_lossy(&ended.stderr);
            let broken = vec![format!("the process of seed {seed} ended with {}:\n{}", ended.status, reason.trim())];
            Outcome { broken, ..Outcome::default() }
        }
    }
}

/// Runs a job with each seed in parallel, and returns the outcomes in seed order.
pub(crate) fn run_seeds(job: &str, seeds: &[u64], traced: bool) -> Vec<Outcome> {
    let next = AtomicUsize::new(0);
    let outcomes = Mutex::new(BTreeMap::new());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..cores.min(seeds.len()) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(seed) = seeds.get(at) else { return };
                    let outcome = spawn_child(job, *seed, traced);
                    outcomes.lock().unwrap().insert(at, outcome);
                }
            });
        }
    });
    outcomes.into_inner().unwrap().into_values().collect()
}

/// Asserts that every seed passes, and returns the summed event counts. Prints a replay command for each failure.
pub(crate) fn assert_seeds_pass(job: &str, test: &str, seeds: &[u64]) -> BTreeMap<String, u64> {
    let mut total = BTreeMap::<String, u64>::new();
    let mut failed = Vec::new();
    for (seed, outcome) in seeds.iter().zip(run_seeds(job, seeds, false)) {
        if !outcome.broken.is_empty() {
            eprintln!("{}\n{}", outcome.broken.join("\n"), replay(test, *seed));
            failed.push(*seed);
        }
        for (what, count) in outcome.counts {
            *total.entry(what).or_default() += count;
        }
    }
    eprintln!("{job}, {} seeds from {}: {total:?}", seeds.len(), seeds.first().copied().unwrap_or_default());
    assert!(failed.is_empty(), "{} of {} seeds violated an invariant: {failed:?}", failed.len(), seeds.len());
    total
}

/// Runs a seed in two processes and asserts that the traces are identical.
pub(crate) fn assert_deterministic(job: &str, seed: u64) {
    let runs = run_seeds(job, &[seed, seed], true);
    let [first, second] = &runs[..] else { panic!("two runs") };
    assert_eq!(first.broken, [""; 0], "seed {seed}");
    assert!(
        first.trace.lines().count() > 1_000,
        "the trace has only {} lines, too few to show determinism",
        first.trace.lines().count()
    );
    let differ = first.trace.lines().zip(second.trace.lines()).position(|(one, other)| one != other);
    if let Some(line) = differ {
        let show = |trace: &str| trace.lines().skip(line.saturating_sub(2)).take(4).collect::<Vec<_>>().join("\n");
        panic!("seed {seed}, line {line}:\n{}\n-- and in the other run\n{}", show(&first.trace), show(&second.trace));
    }
    assert!(first == second, "seed {seed}: the two runs differ in trace length or event counts");
}

/// Returns the command that reruns this seed.
pub(crate) fn replay(test: &str, seed: u64) -> String {
    format!("replay: QUORATE_SEED={seed} QUORATE_SEEDS=1 scripts/test turmoil {test}")
}
