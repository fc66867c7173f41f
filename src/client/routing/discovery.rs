//! Fetches the routing table and checks the members' addresses.
//!
//! The client's region is that of its first configured endpoint that responds. If that endpoint fails, its region's
//! members supply the table, so that `local_` levels keep their meaning while any of them is up.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use reqwest::Method;

use super::member::Member;
use super::topology::{TableSource, Topology};
use crate::client::attempt::Request;
use crate::client::retry::{Failure, is_worth_retrying};
use crate::client::target::Target;
use crate::client::{Client, decode_json};
use crate::kv::admin::RoutingTable;
use crate::protocol::types::Mono;

/// Time between two fetches of the table.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The same during a layout change, or if no node responded.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The same if the endpoint serves no table, as when a proxy or the token's rights refuse it.
const UNSUPPORTED_INTERVAL: Duration = Duration::from_secs(60);
/// Time limit of one fetch, and of one address check.
const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_CONCURRENT_CHECKS: usize = 64;

enum FetchError {
    /// The node cannot serve a table now.
    Unavailable,
    /// The node does not serve a table to this client.
    Unsupported,
}

impl Client {
    /// Does the work that is due.
    pub(super) async fn run_discovery(&self, table_due: &mut Mono) {
        let router = &self.inner.router;
        let clock = &self.inner.env.clock;
        self.check_addresses().await;
        let known = router.topology.load_full();
        let newest_layout = router.newest_layout.swap(0, Relaxed);
        let degraded = router.degraded.load(Relaxed);
        if clock.now() >= *table_due || known.as_ref().is_some_and(|known| known.is_behind(newest_layout, degraded)) {
            let interval = self.refresh_table(known.as_deref(), newest_layout).await;
            *table_due = clock.now() + interval;
            self.check_addresses().await;
        }
    }

    /// Replaces the table with the first one that is not outdated. Returns the time until the next fetch.
    async fn refresh_table(&self, known: Option<&Topology>, newest_layout: u64) -> Duration {
        let inner = &*self.inner;
        let uses_tls = inner.endpoints.iter().any(|endpoint| endpoint.scheme() == "https");
        let members = known.map(|known| known.choose(None)).unwrap_or_default();
        let home = known.map_or(0, |known| known.home);
        let mut sources: Vec<_> = (0..inner.endpoints.len()).map(|index| (index, None)).collect();
        // The endpoint may be a degraded member, so the healthy ones then come before it.
        let position = if known.is_some_and(|known| known.degraded() > 0) { home } else { home + 1 };
        sources.splice(position..position, members.into_iter().map(|member| (home, Some(member))));
        let is_outdated = |table: &RoutingTable| {
            known.is_some_and(|known| {
                (&known.table.cluster, &known.table.region) == (&table.cluster, &table.region)
                    && table.layout < known.table.layout.max(newest_layout)
            })
        };
        let mut is_home_reachable = false;
        for (index, member) in sources {
            if index > home && is_home_reachable {
                break;
            }
            let target = member.map_or(Target::Endpoint(index), Target::Member);
            let source = TableSource { url: target.url(inner), home: index, uses_tls };
            match self.fetch_table(&target).await {
                Ok(table) if is_outdated(&table) => is_home_reachable = true,
                Ok(table) => {
                    let interval = if table.changing { RETRY_INTERVAL } else { REFRESH_INTERVAL };
                    inner.router.topology.store(Topology::new(table, source, known).map(Arc::new));
                    return interval;
                }
                // A later endpoint may be in another region, so its table cannot replace this one's.
                Err(FetchError::Unsupported) if matches!(target, Target::Endpoint(_)) => {
                    inner.router.topology.store(None);
                    return UNSUPPORTED_INTERVAL;
                }
                Err(_) => {}
            }
        }
        RETRY_INTERVAL
    }

    /// Returns the table of the first endpoint that responds, without routing by it.
    #[cfg(feature = "cli")]
    pub(crate) async fn routing_table(&self) -> Result<RoutingTable, crate::kv::Error> {
        self.fetch_json(crate::client::Route::AnyNode, table_request()).await
    }

    async fn fetch_table(&self, target: &Target<'_>) -> Result<RoutingTable, FetchError> {
        let request = table_request();
        match self.inner.env.timeout(TIMEOUT, target.send(&self.inner, &request, None)).await {
            Ok(Ok(response)) => decode_json(&response).map_err(|_| FetchError::Unsupported),
            Ok(Err(Failure::Rejected(error))) if !is_worth_retrying(&error) => Err(FetchError::Unsupported),
            _ => Err(FetchError::Unavailable),
        }
    }

    /// Checks the unconfirmed members whose backoff has ended. Each is usable as soon as its own check passes.
    async fn check_addresses(&self) {
        let topology = self.inner.router.topology.load_full();
        let now = self.inner.env.clock.now();
        let members = topology.iter().flat_map(|topology| topology.members());
        let due: Vec<_> = members.filter(|member| member.is_check_due(now)).cloned().collect();
        stream::iter(due).for_each_concurrent(MAX_CONCURRENT_CHECKS, |member| self.check_address(member)).await;
    }

    async fn check_address(&self, member: Arc<Member>) {
        let inner = &*self.inner;
        let check = async { member.has_identity(inner).await && member.accepts_token(inner).await };
        let passed = inner.env.timeout(TIMEOUT, check).await.unwrap_or(false);
        if !passed {
            tracing::debug!(member = member.name, address = &*member.address, "cannot use an advertised address");
        }
        member.record_check(passed, inner.env.clock.now());
    }
}

fn table_request() -> Request {
    Request::new(Method::GET, ("/v1/routing".to_owned(), Vec::new()))
}
