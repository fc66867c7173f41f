//! Summarizes heartbeats and pending hints by region.

use std::collections::BTreeMap;

use super::Node;
use crate::kv::admin::{Reachability, RegionView, RegionsView};
use crate::kv::date;
use crate::protocol::types::StoreId;

impl Node {
    pub(super) fn summarize_regions(&self) -> RegionsView {
        let layout = self.inner.layout_manager.newest();
        let mut regions: BTreeMap<&str, Vec<StoreId>> = BTreeMap::new();
        for member in layout.iter().flat_map(|layout| layout.members()) {
            regions.entry(&member.region).or_default().push(member.store);
        }
        let regions = regions.iter().map(|(name, members)| self.summarize_region(name, members)).collect();
        let config = &self.inner.config.node;
        RegionsView { node: config.name.clone(), region: config.region.clone(), regions }
    }

    fn summarize_region(&self, name: &str, members: &[StoreId]) -> RegionView {
        let peers = &self.inner.peers;
        let up: Vec<StoreId> = members.iter().copied().filter(|store| peers.up().is_up(*store)).collect();
        let mut round_trips: Vec<_> = up.iter().filter_map(|store| peers.round_trip(*store)).collect();
        round_trips.sort_unstable();
        let hints: Vec<_> = members.iter().filter_map(|store| self.inner.replica.hints().waiting(*store)).collect();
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
}
