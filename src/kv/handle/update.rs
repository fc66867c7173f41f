//! Reads a key's concurrent versions, and replaces them with a value that is computed from them.

use super::atomic::CONFLICT_BACKOFF;
use super::{BucketHandle, Codec, HandleError, values};
use crate::kv::cache::NO_HISTORY;
use crate::kv::inheritance::Inheritance;
use crate::kv::{Condition, Error, ErrorCode, Outcome, ReadAnswer, WriteOptions, WriteRequest};

/// The state of a key, for [`BucketHandle::entry`] and [`BucketHandle::update_entry`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyEntry<T> {
    /// The concurrent values, newest first.
    pub values: Vec<T>,
    /// Whether a delete was concurrent with the values, and therefore did not remove them.
    pub has_concurrent_delete: bool,
}

impl<C: Codec> BucketHandle<C> {
    /// Like [`siblings`](Self::siblings), but also shows a delete that was concurrent with the values.
    pub async fn entry(&self, key: &str) -> Result<KeyEntry<C::Item>, HandleError> {
        Self::decode_entry(key, self.read(key).await?)
    }

    /// Reads the key, passes its values to `merge`, and replaces exactly those with the result, which it returns.
    ///
    /// `merge` receives no value for a missing key, and several, newest first, after concurrent writes. In a bucket with
    /// siblings, concurrent updates both succeed, and the next one merges their results. In a linearizable bucket, or a cache
    /// without a source, a clone of `merge` runs again if another client has written first. A cache with an origin refuses it.
    /// In a bucket with `order_by`, a higher value stays, and is returned instead.
    ///
    /// The result keeps the metadata and content type of the newest value. It expires when the last of the values would
    /// have, or after the bucket's `ttl` if that is later. A [`ttl`](Self::ttl) of the handle replaces both.
    pub async fn update(
        &self,
        key: &str,
        merge: impl FnOnce(Vec<C::Item>) -> C::Item + Clone,
    ) -> Result<C::Item, HandleError> {
        self.update_entry(key, move |entry| merge(entry.values)).await
    }

    /// Like [`update`](Self::update), but `merge` also sees a delete that was concurrent with the values.
    pub async fn update_entry(
        &self,
        key: &str,
        merge: impl FnOnce(KeyEntry<C::Item>) -> C::Item + Clone,
    ) -> Result<C::Item, HandleError> {
        self.reject_idempotency_key("update")?;
        let id = self.id(key)?;
        let mut conflicts = 0;
        loop {
            let defaults = self.write_defaults().await?;
            // The result must not come from fewer versions than the read level promises.
            let reads = self.overrides.context_read(defaults).may_miss_if(false);
            let read = || Box::pin(reads.read(&*self.kv, &id, self.overrides.read(defaults)));
            let found = read().await?;

            let inherited = Inheritance::of(&found.siblings);
            let condition = condition_in_cache(&found);
            let options = WriteOptions { context: Some(found.context.clone()), ..self.overrides.write(defaults) };
            let merged = merge.clone()(Self::decode_entry(key, found)?);
            let value = inherited.describe_encoded(C::encode(&merged).map_err(HandleError::Encode)?);

            let request = WriteRequest { condition, ..WriteRequest::put(id.clone(), value).with_options(options) };
            let request = inherited.apply_expiry(request);
            let written = match condition {
                Some(_) => self.kv.submit(self.overrides.apply_to(request)).await.map(|_| true),
                None => self.put_or_delete(request).await,
            };

            // In a linearizable bucket, the context is the condition.
            let is_conditional = condition.is_some() || defaults.max_clock_drift.is_some();
            let has_lost =
                |error: &Error| error.code == ErrorCode::PreconditionFailed && error.outcome == Outcome::NotApplied;
            match written {
                Ok(true) => return Ok(merged),
                Ok(false) => return Self::decode_winner(key, read().await),
                Err(error) if is_conditional && has_lost(&error) => {}
                Err(error) => return Err(error.into()),
            }

            let env = self.kv.environment();
            env.clock.sleep(env.backoff(CONFLICT_BACKOFF, conflicts)).await;
            conflicts = conflicts.saturating_add(1);
        }
    }

    /// Returns the value that has superseded an update.
    fn decode_winner(key: &str, read: Result<ReadAnswer, Error>) -> Result<C::Item, HandleError> {
        // The read's own error would say that nothing was applied, although an earlier attempt of the put may have been.
        let superseded = |source| HandleError::Superseded { key: key.to_owned(), source };
        let found = read.map_err(|error| superseded(Some(Box::new(error))))?;
        Self::decode(key, values(found).next().ok_or_else(|| superseded(None))?)
    }

    fn decode_entry(key: &str, found: ReadAnswer) -> Result<KeyEntry<C::Item>, HandleError> {
        let has_concurrent_delete = found.siblings.iter().any(|sibling| sibling.value.is_none());
        let values = values(found).map(|bytes| Self::decode(key, bytes)).collect::<Result<_, _>>()?;
        Ok(KeyEntry { values, has_concurrent_delete })
    }
}

/// Returns the condition that the key is still as it was `found`, if its bucket is a cache without a backing bucket. Such a cache
/// ignores contexts.
fn condition_in_cache(found: &ReadAnswer) -> Option<Condition> {
    let is_unchanged = || found.etag.map_or(Condition::Absent, |etag| Condition::Version(etag.version()));
    (found.context.0 == NO_HISTORY).then(is_unchanged)
}
