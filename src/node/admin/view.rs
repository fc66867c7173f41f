//! Implements [`NodeView`]: the node's own status and metrics. `inspect` builds the views of the cluster.

use std::sync::Arc;
use std::time::Duration;

use super::faults::active_faults;
use super::health::HealthCheck;
use super::metrics;
use super::regions::summarize_regions;
use super::staleness::summarize_staleness;
use crate::dynamo::cluster::JoinState;
use crate::dynamo::replica::TargetHintStats;
use crate::kv::Error;
use crate::kv::admin::{
    BucketAdmin, DegradedMember, HealthWarning, HintsLeft, NodeReport, NodeView, NodesView, Owners, RegionsView,
    ReplicasView, RingView, RoutingSource, StalenessView, Status,
};
use crate::kv::usage::Effect;
use crate::node::inspect::build_report;
use crate::node::requests::describe;
use crate::node::requests::observation::observe;
use crate::node::{Node, NodeServices};
use crate::platform::env::BoxFuture;
use crate::platform::security::Security;
use crate::protocol::ring::Layout;
use crate::protocol::types::{ObjectId, StoreId};

impl NodeView for Node {
    fn owners(&self, id: &ObjectId) -> Result<Owners, Error> {
        self.inner.state.inspector.owners(id)
    }

    fn status(&self) -> Status {
        let layout = self.inner.state.layout_manager.newest();
        let members = layout.as_ref().map_or_else(Vec::new, |layout| self.inner.state.inspector.members(layout));
        let attention = health_warnings(&self.inner, layout.as_ref());
        let hinted = |(store, waiting): (StoreId, TargetHintStats)| HintsLeft {
            node: self.inner.state.layout_manager.name(store),
            keys: waiting.keys,
        };
        let health = match self.inner.state.join_state() {
            _ if self.inner.state.is_draining() => "not_serving",
            JoinState::Serving if attention.is_empty() => "ok",
            JoinState::Serving => "degraded",
            _ => "not_serving",
        };
        Status {
            node: self.inner.state.config.node.name.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: layout.as_ref().map(|layout| layout.cluster().to_string()),
            layout: layout.as_ref().map_or(0, |layout| layout.version()),
            change: self.inner.layouts.last_change(),
            health: health.into(),
            members,
            attention,
            hints: self.inner.state.replica.hints().targets().into_iter().map(hinted).collect(),
        }
    }

    fn ring(&self) -> RingView {
        self.inner.state.inspector.ring()
    }

    fn ready(&self) -> Result<(), String> {
        self.inner.readiness.check()
    }

    fn strictly_ready(&self) -> Result<(), String> {
        self.inner.readiness.check_strictly()
    }

    fn readiness_gaps(&self) -> Vec<String> {
        self.inner.readiness.gaps()
    }

    fn refuse_if_behind(&self, writes: bool) -> Result<(), Error> {
        let metrics = &self.inner.state.metrics;
        self.inner
            .state
            .coordinator
            .reject_if_overloaded(writes)
            .inspect_err(|_| if writes { &metrics.writes } else { &metrics.reads }.record_early_rejection())
    }

    fn regions_view(&self) -> RegionsView {
        summarize_regions(&self.inner.state)
    }

    fn region_of(&self, name: &str) -> Option<String> {
        self.inner.state.inspector.region_of(name)
    }

    fn admin_addresses(&self) -> std::collections::BTreeMap<String, String> {
        self.inner.state.inspector.admin_addresses()
    }

    fn degraded_members(&self) -> Vec<DegradedMember> {
        let members = self.inner.state.inspector.degraded_members().into_iter();
        members.map(|(name, cause)| DegradedMember { name, cause: cause.as_str().into() }).collect()
    }

    fn staleness_view(&self) -> StalenessView {
        summarize_staleness(&self.inner.state)
    }

    fn nodes_view(&self, timeout: Duration) -> BoxFuture<'_, NodesView> {
        Box::pin(self.inner.state.inspector.collect_reports(|| report_of(&self.inner), timeout))
    }

    fn replicas(&self, id: ObjectId, timeout: Duration) -> BoxFuture<'_, Result<ReplicasView, Error>> {
        observe(&self.inner.state, describe::on_key("replicas", Effect::Read, &id), None, false, move |_| {
            Box::pin(async move {
                self.inner.state.ensure_serving()?;
                self.inner.state.inspector.replicas(id, timeout).await
            })
        })
    }

    fn bucket_admin(&self) -> Option<&dyn BucketAdmin> {
        Some(self)
    }

    fn routing(&self) -> Option<&dyn RoutingSource> {
        Some(self)
    }

    fn security(&self) -> Arc<Security> {
        Arc::clone(&self.inner.state.security)
    }

    fn metrics_text(&self) -> String {
        metrics::text(&self.inner.state)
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
