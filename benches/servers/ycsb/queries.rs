//! Compares range reads and queries of a secondary index with Cassandra's, in alternating rounds.

use std::time::Duration;

use super::Schedule;
use super::results::{RATIOS, SUMMARY_HEADER};
use super::subject::{Subject, System, Workload, cassandra_version};
use crate::Result;
use crate::measurement::Measurement;
use crate::options::Options;
use crate::report::{Report, median_and_range, number, table};

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    let schedule = Schedule::new(options);
    let mut subjects = Vec::new();
    for system in [System::Cassandra, System::Quorate] {
        let mut subject = Subject::start(system, options, schedule.keys).await?;
        subject.load("post").await?;
        subject.load("order").await?;
        subjects.push(subject);
    }
    let mut rows = Vec::new();
    let mut notes =
        format!("Cassandra {}, {} rows in each table.", cassandra_version()?, number((schedule.keys / 10) as f64));
    for workload in [Workload::Newest, Workload::Indexed] {
        for subject in &mut subjects {
            if !subject.warm_up(workload, schedule.window, schedule.warm_up_limit).await? {
                notes += &format!(
                    " The warm-up reached its time limit for {} ({}).",
                    subject.system.name(),
                    workload.name()
                );
            }
        }
        let mut rounds = Vec::new();
        for _ in 0..if options.quick { 1 } else { 5 } {
            let peer = measure(&mut subjects[0], workload, schedule.window).await?;
            rounds.push((measure(&mut subjects[1], workload, schedule.window).await?, peer));
        }
        let own = RATIOS[..3].iter().map(|metric| median_and_range(rounds.iter().map(|(own, _)| metric(own))));
        let ratios = RATIOS.map(|metric| median_and_range(rounds.iter().map(|(own, peer)| metric(own) / metric(peer))));
        rows.push(format!("{} | {}", workload.name(), own.chain(ratios).collect::<Vec<_>>().join(" | ")));
    }
    report.print(&[table(SUMMARY_HEADER, rows), notes]);
    Ok(())
}

async fn measure(subject: &mut Subject, workload: Workload, time: Duration) -> Result<Measurement> {
    let total = subject.measure(workload, time).await?.total;
    eprintln!("{}, {}: {total}", workload.name(), subject.system.name());
    Ok(total)
}
