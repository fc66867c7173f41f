//! Compares the measured binary with a release: small writes, and reads of more data than the nodes cache.

use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use futures_util::future::try_join_all;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::load::{CONNECTIONS, Load};
use crate::measurement::Measurement;
use crate::options::{Options, selected};
use crate::page_cache::PageCache;
use crate::report::{Report, number, table};
use crate::scale::STARTUP_PERIOD;
use crate::{Result, launch};

const QUICK_ROUND: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    Puts,
    Gets,
}

/// One of the two binaries, on three nodes.
struct Build {
    name: String,
    cluster: Cluster,
}

struct Comparison<'a> {
    options: &'a Options,
    baseline: &'a Path,
    rows: Vec<String>,
}

pub(crate) async fn run(options: &Options, baseline: &Path, parts: &[Part], report: &mut Report) -> Result<()> {
    let mut comparison = Comparison { options, baseline, rows: Vec::new() };
    for part in selected(parts) {
        match part {
            Part::Puts => report.check("puts", comparison.small_puts().await),
            Part::Gets => report.check("gets", comparison.large_data_set().await),
        };
    }
    let header = "Request | Version | Per second | CPU (µs) | CPU ratio | p99 (ms) | p99 ratio | \
                  KiB read from disk | Peak MiB per node | Errors";
    report.print(&[table(header, comparison.rows)]);
    Ok(())
}

impl Comparison<'_> {
    async fn small_puts(&mut self) -> Result<()> {
        let mut builds = self.start(100, &[]).await?;
        let (rounds, time) = if self.options.quick { (2, QUICK_ROUND) } else { (10, Duration::from_millis(1500)) };
        if !self.options.quick {
            sleep(STARTUP_PERIOD).await;
        }
        self.alternate(&mut builds, "PUT, 100 B", Load::insert_for(time), rounds, None).await
    }

    async fn large_data_set(&mut self) -> Result<()> {
        let mut builds = self.start(1024, &["node.durability=os".into()]).await?;
        let (most_keys, rounds, time) =
            if self.options.quick { (4_000, 1, QUICK_ROUND) } else { (2_000_000, 4, Duration::from_secs(2)) };
        let most_keys = self.options.keys.unwrap_or(most_keys);
        let mut stored = CONNECTIONS;
        for keys in [most_keys / 10, most_keys] {
            try_join_all(builds.iter_mut().map(|build| build.grow(keys - stored))).await?;
            stored = keys;
            for build in &mut builds {
                // Starts to fill the nodes' own caches.
                build.cluster.nodes.prepare(PageCache::Warm)?;
                build.cluster.measure(Load::read(time * 6)).await?;
            }
            for cache in [PageCache::Warm, PageCache::Cold] {
                let case = format!("GET among {} keys, {}", number(keys as f64), cache.name());
                self.alternate(&mut builds, &case, Load::read(time), rounds, Some(cache)).await?;
            }
        }
        Ok(())
    }

    /// Starts the baseline and then the measured binary. `--set` applies only to the latter.
    async fn start(&self, value_size: usize, settings: &[String]) -> Result<[Build; 2]> {
        let start = async |name: String, binary: &Path, settings: &[String]| -> Result<Build> {
            let plan = launch::quorate(binary, 3, settings, self.options.first_port)?;
            Ok(Build { name, cluster: Cluster::start(plan, value_size, CONNECTIONS).await? })
        };
        Ok([
            start("Last release".into(), self.baseline, settings).await?,
            start("This version".into(), self.options.quorate(), &[settings, &self.options.settings].concat()).await?,
        ])
    }

    /// Measures a load on both builds, which take turns at going first, and adds their rows.
    async fn alternate(
        &mut self,
        builds: &mut [Build; 2],
        case: &str,
        load: Load,
        rounds: usize,
        cache: Option<PageCache>,
    ) -> Result<()> {
        let mut totals = <[Measurement; 2]>::default();
        for round in 0..rounds {
            for index in [round % 2, 1 - round % 2] {
                let build = &mut builds[index];
                cache.map(|cache| build.cluster.nodes.prepare(cache)).transpose()?;
                let measurement = build.cluster.measure(load).await?;
                eprintln!("{case}, {}: {measurement}, {:.1} KiB read", build.name, measurement.kib_read_per_request());
                totals[index].add_round(measurement);
            }
        }
        for (build, total) in builds.iter().zip(&totals) {
            let with_ratio = |value: fn(&Measurement) -> f64| {
                format!("{} | {:.2}", number(value(total)), value(total) / value(&totals[0]))
            };
            let costs = [Measurement::cpu_micros, Measurement::p99_millis].map(with_ratio).join(" | ");
            let sizes =
                [total.kib_read_per_request(), build.cluster.nodes.peak_resident_mib()?].map(number).join(" | ");
            let row = format!(
                "{case} | {} | {} | {costs} | {sizes} | {}",
                build.name,
                number(total.per_second()),
                total.errors
            );
            eprintln!("{row}");
            self.rows.push(row);
        }
        Ok(())
    }
}

impl Build {
    /// Stores further keys and waits for their compaction.
    async fn grow(&mut self, keys: u64) -> Result<()> {
        let loading = self.cluster.measure(Load::insert(keys)).await?;
        eprintln!("{}: loaded {keys} keys: {loading}", self.name);
        self.cluster.nodes.settle().await;
        Ok(())
    }
}
