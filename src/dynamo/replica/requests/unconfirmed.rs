//! Decides whether a first attempt without a context may skip the read that looks for another attempt (I-ONCE).
//!
//! If the write is a late copy, it must not replace a sibling that was written after the other attempt succeeded. A
//! coordinator that has such a sibling knows that attempt in these cases:
//!
//! - It wrote the sibling, and a quorum has **confirmed** it: the coordinator has merged what the quorum had before.
//! - Another owner wrote it, and every quorum includes one of any two owners. One of the two then had the attempt.
//!
//! In both, its context covers the attempt, and [`Object::knows_covered_requests`] does the rest. The model is
//! `tests/models/late_copies.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::dynamo::replica::Replica;
use crate::protocol::causality::{Dot, Object};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{ActorId, Stamp, Wall};

/// Number of versions that fit in about half a megabyte.
const MAX_VERSIONS: usize = 16_384;

/// A first attempt without a context whose coordinator has not read the other replicas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SkippedLookup {
    /// Whether every quorum of the write's level includes one of any two owners.
    pub(crate) pairs_meet_quorums: bool,
}

/// The versions that this node has assigned in buckets with siblings, and that no quorum has confirmed.
#[derive(Clone)]
pub(crate) struct UnconfirmedVersions(Arc<Mutex<Versions>>);

struct Versions {
    dots: BTreeSet<(Stamp, ActorId)>,
    /// The timestamp up to which the set may lack versions.
    forgotten_until: Stamp,
}

impl UnconfirmedVersions {
    /// Creates the set of a process whose predecessors have assigned no timestamp after `start`.
    pub(in crate::dynamo::replica) fn new(start: Wall) -> Self {
        Self(Arc::new(Mutex::new(Versions { dots: BTreeSet::new(), forgotten_until: Stamp::at(start) })))
    }

    pub(crate) fn of(replica: &Replica) -> &Self {
        &replica.inner.unconfirmed
    }

    pub(super) fn insert(&self, dot: Dot) {
        let mut versions = self.0.lock();
        versions.dots.insert((dot.stamp, dot.actor));
        if versions.dots.len() > MAX_VERSIONS
            && let Some((oldest, _)) = versions.dots.pop_first()
        {
            versions.forgotten_until = versions.forgotten_until.max(oldest);
        }
    }

    pub(crate) fn confirm(&self, dot: Dot) {
        self.0.lock().dots.remove(&(dot.stamp, dot.actor));
    }

    /// Returns whether actor `own` would know any attempt after `since` that preceded one of the siblings in its `local` copy.
    pub(super) fn allow(&self, skipped: SkippedLookup, local: &Object, own: ActorId, since: Stamp) -> bool {
        let versions = self.0.lock();
        let is_confirmed = |dot: Dot| {
            let is_own = dot.actor == own;
            // A new incarnation has another actor, so a version that looks like another owner's can be in the set.
            (is_own || skipped.pairs_meet_quorums)
                && dot.stamp > versions.forgotten_until
                && !versions.dots.contains(&(dot.stamp, dot.actor))
        };
        local.siblings().iter().all(|sibling| sibling.dot.stamp <= since || is_confirmed(sibling.dot))
            && local.knows_covered_requests(own, since)
    }
}
