//! Summarizes heartbeats and pending hints by region.

use std::collections::BTreeMap;

use crate::kv::admin::{Reachability, RegionView, RegionsView};
use crate::kv::wire::date;
use crate::node::Node;
use crate::node::state::NodeState;
use crate::protocol::types::StoreId;

#[doc(hidden)]
impl Node {
    /// Returns the reachability, round-trip time and backlog of each region.
    pub fn regions_view(&self) -> RegionsView {
        let node = &self.services().state;
        let layout = node.layout_manager.newest();
        let mut regions: BTreeMap<&str, Vec<StoreId>> = BTreeMap::new();
        for member in layout.iter().flat_map(|layout| layout.members()) {
            regions.entry(&member.region).or_default().push(member.store);
        }
        let regions = regions.iter().map(|(name, members)| summarize_region(node, name, members)).collect();
        let config = &node.config.node;
        let region = layout.as_ref().and_then(|layout| layout.region_of(node.store()));
        RegionsView { node: config.name.clone(), region: region.unwrap_or(&config.region).to_owned(), regions }
    }
}

fn summarize_region(node: &NodeState, name: &str, members: &[StoreId]) -> RegionView {
    let peers = &node.peers;
    let up: Vec<StoreId> = members.iter().copied().filter(|store| peers.up().is_up(*store)).collect();
    let mut round_trips: Vec<_> = up.iter().filter_map(|store| peers.round_trip(*store)).collect();
    round_trips.sort_unstable();
    let hints: Vec<_> = members.iter().filter_map(|store| node.replica.hints().waiting(*store)).collect();

    RegionView {
        name: name.to_owned(),
        state: Reachability::of(up.len(), members.len()),
        members: members.len(),
        up: up.len(),
        rtt_us: round_trips.get(round_trips.len() / 2).and_then(|median| median.as_micros().try_into().ok()),
        backlog: hints.iter().map(|pending| pending.keys).sum(),
        oldest: hints.iter().map(|pending| pending.oldest).min().map(date::rfc3339),
    }
}
