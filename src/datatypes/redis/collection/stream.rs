//! A stream, as one sequence of records in key order. The entries come last, so that adding one appends to the sequence.
//!
//! ```text
//! key                      value
//! c, group, consumer       time seen, number of pending entries, optionally their spans
//! g, group                 last delivered ID, entries read
//! p, group, ID             time of delivery, deliveries, consumer
//! s                        last ID, highest deleted ID, entries added
//! t, ID                    each field and value after its length
//! ```
//!
//! Integers are big-endian. A group's name follows its length, except in `g`. A record that is cut short reads as zeros,
//! because the items of a missing page are empty.
//!
//! JSON has no spans, and release 0.4.0 drops them whenever it gives the consumer an entry, so they are never wrong.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, Range};

use bytes::{Buf, BufMut, Bytes};

use super::spans::Spans;
use super::{by_key, owned};
use crate::datatypes::btree::{Item, Sequence};

const CONSUMER: u8 = b'c';
const GROUP: u8 = b'g';
const PENDING: u8 = b'p';
const STATE: u8 = b's';
const ENTRY: u8 = b't';
/// Size of a consumer's value before its spans.
const CONSUMER_BYTES: usize = 16;

/// Milliseconds in the upper half, and a sequence number in the lower.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(in crate::datatypes::redis) struct StreamId(pub(in crate::datatypes::redis) u128);

impl StreamId {
    pub(in crate::datatypes::redis) const MIN: Self = Self(0);
    pub(in crate::datatypes::redis) const MAX: Self = Self(u128::MAX);

    pub(in crate::datatypes::redis) const fn new(millis: u64, number: u64) -> Self {
        Self((millis as u128) << 64 | number as u128)
    }

    /// Parses `MILLIS-NUMBER`, or `MILLIS` with this number.
    pub(in crate::datatypes::redis) fn parse(text: &[u8], missing_number: u64) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let (millis, number) = text.split_once('-').map_or((text, None), |(millis, number)| (millis, Some(number)));
        let integer = |text: &str| text.trim_ascii_start().parse().ok();
        Some(Self::new(integer(millis)?, number.map_or(Some(missing_number), integer)?))
    }

    pub(in crate::datatypes::redis) const fn millis(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub(in crate::datatypes::redis) fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// Returns the ID of an entry or a pending entry.
    pub(in crate::datatypes::redis) fn of(item: &Item) -> Self {
        Self(item.key.last_chunk().map_or(0, |id| u128::from_be_bytes(*id)))
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis(), self.0 as u64)
    }
}

#[derive(Clone, Copy, Default)]
pub(in crate::datatypes::redis) struct StreamState {
    pub(in crate::datatypes::redis) last_id: StreamId,
    pub(in crate::datatypes::redis) max_deleted_id: StreamId,
    pub(in crate::datatypes::redis) entries_added: u64,
}

#[derive(Clone, Copy)]
pub(in crate::datatypes::redis) struct Group {
    pub(in crate::datatypes::redis) last_delivered_id: StreamId,
    /// The number of entries that were added up to that ID, if it is known.
    pub(in crate::datatypes::redis) entries_read: Option<u64>,
}

#[derive(Clone, Copy, Default)]
pub(in crate::datatypes::redis) struct Consumer {
    pub(in crate::datatypes::redis) seen_at: u64,
    pub(in crate::datatypes::redis) pending: u64,
}

/// An entry that a consumer has received and not acknowledged.
#[derive(Clone)]
pub(in crate::datatypes::redis) struct Pending {
    pub(in crate::datatypes::redis) consumer: Bytes,
    pub(in crate::datatypes::redis) delivered_at: u64,
    pub(in crate::datatypes::redis) deliveries: u64,
}

/// A decoded item. Its `Bytes` are names, the group's first.
pub(super) enum Record {
    Consumer(Bytes, Bytes, Consumer),
    Group(Bytes, Group),
    Pending(Bytes, StreamId, Pending),
    State(StreamState),
    Entry(StreamId, Vec<Bytes>),
}

fn get_u64(from: &mut Bytes) -> u64 {
    from.try_get_u64().unwrap_or(0)
}

fn get_id(from: &mut Bytes) -> StreamId {
    StreamId(from.try_get_u128().unwrap_or(0))
}

