//! Compares the CPU time of a key in a batch with that of a single request, and measures `quorate import`.

use std::cell::Cell;
use std::fmt::Write as _;
use std::path::Path;

use futures_util::future::try_join_all;
use quorate::kv::wire::to_base64;

use crate::case::VALUE;
use crate::client::{BUCKET, Client, Protocol};
use crate::cluster::Cluster;
use crate::load::{self, CONNECTIONS};
use crate::measurement::Measurement;
use crate::options::Options;
use crate::report::{Report, median_and_range, table};
use crate::{Result, launch, process};

const BATCH: u64 = 100;
const BATCH_CONNECTIONS: u64 = 2;
const READ_KEYS: u64 = 10_000;

#[derive(Clone, Copy, PartialEq)]
enum Verb {
    Put,
    Get,
}

/// Three nodes of one binary, and the CPU microseconds per key of each round: PUT, batched put, GET, batched get, import.
struct Subject<'a> {
    binary: &'a Path,
    cluster: Cluster,
    next_key: Cell<u64>,
    rounds: Vec<[f64; 5]>,
}

impl Subject<'_> {
    async fn add_round(&mut self, keys: u64) -> Result<()> {
        let round = [
            self.send(Verb::Put, 1, keys).await?,
            self.send(Verb::Put, BATCH, keys).await?,
            self.send(Verb::Get, 1, keys).await?,
            self.send(Verb::Get, BATCH, keys).await?,
            self.import(keys).await?,
        ];
        self.rounds.push(round.map(|seconds| seconds * 1e6 / keys as f64));
        Ok(())
    }

    /// Sends `keys` operations, `size` in each request. Returns the nodes' CPU seconds.
    async fn send(&mut self, verb: Verb, size: u64, keys: u64) -> Result<f64> {
        let next_key = &self.next_key;
        let end = next_key.get() + keys;
        let key = |index| load::key(if verb == Verb::Get { index % READ_KEYS } else { index });
        let drive = async |port| -> Result<()> {
            let mut client = Client::connect(Protocol::Quorate, port).await?;
            while next_key.get() < end {
                let first = next_key.replace(next_key.get() + size);
                match (verb, size) {
                    (Verb::Put, 1) => client.put(&format!("{}?timeout=20s", key(first)), VALUE).await?,
                    (Verb::Get, 1) => client.get(&key(first), VALUE.len()).await?,
                    _ => send_batch(&mut client, verb, (first..first + size).map(key)).await?,
                }
            }
            Ok(())
        };
        let connections = if size == 1 { CONNECTIONS } else { BATCH_CONNECTIONS };
        let load = async |_: &Cluster, port| {
            try_join_all((0..connections).map(|_| drive(port))).await.map(|_| Measurement::default())
        };
        Ok(self.cluster.measure_with(load).await?.cpu_seconds)
    }

    /// Returns the CPU seconds of the nodes and the command.
    async fn import(&mut self, keys: u64) -> Result<f64> {
        let mut rows = "id,text\n".to_owned();
        for index in self.next_key.replace(self.next_key.get() + keys)..self.next_key.get() {
            writeln!(rows, "{},{}", load::key(index), VALUE[..64].escape_ascii())?;
        }
        let scratch = process::scratch()?;
        let file = scratch.path().join("rows.csv");
        std::fs::write(&file, rows)?;

        let command_cpu = || process::cpu_seconds_of_exited_children(std::process::id());
        let before = command_cpu();
        let import = async |_: &Cluster, port| {
            let endpoint = format!("http://127.0.0.1:{port}");
            launch::command(
                self.binary,
                &["import", BUCKET, &file.to_string_lossy(), "--key", "id", "--endpoint", &endpoint],
            )
            .await?;
            Ok(Measurement::default())
        };
        Ok(self.cluster.measure_with(import).await?.cpu_seconds + command_cpu() - before)
    }
}

async fn send_batch(client: &mut Client, verb: Verb, keys: impl Iterator<Item = String>) -> Result<()> {
    let fields = match verb {
        Verb::Put => format!(r#""op":"put","value_b64":"{}""#, to_base64(VALUE)),
        Verb::Get => r#""op":"get""#.to_owned(),
    };
    let operations: Vec<_> = keys.map(|key| format!(r#"{{"bucket":"{BUCKET}","key":"{key}",{fields}}}"#)).collect();
    let body = format!(r#"{{"ops":[{}]}}"#, operations.join(","));
    let response = client.request("POST", "/v1/batch?timeout=20s", body.as_bytes()).await?;
    let text = std::str::from_utf8(&response)?;
    if text.matches(r#""status":20"#).count() == operations.len() {
        Ok(())
    } else {
        Err(format!("a batch failed: {text:.500}").into())
    }
}

pub(crate) async fn run(options: &Options, baseline: Option<&Path>, report: &Report) -> Result<()> {
    let (rounds, keys) = if options.quick { (1, 2_000) } else { (5, 20_000) };
    let mut subjects = Vec::new();
    for binary in [options.quorate()].into_iter().chain(baseline) {
        let plan = launch::quorate(binary, 3, &options.settings, options.first_port)?;
        let cluster = Cluster::start(plan, VALUE.len(), READ_KEYS).await?;
        subjects.push(Subject { binary, cluster, next_key: Cell::new(READ_KEYS), rounds: Vec::new() });
    }
    for _ in 0..rounds {
        for subject in &mut subjects {
            subject.add_round(keys).await?;
        }
    }

    let own = &subjects[0].rounds;
    let cases = [
        ("PUT", None),
        ("Put in a batch", Some(0)),
        ("GET", None),
        ("Get in a batch", Some(2)),
        ("Imported row", None),
    ];
    let rows = cases.into_iter().enumerate().map(|(case, (name, single))| {
        let ratios = |others: &[[f64; 5]], other: usize| {
            median_and_range(own.iter().zip(others).map(|(own, others)| own[case] / others[other]))
        };
        let to_single = single.map(|single| ratios(own, single)).unwrap_or_default();
        let to_baseline = subjects.get(1).map(|baseline| ratios(&baseline.rounds, case)).unwrap_or_default();
        format!("{name} | {} | {to_single} | {to_baseline}", median_and_range(own.iter().map(|round| round[case])))
    });
    report.print(&[table("Operation | CPU (µs) | ÷ single request | ÷ baseline", rows)]);
    Ok(())
}
