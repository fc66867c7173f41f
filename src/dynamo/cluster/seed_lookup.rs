//! Resolves seed names in the background, so that a name with several addresses stands for all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tracing::debug;

use super::LayoutManager;
use crate::protocol::ring::bootstrap::is_name;
use crate::protocol::types::sync::Mutex;

const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of addresses kept of one name.
const MAX_ADDRESSES: usize = 10_000;

/// The configured seeds, and the result of the last lookup of each name. Clones share state.
#[derive(Clone, Debug)]
pub(super) struct SeedLookup {
    seeds: Arc<[String]>,
    /// Has no entry for a name whose last lookup failed.
    found: Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>,
    /// The names for which a lookup has ended, and none has succeeded.
    missing: Arc<Mutex<BTreeSet<String>>>,
}

impl SeedLookup {
    pub(super) fn new(seeds: &[String]) -> Self {
        Self { seeds: seeds.into(), found: Arc::default(), missing: Arc::default() }
    }

    /// Repeats the lookups until this node is a member. A member of a fleet continues.
    pub(super) fn start(&self, manager: &LayoutManager) {
        let hello = manager.inner.peers.hello();
        // A node's own name is never several nodes, whatever addresses its machine has.
        for name in self.seeds.iter().filter(|seed| is_name(seed) && **seed != hello.peer_address) {
            // The future is dropped without being polled.
            if manager.inner.peers.resolve(name).is_some() {
                manager.inner.env.tasks.spawn(self.clone().look_up(manager.clone(), name.clone()));
            }
        }
    }

    async fn look_up(self, manager: LayoutManager, name: String) {
        let env = &manager.inner.env;
        let peers = &manager.inner.peers;
        let mut has_existed = false;
        while manager.newest().is_none_or(|layout| layout.fleet().is_some()) {
            let Some(lookup) = peers.resolve(&name) else { return };
            match env.timeout(LOOKUP_TIMEOUT, lookup).await {
                Ok(Ok(found)) if !found.is_empty() => {
                    has_existed = true;
                    self.missing.lock().remove(&name);
                    self.found.lock().insert(name.clone(), of_one_family(found, &peers.hello().peer_address));
                }
                result => {
                    debug!(name, ?result, "the DNS lookup of a seed failed");
                    self.found.lock().remove(&name);
                    if !has_existed && result.is_ok() {
                        self.missing.lock().insert(name.clone());
                    }
                }
            }
            env.clock.sleep(LOOKUP_INTERVAL).await;
        }
    }

    /// Returns the addresses to dial. A name that has no known address stands for itself.
    pub(super) fn addresses(&self) -> Vec<String> {
        let found = self.found.lock();
        let expand = |seed: &String| match found.get(seed) {
            Some(addresses) if addresses.len() > 1 => addresses.iter().cloned().collect(),
            _ => vec![seed.clone()],
        };
        self.seeds.iter().flat_map(expand).collect()
    }

    /// Returns whether a seed is a name that has never had an address. A lookup that timed out does not show that.
    pub(super) fn is_missing(&self, seed: &str) -> bool {
        self.missing.lock().contains(seed)
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.seeds.iter().filter(|seed| is_name(seed)).cloned().collect()
    }

    /// Returns whether this node and another both have seed names, but none in common.
    pub(super) fn is_unrelated_to(&self, other_names: &[String]) -> bool {
        let names = self.names();
        !names.is_empty() && !other_names.is_empty() && !names.iter().any(|name| other_names.contains(name))
    }

    /// Returns the seeds, and all addresses that their lookups have found.
    pub(super) fn all_known(&self) -> Vec<String> {
        self.seeds.iter().chain(self.found.lock().values().flatten()).cloned().collect()
    }

    /// Returns whether the seed names lead to some of `addresses` and to no others. This node's own name does not count.
    pub(super) fn leads_only_to(&self, addresses: &[String], own_address: &str) -> bool {
        let found = self.found.lock();
        let names = self.names();
        let mut matches = names
            .iter()
            .filter(|name| *name != own_address)
            .filter_map(|name| {
                if addresses.contains(name) {
                    return Some(true);
                }
                Some(found.get(name)?.iter().all(|address| addresses.contains(address)))
            })
            .peekable();
        matches.peek().is_some() && matches.all(|is_match| is_match)
    }

    /// Returns the addresses of all seeds, if some seed is a name and every lookup has succeeded.
    pub(super) fn complete_listing(&self) -> Option<BTreeSet<String>> {
        let found = self.found.lock();
        let (names, literals): (Vec<&String>, Vec<&String>) = self.seeds.iter().partition(|seed| is_name(seed));
        let is_complete = !names.is_empty() && names.iter().all(|name| found.contains_key(*name));
        is_complete.then(|| found.values().flatten().chain(literals).cloned().collect())
    }
}

/// Keeps the addresses of this node's IP version, or of IPv4 if it advertises a name. A dual-stack node is listed twice.
fn of_one_family(mut found: Vec<String>, own_address: &str) -> BTreeSet<String> {
    let is_ipv6 = |address: &str| address.parse::<SocketAddr>().is_ok_and(|address| address.is_ipv6());
    let matches = |address: &String| is_ipv6(address) == is_ipv6(own_address);
    if found.iter().any(matches) {
        found.retain(matches);
    }
    found.into_iter().take(MAX_ADDRESSES).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dual_stack_name_has_the_addresses_of_one_family() {
        let found = || vec!["[::1]:1".to_owned(), "127.0.0.1:1".to_owned()];
        assert_eq!(of_one_family(found(), "n1:1"), ["127.0.0.1:1".to_owned()].into());
        assert_eq!(of_one_family(found(), "[::2]:1"), ["[::1]:1".to_owned()].into());
        assert_eq!(of_one_family(vec!["[::1]:1".into()], "127.0.0.1:1"), ["[::1]:1".to_owned()].into());
    }

    #[test]
    fn listing_needs_a_name_and_all_lookups() {
        assert_eq!(SeedLookup::new(&["127.0.0.1:1".into()]).complete_listing(), None);
        let lookup = SeedLookup::new(&["eu:1".into(), "us:1".into()]);
        lookup.found.lock().insert("eu:1".into(), ["127.0.0.1:1".into(), "127.0.0.2:1".into()].into());
        assert_eq!(lookup.addresses(), ["127.0.0.1:1", "127.0.0.2:1", "us:1"]);
        assert_eq!(lookup.complete_listing(), None);
        lookup.found.lock().insert("us:1".into(), ["127.0.0.3:1".into()].into());
        assert_eq!(lookup.complete_listing().map(|all| all.len()), Some(3));
    }
}
