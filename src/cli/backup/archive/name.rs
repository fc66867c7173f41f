//! The name of a segment, which has all that is needed to choose a point and to find its ancestors.

use std::fmt;

use object_store::path::Path;

use crate::cli::backup::repository::ARCHIVE;
use crate::protocol::types::{Bucket, Wall};

const SET_BACK: &str = "-set-back";

/// The directory of a chain. It displays as its last part, which users pass to `--chain`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ChainName {
    pub(crate) bucket: Bucket,
    pub(crate) cluster: String,
    /// Above those of the chains that existed when it began.
    pub(super) number: u32,
    pub(super) id: u32,
    /// Whether it began at a time that an earlier chain had already passed.
    pub(super) repeats_time: bool,
}

impl fmt::Display for ChainName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}{}", self.number, self.id, if self.repeats_time { SET_BACK } else { "" })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct SegmentName {
    /// The number of its ancestors.
    pub(super) sequence: u32,
    /// Random, so that no follower overwrites a segment.
    pub(super) id: u64,
    pub(super) parent: u64,
    /// The time at which the last complete page was requested. `None` unless the segment is a point, which
    /// needs such a page, and only whole transactions.
    pub(super) covers: Option<Wall>,
    /// The time at which the last page was received.
    pub(super) ends: Wall,
}

impl ChainName {
    pub(super) fn directory(&self) -> String {
        format!("{ARCHIVE}/{}/{}/{self}", self.cluster, self.bucket)
    }

    pub(super) fn path_of(&self, segment: &SegmentName) -> Path {
        let SegmentName { sequence, id, parent, covers, ends } = segment;
        let covers = covers.unwrap_or_default();
        format!("{}/{sequence:010}-{id:016x}-{parent:016x}-{}-{}", self.directory(), covers.0, ends.0).into()
    }
}

/// Returns `None` for an object that no follower has written.
pub(super) fn parse(path: &Path) -> Option<(ChainName, SegmentName)> {
    let [ARCHIVE, cluster, bucket, chain, segment] = path.as_ref().split('/').collect::<Vec<_>>()[..] else {
        return None;
    };
    let (number, id) = chain.trim_end_matches(SET_BACK).split_once('-')?;
    let chain = ChainName {
        bucket: Bucket::new(bucket).ok()?,
        cluster: cluster.to_owned(),
        number: number.parse().ok()?,
        id: u32::from_str_radix(id, 16).ok()?,
        repeats_time: chain.ends_with(SET_BACK),
    };
    let [sequence, id, parent, covers, ends] = segment.split('-').collect::<Vec<_>>()[..] else { return None };
    let segment = SegmentName {
        sequence: sequence.parse().ok()?,
        id: u64::from_str_radix(id, 16).ok()?,
        parent: u64::from_str_radix(parent, 16).ok()?,
        covers: Some(Wall(covers.parse().ok()?)).filter(|covers| covers.0 > 0),
        ends: Wall(ends.parse().ok()?),
    };
    (chain.path_of(&segment) == *path).then_some((chain, segment))
}
