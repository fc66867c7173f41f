//! The state of the keys while a program runs. Commands work on the selected one.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::budget::Budget;
use super::collection::paged::{Opened, set_json, tree_of};
use super::collection::{Collection, Variant};
use super::error::{CommandError, Outcome};
use super::glob::glob_matches;
use super::limits::{ALLOWANCE_PER_KEY, BYTES_PER_STEP, MAX_KEYS, MAX_OUTPUT_BYTES, PAGED_OUTPUT_BYTES};
use super::outside::{Listings, Requests};
use super::random::Random;
use super::value_type::ValueType;
use crate::datatypes::btree::{Items, Pages, Sequence, TreeId};
use crate::protocol::types::Wall;
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::entry::{Change, Entry, Rejection};

/// Number of steps that selecting another key takes.
const STEPS_PER_KEY: usize = 20;
/// Maximum size of the values that a program's output may hold beyond its usual limit.
const MAX_VALUE_OUTPUT: usize = 64 << 20;

/// Number of a sequence's pieces that take one step to pass.
const PIECES_PER_STEP: usize = 128;
/// Least number of steps for which a program goes on to find more missing pages. It runs on made-up elements by then.
const STEPS_WITHOUT_PAGES: u64 = 200_000;
/// Size that an element adds to a reply, beyond its own.
const ELEMENT_FRAMING: usize = 8;

/// The surroundings of a program.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) now: Wall,
    pub(crate) max_value: u64,
    pub(crate) default_ttl: Option<Duration>,
    pub(crate) pages: &'a Pages,
}

impl<'a> Context<'a> {
    /// Creates a context without the limits of a bucket.
    pub(crate) const fn unlimited(now: Wall, pages: &'a Pages) -> Self {
        Self { now, max_value: u64::MAX, default_ttl: None, pages }
    }
}

/// The size up to which a command may collect elements.
#[derive(Clone, Copy)]
pub(super) struct Limit(usize);

impl Limit {
    /// Returns the items in `range`. Fails without reading them if they are known to be too large.
    pub(super) fn items(self, sequence: &Sequence, range: Range<usize>) -> Outcome<Items<'_>> {
        let is_large = range.len() > 1 && range.len() * ELEMENT_FRAMING + sequence.min_bytes(range.clone()) > self.0;
        if is_large { Err(CommandError::ReplyTooLarge) } else { Ok(sequence.range(range)) }
    }

    pub(super) fn all(self, sequence: &Sequence) -> Outcome<Items<'_>> {
        self.items(sequence, 0..sequence.len())
    }

    /// Takes the size of a part of the reply off the limit.
    pub(super) fn deduct(&mut self, bytes: usize) -> Outcome<()> {
        self.0 = self.0.checked_sub(bytes).ok_or(CommandError::ReplyTooLarge)?;
        Ok(())
    }

    /// Checks the number of elements, whose size is not known yet.
    pub(super) fn check_count(self, count: usize) -> Outcome<()> {
        if count.saturating_mul(2 * ELEMENT_FRAMING) > self.0 { Err(CommandError::ReplyTooLarge) } else { Ok(()) }
    }
}

/// Returns a key's value.
pub(super) type Source<'a> = &'a mut dyn FnMut(&Bytes) -> Option<Entry>;

/// The keys that a program may use.
pub(super) enum Keys<'a> {
    /// At most one, with its value.
    One(Option<&'a Bytes>, Option<&'a Entry>),
    Any(Source<'a>, &'a Listings),
}

/// A key's working copy. A collection is decoded on first use, and encoded once when the program ends.
#[derive(Default)]
struct KeyCopy<'a> {
    original: Option<Cow<'a, Entry>>,
    /// The key's entry. Its value is outdated while `collection` is present.
    entry: Option<Entry>,
    collection: Option<Opened>,
    /// Whether a command stored a string, which is a change even if the string is the same.
    is_overwritten: bool,
    /// Whether a command wrote in another way that `WATCH` must detect, even if the entry ends up the same.
    is_touched: bool,
    /// Whether a command deleted the key by name, even if it had no value.
    is_invalidated: bool,
    /// The collection's length when a command first had write access to it.
    unedited_len: Option<usize>,
}

