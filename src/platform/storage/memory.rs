//! In-memory storage, used by simulations, diskless nodes and builds without RocksDB.
//!
//! A [`MemoryDisk`] outlives the simulated process; a [`MemoryStorage`] is that process's open handle. Commits with
//! [`Durability::Os`] wait in an ordered list until a flush. [`MemoryDisk::crash`] (power loss) keeps a random prefix
//! of that list, and [`MemoryDisk::kill`] (process crash) keeps all of it. Both invalidate open handles. [`Faults`]
//! inject I/O errors, a full disk, slow flushes and corruption. All randomness comes from the supplied [`Entropy`], and
//! a disabled fault consumes none, so a seed determines a run.
//!
//! A commit whose *write* fails has no effect. One whose *flush* fails is not readable but may have reached the disk;
//! the next [`MemoryDisk::open`] decides at random.

mod copies;
mod faults;
mod image;
mod scan;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use bytes::Bytes;

use crate::protocol::types::sync::RwLock;

pub use faults::Faults;
pub use image::DiskImage;

use super::{Batch, Committed, Copies, Durability, Entry, Keyspace, ScanEntries, Space, Storage, StorageError};
use crate::platform::env::Entropy;
use image::{Event, Image};
use scan::{MemoryScan, Snapshots};

/// Number of unsynced batches the simulated OS buffers before it writes back the oldest.
const WRITE_BACK: usize = 4096;

/// One keyspace, ordered.
type Entries = BTreeMap<Bytes, Bytes>;

/// A simulated disk. Clones are the same disk.
#[derive(Clone, Debug)]
pub struct MemoryDisk {
    drive: Arc<Drive>,
}

#[derive(Debug)]
struct Drive {
    entropy: Arc<Entropy>,
    state: RwLock<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Contents guaranteed to survive a power loss.
    durable: Image,
    /// Changes since `durable`, in order.
    unsynced: VecDeque<Event>,
    /// `durable` with `unsynced` applied: what reads see.
    live: Image,
    /// The batch whose flush failed. The next open decides whether it survived.
    in_doubt: Option<Batch>,
    /// The handle that has the lock; others are stale.
    opener: Option<u64>,
    /// Number of handles opened so far.
    openings: u64,
    /// The error that made the open handle read-only.
    read_only: Option<String>,
    faults: Faults,
    snapshots: Snapshots,
    flushes: u64,
    flush_time: Duration,
    read_time: Duration,
    /// Point-in-time copies of the store, by name.
    copies: BTreeMap<String, copies::StoredCopy>,
    /// If set, only `live` is maintained and nothing survives a crash.
    ephemeral: bool,
    /// The memory that the contents and their copies should stay within.
    memory_limit: Option<u64>,
}

impl Drive {
    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }

    fn chance(&self, p: f64) -> bool {
        p > 0.0 && self.entropy.chance(p)
    }

    fn stall(&self, range: Option<(Duration, Duration)>) -> Duration {
        let Some((min, max)) = range else { return Duration::ZERO };
        let width = u64::try_from(max.saturating_sub(min).as_micros()).unwrap_or(u64::MAX - 1);
        min + Duration::from_micros(self.entropy.below(width + 1))
    }
}

impl State {
    /// Returns the space under the memory limit, if there is one. A copy counts in full, because it keeps replaced
    /// values allocated.
    fn memory_space(&self) -> Option<Space> {
        let total = self.memory_limit?;
        let used = self.live.memory() + self.copies.values().map(copies::StoredCopy::memory).sum::<u64>();
        Some(Space { free: total.saturating_sub(used), total })
    }

    fn apply_event(&mut self, event: Event) {
        if let Event::Batch(batch) = &event {
            self.snapshots.save_old_values(batch, &self.live);
        }
        self.live.apply(&event);
        if self.ephemeral {
            return;
        }
        self.unsynced.push_back(event);
        if self.unsynced.len() > WRITE_BACK
            && let Some(oldest) = self.unsynced.pop_front()
        {
            self.durable.apply(&oldest);
        }
    }

