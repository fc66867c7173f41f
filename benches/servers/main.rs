//! Benchmarks of real server processes. [`Benchmark`] lists them, and `scripts/bench NAME` runs one.
//!
//! They can measure any build, because the nodes run from a binary and not from the `quorate` library.
//! `docs/performance.md` has the method.
#![allow(clippy::disallowed_methods, reason = "benchmarks run in real time")]

mod abuse;
mod archive;
mod arrivals;
mod batches;
mod callgrind;
mod case;
mod chart;
mod client;
mod cluster;
mod cost;
mod counters;
#[path = "../../tests/support/faults.rs"]
#[allow(dead_code, reason = "the tests use further faults")]
mod faults;
mod generated;
mod growth;
mod indexes;
mod join;
mod launch;
mod linearizable;
mod load;
mod measurement;
mod nodes;
mod options;
mod overhead;
mod peers;
mod process;
mod ranges;
mod report;
mod requests;
mod scale;
mod sick;
mod tail;
mod three_nodes;
mod watch;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use options::Options;
use report::Report;

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

/// Benchmark server processes. A complete run of `peers` or `sick` rewrites its results in docs/performance.md.
#[derive(Parser)]
#[command(bin_name = "scripts/bench")]
enum Benchmark {
    /// Measure the common HTTP requests on one or more binaries, beside etcd
    Requests {
        #[command(flatten)]
        selection: requests::Selection,
        #[command(flatten)]
        options: Options,
    },
    /// Compare Quorate with etcd and Cassandra, for a minute per load, on data of twice a node's memory
    Sustained {
        /// Run only these systems
        #[arg(long, value_delimiter = ',')]
        system: Vec<generated::System>,
        #[command(flatten)]
        options: Options,
    },
    /// Compare Quorate with etcd and Redis, at several value sizes
    Peers {
        #[command(flatten)]
        filter: peers::Filter,
        #[command(flatten)]
        options: Options,
    },
    /// Measure Quorate with more nodes and little memory
    Scale {
        /// Run only these parts
        #[arg(long, value_delimiter = ',')]
        part: Vec<scale::Part>,
        #[command(flatten)]
        options: Options,
    },
    /// Compare the time of a join beside a few reads with that of an idle one
    Join(Options),
    /// Measure p99 and errors while one node has a slow disk or stutters, beside etcd
    Sick {
        /// Run only these systems
        #[arg(long, value_delimiter = ',')]
        system: Vec<sick::System>,
        #[command(flatten)]
        options: Options,
    },
    /// Compare a linearizable bucket with an ordinary one and with etcd
    Linearizable(Options),
    /// Compare the increments of a counter bucket with quorum writes
    Counters(Options),
    /// Compare reading the newest keys of a group with a quorum GET
    Ranges(Options),
    /// Measure the cost of a secondary index to PUTs, and its queries at two bucket sizes
    Indexes(Options),
    /// Compare range reads and queries of a secondary index with Cassandra's
    Queries(Options),
    /// Compare the keys of a batch with single requests, and measure an import
    Batches {
        /// Compare with this binary
        #[arg(long, value_name = "FILE")]
        baseline: Option<PathBuf>,
        #[command(flatten)]
        options: Options,
    },
    /// Measure latency at a fixed arrival rate, alone and beside background work
    Tail {
        /// Run only beside this work
        #[arg(long, value_delimiter = ',')]
        part: Vec<tail::Part>,
        /// The length of each part but the repair and the join. Default: 300
        #[arg(long)]
        seconds: Option<u64>,
        #[command(flatten)]
        options: Options,
    },
    /// Count the instructions and allocations of small requests, and measure their CPU time and latency
    Cost {
        /// Compare with this binary
        #[arg(long, value_name = "FILE")]
        baseline: Option<PathBuf>,
        #[command(flatten)]
        options: Options,
    },
    /// Measure background work on two stores, one ten times as large as the other
    Growth {
        /// Compare with this binary, on the smaller store
        #[arg(long, value_name = "FILE")]
        baseline: Option<PathBuf>,
        /// Run only these parts
        #[arg(long, value_delimiter = ',')]
        part: Vec<growth::Part>,
        #[command(flatten)]
        options: Options,
    },
    /// Measure clients beside slow connections and under overload
    Abuse(Options),
    /// Measure the delay from a write to a key watcher, a feed watcher and a near cache
    Watch(Options),
    /// Measure the CPU per operation that TLS and tokens add
    Security(Options),
    /// Measure the CPU per write that a change feed adds
    Changes(Options),
    /// Measure the age of a follower's restore points at half of the peak write rate
    Archive(Options),
}

