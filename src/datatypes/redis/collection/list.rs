//! A list, as a sequence of items without keys.

use std::ops::{Deref, Range};

use bytes::Bytes;

use super::{End, owned};
use crate::datatypes::btree::{Item, Sequence};

#[derive(Clone, Default)]
pub(in crate::datatypes::redis) struct List {
    pub(super) items: Sequence,
    /// The number of the first element. No change lowers the number of an element, so a reader that continues at a number
    /// misses none. Pushes and pops do not change any.
    pub(super) origin: i64,
}

impl Deref for List {
    type Target = Sequence;

    fn deref(&self) -> &Sequence {
        &self.items
    }
}

const fn item(value: Bytes) -> Item {
    Item { key: Bytes::new(), value }
}

impl FromIterator<Bytes> for List {
    fn from_iter<I: IntoIterator<Item = Bytes>>(elements: I) -> Self {
        Self { items: elements.into_iter().map(item).collect(), origin: 0 }
    }
}

impl List {
    pub(in crate::datatypes::redis) fn push(&mut self, end: End, element: &[u8]) {
        self.insert(if end == End::First { 0 } else { self.len() }, element);
    }

    pub(in crate::datatypes::redis) fn insert(&mut self, position: usize, element: &[u8]) {
        self.origin -= i64::from(position == 0 && !self.is_empty());
        self.items.insert(position, item(owned(element)));
    }

    pub(in crate::datatypes::redis) fn set(&mut self, position: usize, element: &[u8]) {
        self.items.replace(position, item(owned(element)));
    }

    pub(in crate::datatypes::redis) fn remove(&mut self, range: Range<usize>) {
        if range.start == 0 || range.end < self.len() {
            self.origin += range.len() as i64;
        }
        self.items.remove(range);
    }

    /// Removes the elements at `positions`, which ascend.
    pub(in crate::datatypes::redis) fn remove_each(&mut self, positions: Vec<usize>) {
        self.origin += positions.len() as i64;
        self.items.remove_each(positions);
    }
}