fn get_bytes(from: &mut Bytes) -> Option<Bytes> {
    prost::decode_length_delimiter(&mut *from).ok().filter(|len| *len <= from.len()).map(|len| from.split_to(len))
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    prost::encode_length_delimiter(bytes.len(), out).expect("a Vec grows as needed");
    out.put_slice(bytes);
}

fn key(kind: u8, rest: &[u8]) -> Vec<u8> {
    [&[kind][..], rest].concat()
}

fn key_in_group(kind: u8, group: &[u8], rest: &[u8]) -> Vec<u8> {
    let mut key = vec![kind];
    put_bytes(&mut key, group);
    key.put_slice(rest);
    key
}

fn entry_key(id: StreamId) -> Vec<u8> {
    key(ENTRY, &id.0.to_be_bytes())
}

fn pending_key(group: &[u8], id: StreamId) -> Vec<u8> {
    key_in_group(PENDING, group, &id.0.to_be_bytes())
}

/// Returns an entry's fields and values.
pub(in crate::datatypes::redis) fn fields_of(mut entry: Item) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || get_bytes(&mut entry.value))
}

impl StreamState {
    fn of(Item { mut value, .. }: Item) -> Self {
        Self { last_id: get_id(&mut value), max_deleted_id: get_id(&mut value), entries_added: get_u64(&mut value) }
    }
}

impl Group {
    fn of(Item { key, mut value }: Item) -> (Bytes, Self) {
        let group = Self { last_delivered_id: get_id(&mut value), entries_read: value.try_get_u64().ok() };
        (key.slice(key.len().min(1)..), group)
    }
}

impl Consumer {
    fn of(Item { key, mut value }: Item) -> (Bytes, Self) {
        (split_group(&key).1, Self { seen_at: get_u64(&mut value), pending: get_u64(&mut value) })
    }
}

impl Pending {
    fn of(mut item: Item) -> (StreamId, Self) {
        let id = StreamId::of(&item);
        let delivered_at = get_u64(&mut item.value);
        let deliveries = get_u64(&mut item.value);
        (id, Self { consumer: item.value, delivered_at, deliveries })
    }
}

/// Returns the group in a key, and the rest of the key.
fn split_group(key: &Bytes) -> (Bytes, Bytes) {
    let mut rest = key.slice(key.len().min(1)..);
    (get_bytes(&mut rest).unwrap_or_default(), rest)
}

impl Record {
    pub(super) fn of(item: Item) -> Self {
        let group = || split_group(&item.key).0;
        match item.key.first().copied() {
            Some(CONSUMER) => {
                let group = group();
                let (name, consumer) = Consumer::of(item);
                Self::Consumer(group, name, consumer)
            }
            Some(GROUP) => {
                let (name, group) = Group::of(item);
                Self::Group(name, group)
            }
            Some(PENDING) => {
                let group = group();
                let (id, pending) = Pending::of(item);
                Self::Pending(group, id, pending)
            }
            Some(STATE) => Self::State(StreamState::of(item)),
            _ => Self::Entry(StreamId::of(&item), fields_of(item).collect()),
        }
    }

    pub(super) fn into_item(self) -> Item {
        let mut value = Vec::new();
        let key = match self {
            Self::Consumer(group, name, Consumer { seen_at, pending }) => {
                value.put_u64(seen_at);
                value.put_u64(pending);
                key_in_group(CONSUMER, &group, &name)
            }
            Self::Group(name, Group { last_delivered_id, entries_read }) => {
                value.put_u128(last_delivered_id.0);
                value.extend(entries_read.into_iter().flat_map(u64::to_be_bytes));
                key(GROUP, &name)
            }
            Self::Pending(group, id, Pending { consumer, delivered_at, deliveries }) => {
                value.put_u64(delivered_at);
                value.put_u64(deliveries);
                value.put_slice(&consumer);
                pending_key(&group, id)
            }
            Self::State(StreamState { last_id, max_deleted_id, entries_added }) => {
                value.put_u128(last_id.0);
                value.put_u128(max_deleted_id.0);
                value.put_u64(entries_added);
                vec![STATE]
            }
            Self::Entry(id, fields) => {
                fields.iter().for_each(|field| put_bytes(&mut value, field));
                entry_key(id)
            }
        };
        Item { key: key.into(), value: owned(&value) }
    }
}

/// A stream exists as long as it has a record, even without entries.
#[derive(Clone, Default)]
pub(in crate::datatypes::redis) struct Stream {
    items: Sequence,
    /// The number of items before the entries. It is found when the stream is opened, so storing it reads no page.
    others: usize,
}

