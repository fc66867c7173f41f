//! One attempt's private view of a bucket, and the rules that decide its next step.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Writes;
use super::discovery::{Discovery, Fetch, KeyState};
use crate::datatypes::btree::{MAX_READ_BYTES, Pages};
use crate::datatypes::redis::{MAX_KEYS, paged};
use crate::protocol::causality::mergeable::LONG_AGO;
use crate::protocol::types::entry::Entry;
use crate::protocol::types::version::Version;
use crate::protocol::types::{ObjectId, Wall};

/// Maximum size of the keys, values and metadata that an attempt writes. Its commit record must fit into a peer message.
const MAX_WRITTEN_BYTES: usize = 15 << 20;
/// Size that a write adds to the commit record, beyond those.
const BYTES_PER_WRITE: usize = 40;
/// Maximum size of the values that a transaction of the `Kv` API returns.
pub(crate) const MAX_RESULT_BYTES: usize = 4 << 20;
/// Maximum size of the keys, values and metadata that an attempt loads.
const MAX_LOADED_BYTES: usize = 64 << 20;
/// Size that a loaded key has in addition.
const BYTES_PER_LOAD: usize = 128;

/// The limit that an attempt exceeds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum TooLarge {
    #[error("a transaction can use at most {MAX_KEYS} keys")]
    Keys,
    #[error("a transaction can write at most {} MiB", MAX_WRITTEN_BYTES >> 20)]
    Writes,
    #[error("the keys of a transaction can hold at most {} MiB", MAX_LOADED_BYTES >> 20)]
    Loads,
    #[error("a transaction can return at most {} MiB", MAX_RESULT_BYTES >> 20)]
    Results,
    #[error("a request can read at most {} MiB of large collections", MAX_READ_BYTES >> 20)]
    Pages,
}

/// The way in which an attempt protects the keys that it only reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Isolation {
    /// It reads them again, and locks those that have changed.
    Validate,
    /// It locks them, because their versions can repeat.
    Lock,
}

/// The next step of an attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    /// Run the body, after [`View::begin_run`].
    Run,
    Load(Vec<ObjectId>),
    Lock(Vec<ObjectId>),
    Validate(Vec<ObjectId>),
    /// Load the missing pages, and call [`View::loaded_pages`].
    Pages,
    /// The last run stands if the attempt commits, which one without locks need not.
    Commit,
}

pub(crate) struct View {
    now: Wall,
    /// A view that begins at [`LONG_AGO`] stands for an unknown time.
    is_time_known: bool,
    isolation: Isolation,
    known: BTreeMap<ObjectId, KeyState>,
    loaded_bytes: usize,
    /// The version that a write gives to each locked key.
    locked: BTreeMap<ObjectId, Version>,
    /// The keys that have failed validation.
    contended: BTreeSet<ObjectId>,
    /// The keys that the last run used, and its writes.
    used: BTreeSet<ObjectId>,
    writes: Writes,
    /// The keys that the last run wrote without reading them.
    overwritten: BTreeSet<ObjectId>,
    pages: Pages,
    discovery: Discovery,
    /// Whether the last run must be repeated even if the keys that it lacked have no values.
    is_provisional: bool,
    /// Whether the last run asked for the new version of a key that was not locked.
    lacks_version: bool,
    needs_run: bool,
    needs_validation: bool,
}

impl View {
    pub(crate) fn new(now: Wall, isolation: Isolation) -> Self {
        let (known, locked, contended, used, writes) = Default::default();
        let lacks_version = false;
        let needs_run = true;
        let needs_validation = true;
        Self {
            now,
            is_time_known: now != LONG_AGO,
            isolation,
            known,
            loaded_bytes: 0,
            locked,
            contended,
            used,
            writes,
            overwritten: BTreeSet::new(),
            pages: Pages::default(),
            discovery: Discovery::default(),
            is_provisional: false,
            lacks_version,
            needs_run,
            needs_validation,
        }
    }

    pub(crate) fn with_pages(self, pages: Pages) -> Self {
        Self { pages, ..self }
    }

    pub(crate) const fn pages(&self) -> &Pages {
        &self.pages
    }

    /// Returns the attempt's time. Only a key's proposer expires its value.
    pub(crate) const fn now(&self) -> Wall {
        self.now
    }

    /// Returns a key's value, with this run's writes. A key that is not loaded yet has none, and the body will run again.
    pub(crate) fn get(&mut self, id: &ObjectId) -> Option<&Entry> {
        self.mark_used(id);
        self.writes.get(id).or_else(|| self.known.get(id).map(|state| &state.entry))?.as_ref()
    }

