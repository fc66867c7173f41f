//! Assignment of dots to writes, also called minting (I-MINT, I-CONCUR).
//!
//! An actor may assign a dot only if each dot it previously assigned for the key is present in the local state,
//! superseded, garbage-collected or expired. Otherwise the node must use a new actor (see `actor`). This module
//! computes the object that results from a write, and decides whether the client may receive its context, which must
//! cover only versions that the client has seen.

use std::time::Duration;

use thiserror::Error;

use super::object::MergeRules;
use super::{Dot, Fingerprint, Horizon, Object, Payload, RecentRequest, RequestId, Sibling, VersionVector};
use crate::protocol::types::{ActorId, Stamp, Wall, invariant};

/// Hybrid logical clock: strictly increasing and never behind the wall clock. It ignores remote timestamps, so a peer's
/// wrong clock affects individual keys but not this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeClock {
    last: Stamp,
}

impl NodeClock {
    /// Creates a clock whose timestamps all exceed `leased`, the previous run's high-water mark.
    #[must_use]
    pub const fn starting_after(leased: Stamp) -> Self {
        Self { last: leased }
    }

    /// Returns the next timestamp. Overflow of the logical counter carries into the milliseconds.
    pub fn next(&mut self, wall: Wall) -> Stamp {
        self.last = self.last.next().max(Stamp::at(wall));
        self.last
    }

    /// Returns the most recent timestamp.
    #[must_use]
    pub const fn last(&self) -> Stamp {
        self.last
    }
}

/// Durable upper bound on the timestamps that a node may use. After a restart the clock resumes above it, even if the
/// wall clock has moved back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimestampLease {
    /// Stored high-water mark. Timestamps up to and including it may be used.
    pub until: Stamp,
}

impl TimestampLease {
    /// Distance by which a new mark leads the wall clock.
    pub(crate) const AHEAD: Duration = Duration::from_secs(10);
    /// Minimum distance by which a new mark leads the last timestamp: 65,536 logical ticks.
    const MIN_LEAD: Duration = Duration::from_millis(1);

    /// Returns whether the lease allows this timestamp.
    #[must_use]
    pub fn covers(self, reading: Stamp) -> bool {
        reading <= self.until
    }

    /// Computes the next mark to store. The full lead is added to the wall clock rather than to `last`: a restarted
    /// clock begins at the previous mark, so each restart would otherwise push it further into the future.
    #[must_use]
    pub fn next_mark(last: Stamp, wall: Wall) -> Stamp {
        Stamp::at((wall + Self::AHEAD).max(last.wall() + Self::MIN_LEAD))
    }

    /// Returns whether less than half of the lease remains, so that the next mark should be stored.
    #[must_use]
    pub(crate) fn needs_renewal(self, last: Stamp, wall: Wall) -> bool {
        last > self.until || Stamp::at(wall + Self::AHEAD / 2) > self.until
    }
}

/// Rule that selects the siblings a write replaces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Supersedes {
    /// Exactly the siblings covered by the client's context.
    Covered(VersionVector),
    /// Only the tombstones visible to the coordinator. Used for a blind PUT.
    Tombstones,
    /// All siblings visible to the coordinator. Used for a blind DELETE, or a PUT with `blind_writes = overwrite`.
    Seen,
}

/// Bucket policy for a PUT without a context.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) enum BlindWrites {
    /// The value becomes a sibling of the existing values.
    #[default]
    Sibling,
    /// The PUT is rejected with HTTP 428, as is a DELETE without a context.
    Reject,
    /// The value replaces all siblings visible to the coordinator.
    Overwrite,
}

/// Error for a blind write to a bucket that requires a context.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("this bucket rejects writes without a context; read the key first and send its context with the write")]
pub struct ContextRequired;

impl Supersedes {
    /// Selects the rule for a PUT. An empty context, as returned with a 404, supersedes nothing but is not blind.
    pub(crate) fn for_put(context: Option<VersionVector>, blind: BlindWrites) -> Result<Self, ContextRequired> {
        match (context, blind) {
            (Some(context), _) => Ok(Self::Covered(context)),
            (None, BlindWrites::Sibling) => Ok(Self::Tombstones),
            (None, BlindWrites::Reject) => Err(ContextRequired),
            (None, BlindWrites::Overwrite) => Ok(Self::Seen),
        }
    }

