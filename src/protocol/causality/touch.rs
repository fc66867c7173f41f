//! Writes that keep a key's expiry, or change nothing else (I-TOUCH).
//!
//! A touch adds no sibling. It changes the expiry of the live ones under their own dots, so any write that replaces a
//! value also replaces its touched copy, even a write that never saw the touch. The touch takes a dot for the context
//! alone, by which session floors and retries can name it. Of two copies of a value, a merge keeps the later touched.
//!
//! A value counts as touched if its write time is after its dot's timestamp, so the stored format needs no flag.

use std::time::Duration;

use super::mint::add_dot;
use super::{Dot, Horizon, MergeRules, MintedWrite, Object, Payload, Sibling, Supersedes, Write};
use crate::protocol::types::{ActorId, Stamp, Wall};

/// The effect of a write on the key's current expiry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub(crate) enum ExpiryChange {
    /// The new value has the write's expiry.
    Replace = 0,
    /// The new value has the expiry of the current one, and the write's only if there is none.
    Keep = 1,
    /// The current value gets the write's expiry.
    Touch = 2,
    /// The new value has the current expiry of the one that its client read, even if that has passed. The write has the
    /// expiry as it was read, which applies if the coordinator knows less than the client, or no longer has that value.
    Inherit = 3,
    /// Like `Inherit`, but the write has the bucket's TTL, and the later expiry applies. Release 0.8.0 takes this for
    /// `Replace`, which is what it does with such an update itself.
    Extend = 4,
}

impl ExpiryChange {
    /// Returns whether the write is an update, which has an expiry to fall back on.
    pub(crate) const fn is_inherited(self) -> bool {
        matches!(self, Self::Inherit | Self::Extend)
    }

    /// Returns the expiry of the value that `write` adds to `local`.
    pub(crate) fn resolve(self, local: &Object, write: &Write, now: Wall) -> Option<Wall> {
        let own = write.payload.expires_at;
        let longest_lived = |counts: &dyn Fn(Dot) -> bool| {
            let payloads =
                local.siblings.iter().filter(|sibling| counts(sibling.dot)).flat_map(|sibling| &sibling.payloads);
            payloads.filter(|payload| !payload.is_tombstone()).max_by_key(|payload| Horizon::of(payload))
        };
        let later_than_own = |current: &Payload| current.expires_at.zip(own).map(|(current, own)| current.max(own));

        match (self, &write.supersedes) {
            (Self::Keep, _) => longest_lived(&|_| true)
                .filter(|current| current.is_live(now))
                .map_or(own, |current| current.expires_at),
            (Self::Inherit | Self::Extend, Supersedes::Covered(read)) if local.context().covers_all(read) => {
                match longest_lived(&|dot| read.covers(dot)) {
                    // Replicas may have dropped everything that expired at an earlier time.
                    Some(seen) if self == Self::Inherit => {
                        seen.expires_at.map(|at| at.max(now + Duration::from_millis(1)))
                    }
                    Some(seen) => later_than_own(seen),
                    // The write that has replaced the value may have inherited a touch. It must not shorten this one's life.
                    None => longest_lived(&|_| true).map_or(own, later_than_own),
                }
            }
            _ => own,
        }
    }
}

impl Payload {
    /// Returns whether the payloads differ at most in the times that a touch sets.
    pub(super) fn has_contents_of(&self, other: &Self) -> bool {
        self.value == other.value && self.content_type == other.content_type && self.meta == other.meta
    }
}

impl Sibling {
    /// Applies the touch, if any, that `attempt` of the same request has had.
    pub(super) fn adopt_touch(&mut self, attempt: &Self) {
        let [payload] = &attempt.payloads[..] else { return };
        let delay = payload.written_at.0.saturating_sub(attempt.dot.stamp.wall().0);
        if delay == 0 {
            return;
        }

        // The same delay keeps the order of several touches.
        let written_at = self.dot.stamp.wall() + Duration::from_millis(delay);
        self.merge_payloads(&Self::new(self.dot, Payload { written_at, ..payload.clone() }));
    }
}

impl Object {
    /// Returns the expiry that the latest touch has set.
    pub(crate) fn expiry_after_touch(&self) -> Option<Wall> {
        self.payloads().filter(|payload| !payload.is_tombstone()).max_by_key(|payload| payload.written_at)?.expires_at
    }
}

/// Gives the values that are live at `now` the expiry of `write`. The dot's timestamp is at least `stamp`.
pub(crate) fn touch(
    local: &Object,
    write: &Write,
    actor: ActorId,
    stamp: Stamp,
    now: Wall,
    rules: &MergeRules,
) -> MintedWrite {
    let mut object = local.clone();

    for Sibling { dot, payloads } in &mut object.siblings {
        for payload in payloads.iter_mut().filter(|payload| payload.is_live(now)) {
            // This orders the touch after the write and every touch that it has seen, whatever their clocks showed.
            payload.written_at = now.max(payload.written_at.max(dot.stamp.wall()) + Duration::from_millis(1));
            payload.expires_at = write.payload.expires_at;
        }
    }
    object.horizon = object.horizon.max(Horizon::of(&write.payload));

    let dot = add_dot(&mut object, actor, stamp, write.request);
    object.apply_rules(rules);
    MintedWrite { object, dot }
}
