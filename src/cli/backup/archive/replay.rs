//! Applies the rows of segments to a temporary store. All segments are then checked before the first write to a cluster, and
//! memory does not grow with the bucket.

use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};

use super::name::SegmentName;
use super::segment::{Header, KeyState, Segment};
use super::{ArchiveError, Chain, Point};
use crate::cli::backup::{BackupError, Meter, Repository};
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError};
use crate::protocol::types::{Key, Wall};

const CONCURRENT_DOWNLOADS: usize = 8;
/// A keyspace whose keys need no particular form.
const ROWS: Keyspace = Keyspace::Meta;

/// The first byte of a row's key in the store.
#[derive(Clone, Copy)]
enum Side {
    Later = 0,
    Earlier = 1,
    AfterLater = 2,
}

impl Side {
    fn key(self, key: &Key) -> Bytes {
        [&[self as u8][..], key.as_bytes()].concat().into()
    }
}

/// The states of one key at two points.
pub(crate) struct Difference {
    pub(crate) earlier: KeyState,
    pub(crate) later: KeyState,
    /// The time of the last value that the chain has after the later point.
    pub(crate) written_again: Option<Wall>,
}

pub(crate) struct Replay<'a> {
    pub(crate) repository: &'a Repository,
    /// An empty store.
    pub(crate) storage: &'a dyn Storage,
    /// The prefix of the keys to keep.
    pub(crate) prefix: &'a str,
    pub(crate) meter: &'a Meter,
}

impl Point<'_> {
    /// Returns whether the next segment shows that the bucket still had this state at `time`.
    pub(crate) async fn lasts_until(&self, repository: &Repository, time: Wall) -> Result<bool, BackupError> {
        let next = self
            .chain
            .points()
            .find(|next| next.segment.parent == self.segment.id && next.ends >= time && next.covers > self.covers);
        let Some(next) = next else { return Ok(false) };
        Ok(Segment::download(repository, self.chain.name.path_of(&next.segment)).await?.decode()?.1.is_empty())
    }

    pub(crate) async fn header(&self, repository: &Repository) -> Result<Header, BackupError> {
        Ok(Segment::download(repository, self.chain.name.path_of(&self.segment)).await?.decode()?.0)
    }
}

