//! Compares range reads and queries of a secondary index with Cassandra's.

use std::time::Duration;

use super::subject::{Subject, System, Workload};
use super::{alternate, ratios};
use crate::Result;
use crate::measurement::Measurement;
use crate::options::Options;
use crate::report::{Report, median_and_range, number, table};

const HEADER: &str = "Quorate | Requests/s | p99 (ms) | p99.9 (ms) | Rate ÷ Cassandra | p99 ÷ Cassandra | \
                      p99.9 ÷ Cassandra | CPU ÷ Cassandra";
const METRICS: [fn(&Measurement) -> f64; 4] =
    [Measurement::per_second, Measurement::p99_millis, Measurement::p999_millis, Measurement::cpu_micros];

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    let keys = options.keys.unwrap_or(if options.quick { 2_000 } else { 1_000_000 });
    let mut subjects = Vec::new();
    for system in [System::Cassandra, System::Quorate] {
        let mut subject = Subject::start(system, options, &options.settings, keys).await?;
        subject.load("post").await?;
        subject.load("order").await?;
        subjects.push(subject);
    }

    let mut rows = Vec::new();
    for workload in [Workload::Newest, Workload::Indexed] {
        let rounds = alternate(options, &mut subjects, workload, 5, Duration::from_secs(5)).await?;
        let (cassandra, own) = (&rounds[0], &rounds[1]);
        let figures = METRICS[..3].iter().map(|metric| median_and_range(own.iter().map(metric)));
        let cells: Vec<_> = figures.chain(METRICS.map(|metric| ratios(own, cassandra, metric))).collect();
        rows.push(format!("{} | {}", workload.name(), cells.join(" | ")));
    }

    let setup = format!("{}, {} rows in each table.", subjects[0].describe()?, number((keys / 10) as f64));
    report.print(&[table(HEADER, rows), setup]);
    Ok(())
}