impl Deref for Stream {
    type Target = Sequence;

    fn deref(&self) -> &Sequence {
        &self.items
    }
}

impl From<Sequence> for Stream {
    fn from(items: Sequence) -> Self {
        Self { others: items.rank(&[ENTRY]), items }
    }
}

impl FromIterator<Item> for Stream {
    fn from_iter<I: IntoIterator<Item = Item>>(items: I) -> Self {
        by_key(items).into()
    }
}

impl Stream {
    /// Adds a record of an exported stream.
    pub(super) fn import(&mut self, item: Item) {
        if item.key.first() == Some(&PENDING)
            && let Record::Pending(group, id, Pending { consumer: name, .. }) = Record::of(item.clone())
            && let Some((consumer, mut spans)) = self.consumer_with_spans(&group, &name)
            && !spans.is_empty()
        {
            self.cover(&mut spans, &group, id);
            self.put_consumer(&group, &name, consumer, &spans);
        }
        self.put_item(item);
    }

    /// Sets the spans of all consumers. It reads every pending entry.
    pub(super) fn index_pending(&mut self) {
        let mut all = BTreeMap::<_, (Spans, u64)>::new();
        for item in self.range(self.rank(&[PENDING])..self.rank(&[PENDING + 1])) {
            if let Record::Pending(group, id, Pending { consumer, .. }) = Record::of(item) {
                let (spans, count) = all.entry((group.clone(), consumer)).or_default();
                self.cover(spans, &group, id);
                *count += 1;
            }
        }
        for ((group, name), (spans, count)) in all {
            // An import may not have added all of them yet.
            if let Some(consumer) = self.consumer(&group, &name).filter(|consumer| consumer.pending == count) {
                self.put_consumer(&group, &name, consumer, &spans);
            }
        }
    }

    fn cover(&self, spans: &mut Spans, group: &[u8], id: StreamId) {
        spans.cover(id.0, |first, last| self.pending_positions(group, StreamId(first), StreamId(last)).len());
    }

    fn put_item(&mut self, item: Item) {
        let is_other = item.key.first() != Some(&ENTRY);
        self.others += usize::from(self.items.put(item) && is_other);
    }

    /// Returns the positions of the keys from `first` to `last`.
    fn between(&self, first: &[u8], last: &[u8]) -> Range<usize> {
        let start = self.rank(first);
        let end = self.search(last).map_or_else(|end| end, |last| last + 1);
        start..end.max(start)
    }

    fn remove_others(&mut self, positions: Range<usize>) {
        self.others = self.others.saturating_sub(positions.len());
        self.items.remove(positions);
    }

    pub(in crate::datatypes::redis) fn state(&self) -> StreamState {
        let state = self.get(&[STATE]).map(StreamState::of).unwrap_or_default();
        // An export reads the state before the entries, so an imported one can be older.
        StreamState { last_id: state.last_id.max(self.top_id()), ..state }
    }

    pub(in crate::datatypes::redis) fn set_state(&mut self, state: StreamState) {
        self.put_item(Record::State(state).into_item());
    }

    /// Returns the positions of all entries.
    pub(in crate::datatypes::redis) fn entries(&self) -> Range<usize> {
        self.others.min(self.len())..self.len()
    }

    pub(in crate::datatypes::redis) fn entries_between(&self, first: StreamId, last: StreamId) -> Range<usize> {
        self.between(&entry_key(first), &entry_key(last))
    }

    pub(in crate::datatypes::redis) fn entry(&self, id: StreamId) -> Option<Item> {
        self.get(&entry_key(id))
    }

    /// Returns the ID of the first entry, or the lowest ID if there is none.
    pub(in crate::datatypes::redis) fn first_id(&self) -> StreamId {
        self.range(self.entries()).next().as_ref().map(StreamId::of).unwrap_or_default()
    }

    /// Returns the ID of the last entry, or the lowest ID if there is none.
    pub(in crate::datatypes::redis) fn top_id(&self) -> StreamId {
        self.range(self.entries()).next_back().as_ref().map(StreamId::of).unwrap_or_default()
    }

    /// Appends an entry, whose ID must exceed all others.
    pub(in crate::datatypes::redis) fn append(&mut self, id: StreamId, fields: &[Bytes]) {
        self.items.insert(self.items.len(), Record::Entry(id, fields.to_vec()).into_item());
    }

