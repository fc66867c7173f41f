//! The stored form of a collection that has pages.
//!
//! Its value is a summary such as `{"type":"hash","length":1000000}`, which is what code that ignores pages shows. Reserved
//! metadata has the tree's ID and the backlog in hex, and then the root in base64.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;

use super::{Collection, Hash, List, Set, SortedSet};
use crate::datatypes::btree::{Flush, Pages, Root, Sequence, TreeId};
use crate::datatypes::redis::value_type::ValueType;
use crate::protocol::causality::ROOT_META;
use crate::protocol::types::entry::{Entry, Rejection};

const TREE_DIGITS: usize = 32;
const PREFIX_DIGITS: usize = TREE_DIGITS + 8;
/// Maximum size of a JSON value that gets pages. Its first root must fit into a transaction.
const MAX_CONVERTED_BYTES: usize = 3 << 20;
/// A buffer can hold this multiple of `max_value`, and some bytes more.
const VALUES_PER_BUFFER: u64 = 8;
const SPARE_BUFFER_BYTES: u64 = 64 << 10;
const MAX_BUFFER_BYTES: u64 = 6 << 20;
/// Factor by which JSON can enlarge an element.
const MAX_ESCAPING: usize = 6;

/// Returns the tree of a collection that has pages.
pub(crate) fn tree_of(entry: &Entry) -> Option<TreeId> {
    u128::from_str_radix(entry.meta.get(ROOT_META)?.get(..TREE_DIGITS)?, 16).ok().map(TreeId)
}

pub(crate) fn root_of(entry: &Entry) -> Option<Root> {
    Root::decode(STANDARD_NO_PAD.decode(entry.meta.get(ROOT_META)?.get(PREFIX_DIGITS..)?).ok()?.into())
}

/// Returns the bytes that a flush would move into pages; see [`Root::backlog`].
pub(crate) fn backlog_of(entry: &Entry) -> usize {
    match entry.meta.get(ROOT_META) {
        Some(text) => text.get(TREE_DIGITS..PREFIX_DIGITS).and_then(|hex| usize::from_str_radix(hex, 16).ok()),
        None if ValueType::of(entry.content_type.as_deref()) == ValueType::String => None,
        None => Some(entry.value.len()).filter(|len| *len <= MAX_CONVERTED_BYTES),
    }
    .unwrap_or(0)
}

/// Returns the size of a value, with its pages.
pub(in crate::datatypes::redis) fn stored_bytes(entry: &Entry) -> usize {
    root_of(entry).map_or(entry.value.len(), |root| root.paged_bytes() + root.buffered_bytes())
}

/// A collection, with the root of its pages if it has any.
pub(in crate::datatypes::redis) struct Opened {
    pub(in crate::datatypes::redis) collection: Collection,
    root: Option<Root>,
    /// For a stream without pages, the number of entries that had been added when it was opened.
    entries_added: u64,
}

impl From<Collection> for Opened {
    fn from(collection: Collection) -> Self {
        let entries_added = match &collection {
            Collection::Stream(stream) => stream.state().entries_added,
            _ => 0,
        };
        Self { collection, root: None, entries_added }
    }
}

impl Opened {
    /// Returns `None` if the entry is not a valid collection.
    pub(in crate::datatypes::redis) fn of(entry: &Entry, pages: &Pages) -> Option<Self> {
        let value_type = ValueType::of(entry.content_type.as_deref());
        if !entry.meta.contains_key(ROOT_META) {
            return Collection::decode(value_type, &entry.value).map(Self::from);
        }
        let mut root = root_of(entry)?;
        let mut sequences = root.open(pages).into_iter();
        let first = sequences.next()?;
        let collection = match value_type {
            ValueType::String => return None,
            ValueType::Hash => Collection::Hash(Hash(first)),
            ValueType::List => Collection::List(List { items: first, origin: root.origin }),
            ValueType::Set => Collection::Set(Set(first)),
            ValueType::SortedSet => Collection::SortedSet(SortedSet { by_member: first, by_score: sequences.next()? }),
            ValueType::Stream => Collection::Stream(first.into()),
        };
        Some(Self { collection, root: Some(root), entries_added: 0 })
    }

    fn sequences(&self) -> Vec<&Sequence> {
        match &self.collection {
            Collection::SortedSet(set) => vec![&set.by_member, &set.by_score],
            other => vec![other.elements()],
        }
    }

    fn closed(&self, mut root: Root) -> Root {
        root.close(&self.sequences());
        if let Collection::List(list) = &self.collection {
            root.origin = list.origin;
        }
        root
    }

    /// Stores the collection in `entry`. One that no longer needs its pages becomes JSON again, and a sweeper deletes them.
    /// This can read pages, and the result must be discarded if one is missing.
    pub(in crate::datatypes::redis) fn store(&self, entry: &mut Entry, max_value: u64) -> Result<(), Rejection> {
        let Some(root) = &self.root else {
            entry.value = self.collection.encode_for_reuse();
            return Ok(());
        };
        // An import starts from one element as JSON, which must be able to get pages.
        let max_json = max_value.min(MAX_CONVERTED_BYTES as u64);
        let is_paged = self.sequences().iter().any(|sequence| sequence.is_paged());
        if !is_paged
            && let json = self.collection.encode()
            && json.len() as u64 <= max_json
        {
            set_json(entry, self.collection.value_type(), json);
            return Ok(());
        }
        let root = self.closed(root.clone());
        let before = backlog_of(entry);
        let limit = max_buffer(max_value);
        // No flush makes room for an oversized change or element, but a collection within `max_value` can be JSON.
        if root.buffered_bytes() > before + limit as usize || self.has_element_above(max_json) {
            set_json(entry, self.collection.value_type(), self.to_json(max_value).ok_or(Rejection::ValueTooLarge)?);
            return Ok(());
        }
        if root.buffered_bytes() > before.max(limit as usize) {
            return Err(Rejection::ValueTooLarge);
        }
        self.set_root(entry, &root);
        Ok(())
    }

