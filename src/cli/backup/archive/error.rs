//! Errors of archives.

use std::time::Duration;

use crate::kv::wire::date::rfc3339;
use crate::protocol::types::{Bucket, Wall};

#[derive(Debug, thiserror::Error)]
pub(crate) enum ArchiveError {
    #[error("the archive has no restore point of bucket {0}")]
    NoPoint(Bucket),
    #[error("the archive of this bucket has no chain {0:?}")]
    NoChain(String),
    #[error("{} is before the first restore point, which ends at {}", rfc3339(*.time), rfc3339(*.first))]
    TooEarly { time: Wall, first: Wall },
    #[error("the restore point nearest to {} is from {}, and the changes between them are unknown", rfc3339(*.time), rfc3339(*.nearest))]
    Gap { time: Wall, nearest: Wall },
    #[error("the time is ambiguous, because several clusters have archived this bucket: {0}")]
    SeveralClusters(String),
    #[error("the time is ambiguous, because the clock was set back and passed it twice: {0}")]
    RepeatedTime(String),
    #[error("the bucket may have been purged or lost between {} and {}, when its feed was interrupted", rfc3339(*.from), rfc3339(*.to))]
    Interrupted { from: Wall, to: Wall },
    #[error("the segment {0} is missing")]
    Missing(String),
    #[error("the segment {segment} is damaged: {cause}")]
    Damaged { segment: String, cause: String },
    #[error("the segment {0} was written by a newer release")]
    NewerFormat(String),
    #[error("this archive has the keys with the prefix {0:?}, which does not match --prefix")]
    OtherPrefix(String),
    #[error("{0}")]
    Omitted(super::Omitted),
    #[error("the node cannot report complete pages of a change feed")]
    OldNode,
    #[error("this machine's clock differs from the cluster's by {0:.1?}, so the follower stores nothing")]
    ClockSkew(Duration),
}
