//! A k-way merge of ordered key streams that arrive in chunks.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

/// The result of advancing a [`Merge`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MergeStep<T> {
    /// The next key, with its entry from each stream that contains it.
    Key(Bytes, Vec<(usize, T)>),
    /// These streams must be fed or closed first, because they may contain the next key.
    Wants(Vec<usize>),
    /// Every stream has ended.
    Done,
}

/// A stream's position: at a buffered key, or after its bound. For equal keys the buffered one sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum StreamPosition {
    At,
    After,
}

#[derive(Debug)]
struct Stream<T> {
    buffered: VecDeque<(Bytes, T)>,
    /// The inclusive key up to which the stream is complete, or `None` if it has ended.
    whole: Option<Bytes>,
}

/// A merge of key streams in byte order that yields each distinct key once.
///
/// Each chunk carries the bound up to which its stream is complete. A key is yielded only when no stream can still
/// produce a smaller one.
#[derive(Debug)]
pub struct Merge<T> {
    streams: Vec<Stream<T>>,
    /// The position of each stream that is not exhausted.
    order: BTreeSet<(Bytes, StreamPosition, usize)>,
}

impl<T> Default for Merge<T> {
    fn default() -> Self {
        Self { streams: Vec::new(), order: BTreeSet::new() }
    }
}

impl<T> Merge<T> {
    /// Adds a stream that starts after the key `after` (empty: at the beginning) and returns its index.
    pub fn open(&mut self, after: Bytes) -> usize {
        let at = self.streams.len();
        self.streams.push(Stream { buffered: VecDeque::new(), whole: Some(after) });
        self.insert_position(at);
        at
    }

    /// Returns the stream's entry in `order`, unless it is exhausted.
    fn position(&self, index: usize) -> Option<(Bytes, StreamPosition, usize)> {
        let Stream { buffered, whole } = &self.streams[index];
        match buffered.front() {
            Some((key, _)) => Some((key.clone(), StreamPosition::At, index)),
            None => Some((whole.clone()?, StreamPosition::After, index)),
        }
    }

    fn insert_position(&mut self, index: usize) {
        if let Some(position) = self.position(index) {
            self.order.insert(position);
        }
    }

    fn remove_position(&mut self, index: usize) {
        if let Some(position) = self.position(index) {
            self.order.remove(&position);
        }
    }

    /// Appends ordered keys to a stream and advances its bound to `whole` (`None` ends it). Returns `false` and changes
    /// nothing if the keys are unordered or outside the old and new bounds.
    #[must_use]
    pub fn feed(&mut self, index: usize, keys: Vec<(Bytes, T)>, whole: Option<Bytes>) -> bool {
        let Some(before) = self.complete_up_to(index) else { return false };

        let mut last = before;
        for (key, _) in &keys {
            if key <= last {
                return false;
            }
            last = key;
        }
        if whole.as_ref().is_some_and(|whole| whole < last) {
            return false;
        }

        self.remove_position(index);
        self.streams[index].buffered.extend(keys);
        self.streams[index].whole = whole;
        self.insert_position(index);
        true
    }

    /// Returns the key up to which a stream is complete, or `None` if it has ended.
    #[must_use]
    pub(crate) fn complete_up_to(&self, index: usize) -> Option<&Bytes> {
        self.streams[index].whole.as_ref()
    }

    /// Closes a stream and discards its buffered keys.
    pub fn close(&mut self, index: usize) {
        self.remove_position(index);
        self.streams[index] = Stream { buffered: VecDeque::new(), whole: None };
    }

    /// Takes all buffered keys if there is only one stream, because they need no merging.
    pub(crate) fn take_if_single(&mut self) -> VecDeque<(Bytes, T)> {
        if self.streams.len() != 1 {
            return VecDeque::new();
        }

        self.remove_position(0);
        let keys = std::mem::take(&mut self.streams[0].buffered);
        self.insert_position(0);
        keys
    }

    /// Returns the next key, or the streams that must be fed first.
    pub fn advance(&mut self) -> MergeStep<T> {
        let key = match self.order.first() {
            None => return MergeStep::Done,
            Some((_, StreamPosition::After, _)) => {
                let behind = self.order.iter().filter(|(_, position, _)| *position == StreamPosition::After);
                return MergeStep::Wants(behind.map(|(.., at)| *at).collect());
            }
            Some((key, StreamPosition::At, _)) => key.clone(),
        };

        let mut entries = Vec::with_capacity(1);
        while let Some((first, StreamPosition::At, at)) = self.order.first() {
            if *first != key {
                break;
            }
            let at = *at;
            self.order.pop_first();
            if let Some((_, found)) = self.streams[at].buffered.pop_front() {
                entries.push((at, found));
            }
            self.insert_position(at);
        }
        MergeStep::Key(key, entries)
    }

    /// Returns the key up to which all streams are complete, or `None` if the merge is not waiting for input.
    #[must_use]
    pub(crate) fn reached(&self) -> Option<&Bytes> {
        match self.order.first() {
            Some((key, StreamPosition::After, _)) => Some(key),
            _ => None,
        }
    }
}
