//! Lists a bucket's chains, compares them with a follower's own, and prunes those that have expired.
//!
//! A week's listing takes many seconds, so an audit runs beside the follower. A listing may lag, so only a failed download
//! proves that a segment is missing.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::name::{ChainName, SegmentName};
use super::segment::{Header, if_intact};
use super::{ArchiveError, Catalog, Chain};
use crate::cli::backup::{BackupError, Repository};
use crate::protocol::types::{Bucket, Wall};

pub(super) struct Audit {
    pub(super) repository: Arc<Repository>,
    pub(super) cluster: String,
    pub(super) bucket: Bucket,
    pub(super) prefix: String,
    /// The follower's chains, with the names and sizes of the segments that it had stored before the audit.
    pub(super) open: Vec<(ChainName, Vec<(SegmentName, u64)>)>,
    pub(super) now: Wall,
    pub(super) keep: Duration,
    /// Whether `keep` also applies to chains that record a longer time.
    pub(super) shortens_keep: bool,
}

#[derive(Default)]
pub(super) struct Findings {
    /// The open chains that have lost a segment or a part of one.
    pub(super) broken: Vec<ChainName>,
    pub(super) pruned: Vec<ChainName>,
    /// The number of listed segments, and the latest time in their names.
    pub(super) segments: usize,
    pub(super) latest: Wall,
}

impl Audit {
    pub(super) async fn run(self) -> Result<Findings, BackupError> {
        let catalog = Catalog::of_cluster(&self.repository, &self.cluster, &self.bucket).await?;
        let mut findings = Findings {
            segments: catalog.chains.iter().map(|chain| chain.segments.len()).sum(),
            latest: latest_time(&catalog),
            ..Findings::default()
        };

        // Followers that start at the same moment find no chain to compare their prefixes with.
        if let Some(last) = catalog.chains.last()
            && self.open.iter().all(|(name, _)| *name < last.name)
        {
            check_prefix(if_intact(last.newest_header(&self.repository).await)?.as_ref(), &self.prefix)?;
        }

        for (name, lineage) in &self.open {
            if self.lacks_segment(&catalog, name, lineage).await? {
                findings.broken.push(name.clone());
            }
        }
        if !findings.broken.is_empty() {
            return Ok(findings);
        }

        for chain in catalog.expired(self.time_before(self.keep)) {
            if self.open.iter().all(|(name, _)| *name != chain.name) && self.may_prune(&catalog, chain).await? {
                self.prune(chain).await?;
                findings.pruned.push(chain.name.clone());
            }
        }
        Ok(findings)
    }

    fn time_before(&self, keep: Duration) -> Wall {
        Wall(self.now.0.saturating_sub(keep.as_millis() as u64))
    }

    async fn lacks_segment(
        &self,
        catalog: &Catalog,
        name: &ChainName,
        lineage: &[(SegmentName, u64)],
    ) -> Result<bool, BackupError> {
        let listed = catalog.chains.iter().find(|chain| chain.name == *name);
        for (segment, stored_bytes) in lineage {
            let bytes = match listed.and_then(|chain| chain.segments.get(segment)) {
                Some(bytes) => Some(*bytes),
                None => self.repository.size_of(&name.path_of(segment)).await?,
            };
            if bytes != Some(*stored_bytes) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether a chain has also expired for every follower that has extended it.
    async fn may_prune(&self, catalog: &Catalog, chain: &Chain) -> Result<bool, BackupError> {
        if self.shortens_keep {
            return Ok(true);
        }

        let keep = self.keep.max(chain.recorded_keep(&self.repository).await?);
        Ok(catalog.expired(self.time_before(keep)).any(|expired| expired.name == chain.name))
    }

    /// Deletes the newest segments first, so that the rest of the chain stays whole.
    async fn prune(&self, chain: &Chain) -> Result<(), BackupError> {
        let paths: Vec<_> = chain.segments.keys().rev().map(|segment| Ok(chain.name.path_of(segment))).collect();
        let mut deleted = self.repository.store.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = deleted.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.repository.error(&error)),
            }
        }
        Ok(())
    }
}

pub(super) fn latest_time(catalog: &Catalog) -> Wall {
    catalog.chains.iter().map(|chain| chain.head().ends).max().unwrap_or_default()
}

/// Checks the header of the last chain. That decides which prefix a URL has, so exactly one of two followers continues.
pub(super) fn check_prefix(last: Option<&Header>, prefix: &str) -> Result<(), ArchiveError> {
    match last {
        Some(header) if header.prefix != prefix => Err(ArchiveError::OtherPrefix(header.prefix.clone())),
        _ => Ok(()),
    }
}
