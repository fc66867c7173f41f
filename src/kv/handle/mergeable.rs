//! Typed handles for buckets of counters, sets and maps.

use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{BucketHandle, Codec, Counter, HandleError, Map, Set, sole_value};
use crate::kv::{ContextToken, Error, ErrorCode, Outcome, Update, WriteOptions, WriteRequest};

impl BucketHandle {
    /// Returns a handle for a bucket with `mode=counter`.
    ///
    /// ```
    /// use quorate::{BucketHandle, MockKv};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// let likes = BucketHandle::new(MockKv::default(), "likes")?.counters();
    /// likes.ensure(serde_json::json!({"mode": "counter"})).await?;
    /// likes.increment("post-1", 2).await?;
    /// assert_eq!(likes.get("post-1").await?, Some(2));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn counters(&self) -> BucketHandle<Counter> {
        self.with(self.overrides)
    }

    /// Returns a handle for a bucket with `mode=set`.
    #[must_use]
    pub fn sets(&self) -> BucketHandle<Set> {
        self.with(self.overrides)
    }

    /// Returns a handle for a bucket with `mode=map`. It decodes a whole map as `T`: a struct, or a map type such as
    /// `BTreeMap<String, i64>`.
    #[must_use]
    pub fn maps<T: Serialize + DeserializeOwned>(&self) -> BucketHandle<Map<T>> {
        self.with(self.overrides)
    }
}

impl BucketHandle<Set> {
    /// Adds a member and returns the new set.
    pub async fn add(&self, key: &str, member: &str) -> Result<BTreeSet<String>, HandleError> {
        self.patch(key, Update::new().insert(member)).await
    }

    /// Removes a member and returns the new set. A concurrent add wins.
    pub async fn remove(&self, key: &str, member: &str) -> Result<BTreeSet<String>, HandleError> {
        self.patch(key, Update::new().remove(member)).await
    }
}

impl<T: Serialize + DeserializeOwned> BucketHandle<Map<T>> {
    /// Sets a field and returns the new map. Of concurrent values, the later wins.
    pub async fn set(&self, key: &str, field: &str, value: &(impl Serialize + ?Sized)) -> Result<T, HandleError> {
        self.patch(key, Update::new().set(field, value).map_err(|error| HandleError::Encode(error.into()))?).await
    }

    /// Adds `amount` to a field, starting from 0, and returns the new map.
    pub async fn increment_field(&self, key: &str, field: &str, amount: i64) -> Result<T, HandleError> {
        self.patch(key, Update::new().increment_field(field, amount)).await
    }

    /// Removes a field and returns the new map. A concurrent update wins.
    pub async fn remove(&self, key: &str, field: &str) -> Result<T, HandleError> {
        self.patch(key, Update::new().remove(field)).await
    }
}

impl<C: Codec> BucketHandle<C> {
    /// Updates a counter, set or map and returns its new value. A remove covers what a read at the write level sees.
    pub async fn patch(&self, key: &str, update: Update) -> Result<C::Item, HandleError> {
        self.submit_update(key, update, None).await
    }

    /// Like [`patch`](Self::patch), but a remove covers only what the read that returned `context` saw.
    pub async fn patch_with_context(
        &self,
        key: &str,
        update: Update,
        context: ContextToken,
    ) -> Result<C::Item, HandleError> {
        self.submit_update(key, update, Some(context)).await
    }

    /// Returns the key's value, and the context to pass to [`patch_with_context`](Self::patch_with_context).
    pub async fn get_with_context(&self, key: &str) -> Result<(Option<C::Item>, ContextToken), HandleError> {
        let found = self.read(key).await?;
        let context = found.context.clone();
        Ok((sole_value(key, found)?.map(|bytes| Self::decode(key, bytes)).transpose()?, context))
    }

    async fn submit_update(
        &self,
        key: &str,
        update: Update,
        context: Option<ContextToken>,
    ) -> Result<C::Item, HandleError> {
        let id = self.id(key)?;
        let defaults = self.write_defaults().await?;
        let mut options = WriteOptions { context, ..self.overrides.write(defaults) };
        if update.removes() && options.context.is_none() {
            let reads = self.overrides.context_read(defaults);
            Box::pin(self.read_before_write(&id, reads, &mut options, defaults)).await?;
        }
        let request = self.overrides.apply_to(WriteRequest::update(id, update).with_options(options));
        let value = self.kv.submit(request).await?.siblings.into_iter().flatten().find_map(|sibling| sibling.value);
        let missing = || Error::new(ErrorCode::Internal, Outcome::Applied, "the response to a patch has no value");
        Self::decode(key, value.ok_or_else(missing)?.bytes)
    }
}
