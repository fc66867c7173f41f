//! The keys of a connection's `WATCH`, and their versions at that time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::database::Snapshot;
use crate::datatypes::atomic::Version;

pub(super) struct WatchedKeys {
    pub(super) database: usize,
    /// The bucket's generation at the first `WATCH`. A purge erases the versions that would show a change before it.
    pub(super) generation: Option<u64>,
    keys: BTreeMap<Bytes, WatchedKey>,
    has_read_other_version: AtomicBool,
}

#[derive(Clone, Copy)]
pub(super) struct WatchedKey {
    pub(super) version: Version,
    existed: bool,
}

impl WatchedKeys {
    /// Creates the set that has the `earlier` keys and the new ones.
    pub(super) fn new(
        database: usize,
        generation: Option<u64>,
        earlier: Option<&Self>,
        new: Vec<(Bytes, WatchedKey)>,
    ) -> Self {
        let kept = earlier.into_iter().flat_map(Self::iter).map(|(key, watched)| (key.clone(), *watched));
        let has_read_other_version = earlier.is_some_and(Self::has_read_other_version).into();
        let generation = earlier.map_or(generation, |earlier| earlier.generation);
        Self { database, generation, keys: new.into_iter().chain(kept).collect(), has_read_other_version }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&WatchedKey> {
        self.keys.get(key)
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&Bytes, &WatchedKey)> {
        self.keys.iter()
    }

    /// Makes `EXEC` fail if the client has read another version. In a cache, the watched version can be current again
    /// by then: the change may have been undone, or a lagging owner may have answered the read.
    pub(super) fn record_read(&self, key: &[u8], version: Version) {
        let has_changed = self.get(key).is_some_and(|watched| watched.has_changed_to(version));
        self.has_read_other_version.fetch_or(has_changed, Ordering::Relaxed);
    }

    pub(super) fn has_read_other_version(&self) -> bool {
        self.has_read_other_version.load(Ordering::Relaxed)
    }
}

impl WatchedKey {
    pub(super) const fn of(snapshot: &Snapshot) -> Self {
        Self { version: snapshot.version, existed: snapshot.entry.is_some() }
    }

    /// Returns whether the key had only a tombstone. GC can remove that, which resets the version but is no change.
    pub(super) fn was_deleted(&self) -> bool {
        !self.existed && self.version != Version::default()
    }

    pub(super) fn has_changed_to(&self, version: Version) -> bool {
        version != self.version && !(self.was_deleted() && version == Version::default())
    }
}
