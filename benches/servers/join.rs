//! Measures client throughput before a fourth node joins, during its transfers, during the former owners' cleanup and
//! after it.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::load::Load;
use crate::measurement::Measurement;
use crate::options::Options;
use crate::report::{Report, number, table};
use crate::{Result, launch};

const VALUE_SIZE: usize = 100;
const ROUND_TIME: Duration = Duration::from_secs(1);
const JOIN_DEADLINE: Duration = Duration::from_secs(600);
const CLEANUP_DEADLINE: Duration = Duration::from_secs(120);
/// Time without deletions after which the cleanup has ended, and the compaction that follows it has begun.
const QUIET_TIME: Duration = Duration::from_secs(7);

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

/// Returns the number of objects that the first three nodes have cleaned up.
async fn deleted_objects(cluster: &Cluster) -> Result<f64> {
    cluster.metric(0..3, "forgotten_objects_total").await
}

/// Measures up to `max_rounds` rounds, and stops after one in which nothing was deleted. Omits that one, unless it is
/// the first.
async fn measure_cleanup(cluster: &mut Cluster, max_rounds: usize) -> Result<Phase> {
    let mut phase = Phase::measure(cluster, 1).await?;
    for _ in 1..max_rounds {
        let deleted = deleted_objects(cluster).await?;
        let round = Phase::measure(cluster, 1).await?;
        if deleted_objects(cluster).await? <= deleted {
            break;
        }
        phase.puts.add_round(round.puts);
        phase.gets.add_round(round.gets);
    }
    Ok(phase)
}

/// Lets the cleanup and its compaction finish without load, and so at full speed.
async fn finish_cleanup(cluster: &mut Cluster) -> Result<()> {
    let (started, mut last_deletion, mut deleted) = (Instant::now(), Instant::now(), 0.0);
    while last_deletion.elapsed() < QUIET_TIME {
        if started.elapsed() > CLEANUP_DEADLINE {
            return Err(format!("the cleanup did not finish within {CLEANUP_DEADLINE:?}").into());
        }
        sleep(ROUND_TIME / 4).await;
        let total = deleted_objects(cluster).await?;
        if total > deleted {
            (last_deletion, deleted) = (Instant::now(), total);
        }
    }
    cluster.measure(Load::read(ROUND_TIME / 4)).await.map(drop)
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

    let (started, deleted_before) = (Instant::now(), deleted_objects(&cluster).await?);
    let cleanup = measure_cleanup(&mut cluster, 2 * rounds).await?;
    let deleted = deleted_objects(&cluster).await? - deleted_before;
    let cleanup_rate = number(deleted / started.elapsed().as_secs_f64());
    finish_cleanup(&mut cluster).await?;
    let after = Phase::measure(&mut cluster, 2 * rounds).await?;

    let all = [&before, &during, &cleanup, &after];
    let phases = [("PUT", all.map(|phase| &phase.puts)), ("GET", all.map(|phase| &phase.gets))];
    let rows = phases.map(|(method, [before, during, cleanup, after])| {
        let shares = [(during, before), (after, before), (cleanup, after)]
            .map(|(phase, base)| format!("{:.2}", phase.per_second() / base.per_second()));
        format!("{method} | {} | {}", shares.join(" | "), during.errors + cleanup.errors + after.errors)
    });
    let objects = number((keys + before.puts.writes) as f64);
    let blocks = [
        table("Throughput | Transfers ÷ before | After ÷ before | Cleanup ÷ after | Errors, retried", rows),
        format!("With {objects} objects of {VALUE_SIZE} B, the join takes {seconds:.0} s."),
        format!("Under this load, the cleanup deletes {cleanup_rate} objects a second."),
    ];
    report.print(&blocks);
    Ok(())
}
