//! Identifies seeds by the node that answers, so that `localhost:7402` and `127.0.0.1:7402` are the same seed.

use crate::protocol::ring::bootstrap::is_name;

/// Probes that must lead back to this node, and none to another, before a seed counts as this node. A name shared by
/// several nodes must not make each of them the first seed.
const SELF_PROBES: u32 = 8;

struct Seed {
    configured: String,
    /// The address that the node there advertises, as far as known.
    advertised: String,
    /// Number of probes that led back to this node; `None` once one has reached another node.
    self_probes: Option<u32>,
}

/// The configured seeds and the addresses that their nodes advertise.
pub(super) struct Seeds {
    own_address: String,
    seeds: Vec<Seed>,
    /// Whether the seeds are the results of lookups, which have no order and can list a node twice.
    is_resolved: bool,
}

impl Seed {
    fn new(address: &str) -> Self {
        Self { configured: address.to_owned(), advertised: address.to_owned(), self_probes: Some(0) }
    }
}

impl Seeds {
    pub(super) fn new(configured: &[String], own_address: &str) -> Self {
        let seeds = configured.iter().map(|seed| Seed::new(seed)).collect();
        Self { own_address: own_address.to_owned(), seeds, is_resolved: false }
    }

    /// Replaces the seeds by the addresses that their names have now.
    pub(super) fn set_resolved(&mut self, addresses: &[String]) {
        self.is_resolved = true;
        self.seeds.retain(|seed| addresses.contains(&seed.configured));
        for address in addresses {
            if !self.seeds.iter().any(|seed| seed.configured == *address) {
                self.seeds.push(Seed::new(address));
            }
        }
    }

    /// Returns the seeds' advertised addresses, in the configured order or, if they are resolved, sorted.
    pub(super) fn advertised(&self) -> Vec<String> {
        let mut addresses: Vec<String> = self.seeds.iter().map(|seed| seed.advertised.clone()).collect();
        if self.is_resolved {
            addresses.sort_unstable();
            addresses.dedup();
        }
        addresses
    }

    /// Returns the address to dial for a seed.
    pub(super) fn configured(&self, advertised: &str) -> String {
        let seed = self.seeds.iter().find(|seed| seed.advertised == advertised);
        seed.map_or(advertised, |seed| &seed.configured).to_owned()
    }

    /// Records that a probe of `configured` reached another node, which advertises `advertised`.
    pub(super) fn reached_peer(&mut self, configured: &str, advertised: &str) {
        let is_taken = advertised == self.own_address || self.is_taken(advertised);
        let Some(seed) = self.seeds.iter_mut().find(|seed| seed.configured == configured) else { return };
        seed.self_probes = None;
        if !is_taken {
            advertised.clone_into(&mut seed.advertised);
        }
    }

    /// Records that a probe of `configured` led back to this node.
    pub(super) fn reached_self(&mut self, configured: &str) {
        let is_taken = self.is_taken(&self.own_address);
        let Some(seed) = self.seeds.iter_mut().find(|seed| seed.configured == configured) else { return };
        seed.self_probes = seed.self_probes.map(|count| count.saturating_add(1));
        let needed = if is_name(configured) { SELF_PROBES } else { 1 };
        if !is_taken && seed.self_probes >= Some(needed) {
            seed.advertised.clone_from(&self.own_address);
        }
    }

    fn is_taken(&self, advertised: &str) -> bool {
        !self.is_resolved && self.seeds.iter().any(|seed| seed.advertised == advertised)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_that_has_led_to_another_node_never_counts_as_this_node() {
        let mut seeds = Seeds::new(&["shared:1".into(), "alias:1".into()], "a:1");
        seeds.reached_peer("shared:1", "b:1");
        for _ in 0..SELF_PROBES {
            assert_eq!(seeds.advertised(), ["b:1", "alias:1"]);
            seeds.reached_self("shared:1");
            seeds.reached_self("alias:1");
        }
        assert_eq!(seeds.advertised(), ["b:1", "a:1"]);
        assert_eq!(seeds.configured("b:1"), "shared:1");
    }

    #[test]
    fn resolved_seeds_are_sorted_and_list_each_node_once() {
        let mut seeds = Seeds::new(&["all:1".into()], "b:1");
        seeds.set_resolved(&["127.0.0.1:1".into(), "127.0.0.2:1".into(), "127.0.0.3:1".into()]);
        seeds.reached_self("127.0.0.1:1");
        seeds.reached_peer("127.0.0.2:1", "a:1");
        seeds.reached_peer("127.0.0.3:1", "a:1");
        assert_eq!(seeds.advertised(), ["a:1", "b:1"]);
        seeds.set_resolved(&["127.0.0.1:1".into()]);
        assert_eq!(seeds.advertised(), ["b:1"]);
    }
}
