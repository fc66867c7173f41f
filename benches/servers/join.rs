//! Measures client throughput before, during and after a fourth node joins.

use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::load::Load;
use crate::measurement::Measurement;
use crate::options::Options;
use crate::report::{Report, number, table};
use crate::{Result, launch};

const VALUE_SIZE: usize = 100;
const ROUND_TIME: Duration = Duration::from_secs(1);
const JOIN_DEADLINE: Duration = Duration::from_secs(600);

/// The totals of one phase.
#[derive(Default)]
struct Phase {
    puts: Measurement,
    gets: Measurement,
}

impl Phase {
    async fn measure(cluster: &mut Cluster, rounds: usize) -> Result<Self> {
        let mut phase = Self::default();
        for _ in 0..rounds {
            phase.add_round(cluster).await?;
        }
        Ok(phase)
    }

    async fn add_round(&mut self, cluster: &mut Cluster) -> Result<()> {
        self.puts.add_round(cluster.apply(Load::insert_for(ROUND_TIME)).await?);
        self.gets.add_round(cluster.apply(Load::read(ROUND_TIME)).await?);
        Ok(())
    }
}

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    let (keys, rounds) = if options.quick { (1_000, 1) } else { (100_000, 4) };
    let mut plan = launch::quorate_with_joiners(options.quorate(), 3, 1, &options.settings, options.first_port)?;
    let joiner = plan.nodes.remove(3);
    let mut cluster = Cluster::start(plan, VALUE_SIZE, keys).await?;
    let before = Phase::measure(&mut cluster, rounds).await?;

    cluster.nodes.add(&joiner)?;
    let (started, mut during) = (Instant::now(), Phase::default());
    while cluster.metric(0..1, "members").await? < 4.0 || cluster.metric(0..1, "layouts_live").await? > 1.0 {
        if started.elapsed() > JOIN_DEADLINE {
            return Err(format!("the node did not join within {JOIN_DEADLINE:?}").into());
        }
        during.add_round(&mut cluster).await?;
    }
    let seconds = started.elapsed().as_secs_f64();
    let after = Phase::measure(&mut cluster, rounds).await?;

    let phases =
        [("PUT", [&before.puts, &during.puts, &after.puts]), ("GET", [&before.gets, &during.gets, &after.gets])];
    let rows = phases.map(|(method, [before, during, after])| {
        let [during_share, after_share] = [during, after].map(|phase| phase.per_second() / before.per_second());
        format!("{method} | {during_share:.2} | {after_share:.2} | {}", during.errors + after.errors)
    });
    let objects = number((keys + before.puts.writes) as f64);
    let blocks = [
        table("Throughput, relative to before | During | After | Errors, retried", rows),
        format!("With {objects} objects of {VALUE_SIZE} B, the join takes {seconds:.0} s."),
    ];
    report.section("join", &blocks, None)
}
