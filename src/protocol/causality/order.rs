//! The merge rule of a bucket with `order_by`, whose values only move forward (I-ORDER).
//!
//! Every version has a **rank**: its order, then its timestamp, then its actor. A value's order is a term of its JSON, and a
//! delete's is above every term. An object keeps only the version with the highest rank. The ranks are totally ordered, so
//! the merge is a maximum, and is commutative, associative and idempotent. These rules keep it so:
//!
//! 1. No context removes a version, neither a client's nor another copy's. A context can cover a higher version.
//! 2. An expired value keeps its rank until the key is removed, so that no lower one takes its place.
//! 3. GC keeps a delete for the lifetime that its bucket gives to values, and without one permanently. Nothing else
//!    could tell a late write from the first write of a new key.
//!
//! A key that expiry or GC has removed has no rank, and any write starts it again. While another replica still has the
//! key, such a write can lose to it, as it would have before.
//!
//! The order is a reserved metadata entry, so merges and GC need not know the bucket's settings. The model is
//! `tests/models/ordered.rs`.

use std::time::Duration;

use super::{Object, Payload, Sibling};
use crate::protocol::types::whole_millis;

/// Metadata entry with a value's term in hex, or with [`DELETE`] and the delete's lifetime in hex milliseconds.
pub(super) const ORDER_META: &str = "\0order";
/// Sorts above every hex digit.
const DELETE: char = '~';
const PERMANENT: u64 = u64::MAX;

impl Payload {
    /// Gives a value its order. Terms compare as bytes.
    pub fn set_order(&mut self, term: &[u8]) {
        let digits = term.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
        let hex = digits.filter_map(|digit| char::from_digit(digit.into(), 16));
        self.meta.insert(ORDER_META.to_owned(), hex.collect());
    }

    /// Makes a tombstone outrank every value. GC keeps it for `lifetime`, or without one permanently.
    pub fn set_final(&mut self, lifetime: Option<Duration>) {
        let millis = lifetime.map_or(PERMANENT, whole_millis);
        self.meta.insert(ORDER_META.to_owned(), format!("{DELETE}{millis:016x}"));
    }

    pub(super) fn order(&self) -> Option<&str> {
        self.meta.get(ORDER_META).map(String::as_str)
    }
}

impl Sibling {
    fn order(&self) -> Option<&str> {
        self.payloads.iter().filter_map(Payload::order).max()
    }
}

impl Object {
    /// Returns whether the object belongs to a bucket with `order_by`. Such an object has one sibling, so this need not scan
    /// the thousands that a set can have.
    pub(crate) fn is_ordered(&self) -> bool {
        self.siblings.first().is_some_and(|sibling| sibling.order().is_some())
    }

    /// Returns the version that a write of `payload` would lose to. Of equal orders, the write's timestamp is the later.
    #[must_use]
    pub fn outranking(&self, payload: &Payload) -> Option<&Sibling> {
        let order = payload.order()?;
        self.siblings.iter().find(|sibling| sibling.order() > Some(order))
    }

    /// Returns whether the object is a delete that GC must never remove.
    #[must_use]
    pub fn is_permanent_delete(&self) -> bool {
        self.delete_millis() == Some(PERMANENT)
    }

    /// Returns the time for which GC must keep the object, if it is an ordered delete.
    pub(super) fn delete_lifetime(&self) -> Option<Duration> {
        self.delete_millis().map(Duration::from_millis)
    }

    fn delete_millis(&self) -> Option<u64> {
        u64::from_str_radix(self.siblings.first()?.order()?.strip_prefix(DELETE)?, 16).ok()
    }

    /// Keeps only the version with the highest rank, if any has an order.
    pub(super) fn drop_lower_ranks(&mut self) {
        if self.siblings.len() > 1 && self.siblings.iter().any(|sibling| sibling.order().is_some()) {
            let highest =
                self.siblings.iter().max_by_key(|sibling| (sibling.order(), sibling.dot.stamp, sibling.dot.actor));
            let highest = highest.map(|sibling| sibling.dot);
            self.siblings.retain(|sibling| Some(sibling.dot) == highest);
        }
    }
}
