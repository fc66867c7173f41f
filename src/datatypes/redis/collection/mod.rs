//! Hashes, lists, sets, sorted sets and streams, each made of one or two [`Sequence`]s.
//!
//! A collection is stored as `json`, or once it has pages as a summary with a root, which `paged` defines. `parts` reads and
//! appends elements for other protocols than Redis.

mod json;
mod list;
pub(crate) mod paged;
pub(crate) mod parts;
mod recent;
mod sorted_set;
mod spans;
pub(super) mod stream;
mod stream_json;

use std::ops::{Deref, DerefMut};

use bytes::Bytes;

pub(super) use self::list::List;
pub(super) use self::sorted_set::{SortedSet, score_key};
pub(super) use self::stream::Stream;
use super::value_type::ValueType;
use crate::datatypes::btree::{Item, Sequence};

/// The first or last end of a list or sorted set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    First,
    Last,
}

impl End {
    /// Returns the positions of up to `count` elements at this end of `len`.
    pub(super) fn range(self, count: usize, len: usize) -> std::ops::Range<usize> {
        if self == Self::First { 0..count.min(len) } else { len.saturating_sub(count)..len }
    }
}

/// Items whose keys are the fields.
#[derive(Clone, Default)]
pub(super) struct Hash(Sequence);

/// Items whose keys are the members.
#[derive(Clone, Default)]
pub(super) struct Set(Sequence);

impl Hash {
    pub(super) fn value(&self, field: &[u8]) -> Option<Bytes> {
        self.0.get(field).map(|item| item.value)
    }

    /// Returns whether the field is new.
    pub(super) fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.0.put(Item { key: owned(field), value: owned(value) })
    }
}

impl Set {
    pub(super) fn contains(&self, member: &[u8]) -> bool {
        self.0.search(member).is_ok()
    }

    /// Returns whether the member is new.
    pub(super) fn add(&mut self, member: &[u8]) -> bool {
        self.0.put(Item { key: owned(member), value: Bytes::new() })
    }
}

/// Copies an argument, which can be a slice of a request buffer that a kept collection must not keep alive.
fn owned(argument: &[u8]) -> Bytes {
    Bytes::copy_from_slice(argument)
}

/// Returns a sequence in key order. Of equal keys, the last stays.
fn by_key(items: impl IntoIterator<Item = Item>) -> Sequence {
    let mut items: Vec<_> = items.into_iter().collect();
    items.sort_by(|a, b| a.key.cmp(&b.key));
    items.dedup_by(|later, kept| {
        let is_same = later.key == kept.key;
        if is_same {
            std::mem::swap(later, kept);
        }
        is_same
    });
    items.into_iter().collect()
}

impl FromIterator<(Bytes, Bytes)> for Hash {
    fn from_iter<I: IntoIterator<Item = (Bytes, Bytes)>>(pairs: I) -> Self {
        Self(by_key(pairs.into_iter().map(|(key, value)| Item { key, value })))
    }
}

impl FromIterator<Bytes> for Set {
    fn from_iter<I: IntoIterator<Item = Bytes>>(members: I) -> Self {
        Self(by_key(members.into_iter().map(|key| Item { key, value: Bytes::new() })))
    }
}

macro_rules! sequences {
    ($($name:ident),*) => {$(
        impl Deref for $name {
            type Target = Sequence;

            fn deref(&self) -> &Sequence {
                &self.0
            }
        }

        impl DerefMut for $name {
            fn deref_mut(&mut self) -> &mut Sequence {
                &mut self.0
            }
        }
    )*};
}

sequences!(Hash, Set);

/// A decoded collection.
#[derive(Clone)]
pub(super) enum Collection {
    Hash(Hash),
    List(List),
    Set(Set),
    SortedSet(SortedSet),
    Stream(Stream),
}

/// The content of one variant of [`Collection`]. It dereferences to its elements, in their usual order.
pub(super) trait Variant: Default + Deref<Target = Sequence> {
    const TYPE: ValueType;

    fn wrap(self) -> Collection;

    fn within(collection: &mut Collection) -> Option<&mut Self>;
}

macro_rules! variants {
    ($($name:ident),*) => {
        $(impl Variant for $name {
            const TYPE: ValueType = ValueType::$name;

            fn wrap(self) -> Collection {
                Collection::$name(self)
            }

            fn within(collection: &mut Collection) -> Option<&mut Self> {
                if let Collection::$name(content) = collection { Some(content) } else { None }
            }
        })*

        impl Collection {
            pub(super) const fn value_type(&self) -> ValueType {
                match self {
                    $(Self::$name(_) => ValueType::$name,)*
                }
            }

            pub(super) fn elements(&self) -> &Sequence {
                match self {
                    $(Self::$name(content) => content,)*
                }
            }
        }
    };
}

variants!(Hash, List, Set, SortedSet, Stream);

impl Collection {
    pub(super) fn len(&self) -> usize {
        self.elements().len()
    }

    /// Returns the length that clients see. A stream's elements include the records of its groups.
    fn visible_len(&self) -> usize {
        if let Self::Stream(stream) = self { stream.entries().len() } else { self.len() }
    }

    /// Returns the elements in an order that updates do not change, which for a sorted set is that of the members.
    fn stable_elements(&self) -> &Sequence {
        if let Self::SortedSet(set) = self { set.by_member() } else { self.elements() }
    }

    /// Returns a collection of this type that has `items` of [`Collection::stable_elements`], and no pages.
    fn with_only(&self, items: impl Iterator<Item = Item>) -> Self {
        match self {
            Self::Hash(_) => Self::Hash(Hash(items.collect())),
            Self::List(_) => Self::List(items.map(|item| item.value).collect()),
            Self::Set(_) => Self::Set(Set(items.collect())),
            Self::SortedSet(_) => Self::SortedSet(items.map(SortedSet::pair_by_member).collect()),
            Self::Stream(_) => Self::Stream(items.collect()),
        }
    }
}
