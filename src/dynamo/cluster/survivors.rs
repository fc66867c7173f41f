//! Keeps wiped seeds from creating a second cluster beside members that are not seeds.
//!
//! Those members keep connecting to the seeds' addresses. A seed that has met one does not help to create a cluster until
//! that member has stopped or is empty too. Silence proves neither. The first seed can delay the bootstrap, so that they
//! have time to connect.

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

    pub(super) fn may_still_connect(&self, now: Mono) -> bool {
        now < self.expected_by
    }

    /// Returns the result of the last [`Self::check`].
    pub(super) fn forbid_bootstrap(&self) -> bool {
        self.forbid_bootstrap.load(Ordering::Acquire)
    }

    /// Queries a member that this node has met, and returns the reason to wait unless that member is gone.
    pub(super) async fn check(&self, peers: &Peers, seeds: &[String], timeout: Duration) -> Option<String> {
        let address = peers.handshakes().member_outside(seeds);
        self.forbid_bootstrap.store(address.is_some(), Ordering::Release);
        let address = address?;
        let result = peers.call_address(&address, RequestBody::Layouts(Layouts { since: 0 }), timeout).await;
        if result.map_or_else(|error| error.found_no_listener(), |answer| answer.from.cluster.is_none()) {
            peers.handshakes().forget_member(&address);
            return None;
        }
        Some(format!(
            "no seed has answered as a member, but the node at {address} belongs to an existing cluster. To rejoin that \
             cluster, add its address to node.seeds. To create a new one, stop that node and restart the seeds"
        ))
    }
}