    /// Like [`View::get`], for a body that cannot name its keys in advance. If earlier runs have found few keys each, a key
    /// that is not loaded is fetched at once or gets a guessed value.
    #[cfg(feature = "redis")]
    pub(crate) fn discover(&mut self, id: &ObjectId) -> Option<Entry> {
        let is_missing = !self.known.contains_key(id) && !self.writes.contains_key(id);
        if is_missing
            && self.used.len() < MAX_KEYS
            && self.loaded_bytes <= MAX_LOADED_BYTES
            && !self.pages.is_incomplete()
        {
            if let Some(state) = self.discovery.fetch(id) {
                self.store(id.clone(), state);
            } else if self.used.len() < MAX_KEYS / 4 * 3
                && let Some(guess) = self.discovery.guess(id, &self.known, MAX_LOADED_BYTES - self.loaded_bytes)
            {
                self.mark_used(id);
                self.is_provisional = true;
                return Some(guess);
            }
        }
        self.get(id).cloned()
    }

    /// Has those of the keys loaded that are not yet. If there are any, it returns `true`, and the body should end its run.
    #[cfg(feature = "redis")]
    pub(crate) fn prefetch(&mut self, ids: impl Iterator<Item = ObjectId>) -> bool {
        for id in ids.filter(|id| !self.known.contains_key(id)) {
            self.used.insert(id);
            self.is_provisional = true;
        }
        self.is_provisional
    }

    /// Returns whether the next run should get a [`Fetch`].
    pub(crate) const fn wants_fetch(&self) -> bool {
        self.discovery.wants_fetch()
    }

    pub(crate) fn set_fetch(&mut self, fetch: Option<Fetch>) {
        self.discovery.set_fetch(fetch);
    }

    /// Returns the version of the value that [`View::get`] returns.
    pub(crate) fn version(&mut self, id: &ObjectId) -> Version {
        self.mark_used(id);
        if !self.writes.contains_key(id) {
            return self.known_version(id).unwrap_or_default();
        }
        self.lacks_version |= !self.locked.contains_key(id);
        self.locked.get(id).copied().unwrap_or_default()
    }

    /// Stores a value, or deletes the key.
    pub(crate) fn set(&mut self, id: ObjectId, entry: Option<Entry>) {
        self.mark_used(&id);
        self.writes.insert(id, entry);
    }

    /// Stores or deletes a page or a head. Its old value does not make the body run again.
    pub(crate) fn overwrite(&mut self, id: ObjectId, value: Option<Bytes>) {
        if !self.used.contains(&id) {
            self.overwritten.insert(id.clone());
        }
        self.set(id, value.map(|value| Entry { value, written_at: self.now, ..Entry::default() }));
    }

    /// Returns whether this run's writes to the clients' keys are larger than the values that they replace, by `size_of`.
    pub(crate) fn grows_bucket(&self, size_of: impl Fn(&ObjectId, &Entry) -> u64) -> bool {
        let growth = |(id, new): (&ObjectId, &Option<Entry>)| {
            let size = |entry: &Option<Entry>| entry.as_ref().map_or(0, |entry| size_of(id, entry) as i64);
            size(new) - self.known.get(id).map_or(0, |old| size(&old.entry))
        };
        self.writes.iter().filter(|(id, _)| id.bucket.parent().is_none()).map(growth).sum::<i64>() > 0
    }

    /// Returns whether this run gives a client's key a value that expires, although the time is unknown.
    pub(crate) fn sets_unconfirmed_expiry(&self) -> bool {
        let values = self.writes.iter().filter(|(id, _)| id.bucket.parent().is_none());
        !self.is_time_known && values.filter_map(|(_, entry)| entry.as_ref()).any(|entry| entry.expires_at.is_some())
    }

    pub(crate) const fn run_again_at(&mut self, now: Wall) {
        self.now = now;
        self.needs_run = true;
    }

    /// Drops this run's writes. The keys still count as read.
    pub(crate) fn discard_writes(&mut self) {
        self.writes.clear();
    }

    /// Locks a key at once instead of loading it, because the body will probably write it.
    pub(crate) fn expect_write(&mut self, id: &ObjectId) {
        self.mark_used(id);
        self.contended.insert(id.clone());
    }

    /// Has a key loaded, because the body will read it.
    pub(crate) fn mark_used(&mut self, id: &ObjectId) {
        if !self.used.contains(id) {
            self.used.insert(id.clone());
        }
    }

    pub(crate) fn known_version(&self, id: &ObjectId) -> Option<Version> {
        self.known.get(id).map(|state| state.version)
    }

    /// Returns the number of keys that the last run used.
    pub(crate) fn key_count(&self) -> usize {
        self.used.len()
    }

    pub(crate) const fn loaded_bytes(&self) -> usize {
        self.loaded_bytes
    }

    pub(crate) fn begin_run(&mut self) {
        (self.used, self.writes, self.overwritten) = Default::default();
        self.pages.take_missing();
        self.discovery.begin_run(self.known.len());
        self.is_provisional = false;
        self.lacks_version = false;
        self.needs_run = false;
        self.needs_validation = true;
    }