    fn sync(&mut self) {
        for event in self.unsynced.drain(..) {
            self.durable.apply(&event);
        }
    }

    fn close(&mut self) {
        self.opener = None;
        self.read_only = None;
        self.snapshots.end();
    }

    fn reset_to(&mut self, image: Image) {
        self.close();
        self.unsynced.clear();
        self.in_doubt = None;
        self.durable = image.clone();
        self.live = image;
    }
}

impl MemoryDisk {
    /// Creates an empty, healthy disk. Injected faults use `entropy`.
    #[must_use]
    pub fn new(entropy: Arc<Entropy>) -> Self {
        Self { drive: Arc::new(Drive { entropy, state: RwLock::default() }) }
    }

    /// Creates a disk from an image, simulating a copied data directory.
    #[must_use]
    pub fn cloned_from(image: &DiskImage, entropy: Arc<Entropy>) -> Self {
        let disk = Self::new(entropy);
        disk.restore_image(image);
        disk
    }

    /// Opens the store.
    ///
    /// # Errors
    /// [`StorageError::Locked`] while another handle is open.
    pub fn open(&self) -> Result<MemoryStorage, StorageError> {
        let mut state = self.drive.write();
        if state.opener.is_some() {
            return Err(StorageError::Locked("the simulated disk is already open".to_owned()));
        }
        if let Some(batch) = state.in_doubt.take()
            && self.drive.entropy.chance(0.5)
        {
            state.apply_event(Event::Batch(batch));
        }
        state.openings += 1;
        state.opener = Some(state.openings);
        state.read_only = None;
        Ok(MemoryStorage { drive: Arc::clone(&self.drive), opening: state.openings })
    }

    /// Simulates a power loss: keeps a random prefix of the unsynced batches and invalidates open handles.
    pub fn crash(&self, entropy: &Entropy) {
        let mut state = self.drive.write();
        // The batch whose flush failed was written last, so it survives only if all earlier ones do.
        if let Some(batch) = state.in_doubt.take() {
            state.unsynced.push_back(Event::Batch(batch));
        }
        let written = u64::try_from(state.unsynced.len()).unwrap_or(u64::MAX - 1);
        let kept = if written == 0 { 0 } else { usize::try_from(entropy.below(written + 1)).unwrap_or(usize::MAX) };
        state.unsynced.truncate(kept);
        state.sync();
        let image = state.durable.clone();
        state.reset_to(image);
    }

    /// Simulates a process crash: keeps all commits, still unsynced, and invalidates open handles.
    pub fn kill(&self) {
        self.drive.write().close();
    }

    /// Returns the contents and manifest of the named store copy.
    #[must_use]
    pub fn copy_made(&self, name: &str) -> Option<(DiskImage, Option<Bytes>)> {
        self.drive.read().copies.get(name).map(copies::StoredCopy::take)
    }

    /// Erases the disk and invalidates open handles. Keeps the fault settings and store copies.
    pub fn wipe(&self) {
        self.drive.write().reset_to(Image::default());
    }

    /// Returns an image of the current contents, including unsynced writes.
    #[must_use]
    pub fn save_image(&self) -> DiskImage {
        DiskImage::new(self.drive.read().live.clone())
    }

    /// Durably replaces the contents with an image and invalidates open handles. Keeps the fault settings.
    pub fn restore_image(&self, image: &DiskImage) {
        self.drive.write().reset_to(image.image().clone());
    }

    /// Replaces the fault injection settings.
    pub fn set_faults(&self, faults: Faults) {
        self.drive.write().faults = faults;
    }

    /// Returns the fault injection settings.
    #[must_use]
    pub fn faults(&self) -> Faults {
        self.drive.read().faults.clone()
    }

    /// Corrupts `key`, so that reads return [`StorageError::Corrupt`] until it is put or deleted. Returns whether the
    /// key exists.
    #[must_use = "nothing is corrupted if the key does not exist"]
    pub fn damage(&self, keyspace: Keyspace, key: &[u8]) -> bool {
        let mut state = self.drive.write();
        let found = state.live.get(keyspace, key).is_some();
        if found {
            damage(&mut state, keyspace, Bytes::copy_from_slice(key));
        }
        found
    }

