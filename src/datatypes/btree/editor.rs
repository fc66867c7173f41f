//! Applies changes to a tree's pages, one leaf at a time, and splits and merges them.
//!
//! A small change only extends the leaf's patch in its branch, so one write of that branch serves many leaves.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::page::{Child, Item, KEY_START_BYTES, Node, TreeId, locate};
use super::pages::Pages;
use super::splice::Splice;
use super::stored::open_leaf;

/// Number of pages' worth of items that one step inserts.
const PAGES_PER_STEP: usize = 16;
/// Maximum size of a leaf's patch, unless that exceeds half a page.
const MAX_PATCH_BYTES: usize = 256;
/// Number of splices that a flush may put into patches for each page that it may write. Each can read a leaf.
const PATCHES_PER_PAGE: usize = 10;

pub(super) struct Editor<'a> {
    pages: &'a Pages,
    tree: TreeId,
    stamp: u64,
    page_bytes: usize,
    pub(super) next_page: usize,
    written: BTreeMap<usize, Node>,
    /// The numbers of pages that were replaced, and that no new page has taken.
    free: Vec<usize>,
    /// The pages that would have been replaced, but are not loaded.
    missing: BTreeSet<usize>,
    /// The further cost of the replaced pages that are large.
    large: usize,
    patches: usize,
}

impl<'a> Editor<'a> {
    pub(super) fn new(pages: &'a Pages, tree: TreeId, next_page: usize, stamp: u64, page_bytes: usize) -> Self {
        let written = BTreeMap::new();
        let free = Vec::new();
        let missing = BTreeSet::new();
        Self { pages, tree, stamp, page_bytes, next_page, written, free, missing, large: 0, patches: 0 }
    }

    /// Returns the work so far, in pages. A large one counts as several.
    pub(super) fn cost(&self) -> usize {
        let large =
            |node: &Node| if let Node::Leaf(items) = node { items[0].size() / (2 * self.page_bytes) } else { 0 };
        let written: usize = self.written.values().map(|node| 1 + large(node)).sum();
        (written + self.free.len() + self.missing.len() + self.large).max(self.patches / PATCHES_PER_PAGE)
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
        if let Some(patched) = self.patched(&children[index], start + before, splice) {
            children[index] = patched;
            splice.range.end = splice.range.start;
            self.patches += 1;
            return splice.items.clear();
        }
        // Skipping a missing page lets the run find the other missing ones.
        let Some(mut child) = self.take(&children[index]) else { return drop(self.take_end(splice, start + before)) };
        self.edit(&mut child, start + before, splice);
        let mut replaced = index..index + 1;
        let other = index.checked_sub(1).unwrap_or(1);
        if self.is_underfull(&child)
            && let Some(neighbour) = children.get(other).and_then(|neighbour| self.take(neighbour))
        {
            child = if other < index { join(neighbour, child) } else { join(child, neighbour) };
            replaced = index.min(other)..index.max(other) + 1;
        }
        children.splice(replaced, self.store(child));
    }

    /// Returns the leaf with `splice` in its patch, unless it has to be written. `start` is the position of its first item.
    /// A patch never changes that item, so `key_start` stays valid.
    fn patched(&self, leaf: &Child, start: usize, splice: &Splice) -> Option<Child> {
        let room = MAX_PATCH_BYTES.min(self.page_bytes / 2).saturating_sub(leaf.patch.len());
        // Each removed item counts as a byte, so that a long range is freed at once.
        let fits = splice.items.len() < room && splice.stored_size() + splice.range.len() <= room;
        // Reading a small item must not load a large one.
        let is_small_leaf = leaf.height == 0 && leaf.bytes <= 2 * self.page_bytes;
        if !fits || !is_small_leaf || splice.range.start <= start || self.written.contains_key(&leaf.number) {
            return None;
        }
        let (mut items, stored_count) = open_leaf(self.pages, self.tree, leaf);
        let range = splice.range.start - start..splice.range.end - start;
        let removed: usize = items.range(range.clone()).map(|item| item.size()).sum();
        items.remove(range.clone());
        splice.items.iter().rev().for_each(|item| items.insert(range.start, item.clone()));
        let count = items.len();
        let bytes = leaf.bytes + splice.items.iter().map(Item::size).sum::<usize>() - removed;
        let mut patch = Vec::new();
        Splice::put_all(&items.splices(stored_count), &mut patch);
        // A leaf that has shrunk is written, which frees the removed items and merges it.
        (bytes + 2 * count >= self.page_bytes / 4).then(|| Child { count, bytes, patch: patch.into(), ..leaf.clone() })
    }

    fn is_underfull(&self, node: &Node) -> bool {
        let least = self.page_bytes / 4;
        match node {
            Node::Leaf(items) => (1..least).contains(&items.iter().map(Item::stored_size).sum()),
            Node::Branch(children) => {
                children.len() == 1 || (1..least).contains(&children.iter().map(Child::size_in_branch).sum())
            }
        }
    }

    /// Removes a page from the tree, and returns its contents.
    fn take(&mut self, child: &Child) -> Option<Node> {
        let node = self.written.remove(&child.number).or_else(|| self.read(child))?;
        self.free.push(child.number);
        Some(node)
    }

    /// Reads a stored page with its patch, and counts its cost.
    fn read(&mut self, child: &Child) -> Option<Node> {
        let node = self.pages.get(self.tree, child).map(|page| {
            if child.patch.is_empty() {
                page.to_node()
            } else {
                Node::Leaf(open_leaf(self.pages, self.tree, child).0.iter().collect())
            }
        });
        let is_counted = node.is_none() && !self.missing.insert(child.number);
        let bytes = match &node {
            Some(Node::Branch(children)) => children.iter().map(|child| child.patch.len()).sum(),
            _ if child.height == 0 && !is_counted => child.bytes,
            _ => 0,
        };
        self.large += bytes / (2 * self.page_bytes);
        node
    }

    /// Writes a node as any number of pages.
    fn store(&mut self, node: Node) -> Vec<Child> {
        let nodes: Vec<_> = match node {
            Node::Leaf(items) => divide(items, Item::stored_size, 1, self.page_bytes).map(Node::Leaf).collect(),
            Node::Branch(list) => divide(list, Child::size_in_branch, 2, self.page_bytes).map(Node::Branch).collect(),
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
        let child =
            Child { number, stamp: self.stamp, height: node.height(), count, bytes, key_start, patch: Bytes::new() };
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
    let mut left = entries.iter().map(size).sum::<usize>();
    let mut entries = entries.into_iter();
    std::iter::from_fn(move || {
        let rest = entries.as_slice();
        let share = left.div_ceil(left.div_ceil(max_bytes).max(1));
        let mut len = 0;
        let mut bytes = 0;
        while let Some(next) = rest.get(len).map(size)
            && (len < min_len || (bytes < share && bytes + next <= max_bytes) || rest.len() < len + min_len)
        {
            len += 1;
            bytes += next;
        }
        left -= bytes;
        if len > 0 { Some(entries.by_ref().take(len).collect()) } else { None }
    })
}
