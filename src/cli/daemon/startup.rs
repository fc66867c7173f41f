//! Reports a server's progress toward readiness to the service manager.

use std::time::Duration;

use super::notify::ServiceManager;
use crate::dynamo::cluster::JoinState;
use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time in which an empty node must have found an existing cluster. After it, the node is assumed to await a new one.
const DISCOVERY_TIME: Duration = Duration::from_secs(3);
const EXTENSION_INTERVAL: Duration = Duration::from_secs(10);
/// Start time that a node requests at each extension. A rebuild, or the wait to join, has no upper bound.
const EXTENSION: Duration = Duration::from_secs(120);

/// Reports why the node is not ready, until it is. `clients` is the address of its client listener.
///
/// The start also completes if the node awaits the other nodes of a new cluster or an operator's plan. A script that
/// starts nodes one after another would otherwise deadlock. So it does if the node refuses to join, to keep its admin API up.
pub(crate) async fn report_until_ready(node: &Node, manager: &ServiceManager, clients: &str) {
    let clock = &node.env().clock;
    let began = clock.now();
    let mut reported = String::new();
    let mut extend_at = began;
    let mut has_started = false;
    while let Err(reason) = node.ready() {
        let status = format!("not ready: {reason}");
        let now = clock.now();
        let is_refused = matches!(node.join_state(), JoinState::Refused(_));
        if !has_started && (is_refused || now.since(began) >= DISCOVERY_TIME && node.awaits_operator()) {
            manager.ready(&status);
            has_started = true;
        } else if !has_started && now >= extend_at && node.join_state() != JoinState::Starting {
            manager.extend_start(EXTENSION, &status);
            extend_at = now + EXTENSION_INTERVAL;
        } else if status != reported {
            manager.status(&status);
        }
        reported = status;
        clock.sleep(POLL_INTERVAL).await;
    }
    manager.ready(&format!("serves clients on {clients}"));
}
