//! A handle's atomic operations, for linearizable buckets and caches without a source.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{BucketHandle, Codec, HandleError, Json, sole_value};
use crate::kv::inheritance::Inheritance;
use crate::kv::{
    Condition, ETag, Error, ErrorCode, Lifetime, Outcome, ReadOptions, Value, Version, WriteAnswer, WriteRequest,
};
use crate::protocol::pacing::Backoff;
use crate::protocol::quorum::Level;
use crate::protocol::types::Wall;

/// Delay before an update that lost to another writer tries again.
pub(super) const CONFLICT_BACKOFF: Backoff =
    Backoff { base: Duration::from_millis(1), cap: Duration::from_millis(100) };

/// A key's value, as a quorum has it.
pub(super) struct Versioned {
    pub(super) bytes: Bytes,
    pub(super) version: Version,
    pub(super) inherited: Inheritance,
}

impl Versioned {
    /// Returns the condition that the key is still in the state that was `read`.
    pub(super) fn unchanged(read: Option<&Self>) -> Condition {
        read.map_or(Condition::Absent, |read| Condition::Version(read.version))
    }
}

impl BucketHandle {
    /// Stores a value and returns its version, or fails with [`HandleError::ConditionFailed`] if the key has a value.
    pub async fn put_if_absent(&self, key: &str, value: impl Into<Value>) -> Result<Version, HandleError> {
        self.put_if(key, Condition::Absent, value.into()).await
    }

    /// Replaces the key's value and returns the new version, or fails with [`HandleError::ConditionFailed`] if it has none.
    pub async fn put_if_exists(&self, key: &str, value: impl Into<Value>) -> Result<Version, HandleError> {
        self.put_if(key, Condition::Exists, value.into()).await
    }

    /// Replaces the value that has version `expected` and returns the new version, or fails with
    /// [`HandleError::ConditionFailed`].
    ///
    /// ```
    /// use quorate::{BucketHandle, HandleError, MockKv};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), HandleError> {
    /// let names = BucketHandle::new(MockKv::default(), "names")?;
    /// names.ensure(serde_json::json!({"mode": "linearizable"})).await?;
    /// let first = names.put_if_absent("ada", "user 1").await?;
    /// names.compare_and_set("ada", first, "user 2").await?;
    /// let stale = names.compare_and_set("ada", first, "user 3").await;
    /// assert!(matches!(stale, Err(HandleError::ConditionFailed { .. })));
    /// # Ok(()) }
    /// ```
    pub async fn compare_and_set(
        &self,
        key: &str,
        expected: Version,
        value: impl Into<Value>,
    ) -> Result<Version, HandleError> {
        self.put_if(key, Condition::Version(expected), value.into()).await
    }
}

impl<T: Serialize + DeserializeOwned> BucketHandle<Json<T>> {
    /// Stores `value` as JSON and returns its version, or fails with [`HandleError::ConditionFailed`] if the key has a
    /// value.
    pub async fn put_if_absent(&self, key: &str, value: &T) -> Result<Version, HandleError> {
        self.put_if(key, Condition::Absent, Json::<T>::encode(value).map_err(HandleError::Encode)?).await
    }

    /// Replaces the key's value and returns the new version, or fails with [`HandleError::ConditionFailed`] if it has none.
    pub async fn put_if_exists(&self, key: &str, value: &T) -> Result<Version, HandleError> {
        self.put_if(key, Condition::Exists, Json::<T>::encode(value).map_err(HandleError::Encode)?).await
    }

    /// Replaces the value that has version `expected` and returns the new version, or fails with
    /// [`HandleError::ConditionFailed`].
    pub async fn compare_and_set(&self, key: &str, expected: Version, value: &T) -> Result<Version, HandleError> {
        self.put_if(key, Condition::Version(expected), Json::<T>::encode(value).map_err(HandleError::Encode)?).await
    }
}

impl<C: Codec> BucketHandle<C> {
    /// Returns the key's value and the version to pass to `compare_and_set`. It reads a quorum whatever the handle's
    /// level, and bypasses a near cache.
    pub async fn get_with_version(&self, key: &str) -> Result<Option<(C::Item, Version)>, HandleError> {
        let Some(read) = self.read_versioned(key).await? else { return Ok(None) };
        Ok(Some((Self::decode(key, read.bytes)?, read.version)))
    }

