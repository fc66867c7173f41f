//! Measures hinted handoff: a node is killed, misses writes and restarts under load.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::load::{Load, Mix};
use crate::measurement::Measurement;
use crate::options::Options;
use crate::report::{Report, number, table};
use crate::{Result, launch};

const VALUE_SIZE: usize = 100;
const INITIAL_KEYS: u64 = 1_000;
/// Index of the node that is killed. The nodes before it stay up.
const DOWN_NODE: usize = 2;
/// Length of a round of writes during replay, and so the resolution of the replay time.
const ROUND_TIME: Duration = Duration::from_millis(500);
/// Time for replica writes in flight to fail and become hints.
const HINT_DELAY: Duration = Duration::from_secs(1);
const REPLAY_DEADLINE: Duration = Duration::from_secs(600);

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    let mut blocks = measure_replay(options).await?;
    blocks.push(measure_overwrites(options).await?);
    report.print(&blocks);
    Ok(())
}

async fn start(options: &Options) -> Result<Cluster> {
    let plan = launch::quorate(options.quorate(), 3, &options.settings, options.first_port)?;
    Cluster::start(plan, VALUE_SIZE, INITIAL_KEYS).await
}

async fn waiting_hints(cluster: &Cluster) -> Result<f64> {
    cluster.metric(0..DOWN_NODE, "hints_waiting_keys").await
}

async fn measure_replay(options: &Options) -> Result<Vec<String>> {
    let (missed, seconds) = if options.quick { (5_000, 1) } else { (200_000, 8) };
    let mut cluster = start(options).await?;
    let before = cluster.measure(Load::insert_for(Duration::from_secs(seconds))).await?;
    cluster.nodes.kill(DOWN_NODE);
    cluster.apply(Load::insert(missed)).await?;
    sleep(HINT_DELAY).await;
    let hints = waiting_hints(&cluster).await?;
    if hints == 0.0 {
        return Err("the outage left no hints".into());
    }

    cluster.nodes.restart(DOWN_NODE)?;
    let (started, mut during) = (Instant::now(), Measurement::default());
    while waiting_hints(&cluster).await? > 0.0 {
        if started.elapsed() > REPLAY_DEADLINE {
            return Err(format!("the hints were not replayed within {REPLAY_DEADLINE:?}").into());
        }
        during.add_round(cluster.apply(Load::insert_for(ROUND_TIME)).await?);
    }
    let replay_rate = hints / started.elapsed().as_secs_f64();
    let repaired = cluster.metric(0..DOWN_NODE + 1, "repair_keys_repaired_total").await?;

    // With the others down, every answer comes from the restarted node's own copy.
    (0..DOWN_NODE).for_each(|node| cluster.nodes.kill(node));
    cluster.read_all_from(DOWN_NODE, INITIAL_KEYS + before.writes + missed, VALUE_SIZE).await?;

    let rates = [("Hints replayed", replay_rate), ("Writes during replay", during.per_second())];
    let rows = rates.map(|(name, rate)| format!("{name} | {:.2}", rate / before.per_second()));
    let (hints, repaired) = (number(hints), repaired as u64);
    Ok(vec![
        table("Rate | Relative to writes before the outage", rows),
        format!("After {hints} hints, the node has every write that it missed. Anti-entropy repaired {repaired} keys."),
    ])
}

/// Shows that the number of hints depends on the keys written, not on the writes.
async fn measure_overwrites(options: &Options) -> Result<String> {
    let writes = if options.quick { 5_000 } else { 1_000_000 };
    let mut cluster = start(options).await?;
    cluster.nodes.kill(DOWN_NODE);
    cluster.apply(Load { mix: Mix::Ycsb { update_share: 1.0 }, ..Load::insert(writes) }).await?;
    sleep(HINT_DELAY).await;
    let [writes, keys, hints] = [writes as f64, INITIAL_KEYS as f64, waiting_hints(&cluster).await?].map(number);
    Ok(format!("{writes} overwrites of {keys} keys leave {hints} hints."))
}
