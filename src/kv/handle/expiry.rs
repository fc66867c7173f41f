//! A handle's operations that keep a key's expiry, or change nothing else.

use super::{BucketHandle, Codec, HandleError, Overrides, sole_of};
use crate::kv::{BucketDefaults, Error, ErrorReason, Lifetime, Outcome, WriteAnswer, WriteRequest};

impl<C> BucketHandle<C> {
    /// Returns a handle whose puts, increments and patches keep the expiry of a key that has a value. Its
    /// [`ttl`](Self::ttl), or the bucket's, then applies only to a new key. Locks and transactions ignore this.
    ///
    /// ```
    /// use std::time::Duration;
    /// use quorate::{BucketHandle, MockKv};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// let limits = BucketHandle::new(MockKv::default(), "limits")?.ttl(Duration::from_secs(60)).keep_ttl();
    /// limits.ensure(serde_json::json!({"mode": "counter"})).await?;
    /// // The count starts again a minute after its first increment.
    /// let is_allowed = limits.increment("ada", 1).await? <= 100;
    /// # assert!(is_allowed);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn keep_ttl(&self) -> Self {
        self.with(Overrides { keep_ttl: true, ..self.overrides })
    }

    /// Makes the key's value expire after the handle's [`ttl`](Self::ttl), or else the bucket's, without sending the value.
    /// Returns `false` if the key has none. A touch never revives a key, and never undoes a concurrent write.
    pub async fn touch(&self, key: &str) -> Result<bool, HandleError> {
        Ok(self.submit_touch(key, false).await?.is_some())
    }

    /// Returns `None` if the key has no value.
    async fn submit_touch(&self, key: &str, return_body: bool) -> Result<Option<WriteAnswer>, HandleError> {
        let defaults = self.write_defaults().await?;
        let mut request = WriteRequest::touch(self.id(key)?).with_options(self.overrides.write(defaults));
        request.options.return_body = return_body;
        self.read_current_expiry(&mut request, defaults).await?;

        match self.kv.submit(self.overrides.apply_to(request)).await {
            Ok(answer) => Ok(Some(answer)),
            Err(error) if error.reason() == Some(ErrorReason::NoValue) && error.outcome == Outcome::NotApplied => {
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Like [`touch`](Self::touch), but removes the expiry.
    pub async fn persist(&self, key: &str) -> Result<bool, HandleError> {
        self.with::<C>(Overrides { ttl: Lifetime::Forever, ..self.overrides }).touch(key).await
    }

    /// Gives a write the floor with which it finds every value that this handle is certain to read.
    pub(super) async fn read_current_expiry(
        &self,
        request: &mut WriteRequest,
        defaults: BucketDefaults,
    ) -> Result<(), Error> {
        if !defaults.is_store {
            return Ok(());
        }

        let reads = self.overrides.context_read(defaults);
        if let Some(found) = reads.read_at_r(&*self.kv, &request.id, self.overrides.read(defaults)).await? {
            request.options.floor = Some(found.floor);
        }
        Ok(())
    }
}

impl<C: Codec> BucketHandle<C> {
    /// Like [`touch`](Self::touch), but returns the key's value as [`get`](Self::get) does, in the same request.
    pub async fn get_and_touch(&self, key: &str) -> Result<Option<C::Item>, HandleError> {
        let siblings = self.submit_touch(key, true).await?.and_then(|answer| answer.siblings).unwrap_or_default();
        let values = siblings.into_iter().filter_map(|sibling| Some(sibling.value?.bytes));
        sole_of(key, values.collect())?.map(|bytes| Self::decode(key, bytes)).transpose()
    }
}