    pub(in crate::datatypes::redis) fn delete_entry(&mut self, id: StreamId) -> bool {
        self.items.delete(&entry_key(id))
    }

    /// Removes up to `count` of the oldest entries, and returns their number.
    pub(in crate::datatypes::redis) fn trim(&mut self, count: usize) -> usize {
        let start = self.entries().start;
        let count = count.min(self.entries().len());
        self.items.remove(start..start + count);
        count
    }

    pub(in crate::datatypes::redis) fn group(&self, name: &[u8]) -> Option<Group> {
        self.get(&key(GROUP, name)).map(|item| Group::of(item).1)
    }

    pub(in crate::datatypes::redis) fn groups(&self) -> impl ExactSizeIterator<Item = (Bytes, Group)> {
        self.range(self.between(&[GROUP], &[GROUP + 1])).map(Group::of)
    }

    pub(in crate::datatypes::redis) fn set_group(&mut self, name: &Bytes, group: Group) {
        self.put_item(Record::Group(name.clone(), group).into_item());
    }

    /// Removes a group with its consumers and pending entries.
    pub(in crate::datatypes::redis) fn delete_group(&mut self, name: &[u8]) {
        self.remove_others(self.pending_positions(name, StreamId::MIN, StreamId::MAX));
        self.remove_others(self.between(&key(GROUP, name), &key(GROUP, name)));
        self.remove_others(self.consumer_positions(name));
    }

    fn consumer_positions(&self, group: &[u8]) -> Range<usize> {
        let first = key_in_group(CONSUMER, group, b"");
        // The lowest key that is above all with this beginning. Its first byte cannot overflow.
        let mut beyond = first.clone();
        while beyond.pop_if(|byte| *byte == u8::MAX).is_some() {}
        beyond.last_mut().into_iter().for_each(|byte| *byte += 1);
        let start = self.rank(&first);
        start..self.rank(&beyond).max(start)
    }

    pub(in crate::datatypes::redis) fn consumers(
        &self,
        group: &[u8],
    ) -> impl ExactSizeIterator<Item = (Bytes, Consumer)> {
        self.range(self.consumer_positions(group)).map(Consumer::of)
    }

    pub(in crate::datatypes::redis) fn consumer(&self, group: &[u8], name: &[u8]) -> Option<Consumer> {
        self.get(&key_in_group(CONSUMER, group, name)).map(|item| Consumer::of(item).1)
    }

    /// Changes a consumer, and creates it first if necessary.
    pub(in crate::datatypes::redis) fn update_consumer(
        &mut self,
        group: &Bytes,
        name: &Bytes,
        change: impl FnOnce(&mut Consumer),
    ) {
        let (mut consumer, spans) = self.consumer_with_spans(group, name).unwrap_or_default();
        change(&mut consumer);
        self.put_consumer(group, name, consumer, &spans);
    }

    fn consumer_with_spans(&self, group: &[u8], name: &[u8]) -> Option<(Consumer, Spans)> {
        let item = self.get(&key_in_group(CONSUMER, group, name))?;
        let spans = Spans::decode(item.value.get(CONSUMER_BYTES..).unwrap_or_default());
        Some((Consumer::of(item).1, spans))
    }

    fn put_consumer(&mut self, group: &Bytes, name: &Bytes, consumer: Consumer, spans: &Spans) {
        let Item { key, value } = Record::Consumer(group.clone(), name.clone(), consumer).into_item();
        let mut value = value.to_vec();
        if consumer.pending > 0 {
            spans.encode(&mut value);
        }
        self.put_item(Item { key, value: owned(&value) });
    }

