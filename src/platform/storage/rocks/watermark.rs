//! The `SYNCED` file, which distinguishes a torn log tail from lost writes. See *Recovery* in the parent module.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::platform::storage::StorageError;
use crate::platform::storage::directories::with_path;
use crate::protocol::types::sync::Mutex;

/// The file that records the highest synced WAL sequence number.
pub(super) struct SyncWatermark {
    file: File,
    noted: Mutex<u64>,
}

impl SyncWatermark {
    pub(super) const FILE: &'static str = "SYNCED";
    /// File size: the sequence number followed by its CRC-32.
    const LEN: usize = 12;

    /// Returns a store's watermark, or 0 if the file is missing or torn.
    pub(super) fn read(store: &Path) -> Result<u64, StorageError> {
        let path = store.join(Self::FILE);
        match fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(0),
            bytes => Ok(Self::decode(&with_path(&path, bytes)?).unwrap_or(0)),
        }
    }

    /// Sets a store's watermark to `number`.
    pub(super) fn create(store: &Path, number: u64) -> Result<Self, StorageError> {
        let path = store.join(Self::FILE);
        let file = with_path(&path, OpenOptions::new().write(true).create(true).truncate(false).open(&path))?;
        // After an accepted loss the number falls, and a power cut must not bring the higher one back.
        with_path(&path, file.write_all_at(&Self::encode(number), 0).and_then(|()| file.sync_data()))?;
        Ok(Self { file, noted: Mutex::new(number) })
    }

    /// Advances the watermark. A write error only weakens loss detection, because the sync itself has succeeded.
    pub(super) fn advance(&self, number: u64) {
        let mut noted = self.noted.lock();
        if number > *noted {
            *noted = number;
            if let Err(error) = self.file.write_all_at(&Self::encode(number), 0) {
                tracing::warn!(%error, "cannot update the SYNCED file; loss of recent write-ahead log records may go undetected");
            }
        }
    }

    fn encode(number: u64) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..8].copy_from_slice(&number.to_le_bytes());
        bytes[8..].copy_from_slice(&crc32fast::hash(&number.to_le_bytes()).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<u64> {
        let number = u64::from_le_bytes(bytes.get(..8)?.try_into().ok()?);
        (bytes == Self::encode(number)).then_some(number)
    }
}
