//! The records that name a tree: the root in its key, and the head in the hidden bucket.
//!
//! ```text
//! root     format u8, tree u128, next page, origin i64, count, then for each sequence: top, splices
//! top      0 or 1, then that many children
//! head     the owner's key after its length, which is empty once no key has the tree, then a root without splices
//! ```

use bytes::{Buf, BufMut, Bytes};

use super::codec::{FORMAT, get_bytes, get_len, get_list, put_bytes, put_len, put_list};
use super::editor::Editor;
use super::page::{Child, TreeId};
use super::pages::Pages;
use super::sequence::Sequence;
use super::splice::Splice;
use super::stored::StoredTree;
use crate::protocol::types::Key;

/// The size at which a page is split, and a buffer is flushed.
pub(crate) const PAGE_BYTES: usize = 8 << 10;
/// The backlog from which every writer waits for a flush.
pub(crate) const LARGE_BACKLOG: usize = 64 << 10;
/// Number of pages after which a flush stops, because writers wait for it. It takes more from a large buffer, whose rest it
/// must write again.
const FLUSH_PAGES: usize = 64;
const MAX_FLUSH_PAGES: usize = 384;
/// Number of removed bytes that count as one buffered byte.
const GARBAGE_PER_BYTE: usize = 8;

/// One sequence of a collection.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct Part {
    top: Option<Child>,
    /// The buffer, in order of position.
    splices: Vec<Splice>,
}

impl Part {
    fn stored_count(&self) -> usize {
        self.top.as_ref().map_or(0, |top| top.count)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_list(out, self.top.as_slice(), Child::put);
        Splice::put_all(&self.splices, out);
    }

    fn get(from: &mut Bytes) -> Option<Self> {
        let part = Self { top: get_list(from, Child::get)?.pop(), splices: Splice::get_all(from)? };
        part.splices.last().is_none_or(|last| last.range.end <= part.stored_count()).then_some(part)
    }

    /// Applies the first `count` splices, until the editor's cost reaches `limit`.
    fn flush(&mut self, editor: &mut Editor<'_>, count: usize, limit: usize) {
        let later = self.splices.split_off(count);
        let before = self.stored_count();
        // Going backwards keeps the positions of the earlier splices valid.
        while let Some(splice) = self.splices.last_mut()
            && editor.cost() < limit
        {
            editor.step(&mut self.top, splice);
            self.splices.pop_if(|splice| splice.is_empty());
        }
        let after = self.stored_count();
        let moved =
            |Splice { range, items }| Splice { range: range.start + after - before..range.end + after - before, items };
        self.splices.extend(later.into_iter().map(moved));
    }
}

/// The state of a collection that has pages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Root {
    pub(crate) tree: TreeId,
    next_page: usize,
    /// The number of a list's first element, for cursors that survive pushes and pops.
    pub(crate) origin: i64,
    parts: Vec<Part>,
}

/// The parameters of one flush.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flush {
    /// A random number.
    pub(crate) stamp: u64,
    pub(crate) page_bytes: usize,
}

impl Root {
    /// Creates the root of a tree that has no pages yet.
    pub(crate) const fn new(tree: TreeId) -> Self {
        Self { tree, next_page: 0, origin: 0, parts: Vec::new() }
    }

    /// Moves the buffer into the collection's sequences.
    pub(crate) fn open(&mut self, pages: &Pages) -> Vec<Sequence> {
        let open = |part: &mut Part| {
            let stored = part.top.clone().map(|top| StoredTree { pages: pages.clone(), tree: self.tree, top });
            Sequence::new(stored, std::mem::take(&mut part.splices))
        };
        self.parts.iter_mut().map(open).collect()
    }

    /// Sets the buffer, from sequences that this root opened or that have no pages.
    pub(crate) fn close(&mut self, sequences: &[&Sequence]) {
        self.parts.resize_with(sequences.len(), Part::default);
        for (part, sequence) in self.parts.iter_mut().zip(sequences) {
            part.splices = sequence.splices(part.stored_count());
        }
    }

