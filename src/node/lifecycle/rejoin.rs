//! Replaces the store and services of a fleet's member that was removed, while its handles and ports stay valid.

use std::sync::Arc;
use std::time::Duration;

use tracing::{error, warn};

use super::builder::Stores;
use super::former_store::FormerStores;
use super::shutdown;
use super::startup::{self, NodeParts};
use crate::dynamo::cluster::{Fleet, JoinState};
use crate::node::buckets::locks::LockSupport;
use crate::node::current::{CurrentServices, Slot};
use crate::node::{Config, Node, NodeOptions, NodeServices, StartError};
use crate::platform::env::{Bug, Env, Tasks};
use crate::platform::storage::Storage;
use crate::protocol::ring::bootstrap::FoundingRule;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The parts of a node that outlast a rejoin.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) env: Env,
    /// The task that rejoins. It must end before a shutdown looks up the services to stop.
    pub(super) supervisor: Tasks,
    pub(super) former_stores: FormerStores,
}

impl Host {
    pub(crate) fn new(env: &Env) -> Self {
        Self { env: env.clone(), supervisor: env.tasks.child(), former_stores: FormerStores::default() }
    }
}

/// Rejoins whenever the node has stopped serving without being asked to leave. Returns the handle that follows the rejoins.
pub(super) fn supervise(node: &Node, mut stores: Stores) -> Node {
    let slot = Arc::new(Slot::new(Arc::clone(&node.services())));
    let handle = Node { inner: CurrentServices::Replaceable(Arc::clone(&slot)) };
    let Host { env, supervisor, former_stores } = node.host().clone();

    supervisor.spawn(async move {
        loop {
            env.clock.sleep(POLL_INTERVAL).await;
            let services = slot.current.load_full();
            let Some(reason) = reason_to_rejoin(&services) else { continue };

            warn!(why = reason, "closing this node's store, and joining the fleet as a new member");
            shutdown::retire(&services).await;
            if services.state.fleet.as_ref().is_some_and(Fleet::has_met_other_fleet)
                && let Some(layout) = services.state.layout_manager.newest()
                && let Some(storage) = stores.take_in_memory()
            {
                former_stores.add(storage, layout);
            }

            let store = stores.replace_in_memory();
            match start_successor(&services, stores.wrap(store)) {
                Ok(successor) => {
                    let services = Arc::clone(&successor.services());
                    let locks = LockSupport::new(&services.state, &services.bucket_changes);
                    services
                        .state
                        .env
                        .tasks
                        .spawn(former_stores.clone().merge_into(Arc::clone(&services.state), locks));
                    slot.current.store(services);
                }
                Err(error) => return error!(%error, "cannot rejoin the fleet; restart this process"),
            }
        }
    });
    handle
}

/// Returns `None` unless these services are about to be replaced.
fn reason_to_rejoin(services: &NodeServices) -> Option<String> {
    let node = &services.state;
    let JoinState::Refused(reason) = node.join_state() else { return None };
    let stays = !node.is_leaving.get() && !services.host.supervisor.is_cancelled();
    (node.fleet.is_some() && stays && !node.env.buggify.injects(Bug::NoRejoin)).then_some(reason)
}

/// Runs `wait` on the node's services, and again on their successor if they are replaced.
pub(crate) async fn across_rejoins<T, F>(node: &Node, wait: impl Fn(Arc<NodeServices>) -> F) -> T
where
    F: Future<Output = T>,
{
    loop {
        let services = Arc::clone(&node.services());
        let result = wait(Arc::clone(&services)).await;
        if reason_to_rejoin(&services).is_none() {
            return result;
        }
        services.host.env.clock.sleep(POLL_INTERVAL).await;
    }
}

fn start_successor(retired: &NodeServices, storage: Arc<dyn Storage>) -> Result<Node, StartError> {
    let old = &retired.state;
    let mut fleet_memory = old.fleet.as_ref().map(|fleet| fleet.memory_for_rejoin()).unwrap_or_default();
    fleet_memory.cache_watermark = old.cache.watermark_for_rejoin();

    let successor = startup::start(NodeParts {
        host: retired.host.clone(),
        config: Config::clone(&old.current_config.load()),
        options: NodeOptions::clone(&old.options.load()),
        security: Arc::clone(&old.security),
        storage,
        transport: Arc::clone(&old.transport),
        fault_injection: old.fault_injection.clone(),
        fleet_memory,
        founding: FoundingRule::AnySeeds,
    })?;
    #[cfg(feature = "http")]
    super::listeners::take_over(retired).serve(&successor);
    Ok(successor)
}