    /// Returns the pending entries from `first` to `last` that can be a consumer's, with their positions.
    pub(in crate::datatypes::redis) fn candidates_of<'a>(
        &'a self,
        group: &'a [u8],
        name: &[u8],
        ids: (StreamId, StreamId),
    ) -> impl Iterator<Item = (usize, (StreamId, Pending))> + use<'a> {
        let (first, last) = ids;
        let spans = self.consumer_with_spans(group, name).unwrap_or_default().1;
        spans.within(first.0, last.0).flat_map(move |(first, last)| {
            let positions = self.pending_positions(group, StreamId(first), StreamId(last));
            positions.clone().zip(self.range(positions).map(Pending::of))
        })
    }

    /// Returns the first `count` pending entries of each consumer. It reads an entry at most once, and only within the
    /// spans of the consumers that still lack some.
    pub(in crate::datatypes::redis) fn first_pending_by_consumer(
        &self,
        group: &[u8],
        count: usize,
    ) -> BTreeMap<Bytes, Vec<(StreamId, Pending)>> {
        let mut searches = Vec::new();
        for (name, consumer) in self.consumers(group).filter(|(_, consumer)| consumer.pending > 0) {
            let spans = self.consumer_with_spans(group, &name).unwrap_or_default().1;
            let wanted = count.min(consumer.pending as usize);
            searches.extend(spans.within(0, u128::MAX).map(|span| (span, name.clone(), wanted)));
        }
        searches.sort_unstable();
        let mut found = BTreeMap::<Bytes, Vec<_>>::new();
        let mut next_position = 0;
        // Passing the items of a missing page requests it. This at most doubles the entries that are loaded.
        let mut read_ahead = 0_usize;
        for ((first, last), name, wanted) in searches {
            let mut lacking = wanted.saturating_sub(found.get(&name).map_or(0, Vec::len));
            if lacking == 0 {
                continue;
            }
            let positions = self.pending_positions(group, StreamId(first), StreamId(last));
            next_position = positions.start.max(next_position);
            for item in self.range(next_position..positions.end.max(next_position)) {
                next_position += 1;
                if item.key.is_empty() {
                    read_ahead = read_ahead.saturating_sub(1);
                } else {
                    read_ahead += 1;
                    let (id, pending) = Pending::of(item);
                    lacking -= usize::from(pending.consumer == name);
                    let own = found.entry(pending.consumer.clone()).or_default();
                    if own.len() < count {
                        own.push((id, pending));
                    }
                }
                if lacking == 0 || read_ahead == 0 {
                    break;
                }
            }
        }
        found
    }

    /// Removes a consumer with its pending entries, and returns their number.
    pub(in crate::datatypes::redis) fn delete_consumer(&mut self, group: &[u8], name: &[u8]) -> usize {
        let count = self.consumer(group, name).map_or(0, |consumer| consumer.pending as usize);
        let candidates = self.candidates_of(group, name, (StreamId::MIN, StreamId::MAX));
        let own = candidates.filter(|(_, (_, pending))| pending.consumer == name);
        let positions: Vec<_> = own.map(|(position, _)| position).take(count).collect();
        self.others = self.others.saturating_sub(positions.len());
        self.items.remove_each(positions);
        let key = key_in_group(CONSUMER, group, name);
        self.remove_others(self.between(&key, &key));
        count
    }

    fn pending_positions(&self, group: &[u8], first: StreamId, last: StreamId) -> Range<usize> {
        self.between(&pending_key(group, first), &pending_key(group, last))
    }

    /// Returns a group's pending entries from `first` to `last`.
    pub(in crate::datatypes::redis) fn pending(
        &self,
        group: &[u8],
        ids: (StreamId, StreamId),
    ) -> impl ExactSizeIterator<Item = (StreamId, Pending)> + DoubleEndedIterator {
        let (first, last) = ids;
        self.range(self.pending_positions(group, first, last)).map(Pending::of)
    }

    pub(in crate::datatypes::redis) fn pending_entry(&self, group: &[u8], id: StreamId) -> Option<Pending> {
        self.get(&pending_key(group, id)).map(|item| Pending::of(item).1)
    }

    /// Makes an entry pending for a consumer, in place of any other.
    pub(in crate::datatypes::redis) fn assign(&mut self, group: &Bytes, id: StreamId, pending: Pending) {
        self.acknowledge(group, id);
        let (mut consumer, mut spans) = self.consumer_with_spans(group, &pending.consumer).unwrap_or_default();
        if consumer.pending == 0 || !spans.is_empty() {
            self.cover(&mut spans, group, id);
        }
        consumer.pending = consumer.pending.saturating_add(1);
        self.put_consumer(group, &pending.consumer, consumer, &spans);
        self.put_item(Record::Pending(group.clone(), id, pending).into_item());
    }

    /// Removes a pending entry, and returns whether there was one.
    pub(in crate::datatypes::redis) fn acknowledge(&mut self, group: &Bytes, id: StreamId) -> bool {
        let Some(Pending { consumer, .. }) = self.pending_entry(group, id) else { return false };
        self.remove_others(self.pending_positions(group, id, id));
        self.update_consumer(group, &consumer, |consumer| consumer.pending = consumer.pending.saturating_sub(1));
        true
    }
}
