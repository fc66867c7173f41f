//! Metrics and region cuts for applications that embed nodes.

use crate::kv::Error;
use crate::kv::admin::{FaultKind, FaultRequest};
use crate::node::Node;

/// Returns a node's metrics in the Prometheus text format, as its `/metrics` route does.
#[must_use]
pub fn metrics_text(node: &Node) -> String {
    node.metrics_text()
}

/// Cut links between a region and the rest of a cluster, for tests. Dropping it restores them.
#[must_use = "dropping the cut restores the links"]
pub struct RegionCut {
    links: Vec<(Node, String)>,
}

impl RegionCut {
    /// Drops all traffic that `nodes` send or receive across the border of `region`. Pass at least all the nodes of one
    /// side. Each must be ready, and built with [`link_faults`](crate::Builder::link_faults).
    pub fn new<'a>(nodes: impl IntoIterator<Item = &'a Node>, region: &str) -> Result<Self, Error> {
        let mut cut = Self { links: Vec::new() };
        for node in nodes {
            if node.services().state.fault_injection.is_none() {
                return Err(Error::bad_parameter("a region cut needs nodes built with `link_faults`"));
            }

            let layout = node.services().state.newest_layout()?;
            let is_inside = layout.region_of(node.services().state.store()) == Some(region);
            for peer in layout.members().iter().filter(|member| (member.region == region) != is_inside) {
                node.set_fault(request(FaultKind::Cut, &peer.name))?;
                cut.links.push((node.clone(), peer.name.clone()));
            }
        }

        if cut.links.is_empty() {
            let detail = format!("no link of these nodes crosses the border of region {region:?}");
            return Err(Error::bad_parameter(detail));
        }
        Ok(cut)
    }

    /// Restores the links.
    pub fn heal(self) {}
}

fn request(kind: FaultKind, peer: &str) -> FaultRequest {
    FaultRequest { peer: Some(peer.to_owned()), ..FaultRequest::new(kind) }
}

impl Drop for RegionCut {
    fn drop(&mut self) {
        for (node, peer) in &self.links {
            let _peer_may_have_left = node.set_fault(request(FaultKind::Heal, peer));
        }
    }
}

impl std::fmt::Debug for RegionCut {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RegionCut").field("links", &self.links.len()).finish()
    }
}
