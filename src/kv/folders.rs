//! Listings with a delimiter, which return one folder in place of the keys below it.
//!
//! A key's folder is the key up to and including the first delimiter after the prefix. [`FolderWalk`] builds a page from
//! ordinary listings, and moves their bounds past each folder that it has found. A folder is therefore listed exactly
//! if an ordinary listing would return one of its keys, and replicas need to know nothing about folders.
//!
//! A listing seeks in every partition, which costs about as much as reading a default page of keys. The walk therefore
//! reads through the folders that are smaller than such a page, and skips only larger ones. Folders then take no more
//! listings than their keys, and a folder of any size takes about one.

use bytes::Bytes;

use super::{Error, ErrorCode, GapsSeen, KeyPage, KeyView, ListCursor, ListOptions, MAX_PAGE_KEYS, MAX_PREFIX_BYTES};
use crate::protocol::types::{Bucket, Key, ListRange, prefix_end};

/// The most keys that a listing requests for each entry that the previous one yielded.
const KEYS_PER_ENTRY: usize = 1000;
/// The same within one group, where a listing seeks in only one partition.
const KEYS_PER_ENTRY_IN_GROUP: usize = 128;

/// An entry of a page.
pub(crate) enum Listed {
    Key(KeyView),
    Folder(Key),
}

impl Listed {
    pub(crate) const fn name(&self) -> &Key {
        match self {
            Self::Key(key) => &key.key,
            Self::Folder(folder) => folder,
        }
    }
}

impl KeyPage {
    /// Returns the number of keys and folders.
    pub(crate) const fn entry_count(&self) -> usize {
        self.keys.len() + self.folders.len()
    }

    /// Removes the keys and folders, and returns them in the order of `range`.
    pub(crate) fn take_entries(&mut self, range: &ListRange) -> Vec<Listed> {
        // The rows of an index are not in key order.
        let needs_sorting = !self.folders.is_empty();
        let keys = self.keys.drain(..).map(Listed::Key);
        let mut entries: Vec<Listed> = keys.chain(self.folders.drain(..).map(Listed::Folder)).collect();
        if needs_sorting {
            entries.sort_by_cached_key(|entry| range.position_of(entry.name().as_bytes().clone()));
        }
        entries
    }
}

/// How far a listing has come.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Position {
    Start,
    /// The key may be a deleted one, in a folder that has not been listed yet.
    AfterKey(Bytes),
    AfterFolder(Bytes),
    End,
}

/// The first byte of a position in a cursor.
const AFTER_KEY: u8 = 0;
const AFTER_FOLDER: u8 = 1;

/// Builds one page of keys and folders. The caller performs each [`next_listing`](Self::next_listing), and may
/// [`finish`](Self::finish) after any of them.
pub(crate) struct FolderWalk<'a> {
    bucket: &'a Bucket,
    delimiter: &'a [u8],
    options: &'a ListOptions,
    position: Position,
    /// The limit of the next listing.
    batch: usize,
    keys_per_entry: usize,
    bytes_left: usize,
    page: KeyPage,
    gaps: GapsSeen,
}

impl<'a> FolderWalk<'a> {
    /// Starts a page that ends at `max_bytes`. Returns `None` if the range has no delimiter.
    pub(crate) fn new(bucket: &'a Bucket, options: &'a ListOptions, max_bytes: usize) -> Result<Option<Self>, Error> {
        let range = &options.range;
        let Some(delimiter) = &range.delimiter else { return Ok(None) };
        options.check()?;
        range.check()?;

        let position = match &options.cursor {
            None => Position::Start,
            Some(cursor) => {
                let stored = cursor.open(bucket, &cursor_scope(range, &options.prefix), 1 + MAX_PREFIX_BYTES)?;
                let name = stored.slice(1..);
                if stored[0] == AFTER_FOLDER { Position::AfterFolder(name) } else { Position::AfterKey(name) }
            }
        };
        Ok(Some(Self {
            bucket,
            delimiter,
            options,
            position,
            batch: options.limit.min(KEYS_PER_ENTRY),
            keys_per_entry: KEYS_PER_ENTRY,
            bytes_left: max_bytes,
            page: KeyPage::default(),
            gaps: GapsSeen::default(),
        }))
    }

