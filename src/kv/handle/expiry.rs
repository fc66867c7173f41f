//! A handle's operations that keep a key's expiry, or change nothing else.

use super::{BucketHandle, HandleError, Overrides};
use crate::kv::{BucketDefaults, Error, ErrorReason, Lifetime, Outcome, WriteRequest};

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
        let defaults = self.write_defaults().await?;
        let mut request = WriteRequest::touch(self.id(key)?).with_options(self.overrides.write(defaults));
        self.read_current_expiry(&mut request, defaults).await?;

        match self.kv.submit(self.overrides.apply_to(request)).await {
            Ok(_) => Ok(true),
            Err(error) if error.reason() == Some(ErrorReason::NoValue) && error.outcome == Outcome::NotApplied => {
                Ok(false)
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
