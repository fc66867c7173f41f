//! Access for Quorate's own tests, outside the compatibility promise.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::DuplexStream;

use super::Node;
use crate::coordinator::ListPlan;
use crate::kv::{Error, ErrorCode, LIST_BYTES};
use crate::listener::accept::{Protocol, ServeLimits};
use crate::listener::connections::Connections;
use crate::listener::limits::RequestLimits;
use crate::listener::response_budget::{DEFAULT_LIMIT, ResponseBudget};
use crate::quorum::Level;
use crate::redis::Server;
use crate::tree::TreeId;
use crate::types::{Bucket, Key};

/// Returns a connection to the node's Redis commands that needs no socket, and so works in a simulation.
#[must_use]
pub fn connect_redis(node: &Node) -> DuplexStream {
    let (env, metrics, (client, served)) = (node.env(), node.metrics(), tokio::io::duplex(64 << 10));
    let budgets = (Arc::default(), ResponseBudget::new(DEFAULT_LIMIT, env.clone(), Arc::clone(metrics)));
    let (options, limits) = (&node.options().redis, RequestLimits::default().into());
    let server =
        Arc::new(Server::new(Arc::new(node.clone()), options, limits, budgets, Arc::clone(metrics), env.clone()));
    let connection = Connections::new().open(1).expect("there is no other connection");
    env.tasks.spawn(server.serve(served, Arc::new(connection), ServeLimits::default()));
    client
}

/// Counts the pages and heads of a bucket's collections, at quorum.
pub async fn count_pages(node: &Node, bucket: &Bucket) -> Result<usize, Error> {
    let (mut count, mut after) = (0, Some(bytes::Bytes::new()));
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
        let page = node.inner.coordinator.list(&plan).await?;
        if !page.gaps.is_empty() {
            return Err(Error::refused(ErrorCode::QuorumUnavailable, "too few replicas responded"));
        }
        count += page.keys.into_iter().flat_map(|(key, _)| Key::new(key)).filter(TreeId::is_part).count();
        after = page.upto;
    }
    Ok(count)
}
