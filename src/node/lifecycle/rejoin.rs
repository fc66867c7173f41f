//! Replaces the store and services of a fleet's member that was removed, while its handles and ports stay valid.
//!
//! [`Node`] lends references to its services, so they cannot be dropped while a handle from before the rejoin exists. They
//! are emptied instead, and point to their successor.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use tracing::{error, warn};

use super::builder::Stores;
use super::shutdown;
use super::startup::{self, NodeParts};
use crate::dynamo::cluster::JoinState;
use crate::node::{Config, Node, NodeOptions, NodeServices, StartError};
use crate::platform::env::{Bug, Env, Tasks};
use crate::platform::storage::Storage;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A reference to the newest services of a node.
#[derive(Clone)]
pub(crate) struct CurrentServices(pub(super) Arc<NodeServices>);

impl Deref for CurrentServices {
    type Target = NodeServices;

    fn deref(&self) -> &NodeServices {
        let mut services = &*self.0;
        while let Some(successor) = services.successor.get() {
            services = successor;
        }
        services
    }
}

/// The parts of a node that outlast a rejoin.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) env: Env,
    /// The task that rejoins. It must end before a shutdown looks up the services to stop.
    pub(super) supervisor: Tasks,
}

impl Host {
    pub(crate) fn new(env: &Env) -> Self {
        Self { env: env.clone(), supervisor: env.tasks.child() }
    }
}

/// Rejoins whenever the node has stopped serving without being asked to leave.
pub(super) fn supervise(node: &Node, mut stores: Stores) {
    let mut node = node.clone();
    let Host { env, supervisor } = node.inner.host.clone();
    supervisor.spawn(async move {
        loop {
            env.clock.sleep(POLL_INTERVAL).await;
            let Some(reason) = reason_to_rejoin(&node.inner) else { continue };
            warn!(why = reason, "discarding this node's data, and joining the fleet as a new member");
            shutdown::retire(&node.inner).await;
            let store = stores.replace_in_memory();
            match start_successor(&node.inner, stores.wrap(store)) {
                Ok(successor) => node = successor,
                Err(error) => return error!(%error, "cannot rejoin the fleet; restart this process"),
            }
        }
    });
}

/// Returns `None` unless these services are about to be replaced.
fn reason_to_rejoin(services: &NodeServices) -> Option<String> {
    let node = &services.state;
    let JoinState::Refused(reason) = node.join_state() else { return None };
    let stays = !node.is_leaving.get() && !services.host.supervisor.is_cancelled();
    (node.fleet.is_some() && stays && !node.env.buggify.injects(Bug::NoRejoin)).then_some(reason)
}

/// Runs `wait` on the node's services, and again on their successor if they are replaced.
pub(crate) async fn across_rejoins<'a, T, F>(node: &'a Node, wait: impl Fn(&'a NodeServices) -> F) -> T
where
    F: Future<Output = T>,
{
    loop {
        let services = &*node.inner;
        let result = wait(services).await;
        if reason_to_rejoin(services).is_none() {
            return result;
        }
        services.host.env.clock.sleep(POLL_INTERVAL).await;
    }
}

fn start_successor(retired: &NodeServices, storage: Arc<dyn Storage>) -> Result<Node, StartError> {
    let old = &retired.state;
    let successor = startup::start(NodeParts {
        host: retired.host.clone(),
        config: Config::clone(&old.current_config.load()),
        options: NodeOptions::clone(&old.options.load()),
        security: Arc::clone(&old.security),
        storage,
        transport: Arc::clone(&old.transport),
        fault_injection: old.fault_injection.clone(),
        fleet_memory: old.fleet.as_ref().map(|fleet| fleet.memory_for_rejoin()).unwrap_or_default(),
    })?;
    #[cfg(feature = "http")]
    super::listeners::take_over(retired).serve(&successor);
    retired.successor.get_or_init(|| Arc::clone(&successor.inner.0));
    Ok(successor)
}
