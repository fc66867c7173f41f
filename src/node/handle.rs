//! The methods with which an application starts, uses and stops a [`Node`].

use std::sync::Arc;
use std::time::Duration;

use super::StopError;
use super::lifecycle::rejoin::{Host, across_rejoins};
use super::lifecycle::startup::{self, NodeParts};
use super::lifecycle::{drain, leave, shutdown};
use super::{Builder, Config, ConfigError, Node, NodeEvent, NodeOptions, StartError, events};
use crate::dynamo::cluster::{AutoLayout, FleetMemory, GossipSnapshot, JoinState, LayoutManager};
use crate::dynamo::repair::{self, Hints, Repaired, Scope, Scrub, Transfers};
use crate::dynamo::replica::Replica;
use crate::kv::admin::InitView;
use crate::kv::{BucketHandle, Error, HandleError};
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::platform::storage::Storage;
use crate::platform::transport::Transport;
use crate::protocol::causality::TokenKeys;
use crate::protocol::ring::bootstrap::FoundingRule;

impl Node {
    /// Returns a builder for configuring and starting a node.
    #[must_use]
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Starts a node with the given environment, storage and transport. Joining the cluster and the rollback check with
    /// peers continue in the background; see [`Node::wait_until_serving`].
    #[doc(hidden)]
    pub async fn start_on(
        env: Env,
        config: Config,
        storage: Arc<dyn Storage>,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, StartError> {
        Self::start_with_options(env, config, NodeOptions::default(), FoundingRule::AnySeeds, storage, transport)
    }

    pub(crate) fn start_with_options(
        env: Env,
        config: Config,
        options: NodeOptions,
        founding: FoundingRule,
        storage: Arc<dyn Storage>,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, StartError> {
        startup::start(NodeParts {
            host: Host::new(&env),
            config,
            options,
            security: Arc::default(),
            storage,
            transport,
            fault_injection: None,
            fleet_memory: FleetMemory::default(),
            founding,
        })
    }

    /// Returns a handle to a bucket. Buckets need no creation, so this only validates the name.
    pub fn open_bucket(&self, name: &str) -> Result<BucketHandle, HandleError> {
        BucketHandle::new(self.clone(), name)
    }

    /// Creates a new cluster from fewer than three seeds, as `quorate init` does. Beyond loopback they wait for this call,
    /// on any one of them. It changes nothing if this node has or finds a cluster.
    ///
    /// **Call it only for a cluster's first start**, never at every start: a seed that has lost its disk and cannot reach
    /// the members would create a second cluster.
    ///
    /// It waits without a time limit for all seeds to answer, and dropping the future withdraws the request. It fails if
    /// the node [knows that its cluster exists](Builder::cluster_exists) but has reached no member, or refuses to serve.
    pub async fn init(&self) -> Result<InitView, Error> {
        let state = Arc::clone(&self.services().state);
        super::admin::overrides::init(&state).await
    }

    /// Waits until this node is ready: the members that it can reach consider it up, and its replicas count toward
    /// quorums. In a rolling restart, the next node may then be stopped. Fails if the node refuses to join or stops.
    ///
    /// There is no time limit. A new cluster waits for its seeds, and perhaps for [`Node::init`]. A new or emptied node
    /// waits for its data. Members that are down delay it by 5 seconds, or 15 if all are. `/readyz` on the
    /// admin port gives the reason for the wait, and lists what a ready node lacks.
    pub async fn wait_until_ready(&self) -> Result<(), Error> {
        across_rejoins(self, |services| async move { services.readiness.wait().await }).await
    }

    /// Returns at once whether this node is [ready](Self::wait_until_ready). Use it to answer a readiness probe.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.services().readiness.check().is_ok()
    }

    /// Returns a stream of the changes of membership, and of a fleet's data losses. It begins with the current members, any
    /// unaccepted loss and, on a fleet's first members, [`NodeEvent::StartedEmpty`]. It ends when the node stops.
    ///
    /// A consumer that falls behind gets the net change: it may miss a member that came and went, but never a loss.
    pub fn events(&self) -> impl futures_util::Stream<Item = NodeEvent> + Send + Unpin + use<> {
        events::stream(self)
    }

    /// Stops accepting client requests. Requests in flight continue.
    pub fn drain(&self) {
        drain::begin(&self.services().state);
    }

    /// Hands this node's data to the other members, and removes the node from the cluster permanently. The node refuses
    /// client requests from the start. Afterwards, shut it down; its data directory cannot join again.
    ///
    /// There is no time limit. It fails, and the node serves again, if no other member stays, too few replicas are up, or
    /// a bucket would lose its only region. Dropping the future does not undo a change that has begun.
    pub async fn leave(&self) -> Result<(), Error> {
        Box::pin(leave::leave(&self.services())).await
    }

    /// Reopens the store buckets of a fleet that may have lost writes, with the data that is left. It does nothing if
    /// there is no loss. It fails outside a fleet, and while members that the fleet cannot spare are missing but not removed yet.
    pub async fn accept_data_loss(&self) -> Result<(), Error> {
        Box::pin(self.services().layouts.accept_loss()).await.map(drop)
    }

    /// Returns the options in effect.
    #[must_use]
    pub fn options(&self) -> Arc<NodeOptions> {
        self.services().state.options.load_full()
    }

    /// Applies new limits, rate limits and secrets. Settings that need a restart are ignored
    /// ([`Config::apply_reloadable`]). An invalid configuration changes nothing.
    ///
    /// Peer connections stay open, except that those that may have used a removed secret are reopened.
    pub fn reconfigure(&self, wanted: &Config) -> Result<(), ConfigError> {
        self.services().reloader.reconfigure(wanted)
    }

    /// Rereads the file of [`Builder::origin_headers_file`], as SIGHUP does for a server. An invalid file changes
    /// nothing.
    pub fn reload_origin_headers(&self) -> Result<(), ConfigError> {
        self.services().reloader.reload_origin_headers()
    }

    /// Rereads the certificate, key, CA and token files, as SIGHUP does for a server. If one is invalid, only a valid
    /// token file takes effect.
    pub fn reload_credentials(&self) -> Result<(), ConfigError> {
        self.services().reloader.reload_credentials()
    }

    /// Returns the bound address of the client HTTP listener, if the node has one.
    #[cfg(feature = "http")]
    #[must_use]
    pub fn client_addr(&self) -> Option<std::net::SocketAddr> {
        self.services().listeners.get()?.client_addr
    }

    /// Returns the bound address of the admin HTTP listener, if the node has one.
    #[cfg(feature = "http")]
    #[must_use]
    pub fn admin_addr(&self) -> Option<std::net::SocketAddr> {
        self.services().listeners.get()?.admin_addr
    }

    /// Returns the bound address of the Redis listener, if the node has one.
    #[cfg(feature = "redis")]
    #[must_use]
    pub fn redis_addr(&self) -> Option<std::net::SocketAddr> {
        self.services().listeners.get()?.redis_addr
    }

    /// Calls [`Node::shutdown_within`] with 30 seconds.
    pub async fn shutdown(&self) -> Result<(), StopError> {
        self.shutdown_within(Duration::from_secs(30)).await
    }

    /// Shuts down gracefully: drains, waits up to `timeout` for requests in flight, flushes, and records a clean
    /// shutdown.
    ///
    /// A fleet's member also hands over its data and leaves. If that takes longer than `timeout`, it stops as if it had
    /// crashed and returns [`StopError::HandOver`].
    pub async fn shutdown_within(&self, timeout: Duration) -> Result<(), StopError> {
        shutdown::stop(self, timeout).await
    }

    /// Shuts down as [`Node::shutdown_within`] does.
    pub async fn stop(&self, timeout: Duration) -> Result<(), StopError> {
        self.shutdown_within(timeout).await
    }

    /// Simulates a crash: drops all work in flight and does not record a clean shutdown.
    #[doc(hidden)]
    pub async fn crash(&self) {
        shutdown::crash(self).await;
    }

    /// Simulates an overload, in which the node admits no operation, or ends it.
    #[doc(hidden)]
    pub fn set_overloaded(&self, is_overloaded: bool) {
        let state = &self.services().state;
        let limit = if is_overloaded { 0 } else { state.current_config.load().node.max_operations };
        state.coordinator.set_max_in_flight(limit);
    }

    /// Returns whether the node is starting, waiting to join, serving or refusing to join.
    #[must_use]
    pub fn join_state(&self) -> JoinState {
        self.services().state.join_state()
    }

    /// Returns the partition transfer worker, or `None` before the node is a member.
    #[must_use]
    #[doc(hidden)]
    pub fn transfers(&self) -> Option<Transfers> {
        self.services().state.transfers().cloned()
    }

    /// Returns the worker that proposes automatic layout changes, or `None` before the node is a member.
    #[must_use]
    #[doc(hidden)]
    pub fn auto_layout(&self) -> Option<AutoLayout> {
        self.services().state.auto_layout().cloned()
    }

    /// Returns the token signing keys, or `None` before the node is in a cluster.
    #[must_use]
    #[doc(hidden)]
    pub fn token_keys(&self) -> Option<Arc<TokenKeys>> {
        self.services().state.token_keys()
    }

    /// Runs anti-entropy with the other owners now and repairs any differences. Does nothing before the node is
    /// serving.
    pub async fn repair(&self, scope: Scope) -> Repaired {
        match self.services().state.workers.get() {
            Some(workers) => workers.anti_entropy.repair(scope).await,
            None => Repaired::default(),
        }
    }

    /// Waits until the node is serving or has permanently failed to join, and returns that state.
    pub async fn wait_until_serving(&self) -> JoinState {
        across_rejoins(self, |services| async move {
            let mut join_state = services.state.layout_manager.watch();
            loop {
                let state = join_state.borrow_and_update().clone();
                if matches!(state, JoinState::Serving | JoinState::Refused(_)) || join_state.changed().await.is_err() {
                    return state;
                }
            }
        })
        .await
    }

    /// Returns the node's metrics.
    #[must_use]
    #[doc(hidden)]
    pub fn metrics(&self) -> Arc<Metrics> {
        Arc::clone(&self.services().state.metrics)
    }

    /// Returns the node's clock, random source and task spawner.
    #[must_use]
    #[doc(hidden)]
    pub fn env(&self) -> &Env {
        &self.host().env
    }

    /// Returns the local replica.
    #[must_use]
    #[doc(hidden)]
    pub fn replica(&self) -> Replica {
        self.services().state.replica.clone()
    }

    /// Returns the node metadata received by gossip.
    #[must_use]
    #[doc(hidden)]
    pub fn gossip_state(&self) -> Arc<GossipSnapshot> {
        self.services().state.gossiper.snapshot()
    }

    /// Returns the layout manager. It has no layout until the node is in a cluster.
    #[must_use]
    #[doc(hidden)]
    pub fn layouts(&self) -> LayoutManager {
        self.services().state.layout_manager.clone()
    }

    /// Returns the hinted handoff worker, or `None` before the node is a member.
    #[must_use]
    #[doc(hidden)]
    pub fn hints(&self) -> Option<Hints> {
        self.services().state.workers.get().map(|workers| workers.hints.clone())
    }

    /// Returns the report of the current or last scrub, or `None` before the node is a member.
    #[must_use]
    #[doc(hidden)]
    pub fn scrub_report(&self) -> Option<repair::Report> {
        self.services().state.workers.get().and_then(|workers| workers.scrub.as_ref()).map(Scrub::report)
    }

    #[cfg(feature = "sim")]
    pub(crate) fn peers(&self) -> crate::dynamo::peers::Peers {
        self.services().state.peers.clone()
    }

    #[cfg(feature = "sim")]
    pub(crate) fn reloader(&self) -> super::lifecycle::reconfigure::Reloader {
        self.services().reloader.clone()
    }

    #[cfg(feature = "cli")]
    pub(crate) fn awaits_operator(&self) -> bool {
        self.services().readiness.awaits_operator()
    }
}
