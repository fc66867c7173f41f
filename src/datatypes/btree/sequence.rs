//! A sequence of items: ranges of a stored tree, and between them the items that are only in memory.

use std::ops::Range;
use std::sync::Arc;

use super::page::Item;
use super::splice::Splice;
use super::stored::{Span, StoredTree};

/// Maximum number of items in a buffered piece, which an insertion moves.
const MAX_PIECE_ITEMS: usize = if cfg!(test) { 8 } else { 512 };

#[derive(Clone, Debug)]
enum Piece {
    Stored(Range<usize>),
    /// Clones of a sequence share the pieces that neither has changed.
    Buffered(Arc<Vec<Item>>),
}

impl Piece {
    fn len(&self) -> usize {
        match self {
            Self::Stored(range) => range.len(),
            Self::Buffered(items) => items.len(),
        }
    }
}

/// Items by position, or by key if they are in key order. If pages are missing, positions and lengths stay consistent, but
/// the items and the results of searches mean nothing.
#[derive(Clone, Default, Debug)]
pub(crate) struct Sequence {
    pub(super) stored: Option<StoredTree>,
    /// None is empty.
    pieces: Vec<Piece>,
    len: usize,
}

impl FromIterator<Item> for Sequence {
    fn from_iter<I: IntoIterator<Item = Item>>(items: I) -> Self {
        let mut sequence = Self::default();
        sequence.push_buffered(items);
        sequence
    }
}

impl Sequence {
    /// `splices` must be in order and within the tree.
    pub(super) fn new(stored: Option<StoredTree>, splices: Vec<Splice>) -> Self {
        let count = stored.as_ref().map_or(0, |stored| stored.top.count);
        let mut next = 0;
        let mut sequence = Self { stored, ..Self::default() };
        for Splice { range, items } in splices {
            sequence.push(Piece::Stored(next..range.start));
            sequence.push_buffered(items);
            next = range.end;
        }
        sequence.push(Piece::Stored(next..count));
        sequence
    }

    fn push(&mut self, piece: Piece) {
        self.len += piece.len();
        self.pieces.extend(Some(piece).filter(|piece| piece.len() > 0));
    }

    fn push_buffered(&mut self, items: impl IntoIterator<Item = Item>) {
        let mut items = items.into_iter().peekable();
        while items.peek().is_some() {
            self.push(Piece::Buffered(Arc::new(items.by_ref().take(MAX_PIECE_ITEMS / 2).collect())));
        }
    }

    /// Returns the differences from a stored tree with `count` items.
    pub(super) fn splices(&self, count: usize) -> Vec<Splice> {
        let mut splices = Vec::new();
        let mut next = 0;
        let mut items = Vec::new();
        for piece in self.pieces.iter().chain([&Piece::Stored(count..count)]) {
            match piece {
                Piece::Buffered(buffered) => items.extend_from_slice(buffered),
                Piece::Stored(kept) => {
                    let splice = Splice { range: next..kept.start, items: std::mem::take(&mut items) };
                    splices.extend(Some(splice).filter(|splice| !splice.is_empty()));
                    next = kept.end;
                }
            }
        }
        splices
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns whether some item is in a page.
    pub(crate) fn is_paged(&self) -> bool {
        self.stored.is_some() && self.pieces.iter().any(|piece| matches!(piece, Piece::Stored(_)))
    }

    /// Returns a number to which the time of finding a position is proportional.
    pub(crate) const fn piece_count(&self) -> usize {
        self.pieces.len()
    }

    /// Returns the items that are in no page.
    pub(crate) fn buffered(&self) -> impl Iterator<Item = &Item> + Clone {
        self.pieces.iter().flat_map(|piece| if let Piece::Buffered(items) = piece { &items[..] } else { &[] })
    }

    /// Returns the index of the piece that has `position`, and the position within it.
    fn locate(&self, mut position: usize) -> (usize, usize) {
        let mut index = 0;
        while let Some(len) = self.pieces.get(index).map(Piece::len).filter(|len| *len <= position) {
            index += 1;
            position -= len;
        }
        (index, position)
    }

    /// Returns the items in the part of `range` that exists. It reads each page when it gets there.
    pub(crate) fn range(&self, range: Range<usize>) -> Items<'_> {
        Items { sequence: self, range: range.start..range.end.min(self.len), index: 0, start: 0, span: None }
    }

