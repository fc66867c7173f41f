//! The status of the members, as this node observes it through heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::heartbeat::DownCause;
use crate::platform::transport::Hello;
use crate::protocol::membership::degradation::Verdict;
use crate::protocol::types::{Mono, StoreId};

/// Status flags that a node sends with every heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct PeerFlags {
    /// The node cannot coordinate writes.
    pub(crate) blocks_writes: bool,
    /// The node's disk has failed or is full.
    pub(crate) read_only: bool,
    /// The node is shutting down and accepts no new work.
    pub(crate) draining: bool,
    /// Free disk space has reached the reserve, so new values are rejected.
    pub(crate) deletes_only: bool,
    /// Some of the node's partitions need recovery.
    pub(crate) needs_recovery: bool,
    /// Some of the node's background workers are paused.
    pub(crate) pauses: bool,
    /// The node cannot vote on the next layout until its Paxos acceptor has recovered from a rollback.
    pub(crate) cannot_vote: bool,
    /// The node is serving clients, so background work should yield.
    pub(crate) busy: bool,
    /// The node's hint storage is full, so it cannot act as a fallback.
    pub(crate) hints_full: bool,
    /// The node stores hints for the recipient of this heartbeat.
    pub(crate) has_hints_for_recipient: bool,
    /// Other nodes have hints to deliver to the node.
    pub(crate) catching_up: bool,
}

impl PeerFlags {
    /// Bit 3 is unused, but release 0.8.0 sets it.
    pub(super) fn bits(self) -> u32 {
        u32::from(self.blocks_writes)
            | u32::from(self.read_only) << 1
            | u32::from(self.draining) << 2
            | u32::from(self.deletes_only) << 4
            | u32::from(self.needs_recovery) << 5
            | u32::from(self.pauses) << 6
            | u32::from(self.cannot_vote) << 7
            | u32::from(self.busy) << 8
            | u32::from(self.hints_full) << 9
            | u32::from(self.has_hints_for_recipient) << 10
            | u32::from(self.catching_up) << 11
    }

    pub(super) fn from_bits(bits: u32) -> Self {
        Self {
            blocks_writes: bits & 1 != 0,
            read_only: bits & 2 != 0,
            draining: bits & 4 != 0,
            deletes_only: bits & 16 != 0,
            needs_recovery: bits & 32 != 0,
            pauses: bits & 64 != 0,
            cannot_vote: bits & 128 != 0,
            busy: bits & 256 != 0,
            hints_full: bits & 512 != 0,
            has_hints_for_recipient: bits & 1024 != 0,
            catching_up: bits & 2048 != 0,
        }
    }
}

/// A member's status as observed by this node.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct PeerStatus {
    /// Whether the member is considered up and is sent requests.
    pub(crate) up: bool,
    /// Time at which `up` last changed, on the local monotonic clock.
    pub(crate) since: Mono,
    /// The flags from the member's last heartbeat.
    pub(crate) flags: PeerFlags,
    /// The member's handshake identity at its last reply.
    pub(crate) hello: Option<Arc<Hello>>,
    /// Human-readable reason why the member is down.
    pub(crate) why: String,
    /// The cause for which the member was last found down.
    pub(super) down_cause: Option<DownCause>,
}

/// Immutable snapshot of all members' liveness and flags.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct UpSet {
    pub(super) peers: BTreeMap<StoreId, PeerStatus>,
    /// The members that are not healthy, which may include this node.
    pub(super) verdicts: BTreeMap<StoreId, Verdict>,
    /// The members that have failed to fetch the newest layout.
    pub(super) lagging: BTreeSet<StoreId>,
}

impl UpSet {
    /// Returns whether the member is considered up. A node always considers itself up.
    #[must_use]
    pub(crate) fn is_up(&self, store: StoreId) -> bool {
        self.peers.get(&store).is_some_and(|peer| peer.up)
    }

    /// Returns the members that were marked up after `time`, and are still up.
    pub(crate) fn returned_after(&self, time: Mono) -> impl Iterator<Item = StoreId> + '_ {
        self.peers.iter().filter(move |(_, peer)| peer.up && peer.since > time).map(|(store, _)| *store)
    }

    /// Returns the time of the first heartbeat to each member for which it has neither succeeded nor failed.
    pub(crate) fn unheard_since(&self) -> impl Iterator<Item = Mono> + '_ {
        self.peers.values().filter(|peer| !peer.up && peer.down_cause.is_none()).map(|peer| peer.since)
    }

    /// Returns whether the member is up and can coordinate writes.
    #[must_use]
    pub(crate) fn can_coordinate_writes(&self, store: StoreId) -> bool {
        self.peers.get(&store).is_some_and(|peer| peer.up && !peer.flags.blocks_writes && !peer.flags.draining)
    }

    /// Returns whether the member is up and can store a write. `grows` is true if the write adds a value.
    #[must_use]
    pub(crate) fn accepts_writes(&self, store: StoreId, grows: bool) -> bool {
        let accepts = |flags: PeerFlags| !(flags.read_only || grows && flags.deletes_only);
        self.peers.get(&store).is_some_and(|peer| peer.up && accepts(peer.flags))
    }

    /// Returns whether the member is up and can store a hint as a fallback. `grows` is true if the write adds a value.
    #[must_use]
    pub(crate) fn can_be_fallback(&self, store: StoreId, grows: bool) -> bool {
        self.accepts_writes(store, grows)
            && self.get(store).is_some_and(|peer| !peer.flags.hints_full && !peer.flags.draining)
    }

    /// Returns a member's status.
    #[must_use]
    pub(crate) fn get(&self, store: StoreId) -> Option<&PeerStatus> {
        self.peers.get(&store)
    }
}