impl Replay<'_> {
    /// Returns the keys that have a value at a point.
    pub(crate) async fn contents(
        &self,
        point: &Point<'_>,
    ) -> Result<impl Iterator<Item = Result<KeyState, BackupError>>, BackupError> {
        self.apply(point.chain, &point.chain.lineage(point.segment)?, Side::Later, |_, _| Ok(true)).await?;
        Ok(self.later_states().filter(|state| !state.as_ref().is_ok_and(|state| state.values.is_empty())))
    }

    /// Returns the keys whose values differ between two points, which may be in different chains.
    pub(crate) async fn differences(
        &self,
        earlier: &Point<'_>,
        later: &Point<'_>,
    ) -> Result<impl Iterator<Item = Result<Difference, BackupError>>, BackupError> {
        let base = earlier.chain.lineage(earlier.segment)?;
        let whole = later.chain.lineage(later.segment)?;
        let changes = whole.strip_prefix(&base[..]);
        self.apply(later.chain, changes.unwrap_or(&whole), Side::Later, |_, _| Ok(true)).await?;
        // A key without a later row is unchanged if the later point descends from the earlier, and otherwise deleted.
        let may_differ = |key: &Key, batch: &mut Batch| {
            let has_later_row = self.storage.get(ROWS, &Side::Later.key(key))?.is_some();
            if !has_later_row && changes.is_none() {
                batch.put(ROWS, Side::Later.key(key), Bytes::new());
            }
            Ok(has_later_row || changes.is_none())
        };
        self.apply(earlier.chain, &base, Side::Earlier, may_differ).await?;
        let newest = later.chain.whole_points().max_by_key(|point| point.ends).unwrap_or(*later);
        let mut rest = later.chain.lineage(newest.segment)?;
        rest.retain(|segment| segment.ends > later.ends);
        let is_compared = |key: &Key, _: &mut Batch| Ok(self.storage.get(ROWS, &Side::Later.key(key))?.is_some());
        self.apply(later.chain, &rest, Side::AfterLater, is_compared).await?;
        let compare = |later: KeyState| {
            let earlier = self.state(Side::Earlier, &later.key)?;
            let written_again = self.state(Side::AfterLater, &later.key)?.written;
            let differs = earlier.values != later.values || earlier.is_omitted() && earlier.etag != later.etag;
            Ok(differs.then_some(Difference { earlier, later, written_again }))
        };
        Ok(self.later_states().filter_map(move |later| later.and_then(compare).transpose()))
    }

    async fn apply(
        &self,
        chain: &Chain,
        segments: &[SegmentName],
        side: Side,
        is_wanted: impl Fn(&Key, &mut Batch) -> Result<bool, StorageError>,
    ) -> Result<(), BackupError> {
        let mut downloads = download_all(self.repository, chain, segments, self.meter);
        while let Some(segment) = downloads.try_next().await? {
            let mut batch = Batch::new();
            for (key, line) in segment.decode()?.1 {
                // A failed condition also logs an absent key, so only a value proves a later write.
                if matches!(side, Side::AfterLater)
                    && KeyState::decode(&line).is_some_and(|state| state.values.is_empty())
                {
                    continue;
                }
                if key.as_bytes().starts_with(self.prefix.as_bytes()) && is_wanted(&key, &mut batch)? {
                    batch.put(ROWS, side.key(&key), line);
                }
            }
            self.storage.commit(batch, Durability::Os)?;
        }
        Ok(())
    }

    fn state(&self, side: Side, key: &Key) -> Result<KeyState, StorageError> {
        let stored = side.key(key);
        decode(&stored, &self.storage.get(ROWS, &stored)?.unwrap_or_default())
    }

    fn later_states(&self) -> impl Iterator<Item = Result<KeyState, BackupError>> {
        let rows = self.storage.scan(ROWS, Included(&[Side::Later as u8]), Excluded(&[Side::Earlier as u8]));
        rows.map(|row| Ok(row.and_then(|(stored, line)| decode(&stored, &line))?))
    }
}

/// Decodes a row of the temporary store, in which an empty line stands for an absent key.
fn decode(stored: &Bytes, line: &[u8]) -> Result<KeyState, StorageError> {
    let state =
        if line.is_empty() { Key::new(stored.slice(1..)).ok().map(KeyState::absent) } else { KeyState::decode(line) };
    state.ok_or_else(|| StorageError::Io("a row in the temporary directory has changed".to_owned()))
}

fn download_all(
    repository: &Repository,
    chain: &Chain,
    segments: &[SegmentName],
    meter: &Meter,
) -> impl Stream<Item = Result<Segment, BackupError>> + Unpin {
    meter.expect(segments.iter().map(|segment| chain.segments[segment]).sum());
    let downloads = stream::iter(segments).map(|segment| Segment::download(repository, chain.name.path_of(segment)));
    downloads.buffered(CONCURRENT_DOWNLOADS).inspect_ok(|segment| meter.advance(segment.bytes.len() as u64))
}

/// Reads every segment of a chain, and returns the problems.
pub(crate) async fn verify(
    repository: &Repository,
    chain: &Chain,
    meter: &Meter,
    omitted: &mut super::Omitted,
) -> Result<Vec<ArchiveError>, BackupError> {
    let mut problems: Vec<_> = chain.missing_segments().collect();
    let segments: Vec<_> = chain.segments.keys().copied().collect();
    let mut downloads = download_all(repository, chain, &segments, meter);
    while let Some(downloaded) = downloads.next().await {
        match downloaded {
            Ok(segment) => problems.extend(segment.decode().map(|(_, rows)| omitted.add_rows(&rows)).err()),
            // It was listed, so a follower has just pruned it.
            Err(BackupError::Archive(ArchiveError::Missing(_))) => {}
            Err(BackupError::Archive(problem)) => problems.push(problem),
            Err(error) => return Err(error),
        }
    }
    Ok(problems)
}
