//! Identity and ordering of a node's process runs.

/// One process run of a node. Later runs compare greater, so older gossip state never replaces newer state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct ProcessRun {
    /// Start counter, flushed before it is advertised.
    pub generation: u64,
    /// Random nonce drawn at startup. Two nonces in one generation reveal a copied data directory. The nonce also
    /// breaks that tie identically on all nodes.
    pub boot: u64,
}

/// Generations at or above this value are treated as corrupt. No node restarts that often, and accepting one could
/// leave its node unable to exceed it.
pub(crate) const GENERATION_MAX: u64 = 1 << 48;

/// Returns a generation above both the stored one and any reported by peers, so that a node on a restored data
/// directory can still supersede its old gossip state.
#[must_use]
pub fn next_generation(persisted: u64, observed: Option<u64>) -> u64 {
    let above = |generation: u64| generation.saturating_add(1);
    above(persisted).max(observed.map_or(0, above))
}
