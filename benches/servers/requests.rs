//! Measures the common HTTP requests on one or more binaries and on etcd, in alternating rounds.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::case::{Case, DEFAULT_BUCKET, Request, VALUE, retry};
use crate::client::atomic::STRICT;
use crate::client::{Client, Protocol};
use crate::cluster::Cluster;
use crate::load::{self, CONNECTIONS};
use crate::measurement::Measurement;
use crate::options::{Options, selected};
use crate::ranges::{self, TIMELINES};
use crate::report::{self, Report, median_and_range, median_and_range_with, number, table};
use crate::scale::STARTUP_PERIOD;
use crate::sick::System;
use crate::{Result, launch, linearizable};

const METRICS: [fn(&Measurement) -> f64; 4] =
    [Measurement::per_second, Measurement::p99_millis, Measurement::p999_millis, Measurement::cpu_micros];

#[derive(Args)]
pub(crate) struct Selection {
    /// Compare these binaries. Default: only the measured one
    #[arg(value_name = "NAME=FILE", value_parser = parse_binary, conflicts_with = "quorate")]
    binaries: Vec<(String, PathBuf)>,
    /// Run only these systems
    #[arg(long, value_delimiter = ',')]
    system: Vec<System>,
    /// Run only these requests
    #[arg(long, value_delimiter = ',')]
    part: Vec<Part>,
    /// The length of a round. Default: 1.5
    #[arg(long, value_parser = parse_seconds)]
    seconds: Option<Duration>,
}

impl Selection {
    /// Makes the results describe the named binaries, if there are any, and not this checkout's build.
    pub(crate) fn describe_in(&self, options: &mut Options) {
        let names = self.binaries.iter().map(|(name, _)| name.clone()).reduce(|all, name| format!("{all}, {name}"));
        options.build = names.or(options.build.take());
    }
}

fn parse_binary(text: &str) -> Result<(String, PathBuf), &'static str> {
    text.split_once('=').map(|(name, file)| (name.into(), file.into())).ok_or("expected NAME=FILE")
}

fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let time = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    time.filter(|time| !time.is_zero()).ok_or("expected a positive number")
}

/// The requests in running order. New keys come last, because each cluster gets a different number of them.
#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    Update,
    Get,
    Range,
    Transaction,
    Put,
}

impl Part {
    /// Returns the load, unless the system has no such request.
    fn case(self, system: System, keys: u64) -> Option<Case> {
        let protocol = match (system, self) {
            (System::Quorate, _) => Protocol::Quorate,
            (System::Etcd, Self::Range) => return None,
            (System::Etcd, Self::Transaction) => Protocol::EtcdGrpc,
            (System::Etcd, _) => Protocol::EtcdJson,
        };
        let keys: Vec<_> = (0..keys).map(load::key).collect();
        let case = match self {
            Self::Update => Case::new("GET, then PUT with its context", Request::Update, DEFAULT_BUCKET, &keys, None),
            Self::Get => Case::new("GET", Request::Get, DEFAULT_BUCKET, &keys, None),
            Self::Range => ranges::newest_of("Newest 20 of a group", "group"),
            Self::Transaction => Case::new("Transaction of two puts", Request::PutPair, STRICT, &keys, None),
            Self::Put => Case::new("PUT of a new key", Request::Insert, DEFAULT_BUCKET, &keys, None),
        };
        Some(Case { protocol, ..case })
    }
}

/// Three nodes of one binary.
struct Subject<'a> {
    name: &'a str,
    system: System,
    cluster: Cluster,
}

impl<'a> Subject<'a> {
    async fn quorate(name: &'a str, binary: &Path, options: &Options, keys: u64) -> Result<Self> {
        let plan = launch::quorate(binary, 3, &options.settings, options.first_port)?;
        let mut cluster = start_with_keys(plan, keys).await?;
        let port = cluster.entry_port().await?;
        let mut client = Client::connect(Protocol::Quorate, port).await?;
        retry(async || client.configure(TIMELINES, r#"{"group_by":"/"}"#).await).await?;
        retry(async || client.create_bucket(STRICT, "linearizable").await).await?;
        linearizable::wait_for_all_votes(port).await?;
        let group = Case::new("Load", Request::Put, TIMELINES, &ranges::keys("group", keys), None);
        group.apply(&[port], Duration::ZERO, true).await?;
        Ok(Self { name, system: System::Quorate, cluster })
    }
}

/// Starts a cluster, and writes each key of the default bucket once.
async fn start_with_keys(plan: launch::Plan, keys: u64) -> Result<Cluster> {
    let keys: Vec<_> = (0..keys).map(load::key).collect();
    let load = Case { protocol: plan.protocol, ..Case::new("Load", Request::Put, DEFAULT_BUCKET, &keys, None) };
    let mut cluster = Cluster::start(plan, VALUE.len(), CONNECTIONS).await?;
    load.apply(&[cluster.entry_port().await?], Duration::ZERO, true).await?;
    Ok(cluster)
}

/// The rounds of one request on one subject.
struct Series<'a> {
    name: &'a str,
    system: System,
    case: Case,
    rounds: Vec<Measurement>,
}

impl Series<'_> {
    fn figures(&self) -> String {
        let cells = METRICS.map(|metric| median_and_range(self.rounds.iter().map(metric)));
        let errors: u64 = self.rounds.iter().map(|round| round.errors).sum();
        format!("{} | {} | {} | {errors}", self.case.name, self.name, cells.join(" | "))
    }