    /// Replaces the key's value with the result of `change`, and returns that result. If `change` returns `None`,
    /// nothing is written. The result keeps the expiry and metadata, as in [`update`](Self::update).
    ///
    /// If another client writes first, `change` is called again with the newer value, without a limit. A write whose
    /// [outcome](HandleError::outcome) is unknown is never repeated, so the change applies at most once.
    ///
    /// ```
    /// use quorate::{BucketHandle, MockKv};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// let stock = BucketHandle::new(MockKv::default(), "stock")?.json::<u32>();
    /// stock.ensure(serde_json::json!({"mode": "linearizable"})).await?;
    /// stock.increment("tea", 3).await?;
    /// assert_eq!(stock.update_atomically("tea", |left| left?.checked_sub(2)).await?, Some(1));
    /// assert_eq!(stock.update_atomically("tea", |left| left?.checked_sub(2)).await?, None);
    /// # Ok(()) }
    /// ```
    pub async fn update_atomically(
        &self,
        key: &str,
        mut change: impl FnMut(Option<C::Item>) -> Option<C::Item>,
    ) -> Result<Option<C::Item>, HandleError> {
        self.reject_idempotency_key("update_atomically")?;
        let mut conflicts = 0;
        loop {
            let read = self.read_versioned(key).await?;
            let condition = Versioned::unchanged(read.as_ref());
            let (bytes, inherited) = read.map(|read| (read.bytes, read.inherited)).unzip();
            let current = bytes.map(|bytes| Self::decode(key, bytes)).transpose()?;
            let Some(changed) = change(current) else { return Ok(None) };

            let inherited = inherited.unwrap_or_default();
            let value = inherited.describe_encoded(C::encode(&changed).map_err(HandleError::Encode)?);
            let mut request = WriteRequest::put(self.id(key)?, value).with_condition(condition);
            request.options.ttl = self.overrides.ttl;
            match self.submit(key, inherited.apply_expiry(request)).await {
                Err(HandleError::ConditionFailed { .. }) => {}
                result => return result.map(|_| Some(changed)),
            }

            let env = self.kv.environment();
            env.clock.sleep(env.backoff(CONFLICT_BACKOFF, conflicts)).await;
            conflicts = conflicts.saturating_add(1);
        }
    }
}

impl<C> BucketHandle<C> {
    /// Adds `amount` to the key's decimal value, starting from 0, and returns the sum. The key keeps its expiry unless
    /// the handle has a [`ttl`](Self::ttl) and does not [keep it](Self::keep_ttl). A client retries after a lost response.
    /// If the key is too busy to remember the first attempt, the increment fails with an unknown outcome.
    pub async fn increment(&self, key: &str, amount: i64) -> Result<i64, HandleError> {
        Ok(self.increment_with_expiry(key, amount).await?.0)
    }

    /// Like [`increment`](Self::increment), but also returns the time at which the sum expires, if it does.
    pub async fn increment_with_expiry(&self, key: &str, amount: i64) -> Result<(i64, Option<Wall>), HandleError> {
        let answer = self.submit(key, WriteRequest::increment(self.id(key)?, amount)).await?;
        let missing = || Error::new(ErrorCode::Internal, Outcome::Applied, "the response to an increment has no sum");
        Ok((answer.sum().ok_or_else(missing)?, answer.expires_at))
    }

    /// Deletes the value that has version `expected`, or fails with [`HandleError::ConditionFailed`].
    pub async fn compare_and_delete(&self, key: &str, expected: Version) -> Result<(), HandleError> {
        let request = WriteRequest::delete(self.id(key)?).with_condition(Condition::Version(expected));
        self.submit(key, request).await.map(drop)
    }

    pub(super) async fn read_versioned(&self, key: &str) -> Result<Option<Versioned>, HandleError> {
        let defaults = self.defaults().await?;
        let options = ReadOptions { r: Level::Quorum, ..self.overrides.read(defaults) };
        let found = self.kv.get(self.id(key)?, options).await?;

        let version = found.etag.map(ETag::version);
        let inherited = Inheritance::of(&found.siblings);
        Ok(sole_value(key, found)?.zip(version).map(|(bytes, version)| Versioned { bytes, version, inherited }))
    }

    pub(super) async fn put_if(&self, key: &str, condition: Condition, value: Value) -> Result<Version, HandleError> {
        let request = WriteRequest::put(self.id(key)?, value).with_condition(condition);
        Ok(self.submit(key, request).await?.etag.version())
    }

    async fn submit(&self, key: &str, mut request: WriteRequest) -> Result<WriteAnswer, HandleError> {
        request.options = self.overrides.write(self.write_defaults().await?);
        if request.is_delete() {
            request.options.ttl = Lifetime::UNSPECIFIED;
        }
        self.kv.submit(self.overrides.apply_to(request)).await.map_err(|error| match (error.code, error.outcome) {
            // With an unknown outcome, the condition may have failed because an earlier attempt was applied.
            (ErrorCode::PreconditionFailed, Outcome::NotApplied) => {
                let value = error.current_value().and_then(|current| Some(current.value.as_ref()?.bytes.clone()));
                HandleError::ConditionFailed {
                    key: key.into(),
                    current: error.current_version(),
                    value: value.map(crate::kv::Redacted),
                }
            }
            _ => error.into(),
        })
    }
}
