//! Sends what applications send, for long enough to compact, to data that outgrows a Quorate node's memory.

use std::time::Duration;

use super::subject::{Subject, System, Workload};
use super::{alternate, ratios};
use crate::Result;
use crate::measurement::Measurement;
use crate::options::{Options, selected};
use crate::report::{Report, median_and_range, number, table};

const MEMORY_MIB: u64 = 128;
/// The records have 1 KiB each, so this is twice a node's memory.
const KEYS: u64 = (2 * MEMORY_MIB) << 10;
const ROUNDS: usize = 3;
const ROUND_TIME: Duration = Duration::from_secs(20);
/// In running order. New keys come last, because each system gets a different number of them.
const WORKLOADS: [Workload; 3] = [Workload::Update, Workload::UpdateAtFixedRate, Workload::Insert];

fn per_cpu_second(round: &Measurement) -> f64 {
    1e6 / round.cpu_micros()
}

pub(crate) async fn run(options: &Options, filter: &[System], report: &Report) -> Result<()> {
    let keys = options.keys.unwrap_or(if options.quick { 2_000 } else { KEYS });
    let settings = [&[format!("node.memory={MEMORY_MIB}MiB")], &options.settings[..]].concat();
    let mut subjects = Vec::new();
    for system in selected(filter) {
        let mut subject = Subject::start(system, options, &settings, keys).await?;
        subject.load("load").await?;
        subjects.push(subject);
    }

    let metrics = [Measurement::per_second, per_cpu_second, Measurement::p99_millis, Measurement::p999_millis];
    let mut figures = Vec::new();
    let mut comparisons = Vec::new();
    for workload in WORKLOADS {
        let results = alternate(options, &mut subjects, workload, ROUNDS, ROUND_TIME).await?;
        for (subject, rounds) in subjects.iter().zip(&results) {
            let label = format!("{} | {}", workload.name(), subject.system.name());
            let cells = metrics.map(|metric| median_and_range(rounds.iter().map(metric))).join(" | ");
            let errors: u64 = rounds.iter().map(|round| round.errors).sum();
            figures.push(format!("{label} | {cells} | {errors}"));

            if subjects[0].system == System::Quorate && subject.system != System::Quorate {
                let cells = metrics.map(|metric| ratios(&results[0], rounds, metric)).join(" | ");
                comparisons.push(format!("{label} | {cells}"));
            }
        }
    }

    let systems = subjects.iter().map(Subject::describe).collect::<Result<Vec<_>>>()?;
    report.print(&[
        table("Load | System | Requests/s | Per CPU second | p99 (ms) | p99.9 (ms) | Errors, retried", figures),
        table("Load | Quorate ÷ | Rate | Per CPU second | p99 | p99.9", comparisons),
        format!("{} records of 1 KiB. {}.", number(keys as f64), systems.join("; ")),
    ]);
    Ok(())
}
