//! Compares Quorate with Cassandra under go-ycsb's load. The two clusters run side by side and take turns.

pub(crate) mod queries;
mod results;
mod subject;

use std::time::Duration;

use crate::Result;
use crate::options::Options;
use crate::report::Report;
use results::Results;
use subject::{Durability, Subject, System, Workload};

/// Requests per second while a node is killed. Both systems can serve several times as many.
const KILL_RATE: u32 = 300;
/// The pause after one system's nodes are killed. A virtual machine can stall while it returns their memory to its host.
const MEMORY_RELEASE_TIME: Duration = Duration::from_secs(45);

/// The size of a run.
#[derive(Clone, Copy)]
struct Schedule {
    keys: u64,
    ycsb_time: Duration,
    atomic_time: Duration,
    /// The period over which a warm-up measures the rate.
    window: Duration,
    /// The longest warm-up. On two cores, Cassandra's JIT compilers stay busy for several minutes.
    warm_up_limit: Duration,
    kill_after: Duration,
    kill_run_time: Duration,
}

impl Schedule {
    fn new(options: &Options) -> Self {
        let seconds = |quick, full| Duration::from_secs(if options.quick { quick } else { full });
        Self {
            keys: options.keys.unwrap_or(if options.quick { 2_000 } else { 1_000_000 }),
            ycsb_time: seconds(1, 60),
            atomic_time: seconds(1, 30),
            window: seconds(1, 5),
            warm_up_limit: seconds(1, 600),
            kill_after: seconds(3, 10),
            kill_run_time: seconds(8, 30),
        }
    }
}

struct Runner<'a> {
    schedule: Schedule,
    report: &'a mut Report,
    /// The systems that have not failed to start.
    subjects: Vec<Subject>,
    results: Results,
}

pub(crate) async fn run(options: &Options, with_quorate: bool, report: &mut Report) -> Result<()> {
    let (mut schedule, mut subjects) = (Schedule::new(options), Vec::new());
    for system in [System::Cassandra].into_iter().chain(with_quorate.then_some(System::Quorate)) {
        let started = start_with_records(system, options, schedule.keys).await;
        if let Some(subject) = report.check(&format!("loading {}", system.name()), started) {
            schedule.keys = subject.keys;
            subjects.push(subject);
        }
    }
    // If a load reached its time limit, both systems use the smaller number of keys.
    subjects.iter_mut().for_each(|subject| subject.keys = schedule.keys);
    let mut runner = Runner { schedule, report, subjects, results: Results::default() };
    runner.run_ycsb(Durability::Os).await;
    for mut subject in std::mem::take(&mut runner.subjects) {
        let (step, restarted) = (format!("restarting {}", subject.system.name()), subject.require_flushes().await);
        runner.subjects.extend(runner.report.check(&step, restarted).map(|()| subject));
    }
    runner.run_ycsb(Durability::Flush).await;
    for workload in [Workload::CompareAndSet, Workload::Increment] {
        runner.warm_up(Durability::Flush, workload).await;
        runner.run_case(Durability::Flush, workload, schedule.atomic_time).await;
    }
    runner.run_kill().await;
    runner.results.publish(runner.report, schedule, &subject::cassandra_version()?)
}

async fn start_with_records(system: System, options: &Options, keys: u64) -> Result<Subject> {
    let mut subject = Subject::start(system, options, keys).await?;
    // The generator needs one spare record.
    subject.keys = subject.load("load").await? - 1;
    Ok(subject)
}

impl Runner<'_> {
    async fn run_ycsb(&mut self, durability: Durability) {
        self.warm_up(durability, Workload::A).await;
        for workload in [Workload::A, Workload::B, Workload::C] {
            self.run_case(durability, workload, self.schedule.ycsb_time).await;
        }
    }

    async fn warm_up(&mut self, durability: Durability, workload: Workload) {
        for subject in &mut self.subjects {
            let step = format!("{} ({}, {})", subject.system.name(), workload.name(), durability.name());
            let is_steady = subject.warm_up(workload, self.schedule.window, self.schedule.warm_up_limit).await;
            if self.report.check(&format!("warming up {step}"), is_steady) == Some(false) {
                eprintln!("warning: the warm-up of {step} reached its time limit");
                self.results.unsteady.push(step);
            }
        }
    }

    async fn run_case(&mut self, durability: Durability, workload: Workload, time: Duration) {
        let case = format!("{}, {}", workload.name(), durability.name());
        for subject in &mut self.subjects {
            let outcome = subject.measure(workload, time).await;
            let outcome = self.report.check(&format!("{case}, {}", subject.system.name()), outcome);
            self.results.add_case(&case, subject.system, outcome);
        }
    }

    /// Leaves the subjects stopped. Their files stay, because deleting them could stall the disk during the next run.
    async fn run_kill(&mut self) {
        let Schedule { kill_after, kill_run_time, .. } = self.schedule;
        for (index, subject) in self.subjects.iter_mut().enumerate() {
            if index > 0 {
                tokio::time::sleep(MEMORY_RELEASE_TIME).await;
            }
            let samples = subject.run_with_kill(KILL_RATE, kill_after, kill_run_time).await;
            if let Some(samples) = self.report.check(&format!("killing a node of {}", subject.system.name()), samples) {
                self.results.add_kill(subject.system, &samples, self.schedule);
            }
        }
    }
}
