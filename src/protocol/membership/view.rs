//! One node's copy of the gossip state of all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::exchange::{MissingState, pack_delta};
use super::state::finalize_u128;
use super::{
    Delta, Digest, DigestEntry, DigestScope, GENERATION_MAX, GossipState, KNOWN_MAX, Name, NodeDelta, ProcessRun, Push,
    REMOVED_MAX,
};
use super::{SetValueError, next_generation};
use crate::protocol::types::{Mono, NodeId};

/// Size at which a view stops admitting non-members.
pub(crate) const NODES_MAX: usize = 4096;
/// Inactivity after which a non-member expires from the view. A node waiting to join must update a value more often
/// than this.
pub(crate) const FORGET_AFTER: Duration = Duration::from_secs(3600);

/// Hash of a whole gossip view. It opens an exchange, which ends there if both hashes match.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ViewHash(pub [u8; 16]);

/// An event from a gossip exchange that the caller should handle.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GossipEvent {
    /// A node's state was added or updated.
    Changed(NodeId),
    /// A node, possibly this one, was permanently removed.
    Removed(NodeId),
    /// A peer has newer state for this node than it has itself, so its disk or memory was rolled back. The caller must
    /// flush generation `raise_to`, then call [`GossipView::start_new_run`].
    Surpassed {
        /// The run that the peer reported.
        heard: ProcessRun,
        /// A generation above the reported one.
        raise_to: u64,
    },
    /// Two runs share a generation, so a data directory was copied. For the local node, `Surpassed` is also emitted.
    Twins {
        /// The node.
        node: NodeId,
        /// The previously known run and the newly seen one.
        lives: [ProcessRun; 2],
    },
    /// Invalid state for the node was received and ignored.
    Malformed(NodeId),
}

/// A node's gossip state and the age of its last activity.
#[derive(Clone, Hash, Debug)]
struct ViewEntry {
    state: Arc<GossipState>,
    /// This entry's contribution to the view hash.
    fingerprint: u128,
    /// Time of receipt. Stored separately from `age`, which may exceed a young process's monotonic clock.
    at: Mono,
    age: Duration,
}

impl ViewEntry {
    fn age(&self, now: Mono) -> Duration {
        self.age.saturating_add(now.since(self.at))
    }
}

/// One node's copy of all gossip state. The [module](super) describes the exchange.
#[derive(Clone, Hash, Debug)]
pub struct GossipView {
    me: NodeId,
    states: BTreeMap<NodeId, ViewEntry>,
    removed: BTreeSet<NodeId>,
    /// The members of the live layouts, once known.
    members: Option<BTreeSet<NodeId>>,
    /// Inactivity after which a non-member expires.
    forget_after: Duration,
    /// Wrapping sum of all state fingerprints.
    states_hash: u128,
    removed_hash: u128,
}

impl GossipView {
    /// Creates a view containing only the local node's empty state.
    #[must_use]
    pub fn new(me: NodeId, run: ProcessRun, now: Mono) -> Self {
        let state = GossipState::new(run);
        let states = BTreeMap::new();
        let removed = BTreeSet::new();
        let mut view =
            Self { me, states, removed, members: None, forget_after: FORGET_AFTER, states_hash: 0, removed_hash: 0 };
        view.put(me, state, now, Duration::ZERO);
        view
    }

    /// Makes non-members expire after this much inactivity, instead of [`FORGET_AFTER`]. All members must do the same.
    pub(crate) const fn set_forget_after(&mut self, inactivity: Duration) {
        self.forget_after = inactivity;
    }

    /// Returns the local node's id.
    #[must_use]
    pub const fn me(&self) -> NodeId {
        self.me
    }

