//! The state that all Redis connections of a node share.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use super::failure::Failure;
use super::health::HealthChecks;
use super::scan::Cursors;
use super::scripts::ScriptCache;
use super::{RedisOptions, connection};
use crate::env::Env;
use crate::kv::Kv;
use crate::kv::admin::NodeView;
use crate::kv::atomic::AtomicKv;
use crate::kv::availability::Availability;
use crate::kv::keyspace::Keyspace;
use crate::listener::accept::{Protocol, ServeLimits, Stream};
use crate::listener::access::AccessControl;
use crate::listener::body_budget::BodyBudget;
use crate::listener::connections::Connection;
use crate::listener::limits::RequestLimits;
use crate::listener::response_budget::ResponseBudget;
use crate::metrics::Metrics;
use crate::redis_core::Reply;
use crate::security::Security;
use crate::types::{Bucket, Mono, Setting};

/// The parts of a node that the Redis commands use.
pub(crate) trait Backend: Kv + AtomicKv + Availability + Keyspace + NodeView {}

impl<T: Kv + AtomicKv + Availability + Keyspace + NodeView> Backend for T {}

/// A node's Redis listener.
pub(crate) struct Server {
    pub(super) node: Arc<dyn Backend>,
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
    pub(super) unordered_pipelines: bool,
    pub(super) scripts: ScriptCache,
    pub(super) cursors: Cursors,
    pub(super) health: HealthChecks,
    /// Held while a bucket is created, so that concurrent first commands share one layout change.
    pub(super) creation: tokio::sync::Mutex<()>,
    pub(super) last_client_id: AtomicI64,
    pub(super) started: Mono,
}

impl Server {
    /// Creates the listener's state. The node has validated `options`.
    pub(crate) fn new(
        node: Arc<dyn Backend>,
        options: &RedisOptions,
        limits: Setting<RequestLimits>,
        (bodies, responses): (Arc<BodyBudget>, Arc<ResponseBudget>),
        metrics: Arc<Metrics>,
        env: Env,
    ) -> Self {
        let (security, view) = (node.security(), Arc::clone(&node));
        Self {
            access: AccessControl::new(view, Arc::clone(&security), Arc::clone(&metrics), Arc::clone(&env.clock)),
            buckets: options.buckets().expect("the node checks its options before it starts"),
            refuse_cross_key: options.refuse_cross_key,
            unordered_pipelines: options.unordered_pipelines,
            scripts: ScriptCache::default(),
            cursors: Cursors::default(),
            health: HealthChecks::default(),
            creation: tokio::sync::Mutex::default(),
            last_client_id: AtomicI64::default(),
            started: env.clock.now(),
            node,
            security,
            limits,
            bodies,
            responses,
            metrics,
            env,
        }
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
            Failure::TryAgain(_) => drop(metrics.retryable_errors.inc()),
            Failure::Protocol(_) => drop(metrics.protocol_errors.inc()),
            _ => {}
        }
        Reply::error(failure.to_string())
    }
}

impl Protocol for Arc<Server> {
    fn too_many_connections(&self) -> Vec<u8> {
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
        connection::serve(Arc::clone(self), io, connection, limits)
    }
}
