//! Applies changes to a tree's pages, one leaf at a time, and splits and merges them.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::page::{Child, Item, KEY_START_BYTES, Node, TreeId, locate};
use super::pages::Pages;

/// Number of pages' worth of items that one step inserts.
const PAGES_PER_STEP: usize = 16;

/// A change to the stored items: `items` replace those at `range`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Splice {
    pub(super) range: Range<usize>,
    pub(super) items: Vec<Item>,
}

impl Splice {
    pub(super) fn is_empty(&self) -> bool {
        self.range.is_empty() && self.items.is_empty()
    }
}

pub(super) struct Editor<'a> {
    pages: &'a Pages,
    tree: TreeId,
    stamp: u64,
    page_bytes: usize,
    pub(super) next_page: usize,
    written: BTreeMap<usize, Node>,
    /// The numbers of pages that were replaced, and that no new page has taken.
    free: Vec<usize>,
}

impl<'a> Editor<'a> {
    pub(super) const fn new(pages: &'a Pages, tree: TreeId, next_page: usize, stamp: u64, page_bytes: usize) -> Self {
        Self { pages, tree, stamp, page_bytes, next_page, written: BTreeMap::new(), free: Vec::new() }
    }

    /// Returns the work so far, in pages. A large one counts as several.
    pub(super) fn cost(&self) -> usize {
        let large =
            |node: &Node| if let Node::Leaf(items) = node { items[0].size() / (2 * self.page_bytes) } else { 0 };
        self.written.values().map(|node| 1 + large(node)).sum::<usize>() + self.free.len() + self.pages.missing_count()
    }

    /// Applies the end of `splice`, as far as it concerns one leaf, and leaves the rest in it. The positions before that end
    /// stay the same, and keys stay in order.
    pub(super) fn step(&mut self, top: &mut Option<Child>, splice: &mut Splice) {
        let Some(mut node) = top.as_ref().map_or(Some(Node::Leaf(Vec::new())), |top| self.take(top)) else {
            return drop(self.take_end(splice, 0));
        };
        self.edit(&mut node, 0, splice);
        let mut children = match node {
            Node::Branch(only) if only.len() == 1 => only,
            node => self.store(node),
        };
        while children.len() > 1 {
            children = self.store(Node::Branch(children));
        }
        *top = children.pop();
    }

    /// Removes and returns the part of `splice` from position `start` on.
    fn take_end(&self, splice: &mut Splice, start: usize) -> Splice {
        let range = splice.range.start.max(start)..splice.range.end;
        splice.range.end = range.start;
        let mut bytes = 0;
        let fits = |item: &&Item| {
            let has_room = splice.range.is_empty() && bytes < PAGES_PER_STEP * self.page_bytes;
            bytes += item.stored_size();
            has_room
        };
        let count = splice.items.iter().rev().take_while(fits).count();
        Splice { range, items: splice.items.split_off(splice.items.len() - count) }
    }

    /// `start` is the position of the node's first item.
    fn edit(&mut self, node: &mut Node, start: usize, splice: &mut Splice) {
        let children = match node {
            Node::Branch(children) => children,
            Node::Leaf(own) => {
                let Splice { range, items } = self.take_end(splice, start);
                return drop(own.splice(range.start - start..range.end - start, items));
            }
        };
        let (index, before) = locate(children, (splice.range.end - start).saturating_sub(1));
        // Skipping a missing page lets the run find the other missing ones.
        let Some(mut child) = self.take(&children[index]) else { return drop(self.take_end(splice, start + before)) };
        self.edit(&mut child, start + before, splice);
        let (mut replaced, other) = (index..index + 1, index.checked_sub(1).unwrap_or(1));
        if self.is_underfull(&child)
            && let Some(neighbour) = children.get(other).and_then(|neighbour| self.take(neighbour))
        {
            child = if other < index { join(neighbour, child) } else { join(child, neighbour) };
            replaced = index.min(other)..index.max(other) + 1;
        }
        children.splice(replaced, self.store(child));
    }

    fn is_underfull(&self, node: &Node) -> bool {
        let least = self.page_bytes / 4;
        match node {
            Node::Leaf(items) => (1..least).contains(&items.iter().map(Item::stored_size).sum()),
            Node::Branch(children) => {
                children.len() == 1 || (1..least).contains(&children.iter().map(Child::stored_size).sum())
            }
        }
    }

    /// Removes a page from the tree, and returns its contents.
    fn take(&mut self, child: &Child) -> Option<Node> {
        let stored = || Some(self.pages.get(child.in_tree(self.tree))?.to_node());
        let node = self.written.remove(&child.number).or_else(stored)?;
        self.free.push(child.number);
        Some(node)
    }

    /// Writes a node as any number of pages.
    fn store(&mut self, node: Node) -> Vec<Child> {
        let nodes: Vec<_> = match node {
            Node::Leaf(items) => divide(items, Item::stored_size, 1, self.page_bytes).map(Node::Leaf).collect(),
            Node::Branch(list) => divide(list, Child::stored_size, 2, self.page_bytes).map(Node::Branch).collect(),
        };
        nodes.into_iter().map(|node| self.write(node)).collect()
    }

    fn write(&mut self, node: Node) -> Child {
        let number = self.free.pop().unwrap_or(self.next_page);
        self.next_page = self.next_page.max(number + 1);
        let (count, bytes, first) = match &node {
            Node::Leaf(items) => (items.len(), items.iter().map(Item::size).sum(), &items[0].key),
            Node::Branch(children) => {
                let sum = |total: fn(&Child) -> usize| children.iter().map(total).sum();
                (sum(|child| child.count), sum(|child| child.bytes), &children[0].key_start)
            }
        };
        let key_start = first.slice(..first.len().min(KEY_START_BYTES));
        let child = Child { number, stamp: self.stamp, height: node.height(), count, bytes, key_start };
        self.written.insert(number, node);
        child
    }

    /// Returns the new contents of each page, or `None` for a delete. `existing` was the first unused number.
    pub(super) fn into_writes(self, existing: usize) -> Vec<(usize, Option<Bytes>)> {
        let deletes = self.free.into_iter().filter(|number| *number < existing).map(|number| (number, None));
        self.written.into_iter().map(|(number, node)| (number, Some(node.encode(self.stamp)))).chain(deletes).collect()
    }
}

fn join(first: Node, second: Node) -> Node {
    match (first, second) {
        (Node::Leaf(first), Node::Leaf(second)) => Node::Leaf(first.into_iter().chain(second).collect()),
        (Node::Branch(first), Node::Branch(second)) => Node::Branch(first.into_iter().chain(second).collect()),
        _ => unreachable!("the children of a branch have one height"),
    }
}

/// Divides entries into parts of similar size. Each has at most `max_bytes`, unless that leaves fewer than `min_len` entries.
fn divide<T>(entries: Vec<T>, size: fn(&T) -> usize, min_len: usize, max_bytes: usize) -> impl Iterator<Item = Vec<T>> {
    let (mut left, mut entries) = (entries.iter().map(size).sum::<usize>(), entries.into_iter());
    std::iter::from_fn(move || {
        let (rest, share) = (entries.as_slice(), left.div_ceil(left.div_ceil(max_bytes).max(1)));
        let (mut len, mut bytes) = (0, 0);
        while let Some(next) = rest.get(len).map(size)
            && (len < min_len || (bytes < share && bytes + next <= max_bytes) || rest.len() < len + min_len)
        {
            (len, bytes) = (len + 1, bytes + next);
        }
        left -= bytes;
        (len > 0).then(|| entries.by_ref().take(len).collect())
    })
}