    fn ratios_to(&self, baseline: &Self) -> String {
        let cells = METRICS.map(|metric| {
            let ratios = self.rounds.iter().zip(&baseline.rounds).map(|(own, other)| metric(own) / metric(other));
            median_and_range_with(ratios, |ratio| format!("{ratio:.2}"))
        });
        format!("{} | {} ÷ {} | {}", self.case.name, self.name, baseline.name, cells.join(" | "))
    }
}

#[derive(Clone, Copy)]
struct Schedule {
    keys: u64,
    rounds: usize,
    round_time: Duration,
}

async fn measure<'a>(subjects: &mut [Subject<'a>], part: Part, schedule: Schedule) -> Result<Vec<Series<'a>>> {
    let mut running = Vec::new();
    for Subject { name, system, cluster } in subjects {
        let Some(case) = part.case(*system, schedule.keys) else { continue };
        cluster.measure_with(async |_, port| case.apply(&[port], Duration::ZERO, true).await).await?;
        running.push((cluster, Series { name, system: *system, case, rounds: Vec::new() }));
    }
    let mut order: Vec<_> = running.iter_mut().collect();
    for _ in 0..schedule.rounds {
        for (cluster, Series { name, case, rounds, .. }) in &mut order {
            let apply = async |_: &Cluster, port| case.apply(&[port], schedule.round_time, false).await;
            let round = cluster.measure_with(apply).await?;
            eprintln!("{}, {name}: {round}", case.name);
            rounds.push(round);
        }
        order.reverse();
    }
    Ok(running.into_iter().map(|(_, series)| series).collect())
}

pub(crate) async fn run(options: &Options, selection: &Selection, report: &Report) -> Result<()> {
    let schedule = Schedule {
        keys: if options.quick { 128 } else { 4096 },
        rounds: if options.quick { 1 } else { 5 },
        round_time: selection.seconds.unwrap_or(Duration::from_millis(if options.quick { 300 } else { 1500 })),
    };
    let mut setup = format!(
        "{CONNECTIONS} connections send HTTP requests to one of three nodes, for {} keys with values of {} B. No two \
         connections write the same key. Range reads use compact=true in a bucket with group_by, transactions a \
         linearizable bucket, and the others a default bucket. A round lasts {} s.",
        number(schedule.keys as f64),
        VALUE.len(),
        schedule.round_time.as_secs_f64(),
    );
    let measured = [("Quorate".to_owned(), options.quorate().to_owned())];
    let binaries = if selection.binaries.is_empty() { &measured[..] } else { &selection.binaries };
    let systems = selected(&selection.system);
    let mut subjects = Vec::new();
    if systems.contains(&System::Quorate) {
        for (name, binary) in binaries {
            subjects.push(Subject::quorate(name, binary, options, schedule.keys).await?);
        }
    }
    if systems.contains(&System::Etcd) {
        let plan = launch::etcd(Protocol::EtcdJson, options.first_port)?;
        setup += &format!(
            " The leader of etcd {} gets transactions over gRPC, and other requests through its JSON gateway.",
            report::version(&plan.program)?
        );
        let cluster = start_with_keys(plan, schedule.keys).await?;
        subjects.push(Subject { name: "etcd", system: System::Etcd, cluster });
    }

    if !options.quick {
        tokio::time::sleep(STARTUP_PERIOD).await;
    }

    let mut figures = Vec::new();
    let mut to_first = Vec::new();
    let mut to_etcd = Vec::new();
    for part in selected(&selection.part) {
        let all = measure(&mut subjects, part, schedule).await?;
        let of = |system| all.iter().filter(move |series| series.system == system);
        figures.extend(all.iter().map(Series::figures));
        to_first.extend(of(System::Quorate).skip(1).map(|series| series.ratios_to(&all[0])));
        for etcd in of(System::Etcd) {
            to_etcd.extend(of(System::Quorate).map(|series| series.ratios_to(etcd)));
        }
    }
    let ratios = |rows| table("Request | Ratio | Rate | p99 | p99.9 | CPU", rows);
    let header = "Request | Server | Per second | p99 (ms) | p99.9 (ms) | CPU (µs) | Errors, retried";
    report.print(&[table(header, figures), ratios(to_first), ratios(to_etcd), setup]);
    Ok(())
}