    /// Sets the virtual time that each flush takes.
    #[cfg(feature = "cli")]
    pub(crate) fn set_flush_time(&self, time: Duration) {
        self.drive.write().flush_time = time;
    }

    /// Sets the virtual time that the reads of one batch take.
    #[cfg(all(feature = "sim", feature = "unstable"))]
    pub(crate) fn set_read_time(&self, time: Duration) {
        self.drive.write().read_time = time;
    }

    /// Returns the number of flushes so far.
    #[must_use]
    pub fn flushes(&self) -> u64 {
        self.drive.read().flushes
    }

    /// Returns the number of batches that a power loss may discard.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        let state = self.drive.read();
        state.unsynced.iter().filter(|event| matches!(event, Event::Batch(_))).count()
    }
}

/// Corrupts a key durably. Only a later put or delete that reaches the disk clears the corruption.
fn damage(state: &mut State, keyspace: Keyspace, key: Bytes) {
    let event = Event::Damage(keyspace, key);
    state.durable.apply(&event);
    state.live.apply(&event);
    if !state.unsynced.is_empty() {
        state.unsynced.push_back(event);
    }
}

/// An open store on a [`MemoryDisk`]. Dropping it closes the store without flushing.
#[derive(Debug)]
pub struct MemoryStorage {
    drive: Arc<Drive>,
    opening: u64,
}

impl Drop for MemoryStorage {
    fn drop(&mut self) {
        let mut state = self.drive.write();
        if state.opener == Some(self.opening) {
            state.close();
        }
    }
}

impl MemoryStorage {
    /// Creates a store for a diskless node. Its contents are lost when it is dropped.
    #[must_use]
    pub fn ephemeral(entropy: Arc<Entropy>) -> Self {
        let drive = Arc::new(Drive { entropy, state: RwLock::default() });
        {
            let mut state = drive.write();
            state.openings = 1;
            state.opener = Some(1);
            state.ephemeral = true;
        }
        Self { drive, opening: 1 }
    }

    /// Sets the memory limit of a new ephemeral store. Commits never fail for it: the replica reads [`Storage::space`]
    /// and rejects new values, so that deletes and node state are always stored.
    #[must_use]
    pub(crate) fn with_limit(self, bytes: Option<usize>) -> Self {
        if let Some(bytes) = bytes {
            let mut state = self.drive.write();
            state.memory_limit = Some(bytes as u64);
            state.live = Image::compact();
        }
        self
    }

    /// Frees the contents and their copies, and invalidates this handle.
    pub(crate) fn erase(&self) {
        let mut state = self.drive.write();
        state.reset_to(Image::default());
        state.copies.clear();
    }

    fn is_open(&self, state: &State) -> Result<(), StorageError> {
        if state.opener == Some(self.opening) {
            Ok(())
        } else {
            Err(StorageError::Io("this handle was closed when its process died".to_owned()))
        }
    }

    /// Reads a key, injecting read errors and corruption.
    fn faulty_get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let mut state = self.drive.write();
        self.is_open(&state)?;
        if self.drive.chance(state.faults.read_error) {
            return Err(StorageError::Io("simulated read error".to_owned()));
        }
        if self.drive.chance(state.faults.damage) && state.live.get(keyspace, key).is_some() {
            damage(&mut state, keyspace, Bytes::copy_from_slice(key));
        }
        state.live.read(keyspace, key)
    }

    fn writable(&self) -> Result<RwLockWriteGuard<'_, State>, StorageError> {
        let state = self.drive.write();
        self.is_open(&state)?;
        match &state.read_only {
            Some(reason) => Err(StorageError::ReadOnly(reason.clone())),
            None => Ok(state),
        }
    }
}

fn fail<T>(state: &mut State, error: StorageError) -> Result<T, StorageError> {
    state.read_only = Some(error.to_string());
    Err(error)
}

