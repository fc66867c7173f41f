//! `quorate compact`: runs the `compaction` worker on each selected node in turn and waits for it.

use std::time::Duration;

use serde::Serialize;

use crate::cli::support::connect::{NodeResponse, TargetNodes};
use crate::cli::support::output::{Failure, Format, print, print_json, size, warn};
use crate::cli::support::series::Series;
use crate::client::Client;
use crate::kv::admin::{WorkerCommand, WorkerView};
use crate::platform::env::Env;

pub(super) const COMPACT: &str = "\
Rewrites each member's data files without deleted and overwritten values, one member at a time. Nodes keep serving.
They also compact by themselves once a tenth of their data has been purged, expired or moved away. Files that a
snapshot shares are freed only when the snapshot is deleted.

Examples:
  quorate compact
  quorate compact --node n3";

const WORKER: &str = "compaction";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The size of a node's table files and write buffers around a compaction.
#[derive(Serialize)]
struct Compacted {
    bytes_before: u64,
    bytes_after: u64,
}

pub(super) async fn compact(targets: TargetNodes) -> Result<(), Failure> {
    let as_json = targets.admin.connection.output == Some(Format::Json);
    let mut responses = Vec::new();
    let mut failure = None;
    for (node, client) in targets.clients().await? {
        match compact_node(&client).await {
            Ok(done) => {
                if !as_json {
                    print(format!("{node}: {} -> {}\n", size(done.bytes_before), size(done.bytes_after)))?;
                }
                responses.push(NodeResponse::success(node, done));
            }
            Err(error) => {
                warn("warning:", &format!("{node}: {}", error.text));
                responses.push(NodeResponse::failure(&node, &error.text));
                failure.get_or_insert(Failure { text: "not every node was compacted".into(), ..error });
            }
        }
    }
    if as_json {
        print_json(&responses)?;
    }
    failure.map_or(Ok(()), Err)
}

async fn compact_node(client: &Client) -> Result<Compacted, Failure> {
    let bytes_before = store_size(client).await?;
    // A run in progress may have passed data that was deleted since it began.
    let idle = wait_for_worker(client, |worker| worker.state == "idle").await?;
    client.control_worker(WORKER, WorkerCommand::Run).await.map_err(Failure::from_read_error)?;
    let ended = wait_for_worker(client, |worker| worker.runs != idle.runs).await?;
    match ended.error {
        Some(error) if ended.error_at != idle.error_at => Err(Failure::general(error, "fix the cause, then retry")),
        _ => Ok(Compacted { bytes_before, bytes_after: store_size(client).await? }),
    }
}

async fn wait_for_worker(client: &Client, wanted: impl Fn(&WorkerView) -> bool) -> Result<WorkerView, Failure> {
    let clock = Env::real().clock;
    loop {
        let view = client.workers().await.map_err(Failure::from_read_error)?;
        let Some(worker) = view.workers.into_iter().find(|worker| worker.name == WORKER) else {
            let text = "the node is not serving yet, keeps its data in memory, or is too old to compact on request";
            return Err(Failure::general(text, "`quorate status`"));
        };
        if wanted(&worker) {
            return Ok(worker);
        }
        if worker.state == "paused" {
            return Err(Failure::general("compaction is paused", "`quorate workers resume compaction`"));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

async fn store_size(client: &Client) -> Result<u64, Failure> {
    let series = Series::parse(&client.metrics().await.map_err(Failure::from_read_error)?);
    let gauges = ["quorate_store_table_bytes", "quorate_store_buffer_bytes"];
    Ok(gauges.into_iter().filter_map(|name| series.sum(name, &[])).sum::<f64>() as u64)
}
