//! Marks the writes that came through a cache without a context (I-CACHE-THROUGH).
//!
//! Such a write is meant to replace any value, but a concurrent one survives in the store as its sibling. The versions cannot
//! tell that from a conflict between writes with contexts, which the cache must show.

use super::{Dot, Object, Payload};

/// The metadata entry that marks a write. It is an ordinary name, because release 0.8.0 passes it to its clients.
pub(super) const OVERWRITE_META: &str = "quorate-overwrite";

impl Payload {
    /// Adds the mark, or removes one that a client has copied.
    pub(crate) fn set_overwrite_mark(&mut self, is_marked: bool) {
        if is_marked {
            self.meta.insert(OVERWRITE_META.to_owned(), "1".to_owned());
        } else {
            self.meta.remove(OVERWRITE_META);
        }
    }
}

impl Object {
    /// Returns whether a later sibling than `dot` was meant to replace it, even if that one has expired.
    pub(crate) fn is_overwritten(&self, dot: Dot) -> bool {
        let mut later =
            self.siblings.iter().filter(|other| (other.dot.stamp, other.dot.actor) > (dot.stamp, dot.actor));
        later.any(|other| other.payloads.iter().any(|payload| payload.meta.contains_key(OVERWRITE_META)))
    }
}