    /// Stores a collection that has no pages as a root with only a buffer, if it fits into one.
    pub(in crate::datatypes::redis) fn store_in_new_tree(mut self, entry: &mut Entry, tree: TreeId, max_value: u64) {
        let root = self.first_root(tree);
        let max_element = max_value.min(MAX_CONVERTED_BYTES as u64);
        if root.buffered_bytes() as u64 <= max_buffer(max_value) && !self.has_element_above(max_element) {
            self.set_root(entry, &root);
        }
    }

    fn first_root(&mut self, tree: TreeId) -> Root {
        if let Collection::Stream(stream) = &mut self.collection {
            stream.index_pending();
        }
        self.closed(Root::new(tree))
    }

    /// Returns the size to which the JSON may grow. The groups of a full stream need room, or they could not drain it.
    pub(in crate::datatypes::redis) fn max_json(&self, max_value: u64) -> u64 {
        match &self.collection {
            Collection::Stream(stream) if stream.state().entries_added == self.entries_added => {
                max_value.saturating_add(max_buffer(max_value))
            }
            _ => max_value,
        }
    }

    /// Returns whether a new element would not fit into a value of its own, as an export needs.
    fn has_element_above(&self, max_value: u64) -> bool {
        let suspects = self.collection.stable_elements().buffered();
        let mut suspects = suspects.filter(|item| ((item.size() + 8) * MAX_ESCAPING) as u64 > max_value);
        suspects.any(|item| self.collection.with_only([item.clone()].into_iter()).encode().len() as u64 > max_value)
    }

    fn set_root(&self, entry: &mut Entry, root: &Root) {
        let value_type = self.collection.value_type();
        entry.value =
            format!(r#"{{"type":"{}","length":{}}}"#, value_type.name(), self.collection.visible_len()).into();
        entry.content_type = value_type.summary_type().map(str::to_owned);
        let mut text = format!("{:032x}{:08x}", root.tree.0, root.backlog().min(u32::MAX as usize));
        STANDARD_NO_PAD.encode_string(root.encode(), &mut text);
        entry.meta.insert(ROOT_META.to_owned(), text);
    }

    /// Returns the whole collection as JSON, unless that exceeds `max_bytes`.
    pub(in crate::datatypes::redis) fn to_json(&self, max_bytes: u64) -> Option<Bytes> {
        // JSON adds at least this to each element, but can be this much shorter than a stored score.
        let (added, saved) = if self.collection.value_type() == ValueType::SortedSet { (7, 8) } else { (3, 0) };
        let elements = self.collection.elements();
        let len = self.collection.len();
        let fits = |bytes: usize| bytes as u64 <= max_bytes;
        let may_fit = fits(len * added) && fits((elements.min_bytes(0..len) + len * added).saturating_sub(len * saved));
        may_fit.then(|| self.collection.encode()).filter(|json| fits(json.len()))
    }
}

fn max_buffer(max_value: u64) -> u64 {
    max_value.saturating_mul(VALUES_PER_BUFFER).saturating_add(SPARE_BUFFER_BYTES).min(MAX_BUFFER_BYTES)
}

pub(in crate::datatypes::redis) fn set_json(entry: &mut Entry, value_type: ValueType, json: Bytes) {
    entry.value = json;
    entry.content_type = value_type.content_type().map(str::to_owned);
    entry.meta.remove(ROOT_META);
}

/// Returns the entry that a client sees: the collection as JSON if that has at most `max_bytes`, and otherwise its summary.
pub(crate) fn assemble(entry: &Entry, pages: &Pages, max_bytes: u64) -> Entry {
    let mut shown = entry.clone();
    if shown.meta.remove(ROOT_META).is_some()
        && let Some(opened) = Opened::of(entry, pages)
        && let Some(json) = opened.to_json(max_bytes)
    {
        set_json(&mut shown, opened.collection.value_type(), json);
    }
    shown
}

/// The result of a flush, which must be stored in one transaction.
pub(crate) struct Flushed {
    pub(crate) entry: Entry,
    pub(crate) root: Root,
    /// Each page's number with its contents, or `None` for a delete.
    pub(crate) pages: Vec<(usize, Option<Bytes>)>,
}

/// Moves part of a collection's backlog into pages. A JSON value gets `new_tree`.
pub(crate) fn flush(entry: &Entry, pages: &Pages, new_tree: TreeId, flush: Flush) -> Option<Flushed> {
    let mut opened = Opened::of(entry, pages).filter(|opened| opened.collection.len() > 0)?;
    let mut root = match opened.root.clone() {
        Some(root) => opened.closed(root),
        None => opened.first_root(new_tree),
    };
    let pages = root.flush(pages, flush);
    let mut entry = entry.clone();
    opened.set_root(&mut entry, &root);
    Some(Flushed { entry, root, pages })
}
