//! Point-in-time copies on a simulated disk. They survive process crashes and power loss.

use bytes::Bytes;

use super::MemoryStorage;
use super::image::{DiskImage, Image};
use crate::platform::storage::{Copies, CopySize, StorageError};

#[derive(Clone, Debug)]
pub(super) struct StoredCopy {
    image: Image,
    note: Option<Bytes>,
}

impl StoredCopy {
    pub(super) fn take(&self) -> (DiskImage, Option<Bytes>) {
        (DiskImage::new(self.image.clone()), self.note.clone())
    }

    pub(super) fn memory(&self) -> u64 {
        self.image.memory()
    }
}

fn copy_not_found(name: &str) -> StorageError {
    StorageError::Io(format!("store copy {name} does not exist"))
}

impl Copies for MemoryStorage {
    fn make(&self, name: &str) -> Result<(), StorageError> {
        let mut state = self.writable()?;
        if state.copies.contains_key(name) {
            return Err(StorageError::Io(format!("store copy {name} already exists")));
        }
        if self.drive.chance(state.faults.commit_error) {
            return Err(StorageError::Io("simulated write error".to_owned()));
        }
        if state.faults.capacity.is_some_and(|capacity| state.live.bytes() >= capacity) {
            return Err(StorageError::Full("no space for a store copy on the simulated disk".to_owned()));
        }
        if state.memory_space().is_some_and(|space| space.free < state.live.memory()) {
            return Err(StorageError::Io("the in-memory store has no space for a copy; raise node.memory".to_owned()));
        }
        let image = state.live.clone();
        state.copies.insert(name.to_owned(), StoredCopy { image, note: None });
        Ok(())
    }

    fn weigh(&self, name: &str) -> Result<CopySize, StorageError> {
        let state = self.drive.read();
        self.is_open(&state)?;
        let bytes = state.copies.get(name).ok_or_else(|| copy_not_found(name))?.image.bytes();
        Ok(CopySize { bytes, new_bytes: bytes })
    }

    fn note(&self, name: &str, note: &[u8]) -> Result<(), StorageError> {
        let mut state = self.writable()?;
        state.copies.get_mut(name).ok_or_else(|| copy_not_found(name))?.note = Some(Bytes::copy_from_slice(note));
        Ok(())
    }

    fn list(&self) -> Result<Vec<(String, Option<Bytes>)>, StorageError> {
        let state = self.drive.read();
        self.is_open(&state)?;
        Ok(state.copies.iter().map(|(name, kept)| (name.clone(), kept.note.clone())).collect())
    }

    fn remove(&self, name: &str) -> Result<(), StorageError> {
        let mut state = self.drive.write();
        self.is_open(&state)?;
        state.copies.remove(name);
        Ok(())
    }
}