    pub(crate) fn iter(&self) -> Items<'_> {
        self.range(0..self.len)
    }

    pub(crate) fn at(&self, position: usize) -> Option<Item> {
        self.range(position..self.len).next()
    }

    /// Returns a lower bound on the size of the keys and values in `range`, without reading a leaf.
    pub(crate) fn min_bytes(&self, range: Range<usize>) -> usize {
        let (index, mut skipped) = self.locate(range.start);
        let mut left = range.len();
        let mut bytes = 0;
        for piece in &self.pieces[index..] {
            let part = std::mem::take(&mut skipped)..piece.len();
            let part = part.start..part.end.min(part.start + left);
            left -= part.len();
            bytes += match (piece, &self.stored) {
                (Piece::Buffered(items), _) => items[part].iter().map(Item::size).sum(),
                (Piece::Stored(own), Some(stored)) => stored.min_bytes(own.start + part.start..own.start + part.end),
                (Piece::Stored(_), None) => 0,
            };
            if left == 0 {
                break;
            }
        }
        bytes
    }

    /// Inserts an item before `position`, which is at most the length.
    pub(crate) fn insert(&mut self, position: usize, item: Item) {
        let (mut index, mut offset) = self.locate(position);
        if let (0, Some(Piece::Buffered(before))) = (offset, self.pieces[..index].last()) {
            index -= 1;
            offset = before.len();
        }
        self.len += 1;
        match self.pieces.get_mut(index) {
            Some(Piece::Buffered(items)) => {
                let items = Arc::make_mut(items);
                items.insert(offset, item);
                if items.len() > MAX_PIECE_ITEMS {
                    let rest = Piece::Buffered(Arc::new(items.split_off(MAX_PIECE_ITEMS / 2)));
                    self.pieces.insert(index + 1, rest);
                }
            }
            Some(Piece::Stored(range)) if offset > 0 => {
                let rest = range.start + offset..range.end;
                range.end = rest.start;
                self.pieces.splice(index + 1..index + 1, [Piece::Buffered(Arc::new(vec![item])), Piece::Stored(rest)]);
            }
            _ => self.pieces.insert(index, Piece::Buffered(Arc::new(vec![item]))),
        }
    }

    /// Removes the items in `range`, which must exist, without reading them.
    pub(crate) fn remove(&mut self, range: Range<usize>) {
        let (first, mut offset) = self.locate(range.start);
        let mut left = range.len();
        let mut end = first;
        let mut kept = Vec::new();
        self.len -= left;
        while left > 0 {
            let piece = std::mem::replace(&mut self.pieces[end], Piece::Stored(0..0));
            let removed = offset..piece.len().min(offset + left);
            end += 1;
            offset = 0;
            left -= removed.len();
            match piece {
                whole if whole.len() == removed.len() => {}
                Piece::Buffered(mut items) => {
                    Arc::make_mut(&mut items).drain(removed);
                    kept.push(Piece::Buffered(items));
                }
                Piece::Stored(own) => {
                    kept.extend(
                        [own.start..own.start + removed.start, own.start + removed.end..own.end].map(Piece::Stored),
                    );
                }
            }
        }
        self.pieces.splice(first..end, kept.into_iter().filter(|piece| piece.len() > 0));
    }

    /// Removes the items at `positions`, which ascend, in one pass.
    pub(crate) fn remove_each(&mut self, positions: impl IntoIterator<Item = usize>) {
        let mut positions = positions.into_iter().peekable();
        let mut start = 0;
        self.len = 0;
        for mut piece in std::mem::take(&mut self.pieces) {
            let end = start + piece.len();
            match &mut piece {
                _ if positions.peek().is_none_or(|position| *position >= end) => {}
                Piece::Buffered(items) => {
                    let mut own = start..;
                    Arc::make_mut(items).retain(|_| own.next().and_then(|own| positions.next_if_eq(&own)).is_none());
                }
                Piece::Stored(rest) => {
                    let first = rest.start;
                    while let Some(position) = positions.next_if(|position| *position < end) {
                        self.push(Piece::Stored(rest.start..first + position - start));
                        rest.start = first + position - start + 1;
                    }
                }
            }
            self.push(piece);
            start = end;
        }
    }

    /// Replaces the item at `position`, unless it is the same.
    pub(crate) fn replace(&mut self, position: usize, item: Item) {
        if self.at(position).is_some_and(|old| old != item) {
            self.remove(position..position + 1);
            self.insert(position, item);
        }
    }

    /// Returns the position of `key`, or as an error the position that it would have.
    pub(crate) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let found = self.stored.as_ref().map_or(Err(0), |stored| stored.search(key));
        let (Ok(rank) | Err(rank)) = found;
        let index = self.pieces.partition_point(|piece| match piece {
            Piece::Stored(range) => range.end <= rank,
            Piece::Buffered(items) => items.last().is_some_and(|last| last.key[..] < *key),
        });
        let before: usize = self.pieces[..index].iter().map(Piece::len).sum();
        let within = match self.pieces.get(index) {
            Some(Piece::Buffered(items)) => items.binary_search_by(|item| item.key[..].cmp(key)),
            Some(Piece::Stored(range)) if range.contains(&rank) => {
                found.and(Ok(rank - range.start)).or(Err(rank - range.start))
            }
            _ => Err(0),
        };
        within.map(|at| before + at).map_err(|at| before + at)
    }

    /// Returns the number of keys below `key`.
    pub(crate) fn rank(&self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|position| position)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Item> {
        self.at(self.search(key).ok()?)
    }

    /// Stores an item by its key, and returns whether that is new.
    pub(crate) fn put(&mut self, item: Item) -> bool {
        let found = self.search(&item.key);
        match found {
            Ok(position) => self.replace(position, item),
            Err(position) => self.insert(position, item),
        }
        found.is_err()
    }

    /// Removes an item by its key, and returns whether there was one.
    pub(crate) fn delete(&mut self, key: &[u8]) -> bool {
        self.search(key).map(|position| self.remove(position..position + 1)).is_ok()
    }
}

