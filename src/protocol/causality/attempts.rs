//! Merges the versions that several coordinators gave to one request (I-ONCE).
//!
//! A coordinator that has missed one attempt of a write assigns a second dot to another. Both dots are in the recent
//! requests of any state that has seen both, so a merge can treat them as one version: a write that replaces either
//! replaces both, and until then only the later one stays, with any touch of the other. A first attempt with a context
//! therefore needs no read.
//!
//! One without a context replaces whatever its coordinator has, which a merge cannot undo. It needs no read only if the
//! coordinator would know another attempt that came before any of those siblings. Part of that rule is
//! [`Object::knows_covered_requests`], and the rest is in `replica::requests::unconfirmed`.
//!
//! Neither can work in an `lww` bucket, where the second dot has already displaced every write between the two. The model
//! is `tests/models/first_attempt.rs`.

use super::{Dot, Object, RecentRequest, RequestId};
use crate::protocol::types::{ActorId, Stamp};

impl Object {
    /// Applies the rules to the merge of two states.
    pub(super) fn merge_attempts(&mut self, states: [&Self; 2]) {
        self.drop_repeated_attempts(|attempt| states.iter().any(|state| state.has_replaced_attempt(attempt)));

        for sibling in &mut self.siblings {
            let Some(own) = self.recent.with_dot(sibling.dot) else { continue };
            for other in self.recent.attempts_of(own).filter(|other| other.dot != own.dot) {
                let copies = states.iter().flat_map(|state| &state.siblings).filter(|copy| copy.dot == other.dot);
                copies.for_each(|copy| sibling.adopt_touch(copy));
            }
        }
    }

    /// Drops each sibling for whose request another attempt `is_replaced`, or is a later sibling.
    pub(super) fn drop_repeated_attempts(&mut self, is_replaced: impl Fn(&RecentRequest) -> bool) {
        let is_repeated = |own: &&RecentRequest| {
            let rank = |dot: Dot| (dot.stamp, dot.actor);
            let wins = |other: &RecentRequest| self.has_sibling(other.dot) && rank(other.dot) > rank(own.dot);
            self.recent.attempts_of(own).any(|other| other.dot != own.dot && (is_replaced(other) || wins(other)))
        };
        let requests = self.siblings.iter().filter_map(|sibling| self.recent.with_dot(sibling.dot));
        let repeated: Vec<Dot> = requests.filter(is_repeated).map(|request| request.dot).collect();

        // A repeated overwrite can have replaced the very write that replaced its other attempt.
        if repeated.len() < self.siblings.len() {
            self.siblings.retain(|sibling| !repeated.contains(&sibling.dot));
        }
    }

    /// Returns whether a write has replaced this attempt, rather than another attempt of the same request.
    pub(super) fn has_replaced_attempt(&self, attempt: &RecentRequest) -> bool {
        let has_merged_it = self.recent.with_dot(attempt.dot).is_some() && self.sibling_of(attempt).is_some();
        self.has_replaced(attempt.dot) && !has_merged_it
    }

    /// Returns whether this copy, which is that of actor `own`, lists the requests behind all versions that its context
    /// covers, except those for which `is_earlier` holds. A client's context can cover versions whose state, and so whose
    /// request, has never arrived.
    #[must_use]
    pub fn knows_covered_requests(&self, own: ActorId, is_earlier: impl Fn(Dot) -> bool) -> bool {
        // The state in which an actor listed its latest request also listed the earlier ones.
        let is_known =
            |latest: Dot| latest.actor == own || is_earlier(latest) || self.recent.with_dot(latest).is_some();
        self.context.iter().all(is_known)
    }

    /// Returns whether more than one coordinator has given the request a version.
    #[must_use]
    pub fn has_several_attempts(&self, id: RequestId) -> bool {
        self.recent.as_slice().iter().filter(|recent| recent.id == id).count() > 1
    }

    /// Returns whether this state lists another attempt of the latest request in `incoming`, which it has merged.
    pub(crate) fn has_other_attempt_of(&self, incoming: &Self) -> bool {
        let latest = incoming.recent.as_slice().last();
        latest.is_some_and(|latest| self.has_several_attempts(latest.id) && !incoming.has_several_attempts(latest.id))
    }

    /// Calls `visit` with the short ID and timestamp of each request that this state lists and `known` does not.
    pub(crate) fn visit_requests_unknown_to(&self, known: &Self, mut visit: impl FnMut(u64, Stamp)) {
        self.recent.difference(&known.recent).for_each(|recent| visit(recent.id.short(), recent.dot.stamp));
    }

    /// Returns the sibling that stands for a request, unless it has been replaced.
    pub(crate) fn sibling_of(&self, request: &RecentRequest) -> Option<Dot> {
        self.recent.attempts_of(request).map(|attempt| attempt.dot).find(|dot| self.has_sibling(*dot))
    }
}
