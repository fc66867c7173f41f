//! The chains of an archive, as a listing shows them, and the choice of a point.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::TryStreamExt;
use object_store::path::Path;

use super::name::{self, ChainName, SegmentName};
use super::segment::{Header, Segment, if_intact};
use super::{ArchiveError, Period};
use crate::cli::backup::repository::ARCHIVE;
use crate::cli::backup::{BackupError, Repository};
use crate::kv::wire::date::rfc3339;
use crate::protocol::types::{Bucket, Wall};

/// The largest distance between a time and its point that needs no `--accept-gap`.
const MAX_GAP: Duration = Duration::from_secs(60);

/// Maximum number of a chain's forks whose retention is read.
const MAX_TIPS: usize = 16;

/// The longest time after `covers` that a period may include.
const MAX_OVERHANG: Duration = Duration::from_secs(1);

/// A time that a user has asked for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Moment {
    At(Wall),
    Latest,
}

/// The segments that descend from one initial scan. Several followers fork it into a tree.
pub(crate) struct Chain {
    pub(crate) name: ChainName,
    /// The segments and their sizes.
    pub(super) segments: BTreeMap<SegmentName, u64>,
}

/// A state that can be restored.
#[derive(Clone, Copy)]
pub(crate) struct Point<'a> {
    pub(crate) chain: &'a Chain,
    pub(super) segment: SegmentName,
    /// It has the writes that a majority had stored before this time.
    pub(crate) covers: Wall,
    /// It has no write that began after this time.
    pub(crate) ends: Wall,
}

impl Point<'_> {
    pub(crate) fn check_near(&self, time: Wall) -> Result<(), ArchiveError> {
        let nearest = if self.covers < time { self.covers } else { self.ends };
        if nearest.min(time) + MAX_GAP < nearest.max(time) { Err(ArchiveError::Gap { time, nearest }) } else { Ok(()) }
    }
}

impl Chain {
    pub(crate) fn points(&self) -> impl Iterator<Item = Point<'_>> {
        self.segments.keys().filter_map(|segment| {
            Some(Point { chain: self, segment: *segment, covers: segment.covers?, ends: segment.ends })
        })
    }

    /// Returns the segment that was stored last.
    pub(super) fn head(&self) -> SegmentName {
        self.segments.keys().max_by_key(|segment| segment.ends).copied().unwrap_or_default()
    }

    pub(super) async fn header_of(
        &self,
        repository: &Repository,
        segment: &SegmentName,
    ) -> Result<Header, BackupError> {
        Ok(Segment::download(repository, self.name.path_of(segment)).await?.decode()?.0)
    }

    pub(crate) async fn newest_header(&self, repository: &Repository) -> Result<Header, BackupError> {
        self.header_of(repository, &self.head()).await
    }

    /// Returns the longest time for which a follower of this chain keeps points. An earlier segment stands in for a
    /// damaged one.
    pub(super) async fn recorded_keep(&self, repository: &Repository) -> Result<Duration, BackupError> {
        let mut keep_ms = None;
        for tip in self.tips().into_iter().take(MAX_TIPS) {
            for (segment, _) in self.segments.range(..=tip).rev() {
                if let Some(header) = if_intact(self.header_of(repository, segment).await)? {
                    keep_ms = keep_ms.max(header.keep_ms);
                    break;
                }
            }
        }
        Ok(Duration::from_millis(keep_ms.unwrap_or(0)))
    }

    /// Returns the last segment of each fork, newest first.
    pub(super) fn tips(&self) -> Vec<SegmentName> {
        let parents: BTreeSet<u64> = self.segments.keys().map(|segment| segment.parent).collect();
        let mut tips: Vec<_> = self.segments.keys().filter(|segment| !parents.contains(&segment.id)).copied().collect();
        tips.sort_by_key(|segment| std::cmp::Reverse(segment.ends));
        tips
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.segments.values().sum()
    }

    /// An empty object counts as missing.
    fn parent_of(&self, child: &SegmentName) -> Result<Option<SegmentName>, ArchiveError> {
        let Some(sequence) = child.sequence.checked_sub(1) else { return Ok(None) };
        let id = child.parent;
        match self.segments.range(SegmentName { sequence, id, ..SegmentName::default() }..).next() {
            Some((found, 1..)) if found.sequence == sequence && found.id == id => Ok(Some(*found)),
            _ => Err(ArchiveError::Missing(format!("{}/{sequence:010}-{id:016x}-*", self.name.directory()))),
        }
    }

    /// Returns a segment's ancestors and then the segment itself.
    pub(super) fn lineage(&self, mut last: SegmentName) -> Result<Vec<SegmentName>, ArchiveError> {
        let mut lineage = vec![last];
        while let Some(parent) = self.parent_of(&last)? {
            lineage.push(parent);
            last = parent;
        }
        lineage.reverse();
        Ok(lineage)
    }

    /// Returns the points that have all their ancestors.
    pub(crate) fn whole_points(&self) -> impl Iterator<Item = Point<'_>> {
        let mut whole = BTreeSet::new();
        for segment in self.segments.keys() {
            if self.parent_of(segment).is_ok_and(|parent| parent.is_none_or(|parent| whole.contains(&parent))) {
                whole.insert(*segment);
            }
        }
        self.points().filter(move |point| whole.contains(&point.segment))
    }

    pub(crate) fn missing_segments(&self) -> impl Iterator<Item = ArchiveError> {
        self.segments.keys().filter_map(|segment| self.parent_of(segment).err())
    }

    /// Returns the first and last time of each period in which every time has a near point.
    pub(crate) fn periods(&self) -> Vec<(Wall, Wall)> {
        let mut points: Vec<_> = self.points().filter(|point| point.check_near(point.ends).is_ok()).collect();
        points.sort_by_key(|point| point.ends);
        // A follower that gets no complete page keeps storing segments, which cover nothing new.
        points.dedup_by(|next, point| next.covers <= point.covers);

        let end = |point: &Point<'_>| if point.ends <= point.covers + MAX_OVERHANG { point.ends } else { point.covers };
        let periods = points.chunk_by(|point, next| point.check_near(next.ends).is_ok());
        periods.map(|points| (points[0].ends, end(&points[points.len() - 1]).max(points[0].ends))).collect()
    }
}

