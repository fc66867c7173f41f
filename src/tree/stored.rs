//! Reads the items that are in a tree's pages.

use std::ops::Range;
use std::sync::Arc;

use super::page::{Child, Content, Item, KEY_START_BYTES, Page, TreeId, locate};
use super::pages::Pages;

#[derive(Clone, Debug)]
pub(super) struct StoredTree {
    pub(super) pages: Pages,
    pub(super) tree: TreeId,
    pub(super) top: Child,
}

/// Consecutive items: those of a leaf, or those below a missing page.
pub(super) struct Span {
    pub(super) positions: Range<usize>,
    leaf: Option<Arc<Page>>,
}

impl Span {
    pub(super) fn item(&self, position: usize) -> Item {
        match self.leaf.as_ref().map(|page| &page.content) {
            Some(Content::Leaf(leaf)) => leaf.item(position - self.positions.start),
            _ => Item::default(),
        }
    }
}

impl StoredTree {
    fn page(&self, child: &Child) -> Option<Arc<Page>> {
        self.pages.get(child.in_tree(self.tree))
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
        Span { positions: start..start + child.count, leaf: page }
    }

    /// Returns the position of `key`, or as an error the position that it would have.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.search_below(&self.top, key)
    }

    fn search_below(&self, child: &Child, key: &[u8]) -> Result<usize, usize> {
        match &self.page(child).ok_or(0_usize)?.content {
            Content::Leaf(leaf) => leaf.search(key),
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
        let page = overlaps.then(|| self.page(child)).flatten();
        let Some(Content::Branch(children)) = page.as_ref().map(|page| &page.content) else { return 0 };
        let bytes_of = |child: &Child| {
            start += child.count;
            self.min_bytes_below(child, start - child.count, range)
        };
        children.iter().map(bytes_of).sum()
    }
}