impl Storage for MemoryStorage {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let state = self.drive.read();
        if state.faults.affects_reads() {
            drop(state);
            return self.faulty_get(keyspace, key);
        }
        self.is_open(&state)?;
        state.live.read(keyspace, key)
    }

    fn get_cached(&self, keyspace: Keyspace, key: &[u8]) -> Option<Result<Option<Bytes>, StorageError>> {
        let state = self.drive.read();
        if self.drive.chance(state.faults.uncached) {
            return None;
        }
        if let Err(closed) = self.is_open(&state) {
            return Some(Err(closed));
        }
        // Corruption affects the disk, not the cache, so only an uncached read reports it.
        state.live.read(keyspace, key).ok().map(Ok)
    }

    fn scan(&self, keyspace: Keyspace, from: Bound<&[u8]>, to: Bound<&[u8]>) -> ScanEntries<'_> {
        Box::new(MemoryScan::new(self, keyspace, from, to))
    }

    fn scan_reverse(&self, keyspace: Keyspace, from: Bound<&[u8]>, to: Bound<&[u8]>) -> ScanEntries<'_> {
        Box::new(MemoryScan::new(self, keyspace, from, to).reversed())
    }

    fn commit(&self, batch: Batch, durability: Durability) -> Result<Committed, StorageError> {
        let mut state = self.writable()?;
        let faults = state.faults.clone();
        if self.drive.chance(faults.commit_error) {
            return fail(&mut state, StorageError::Io("simulated write error".to_owned()));
        }
        if let Some(capacity) = faults.capacity {
            let wanted = state.live.bytes().saturating_add(image::growth(&batch));
            if wanted > capacity {
                let error = StorageError::Full(format!("{wanted} bytes needed, capacity is {capacity}"));
                return fail(&mut state, error);
            }
        }
        if durability == Durability::Os {
            state.apply_event(Event::Batch(batch));
            return Ok(Committed::default());
        }
        if self.drive.chance(faults.flush_error) {
            state.in_doubt = Some(batch);
            return fail(&mut state, StorageError::Io("simulated flush error".to_owned()));
        }
        state.apply_event(Event::Batch(batch));
        state.sync();
        state.flushes += 1;
        Ok(Committed { stall: self.drive.stall(faults.flush_stall) })
    }

    fn commit_with_range_deletes(
        &self,
        ranges: &[(Keyspace, Bytes, Bytes)],
        batch: Batch,
        durability: Durability,
    ) -> Result<Committed, StorageError> {
        let mut combined = self.drive.read().live.deletions(ranges);
        combined.append(batch);
        self.commit(combined, durability)
    }

    fn flush(&self) -> Result<Committed, StorageError> {
        let mut state = self.writable()?;
        let faults = state.faults.clone();
        if self.drive.chance(faults.flush_error) {
            return fail(&mut state, StorageError::Io("simulated flush error".to_owned()));
        }
        state.sync();
        state.flushes += 1;
        Ok(Committed { stall: self.drive.stall(faults.flush_stall) })
    }

    fn space(&self) -> Option<Space> {
        let state = self.drive.read();
        let Some(total) = state.faults.capacity else { return state.memory_space() };
        Some(Space { free: total.saturating_sub(state.live.bytes()), total })
    }

    fn has_memory_limit(&self) -> bool {
        self.drive.read().memory_limit.is_some()
    }

    fn sizes(&self, keyspace: Keyspace, ranges: &[(Bytes, Bytes)]) -> Option<Vec<u64>> {
        let weight = |entry: Entry| entry.map_or(0, |(key, value)| (key.len() + value.len()) as u64);
        let size = |(from, to): &(Bytes, Bytes)| {
            self.scan(keyspace, Bound::Included(&from[..]), Bound::Excluded(&to[..])).map(weight).sum::<u64>()
        };
        Some(ranges.iter().map(size).collect())
    }

    fn copies(&self) -> Option<&dyn Copies> {
        Some(self)
    }

    fn simulated_read_time(&self) -> Duration {
        self.drive.read().read_time
    }

    fn simulated_flush_time(&self) -> Duration {
        self.drive.read().flush_time
    }
}
