//! Measures what clients of the healthy nodes notice while one of three nodes has a slow disk or stutters.

mod results;

use std::time::Duration;

use clap::ValueEnum;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use crate::arrivals::{Arrivals, Sample};
use crate::case::VALUE;
use crate::client::Protocol;
use crate::cluster::Cluster;
use crate::faults::{self, Fault};
use crate::options::{Options, selected};
use crate::report::{self, Report};
use crate::tail::{FlushProbe, print_stalls};
use crate::{Result, launch};

const KEYS: u64 = 1_000;
const FAULTS: [(Fault, &str); 2] = [(Fault::SlowFlushes, "Slow disk"), (Fault::Stutter, "Stutter")];

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum System {
    Quorate,
    Etcd,
}

/// The node that has the fault.
#[derive(Clone, Copy, PartialEq)]
enum Target {
    Quorate,
    EtcdLeader,
    EtcdFollower,
}

impl Target {
    const ALL: [Self; 3] = [Self::Quorate, Self::EtcdLeader, Self::EtcdFollower];

    fn name(self) -> &'static str {
        match self {
            Self::Quorate => "Quorate",
            Self::EtcdLeader => "etcd leader",
            Self::EtcdFollower => "etcd follower",
        }
    }

    fn system(self) -> System {
        if self == Self::Quorate { System::Quorate } else { System::Etcd }
    }
}

/// The seconds of a run at which the fault starts, the fault ends and the load ends.
#[derive(Clone, Copy)]
struct Schedule {
    fault_start: u32,
    fault_end: u32,
    end: u32,
}

const STANDARD: Schedule = Schedule { fault_start: 8, fault_end: 20, end: 23 };
const QUICK: Schedule = Schedule { fault_start: 1, fault_end: 4, end: 4 };

/// The requests of one fault on one target.
struct Run {
    fault: &'static str,
    target: Target,
    samples: Vec<Sample>,
}

/// Starts a new cluster, and loads its other two nodes before, during and after the fault.
async fn measure(options: &Options, fault: Fault, target: Target, schedule: Schedule) -> Result<Vec<Sample>> {
    let plan = match target.system() {
        System::Quorate => launch::quorate(options.quorate(), 3, &options.settings, options.first_port)?,
        System::Etcd => launch::etcd(Protocol::EtcdGrpc, options.first_port)?,
    };
    let mut ports: Vec<u16> = match target.system() {
        System::Quorate => plan.quorate_ports.iter().map(|[client, ..]| *client).collect(),
        System::Etcd => plan.entry_ports.clone(),
    };
    let arrivals = Arrivals { protocol: plan.protocol, keys: KEYS, value_size: VALUE.len(), first_new_key: KEYS };
    let mut cluster = Cluster::start(plan, VALUE.len(), KEYS).await?;
    cluster.nodes.settle().await;
    // etcd's entry port is that of its leader.
    let entry = cluster.entry_port().await?;
    let sick = ports.iter().position(|port| (*port == entry) == (target == Target::EtcdLeader));
    let sick = sick.ok_or("no node has the role that the fault needs")?;
    ports.remove(sick);
    let pid = cluster.nodes.pid(sick).ok_or("the node is not running")?;

    let began = Instant::now();
    let probe = FlushProbe::start(began.into_std());
    let inject = async {
        sleep_until(began + Duration::from_secs(schedule.fault_start.into())).await;
        let _fault = spawn_blocking(move || fault.inject(pid)).await??;
        sleep_until(began + Duration::from_secs(schedule.fault_end.into())).await;
        Result::<()>::Ok(())
    };
    let (samples, ()) = tokio::try_join!(arrivals.run(&ports, began, |second| second < schedule.end), inject)?;
    print_stalls(target.name(), &samples, &probe.finish()?);
    cluster.nodes.check_running()?;
    Ok(samples)
}

pub(crate) async fn run(options: &Options, filter: &[System], report: &mut Report) -> Result<()> {
    faults::check_strace()?;
    let (systems, schedule) = (selected(filter), if options.quick { QUICK } else { STANDARD });
    let etcd_version = systems.contains(&System::Etcd).then(|| report::version("etcd".as_ref())).transpose()?;
    let mut runs = Vec::new();
    for (fault, name) in FAULTS {
        for target in Target::ALL.into_iter().filter(|target| systems.contains(&target.system())) {
            let step = format!("{name}, {}", target.name());
            eprintln!("measuring: {step}");
            let samples = Box::pin(measure(options, fault, target, schedule)).await;
            runs.extend(report.check(&step, samples).map(|samples| Run { fault: name, target, samples }));
        }
    }
    results::publish(report, &runs, schedule, etcd_version.as_deref())
}