    /// Returns the next step. The caller must report the state of every key in it before it asks again.
    pub(crate) fn next(&mut self) -> Result<Need, TooLarge> {
        if self.needs_run {
            return Ok(Need::Run);
        }
        if self.pages.is_incomplete() || self.is_provisional {
            self.writes.clear();
            self.used.retain(|id| !self.overwritten.contains(id));
        }
        let unknown: Vec<_> = self.used.iter().filter(|id| !self.known.contains_key(id)).collect();
        if self.used.iter().filter(|id| id.bucket.parent().is_none()).count() > MAX_KEYS {
            return Err(TooLarge::Keys);
        }
        self.check_loaded_bytes()?;
        let written = self.writes.iter().map(|(id, entry)| BYTES_PER_WRITE + size_with_key(id, entry.as_ref()));
        if written.sum::<usize>() > MAX_WRITTEN_BYTES {
            return Err(TooLarge::Writes);
        }
        let needs_lock = |id: &ObjectId| {
            self.isolation == Isolation::Lock || self.writes.contains_key(id) || self.contended.contains(id)
        };
        // A run that lacked values may have written the wrong keys, so loads come first. A lock also loads its key.
        if !unknown.iter().all(|id| needs_lock(id)) {
            let is_needed = |id: &&ObjectId| !self.contended.contains(id);
            return Ok(Need::Load(unknown.into_iter().filter(is_needed).cloned().collect()));
        }
        let unlocked = self.used.iter().filter(|id| !self.locked.contains_key(id));
        let (to_lock, only_read): (Vec<_>, Vec<_>) = unlocked.cloned().partition(needs_lock);
        if !to_lock.is_empty() {
            return Ok(Need::Lock(to_lock));
        }
        if self.pages.is_incomplete() {
            return Ok(Need::Pages);
        }
        let needs_validation = std::mem::take(&mut self.needs_validation);
        Ok(if needs_validation && !only_read.is_empty() { Need::Validate(only_read) } else { Need::Commit })
    }

    pub(crate) fn loaded(&mut self, id: ObjectId, state: KeyState) -> Result<(), TooLarge> {
        self.needs_validation = true;
        let known = self.known_version(&id);
        if known == Some(state.version) {
            return Ok(());
        }
        // The body has seen an unknown key as one that was never written.
        self.needs_run |= known.unwrap_or_default() != state.version && !self.overwritten.contains(&id);
        self.needs_run |= self.is_provisional;
        self.store(id, state);
        self.check_loaded_bytes()
    }

    fn store(&mut self, id: ObjectId, state: KeyState) {
        let size = |state: &KeyState| BYTES_PER_LOAD + size_with_key(&id, state.entry.as_ref());
        self.loaded_bytes += size(&state);
        self.loaded_bytes -= self.known.get(&id).map_or(0, size);
        self.known.insert(id, state);
    }

    const fn check_loaded_bytes(&self) -> Result<(), TooLarge> {
        if self.loaded_bytes > MAX_LOADED_BYTES { Err(TooLarge::Loads) } else { Ok(()) }
    }

    pub(crate) const fn loaded_pages(&mut self) {
        self.needs_run = true;
    }

    /// Has the roots of collections locked, so that their pages stop changing. Returns `false` if all are locked already.
    pub(crate) fn lock_roots(&mut self) -> bool {
        let is_root =
            |id: &&ObjectId| self.known.get(id).and_then(|state| paged::tree_of(state.entry.as_ref()?)).is_some();
        let roots: Vec<_> =
            self.used.iter().filter(|id| !self.locked.contains_key(id)).filter(is_root).cloned().collect();
        let has_more = !roots.is_empty();
        self.contended.extend(roots);
        has_more
    }

    /// Records a lock. `next` is the version that a write to the key will have.
    pub(crate) fn locked(&mut self, id: ObjectId, state: KeyState, next: Version) -> Result<(), TooLarge> {
        self.needs_run |= self.lacks_version;
        self.locked.insert(id.clone(), next);
        self.loaded(id, state)
    }

    /// Records the second read of a key, and returns whether it is unchanged and unlocked. Otherwise it gets locked.
    pub(crate) fn validated(&mut self, id: ObjectId, state: &KeyState, is_locked: bool) -> bool {
        let is_same = |known: &KeyState| {
            known.version == state.version && (state.version != Version::default() || known.gc_epoch == state.gc_epoch)
        };
        let is_valid = !is_locked && self.known.get(&id).is_some_and(is_same);
        if !is_valid {
            self.contended.insert(id);
        }
        is_valid
    }

    pub(crate) fn into_writes(self) -> Writes {
        self.writes
    }
}

fn size_with_key(id: &ObjectId, entry: Option<&Entry>) -> usize {
    let attributes = |entry: &Entry| {
        let meta = entry.meta.iter().map(|(name, value)| name.len() + value.len());
        meta.chain(entry.content_type.as_ref().map(String::len)).sum::<usize>()
    };
    id.key.as_bytes().len() + entry.map_or(0, |entry| entry.value.len() + attributes(entry))
}
