//! Dots and version vectors.

use std::fmt;

use crate::protocol::types::{ActorId, Stamp};

/// Unique ID of a write to a key: an actor and its timestamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    /// Actor that coordinated the write.
    pub actor: ActorId,
    /// Hybrid logical timestamp, strictly increasing per actor and key.
    pub stamp: Stamp,
}

impl Dot {
    /// Creates the dot of `actor` at `stamp`.
    #[must_use]
    pub const fn new(actor: ActorId, stamp: Stamp) -> Self {
        Self { actor, stamp }
    }
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:016x}", self.actor, self.stamp.0)
    }
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Highest timestamp seen per actor. Each entry also covers all earlier dots of its actor.
///
/// Entries are sorted by actor, so equal vectors have equal encodings. They are never pruned by size or age, because
/// dropping one too early resurrects the versions it covered (see riak_kv#26).
#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub struct VersionVector(Vec<Dot>);

impl VersionVector {
    /// Creates an empty vector.
    #[must_use]
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Wraps a list of entries, or returns `None` unless it is strictly sorted by actor.
    pub(super) fn from_sorted(sorted: Vec<Dot>) -> Option<Self> {
        sorted.is_sorted_by(|a, b| a.actor < b.actor).then_some(Self(sorted))
    }

    /// Returns the entry at `index`. Records refer to actors by index to save space.
    pub(super) fn entry(&self, index: usize) -> Option<Dot> {
        self.0.get(index).copied()
    }

    /// Returns whether the vector has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of actors.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Iterates over each actor's highest dot, in actor order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Dot> + '_ {
        self.0.iter().copied()
    }

    /// Returns the highest timestamp seen from `actor`.
    #[must_use]
    pub fn get(&self, actor: ActorId) -> Option<Stamp> {
        self.position(actor).ok().map(|index| self.0[index].stamp)
    }

    /// Returns whether the vector includes `dot`.
    #[must_use]
    pub fn covers(&self, dot: Dot) -> bool {
        self.get(dot.actor).is_some_and(|stamp| stamp >= dot.stamp)
    }

    /// Returns whether the vector includes every dot that `other` does.
    #[must_use]
    pub fn covers_all(&self, other: &Self) -> bool {
        other.iter().all(|dot| self.covers(dot))
    }

    /// Extends the vector to cover `dot` and all earlier dots of its actor.
    pub fn add(&mut self, dot: Dot) {
        match self.position(dot.actor) {
            Ok(index) => self.0[index].stamp = self.0[index].stamp.max(dot.stamp),
            Err(at) => self.0.insert(at, dot),
        }
    }

    /// Merges `other` into this vector by element-wise maximum.
    pub fn join(&mut self, other: &Self) {
        if self.0.is_empty() {
            self.0.clone_from(&other.0);
        } else {
            other.iter().for_each(|dot| self.add(dot));
        }
    }

    /// Removes the entries that exactly match one of `entries`.
    pub(super) fn remove_entries(&mut self, entries: &[Dot]) {
        self.0.retain(|entry| !entries.contains(entry));
    }

    /// Returns the highest timestamp of any actor.
    #[must_use]
    pub fn greatest_stamp(&self) -> Option<Stamp> {
        self.iter().map(|dot| dot.stamp).max()
    }

    /// Returns the index of `actor`'s entry, or its insertion point.
    pub(super) fn position(&self, actor: ActorId) -> Result<usize, usize> {
        self.0.binary_search_by_key(&actor, |dot| dot.actor)
    }
}

impl FromIterator<Dot> for VersionVector {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut vector = Self::new();
        dots.into_iter().for_each(|dot| vector.add(dot));
        vector
    }
}

impl fmt::Debug for VersionVector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(&self.0).finish()
    }
}
