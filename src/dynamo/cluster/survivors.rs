//! Keeps wiped seeds from creating a second cluster beside members that are not seeds.
//!
//! Those members keep connecting to the seeds' addresses. A seed that has met one does not help to create a cluster until
//! that member has lost its data too. A member that is silent or stopped may return. The first seed can delay the
//! bootstrap, so that the members have time to connect.
//!
//! This depends on timing, so it only protects nodes that have not been told that their cluster exists.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::dynamo::peers::Peers;
use crate::platform::transport::messages::RequestBody;
use crate::platform::transport::messages::layouts::Layouts;
use crate::protocol::types::Mono;

/// Tracks whether a surviving member forbids a new cluster.
pub(super) struct Survivors {
    forbid_bootstrap: AtomicBool,
    /// The time by which a member that can reach this node has connected to it.
    expected_by: Mono,
}

impl Survivors {
    pub(super) fn new(expected_by: Mono) -> Self {
        Self { forbid_bootstrap: AtomicBool::new(false), expected_by }
    }

    /// Returns the reason to wait while a member may still connect.
    pub(super) fn delay_reason(&self, now: Mono) -> Option<String> {
        (now < self.expected_by).then(|| "waiting for a moment, in case a cluster already exists".into())
    }

    /// Returns the result of the last [`Self::check`].
    pub(super) fn forbid_bootstrap(&self) -> bool {
        self.forbid_bootstrap.load(Ordering::Acquire)
    }

    /// Queries the members that this node has met, and returns the reason to wait unless all have lost their data.
    pub(super) async fn check(&self, peers: &Peers, seeds: &[String], timeout: Duration) -> Option<String> {
        while let Some((address, store)) = peers.handshakes().member_outside(seeds) {
            self.forbid_bootstrap.store(true, Ordering::Release);
            let result = peers.call_address(&address, RequestBody::Layouts(Layouts { since: 0 }), timeout).await;
            // A member that is starting names no cluster either, but it has kept its store ID.
            let is_wiped = result.is_ok_and(|answer| answer.from.cluster.is_none() && answer.from.store != store);
            if !is_wiped {
                return Some(format!(
                    "no seed has answered as a member, but the node at {address} belongs to an existing cluster. To \
                     rejoin that cluster, add its address to node.seeds, or set node.membership.cluster_exists. To \
                     create a new one, stop that node and restart the seeds"
                ));
            }
            peers.handshakes().forget_member(&address);
        }
        self.forbid_bootstrap.store(false, Ordering::Release);
        None
    }
}
