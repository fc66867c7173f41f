//! Stops a node, cleanly or as a crash would.

use std::time::Duration;

use super::stop_error::{HandOverError, StopError};
use super::{drain, leave};
use crate::node::state::NodeState;
use crate::node::{Node, NodeServices};
use crate::platform::env::Bug;

/// Time in which responses can still leave an abrupt stop, such as that to a kill request.
#[cfg(feature = "http")]
const LAST_RESPONSE_TIME: Duration = Duration::from_millis(100);

pub(crate) async fn stop(handle: &Node, timeout: Duration) -> Result<(), StopError> {
    handle.host().supervisor.shutdown().await;
    let services = &handle.services();
    let node = &services.state;
    end_disk_faults(node);

    let give_up = node.env.deadline_in(timeout);
    let must_leave = !node.env.tasks.is_cancelled() && !node.env.buggify.injects(Bug::StopWithoutLeaving);
    let left = match &node.fleet {
        Some(fleet) if must_leave => {
            let merged = services.host.former_stores.finish(&node.env, timeout).await;
            let left = Box::pin(leave::leave_fleet(services, fleet, give_up.left())).await;
            let with_timeout = |error: HandOverError| HandOverError {
                timed_out_after: error.timed_out_after.and(Some(timeout)),
                ..error
            };
            merged.and(left.map_err(with_timeout))
        }
        _ => Ok(()),
    };

    drain::begin(node);
    #[cfg(feature = "http")]
    super::listeners::close_listeners(services, give_up.left()).await;
    drain::wait_until_peers_stop_forwarding(node, give_up.at).await;
    give_up.wait_until(Duration::from_millis(5), || node.coordinator.in_flight() == 0).await;

    node.peers.disconnect().await;
    let flushed = node.replica.shutdown(true).await;
    stop_tasks(node).await;
    services.host.env.tasks.shutdown().await;

    left?;
    Ok(flushed?)
}

/// Stops and empties the services of a node that will rejoin its fleet. Its transport and sockets stay open.
pub(super) async fn retire(services: &NodeServices) {
    let node = &services.state;
    drain::begin(node);
    node.env.tasks.cancel();
    node.peers.close();
    #[cfg(feature = "http")]
    super::listeners::stop_serving(services, LAST_RESPONSE_TIME).await;
    // Only writing the clean shutdown marker can fail.
    let _unmarked = node.replica.shutdown(false).await;

    stop_tasks(node).await;
    node.cache.clear();
    node.watches.clear();
    node.proposer.clear();
}

pub(crate) async fn crash(handle: &Node) {
    let host = handle.host();
    host.env.tasks.cancel();
    host.supervisor.shutdown().await;
    let node = &handle.services().state;

    end_disk_faults(node);
    #[cfg(feature = "http")]
    super::listeners::close_listeners(&handle.services(), LAST_RESPONSE_TIME).await;
    node.peers.disconnect().await;
    // Only writing the clean shutdown marker can fail.
    let _unmarked = node.replica.shutdown(false).await;
    stop_tasks(node).await;
    host.env.tasks.shutdown().await;
}

async fn stop_tasks(node: &NodeState) {
    node.env.tasks.shutdown().await;
    // A startup that was still running may have registered more handlers. Their reference cycles would keep the store open.
    node.peers.close();
}

/// Ends disk faults permanently, so that a hung storage thread can stop.
fn end_disk_faults(node: &NodeState) {
    if let Some(injection) = &node.fault_injection {
        injection.disk.disable();
    }
}
