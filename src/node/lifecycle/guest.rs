//! Serves clients through the members of this region, while a cut keeps the fleet from admitting this instance.
//!
//! A guest has the layouts and the bucket settings, but owns nothing, so it forwards requests as any non-owner does. It
//! takes no part in gossip, and polls a member instead.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{debug, info};

use crate::dynamo::cluster::{Fleet, JoinState, LayoutSnapshot};
use crate::node::NodeServices;
use crate::node::state::NodeState;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns at once unless this node is a guest, and otherwise when it no longer is.
pub(super) async fn serve_until_admitted(services: &NodeServices) {
    let node = &services.state;
    let Some(fleet) = &node.fleet else { return };
    while let Some(snapshot) = node.layout_manager.snapshot().filter(|snapshot| snapshot.is_guest()) {
        if follow_a_member(node, fleet, &snapshot).await {
            if node.join_state() != JoinState::Serving {
                info!("serving through the members of this region until the fleet can admit this node");
            }
            // Without a majority, the members too serve by the settings that they have.
            node.settings_confirmation.layout.fetch_max(1, Ordering::AcqRel);
            node.usage.maintain();
            node.layout_manager.set_join_state(JoinState::Serving);
            services.readiness.assess_guest();
        }

        node.cluster_service.ask_for_admission(&snapshot, node.is_leaving.get());
        node.env.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Fetches the settings and the progress of a layout change. Returns whether this node can use its region's members.
async fn follow_a_member(node: &NodeState, fleet: &Fleet, snapshot: &LayoutSnapshot) -> bool {
    let hosts = fleet.answering_in_region(snapshot);
    let Some(host) = hosts.get(node.env.entropy.below(hosts.len().max(1) as u64) as usize) else { return false };
    if snapshot.chain.live().len() > 1
        && let Err(error) = node.layout_manager.catch_up(*host, 0).await
    {
        debug!(%error, "failed to fetch the layouts; retrying");
    }
    node.buckets.fetch_from(*host).await && hosts.iter().all(|host| node.peers.up().is_up(*host))
}
