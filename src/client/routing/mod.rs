//! Discovery of the cluster's members, and the choice of those that receive a request.
//!
//! Routing only saves a hop and adds nodes to fail over to. Any node can serve any request, so an outdated table is
//! harmless. No request waits for discovery: requests start it in the background, and use the configured endpoints
//! until a member's address is confirmed. An idle client sends nothing.
//!
//! `node::requests::routing` supplies the table, and checks the routed requests.

mod discovery;
mod member;
mod topology;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::sync::Mutex;

use super::Client;
use crate::protocol::types::{Mono, ObjectId};
pub(super) use member::{Member, identity_request};
use topology::Topology;

/// Minimum time between two background runs of discovery.
const RUN_INTERVAL: Duration = Duration::from_millis(500);

/// The routing state that a client's clones share.
#[derive(Default)]
pub(super) struct Router {
    topology: ArcSwapOption<Topology>,
    /// The time at which to fetch the table again. Locked while discovery runs.
    table_due: Arc<Mutex<Mono>>,
    next_run: AtomicU64,
    /// The highest layout version in a response since the table was last fetched.
    newest_layout: AtomicU64,
    /// The number of degraded members according to the latest response.
    degraded: AtomicUsize,
}

impl Router {
    /// Records the layout version in a response. A version above the table's causes a fetch.
    pub(super) fn observe_layout(&self, version: u64) {
        if version > self.newest_layout.load(Relaxed) {
            self.newest_layout.fetch_max(version, Relaxed);
        }
    }

    /// Records the number of degraded members in a response. A number other than the table's causes a fetch.
    pub(super) fn observe_degraded(&self, members: usize) {
        if members != self.degraded.load(Relaxed) {
            self.degraded.store(members, Relaxed);
        }
    }
}

impl Client {
    /// Returns a client on the same connections that uses only the configured endpoints, and discovers nothing.
    ///
    /// Use it if all requests must pass through a proxy, or to choose the node that coordinates them.
    #[must_use]
    pub fn without_routing(&self) -> Self {
        Self { routes: false, ..self.clone() }
    }

    /// Discovers the members in the client's region now, and returns the sorted names of those that it can use.
    ///
    /// Calling this is optional, because requests start discovery in the background. The list is empty if the client
    /// uses only its configured endpoints.
    pub async fn discover(&self) -> Vec<String> {
        if !self.routes {
            return Vec::new();
        }
        let mut table_due = self.inner.router.table_due.lock().await;
        *table_due = Mono::default();
        self.run_discovery(&mut table_due).await;
        let topology = self.inner.router.topology.load();
        let members = topology.iter().flat_map(|topology| topology.members());
        let mut names: Vec<_> = members.filter(|member| member.is_usable()).map(|member| member.name.clone()).collect();
        names.sort();
        names
    }

    /// Starts discovery in the background, unless it is running or has just run.
    pub(super) fn start_discovery(&self, now: Mono) {
        let router = &self.inner.router;
        if !self.routes || now.0 < router.next_run.load(Relaxed) {
            return;
        }
        router.next_run.store((now + RUN_INTERVAL).0, Relaxed);
        if let Ok(mut table_due) = Arc::clone(&router.table_due).try_lock_owned() {
            let client = self.clone();
            self.inner.env.tasks.spawn(async move { client.run_discovery(&mut table_due).await });
        }
    }

    /// Returns the members to try, in order, for a request on an object or for any other request.
    pub(super) fn choose_members(&self, id: Option<&ObjectId>) -> Vec<Arc<Member>> {
        match &*self.inner.router.topology.load() {
            Some(topology) if self.routes => topology.choose(id),
            _ => Vec::new(),
        }
    }

    /// Returns the `host:port` of the member to which a request on this object would go first.
    pub(crate) fn routed_address(&self, id: &ObjectId) -> Option<Arc<str>> {
        self.choose_members(Some(id)).first().map(|member| Arc::clone(&member.address))
    }
}
