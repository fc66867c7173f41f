//! Keeps requests from using bucket settings that this node has not confirmed (I-IN-FORCE).
//!
//! A starting node reads the settings from a majority before it serves. If it reaches none, it serves by the settings
//! that it has stored, and reads again as soon as a majority is up.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::changes::settings_error;
use crate::kv::{Error, ErrorCode};
use crate::node::state::NodeState;
use crate::platform::env::{BoxFuture, Bug};
use crate::protocol::ring::{BucketSettings, Layout};
use crate::protocol::types::{Bucket, TimeLimit};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A node's knowledge of one bucket's settings.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Knowledge {
    Confirmed,
    /// The node has what it stored before it started.
    Stored,
    /// The layout has the bucket, but the other settings have not arrived.
    Unknown,
}

fn knowledge(node: &NodeState, bucket: &Bucket) -> Knowledge {
    if node.env.buggify.injects(Bug::ServeWithoutSettings) {
        return Knowledge::Confirmed;
    }

    let confirmed = node.settings_confirmation.layout.load(Ordering::Acquire);
    let snapshot = node.layout_manager.borrow_snapshot();
    let Some(settings) = snapshot.as_ref().map(|it| it.newest().settings(bucket)) else { return Knowledge::Unknown };

    // If a majority has no settings, the creation was never acknowledged. A cache does not serve without them either way.
    let is_new = settings.is_configured() && settings.gossip_id() > confirmed && !settings.kind().is_cache();
    if is_new && !node.buckets.has_settings(bucket, settings.gossip_id()) {
        Knowledge::Unknown
    } else if confirmed == 0 {
        Knowledge::Stored
    } else {
        Knowledge::Confirmed
    }
}

/// Returns `false` if neither this node nor a peer that has answered it can have a configured bucket.
fn may_have_settings(node: &NodeState) -> bool {
    let has_buckets = |layout: Layout| layout.spec().buckets.values().any(BucketSettings::is_configured);
    (node.layout_manager.newest().is_none_or(has_buckets) || node.peers.ahead().borrow().is_some())
        && !node.env.buggify.injects(Bug::ServeWithoutSettings)
}

/// Tries to confirm the settings. A node must have passed its identity check, which tells of newer layouts.
async fn read(node: &NodeState, timeout: Duration) {
    let version = node.layout_manager.newest().map_or(0, |layout| layout.version());
    let has_majority = node.buckets.is_majority_up();
    let is_confirmed =
        if may_have_settings(node) { node.buckets.read_from_majority(timeout).await.is_ok() } else { has_majority };
    if is_confirmed {
        node.settings_confirmation.layout.fetch_max(version, Ordering::AcqRel);
    }
}

pub(crate) async fn read_at_startup(node: &NodeState) {
    read(node, STARTUP_TIMEOUT).await;
}

/// Fetches every acknowledged change of settings, for a client that must not rely on outdated ones.
pub(super) async fn read_now(node: &NodeState, timeout: Duration) -> Result<(), Error> {
    node.ensure_serving()?;
    if !node.buckets.is_majority_up() {
        let detail = "cannot confirm the settings, because a majority of the members is down; see `quorate status`";
        return Err(Error::refused(ErrorCode::QuorumUnavailable, detail));
    }

    node.buckets.read_from_majority(timeout).await.map_err(|error| settings_error(&error))
}

/// Reads until the settings are confirmed, and again whenever a request lacks some.
pub(crate) async fn run(node: &NodeState) {
    let confirmation = &node.settings_confirmation;
    loop {
        if confirmation.layout.load(Ordering::Acquire) == 0 {
            // The read is due whether or not a request wants it.
            let _ = node.env.timeout(RETRY_DELAY, confirmation.is_wanted.notified()).await;
        } else {
            confirmation.is_wanted.notified().await;
        }

        if node.buckets.is_majority_up() {
            read(node, READ_TIMEOUT).await;
        }
    }
}

/// Returns the wait that a request needs before it uses the bucket's settings, if any. It takes at most half of the time left.
pub(crate) fn wait<'a>(
    node: &'a NodeState,
    bucket: &'a Bucket,
    time: TimeLimit,
) -> Option<BoxFuture<'a, Result<(), Error>>> {
    if knowledge(node, bucket) == Knowledge::Confirmed {
        return None;
    }

    Some(Box::pin(async move {
        node.ensure_serving()?;
        let deadline = time.first_half(node.env.clock.now()).deadline;
        loop {
            match knowledge(node, bucket) {
                Knowledge::Confirmed => return Ok(()),
                Knowledge::Stored if !node.buckets.is_majority_up() => return Ok(()),
                _ if node.env.clock.now() >= deadline => return Err(unconfirmed_error(bucket)),
                _ => node.settings_confirmation.is_wanted.notify_one(),
            }
            node.env.clock.sleep(POLL_INTERVAL).await;
        }
    }))
}

fn unconfirmed_error(bucket: &Bucket) -> Error {
    let detail =
        format!("this node is waiting for the settings of bucket {bucket} from a majority of the members; retry");
    Error { retry_after: Some(RETRY_DELAY), ..Error::not_serving(detail) }
}
