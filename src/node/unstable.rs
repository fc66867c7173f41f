//! Access for Quorate's own tests.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::DuplexStream;

use super::{Node, RedisOptions};
use crate::datatypes::btree::TreeId;
use crate::dynamo::coordinator::ListPlan;
use crate::features::transactions::scan_plan;
use crate::kv::{Error, ErrorCode};
use crate::platform::env::Pages;
use crate::platform::env::Tasks;
use crate::protocol::types::{Bucket, Key};
use crate::server::listener::accept::{Protocol, ServeLimits};
use crate::server::listener::connections::Connections;
use crate::server::listener::limits::RequestLimits;
use crate::server::listener::response_budget::{DEFAULT_LIMIT, ResponseBudget};
use crate::server::redis::Server;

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
    let responses = ResponseBudget::new(DEFAULT_LIMIT, env.clone(), node.metrics());
    let server = Server::start(node, options, RequestLimits::default().into(), Arc::default(), responses);
    RedisPort(server, env.tasks.clone())
}

/// Counts the pages and heads of a bucket's collections, at quorum.
pub async fn count_pages(node: &Node, bucket: &Bucket) -> Result<usize, Error> {
    let fetch = |after| async move {
        let plan = scan_plan(bucket.hidden(), after, Duration::from_secs(5), node.env().clock.wall());
        node.services().state.coordinator.list(&ListPlan { keys: 10_000, ..plan }).await
    };
    let mut pages = Pages::new(bytes::Bytes::new(), fetch, |page| page.upto.clone());

    let mut count = 0;
    while let Some(page) = pages.next().await? {
        if !page.gaps.is_empty() {
            return Err(Error::refused(ErrorCode::QuorumUnavailable, "too few replicas responded"));
        }
        count += page.keys.into_iter().flat_map(|(key, _)| Key::new(key)).filter(TreeId::is_part).count();
    }
    Ok(count)
}