    /// Returns about the size of the buffer.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.parts.iter().flat_map(|part| &part.splices).map(Splice::stored_size).sum()
    }

    /// Returns the size of the items in pages.
    pub(crate) fn paged_bytes(&self) -> usize {
        self.parts.iter().filter_map(|part| part.top.as_ref()).map(|top| top.bytes).sum()
    }

    /// Returns the need for a flush, in bytes. Removed items that still use disk space count for up to one page.
    pub(crate) fn backlog(&self) -> usize {
        let garbage = |part: &Part| {
            let mean = part.top.as_ref().map_or(0, |top| 2 + top.bytes / top.count.max(1));
            mean * part.splices.iter().map(|splice| splice.range.len()).sum::<usize>()
        };
        self.buffered_bytes() + (self.parts.iter().map(garbage).sum::<usize>() / GARBAGE_PER_BYTE).min(PAGE_BYTES)
    }

    /// Returns the number of the next new page.
    pub(crate) const fn next_page(&self) -> usize {
        self.next_page
    }

    pub(crate) fn has_pages(&self) -> bool {
        self.parts.iter().any(|part| part.top.is_some())
    }

    /// Moves a bounded part of the buffer into pages. Returns each page's number with its contents, or `None` for a delete.
    /// If `pages` is incomplete afterwards, the root and the writes must be discarded.
    pub(crate) fn flush(&mut self, pages: &Pages, Flush { stamp, page_bytes }: Flush) -> Vec<(usize, Option<Bytes>)> {
        pages.begin_flush();
        let max_pages = (self.buffered_bytes() / PAGE_BYTES).clamp(FLUSH_PAGES, MAX_FLUSH_PAGES);
        let mut editor = Editor::new(pages, self.tree, self.next_page, stamp, page_bytes);
        let count = self.parts.len();
        for (done, part) in (1..).zip(&mut self.parts) {
            let limit = (max_pages * done / count).max(editor.cost() + 1);
            // A random splice is probably where the buffer is dense, so each page takes more changes.
            part.flush(&mut editor, stamp as usize % (part.splices.len() + 1), limit);
            part.flush(&mut editor, part.splices.len(), limit);
        }
        let existing = std::mem::replace(&mut self.next_page, editor.next_page);
        editor.into_writes(existing)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        out.put_u128(self.tree.0);
        put_len(&mut out, self.next_page);
        out.put_i64(self.origin);
        put_list(&mut out, &self.parts, Part::put);
        out
    }

    pub(crate) fn decode(mut from: Bytes) -> Option<Self> {
        from.try_get_u8().ok().filter(|format| *format == FORMAT)?;
        let tree = TreeId(from.try_get_u128().ok()?);
        let next_page = get_len(&mut from)?;
        Some(Self { tree, next_page, origin: from.try_get_i64().ok()?, parts: get_list(&mut from, Part::get)? })
    }
}

/// The record by which a sweeper finds a tree, and its pages once no key has the root.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Head {
    /// The only key that can have the root.
    pub(crate) owner: Option<Key>,
    root: Root,
}

impl Head {
    pub(crate) fn new(owner: Option<Key>, root: &Root) -> Self {
        let parts = root.parts.iter().map(|part| Part { top: part.top.clone(), splices: Vec::new() }).collect();
        Self { owner, root: Root { parts, ..*root } }
    }

    pub(crate) const fn tree(&self) -> TreeId {
        self.root.tree
    }

    /// Returns a root whose flushes delete all pages.
    pub(crate) fn into_emptied(mut self) -> Root {
        self.root.close(&vec![&Sequence::default(); self.root.parts.len()]);
        self.root
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        put_bytes(&mut out, self.owner.as_ref().map_or(&[], |owner| owner.as_bytes()));
        out.extend(self.root.encode());
        out.into()
    }

    pub(crate) fn decode(mut from: Bytes) -> Option<Self> {
        Some(Self { owner: Key::new(get_bytes(&mut from)?).ok(), root: Root::decode(from)? })
    }
}