    /// Makes the listings smaller, because all keys are in one group.
    pub(crate) fn confine_to_group(&mut self) {
        self.keys_per_entry = KEYS_PER_ENTRY_IN_GROUP;
        self.batch = self.batch.min(self.keys_per_entry);
    }

    /// Returns the ordinary listing to perform next, or `None` if the page is complete.
    pub(crate) fn next_listing(&self) -> Option<ListOptions> {
        if self.is_full() {
            return None;
        }

        let mut next = ListOptions { limit: self.batch, cursor: None, ..self.options.clone() };
        next.range.delimiter = None;
        match &self.position {
            Position::Start => {}
            Position::AfterKey(key) => {
                let position = next.range.position_of(key.clone());
                next.cursor = Some(next.range.cursor_after(self.bucket, &next.prefix, position));
            }
            Position::AfterFolder(folder) => next.range = range_past(next.range, folder)?,
            Position::End => return None,
        }
        Some(next)
    }

    /// Adds the result of that listing.
    pub(crate) fn add(&mut self, listed: KeyPage) -> Result<(), Error> {
        self.gaps.add(&listed.gaps);
        self.page.layout = listed.layout;

        let keys_read = listed.keys.len();
        let entries_before = self.page.entry_count();
        for key in listed.keys {
            if self.is_in_last_folder(key.key.as_bytes()) {
                continue;
            }
            if self.is_full() {
                return Ok(());
            }
            self.push(key)?;
        }

        match listed.cursor {
            None => self.position = Position::End,
            Some(cursor) => {
                let options = ListOptions { cursor: Some(cursor), ..self.options.clone() };
                let reached = options.range.key_at(options.resume_after(self.bucket)?);
                if !self.is_in_last_folder(&reached) {
                    self.position = Position::AfterKey(reached);
                }
            }
        }

        let found = self.page.entry_count() - entries_before;
        if found > 0 {
            let likely_needed = (self.options.limit - self.page.entry_count()) * keys_read.div_ceil(found);
            self.batch = likely_needed.min(found * self.keys_per_entry).clamp(1, MAX_PAGE_KEYS);
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> KeyPage {
        let stored = match &self.position {
            Position::AfterKey(key) => Some([&[AFTER_KEY], &key[..]].concat()),
            Position::AfterFolder(folder) if range_past(self.options.range.clone(), folder).is_some() => {
                Some([&[AFTER_FOLDER], &folder[..]].concat())
            }
            Position::Start | Position::AfterFolder(_) | Position::End => None,
        };
        let scope = cursor_scope(&self.options.range, &self.options.prefix);
        let cursor = stored.map(|stored| ListCursor::after(self.bucket, &scope, &stored));
        KeyPage { cursor, gaps: self.gaps.gaps().to_vec(), ..self.page }
    }

    const fn is_full(&self) -> bool {
        self.page.entry_count() >= self.options.limit || self.bytes_left == 0
    }

    fn is_in_last_folder(&self, key: &[u8]) -> bool {
        matches!(&self.position, Position::AfterFolder(folder) if key.starts_with(folder))
    }

    /// Adds a key, or its folder if it has one.
    fn push(&mut self, key: KeyView) -> Result<(), Error> {
        let name = key.key.as_bytes();
        let prefix = self.options.prefix.len();
        let rest = name.get(prefix..).unwrap_or_default();
        let Some(at) = rest.windows(self.delimiter.len()).position(|part| part == self.delimiter) else {
            self.bytes_left = self.bytes_left.saturating_sub(key.bytes());
            self.position = Position::AfterKey(name.clone());
            self.page.keys.push(key);
            return Ok(());
        };

        // A slice would keep the whole reply of a replica in memory.
        let folder = Bytes::copy_from_slice(&name[..prefix + at + self.delimiter.len()]);
        self.bytes_left = self.bytes_left.saturating_sub(folder.len());
        self.position = Position::AfterFolder(folder.clone());
        let invalid = |error| Error::refused(ErrorCode::Internal, format!("a listed folder is invalid: {error}"));
        self.page.folders.push(Key::new(folder).map_err(invalid)?);
        Ok(())
    }
}

/// Returns the part of `range` that follows a folder, if there is one.
fn range_past(mut range: ListRange, folder: &Bytes) -> Option<ListRange> {
    if range.reverse {
        range.end = Some(range.end.map_or_else(|| folder.clone(), |end| end.min(folder.clone())));
    } else {
        range.start = range.start.max(prefix_end(folder)?.into());
    }
    if range.end.as_ref().is_some_and(|end| *end <= range.start) {
        return None;
    }

    Some(range)
}

/// Returns what a cursor is bound to.
fn cursor_scope(range: &ListRange, prefix: &[u8]) -> Vec<u8> {
    let delimiter = range.delimiter.as_deref().unwrap_or_default();
    [&range.cursor_scope(prefix), delimiter, &(delimiter.len() as u64).to_be_bytes(), b"\xFFfolders"].concat()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::kv::ETag;
    use crate::protocol::types::Digest;

    /// Lists like a node, whose page can end at a deleted key. Each key is paired with whether it is live.
    fn list(bucket: &Bucket, keys: &[(Bytes, bool)], options: &ListOptions) -> KeyPage {
        let range = &options.range;
        let after = options.resume_after(bucket).unwrap();
        let position = |key: &Bytes| range.position_of(key.clone());
        let is_wanted = |key: &Bytes| key.starts_with(&options.prefix) && range.contains(key) && position(key) > after;
        let mut scanned: Vec<_> = keys.iter().filter(|(key, _)| is_wanted(key)).collect();
        scanned.sort_by_key(|(key, _)| position(key));
        scanned.truncate(options.limit);

        let last = scanned.get(options.limit - 1);
        let listed = |key: &Bytes| {
            let etag = ETag { digest: Digest([0; _]), expired: 0 };
            KeyView { key: Key::new(key.clone()).unwrap(), etag, siblings: 1, values: None, context: None, term: None }
        };
        KeyPage {
            keys: scanned.iter().filter(|(_, is_live)| *is_live).map(|(key, _)| listed(key)).collect(),
            cursor: last.map(|(key, _)| range.cursor_after(bucket, &options.prefix, position(key))),
            ..KeyPage::default()
        }
    }

    fn text(lengths: std::ops::Range<usize>) -> impl Strategy<Value = Bytes> {
        prop::collection::vec(prop::sample::select(&[0, b'/', b'0', 0xFF][..]), lengths).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn pages_have_each_live_key_or_its_folder_once(
            keys in prop::collection::btree_map(text(1..6), any::<bool>(), 0..120),
            (prefix, delimiter, start, end) in (text(0..2), text(1..3), text(0..3), prop::option::of(text(1..4))),
            reverse in any::<bool>(),
            (limit, max_bytes, listings_per_page) in (1..40_usize, 1..100_usize, 1..5_usize),
        ) {
            let bucket = Bucket::new("b").unwrap();
            let keys: Vec<(Bytes, bool)> = keys.into_iter().collect();
            let end = end.filter(|end| *end >= start);
            let range = ListRange { start, end, reverse, ..ListRange::default() }.with_delimiter(delimiter.clone());

            let shorten = |key: &Bytes| {
                let length = (prefix.len()..=key.len()).find(|length| key[prefix.len()..*length].ends_with(&delimiter));
                (key.slice(..length.unwrap_or(key.len())), length.is_some())
            };
            let live = keys.iter().filter(|(key, is_live)| *is_live && key.starts_with(&prefix) && range.contains(key));
            let mut expected = Vec::from_iter(live.map(|(key, _)| shorten(key)).collect::<BTreeSet<_>>());
            if reverse {
                expected.reverse();
            }

            let mut options = ListOptions { prefix: prefix.clone(), range: range.clone(), limit, ..ListOptions::default() };
            let mut actual = Vec::new();
            for pages in 0.. {
                prop_assert!(pages <= keys.len(), "the cursor does not advance");
                let mut walk = FolderWalk::new(&bucket, &options, max_bytes).unwrap().unwrap();
                for _ in 0..listings_per_page {
                    let Some(options) = walk.next_listing() else { break };
                    walk.add(list(&bucket, &keys, &options)).unwrap();
                }

                let mut page = walk.finish();
                prop_assert!(page.entry_count() <= limit);
                let describe = |entry: Listed| (entry.name().as_bytes().clone(), matches!(entry, Listed::Folder(_)));
                actual.extend(page.take_entries(&range).into_iter().map(describe));
                options.cursor = page.cursor;
                if options.cursor.is_none() {
                    break;
                }
            }
            prop_assert_eq!(actual, expected);
        }
    }
}
