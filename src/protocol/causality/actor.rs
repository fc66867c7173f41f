//! Actor IDs, and the rules for when a node must switch to a new one (I-MINT).
//!
//! An actor identifies one node's period of ownership of one partition, within one incarnation. It may assign dots only
//! while the local state of each key is certain to cover every dot it has assigned for that key. Three events end that
//! certainty: an unclean shutdown, a peer that remembers a run unknown to this data directory ([`on_start`]), and an
//! incoming state or context with a dot that is missing locally ([`rollback_proof`]). These functions only decide;
//! `replica` acts on the result.

use crate::protocol::types::{ActorId, Incarnation, OwnershipId, PartitionId, Stamp};

use super::{Dot, Object, VersionVector};

/// Derives the actor ID for `partition`. It hashes random IDs, because a counter could be rolled back with the disk and
/// produce the same actor twice.
#[must_use]
pub(crate) fn actor_of(incarnation: Incarnation, partition: PartitionId, tenure: OwnershipId) -> ActorId {
    let mut hasher = blake3::Hasher::new_derive_key("quorate 2026-11 actor");
    hasher.update(&incarnation.0.to_be_bytes()).update(&partition.0.to_be_bytes()).update(&tenure.0.to_be_bytes());
    let mut id = [0; 8];
    hasher.finalize_xof().fill(&mut id);
    ActorId(u64::from_be_bytes(id))
}

/// Returns a dot that proves this node was rolled back, if `incoming` (a client's or replica's context) has one.
///
/// A dot is proof if it belongs to `mine`, the node's current actor, and is newer than both `local` and the partition's
/// GC watermark `floor`. The node assigned that dot and lost it, so it must start a new incarnation before assigning
/// another.
///
/// `local` must include uncommitted writes: an object is replicated in parallel with its local commit, and may come
/// back before that finishes.
#[must_use]
pub fn rollback_proof(local: &Object, floor: Stamp, mine: ActorId, incoming: &VersionVector) -> Option<Dot> {
    let named = Dot::new(mine, incoming.get(mine)?);
    (!local.context().covers(named) && named.stamp > floor).then_some(named)
}

/// The data directory's record of the previous process run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PreviousRun {
    /// Whether the run flushed everything and wrote the clean-shutdown marker. False for a new or restored directory.
    pub ended_clean: bool,
    /// Generation (start count) of the run.
    pub generation: u64,
    /// Random boot nonce of the run.
    pub boot: u64,
}

/// A peer's record of this store, queried at startup before any dot is assigned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerRunRecord {
    /// Highest generation that the peer has seen, with its boot nonce, if any.
    pub latest: Option<(u64, u64)>,
    /// Whether another process is currently running under this store ID.
    pub alive: bool,
}

/// Decision on whether a node may start and keep its incarnation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartupDecision {
    /// Keep the incarnation: no assigned dot is missing.
    SameIncarnation,
    /// Use a new incarnation: dots may be missing, or no peer confirmed the previous run.
    NewIncarnation,
    /// Use a new incarnation and mark all partitions unsynced: a peer has seen a run unknown to this directory.
    RolledBack,
    /// Refuse to start: another process is already running on a copy of this directory.
    Refused,
}

/// Decides how to start, from the records of the peers that replied in time.
///
/// The incarnation is kept only if the shutdown was clean, some peer confirms exactly the previous run, and none
/// contradicts it. The marker alone is not enough, because a copied or restored directory has one too, and a peer
/// cannot report runs it never saw. The caller decides how many replies are required
/// (`docs/decisions/0013`).
#[must_use]
pub fn on_start(last: PreviousRun, answers: &[PeerRunRecord]) -> StartupDecision {
    let contradicts = |memory: &PeerRunRecord| {
        memory.latest.is_some_and(|(generation, boot)| {
            generation > last.generation || (generation == last.generation && boot != last.boot)
        })
    };
    let confirms = |memory: &PeerRunRecord| memory.latest == Some((last.generation, last.boot));

    if answers.iter().any(|memory| memory.alive) {
        StartupDecision::Refused
    } else if answers.iter().any(contradicts) {
        StartupDecision::RolledBack
    } else if last.ended_clean && answers.iter().any(confirms) {
        StartupDecision::SameIncarnation
    } else {
        StartupDecision::NewIncarnation
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::types::Wall;

    #[test]
    fn actor_id_is_stable_and_depends_on_every_input() {
        let base = actor_of(Incarnation(1), PartitionId(2), OwnershipId(3));
        assert_eq!(base.to_string(), "ecb1c7955b112d55");
        for other in [
            actor_of(Incarnation(4), PartitionId(2), OwnershipId(3)),
            actor_of(Incarnation(1), PartitionId(4), OwnershipId(3)),
            actor_of(Incarnation(1), PartitionId(2), OwnershipId(4)),
        ] {
            assert_ne!(base, other);
        }
    }

    #[test]
    fn rollback_proof_needs_own_dot_above_local_state_and_gc_watermark() {
        let me = ActorId(1);
        let peer = ActorId(2);
        let stamp = |ms| Stamp::at(Wall(ms));
        let vector = |dots: &[(ActorId, u64)]| dots.iter().map(|(a, ms)| Dot::new(*a, stamp(*ms))).collect();
        let local = Object { context: vector(&[(me, 5)]), ..Object::new() };
        let proof = |incoming: &[(ActorId, u64)], floor| rollback_proof(&local, stamp(floor), me, &vector(incoming));
        assert_eq!(proof(&[(me, 5)], 0), None);
        assert_eq!(proof(&[(me, 6)], 5), Some(Dot::new(me, stamp(6))));
        assert_eq!(proof(&[(me, 6)], 6), None, "the dot may have been garbage-collected");
        assert_eq!(proof(&[(peer, 9)], 0), None);
        let nothing = rollback_proof(&Object::new(), stamp(0), me, &vector(&[(me, 1)]));
        assert_eq!(nothing, Some(Dot::new(me, stamp(1))));
    }

    #[test]
    fn startup_decision_follows_clean_marker_and_peer_records() {
        let last = PreviousRun { ended_clean: true, generation: 7, boot: 70 };
        let unclean = PreviousRun { ended_clean: false, ..last };
        let peer_record = |generation, boot| PeerRunRecord { latest: Some((generation, boot)), alive: false };
        let unaware_peer = PeerRunRecord { latest: None, alive: false };
        let duplicate = PeerRunRecord { latest: Some((7, 70)), alive: true };
        for (last, answers, start) in [
            (last, &[peer_record(7, 70)][..], StartupDecision::SameIncarnation),
            (last, &[peer_record(6, 60), peer_record(7, 70)], StartupDecision::SameIncarnation),
            (last, &[peer_record(6, 60), unaware_peer], StartupDecision::NewIncarnation),
            (last, &[], StartupDecision::NewIncarnation),
            (unclean, &[peer_record(7, 70)], StartupDecision::NewIncarnation),
            (last, &[peer_record(7, 70), peer_record(8, 80)], StartupDecision::RolledBack),
            (last, &[peer_record(7, 71)], StartupDecision::RolledBack),
            (unclean, &[peer_record(7, 71)], StartupDecision::RolledBack),
            (last, &[unaware_peer, duplicate], StartupDecision::Refused),
        ] {
            assert_eq!(on_start(last, answers), start, "{last:?} {answers:?}");
        }
    }
}