    /// Returns a node's state, if known.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&GossipState> {
        self.states.get(&node).map(|entry| &*entry.state)
    }

    /// Iterates over all known nodes and their states.
    pub fn states(&self) -> impl ExactSizeIterator<Item = (NodeId, &GossipState)> {
        self.states.iter().map(|(node, entry)| (*node, &*entry.state))
    }

    /// Returns whether a node was permanently removed.
    #[must_use]
    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node)
    }

    /// Iterates over the ids of permanently removed nodes.
    pub fn removed(&self) -> impl ExactSizeIterator<Item = NodeId> {
        self.removed.iter().copied()
    }

    /// Returns a hash of all state versions and removed ids.
    #[must_use]
    pub const fn hash(&self) -> ViewHash {
        ViewHash(self.states_hash.wrapping_add(self.removed_hash).to_be_bytes())
    }

    /// Returns the local node's process run.
    #[must_use]
    pub fn process_run(&self) -> ProcessRun {
        self.get(self.me).map(GossipState::process_run).unwrap_or_default()
    }

    /// Publishes a value for the local node. Returns `false` if it is unchanged.
    pub fn set(&mut self, name: Name, value: Bytes) -> Result<bool, SetValueError> {
        let Some(mut state) = self.get(self.me).cloned() else { return Ok(false) };
        let changed = state.set(name, value)?;
        if changed {
            self.put(self.me, state, Mono::default(), Duration::ZERO);
        }
        Ok(changed)
    }

    /// Republishes the local values under a higher generation, after [`GossipEvent::Surpassed`]. Flush the generation
    /// first: reusing it after a crash would look like a copied data directory.
    pub fn start_new_run(&mut self, generation: u64) {
        let run = ProcessRun { generation, ..self.process_run() };
        if let Some(mut state) = self.get(self.me).cloned().filter(|state| state.process_run() < run) {
            state.start_new_run(run);
            self.put(self.me, state, Mono::default(), Duration::ZERO);
        }
    }

    /// Sets the members of the live layouts, then expires and returns non-members inactive for [`FORGET_AFTER`]. Call
    /// about once a minute: overdue entries are not sent to peers, but affect the hash until this call.
    pub(crate) fn expire_non_members(&mut self, members: BTreeSet<NodeId>, now: Mono) -> Vec<NodeId> {
        self.members = Some(members);
        let old: Vec<NodeId> =
            self.states.iter().filter(|(n, entry)| self.is_expired(**n, entry.age(now))).map(|(n, _)| *n).collect();
        old.iter().for_each(|node| self.drop(*node));
        old
    }

    /// Permanently rejects a node that has left the layout. Returns `false` if it was already removed.
    pub fn remove(&mut self, node: NodeId) -> bool {
        if !self.removed.insert(node) {
            return false;
        }
        let mut hasher = blake3::Hasher::new();
        hasher.update(b"removed").update(node.as_bytes());
        self.removed_hash = self.removed_hash.wrapping_add(finalize_u128(&hasher));
        if node != self.me {
            self.drop(node);
        }
        true
    }

    // -- The exchange -------------------------------------------------------------------------------------------------

    /// Answers a peer's view hash with a digest, or `None` if the hashes match. `random` is a random number.
    #[must_use]
    pub fn answer_hash(&self, hash: ViewHash, random: u64, now: Mono) -> Option<Digest> {
        (hash != self.hash()).then(|| self.digest(random, now))
    }

    /// Builds a digest of this view, or of a random id range if the view is too large.
    #[must_use]
    pub fn digest(&self, random: u64, now: Mono) -> Digest {
        let unexpired = self.states.iter().filter(|(node, entry)| !self.is_expired(**node, entry.age(now)));
        let mut known: Vec<DigestEntry> = unexpired.map(|(node, entry)| DigestEntry::of(*node, &entry.state)).collect();
        let mut scope = DigestScope::All;
        if known.len() > KNOWN_MAX {
            let at = random % known.len() as u64;
            known.rotate_left(usize::try_from(at).unwrap_or(0));
            known.truncate(KNOWN_MAX);
            scope = DigestScope::Arc(known[0].node, known[KNOWN_MAX - 1].node);
        }
        Digest { scope, known, removed: self.removed_hash }
    }

    /// Answers a digest with the state the peer is missing and requests for its newer state.
    #[must_use]
    pub fn answer_digest(&self, digest: &Digest, random: u64, now: Mono) -> (Push, Vec<GossipEvent>) {
        let mut theirs: Vec<DigestEntry> = digest.known.iter().take(KNOWN_MAX).copied().collect();
        theirs.sort_unstable();

        let mut missing = Vec::new();
        let mut wants = Vec::new();
        let mut events = Vec::new();
        let unlisted = |node, entry| {
            if digest.scope.has(node) { self.missing_state(node, entry, DigestEntry::unknown(node), now) } else { None }
        };
        let mut mine = self.states.iter().peekable();
        for known in theirs {
            while let Some((node, entry)) = mine.next_if(|(node, _)| **node < known.node) {
                missing.extend(unlisted(*node, entry));
            }

            let entry = mine.next_if(|(node, _)| **node == known.node).map(|(_, entry)| entry);
            if known.node == self.me {
                events.extend(self.check_for_own_rollback(known.life, known.version));
            }

            let position =
                entry.map_or(DigestEntry::unknown(known.node), |entry| DigestEntry::of(known.node, &entry.state));
            if let Some(entry) = entry
                && position.position() > known.position()
            {
                missing.extend(self.missing_state(known.node, entry, known, now));
            } else if position.position() < known.position() && known.node != self.me && !self.is_removed(known.node) {
                wants.push(position);
            }
        }

        for (node, entry) in mine {
            missing.extend(unlisted(*node, entry));
        }

        let delta = pack_delta(missing, self.removed_for(digest.removed, random), random);
        (Push { delta, wants, removed: self.removed_hash }, events)
    }

    /// Applies a peer's updates and returns the state it requested.
    #[must_use]
    pub fn answer_push(&mut self, push: &Push, random: u64, now: Mono) -> (Delta, Vec<GossipEvent>) {
        let events = self.apply(&push.delta, now);
        let wants = push.wants.iter().take(KNOWN_MAX);
        let entries = wants.filter_map(|known| self.states.get(&known.node).map(|entry| (known, entry)));
        let ahead =
            entries.filter(|(known, entry)| DigestEntry::of(known.node, &entry.state).position() > known.position());
        let missing = ahead.filter_map(|(known, entry)| self.missing_state(known.node, entry, *known, now)).collect();
        (pack_delta(missing, self.removed_for(push.removed, random), random), events)
    }

    /// Applies a delta and returns the resulting events.
    pub fn apply(&mut self, delta: &Delta, now: Mono) -> Vec<GossipEvent> {
        let removed = delta.removed.iter().filter(|node| self.remove(**node)).map(|node| GossipEvent::Removed(*node));
        let mut events: Vec<GossipEvent> = removed.collect();
        for node in &delta.nodes {
            self.apply_node(node, now, &mut events);
        }
        events
    }

    fn apply_node(&mut self, delta: &NodeDelta, now: Mono, events: &mut Vec<GossipEvent>) {
        let node = delta.node;
        let run = delta.life;
        let known = self.get(node).map(|state| (state.process_run(), state.version()));
        if node == self.me {
            let version = delta.entries.last().map_or(delta.base, |entry| entry.version);
            events.extend(self.check_for_own_rollback(run, version));
            return;
        }

        if run.generation >= GENERATION_MAX {
            events.push(GossipEvent::Malformed(node));
            return;
        }
        let full = self.states.len() >= NODES_MAX && known.is_none() && !self.is_member(node);
        if self.is_removed(node) || self.is_expired(node, delta.age) || full {
            return;
        }

        if let Some((before, _)) = known
            && before.generation == run.generation
            && before.boot != run.boot
        {
            events.push(GossipEvent::Twins { node, lives: [before, run] });
        }

        // Ignore a delta that would leave a gap. A later exchange resends from the local version.
        let state = match known {
            Some((before, version)) if before == run && delta.base <= version => self.get(node).cloned(),
            Some((before, _)) if before >= run => None,
            _ if delta.base == 0 => Some(GossipState::new(run)),
            _ => None,
        };
        let Some(mut state) = state else { return };

        if !state.apply_changes(&delta.entries) {
            events.push(GossipEvent::Malformed(node));
        } else if known != Some((run, state.version())) {
            self.put(node, state, now, delta.age);
            events.push(GossipEvent::Changed(node));
        }
    }

    fn check_for_own_rollback(&self, heard: ProcessRun, version: u64) -> Vec<GossipEvent> {
        let mine = self.process_run();
        let mut events = Vec::new();
        if heard.generation >= GENERATION_MAX {
            return vec![GossipEvent::Malformed(self.me)];
        }

        let is_duplicate = heard.generation == mine.generation && heard.boot != mine.boot;
        if is_duplicate {
            events.push(GossipEvent::Twins { node: self.me, lives: [mine, heard] });
        }

        let own_version = self.get(self.me).map_or(0, GossipState::version);
        if is_duplicate || (heard, version) > (mine, own_version) {
            let raise_to = next_generation(mine.generation, Some(heard.generation));
            events.push(GossipEvent::Surpassed { heard, raise_to });
        }
        events
    }

    fn missing_state<'a>(
        &self,
        node: NodeId,
        entry: &'a ViewEntry,
        known: DigestEntry,
        now: Mono,
    ) -> Option<MissingState<'a>> {
        let age = if node == self.me { Duration::ZERO } else { entry.age(now) };
        let base = if known.life == entry.state.process_run() { known.version } else { 0 };
        (!self.is_expired(node, age)).then_some(MissingState { node, state: &entry.state, base, age })
    }

    /// Returns up to [`REMOVED_MAX`] removed ids if the peer's hash of that set differs.
    fn removed_for(&self, theirs: u128, random: u64) -> Vec<NodeId> {
        if theirs == self.removed_hash {
            return Vec::new();
        }
        let from = usize::try_from(random % (self.removed.len() as u64).max(1)).unwrap_or(0);
        self.removed.iter().cycle().skip(from).take(self.removed.len().min(REMOVED_MAX)).copied().collect()
    }

    fn is_member(&self, node: NodeId) -> bool {
        node == self.me || self.members.as_ref().is_some_and(|members| members.contains(&node))
    }

    /// Returns whether an entry of this age has expired. Nothing expires until the members are known.
    fn is_expired(&self, node: NodeId, age: Duration) -> bool {
        age >= self.forget_after && self.members.is_some() && !self.is_member(node)
    }

    /// Clones the view with another node as the local one.
    #[cfg(test)]
    pub(super) fn seen_by(&self, me: NodeId) -> Self {
        Self { me, ..self.clone() }
    }

    fn put(&mut self, node: NodeId, state: GossipState, at: Mono, age: Duration) {
        self.drop(node);
        let fingerprint = state.fingerprint(node);
        self.states_hash = self.states_hash.wrapping_add(fingerprint);
        self.states.insert(node, ViewEntry { state: Arc::new(state), fingerprint, at, age });
    }

    fn drop(&mut self, node: NodeId) {
        if let Some(entry) = self.states.remove(&node) {
            self.states_hash = self.states_hash.wrapping_sub(entry.fingerprint);
        }
    }
}