pub(super) struct Slot<'a> {
    selected: Option<Cow<'a, Bytes>>,
    copy: KeyCopy<'a>,
    others: BTreeMap<Bytes, KeyCopy<'a>>,
    source: Option<(Source<'a>, &'a Listings)>,
    pub(super) requests: Requests,
    original_bytes: usize,
    max_value: u64,
    default_ttl: Option<Duration>,
    pages: &'a Pages,
    pub(super) now: Wall,
    pub(super) random: Random,
    pub(super) budget: Budget,
}

impl<'a> Slot<'a> {
    pub(super) fn new(keys: Keys<'a>, Context { now, max_value, default_ttl, pages }: Context<'a>) -> Self {
        let (key, original, source) = match keys {
            Keys::One(key, entry) => (key, entry, None),
            Keys::Any(source, listings) => (None, None, Some((source, listings))),
        };
        Self {
            selected: key.map(Cow::Borrowed),
            copy: KeyCopy { original: original.map(Cow::Borrowed), entry: original.cloned(), ..KeyCopy::default() },
            others: BTreeMap::new(),
            source,
            requests: Requests::default(),
            original_bytes: original.map_or(0, readable_bytes),
            max_value,
            default_ttl,
            pages,
            now,
            random: Random::new(0),
            budget: Budget::FULL,
        }
    }

    /// Starts a program, which continues on the working copies of any earlier one.
    pub(super) const fn begin(&mut self, seed: u64) {
        self.random = Random::new(seed);
        self.budget = Budget::FULL;
    }

    /// Returns whether a page was missing, so that the results mean nothing.
    pub(super) fn lacks_pages(&self) -> bool {
        self.pages.is_incomplete()
    }

    /// Makes the other methods work on `key`.
    pub(super) fn select(&mut self, key: &Bytes) -> Outcome<&mut Self> {
        self.finish_edit();
        if self.selected.as_deref() == Some(key) {
            return Ok(self);
        }
        let (source, _) = self.source.as_mut().ok_or(CommandError::OtherKey)?;
        let copy = self.others.remove(key).unwrap_or_else(|| {
            if self.others.len() < MAX_KEYS && !self.pages.is_incomplete() {
                self.budget.grant(ALLOWANCE_PER_KEY);
            }
            let entry = source(key);
            self.original_bytes += entry.as_ref().map_or(0, readable_bytes);
            KeyCopy { original: entry.clone().map(Cow::Owned), entry, ..KeyCopy::default() }
        });
        let key = self.selected.replace(Cow::Owned(key.clone()));
        let copy = std::mem::replace(&mut self.copy, copy);
        self.others.extend(key.map(|key| (key.into_owned(), copy)));
        self.budget.spend_allowance(STEPS_PER_KEY)?;
        Ok(self)
    }

    /// Has a message published once the program has taken effect. Only the listener's own node can do that.
    pub(super) fn publish(&mut self, command: &[Bytes]) -> Outcome<()> {
        CommandError::check_message(&command[1], &command[2])?;
        self.source.as_ref().ok_or(CommandError::OtherKey)?;
        self.requests.messages.push(command.to_vec());
        Ok(())
    }

