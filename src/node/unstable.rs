//! Access for Quorate's own tests, outside the compatibility promise.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::DuplexStream;

use super::Node;
use crate::datatypes::btree::TreeId;
use crate::dynamo::coordinator::ListPlan;
use crate::kv::{Error, ErrorCode, LIST_BYTES};
use crate::platform::env::Tasks;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, Key};
use crate::server::listener::accept::{Protocol, ServeLimits};
use crate::server::listener::connections::Connections;
use crate::server::listener::limits::RequestLimits;
use crate::server::listener::response_budget::{DEFAULT_LIMIT, ResponseBudget};
use crate::server::redis::{RedisOptions, Server};

/// A Redis listener that needs no socket, and so works in a simulation.
pub struct RedisPort(Arc<Server>, Tasks);

impl RedisPort {
    /// Returns a new connection.
    #[must_use]
    pub fn connect(&self) -> DuplexStream {
        let (client, served) = tokio::io::duplex(64 << 10);
        let connection = Connections::new().open(1).expect("there is no other connection");
        self.1.spawn(self.0.serve(served, Arc::new(connection), ServeLimits::default()));
        client
    }
}

/// Creates a listener. Its connections share waiters and scripts.
#[must_use]
pub fn redis_port(node: &Node, options: &RedisOptions) -> RedisPort {
    let env = node.env();
    let metrics = node.metrics();
    let responses = ResponseBudget::new(DEFAULT_LIMIT, env.clone(), Arc::clone(metrics));
    let limits = RequestLimits::default().into();
    let server = Server::start(
        super::lifecycle::listeners::redis_services(node),
        options,
        limits,
        Arc::default(),
        responses,
        Arc::clone(metrics),
        env.clone(),
    );
    RedisPort(server, env.tasks.clone())
}

/// Counts the pages and heads of a bucket's collections, at quorum.
pub async fn count_pages(node: &Node, bucket: &Bucket) -> Result<usize, Error> {
    let mut count = 0;
    let mut after = Some(bytes::Bytes::new());
    while let Some(from) = after {
        let plan = ListPlan {
            bucket: bucket.hidden(),
            prefix: bytes::Bytes::new(),
            after: from,
            keys: 10_000,
            bytes: LIST_BYTES,
            values: false,
            r: Level::Quorum,
            timeout: Duration::from_secs(5),
            trace: None,
            now: node.env().clock.wall(),
        };
        let page = node.services().state.coordinator.list(&plan).await?;
        if !page.gaps.is_empty() {
            return Err(Error::refused(ErrorCode::QuorumUnavailable, "too few replicas responded"));
        }
        count += page.keys.into_iter().flat_map(|(key, _)| Key::new(key)).filter(TreeId::is_part).count();
        after = page.upto;
    }
    Ok(count)
}
