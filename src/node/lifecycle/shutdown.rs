//! Stops a node, cleanly or as a crash would.

use std::sync::Arc;
use std::time::Duration;

use super::drain;
use crate::node::Node;
use crate::node::state::NodeState;
use crate::platform::storage::StorageError;

pub(crate) async fn stop(handle: &Node, timeout: Duration) -> Result<(), StorageError> {
    let node = &handle.inner.state;
    end_disk_faults(node);
    drain::begin(node);
    let clock = Arc::clone(&node.env.clock);
    let give_up = clock.now() + timeout;
    #[cfg(feature = "http")]
    super::listeners::stop_listeners(handle, timeout).await;
    drain::wait_until_peers_stop_forwarding(node, give_up).await;
    while node.coordinator.in_flight() > 0 && clock.now() < give_up {
        clock.sleep(Duration::from_millis(5)).await;
    }
    node.transport.shutdown().await;
    node.peers.close();
    let flushed = node.replica.shutdown(true).await;
    node.env.tasks.shutdown().await;
    flushed
}

pub(crate) async fn crash(handle: &Node) {
    let node = &handle.inner.state;
    node.env.tasks.cancel();
    end_disk_faults(node);
    #[cfg(feature = "http")]
    super::listeners::stop_listeners(handle, Duration::from_millis(100)).await; // Lets the response to a kill request leave.
    node.transport.shutdown().await;
    node.peers.close();
    // Only writing the clean shutdown marker can fail.
    let _unmarked = node.replica.shutdown(false).await;
    node.env.tasks.shutdown().await;
}

/// Ends disk faults permanently, so that a hung storage thread can stop.
fn end_disk_faults(node: &NodeState) {
    if let Some(injection) = &node.fault_injection {
        injection.disk.disable();
    }
}
