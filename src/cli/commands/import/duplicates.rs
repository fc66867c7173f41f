//! Detects duplicate keys in constant memory. Hashes of the first keys stay in memory, and the rest go to hash tables
//! in temporary files, each four times the size of the last.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use crate::platform::env::Env;

/// Number of keys kept in memory, at about 40 bytes each.
const MEMORY_KEYS: usize = if cfg!(test) { 16 } else { 400_000 };
/// Size of a slot on disk: a fingerprint and a line number, which is 0 in a free slot.
const SLOT_BYTES: u64 = 24;

/// 128 bits of a key's BLAKE3 hash.
type Fingerprint = [[u8; 8]; 2];

#[derive(Default)]
pub(super) struct SeenKeys {
    memory: BTreeMap<Fingerprint, u64>,
    tables: Vec<DiskTable>,
}

impl SeenKeys {
    /// Records that `key` is on `line` (from 1). If it was seen before, returns the first line instead.
    pub(super) fn insert(&mut self, key: &[u8], line: u64) -> io::Result<Option<u64>> {
        let mut fingerprint = Fingerprint::default();
        fingerprint.as_flattened_mut().copy_from_slice(&blake3::hash(key).as_bytes()[..16]);
        if let Some(first) = self.memory.get(&fingerprint) {
            return Ok(Some(*first));
        }
        if self.memory.len() < MEMORY_KEYS {
            return Ok(self.memory.insert(fingerprint, line));
        }
        if self.tables.last().is_none_or(DiskTable::is_full) {
            let previous = self.tables.last().map_or(MEMORY_KEYS as u64, |table| table.slots);
            self.tables.push(DiskTable::create(4 * previous)?);
        }
        self.tables.iter_mut().find_map(|table| table.insert(fingerprint, line).transpose()).transpose()
    }
}

/// A hash table with linear probing, in a file that has no name and so disappears with the process.
struct DiskTable {
    file: File,
    slots: u64,
    used: u64,
}

impl DiskTable {
    fn create(slots: u64) -> io::Result<Self> {
        let path = std::env::temp_dir().join(format!("quorate-import-{:032x}", Env::real().entropy.u128()));
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        fs::remove_file(path)?;
        file.set_len(slots * SLOT_BYTES)?;
        Ok(Self { file, slots, used: 0 })
    }

    fn is_full(&self) -> bool {
        self.used >= self.slots / 2
    }

    /// Returns the line recorded for `fingerprint`. Otherwise records `line`, unless the table is full.
    fn insert(&mut self, fingerprint: Fingerprint, line: u64) -> io::Result<Option<u64>> {
        let mut at = u64::from_le_bytes(fingerprint[0]) % self.slots;
        loop {
            let mut slot = [[0; 8]; 3];
            self.file.read_exact_at(slot.as_flattened_mut(), at * SLOT_BYTES)?;
            match u64::from_le_bytes(slot[2]) {
                0 => break,
                first if slot[..2] == fingerprint => return Ok(Some(first)),
                _ => at = (at + 1) % self.slots,
            }
        }
        if !self.is_full() {
            let slot = [fingerprint[0], fingerprint[1], line.to_le_bytes()];
            self.file.write_all_at(slot.as_flattened(), at * SLOT_BYTES)?;
            self.used += 1;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicates_are_found_in_memory_and_on_disk() {
        let mut seen = SeenKeys::default();
        for line in 1..=1000_u64 {
            assert_eq!(seen.insert(&line.to_be_bytes(), line).unwrap(), None);
        }
        for line in 1..=1000_u64 {
            assert_eq!(seen.insert(&line.to_be_bytes(), 5000).unwrap(), Some(line));
        }
        assert_eq!((seen.memory.len(), seen.tables.len()), (MEMORY_KEYS, 4));
    }
}
