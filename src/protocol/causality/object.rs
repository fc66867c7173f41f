//! Versioned objects and their merge rule.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::{Dot, RecentRequests, VersionVector};
use crate::protocol::types::{ActorId, Stamp, Wall, invariant, whole_millis};

/// Value and metadata stored by one write. It is a tombstone if `value` is `None`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Payload {
    /// The value; none for a delete.
    pub value: Option<Bytes>,
    /// The value's media type.
    pub content_type: Option<String>,
    /// The user's own metadata.
    pub meta: BTreeMap<String, String>,
    /// The coordinator's wall clock at the write. For display only.
    pub written_at: Wall,
    /// Expiry time, or `None` if the value never expires.
    pub expires_at: Option<Wall>,
}

impl Payload {
    /// Returns whether the payload is a tombstone.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.value.is_none()
    }

    /// Returns whether the payload has expired at `now`.
    #[must_use]
    pub fn is_expired(&self, now: Wall) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }

    pub(super) fn is_live(&self, now: Wall) -> bool {
        !self.is_tombstone() && !self.is_expired(now)
    }
}

/// One current version of an object: a dot and its payload.
///
/// `payloads` is a sorted set that normally has one element. More mean that a bug gave two writes the same dot. Merging
/// keeps both so that no data is lost, and the clash is counted and logged.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Sibling {
    /// Dot that identifies the write.
    pub dot: Dot,
    /// Payloads stored under the dot. Never empty.
    pub payloads: Vec<Payload>,
}

impl Sibling {
    /// Creates a sibling with one payload.
    #[must_use]
    pub fn new(dot: Dot, payload: Payload) -> Self {
        Self { dot, payloads: vec![payload] }
    }

    /// Adds the payloads that another state has for the same dot. Returns whether they differed by more than a touch.
    pub(super) fn merge_payloads(&mut self, duplicate: &Self) -> bool {
        if self.payloads == duplicate.payloads {
            return false;
        }
        self.payloads.extend_from_slice(&duplicate.payloads);
        // Copies of one value sort by the time of their touch, and the latest stays.
        self.payloads.sort_by(|a, b| b.cmp(a));
        self.payloads.dedup_by(|earlier, later| earlier.has_contents_of(later));
        self.payloads.reverse();
        self.payloads.len() > 1
    }

    /// Returns whether every payload is a tombstone.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.payloads.iter().all(Payload::is_tombstone)
    }

    /// Returns whether some payload is neither deleted nor expired at `now`.
    #[must_use]
    pub fn is_live(&self, now: Wall) -> bool {
        self.payloads.iter().any(|payload| payload.is_live(now))
    }
}

/// Maximum expiry time of all versions that an object's context has ever covered. Merging takes the maximum. Only after
/// this time may a replica drop the object without a GC round.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Horizon(pub u64);

impl Horizon {
    /// Horizon of an object that was never written.
    pub const NOTHING: Self = Self(0);
    /// Horizon of an object that covers a version that never expires, or whose expiry the coordinator did not know.
    pub const INFINITE: Self = Self(u64::MAX);

    /// Returns the horizon of one payload. Tombstones never expire; only GC removes them.
    #[must_use]
    pub fn of(payload: &Payload) -> Self {
        payload.expires_at.map_or(Self::INFINITE, |at| Self(at.0))
    }

    /// Returns whether the horizon has passed on every clock within `drift` of `now`. A replica may then drop the
    /// object without coordination (modelled in `tests/models/expiry.rs`).
    #[must_use]
    pub(crate) fn is_past(self, now: Wall, drift: Duration) -> bool {
        let drift = whole_millis(drift);
        self != Self::NOTHING && self.0.saturating_add(drift) <= now.0 && self != Self::INFINITE
    }
}

/// Merge settings of a bucket. They must be the same on all replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MergeRules {
    /// Keep only the sibling with the greatest (stamp, actor).
    pub last_write_wins: bool,
    /// Time for which request IDs are kept, measured from the object's newest timestamp.
    pub idempotency_window: Duration,
}

impl Default for MergeRules {
    fn default() -> Self {
        Self { last_write_wins: false, idempotency_window: Duration::from_secs(600) }
    }
}

/// Outcome of a merge.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Merged {
    /// Whether the target object changed.
    pub changed: bool,
    /// Number of dots with conflicting payloads. A non-zero value indicates a bug.
    pub clashes: usize,
}

/// Versioned state of one key: a dotted causal container.
///
/// Invariants: siblings are sorted by dot, their dots are unique, and the context covers each of them.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Object {
    pub(super) context: VersionVector,
    pub(super) siblings: Vec<Sibling>,
    pub(super) horizon: Horizon,
    pub(super) recent: RecentRequests,
}