/// Chains in the order of their buckets, clusters and numbers.
pub(crate) struct Catalog {
    pub(crate) chains: Vec<Chain>,
}

impl Catalog {
    pub(crate) async fn of_all_buckets(repository: &Repository) -> Result<Self, BackupError> {
        Self::list(repository, ARCHIVE.into()).await
    }

    pub(super) async fn of_cluster(
        repository: &Repository,
        cluster: &str,
        bucket: &Bucket,
    ) -> Result<Self, BackupError> {
        Self::list(repository, format!("{ARCHIVE}/{cluster}/{bucket}").into()).await
    }

    /// Returns the highest number of a bucket's chains, without listing their segments.
    pub(super) async fn last_number(
        repository: &Repository,
        cluster: &str,
        bucket: &Bucket,
    ) -> Result<u32, BackupError> {
        let listed = repository.store.list_with_delimiter(Some(&format!("{ARCHIVE}/{cluster}/{bucket}").into())).await;
        let directories = listed.map_err(|error| repository.error(&error))?.common_prefixes;
        let numbers = directories.iter().filter_map(|chain| chain.filename()?.split_once('-')?.0.parse().ok());
        Ok(numbers.max().unwrap_or(0))
    }

    /// Lists the chains of a bucket in all clusters, or only the chain `only`.
    pub(crate) async fn of_bucket(
        repository: &Repository,
        bucket: &Bucket,
        only: Option<&str>,
    ) -> Result<Self, BackupError> {
        let listed = repository.store.list_with_delimiter(Some(&ARCHIVE.into())).await;
        let mut chains = Vec::new();
        for cluster in
            listed.map_err(|error| repository.error(&error))?.common_prefixes.iter().filter_map(Path::filename)
        {
            chains.extend(Self::of_cluster(repository, cluster, bucket).await?.chains);
        }
        chains.retain(|chain| only.is_none_or(|only| chain.name.to_string() == only));
        match only {
            Some(only) if chains.is_empty() => Err(ArchiveError::NoChain(only.to_owned()).into()),
            _ => Ok(Self { chains }),
        }
    }

    async fn list(repository: &Repository, directory: Path) -> Result<Self, BackupError> {
        let mut found: BTreeMap<ChainName, BTreeMap<SegmentName, u64>> = BTreeMap::new();
        let mut first_pass = None;
        loop {
            let mut objects = repository.store.list(Some(&directory));
            while let Some(object) = objects.try_next().await.map_err(|error| repository.error(&error))? {
                let Some((chain, segment)) = name::parse(&object.location) else { continue };
                let is_older = |first: &Self| {
                    first.chains.iter().any(|known| {
                        known.name == chain
                            && known.segments.last_key_value().is_some_and(|(last, _)| segment.sequence < last.sequence)
                    })
                };
                if first_pass.as_ref().is_none_or(is_older) {
                    found.entry(chain).or_default().insert(segment, object.size);
                }
            }
            let chains = found.iter().map(|(name, segments)| Chain { name: name.clone(), segments: segments.clone() });
            let catalog = Self { chains: chains.collect() };
            // A listing beside a follower can show a new segment without its parent, which a second listing then has.
            if first_pass.is_some() || catalog.chains.iter().flat_map(Chain::missing_segments).next().is_none() {
                return Ok(catalog);
            }
            first_pass = Some(catalog);
        }
    }