    /// Returns the keys that the listener has found for a pattern, corrected by those that the program has used.
    pub(super) fn keys_matching(&mut self, pattern: &Bytes) -> Outcome<Vec<Bytes>> {
        let listings: &Listings = self.source.as_ref().ok_or(CommandError::OtherKey)?.1;
        let Some(listed) = listings.get(pattern) else {
            self.requests.patterns.insert(pattern.clone());
            return Ok(Vec::new());
        };
        self.spend(listed.len() + (1 + self.others.len()) * pattern.len())?;
        let used = self.others.iter().chain(self.selected.as_deref().map(|key| (key, &self.copy)));
        let mut exists: BTreeMap<_, _> = listed.iter().map(|key| (key, true)).collect_map();
        exists
            .extend(used.filter(|(key, _)| glob_matches(pattern, key)).map(|(key, copy)| (key, copy.entry.is_some())));
        Ok(exists.into_iter().filter(|(_, exists)| *exists).map(|(key, _)| key.clone()).collect())
    }

    /// Returns the value with its attributes, for another key to take over.
    pub(super) fn export(&mut self) -> Outcome<Option<Entry>> {
        let Some(mut entry) = self.copy.entry.clone() else { return Ok(None) };
        if let Some(collection) = &self.copy.collection
            && self.copy.unedited_len.is_some()
        {
            let too_large = "this request has added more than the bucket's max_value to the collection";
            collection.store(&mut entry, self.max_value).map_err(|_| CommandError::Invalid(too_large))?;
        }
        // A collection will have to be decoded again.
        self.spend(entry.value.len() / if entry.content_type.is_some() { 8 } else { BYTES_PER_STEP })?;
        Ok(Some(entry))
    }

    /// Like [`Slot::export`], for a key that keeps its value, and so its pages.
    pub(super) fn export_copy(&mut self) -> Outcome<Option<Entry>> {
        let mut entry = self.export()?;
        if let Some(entry) = entry.as_mut().filter(|entry| tree_of(entry).is_some()) {
            let json = Opened::of(entry, self.pages).and_then(|opened| opened.to_json(self.max_value));
            set_json(entry, ValueType::of(entry.content_type.as_deref()), json.ok_or(CommandError::CopyTooLarge)?);
            self.spend(entry.value.len() / 8)?;
        }
        Ok(entry)
    }

    pub(super) fn import(&mut self, entry: Entry) {
        self.copy.entry = Some(entry);
        self.copy.collection = None;
        self.copy.is_overwritten = true;
    }

    /// Replaces a value of any type, with its attributes and expiry, by a collection.
    pub(super) fn store<T: Variant>(&mut self, content: T) -> Outcome<()> {
        self.delete();
        *self.edit()? = content;
        Ok(())
    }

    pub(super) const fn exists(&self) -> bool {
        self.copy.entry.is_some()
    }

    pub(super) fn value_type(&self) -> Option<ValueType> {
        self.copy.entry.as_ref().map(|entry| ValueType::of(entry.content_type.as_deref()))
    }

    /// Makes the program write an existing key even if its entry stays the same, which aborts a `WATCH` as in Redis.
    /// A command that changes a collection's length need not call this.
    pub(super) const fn touch(&mut self) {
        self.copy.is_touched |= self.exists();
    }

    /// Removes the value, and returns whether there was one.
    pub(super) fn delete(&mut self) -> bool {
        self.touch();
        self.copy.collection = None;
        self.copy.entry.take().is_some()
    }

    /// Like [`Slot::delete`], for a command whose purpose is to delete the key.
    pub(super) fn invalidate(&mut self) -> bool {
        self.copy.is_invalidated = true;
        self.delete()
    }

    pub(super) fn expires_at(&self) -> Option<Wall> {
        self.copy.entry.as_ref()?.expires_at
    }

    /// Sets or removes the expiry of the value. A time that has passed deletes it.
    pub(super) fn set_expiry(&mut self, expires_at: Option<Wall>) {
        if expires_at.is_some_and(|at| at <= self.now) {
            self.delete();
        } else if let Some(entry) = &mut self.copy.entry {
            self.copy.is_touched |= expires_at.is_some();
            entry.expires_at = expires_at;
        }
    }

    pub(super) fn string(&self) -> Outcome<Option<Bytes>> {
        match self.value_type() {
            None | Some(ValueType::String) => Ok(self.copy.entry.as_ref().map(|entry| entry.value.clone())),
            Some(_) => Err(CommandError::WrongType),
        }
    }

