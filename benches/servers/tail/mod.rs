//! Measures latency at a fixed arrival rate, on stores larger than their caches, alone and beside background work.

mod probe;
mod results;

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, sleep_until};

pub(crate) use self::probe::FlushProbe;
pub(crate) use self::results::print_stalls;
use crate::arrivals::Arrivals;
use crate::client::Protocol;
use crate::cluster::Cluster;
use crate::growth::api::{Api, wait_for};
use crate::load::Load;
use crate::options::{Options, selected};
use crate::report::{Report, number, table};
use crate::{Result, launch};

const VALUE_SIZE: usize = 1024;
const MEMORY_MIB: u32 = 128;
const NODES: usize = 3;
const WORK_DEADLINE: Duration = Duration::from_secs(1800);
/// Anti-entropy may skip keys that were written more recently than this.
const RECENT_WRITES: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Debug, ValueEnum)]
pub(crate) enum Part {
    Nothing,
    Scrub,
    Repair,
    Backup,
    Join,
}

struct Subject<'a> {
    binary: &'a Path,
    cluster: Cluster,
    apis: Vec<Api>,
    /// The arguments of a fourth node.
    joiner: String,
    keys: u64,
}

impl Subject<'_> {
    async fn command(&self, arguments: &[&str]) -> Result<()> {
        let endpoint = format!("http://127.0.0.1:{}", self.apis[0].client_port);
        let admin = format!("http://127.0.0.1:{}", self.apis[0].admin_port);
        launch::command(self.binary, &[arguments, &["--endpoint", &endpoint, "--admin", &admin]].concat()).await
    }

    async fn control(&self, worker: &str, verb: &str) -> Result<()> {
        try_join_all(self.apis.iter().map(|api| api.control(worker, verb))).await.map(drop)
    }

    /// Lets the last node miss a tenth more keys, and keeps its hints from it.
    async fn miss_writes(&mut self) -> Result<()> {
        self.control("hints", "pause").await?;
        self.cluster.nodes.kill(NODES - 1);
        self.cluster.measure(Load::insert(self.keys / 10)).await?;
        sleep(RECENT_WRITES).await;
        self.cluster.nodes.restart(NODES - 1)?;
        let is_serving = async || Ok(self.apis[NODES - 1].metric("serving").await.is_ok_and(|serving| serving == 1.0));
        wait_for("the restart", WORK_DEADLINE, is_serving).await
    }

    /// Repeats a scrub or backup until `end`. A repair or join runs once.
    async fn work(&mut self, part: Part, end: Instant, backups: &Path) -> Result<()> {
        for round in (0..).take_while(|_| Instant::now() < end) {
            match part {
                Part::Nothing => sleep_until(end).await,
                Part::Scrub => _ = try_join_all(self.apis.iter().map(|api| api.run("scrub", WORK_DEADLINE))).await?,
                Part::Backup => {
                    let name = format!("round-{round}");
                    self.command(&["backup", "create", &format!("file://{}", backups.display()), "--name", &name])
                        .await?;
                }
                Part::Repair => return self.command(&["repair"]).await,
                Part::Join => {
                    self.cluster.nodes.add(&self.joiner)?;
                    let api = self.apis[0];
                    let has_joined = async || {
                        Ok(api.metric("members").await? > NODES as f64 && api.metric("layouts_live").await? == 1.0)
                    };
                    return wait_for("the join", WORK_DEADLINE, has_joined).await;
                }
            }
        }
        Ok(())
    }

    async fn measure(&mut self, part: Part, time: Duration, backups: &Path) -> Result<String> {
        if part == Part::Repair {
            self.miss_writes().await?;
        }
        let ports: Vec<u16> = self.apis.iter().map(|api| api.client_port).collect();
        let first_new_key = (part as u64 + 1) << 32;
        let arrivals = Arrivals { protocol: Protocol::Quorate, keys: self.keys, value_size: VALUE_SIZE, first_new_key };
        let began = Instant::now();
        let probe = FlushProbe::start(began.into_std());
        let is_done = Cell::new(false);
        let work = async { self.work(part, began + time, backups).await.map(|()| is_done.set(true)) };
        let (samples, ()) = tokio::try_join!(arrivals.run(&ports, began, |_| !is_done.get()), work)?;
        let row = results::row(&format!("{part:?}"), &samples, &probe.finish()?);
        eprintln!("| {row} |");

        self.cluster.nodes.check_running()?;
        self.control("hints", "resume").await?;
        self.cluster.nodes.settle().await;
        if part == Part::Repair && self.cluster.metric(0..NODES, "repair_keys_repaired_total").await? == 0.0 {
            return Err("anti-entropy had nothing to repair".into());
        }
        Ok(row)
    }
}

pub(crate) async fn run(options: &Options, filter: &[Part], seconds: Option<u64>, report: &mut Report) -> Result<()> {
    let keys = options.keys.unwrap_or(if options.quick { 5_000 } else { 300_000 });
    let time = Duration::from_secs(seconds.unwrap_or(if options.quick { 2 } else { 300 }));
    let settings = [&[format!("node.memory={MEMORY_MIB}MiB")], &options.settings[..]].concat();
    let mut plan = launch::quorate_with_joiners(options.quorate(), NODES, 1, &settings, options.first_port)?;
    let joiner = plan.nodes.remove(NODES);
    let apis = plan.quorate_ports[..NODES]
        .iter()
        .map(|&[client_port, admin_port, _]| Api { client_port, admin_port })
        .collect();
    let cluster = Cluster::start(plan, VALUE_SIZE, keys).await?;
    cluster.nodes.settle().await;
    let mut subject = Subject { binary: options.quorate(), cluster, apis, joiner, keys };
    // The guide advises another device than the nodes' disk, for which memory stands in.
    let device = std::env::var_os("BENCH_BACKUP_DIR").unwrap_or("/dev/shm".into());
    let backups = tempfile::Builder::new().prefix("quorate-bench-").tempdir_in(device)?;

    let mut rows = Vec::new();
    for part in selected(filter) {
        let row = Box::pin(subject.measure(part, time, backups.path())).await;
        rows.extend(report.check(&format!("{part:?}"), row));
    }
    let setup =
        format!("Each node has {MEMORY_MIB} MiB of memory, and {} values of {VALUE_SIZE} B.", number(keys as f64));
    report.print(&[table(results::HEADER, rows), setup]);
    Ok(())
}
