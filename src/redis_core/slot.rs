//! The state of a key while a program runs.

use std::time::Duration;

use bytes::Bytes;

use super::error::{CommandError, Outcome};
use super::limits::{BYTES_PER_STEP, MAX_OUTPUT_BYTES, MAX_STEPS};
use super::random::Random;
use super::stored::{Collection, ValueType, Variant};
use crate::types::Wall;
use crate::types::entry::{Change, Entry, Rejection};

/// The longest time to live of any value. `quorate import` would refuse a later expiry.
const LONGEST_TTL: Duration = Duration::from_secs(3650 * 86_400);

/// A key's working copy. A collection is decoded on first use, and encoded once when the program ends.
pub(super) struct Slot<'a> {
    original: Option<&'a Entry>,
    /// The key's entry. Its value is outdated while `collection` is present.
    entry: Option<Entry>,
    collection: Option<Collection>,
    /// Whether a command had write access to the collection.
    is_edited: bool,
    /// Whether a command stored a string, which is a change even if the string is the same.
    is_overwritten: bool,
    max_value: u64,
    default_ttl: Option<Duration>,
    pub(super) now: Wall,
    pub(super) random: Random,
    pub(super) steps_left: u64,
}

impl<'a> Slot<'a> {
    pub(super) fn new(
        original: Option<&'a Entry>,
        now: Wall,
        max_value: u64,
        default_ttl: Option<Duration>,
        seed: u64,
    ) -> Self {
        Self {
            original,
            entry: original.cloned(),
            collection: None,
            is_edited: false,
            is_overwritten: false,
            max_value,
            default_ttl,
            now,
            random: Random::new(seed),
            steps_left: MAX_STEPS,
        }
    }

    pub(super) const fn exists(&self) -> bool {
        self.entry.is_some()
    }

    pub(super) fn value_type(&self) -> Option<ValueType> {
        self.entry.as_ref().map(|entry| ValueType::of(entry.content_type.as_deref()))
    }

    /// Removes the value, and returns whether there was one.
    pub(super) fn delete(&mut self) -> bool {
        self.collection = None;
        self.entry.take().is_some()
    }

    pub(super) fn expires_at(&self) -> Option<Wall> {
        self.entry.as_ref()?.expires_at
    }

    /// Sets or removes the expiry of the value. A time that has passed deletes it, and one too far ahead is capped.
    pub(super) fn set_expiry(&mut self, expires_at: Option<Wall>) {
        if expires_at.is_some_and(|at| at <= self.now) {
            self.delete();
        } else if let Some(entry) = &mut self.entry {
            entry.expires_at = expires_at.map(|at| at.min(self.now + LONGEST_TTL));
        }
    }

    pub(super) fn string(&self) -> Outcome<Option<Bytes>> {
        match self.value_type() {
            None | Some(ValueType::String) => Ok(self.entry.as_ref().map(|entry| entry.value.clone())),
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
        let entry = self.entry.take().unwrap_or_else(|| self.new_entry(content_type));
        (self.entry, self.is_overwritten) = (Some(Entry { value, ..entry }), true);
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
        self.is_edited = true;
        self.load()
    }

    fn load<T: Variant>(&mut self) -> Outcome<&mut T> {
        if self.collection.is_none() {
            self.collection = Some(match &self.entry {
                None => T::default().wrap(),
                Some(_) if self.value_type() != Some(T::TYPE) => return Err(CommandError::WrongType),
                Some(entry) => {
                    let len = entry.value.len();
                    let decoded = Collection::decode(T::TYPE, &entry.value);
                    if decoded.is_none() {
                        self.spend(len)?;
                    }
                    decoded.ok_or(CommandError::Malformed(T::TYPE))?
                }
            });
        }
        self.collection.as_mut().and_then(T::within).ok_or(CommandError::WrongType)
    }

    fn new_entry(&self, content_type: Option<&str>) -> Entry {
        let expires_at = self.default_ttl.map(|ttl| self.now + ttl);
        Entry { content_type: content_type.map(str::to_owned), expires_at, ..Entry::default() }
    }

    /// Creates the key of a new collection or removes that of an empty one, and counts the command's steps.
    pub(super) fn finish_command(&mut self, is_linear: bool) -> Outcome<()> {
        let len = self.collection.as_ref().map(Collection::len);
        match &self.collection {
            Some(_) if len == Some(0) => drop(self.delete()),
            Some(new) if !self.exists() => self.entry = Some(self.new_entry(new.value_type().content_type())),
            _ => {}
        }
        let size = len.or(self.entry.as_ref().map(|entry| entry.value.len() / BYTES_PER_STEP));
        self.spend(size.filter(|_| is_linear).unwrap_or(1))
    }

    /// Counts work towards the program's limit.
    pub(super) fn spend(&mut self, steps: usize) -> Outcome<()> {
        self.steps_left = self.steps_left.checked_sub(steps as u64).ok_or(CommandError::TooManySteps)?;
        Ok(())
    }

    /// Returns the limit on the program's output. It allows any value to be read whole.
    pub(super) fn max_output(&self) -> usize {
        MAX_OUTPUT_BYTES + self.original.map_or(0, |entry| entry.value.len())
    }

    pub(super) fn check_output(&self, len: usize) -> Outcome<()> {
        if len > self.max_output() { Err(CommandError::ReplyTooLarge) } else { Ok(()) }
    }

    /// Returns the program's effect on the key.
    pub(super) fn into_change(self) -> Result<Change, Rejection> {
        let Some(mut entry) = self.entry else {
            return Ok(if self.original.is_some() { Change::Delete } else { Change::Keep });
        };
        if let Some(collection) = self.collection.filter(|_| self.is_edited) {
            entry.value = collection.encode();
        }
        if !self.is_overwritten && self.original == Some(&entry) {
            return Ok(Change::Keep);
        }
        let len = entry.value.len();
        if len as u64 > self.max_value && self.original.is_none_or(|original| has_grown(original, len)) {
            return Err(Rejection::ValueTooLarge);
        }
        if self.is_overwritten {
            // An argument can be a slice of a large request buffer, which a stored value must not keep alive.
            entry.value = Bytes::copy_from_slice(&entry.value);
        }
        Ok(Change::Put(Entry { written_at: self.now, ..entry }))
    }
}

/// Returns whether `len` exceeds the size of the original value, also when that is encoded as a command would.
fn has_grown(original: &Entry, len: usize) -> bool {
    let decoded = || Collection::decode(ValueType::of(original.content_type.as_deref()), &original.value);
    len > original.value.len() && decoded().is_none_or(|collection| len > collection.encode().len())
}