    /// Replaces a value of any type, with its attributes and expiry, by a string.
    pub(super) fn replace(&mut self, value: Bytes) {
        self.delete();
        self.update_string(value, None);
    }

    /// Changes a string and keeps its attributes. A new key gets `content_type`.
    pub(super) fn update_string(&mut self, value: Bytes, content_type: Option<&str>) {
        let entry = self.copy.entry.take().unwrap_or_else(|| self.new_entry(content_type));
        self.copy.entry = Some(Entry { value, ..entry });
        self.copy.is_overwritten = true;
    }

    /// Checks the length of a string that grows, before it is allocated.
    pub(super) fn check_string_len(&self, len: u64) -> Outcome<()> {
        const REDIS_MAX: u64 = 512 << 20;
        if len > self.max_value.min(REDIS_MAX) { Err(CommandError::StringTooLong) } else { Ok(()) }
    }

    /// Returns the collection, which is empty if the key has no value.
    pub(super) fn read<T: Variant>(&mut self) -> Outcome<&T> {
        self.load().map(|content| &*content)
    }

    /// Returns the collection to change. The key exists afterwards if the collection is not empty.
    pub(super) fn edit<T: Variant>(&mut self) -> Outcome<&mut T> {
        self.load::<T>()?;
        self.copy.unedited_len = self.copy.unedited_len.or_else(|| self.copy.collection_len());
        self.load()
    }

    fn load<T: Variant>(&mut self) -> Outcome<&mut T> {
        if self.copy.collection.is_none() {
            self.copy.collection = Some(match &self.copy.entry {
                None => T::default().wrap().into(),
                Some(_) if self.value_type() != Some(T::TYPE) => return Err(CommandError::WrongType),
                Some(entry) => {
                    let len = entry.value.len();
                    let decoded = Opened::of(entry, self.pages);
                    if decoded.is_none() {
                        self.spend(len)?;
                    }
                    decoded.ok_or(CommandError::Malformed(T::TYPE))?
                }
            });
        }
        self.copy
            .collection
            .as_mut()
            .and_then(|opened| T::within(&mut opened.collection))
            .ok_or(CommandError::WrongType)
    }

    fn new_entry(&self, content_type: Option<&str>) -> Entry {
        let expires_at = self.default_ttl.map(|ttl| self.now + ttl);
        Entry { content_type: content_type.map(str::to_owned), expires_at, ..Entry::default() }
    }

    /// Creates the key of a new collection, removes that of an empty one, and touches one whose length has changed.
    fn finish_edit(&mut self) {
        if self.copy.unedited_len.is_some_and(|len| Some(len) != self.copy.collection_len()) {
            self.touch();
        }
        match self.copy.collection.as_ref().map(|opened| &opened.collection) {
            Some(empty) if empty.len() == 0 => drop(self.delete()),
            Some(new) if !self.exists() => self.copy.entry = Some(self.new_entry(new.value_type().content_type())),
            _ => {}
        }
    }

    /// Ends a command, and counts its steps.
    pub(super) fn finish_command(&mut self, is_linear: bool) -> Outcome<()> {
        let pieces = self.copy.collection.as_ref().map(|opened| opened.collection.elements().piece_count());
        self.finish_edit();
        if pieces.is_some() && self.lacks_pages() {
            self.budget.restrict(STEPS_WITHOUT_PAGES);
        }
        let string = match &self.copy.entry {
            Some(entry) if is_linear => entry.value.len() / BYTES_PER_STEP,
            _ => 0,
        };
        self.spend(pieces.map_or(string, |pieces| pieces / PIECES_PER_STEP).max(1))
    }

    /// Counts work towards the program's limit.
    pub(super) fn spend(&mut self, steps: usize) -> Outcome<()> {
        self.budget.spend(steps)
    }