    /// Selects the rule for a DELETE. Without a context, it removes all siblings visible to the coordinator.
    pub(crate) fn for_delete(context: Option<VersionVector>, blind: BlindWrites) -> Result<Self, ContextRequired> {
        match (context, blind) {
            (Some(context), _) => Ok(Self::Covered(context)),
            (None, BlindWrites::Reject) => Err(ContextRequired),
            (None, BlindWrites::Sibling | BlindWrites::Overwrite) => Ok(Self::Seen),
        }
    }
}

/// A client's write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    /// Value or tombstone to store.
    pub payload: Payload,
    /// Siblings that the write replaces.
    pub supersedes: Supersedes,
    /// Request ID and fingerprint, if the client sent an Idempotency-Key.
    pub request: Option<(RequestId, Fingerprint)>,
}

/// The outcome of [`write()`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MintedWrite {
    /// The whole resulting object, which is stored locally and sent to the other owners.
    pub object: Object,
    /// The dot of the new sibling.
    pub dot: Dot,
}

impl MintedWrite {
    /// Returns the context for the client, but only if its write is the sole sibling or the response includes the whole
    /// object (`return=body`). Otherwise the context would cover siblings that the client never saw.
    #[must_use]
    pub fn context(&self, return_body: bool) -> Option<&VersionVector> {
        (return_body || self.object.is_only_sibling(self.dot)).then_some(self.object.context())
    }
}

impl Object {
    /// Returns whether `dot` is the only sibling. If it is not, returning the context without the siblings would let
    /// the client's next write erase an acknowledged value that it never saw.
    #[must_use]
    pub(crate) fn is_only_sibling(&self, dot: Dot) -> bool {
        matches!(self.siblings(), [only] if only.dot == dot && only.payloads.len() == 1)
    }
}

/// Applies a write to `local`: removes the superseded siblings and adds one with a new dot from `actor`.
///
/// The dot's timestamp is at least `reading`, a fresh clock value, and exceeds the partition's GC watermark `floor` and
/// every timestamp in `local` and the client's context. If that context covers dots unknown to `local`, their expiry is
/// unknown too, so the object's [`Horizon`] becomes infinite.
#[must_use]
pub fn write(
    local: &Object,
    write: Write,
    actor: ActorId,
    reading: Stamp,
    floor: Stamp,
    rules: &MergeRules,
) -> MintedWrite {
    let mut object = local.clone();
    let is_ordered = write.payload.order().is_some();
    match &write.supersedes {
        // Only the ranks decide, in `apply_rules`.
        _ if is_ordered => {}
        Supersedes::Covered(context) => {
            object.siblings.retain(|sibling| !context.covers(sibling.dot));
            if !object.context.covers_all(context) {
                object.horizon = Horizon::INFINITE;
                object.context.join(context);
            }
        }
        Supersedes::Tombstones => object.siblings.retain(|sibling| !sibling.is_tombstone()),
        Supersedes::Seen => object.siblings.clear(),
    }

    let dot = add_dot(&mut object, actor, reading.max(floor.next()), write.request);
    object.horizon = object.horizon.max(Horizon::of(&write.payload));
    let at = object.siblings.partition_point(|other| other.dot < dot);
    object.siblings.insert(at, Sibling::new(dot, write.payload));

    object.apply_rules(rules);
    if let Supersedes::Covered(context) = &write.supersedes {
        object.drop_repeated_attempts(|attempt| context.covers(attempt.dot));
    }
    MintedWrite { object, dot }
}

/// Adds a dot to the object's context, and records its request. The timestamp is at least `stamp`.
pub(super) fn add_dot(
    object: &mut Object,
    actor: ActorId,
    stamp: Stamp,
    request: Option<(RequestId, Fingerprint)>,
) -> Dot {
    let seen = object.context.greatest_stamp().unwrap_or_default();
    let dot = Dot::new(actor, stamp.max(seen.next()));
    // The caller refuses a write that gets the last timestamp.
    invariant!("I-MINT", !object.context.covers(dot) || dot.stamp == Stamp(u64::MAX));

    object.context.add(dot);
    if let Some((id, fingerprint)) = request {
        object.recent.add(RecentRequest { dot, id, fingerprint });
    }
    dot
}
