//! The node's own status and metrics. `inspect` builds the views of the cluster.

use std::sync::Arc;
use std::time::Duration;

use super::faults::active_faults;
use super::health::HealthCheck;
use super::metrics;
use super::staleness::summarize_staleness;
use crate::dynamo::cluster::JoinState;
use crate::dynamo::replica::TargetHintStats;
use crate::kv::Error;
use crate::kv::admin::{
    DegradedMember, HealthWarning, HintsLeft, NodeReport, NodesView, Owners, ReplicasView, RingView, StalenessView,
    Status,
};
use crate::kv::usage::Effect;
use crate::node::inspect::build_report;
use crate::node::requests::describe;
use crate::node::{Node, NodeServices};
use crate::platform::env::BoxFuture;
use crate::platform::request::Client;
use crate::platform::security::Security;
use crate::protocol::ring::Layout;
use crate::protocol::types::{ObjectId, StoreId};

#[doc(hidden)]
impl Node {
    /// Returns the replicas of an object.
    pub fn owners(&self, id: &ObjectId) -> Result<Owners, Error> {
        let state = &self.services().state;
        state.inspector.owners(id, state.token_keys().as_deref())
    }

    /// Returns a summary of the cluster as this node sees it.
    pub fn status(&self) -> Status {
        let services = self.services();
        let node = &services.state;
        let layout = node.layout_manager.newest();
        let members = layout.as_ref().map_or_else(Vec::new, |layout| node.inspector.members(layout));
        let attention = health_warnings(&services, layout.as_ref());
        let hinted = |(store, waiting): (StoreId, TargetHintStats)| HintsLeft {
            node: node.layout_manager.name(store),
            keys: waiting.keys,
        };

        let is_serving = node.join_state() == JoinState::Serving && !node.is_draining();
        let health = if is_serving { health_while_serving(&attention) } else { "not_serving" };

        Status {
            node: node.config.node.name.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: layout.as_ref().map(|layout| layout.cluster().to_string()),
            layout: layout.as_ref().map_or(0, |layout| layout.version()),
            change: services.layouts.last_change(),
            health: health.into(),
            members,
            attention,
            hints: node.replica.hints().targets().into_iter().map(hinted).collect(),
        }
    }

    /// Returns the current partition placement.
    pub fn ring(&self) -> RingView {
        self.services().state.inspector.ring()
    }

    /// Checks that the node is ready, returning the reason if not: it accepts requests, the members that it can reach
    /// consider it up, and its replicas count toward quorums. Needs no quorum, since an isolated node still accepts
    /// writes at W = 1.
    pub fn ready(&self) -> Result<(), String> {
        self.services().readiness.check()
    }

    /// Lists what would make requests fail if another node stopped, such as members that are down or have a full disk.
    /// Stop another node only if the list is empty.
    pub fn readiness_gaps(&self) -> Vec<String> {
        self.services().readiness.gaps()
    }

    /// Sheds load: if the node would not admit a read or write now, counts the rejection and returns `overloaded` with
    /// a retry delay. Called before parsing, because an overloaded node rejects most requests.
    pub(crate) fn refuse_if_behind(&self, writes: bool) -> Result<(), Error> {
        let node = &self.services().state;
        let counters = if writes { &node.metrics.writes } else { &node.metrics.reads };
        node.coordinator.reject_if_overloaded(writes).inspect_err(|_| counters.record_early_rejection())
    }

    /// Returns the members that this node considers degraded, which may include itself.
    pub fn degraded_members(&self) -> Vec<DegradedMember> {
        let members = self.services().state.inspector.degraded_members().into_iter();
        members.map(|(name, cause)| DegradedMember { name, cause: cause.as_str().into() }).collect()
    }

    /// Returns the results of staleness sampling.
    pub fn staleness_view(&self) -> StalenessView {
        summarize_staleness(&self.services().state)
    }

    /// Collects a report from every member that responds within `timeout`.
    pub(crate) fn nodes_view(&self, timeout: Duration) -> BoxFuture<'_, NodesView> {
        self.with_services(move |services| {
            Box::pin(services.state.inspector.collect_reports(|| report_of(services), timeout))
        })
    }

    /// Reads each owner's copy of an object, waiting at most `timeout`.
    pub fn replicas(&self, id: ObjectId, timeout: Duration) -> BoxFuture<'_, Result<ReplicasView, Error>> {
        self.with_services(move |services| {
            Box::pin(async move {
                // Rate limits apply, but the request is not counted: the console repeats it while it shows a key, which
                // would make that key one of the busiest.
                let node = &services.state;
                node.usage.meter.admit(&Client::current(), &describe::on_key("replicas", Effect::Read, &id))?;
                node.ensure_serving()?;
                node.inspector.replicas(id, timeout).await
            })
        })
    }

    /// Returns the certificates and tokens that the HTTP listeners enforce.
    pub fn security(&self) -> Arc<Security> {
        Arc::clone(&self.services().state.security)
    }

    /// Refreshes all metrics and returns them in the Prometheus text format.
    pub fn metrics_text(&self) -> String {
        metrics::text(&self.services().state)
    }
}

/// Returns the node's report for the web console.
pub(crate) fn report_of(services: &NodeServices) -> NodeReport {
    let node = &services.state;
    let warnings = health_warnings(services, node.layout_manager.newest().as_ref());
    build_report(&metrics::text(node), &summarize_staleness(node), warnings, active_faults(node))
}

fn health_warnings(services: &NodeServices, layout: Option<&Layout>) -> Vec<HealthWarning> {
    HealthCheck { node: &services.state, catalog: &services.catalog, layouts: &services.layouts }.warnings(layout)
}

fn health_while_serving(warnings: &[HealthWarning]) -> &'static str {
    if warnings.iter().all(HealthWarning::is_note) { "ok" } else { "degraded" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_does_not_degrade_health() {
        let warning = |code: &str| HealthWarning { code: code.into(), ..HealthWarning::default() };
        assert_eq!(health_while_serving(&[warning("archive_omits_keys")]), "ok");
        assert_eq!(health_while_serving(&[warning("archive_omits_keys"), warning("member_down")]), "degraded");
    }
}
