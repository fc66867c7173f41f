//! Applies the rows of segments to a temporary store. All segments are then checked before the first write to a cluster, and
//! memory does not grow with the bucket.

use std::ops::Bound::Unbounded;

use futures_util::{Stream, StreamExt, TryStreamExt, stream};

use super::name::SegmentName;
use super::row::{KeyState, ROWS, changed_row_error};
use super::segment::{Header, Segment};
use super::{ArchiveError, Chain, Point};
use crate::cli::backup::{BackupError, Meter, Repository};
use crate::platform::storage::{Batch, Durability, Storage};

const CONCURRENT_DOWNLOADS: usize = 8;

pub(crate) struct Replay<'a> {
    pub(crate) repository: &'a Repository,
    /// An empty store.
    pub(crate) storage: &'a dyn Storage,
    /// The prefix of the keys to keep.
    pub(crate) prefix: &'a str,
    pub(crate) meter: &'a Meter,
}

impl Point<'_> {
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
        let lineage = point.chain.lineage(point.segment)?;
        let mut downloads = download_all(self.repository, point.chain, &lineage, self.meter);
        while let Some(segment) = downloads.try_next().await? {
            let mut batch = Batch::new();
            for (key, line) in segment.decode()?.1 {
                if key.as_bytes().starts_with(self.prefix.as_bytes()) {
                    batch.put(ROWS, key.as_bytes().clone(), line);
                }
            }
            self.storage.commit(batch, Durability::Os)?;
        }

        let rows = self.storage.scan(ROWS, Unbounded, Unbounded);
        let states = rows.map(|row| Ok(KeyState::decode(&row?.1).ok_or_else(changed_row_error)?));
        Ok(states.filter(|state| !state.as_ref().is_ok_and(|state: &KeyState| state.values.is_empty())))
    }
}

pub(super) fn download_all(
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
