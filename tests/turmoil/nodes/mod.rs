//! Complete nodes on turmoil hosts, driven by HTTP clients on separate hosts.
//!
//! Only storage, clocks, randomness and sockets are simulated. Histories, fault schedules and checkers come from
//! `quorate::sim`.

use std::time::Duration;

use quorate::platform::storage::Durability;
use quorate::sim::faults::SimFaultKind;

use crate::children::{self, Job, Outcome};
use crate::harness::Test;
use crate::options;
use injected_bugs::InjectedBug;
use plan::Options;
use run::run;

mod cluster;
mod coverage;
mod http;
mod injected_bugs;
mod nemesis;
mod plan;
mod run;
mod verdict;

const JOB: &str = "nodes";
const SWEEP_TEST: &str = "nodes::no_seed_violates_an_invariant";
/// Number of seeds with `QUORATE_FULL=1`.
const FULL_SEEDS: u64 = 8;
/// Maximum number of seeds tried to detect an injected bug.
const MAX_BUG_SEEDS: u64 = 60;

pub(crate) const JOBS: &[Job] = &[
    Job(JOB, |seed, traced| run(&Options::of(seed), traced)),
    Job("acknowledges early", |seed, _| run_with_bug(seed, Some(InjectedBug::AcknowledgesEarly))),
    Job("takes stale replies", |seed, _| run_with_bug(seed, Some(InjectedBug::TakesStaleReplies))),
    Job("one acknowledgement too few", |seed, _| run_with_bug(seed, Some(InjectedBug::OneAckTooFew))),
    Job("no injected bug", |seed, _| run_with_bug(seed, None)),
];

pub(crate) const TESTS: &[Test] = &[
    Test("nodes::same_seed_gives_same_trace", || children::assert_deterministic(JOB, 2)),
    Test(SWEEP_TEST, no_seed_violates_an_invariant),
    Test("nodes::ack_before_commit_is_detected", || {
        assert_bug_detected("acknowledges early", &["stale", "lost", "dropped"]);
    }),
    Test("nodes::stale_reply_matched_to_newer_request_is_detected", || {
        assert_bug_detected("takes stale replies", &["stale", "lost", "dropped", "from-nowhere", "dot-reused"]);
    }),
    Test("nodes::missing_ack_is_detected", || {
        assert_bug_detected("one acknowledgement too few", &["stale", "lost", "dropped"]);
    }),
];

fn no_seed_violates_an_invariant() {
    let seeds = options::seeds(if crate::is_full() { FULL_SEEDS } else { 2 });
    let totals = children::assert_seeds_pass(JOB, SWEEP_TEST, &seeds);
    let expected = if seeds.len() as u64 >= FULL_SEEDS { coverage::SOMETIMES } else { coverage::EVERY_RUN };
    let missing: Vec<&str> =
        expected.iter().copied().filter(|event| totals.get(*event).is_none_or(|count| *count == 0)).collect();
    assert_eq!(missing, [""; 0], "no seed produced these events");
}

/// Runs a short, busy three-node simulation with an optional injected bug.
fn run_with_bug(seed: u64, bug: Option<InjectedBug>) -> Outcome {
    let mut options = Options::of(seed);
    options.bug = bug;
    options.nodes = 3;
    options.profile.nodes = 3;
    options.profile.kinds =
        [SimFaultKind::Crash, SimFaultKind::Partition, SimFaultKind::Loss, SimFaultKind::DiskSlow, SimFaultKind::Pause]
            .into();
    options.length = Duration::from_secs(8);
    options.profile.length = options.length;
    options.think = Duration::from_millis(60);
    options.durability = Durability::Flush;
    run(&options, false)
}

/// Asserts that some seed violates one of `rules` with the bug, and passes without it.
fn assert_bug_detected(job: &str, rules: &[&str]) {
    for seed in 1..=MAX_BUG_SEEDS {
        let outcome = children::run_seeds(job, &[seed], false).remove(0);
        let caught = outcome
            .broken
            .iter()
            .find(|line| line.trim().split_once(": ").is_some_and(|(rule, _)| rules.contains(&rule)));
        if let Some(violation) = caught {
            eprintln!("{job}: caught by seed {seed}: {}", violation.trim());
            assert_eq!(children::run_seeds("no injected bug", &[seed], false).remove(0).broken, [""; 0]);
            return;
        }
    }
    panic!("{job}: the injected bug was not detected in {MAX_BUG_SEEDS} seeds");
}
