//! Fleets: in-memory clusters whose members come and go without an operator.
//!
//! A scenario returns the first check that failed. It runs once with all rules, and once without each rule that it
//! needs. `QUORATE_LOG=info` prints the logs of the instances.

/// Ends the scenario with a message unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}

mod bootstrap;
mod bucket_rounds;
mod caches;
mod checks;
mod crashes;
mod cuts;
mod deploys;
mod events;
mod growth;
mod harness;
mod life;
mod load;
mod losses;
mod meetings;
mod memory;
mod network;
mod random;
mod regions;
mod shares;

use self::harness::{Fleet, Setup};
use crate::harness::sim;
use crate::random_faults::log_if_requested;

/// The result of a check or scenario. The error describes what went wrong.
type Checked<T = ()> = Result<T, String>;

fn run<T>(setup: Setup, scenario: impl AsyncFnOnce(&Fleet) -> Checked<T>) -> Checked<T> {
    let _logs = log_if_requested();
    sim(setup.seed, |time| {
        Box::pin(async move {
            let fleet = Fleet::new(time, setup);
            let result = scenario(&fleet).await;
            fleet.end().await;
            result
        })
    })
}

#[track_caller]
fn assert_holds(setup: Setup, scenario: impl AsyncFnOnce(&Fleet) -> Checked) {
    assert_eq!(run(setup, scenario), Ok(()), "{setup:?}");
}

/// Asserts that the scenario fails, at a check whose message contains `expected`.
#[track_caller]
fn assert_fails(setup: Setup, expected: &str, scenario: impl AsyncFnOnce(&Fleet) -> Checked) {
    let result = run(setup, scenario);
    assert!(result.as_ref().is_err_and(|failure| failure.contains(expected)), "expected {expected:?}: {result:?}");
}