impl Object {
    /// Creates an object with no siblings and an empty context.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            context: VersionVector::new(),
            siblings: Vec::new(),
            horizon: Horizon::NOTHING,
            recent: RecentRequests::new(),
        }
    }

    /// Returns the version vector of all writes that this state has seen.
    #[must_use]
    pub const fn context(&self) -> &VersionVector {
        &self.context
    }

    /// Returns the current siblings, including tombstones, sorted by dot.
    #[must_use]
    pub fn siblings(&self) -> &[Sibling] {
        &self.siblings
    }

    /// Iterates over the payloads of all siblings.
    pub(crate) fn payloads(&self) -> impl Iterator<Item = &Payload> + Clone {
        self.siblings.iter().flat_map(|sibling| &sibling.payloads)
    }

    /// Returns the maximum expiry time of the versions that the context covers.
    #[must_use]
    pub const fn horizon(&self) -> Horizon {
        self.horizon
    }

    /// Returns the recent writes that carried an Idempotency-Key.
    #[must_use]
    pub const fn recent(&self) -> &RecentRequests {
        &self.recent
    }

    /// Returns whether the object has no siblings and an empty context.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.context.is_empty() && self.siblings.is_empty()
    }

    /// Returns whether some sibling is neither deleted nor expired at `now`.
    #[must_use]
    pub fn is_live(&self, now: Wall) -> bool {
        self.siblings.iter().any(|sibling| sibling.is_live(now))
    }

    /// Builds a plain object with these `values` of this one. Its actors are renamed by `salt`, so that it supersedes
    /// nothing in an object with another salt.
    pub(crate) fn detached(&self, salt: u64, values: impl IntoIterator<Item = (Dot, Payload)>) -> Self {
        let rename = |dot: Dot| Dot::new(ActorId(dot.actor.0 ^ salt), dot.stamp);
        let mut siblings: Vec<Sibling> = Vec::new();
        for (dot, payload) in values {
            let sibling = Sibling::new(rename(dot), payload);
            match siblings.binary_search_by_key(&sibling.dot, |other| other.dot) {
                Ok(index) => _ = siblings[index].merge_payloads(&sibling),
                Err(index) => siblings.insert(index, sibling),
            }
        }
        Self { context: self.context.iter().map(rename).collect(), siblings, horizon: Horizon::INFINITE, ..Self::new() }
    }

    /// Returns whether the object's visible values depend on the time.
    pub(crate) fn has_expiry(&self) -> bool {
        self.payloads().any(|payload| payload.expires_at > Some(super::mergeable::LONG_AGO))
    }

    /// Returns whether a sibling that a write had not seen may call for a second round of that write (I-REPLACE).
    pub(crate) fn has_unseen(&self, is_seen: impl Fn(Dot) -> bool, now: impl FnOnce() -> Wall) -> bool {
        let has_unseen = self.siblings.iter().any(|sibling| !is_seen(sibling.dot));
        // Concurrent updates are normal in a counter, set or map.
        has_unseen && (!self.is_mergeable() || self.outlives_its_expiry(now()))
    }

    /// Returns whether this state has seen the version `dot`, and no longer has it as a sibling.
    pub(crate) fn has_replaced(&self, dot: Dot) -> bool {
        self.context.covers(dot) && !self.has_sibling(dot)
    }

    pub(super) fn has_sibling(&self, dot: Dot) -> bool {
        self.siblings.binary_search_by_key(&dot, |sibling| sibling.dot).is_ok()
    }

    /// Returns the newest timestamp in the context.
    #[must_use]
    pub fn greatest_stamp(&self) -> Option<Stamp> {
        self.context.greatest_stamp()
    }

    /// Returns a copy without the values that have expired on every clock within `drift` of `now`, or `None` if there
    /// are none. The context and horizon are kept. Use it only as the base of a write; other objects keep their expired
    /// siblings, as do an ordered key, and a linearizable one until a delete is chosen.
    #[must_use]
    pub(crate) fn without_expired(&self, now: Wall, drift: Duration) -> Option<Self> {
        let gone = |payload: &Payload| {
            !payload.is_tombstone() && payload.expires_at.is_some_and(|at| Horizon(at.0).is_past(now, drift))
        };
        let gone = |sibling: &Sibling| sibling.payloads.iter().all(gone);
        if !self.siblings.iter().any(gone) || self.is_register() || self.is_ordered() {
            return None;
        }

        let mut left = self.clone();
        left.siblings.retain(|sibling| !gone(sibling));
        Some(left)
    }

    /// Returns how much longer than an ordinary tombstone GC must keep the object.
    pub(crate) fn extra_gc_grace(&self) -> Duration {
        self.delete_lifetime().unwrap_or_else(|| self.deductions_grace())
    }

    /// Returns the context entries whose actor has no current sibling. They serve only to suppress superseded versions.
    pub(crate) fn unused_entries(&self) -> impl Iterator<Item = Dot> + '_ {
        self.context
            .iter()
            .filter(|entry| self.siblings.binary_search_by_key(&entry.actor, |sibling| sibling.dot.actor).is_err())
    }

    /// Returns a copy without the siblings in `gone` and those `entries` that no remaining sibling needs, or `None` if
    /// nothing changes. Removing the last sibling also clears the context, which is safe only after GC has confirmed
    /// the deletion on every owner.
    #[must_use]
    pub fn without(&self, gone: &[Dot], entries: &[Dot]) -> Option<Self> {
        let mut left = Self { siblings: Vec::new(), ..self.clone() };
        let gone = BTreeSet::from_iter(gone);
        left.siblings.extend(self.siblings.iter().filter(|sibling| !gone.contains(&sibling.dot)).cloned());
        if left.siblings.is_empty() && !self.siblings.is_empty() {
            return Some(Self::new());
        }

        let retired: Vec<Dot> = left.unused_entries().filter(|entry| entries.contains(entry)).collect();
        left.context.remove_entries(&retired);
        (left.siblings.len() < self.siblings.len() || !retired.is_empty()).then_some(left)
    }

    /// Merges `other` into this object. I-ACK, I-CONCUR and I-CONVERGE depend on this function.
    pub fn merge(&mut self, other: &Self, rules: &MergeRules) -> Merged {
        if self == other {
            return Merged::default();
        }

        let (merged, clashes) = self.merged(other, rules);
        let changed = merged != *self;
        *self = merged;
        Merged { changed, clashes }
    }

    fn merged(&self, other: &Self, rules: &MergeRules) -> (Self, usize) {
        let mut clashes = 0;
        let mut siblings = Vec::with_capacity(self.siblings.len().max(other.siblings.len()));
        // In an ordered object only a higher rank removes a version.
        let is_ordered = self.is_ordered() || other.is_ordered();
        let survives = |only: &Sibling, lacking: &Self| is_ordered || !lacking.context.covers(only.dot);
        let mut mine = self.siblings.iter().peekable();
        let mut theirs = other.siblings.iter().peekable();
        loop {
            let order = match (mine.peek(), theirs.peek()) {
                (None, None) => break,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(a), Some(b)) => a.dot.cmp(&b.dot),
            };
            match order {
                Ordering::Less => siblings.extend(mine.next().filter(|only| survives(only, other)).cloned()),
                Ordering::Greater => siblings.extend(theirs.next().filter(|only| survives(only, self)).cloned()),
                Ordering::Equal => {
                    let both = mine.next().cloned();
                    let duplicate = theirs.next();
                    siblings.extend(both.zip(duplicate).map(|(mut both, duplicate)| {
                        clashes += usize::from(both.merge_payloads(duplicate));
                        both
                    }));
                }
            }
        }

        let mut merged = Self {
            context: self.context.clone(),
            siblings,
            horizon: self.horizon.max(other.horizon),
            recent: self.recent.clone(),
        };
        merged.context.join(&other.context);
        merged.recent.join(&other.recent);
        // A first attempt that was cut off may be among the requests that exceed the limit, so those are trimmed afterwards.
        if !rules.last_write_wins {
            merged.recent.expire(merged.greatest_stamp().unwrap_or_default(), rules.idempotency_window);
            merged.merge_attempts([self, other]);
        }
        merged.apply_rules(rules);
        invariant!("I-CONVERGE", merged.is_canonical() || !self.is_canonical() || !other.is_canonical());
        invariant!("I-DELETE", merged.context.covers_all(&self.context) && merged.context.covers_all(&other.context));
        (merged, clashes)
    }

    /// Returns whether the siblings are in the order of their dots, and the context covers them all.
    pub(crate) fn is_canonical(&self) -> bool {
        self.siblings.is_sorted_by(|a, b| a.dot < b.dot)
            && self.siblings.iter().all(|sibling| self.context.covers(sibling.dot))
    }

    /// Returns a copy reduced to its last-write-wins sibling, or `None` if the rules change nothing. Identical replicas
    /// are never merged, so siblings from before a bucket became `lww` stay on disk until the next write.
    #[must_use]
    pub(crate) fn resolved_by_lww(&self, rules: &MergeRules) -> Option<Self> {
        if !rules.last_write_wins || self.siblings.len() <= 1 {
            return None;
        }

        let mut resolved = self.clone();
        resolved.apply_rules(rules);
        Some(resolved)
    }

    /// Drops the siblings that lose by rank or last-write-wins, and trims the recent request IDs. Runs after every write
    /// and merge.
    pub(super) fn apply_rules(&mut self, rules: &MergeRules) {
        self.drop_outranked();
        self.drop_lower_ranks();
        if rules.last_write_wins && self.siblings.len() > 1 {
            let last = self.siblings.iter().map(|s| (s.dot.stamp, s.dot.actor)).max();
            self.siblings.retain(|s| Some((s.dot.stamp, s.dot.actor)) == last);
        }
        if let Some(greatest) = self.greatest_stamp() {
            self.recent.trim(greatest, rules.idempotency_window);
        }
    }
}