/// An iterator over a range of a [`Sequence`].
pub(crate) struct Items<'a> {
    sequence: &'a Sequence,
    range: Range<usize>,
    /// The piece of the last item, and the position of its start.
    index: usize,
    start: usize,
    span: Option<Span>,
}

impl Items<'_> {
    fn item(&mut self, position: usize) -> Item {
        let Sequence { pieces, stored, .. } = self.sequence;
        while position < self.start {
            self.index -= 1;
            self.start -= pieces[self.index].len();
        }
        while position >= self.start + pieces[self.index].len() {
            self.start += pieces[self.index].len();
            self.index += 1;
        }
        match (&pieces[self.index], stored) {
            (Piece::Buffered(items), _) => items[position - self.start].clone(),
            (Piece::Stored(range), Some(stored)) => {
                let position = range.start + position - self.start;
                self.span.take_if(|span| !span.positions.contains(&position));
                self.span.get_or_insert_with(|| stored.span_at(position)).item(position)
            }
            (Piece::Stored(_), None) => Item::default(),
        }
    }
}

impl Iterator for Items<'_> {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        self.nth(0)
    }

    fn nth(&mut self, skipped: usize) -> Option<Item> {
        self.range.nth(skipped).map(|position| self.item(position))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.range.size_hint()
    }
}

impl DoubleEndedIterator for Items<'_> {
    fn next_back(&mut self) -> Option<Item> {
        self.range.next_back().map(|position| self.item(position))
    }
}

impl ExactSizeIterator for Items<'_> {}