    fn points(&self) -> impl Iterator<Item = Point<'_>> {
        self.chains.iter().flat_map(Chain::points)
    }

    /// Returns the newest point that has no write from after `moment`.
    pub(crate) fn point_before(&self, bucket: &Bucket, moment: Moment) -> Result<Point<'_>, ArchiveError> {
        let first = self.points().map(|point| point.ends).min().ok_or_else(|| ArchiveError::NoPoint(bucket.clone()))?;
        let time = match moment {
            Moment::At(time) => time,
            Moment::Latest => self.points().map(|point| point.ends).max().unwrap_or(first),
        };
        let recency = |point: &Point<'_>| (point.covers, point.ends);
        let candidates: Vec<_> = self
            .chains
            .iter()
            .filter_map(|chain| chain.points().filter(|point| point.ends <= time).max_by_key(recency))
            .collect();
        let best = candidates.iter().copied().max_by_key(recency).ok_or(ArchiveError::TooEarly { time, first })?;
        for other in &candidates {
            let both = || format!("{}, and {}", describe(other), describe(&best));
            if other.chain.name.cluster != best.chain.name.cluster
                && (matches!(moment, Moment::Latest) || other.check_near(time).is_ok())
            {
                return Err(ArchiveError::SeveralClusters(both()));
            }
        }
        for later in candidates.iter().filter(|point| point.chain.name.repeats_time) {
            let had_passed =
                |point: &&Point<'_>| point.chain.name < later.chain.name && point.chain.head().ends >= time;
            if let Some(earlier) = candidates.iter().find(had_passed) {
                return Err(ArchiveError::RepeatedTime(format!("{}, and {}", describe(earlier), describe(later))));
            }
        }
        if let Err(missing) = best.chain.lineage(best.segment) {
            // Another follower's point will do, if it is from after the damage and nearly as new.
            let orphans = best.chain.segments.keys().filter(|segment| best.chain.parent_of(segment).is_err());
            let damaged_at = orphans.map(|segment| segment.ends).min().unwrap_or(best.ends);
            let chains = self.chains.iter().filter(|chain| chain.name.cluster == best.chain.name.cluster);
            let others = chains.flat_map(Chain::whole_points).filter(|point| (damaged_at..=time).contains(&point.ends));
            return others.max_by_key(recency).filter(|point| point.check_near(best.ends).is_ok()).ok_or(missing);
        }
        // If the next segment lacks its parent, that may have been a better point.
        let next = best.chain.segments.keys().filter(|segment| segment.ends > time).min_by_key(|segment| segment.ends);
        if time > best.ends
            && let Some(next) = next
        {
            best.chain.parent_of(next)?;
        }
        Ok(best)
    }

    /// Fails if `point` is from another cluster than `own`, and the user may have meant a different one: `own` has an earlier
    /// point, or some cluster's follower has run beside that of `point`.
    pub(crate) fn check_cluster(&self, point: &Point<'_>, own: Option<&str>) -> Result<(), ArchiveError> {
        let cluster = &point.chain.name.cluster;
        if own == Some(cluster) {
            return Ok(());
        }

        let lifetime = |cluster: &str| {
            let ends = || self.points().filter(|point| point.chain.name.cluster == cluster).map(|point| point.ends);
            Some(Period { from: ends().min()?, to: ends().max()? })
        };
        for chain in self.chains.iter().rev().filter(|chain| chain.name.cluster != *cluster) {
            let Some(other) = chain.points().min_by_key(|other| other.ends.0.abs_diff(point.ends.0)) else { continue };
            let Some((its, chosen)) = lifetime(&chain.name.cluster).zip(lifetime(cluster)) else { continue };
            if its.overlaps(chosen) || own == Some(&chain.name.cluster) && its.from <= point.ends {
                return Err(ArchiveError::SeveralClusters(format!("{}, and {}", describe(&other), describe(point))));
            }
        }
        Ok(())
    }

    /// Returns the period between a chain and the previous one, if the follower could not continue that.
    pub(crate) fn interruption_before(&self, chain: &Chain) -> Option<(Wall, Wall)> {
        let began = chain.segments.first_key_value()?.0.ends;
        let is_earlier = |other: &Point<'_>| {
            other.chain.name.cluster == chain.name.cluster && other.chain.name.number < chain.name.number
        };
        let previous = self.points().filter(is_earlier).map(|other| other.ends).max()?;
        (previous < began).then_some((previous, began))
    }

    /// Returns the chains that ended before `oldest`, if they have no point or a whole later chain reaches back that far.
    pub(super) fn expired(&self, oldest: Wall) -> impl Iterator<Item = &Chain> {
        let reaches_back =
            |chain: &&Chain| chain.points().any(|point| point.ends < oldest) && chain.lineage(chain.head()).is_ok();
        let kept = self.chains.iter().rfind(reaches_back).map(|chain| &chain.name);
        let is_dispensable = move |chain: &Chain| kept > Some(&chain.name) || chain.points().next().is_none();
        self.chains.iter().filter(move |chain| chain.head().ends < oldest && is_dispensable(chain))
    }
}

fn describe(point: &Point<'_>) -> String {
    let name = &point.chain.name;
    format!("chain {name} of cluster {} has a point at {}", name.cluster, rfc3339(point.ends))
}
