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
//!
//! A write that has read can be slow, so that another attempt succeeds meanwhile. The same rules therefore apply to the
//! siblings that have arrived since its read. The model is `tests/models/slow_attempts.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::dynamo::replica::Replica;
use crate::protocol::causality::{Dot, Object, VersionVector};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{ActorId, Stamp, Wall};

/// Number of versions that fit in about half a megabyte.
const MAX_VERSIONS: usize = 16_384;

/// The knowledge that a write without a context has of its other attempts.
#[derive(Clone, Debug)]
pub(crate) struct OverwriteCheck {
    /// The context that its lookup has returned, unless it has skipped that.
    pub(crate) read: Option<VersionVector>,
    /// Whether every quorum of the write's level includes one of any two owners.
    pub(crate) pairs_meet_quorums: bool,
}

/// The versions that this node has assigned in buckets with siblings, and that no quorum has confirmed.
#[derive(Clone)]
pub(crate) struct UnconfirmedVersions(Arc<Mutex<Versions>>);

struct Versions {
    /// Each says whether its write had read a quorum first.
    dots: BTreeMap<(Stamp, ActorId), bool>,
    /// The timestamp up to which the set may lack versions.
    forgotten_until: Stamp,
}

impl UnconfirmedVersions {
    /// Creates the set of a process whose predecessors have assigned no timestamp after `start`.
    pub(in crate::dynamo::replica) fn new(start: Wall) -> Self {
        Self(Arc::new(Mutex::new(Versions { dots: BTreeMap::new(), forgotten_until: Stamp::at(start) })))
    }

    pub(crate) fn of(replica: &Replica) -> &Self {
        &replica.inner.unconfirmed
    }

    pub(super) fn insert(&self, dot: Dot, has_read: bool) {
        let mut versions = self.0.lock();
        versions.dots.insert((dot.stamp, dot.actor), has_read);
        if versions.dots.len() > MAX_VERSIONS
            && let Some(((oldest, _), _)) = versions.dots.pop_first()
        {
            versions.forgotten_until = versions.forgotten_until.max(oldest);
        }
    }

    pub(crate) fn confirm(&self, dot: Dot) {
        self.0.lock().dots.remove(&(dot.stamp, dot.actor));
    }

    /// Returns whether actor `own` would know any attempt after `since` that preceded one of the siblings in its `local` copy.
    pub(super) fn allow(&self, check: &OverwriteCheck, local: &Object, own: ActorId, since: Stamp) -> bool {
        let is_earlier = |dot: Dot| dot.stamp <= since || check.read.as_ref().is_some_and(|read| read.covers(dot));

        let versions = self.0.lock();
        let is_confirmed = |dot: Dot| {
            let is_own = dot.actor == own;
            // A new incarnation has another actor, so a version that looks like another owner's can be in the set.
            let unconfirmed = versions.dots.get(&(dot.stamp, dot.actor));
            // A read confirms its write at once. If writes skipped theirs because of that, racing ones would leave siblings.
            let has_read = |has_read: &bool| *has_read && check.read.is_some();
            (is_own || check.pairs_meet_quorums)
                && dot.stamp > versions.forgotten_until
                && unconfirmed.is_none_or(has_read)
        };
        local.siblings().iter().all(|sibling| is_earlier(sibling.dot) || is_confirmed(sibling.dot))
            && local.knows_covered_requests(own, is_earlier)
    }
}
