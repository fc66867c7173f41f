//! The keys of a connection's `WATCH`, and their versions at that time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use futures_util::future::try_join_all;

use super::database::{Database, Snapshot};
use super::failure::Failure;
use super::pipeline::MAX_IN_FLIGHT;
use crate::datatypes::atomic::{Applied, Operation, Version};
use crate::kv::atomic::AtomicKv;
use crate::kv::keyspace::KeyspaceKind;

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
    /// For a linearizable key without a value, its partition's GC epoch. That rises before GC can erase a later change.
    gc_epoch: Option<u64>,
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
    const fn of(snapshot: &Snapshot) -> Self {
        Self { version: snapshot.version, existed: snapshot.entry.is_some(), gc_epoch: None }
    }

    /// Returns whether the key had only a tombstone. GC can remove that, which resets the version but is no change.
    pub(super) fn was_deleted(&self) -> bool {
        !self.existed && self.version != Version::default()
    }

    pub(super) fn has_changed_to(&self, version: Version) -> bool {
        version != self.version && !(self.was_deleted() && version == Version::default())
    }
}

impl Database<'_> {
    /// Reads a key for `WATCH`.
    pub(super) async fn watch(&self, key: &Bytes) -> Result<WatchedKey, Failure> {
        let mut watched = WatchedKey::of(&self.read(key, true).await?);
        if !watched.existed && self.kind == KeyspaceKind::Linearizable {
            watched.gc_epoch = Some(self.peek(key).await?.gc_epoch);
        }
        Ok(watched)
    }

    /// Returns whether a missing key may have been created and deleted, although GC has left no version that shows it.
    pub(super) async fn may_have_erased_change(&self, watched: &WatchedKeys) -> Result<bool, Failure> {
        let missing: Vec<_> =
            watched.iter().filter(|(_, key)| key.gc_epoch.is_some()).map(|(name, key)| (name.clone(), *key)).collect();
        let may_have_changed = |(name, key): (Bytes, WatchedKey)| async move {
            let Applied { version, gc_epoch, .. } = self.peek(&name).await?;
            let is_erased = version == Version::default() && Some(gc_epoch) != key.gc_epoch;
            // A delete that still shows could be erased before the transaction runs.
            Ok::<_, Failure>(is_erased || key.has_changed_to(version))
        };

        for keys in missing.chunks(MAX_IN_FLIGHT) {
            let checks: Vec<_> = keys.iter().cloned().map(may_have_changed).collect();
            if try_join_all(checks).await?.contains(&true) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn peek(&self, key: &Bytes) -> Result<Applied, Failure> {
        let id = &self.id(key)?;
        self.retry(|timeout| self.server.node.apply(id.clone(), Operation::peek(), timeout).map_err(Failure::of_read))
            .await
    }
}
