//! The stored form of a change log, in [`Keyspace::Meta`]. Integers are big endian.
//!
//! - Key: [`meta_keys::CHANGE_LOGS`] | bucket ID (u64) | generation (u64) | offset of the record's end (u64).
//! - Record: time (u64) | layout version (u64) | for each changed key, its length (u16) and bytes.
//! - Under offset 0, the end of the newest deleted record: offset (u64) | time (u64).
//!
//! An offset counts the keys and values of all earlier records. A crash can leave a range of offsets unused.

use std::ops::Bound::{Excluded, Included};

use bytes::{Buf, BufMut, Bytes};

use crate::dynamo::replica::upkeep::scan::end_of;
use crate::platform::storage::{Keyspace, Storage, StorageError, meta_keys};
use crate::platform::transport::messages::changes::{LogEntry, LogPosition};
use crate::protocol::ring::FeedId;

const KEY_LEN: usize = meta_keys::CHANGE_LOGS.len() + 24;
const HEADER_LEN: usize = 16;

pub(super) fn key_of(feed: FeedId, offset: u64) -> Vec<u8> {
    [meta_keys::CHANGE_LOGS, &feed.bucket_id.to_be_bytes(), &feed.generation.to_be_bytes(), &offset.to_be_bytes()]
        .concat()
}

fn parse_key(key: &[u8]) -> Result<(FeedId, u64), StorageError> {
    let mut rest = key.strip_prefix(meta_keys::CHANGE_LOGS).ok_or_else(malformed)?;
    if key.len() != KEY_LEN {
        return Err(malformed());
    }
    Ok((FeedId { bucket_id: rest.get_u64(), generation: rest.get_u64() }, rest.get_u64()))
}

pub(super) fn encode_trimmed(position: LogPosition) -> Vec<u8> {
    [position.offset.to_be_bytes(), position.time.to_be_bytes()].concat()
}

fn malformed() -> StorageError {
    StorageError::Corrupt { keyspace: Keyspace::Meta, detail: "a change log record is malformed".into() }
}

/// Returns the feeds that have a stored log.
pub(super) fn stored_feeds(storage: &dyn Storage) -> Result<Vec<FeedId>, StorageError> {
    let mut feeds = Vec::new();
    let mut from = meta_keys::CHANGE_LOGS.to_vec();
    while let Some(entry) =
        storage.scan(Keyspace::Meta, Included(&from), Excluded(&end_of(meta_keys::CHANGE_LOGS))).next()
    {
        let (feed, _) = parse_key(&entry?.0)?;
        feeds.push(feed);
        from = key_of(feed, u64::MAX);
    }
    Ok(feeds)
}

/// The keys that one batch changed in a bucket.
pub(super) struct Record {
    pub(super) start: u64,
    pub(super) end: LogPosition,
    pub(super) layout: u64,
    keys: Bytes,
}

impl Record {
    pub(super) fn size_of<'a>(keys: impl Iterator<Item = &'a [u8]>) -> u64 {
        (KEY_LEN + HEADER_LEN + keys.map(|key| 2 + key.len()).sum::<usize>()) as u64
    }

    pub(super) fn encode<'a>(time: u64, layout: u64, keys: impl Iterator<Item = &'a [u8]> + Clone) -> Vec<u8> {
        let mut value = Vec::with_capacity(Self::size_of(keys.clone()) as usize - KEY_LEN);
        value.put_u64(time);
        value.put_u64(layout);
        for key in keys {
            // Keys have at most 1,024 bytes.
            value.put_u16(key.len() as u16);
            value.put_slice(key);
        }
        value
    }

    fn decode(key: &[u8], mut value: Bytes) -> Result<Self, StorageError> {
        let (_, offset) = parse_key(key)?;
        let start = offset.checked_sub((KEY_LEN + value.len()) as u64).ok_or_else(malformed)?;
        if value.len() <= HEADER_LEN {
            return Err(malformed());
        }
        Ok(Self { start, end: LogPosition { offset, time: value.get_u64() }, layout: value.get_u64(), keys: value })
    }

    pub(super) fn entries(&self) -> Result<Vec<LogEntry>, StorageError> {
        let mut rest = self.keys.clone();
        let mut entries = Vec::new();
        while !rest.is_empty() {
            let len = rest.try_get_u16().ok().map(usize::from).filter(|len| *len <= rest.len());
            let key = rest.split_to(len.ok_or_else(malformed)?);
            let position = LogPosition { offset: self.end.offset - rest.len() as u64, ..self.end };
            entries.push(LogEntry { key, position, layout: self.layout });
        }
        Ok(entries)
    }
}

/// Read access to the stored records of one log.
#[derive(Clone, Copy)]
pub(super) struct StoredLog<'a> {
    pub(super) storage: &'a dyn Storage,
    pub(super) feed: FeedId,
}

impl<'a> StoredLog<'a> {
    pub(super) fn trimmed(self) -> Result<Option<LogPosition>, StorageError> {
        let decode = |mut value: Bytes| match value.len() {
            16 => Ok(LogPosition { offset: value.get_u64(), time: value.get_u64() }),
            _ => Err(malformed()),
        };
        self.storage.get(Keyspace::Meta, &key_of(self.feed, 0))?.map(decode).transpose()
    }

    /// Iterates over the records that end after offset `after` and no later than `upto`.
    pub(super) fn records(self, after: u64, upto: u64) -> impl Iterator<Item = Result<Record, StorageError>> + 'a {
        let from = key_of(self.feed, after.saturating_add(1));
        let to = key_of(self.feed, upto);
        let entries = self.storage.scan(Keyspace::Meta, Included(&from), Included(&to));
        entries.map(|entry| entry.and_then(|(key, value)| Record::decode(&key, value)))
    }

    /// Returns the end of the last record up to offset `upto` that satisfies `predicate`, or else `after`. `predicate` must be
    /// true for the first records and false for the rest.
    pub(super) fn last_record_where(
        self,
        mut after: LogPosition,
        mut upto: u64,
        predicate: impl Fn(&Record) -> bool,
    ) -> Result<LogPosition, StorageError> {
        while after.offset < upto {
            let middle = after.offset + (upto - after.offset) / 2;
            match self.records(middle, upto).next().transpose()?.filter(&predicate) {
                Some(record) => after = record.end,
                None => upto = middle,
            }
        }
        Ok(after)
    }
}