    /// Returns the limit on the program's output. It allows any value to be read whole.
    pub(super) fn max_output(&self) -> usize {
        MAX_OUTPUT_BYTES + self.original_bytes.min(MAX_VALUE_OUTPUT)
    }

    pub(super) fn limit(&self) -> Limit {
        Limit(self.max_output())
    }

    pub(super) fn check_output(&self, len: usize) -> Outcome<()> {
        if len > self.max_output() { Err(CommandError::ReplyTooLarge) } else { Ok(()) }
    }

    /// Returns the program's effect on its only key.
    pub(super) fn into_change(self) -> Result<Change, Rejection> {
        self.copy.into_change(self.now, self.max_value, || None)
    }

    /// Returns the keys that the program has changed. With a `tree_seed`, a collection can outgrow `max_value` at once.
    pub(super) fn into_changes(self, tree_seed: Option<u128>) -> Result<Vec<(Bytes, Change)>, Rejection> {
        let copies = self.others.into_iter().chain(self.selected.map(|key| (key.into_owned(), self.copy)));
        let changes = copies.map(|(key, copy)| {
            let change = copy.into_change(self.now, self.max_value, || tree_seed.map(|seed| new_tree(seed, &key)))?;
            Ok((key, change))
        });
        changes.filter(|change| !matches!(change, Ok((_, Change::Keep)))).collect()
    }
}

impl KeyCopy<'_> {
    fn collection_len(&self) -> Option<usize> {
        self.collection.as_ref().map(|opened| opened.collection.len())
    }

    fn into_change(
        self,
        now: Wall,
        max_value: u64,
        new_tree: impl FnOnce() -> Option<TreeId>,
    ) -> Result<Change, Rejection> {
        let original = self.original.as_deref();
        let Some(mut entry) = self.entry else {
            // A key that was created and deleted again gets a new version too, so that a `WATCH` of it fails.
            return Ok(match (original.is_some() || self.is_touched, self.is_invalidated) {
                (true, _) => Change::Delete,
                (false, true) => Change::Invalidate,
                (false, false) => Change::Keep,
            });
        };
        let mut max_len = max_value;
        if let Some(collection) = self.collection
            && self.unedited_len.is_some()
        {
            collection.store(&mut entry, max_value)?;
            if entry.value.len() as u64 > max_value && tree_of(&entry).is_none() {
                max_len = collection.max_json(max_value);
                if let Some(tree) = new_tree() {
                    collection.store_in_new_tree(&mut entry, tree, max_value);
                }
            }
        }
        if !self.is_overwritten && !self.is_touched && original == Some(&entry) {
            return Ok(Change::Keep);
        }
        let len = entry.value.len();
        if len as u64 > max_len && tree_of(&entry).is_none() && original.is_none_or(|original| has_grown(original, len))
        {
            return Err(Rejection::ValueTooLarge);
        }
        if self.is_overwritten {
            // An argument can be a slice of a large request buffer, which a stored value must not keep alive.
            entry.value = Bytes::copy_from_slice(&entry.value);
        }
        Ok(Change::Put(Entry { written_at: now, ..entry }))
    }
}

fn new_tree(seed: u128, key: &[u8]) -> TreeId {
    let mut id = [0; 16];
    blake3::Hasher::new().update(&seed.to_be_bytes()).update(key).finalize_xof().fill(&mut id);
    TreeId(u128::from_be_bytes(id))
}

fn readable_bytes(entry: &Entry) -> usize {
    tree_of(entry).map_or(entry.value.len(), |_| PAGED_OUTPUT_BYTES)
}

/// Returns whether `len` exceeds the size of the original value, also when that is encoded as a command would.
fn has_grown(original: &Entry, len: usize) -> bool {
    let decoded = || Collection::decode(ValueType::of(original.content_type.as_deref()), &original.value);
    len > original.value.len() && decoded().is_none_or(|collection| len > collection.encode().len())
}
