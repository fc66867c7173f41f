//! The whole product in one simulation, to find the faults that lie between features.
//!
//! A seed gives a [`plan`]. An [`operator`] creates, changes and purges its buckets while [`clients`], [`queries`]
//! and a [`feed`] consumer use them, and [`faults`] and a [`reshaping`] of the members run. Afterwards the cluster must
//! come to [`rest`], and each bucket's [`history`] must pass the [`check`]. In plans whose faults [`overlap`] with a wrong
//! clock, further operators check the [`settings`]. Other plans run in a [`fleet`], archive a bucket to check [`undo`], or
//! deliver [`late_copies`] of requests.

mod check;
mod clients;
mod coverage;
mod faults;
mod feed;
mod fleet;
mod history;
mod items;
mod late_copies;
mod multi_key;
mod operator;
mod overlap;
mod plan;
mod queries;
mod query_rules;
mod reshaping;
mod rest;
mod run;
mod settings;
mod undo;

use self::check::Rule;
use self::coverage::{Coverage, Event};
use self::history::Timing;
use self::plan::{Kind, Plan};
use self::run::{Failure, simulate};
use crate::random_faults::log_if_requested;
use crate::sweep::{quick_or_full, search_seeds};
use quorate::platform::env::Bug;

/// Asserts that no seed fails. Returns the number of seeds, and what they have exercised.
fn sweep(plan_of: fn(u64) -> Plan, default_count: u64) -> (u64, Coverage) {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("QUORATE_SEED").unwrap_or(1);
    let count = number("QUORATE_SEEDS").unwrap_or(default_count);
    let coverage = Coverage::default();
    let mut failed = Vec::new();
    for seed in first..first + count {
        let _logs = log_if_requested();
        let plan = plan_of(seed);
        if let Err(failure) = simulate(seed, &plan, None, &coverage) {
            eprintln!("{plan}");
            eprintln!("{failure}\nreplay: QUORATE_SEED={seed} QUORATE_SEEDS=1 scripts/test sim product::no_seed\n");
            failed.push(seed);
        }
    }
    eprintln!("{coverage}");
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
    (count, coverage)
}

#[test]
fn no_seed_disagrees_with_what_was_acknowledged() {
    let (count, coverage) = sweep(Plan::of, quick_or_full(4, 500));
    assert_eq!(coverage.missing(count), [], "the runs never exercised these");
}

#[test]
fn no_seed_has_a_wrong_query_among_lagging_replicas() {
    let (count, coverage) = sweep(Plan::for_queries, quick_or_full(4, 200));
    assert_eq!(coverage.missing_for_queries(count), [], "the runs never exercised these");
    let answers_enough = 2 * coverage.total(Event::QueryAnswered) > coverage.total(Event::QueryFailed);
    assert!(count < 4 || answers_enough, "two thirds of the queries during the faults failed");
}

#[test]
fn no_seed_loses_a_write_or_a_setting_when_faults_overlap() {
    let (count, coverage) = sweep(Plan::with_overlaps, quick_or_full(4, 500));
    assert_eq!(coverage.missing_for_overlaps(count), [], "the runs never exercised these");
}

#[test]
fn no_seed_loses_a_write_in_a_fleet() {
    let (count, coverage) = sweep(Plan::in_fleet, quick_or_full(4, 300));
    assert_eq!(coverage.missing_for_fleets(count), [], "the runs never exercised these");
}

#[test]
fn no_seed_moves_an_ordered_value_back() {
    let (count, coverage) = sweep(|seed| Plan::with_steps(seed, true), quick_or_full(4, 300));
    let mut missing = vec![
        (4, Event::Outranked),
        (4, Event::Superseded),
        (4, Event::TombstoneCollected),
        (50, Event::HintOnFallback),
    ];
    missing.retain(|(seeds, event)| count >= *seeds && coverage.total(*event) == 0);
    assert_eq!(missing, [], "the runs never exercised these");
}

