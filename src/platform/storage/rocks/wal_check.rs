//! Verifies the write-ahead log (WAL) without RocksDB, which ignores corrupt records unless it can open every table file.
//!
//! A log is a sequence of blocks. A record never crosses one, and has a header: masked CRC-32C of its type and contents
//! (u32) | length (u16) | type (u8), little endian. The end of a block is padding if no header fits there.

use std::fs;
use std::path::Path;

use super::DIRECTORY;
use crate::platform::storage::StorageError;
use crate::platform::storage::directories::with_path;

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;

/// Returns whether every record in the logs of a closed store is whole and has the right checksum.
pub(crate) fn is_log_intact(data_dir: &Path) -> Result<bool, StorageError> {
    let store = data_dir.join(DIRECTORY);
    for file in with_path(&store, fs::read_dir(&store))? {
        let path = with_path(&store, file)?.path();
        let is_log = path.extension().is_some_and(|extension| extension == "log");
        if is_log && !with_path(&path, fs::read(&path))?.chunks(BLOCK_BYTES).all(is_block_intact) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_block_intact(mut block: &[u8]) -> bool {
    while let Some(&[a, b, c, d, low, high, _]) = block.first_chunk::<HEADER_BYTES>() {
        let end = HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
        if block.get(HEADER_BYTES - 1..end).map(masked_crc) != Some(u32::from_le_bytes([a, b, c, d])) {
            return false;
        }
        block = &block[end..];
    }
    true
}

fn masked_crc(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes).rotate_right(15).wrapping_add(0xa282_ead8)
}
