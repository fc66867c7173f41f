//! Measures how the cost of upkeep grows with a store, at two sizes ten times apart. Few partitions and little memory
//! make a small store behave like a large one.

pub(crate) mod api;
mod clients;
mod costs;
mod cpu;
mod pauses;
mod records;
mod results;
mod seed;
mod subject;
mod transfers;

use std::path::Path;
use std::time::{Duration, Instant};

use clap::ValueEnum;

use crate::Result;
use crate::options::{Options, selected};
use crate::report::{Report, number, version};
use clients::{Clients, WRITES_PER_SECOND};
use pauses::Load;
use results::Results;
use seed::PARTITIONS;
use subject::{MEMORY_MIB, Subject};

const MIN_KEYS: u64 = 10_000;

/// The measurements, in the order in which they run.
#[derive(Clone, Copy, PartialEq, Debug, ValueEnum)]
pub(crate) enum Part {
    Disk,
    Restart,
    Get,
    List,
    Idle,
    Expiry,
    Gc,
    /// The CPU time of scrub, compaction, a change of n and a purge, without clients
    Cpu,
    Scrub,
    Compaction,
    Join,
    /// Runs only if named, because it needs two joins first
    Replacement,
    ChangeN,
    Purge,
}

fn larger_size(options: &Options) -> u64 {
    options.keys.unwrap_or(if options.quick { 100_000 } else { 8_000_000 })
}

/// Estimates the disk space for each node's copy of the larger store, and for compaction.
pub(crate) fn disk_gb(options: &Options, parts: &[Part]) -> f64 {
    let nodes = if parts.contains(&Part::Replacement) { 3.0 } else { 2.0 };
    (1.0 + nodes * 250.0 * larger_size(options) as f64 / 1e9).ceil()
}

pub(crate) async fn run(options: &Options, baseline: Option<&Path>, named: &[Part], report: &mut Report) -> Result<()> {
    let keys = larger_size(options);
    if keys < MIN_KEYS {
        return Err(format!("growth needs --keys {MIN_KEYS} or more").into());
    }
    // Reject a wrong path before the long work.
    baseline.map(version).transpose()?;
    let mut parts = selected(named);
    parts.retain(|part| *part != Part::Replacement || named.contains(part));
    let record_bytes: usize = (0..MIN_KEYS).map(|at| records::key(at, keys).len() + records::value(at).len()).sum();
    let setup = format!(
        "One node with {PARTITIONS} partitions and {MEMORY_MIB} MiB of memory stores JSON records of {:.0} B with their \
         random keys. Clients write {WRITES_PER_SECOND} of them a second beside each job.",
        record_bytes as f64 / MIN_KEYS as f64
    );
    let smaller = Run { options, baseline: None, keys: keys / 10 }.measure(&parts, report).await;
    if baseline.is_some() {
        let released = Run { options, baseline, keys: keys / 10 }.measure(&parts, report).await;
        report.print(&[smaller.compare_with(&released)]);
    }
    let larger = Run { options, baseline: None, keys }.measure(&parts, report).await;
    report.print(&[larger.compare_with(&smaller), setup]);
    Ok(())
}

/// One binary at one size.
struct Run<'a> {
    options: &'a Options,
    baseline: Option<&'a Path>,
    keys: u64,
}

impl Run<'_> {
    async fn measure(&self, parts: &[Part], report: &mut Report) -> Results {
        let prefix = if self.baseline.is_some() { "Baseline, " } else { "" };
        let mut results = Results::new(format!("{prefix}{} keys", number(self.keys as f64)));
        let prepared = self.prepare(&mut results).await;
        let Some(mut subject) = report.check(&results.title, prepared) else { return results };
        for part in parts {
            let step = format!("[{}] {part:?}", results.title);
            let started = Instant::now();
            let result = Box::pin(self.measure_part(*part, &mut subject, &mut results)).await;
            report.check(&step, subject.nodes.check_running().and(result));
            eprintln!("{step} took {:.1?}", started.elapsed());
        }
        results
    }

    async fn prepare(&self, results: &mut Results) -> Result<Subject> {
        let binary = self.baseline.unwrap_or(self.options.quorate());
        let settings = if self.baseline.is_some() { &[][..] } else { &self.options.settings };
        let mut subject = Subject::create(binary, settings, self.options.first_port, self.keys).await?;
        let started = Instant::now();
        seed::fill(&subject.data_dir(), self.keys).await?;
        eprintln!("[{}] Seeding took {:.1?}", results.title, started.elapsed());
        results.add("First start after an upgrade: CPU, ms", [subject.restart().await? * 1e3]);
        // The node rewrites the seeded files with its own settings.
        subject.api.run("compaction", subject.limit()).await?;
        subject.settle().await?;
        Ok(subject)
    }

    async fn measure_part(&self, part: Part, subject: &mut Subject, results: &mut Results) -> Result<()> {
        match part {
            Part::Disk => {
                results.add("Disk per key, B", [subject.api.metric("store_table_bytes").await? / self.keys as f64]);
                Ok(())
            }
            Part::Restart => costs::restart(subject, results).await,
            Part::Get => costs::get(subject, results).await,
            Part::List => costs::list(subject, results).await,
            Part::Idle => {
                let round_time = Duration::from_millis(if self.options.quick { 300 } else { 2000 });
                costs::idle(subject, round_time, results).await?;
                Clients::new(subject, 0).alone().await.map(|writes| writes.report("Idle", results))
            }
            Part::Expiry => subject.run_and_undo(async |subject| costs::expiry(subject, results).await).await,
            Part::Gc => subject.run_and_undo(async |subject| costs::gc(subject, results).await).await,
            Part::Cpu => {
                let quiet = async |subject: &mut Subject| {
                    pauses::scrub(subject, Load::Quiet, results).await?;
                    pauses::compaction(subject, Load::Quiet, results).await?;
                    pauses::change_n(subject, Load::Quiet, results).await?;
                    pauses::purge(subject, Load::Quiet, results).await
                };
                subject.run_and_undo(quiet).await
            }
            Part::Scrub => pauses::scrub(subject, Load::Writes, results).await,
            Part::Compaction => pauses::compaction(subject, Load::Writes, results).await,
            Part::Join => {
                subject.run_and_undo(async |subject| transfers::quiet_join(subject, results).await).await?;
                subject.run_and_undo(async |subject| transfers::join(subject, results).await).await
            }
            Part::Replacement => {
                subject.run_and_undo(async |subject| transfers::replacement(subject, results).await).await
            }
            Part::ChangeN => pauses::change_n(subject, Load::Writes, results).await,
            Part::Purge => pauses::purge(subject, Load::Writes, results).await,
        }
    }
}
