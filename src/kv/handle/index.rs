//! Manages a bucket's secondary indexes.

use std::time::Duration;

use super::{BucketHandle, HandleError};
use crate::kv::defaults::CONFIGURE_TIMEOUT;
use crate::kv::index::indexes_of;
use crate::kv::streams::clock_of;
use crate::kv::{Error, ErrorCode, IndexSpec, IndexStatus, Outcome};
use crate::protocol::pacing::Backoff;

/// Time for which a handle without a timeout waits for a build.
const BUILD_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_BACKOFF: Backoff = Backoff { base: Duration::from_millis(10), cap: Duration::from_secs(1) };

impl<C> BucketHandle<C> {
    /// Creates an index if needed, and waits until it answers [queries](Self::query) at the bucket's `r`. Call this at
    /// startup: if the index exists, it needs neither a majority nor the manage right. It fails if another definition
    /// has the name.
    ///
    /// The wait ends after the handle's [`timeout`](Self::timeout), or else ten minutes. The build then continues.
    pub async fn ensure_index(&self, name: &str, spec: IndexSpec) -> Result<IndexStatus, HandleError> {
        let indexes = indexes_of(&*self.kv)?;
        let clock = clock_of(&*self.kv);
        let began = clock.now();
        let timeout = self.overrides.timeout.unwrap_or(BUILD_TIMEOUT);
        let is_wanted =
            |index: &IndexStatus| index.name == name && index.fields == spec.fields && index.scope == spec.scope;

        let mut outcome = Outcome::NotApplied;
        let mut polls = 0;
        loop {
            let all = indexes.indexes(self.bucket.clone(), CONFIGURE_TIMEOUT).await;
            match all.map_err(|error| Error { outcome, ..error })?.into_iter().find(is_wanted) {
                Some(index) if index.ready => return Ok(index),
                _ if polls > 0 && clock.now().since(began) >= timeout => break,
                Some(index) => index.check_can_become_ready().map_err(|error| Error { outcome, ..error })?,
                None => {
                    indexes.create_index(self.bucket.clone(), name.to_owned(), spec.clone(), CONFIGURE_TIMEOUT).await?;
                    outcome = Outcome::Applied;
                }
            }

            if polls > 0 {
                clock.sleep(POLL_BACKOFF.ceiling(polls)).await;
            }
            polls += 1;
        }

        let detail = format!(
            "too few replicas have built index {name} after {timeout:?}; the build continues, see `quorate index show {} \
             {name}`",
            self.bucket
        );
        Err(Error::new(ErrorCode::QuorumUnavailable, outcome, detail).into())
    }

    /// Returns the bucket's indexes in the order of their names, with each member's progress.
    pub async fn indexes(&self) -> Result<Vec<IndexStatus>, HandleError> {
        let timeout = self.overrides.timeout.unwrap_or(CONFIGURE_TIMEOUT);
        Ok(indexes_of(&*self.kv)?.indexes(self.bucket.clone(), timeout).await?)
    }

    /// Removes an index. Fails with [`ErrorCode::NotKnown`] if there is none of that name.
    pub async fn drop_index(&self, name: &str) -> Result<(), HandleError> {
        Ok(indexes_of(&*self.kv)?.drop_index(self.bucket.clone(), name.to_owned(), CONFIGURE_TIMEOUT).await?)
    }
}
