//! Stops a node, cleanly or as a crash would.

use std::fmt::{self, Display};
use std::time::Duration;

use super::{drain, leave};
use crate::node::state::NodeState;
use crate::node::{Node, NodeServices};
use crate::platform::env::Bug;
use crate::platform::storage::StorageError;

/// Time in which responses can still leave an abrupt stop, such as that to a kill request.
#[cfg(feature = "http")]
const LAST_RESPONSE_TIME: Duration = Duration::from_millis(100);

/// The reason that a node did not stop cleanly. It has stopped anyway. See [`Node::shutdown`](crate::Node::shutdown).
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StopError {
    /// A member of a fleet did not hand over its data, so the fleet treats the stop as a crash.
    #[error(transparent)]
    HandOver(#[from] HandOverError),
    /// The store could not be flushed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A hand-over that did not finish.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub struct HandOverError {
    /// The timeout of the stop, if it has passed. With `None`, more time would not have helped.
    pub timed_out_after: Option<Duration>,
    /// The last obstacle, as a message for people.
    pub cause: String,
}

impl Display for HandOverError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("this node did not hand over its data")?;
        if let Some(timeout) = self.timed_out_after {
            write!(f, " within {timeout:?}")?;
        }
        write!(f, ", so the fleet treats its stop as a crash: {}", self.cause)
    }
}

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
