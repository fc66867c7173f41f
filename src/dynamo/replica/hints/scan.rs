//! A hint scan that skips unreadable ranges.
//!
//! An error ends a storage scan, so one corrupt block would prevent delivery of all later hints. This scan first
//! retries, in case the error is transient. It then uses binary search to find the next readable target and partition.
//! Skipped hints stay on disk.
//!
//! Skipping a range costs about 128 + log2(partitions) seeks.

use std::ops::Bound::{self, Excluded, Included, Unbounded};

use bytes::Bytes;

use super::record::hint_key;
use crate::platform::storage::{Entry, Keyspace, Storage};
use crate::protocol::types::StoreId;

/// Number of retries before an unreadable range is skipped.
const TRIES: u32 = 3;

/// An iterator over hints in key order. It yields one error per unreadable range and then continues.
pub(super) struct HintScan<'a> {
    storage: &'a dyn Storage,
    partitions: u32,
    /// Exclusive upper bound on the target store ID, if any.
    to: Option<u128>,
    scan: Box<dyn Iterator<Item = Entry> + 'a>,
    /// The last key read, or the start position.
    last: Bytes,
    /// Retries since the last successful read.
    tries: u32,
}

impl<'a> HintScan<'a> {
    /// Scans all hints.
    pub(super) fn all_hints(storage: &'a dyn Storage, partitions: u32) -> Self {
        let scan = storage.scan(Keyspace::Hints, Unbounded, Unbounded);
        Self { storage, partitions, to: None, scan, last: Bytes::new(), tries: 0 }
    }

    /// Scans the hints for `target`, starting after storage key `after`.
    pub(super) fn for_target(storage: &'a dyn Storage, partitions: u32, target: StoreId, after: &[u8]) -> Self {
        let scan = Box::new(std::iter::empty());
        let to = target.bits().checked_add(1);
        let last = hint_key(target, after);
        let mut walk = Self { storage, partitions, to, scan, last, tries: 0 };
        // Excluding the start is safe even if `after` is empty: a bare store ID is not a hint key.
        walk.scan = walk.scan_from(Excluded(&walk.last));
        walk
    }

    fn scan_from(&self, from: Bound<&[u8]>) -> Box<dyn Iterator<Item = Entry> + 'a> {
        let to = self.to.map(u128::to_be_bytes);
        self.storage.scan(Keyspace::Hints, from, to.as_ref().map_or(Unbounded, |to| Excluded(&to[..])))
    }

    /// Returns whether a scan from this position fails on its first entry.
    fn is_unreadable_at(&self, target: u128, partition: u32) -> bool {
        matches!(self.scan_from(Included(&hint_prefix(target, partition))).next(), Some(Err(_)))
    }

    /// Finds the first readable target and partition after the last key read.
    fn next_readable(&self) -> Option<(u128, u32)> {
        let (last, within) = parse_hint_prefix(&self.last);
        let end = self.to.unwrap_or(u128::MAX);
        // Invariant: a scan from `fails` fails, and one from `reads` succeeds.
        let mut fails = last;
        let mut reads = end;
        if self.is_unreadable_at(end, 0) {
            fails = end;
        }
        while reads.saturating_sub(fails) > 1 {
            let middle = fails + (reads - fails) / 2;
            if self.is_unreadable_at(middle, 0) { fails = middle } else { reads = middle }
        }

        let mut low = if fails == last { within } else { 0 };
        let mut high = self.partitions;
        while high.saturating_sub(low) > 1 {
            let middle = low + (high - low) / 2;
            if self.is_unreadable_at(fails, middle) { low = middle } else { high = middle }
        }
        if high < self.partitions { Some((fails, high)) } else { fails.checked_add(1).map(|next| (next, 0)) }
    }
}

impl Iterator for HintScan<'_> {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        loop {
            match self.scan.next()? {
                Ok((key, value)) => {
                    self.last = key.clone();
                    self.tries = 0;
                    return Some(Ok((key, value)));
                }
                Err(_) if self.tries < TRIES => {
                    self.tries += 1;
                    self.scan = self.scan_from(Excluded(&self.last));
                }
                Err(error) => {
                    self.tries = 0;
                    self.scan = Box::new(std::iter::empty());
                    if let Some((target, partition)) = self.next_readable() {
                        self.last = Bytes::copy_from_slice(&hint_prefix(target, partition));
                        self.scan = self.scan_from(Included(&self.last));
                    }
                    return Some(Err(error));
                }
            }
        }
    }
}

/// Returns the key prefix of a target's hints in a partition.
fn hint_prefix(target: u128, partition: u32) -> [u8; 20] {
    let mut key = [0; 20];
    key[..16].copy_from_slice(&target.to_be_bytes());
    key[16..].copy_from_slice(&partition.to_be_bytes());
    key
}

/// Parses the target and partition of a hint key. Missing parts are zero.
fn parse_hint_prefix(key: &[u8]) -> (u128, u32) {
    let Some((target, rest)) = key.split_first_chunk() else { return (0, 0) };
    (u128::from_be_bytes(*target), rest.first_chunk().map_or(0, |partition| u32::from_be_bytes(*partition)))
}
