//! The list of buckets, and the options of a change.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{BucketDetails, BucketStatistics, BucketView, Placement};
use crate::kv::{Error, ErrorCode, ErrorReason};
use crate::protocol::types::Bucket;

/// A list of buckets that may include those without settings.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Buckets")]
#[non_exhaustive]
pub struct BucketList {
    /// The buckets, sorted by name.
    pub buckets: Vec<BucketView>,
    /// With `allow_gaps`, the members that did not report all their buckets, if an unconfigured one may therefore be missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incomplete: Vec<String>,
    /// The replicas of each bucket, by its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub placements: BTreeMap<String, Placement>,
    /// The size and recent requests of each bucket, by its name. Present only with `statistics=true`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub statistics: BTreeMap<String, BucketStatistics>,
    /// Members that are up, and did not report their statistics or are still counting their keys after a start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uncounted: Vec<String>,
}

/// The settings of a bucket that has been ensured.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct EnsuredBucket {
    #[serde(flatten)]
    pub(crate) details: BucketDetails,
    /// Whether a majority of the members has the settings. If not, the node is cut off, and they may be outdated.
    pub(crate) confirmed: bool,
}

impl BucketList {
    /// Fails if a bucket may be missing.
    pub(crate) fn check_complete(&self) -> Result<(), Error> {
        if self.incomplete.is_empty() {
            return Ok(());
        }
        let detail = format!(
            "cannot list all buckets, because {} did not answer, or did not finish the search; retry, or allow gaps",
            self.incomplete.join(", ")
        );
        Err(Error::refused(ErrorCode::QuorumUnavailable, detail).with_reason(ErrorReason::IncompleteListing))
    }
}

/// Precondition for changing a bucket.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Precondition {
    /// Entity tag the bucket must have (`If-Match`). `*` matches any configured bucket.
    pub matches: Option<String>,
    /// Whether the bucket must be unconfigured (`If-None-Match: *`).
    pub absent: bool,
}

impl Precondition {
    /// Checks the precondition against the bucket's `etag`, which is `None` if it is not configured. If `replaces` is
    /// set, changing a configured bucket requires a tag.
    pub fn check(&self, bucket: &Bucket, etag: Option<&str>, replaces: bool) -> Result<(), Error> {
        let failed = |detail: String| Err(Error::refused(ErrorCode::PreconditionFailed, detail));
        match (etag, &self.matches) {
            (Some(_), _) if self.absent => failed(format!("bucket {bucket} is already configured")),
            (None, Some(_)) => failed(format!("bucket {bucket} is not configured")),
            (Some(etag), Some(known)) if known != "*" && known != etag => failed(format!(
                "bucket {bucket} has changed since it was read (its ETag is now \"{etag}\"); read it again and \
                 retry"
            )),
            (Some(etag), None) if replaces => {
                let detail = format!(
                    "bucket {bucket} is already configured; to avoid overwriting a concurrent change, send \
                     If-Match with the ETag you read (currently \"{etag}\")"
                );
                Err(Error::refused(ErrorCode::PreconditionRequired, detail))
            }
            _ => Ok(()),
        }
    }
}

/// The options of a purge.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct PurgeOptions {
    /// Whether to delete the bucket's settings too.
    pub delete_settings: bool,
    /// Whether to go on although unreachable members could acknowledge quorum writes. Such writes become stranded keys.
    pub ignore_unreachable: bool,
}

impl PurgeOptions {
    /// Sets whether to delete the bucket's settings too.
    #[must_use]
    pub const fn delete_settings(self, delete_settings: bool) -> Self {
        Self { delete_settings, ..self }
    }

    /// Sets whether to go on without the unreachable members.
    #[must_use]
    pub const fn ignore_unreachable(self, ignore_unreachable: bool) -> Self {
        Self { ignore_unreachable, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updating_a_configured_bucket_requires_a_matching_etag() {
        let b = Bucket::new("b").unwrap();
        let code = |guard: Precondition, etag, replaces| guard.check(&b, etag, replaces).map_err(|error| error.code);
        let matches = |tag: &str| Precondition { matches: Some(tag.into()), absent: false };
        let absent = Precondition { matches: None, absent: true };
        assert_eq!(code(Precondition::default(), None, true), Ok(()));
        assert_eq!(code(Precondition::default(), Some("x"), true), Err(ErrorCode::PreconditionRequired));
        assert_eq!(code(Precondition::default(), Some("x"), false), Ok(()));
        assert_eq!(code(matches("x"), Some("x"), true), Ok(()));
        assert_eq!(code(matches("*"), Some("x"), true), Ok(()));
        assert_eq!(code(matches("y"), Some("x"), false), Err(ErrorCode::PreconditionFailed));
        assert_eq!(code(matches("*"), None, true), Err(ErrorCode::PreconditionFailed));
        assert_eq!(code(absent.clone(), Some("x"), true), Err(ErrorCode::PreconditionFailed));
        assert_eq!(code(absent, None, true), Ok(()));
    }
}
