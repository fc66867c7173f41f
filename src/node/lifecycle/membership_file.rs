//! The file by which a node that has lost its store still knows that its cluster exists (I-ONE).
//!
//! Only its existence counts. A sole member keeps none, because its cluster ends with its store.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use tracing::warn;

use crate::dynamo::cluster::ClusterEvidence;
use crate::node::NodeOptions;
use crate::node::state::NodeState;

/// The file's default name, in the data directory.
pub(crate) const MEMBERSHIP_FILE: &str = "membership";

const CONTENT: &str = "\
This Quorate node belongs to a cluster with other members. While this file exists, the node creates no new cluster
when it starts with an empty store. Delete it only if no member has data any more.
";

/// Time after which a failed update is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5);

fn configured_path(options: &NodeOptions) -> Option<PathBuf> {
    if options.fleet.ephemeral { None } else { options.membership_file.clone() }
}

/// Returns the reason that this node must not create a cluster, if any. A file that cannot be examined may exist.
pub(super) fn find_evidence(options: &NodeOptions) -> Option<ClusterEvidence> {
    if options.cluster_exists {
        return Some(ClusterEvidence::Setting);
    }

    configured_path(options).filter(|path| path.try_exists().unwrap_or(true)).map(ClusterEvidence::File)
}

/// Starts the task that creates and removes the file as the members change.
pub(super) fn start(node: &Arc<NodeState>) {
    if let Some(path) = configured_path(&node.options.load()) {
        node.env.tasks.spawn(maintain(Arc::clone(node), path));
    }
}

async fn maintain(node: Arc<NodeState>, path: PathBuf) {
    let mut layouts = node.layout_manager.changes();
    let mut join_state = node.layout_manager.watch();
    let mut exists = None;
    loop {
        let has_replaced = node.peers.handshakes().older_cluster.get().is_some();
        let is_needed = node.layout_manager.newest().map(|layout| has_replaced || layout.members().len() > 1);
        if let Some(is_needed) = is_needed.filter(|is_needed| exists != Some(*is_needed)) {
            let target = path.clone();
            let result = tokio::task::spawn_blocking(move || update(&target, is_needed)).await;
            if let Err(error) = result.unwrap_or_else(|error| Err(error.into())) {
                report_failure(&node, &path, error);
                exists = None;
                node.env.clock.sleep(RETRY_DELAY).await;
                continue;
            }
            *node.membership_file_error.lock() = None;
            exists = Some(is_needed);
        }

        let changed = tokio::select! {
            biased;
            changed = layouts.changed() => changed,
            changed = join_state.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Keeps the error for the node's status, and logs the first of a series.
fn report_failure(node: &NodeState, path: &Path, error: io::Error) {
    let mut latest = node.membership_file_error.lock();
    if latest.is_none() {
        warn!(%error, path = %path.display(), "cannot update node.membership.file, which keeps an emptied node from creating a cluster");
    }
    *latest = Some(error);
}

fn update(path: &Path, is_needed: bool) -> io::Result<()> {
    if path.try_exists()? == is_needed {
        return Ok(());
    }

    if is_needed {
        fs::write(path, CONTENT)?;
        fs::File::open(path)?.sync_all()?;
    } else if CONTENT.as_bytes().starts_with(&fs::read(path)?) {
        // Any other content means that the setting names the wrong file.
        fs::remove_file(path)?;
    }

    let path = std::path::absolute(path)?;
    fs::File::open(path.parent().unwrap_or(&path))?.sync_all()
}
