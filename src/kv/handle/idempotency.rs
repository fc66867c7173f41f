//! A handle whose writes an application can repeat.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;

use super::BucketHandle;
use crate::kv::{Error, Kv, KvWrapper, WriteAnswer, WriteRequest};
use crate::platform::env::{BoxFuture, Clock, Moment};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, ObjectId};

impl<C> BucketHandle<C> {
    /// Returns a handle for one write and its repeats, which apply once. `key` has 1 to 255 bytes.
    ///
    /// Repeat the write through this handle or its clones, which know the age of the first attempt. If the cluster cannot
    /// remember that far back, the repeat then fails instead of applying twice. A different write to the same key fails.
    ///
    /// A call that reads before it writes would differ each time, so it cannot be repeated: `update`, `update_atomically`,
    /// `transaction`, `lock`, and a put or delete that needs a context.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// let accounts = quorate::BucketHandle::new(quorate::MockKv::default(), "accounts")?;
    /// accounts.ensure(serde_json::json!({"mode": "linearizable"})).await?;
    /// let payment = accounts.idempotency_key("payment 17");
    /// assert_eq!(payment.increment("ada", 100).await?, 100);
    /// assert_eq!(payment.increment("ada", 100).await?, 100);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn idempotency_key(&self, key: impl Into<Bytes>) -> Self {
        let kv = Arc::clone(&self.kv);
        let kv =
            Arc::new(Idempotent { kv, key: key.into(), clock: self.kv.environment().clock, began: Mutex::default() });
        Self { kv, has_idempotency_key: true, batches: None, ..self.clone() }
    }

    /// Refuses a `call` whose request depends on what it has read, if the handle promises that it can be repeated.
    pub(super) fn reject_idempotency_key(&self, call: &str) -> Result<(), Error> {
        if self.has_idempotency_key {
            let detail =
                format!("{call} reads first, so a repeat would differ; use a handle without an idempotency key");
            return Err(Error::bad_parameter(detail));
        }
        Ok(())
    }
}

/// Gives each write the idempotency key, and each repeat its age.
struct Idempotent {
    kv: Arc<dyn Kv>,
    key: Bytes,
    clock: Arc<dyn Clock>,
    /// The first attempt on each object.
    began: Mutex<BTreeMap<ObjectId, Moment>>,
}

impl KvWrapper for Idempotent {
    fn wrapped(&self) -> &(impl Kv + ?Sized) {
        &*self.kv
    }

    fn wrap_submit(&self, mut request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        if request.options.idempotency_key.is_none() {
            request.options.idempotency_key = Some(self.key.clone());
            match self.began.lock().entry(request.id.clone()) {
                Entry::Occupied(first) => request.retry_age = Some(first.get().elapsed(&*self.clock)),
                Entry::Vacant(first) => _ = first.insert(Moment::now(&*self.clock)),
            }
        }
        self.kv.submit(request)
    }

    fn wrap_local_hit(&self, bucket: &Bucket, key: &[u8]) -> Option<Bytes> {
        self.kv.local_hit(bucket, key)
    }
}