async fn run(mut benchmark: Benchmark) -> Result<()> {
    if let Benchmark::Requests { selection, options } = &mut benchmark {
        selection.describe_in(options);
    }
    let (options, unfiltered) = match &benchmark {
        Benchmark::Peers { filter, options } => (options, filter.is_empty()),
        Benchmark::Sick { system, options } => (options, system.is_empty()),
        Benchmark::Requests { options, .. }
        | Benchmark::Sustained { options, .. }
        | Benchmark::Scale { options, .. }
        | Benchmark::Cost { options, .. }
        | Benchmark::Growth { options, .. }
        | Benchmark::Batches { options, .. }
        | Benchmark::Tail { options, .. }
        | Benchmark::Join(options)
        | Benchmark::Linearizable(options)
        | Benchmark::Counters(options)
        | Benchmark::Indexes(options)
        | Benchmark::Queries(options)
        | Benchmark::Abuse(options)
        | Benchmark::Watch(options)
        | Benchmark::Security(options)
        | Benchmark::Changes(options)
        | Benchmark::Archive(options)
        | Benchmark::Ranges(options) => (options, false),
    };
    check_disk_space(match &benchmark {
        Benchmark::Growth { part, .. } => growth::disk_gb(options, part),
        _ if options.quick => 2.0,
        Benchmark::Counters(_)
        | Benchmark::Ranges(_)
        | Benchmark::Indexes(_)
        | Benchmark::Queries(_)
        | Benchmark::Abuse(_)
        | Benchmark::Watch(_)
        | Benchmark::Security(_)
        | Benchmark::Changes(_)
        | Benchmark::Archive(_)
        | Benchmark::Cost { .. }
        | Benchmark::Requests { .. }
        | Benchmark::Sick { .. }
        | Benchmark::Batches { .. } => 2.0,
        _ => 12.0,
    })?;
    let mut report = Report::new(options, unfiltered)?;
    let started = Instant::now();
    match &benchmark {
        Benchmark::Requests { selection, .. } => requests::run(options, selection, &report).await?,
        Benchmark::Sustained { system, .. } => generated::sustained::run(options, system, &report).await?,
        Benchmark::Peers { filter, .. } => peers::run(options, filter, &mut report).await?,
        Benchmark::Scale { part, .. } => scale::run(options, part, &report).await?,
        Benchmark::Join(_) => join::run(options, &report).await?,
        Benchmark::Sick { system, .. } => sick::run(options, system, &mut report).await?,
        Benchmark::Linearizable(_) => linearizable::run(options, &report).await?,
        Benchmark::Counters(_) => counters::run(options, &report).await?,
        Benchmark::Ranges(_) => ranges::run(options, &report).await?,
        Benchmark::Indexes(_) => indexes::run(options, &report).await?,
        Benchmark::Queries(_) => generated::queries::run(options, &report).await?,
        Benchmark::Batches { baseline, .. } => batches::run(options, baseline.as_deref(), &report).await?,
        Benchmark::Tail { part, seconds, .. } => tail::run(options, part, *seconds, &mut report).await?,
        Benchmark::Cost { baseline, .. } => cost::run(options, baseline.as_deref(), &report).await?,
        Benchmark::Growth { baseline, part, .. } => {
            growth::run(options, baseline.as_deref(), part, &mut report).await?
        }
        Benchmark::Abuse(_) => abuse::run(options, &report).await?,
        Benchmark::Watch(_) => watch::run(options, &report).await?,
        Benchmark::Security(_) => overhead::security(options, &report).await?,
        Benchmark::Changes(_) => overhead::changes(options, &report).await?,
        Benchmark::Archive(_) => archive::run(options, &report).await?,
    }
    eprintln!("finished in {} s", started.elapsed().as_secs());
    report.finish()
}

fn check_disk_space(data_gb: f64) -> Result<()> {
    let disk = rustix::fs::statvfs(process::scratch()?.path())?;
    let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| (blocks * disk.f_frsize) as f64 / 1e9);
    let reserve = total * 0.05;
    if free < data_gb + reserve {
        return Err(format!(
            "{free:.1} GB of disk are free, but the run needs {data_gb} GB plus {reserve:.1} GB for \
             node.disk_reserve; free some space or set BENCH_DIR to another disk"
        )
        .into());
    }
    Ok(())
}

/// Drops the running benchmark on a signal, which stops its servers and removes their data.
async fn run_until_signal(benchmark: Benchmark) -> Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::select! {
        result = Box::pin(run(benchmark)) => return result,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
    Err("interrupted; stopped the servers and removed their data".into())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    // `cargo bench` appends this flag.
    let benchmark = Benchmark::parse_from(std::env::args_os().filter(|argument| argument != "--bench"));
    match run_until_signal(benchmark).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
