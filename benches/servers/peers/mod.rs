//! Runs the same workloads on Quorate, etcd and Redis.

mod cases;
mod results;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;

use crate::Result;
use crate::cluster::Cluster;
use crate::load::Load;
use crate::measurement::Measurement;
use crate::options::{Options, selected};
use crate::report::{self, Report};
use cases::{Case, Size, System, Workload};
use results::Results;

/// Limits on how long a system runs one case. The byte limits bound disk use on fast machines.
#[derive(Clone, Copy)]
struct Schedule {
    rounds: usize,
    round_time: Duration,
    round_bytes: usize,
}

const INTERLEAVED: Schedule = Schedule { rounds: 3, round_time: Duration::from_millis(1100), round_bytes: 80 << 20 };
/// Long enough for flushes and compaction to limit the rate, and below etcd's default quota of 2 GiB.
const SUSTAINED: Schedule = Schedule { rounds: 1, round_time: Duration::from_secs(25), round_bytes: 1536 << 20 };
const QUICK: Schedule = Schedule { rounds: 1, round_time: Duration::from_millis(300), round_bytes: 16 << 20 };

#[derive(Args)]
pub(crate) struct Filter {
    /// Run only these systems
    #[arg(long, value_delimiter = ',')]
    system: Vec<System>,
    /// Run only these workloads
    #[arg(long, value_delimiter = ',', ignore_case = true)]
    workload: Vec<Workload>,
    /// Run only these value sizes
    #[arg(long, value_delimiter = ',', ignore_case = true)]
    size: Vec<Size>,
}

impl Filter {
    pub(crate) fn is_empty(&self) -> bool {
        self.system.is_empty() && self.workload.is_empty() && self.size.is_empty()
    }
}

pub(crate) async fn run(options: &Options, filter: &Filter, report: &mut Report) -> Result<()> {
    let systems = selected(&filter.system);
    let mut versions = Vec::new();
    for system in systems.iter().filter(|system| **system != System::Quorate) {
        versions.push(format!("{} {}", system.name(), report::version(&system.plan(options)?.program)?));
    }
    let mut runner = Runner { options, report, clusters: BTreeMap::new(), results: Results::default() };
    for size in selected(&filter.size) {
        let systems: Vec<_> = systems.iter().copied().filter(|system| system.runs_at(size)).collect();
        for case in selected(&filter.workload).into_iter().map(|workload| Case(workload, size)) {
            if case == Case(Workload::Write, Size::Large) {
                // Only one system's data is on disk at a time.
                for system in &systems {
                    runner.clusters.clear();
                    runner.run_case(case, &[*system], SUSTAINED).await;
                }
            } else {
                runner.run_case(case, &systems, INTERLEAVED).await;
            }
        }
        runner.clusters.clear();
    }
    runner.results.publish(runner.report, &versions)
}

struct Runner<'a> {
    options: &'a Options,
    report: &'a mut Report,
    clusters: BTreeMap<System, Cluster>,
    results: Results,
}

impl Runner<'_> {
    async fn run_case(&mut self, case: Case, systems: &[System], schedule: Schedule) {
        let (Case(workload, size), schedule) = (case, if self.options.quick { QUICK } else { schedule });
        let max_writes = (schedule.round_bytes / size.bytes()) as u64;
        let load = Load { mix: workload.mix(), max_time: schedule.round_time, max_writes };
        let step = |system: System| format!("{}, {}", case.name(), system.name());
        let mut totals: Vec<_> = systems.iter().map(|system| (*system, Some(Measurement::default()))).collect();
        for _ in 0..schedule.rounds {
            for (system, outcome) in &mut totals {
                let Some(total) = outcome else { continue };
                let result = self.run_round(*system, size, load).await;
                match self.report.check(&step(*system), result) {
                    Some(round) => total.add_round(round),
                    None => *outcome = None,
                }
            }
            totals.reverse();
        }
        for (system, outcome) in totals {
            if let Some(total) = &outcome {
                eprintln!("{}: {total}", step(system));
            }
            self.results.insert(case, system, outcome);
        }
    }

    /// Starts the system's cluster if necessary. A failed round discards it, so the next case gets a new one.
    async fn run_round(&mut self, system: System, size: Size, load: Load) -> Result<Measurement> {
        let keys = if size == Size::Large { 1_000 } else { 10_000 } / if self.options.quick { 20 } else { 1 };
        let mut cluster = match self.clusters.remove(&system) {
            Some(cluster) => cluster,
            None => Cluster::start(system.plan(self.options)?, size.bytes(), keys).await?,
        };
        let round = cluster.measure(load).await?;
        self.clusters.insert(system, cluster);
        Ok(round)
    }
}