#[test]
fn without_order_by_a_lower_step_replaces_a_higher_one() {
    let Err(Failure::Violations(found)) = simulate(4, &Plan::with_steps(4, false), None, &Coverage::default()) else {
        panic!("the check has found nothing");
    };
    assert!(found.iter().any(|violation| violation.rule == Rule::SurvivedHigherStep));
}

#[test]
fn no_seed_undoes_a_change_outside_the_period() {
    let (_, coverage) = sweep(Plan::with_archive, quick_or_full(4, 100));
    for only_deleted in [false, true] {
        assert!(coverage.total(Event::Undone { only_deleted }) > 0, "no undo would have written a key");
    }
}

#[test]
fn no_seed_applies_a_late_copy() {
    let (count, coverage) = sweep(Plan::with_late_copies, quick_or_full(24, 200));
    let missing = Kind::ALL.into_iter().filter(|kind| count >= 24 && coverage.total(Event::LateCopy(*kind)) == 0);
    assert_eq!(missing.collect::<Vec<_>>(), [], "no copy arrived after such a key had been busy");
}

#[test]
fn without_the_memory_of_requests_a_late_copy_applies_in_each_kind_of_bucket() {
    for (seed, kind) in (1..).zip(Kind::ALL) {
        let plan = Plan { busy_keys: vec![kind], ..Plan::with_late_copies(seed).without_outages() };
        let result = simulate(seed, &plan, Some(Bug::IgnoreRetryAge), &Coverage::default());
        assert!(matches!(result, Err(Failure::LateCopy(_))), "{kind:?}");
    }
}

/// Searches for a seed that breaks the `wanted` rule when `bug` is injected.
fn search(plan_of: fn(u64) -> Plan, first: u64, bug: Bug, wanted: Rule) {
    for seed in search_seeds(first, 1000) {
        let Err(Failure::Violations(found)) = simulate(seed, &plan_of(seed), Some(bug), &Coverage::default()) else {
            continue;
        };
        if let Some(violation) = found.iter().find(|violation| violation.rule == wanted) {
            eprintln!("{bug:?} is detected with seed {seed}: {violation}");
            return;
        }
    }
    panic!("{bug:?} is not detected as {wanted:?}");
}

#[test]
fn without_fences_a_write_that_races_with_a_creation_is_lost() {
    search(Plan::basic, 19, Bug::IgnoreFence, Rule::Lost(Timing::BeforeCreation));
}

#[test]
fn without_fences_a_write_through_a_node_that_lacks_the_new_bucket_is_lost() {
    search(Plan::basic, 39, Bug::IgnoreFence, Rule::Lost(Timing::CreatedElsewhere));
}

#[test]
fn without_a_second_round_a_blind_write_leaves_an_earlier_value() {
    search(Plan::basic, 35, Bug::KeepUnseenVersions, Rule::SurvivedBlindWrite);
}

#[test]
fn without_a_majority_of_all_clocks_a_quorum_write_expires_early() {
    search(Plan::with_overlaps, 18, Bug::TrustReachableClocks, Rule::ExpiredEarly { is_mergeable: false });
}

#[test]
fn without_a_lasting_verdict_a_cut_off_clock_resets_a_mergeable_value() {
    search(Plan::with_overlaps, 5, Bug::TrustLoneClock, Rule::ExpiredEarly { is_mergeable: true });
}

#[test]
fn without_a_read_at_startup_a_node_uses_old_settings() {
    search(Plan::with_overlaps, 109, Bug::ServeWithoutSettings, Rule::StartedWithOldSettings);
}

#[test]
fn without_the_layout_of_a_majority_a_change_has_no_effect() {
    search(Plan::with_overlaps, 386, Bug::ChangeInStaleLayout, Rule::SettingWithoutEffect);
}

#[test]
fn without_its_check_and_marks_a_purge_loses_later_writes() {
    search(Plan::with_overlaps, 99, Bug::PurgeDespiteCut, Rule::LostToEarlierPurge);
}
