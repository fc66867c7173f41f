//! Compares Quorate with Cassandra and etcd under the load of `benches/generator`, which uses their usual drivers. The
//! clusters run side by side and take turns.

pub(crate) mod queries;
mod subject;
pub(crate) mod sustained;

use std::time::Duration;

use crate::Result;
use crate::measurement::Measurement;
use crate::options::Options;
pub(crate) use subject::System;
use subject::{Subject, Workload};

/// Runs a workload on each subject in turn, after a warm-up. Returns each subject's rounds.
async fn alternate(
    options: &Options,
    subjects: &mut [Subject],
    workload: Workload,
    rounds: usize,
    round_time: Duration,
) -> Result<Vec<Vec<Measurement>>> {
    let (rounds, round_time) = if options.quick { (1, Duration::from_secs(1)) } else { (rounds, round_time) };
    if !options.quick {
        for subject in &mut *subjects {
            subject.warm_up(workload).await?;
        }
    }

    let mut results: Vec<Vec<Measurement>> = subjects.iter().map(|_| Vec::new()).collect();
    for _ in 0..rounds {
        for (subject, results) in subjects.iter_mut().zip(&mut results) {
            let round = subject.measure(workload, round_time).await?;
            eprintln!("{}, {}: {round}", workload.name(), subject.system.name());
            results.push(round);
        }
    }
    Ok(results)
}

/// Divides a figure of each of Quorate's rounds by that of the other system's round.
fn ratios(own: &[Measurement], other: &[Measurement], metric: fn(&Measurement) -> f64) -> String {
    crate::report::median_and_range(own.iter().zip(other).map(|(own, other)| metric(own) / metric(other)))
}
