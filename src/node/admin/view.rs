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
    BucketAdmin, ClockConfirmation, ConfirmedClock, DegradedMember, HealthWarning, HintsLeft, InitView, NodeReport,
    NodeView, NodesView, Owners, RegionsView, ReplicasView, RingView, RoutingSource, StalenessView, Status,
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

impl NodeView for Node {
    fn owners(&self, id: &ObjectId) -> Result<Owners, Error> {
        let state = &self.services().state;
        state.inspector.owners(id, state.token_keys().as_deref())
    }

    fn status(&self) -> Status {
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

    fn ring(&self) -> RingView {
        self.services().state.inspector.ring()
    }

    fn ready(&self) -> Result<(), String> {
        self.services().readiness.check()
    }

    fn strictly_ready(&self) -> Result<(), String> {
        self.services().readiness.check_strictly()
    }

    fn readiness_gaps(&self) -> Vec<String> {
        self.services().readiness.gaps()
    }

    fn init_cluster(&self, timeout: Duration) -> BoxFuture<'_, Result<InitView, Error>> {
        let state = Arc::clone(&self.services().state);
        Box::pin(async move { super::init::init_within(&state, timeout).await })
    }

    fn confirm_clock(&self, confirmation: ClockConfirmation) -> Result<ConfirmedClock, Error> {
        super::clock::confirm(&self.services().state, &confirmation)
    }

    fn refuse_if_behind(&self, writes: bool) -> Result<(), Error> {
        let metrics = &self.services().state.metrics;
        self.services()
            .state
            .coordinator
            .reject_if_overloaded(writes)
            .inspect_err(|_| if writes { &metrics.writes } else { &metrics.reads }.record_early_rejection())
    }

    fn regions_view(&self) -> RegionsView {
        summarize_regions(&self.services().state)
    }

    fn region_of(&self, name: &str) -> Option<String> {
        self.services().state.inspector.region_of(name)
    }

    fn admin_addresses(&self) -> std::collections::BTreeMap<String, String> {
        self.services().state.inspector.admin_addresses()
    }

    fn degraded_members(&self) -> Vec<DegradedMember> {
        let members = self.services().state.inspector.degraded_members().into_iter();
        members.map(|(name, cause)| DegradedMember { name, cause: cause.as_str().into() }).collect()
    }

    fn staleness_view(&self) -> StalenessView {
        summarize_staleness(&self.services().state)
    }

    fn nodes_view(&self, timeout: Duration) -> BoxFuture<'_, NodesView> {
        self.with_services(move |services| {
            Box::pin(services.state.inspector.collect_reports(|| report_of(services), timeout))
        })
    }

    fn replicas(&self, id: ObjectId, timeout: Duration) -> BoxFuture<'_, Result<ReplicasView, Error>> {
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

    fn bucket_admin(&self) -> Option<&dyn BucketAdmin> {
        Some(self)
    }

    fn routing(&self) -> Option<&dyn RoutingSource> {
        Some(self)
    }

    fn security(&self) -> Arc<Security> {
        Arc::clone(&self.services().state.security)
    }

    fn metrics_text(&self) -> String {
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
