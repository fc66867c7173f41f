//! Reads the items that are in a tree's pages.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::page::{Child, Content, Item, KEY_START_BYTES, Page, TreeId, locate};
use super::pages::Pages;
use super::sequence::Sequence;

#[derive(Clone, Debug)]
pub(super) struct StoredTree {
    pub(super) pages: Pages,
    pub(super) tree: TreeId,
    pub(super) top: Child,
}

/// Consecutive items: those of a leaf, or those below a missing page.
pub(super) struct Span {
    pub(super) positions: Range<usize>,
    source: Source,
}

enum Source {
    Missing,
    Page(Arc<Page>),
    Patched(Sequence),
}

impl Span {
    pub(super) fn item(&self, position: usize) -> Item {
        let index = position - self.positions.start;
        match &self.source {
            Source::Page(page) => match &page.content {
                Content::Leaf(leaf) => leaf.item(index),
                Content::Branch(_) => Item::default(),
            },
            Source::Patched(items) => items.at(index).unwrap_or_default(),
            Source::Missing => Item::default(),
        }
    }
}

/// Returns a leaf's items as a sequence whose buffer is the patch, and the number of items in the page itself.
pub(super) fn open_leaf(pages: &Pages, tree: TreeId, leaf: &Child) -> (Sequence, usize) {
    let (count, splices) = leaf.decode_patch().expect("decoding the child has checked its patch");
    let top = Child { count, patch: Bytes::new(), key_start: leaf.key_start.clone(), ..*leaf };
    (Sequence::new(Some(StoredTree { pages: pages.clone(), tree, top }), splices), count)
}

impl StoredTree {
    fn page(&self, child: &Child) -> Option<Arc<Page>> {
        self.pages.get(self.tree, child)
    }

    pub(super) fn span_at(&self, position: usize) -> Span {
        self.span_below(&self.top, 0, position)
    }

    /// `start` is the position of the child's first item.
    fn span_below(&self, child: &Child, start: usize, position: usize) -> Span {
        let page = self.page(child);
        if let Some(Content::Branch(children)) = page.as_ref().map(|page| &page.content) {
            let (index, before) = locate(children, position - start);
            return self.span_below(&children[index], start + before, position);
        }
        let source = match page {
            None => Source::Missing,
            Some(page) if child.patch.is_empty() => Source::Page(page),
            Some(_) => Source::Patched(open_leaf(&self.pages, self.tree, child).0),
        };
        Span { positions: start..start + child.count, source }
    }

    /// Returns the position of `key`, or as an error the position that it would have.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.search_below(&self.top, key)
    }

    fn search_below(&self, child: &Child, key: &[u8]) -> Result<usize, usize> {
        match &self.page(child).ok_or(0_usize)?.content {
            Content::Leaf(leaf) if child.patch.is_empty() => leaf.search(key),
            Content::Leaf(_) => open_leaf(&self.pages, self.tree, child).0.search(key),
            Content::Branch(children) => {
                let index = children[1..].partition_point(|child| self.starts_by(child, key));
                let before: usize = children[..index].iter().map(|child| child.count).sum();
                self.search_below(&children[index], key).map(|at| before + at).map_err(|at| before + at)
            }
        }
    }

    /// Returns whether the child's first key is at most `key`.
    fn starts_by(&self, child: &Child, key: &[u8]) -> bool {
        if child.key_start.len() < KEY_START_BYTES || !key.starts_with(&child.key_start) {
            return child.key_start[..] <= *key;
        }
        self.span_below(child, 0, 0).item(0).key[..] <= *key
    }

    /// Returns the size of the leaves that are wholly within `range`, without reading any leaf.
    pub(super) fn min_bytes(&self, range: Range<usize>) -> usize {
        self.min_bytes_below(&self.top, 0, &range)
    }

    fn min_bytes_below(&self, child: &Child, mut start: usize, range: &Range<usize>) -> usize {
        let end = start + child.count;
        if range.start <= start && end <= range.end {
            return child.bytes;
        }
        let overlaps = child.height > 0 && range.start < end && start < range.end;
        let page = if overlaps { self.page(child) } else { None };
        let Some(Content::Branch(children)) = page.as_ref().map(|page| &page.content) else { return 0 };
        let bytes_of = |child: &Child| {
            start += child.count;
            self.min_bytes_below(child, start - child.count, range)
        };
        children.iter().map(bytes_of).sum()
    }
}
