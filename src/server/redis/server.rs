//! The state that all Redis connections of a node share.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use super::blocking::Lines;
use super::client_command::list_own;
use super::clients::Clients;
use super::combine::Combiner;
use super::failure::Failure;
use super::health::HealthChecks;
use super::key_counts::KeyCounter;
use super::pubsub::CHANNELS;
use super::scan::Cursors;
use super::scripts::ScriptCache;
use super::tracker::Tracker;
use super::write_ids::WriteIds;
use super::{connection, redelivery};
use crate::datatypes::redis::Reply;
use crate::features::clients::Directory;
use crate::features::pubsub::Broker;
use crate::features::watch::Watches;
use crate::kv::usage::Meter;
use crate::node::{Node, RedisOptions};
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::platform::request::{Metering, RequestContext};
use crate::platform::security::Security;
use crate::protocol::types::{Bucket, Mono, Setting};
use crate::server::listener::accept::{Protocol, ServeLimits, Stream};
use crate::server::listener::access::AccessControl;
use crate::server::listener::body_budget::BodyBudget;
use crate::server::listener::connections::Connection;
use crate::server::listener::limits::RequestLimits;
use crate::server::listener::response_budget::ResponseBudget;

const MIN_BUCKET_TIMEOUT: Duration = Duration::from_secs(5);

/// A node's Redis listener.
pub(crate) struct Server {
    pub(super) node: Node,
    pub(super) watches: Arc<Watches>,
    pub(super) broker: Arc<Broker>,
    pub(super) directory: Directory,
    pub(super) meter: Arc<Meter>,
    pub(super) access: AccessControl,
    pub(super) security: Arc<Security>,
    pub(super) limits: Setting<RequestLimits>,
    pub(super) bodies: Arc<BodyBudget>,
    pub(super) responses: Arc<ResponseBudget>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) env: Env,
    /// The bucket of each database.
    pub(super) buckets: Vec<Bucket>,
    pub(super) refuse_cross_key: bool,
    pub(super) split_transactions: bool,
    pub(super) unordered_pipelines: bool,
    pub(super) redeliver_pops: bool,
    /// Time for which a command waits for the cluster.
    pub(super) timeout: Duration,
    pub(super) error_replies: bool,
    pub(super) write_ids: Arc<WriteIds>,
    pub(super) combiner: Combiner,
    pub(super) scripts: ScriptCache,
    pub(super) cursors: Cursors,
    pub(super) health: HealthChecks,
    /// Held while a bucket is created, so that concurrent first commands share one layout change.
    pub(super) creation: tokio::sync::Mutex<()>,
    pub(super) clients: Clients,
    pub(super) lines: Lines,
    pub(super) tracker: Arc<Tracker>,
    /// One for each database.
    pub(super) key_counts: Vec<KeyCounter>,
    /// The name under which tokens have rights on channels.
    pub(super) channels: Bucket,
    pub(super) started: Mono,
}

impl Server {
    /// Creates the listener's state, and starts its background work. The node has validated `options`.
    pub(crate) fn start(
        node: &Node,
        options: &RedisOptions,
        limits: Setting<RequestLimits>,
        bodies: Arc<BodyBudget>,
        responses: Arc<ResponseBudget>,
    ) -> Arc<Self> {
        let state = &node.services().state;
        let env = state.env.clone();
        let buckets = options.buckets().expect("the node checks its options before it starts");
        let server = Arc::new(Self {
            access: AccessControl::new(node),
            refuse_cross_key: options.refuse_cross_key,
            split_transactions: options.split_transactions,
            unordered_pipelines: options.unordered_pipelines,
            redeliver_pops: options.redeliver_pops,
            timeout: options.timeout,
            error_replies: options.error_replies,
            write_ids: Arc::new(WriteIds::new(env.entropy.u64())),
            combiner: Combiner::default(),
            scripts: ScriptCache::default(),
            cursors: Cursors::default(),
            health: HealthChecks::default(),
            creation: tokio::sync::Mutex::default(),
            clients: Clients::new(&env.entropy),
            lines: Lines::default(),
            tracker: Tracker::new(node, &env),
            key_counts: buckets.iter().map(|_| KeyCounter::default()).collect(),
            channels: Bucket::new(CHANNELS).expect("the name is valid"),
            started: env.clock.now(),
            buckets,
            node: node.clone(),
            watches: Arc::clone(&state.watches),
            broker: Arc::clone(&state.broker),
            directory: Directory(state.peers.clone()),
            meter: Arc::clone(&state.usage.meter),
            security: node.security(),
            limits,
            bodies,
            responses,
            metrics: node.metrics(),
            env,
        });

        let weak = Arc::downgrade(&server);
        server.directory.serve(Arc::new(move || weak.upgrade().map_or_else(Vec::new, |server| list_own(&server))));
        if server.redeliver_pops {
            server.env.tasks.spawn(redelivery::sweep(Arc::downgrade(&server), server.env.clone()));
        }
        server
    }

    /// Returns the time limit for creating or purging a bucket, and for one page of keys.
    pub(super) fn bucket_timeout(&self) -> Duration {
        self.limits.get().timeout.max(MIN_BUCKET_TIMEOUT)
    }

    /// Converts a command's result to its reply, and counts the failures that an operator should see.
    pub(super) fn reply(&self, result: Result<Reply, Failure>) -> Reply {
        let failure = match result {
            Ok(reply) => return reply,
            Err(failure) => failure,
        };
        let metrics = &self.metrics.redis;
        match failure {
            Failure::Unknown(_) => drop(metrics.unknown_outcomes.inc()),
            Failure::TryAgain(_) | Failure::Declined(_) | Failure::Interrupted(_) => {
                metrics.retryable_errors.inc();
            }
            Failure::Protocol(_) => drop(metrics.protocol_errors.inc()),
            _ => {}
        }
        Reply::error(failure.to_string())
    }
}

impl Protocol for Arc<Server> {
    fn too_many_connections(&self, _: Option<std::net::SocketAddr>) -> Vec<u8> {
        b"-ERR max number of clients reached\r\n".to_vec()
    }

    fn response_budget(&self) -> Option<Arc<ResponseBudget>> {
        Some(Arc::clone(&self.responses))
    }

    fn serve<Io: Stream>(
        &self,
        io: Io,
        connection: Arc<Connection>,
        limits: ServeLimits,
    ) -> impl Future<Output = ()> + Send + 'static {
        // The listener meters each command, instead of the node each operation.
        let context = RequestContext { metering: Metering::Nested, ..RequestContext::default() };
        context.scope(connection::serve(Arc::clone(self), io, connection, limits))
    }
}
