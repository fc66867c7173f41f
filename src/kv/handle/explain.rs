//! A handle that shows which replicas its requests contacted.

use std::sync::Arc;

use futures_util::TryFutureExt as _;

use super::BucketHandle;
use crate::kv::{Error, Kv, KvWrapper, ReadAnswer, ReadOptions, WriteAnswer, WriteRequest};
use crate::platform::env::BoxFuture;
use crate::protocol::quorum::Explain;
use crate::protocol::types::ObjectId;

impl<C> BucketHandle<C> {
    /// Returns a handle that calls `hook` with the node's report on each successful read or write of a single key, including
    /// a read before a write. Its reads skip a near cache. The hook must not block.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// let carts = quorate::BucketHandle::new(quorate::MockKv::default(), "carts")?;
    /// carts.explain(|report| println!("{:?}", report.replicas)).get("ada").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn explain(&self, hook: impl Fn(&Explain) + Send + Sync + 'static) -> Self {
        let kv = Arc::new(Explained { kv: Arc::clone(&self.kv), hook: Box::new(hook) });
        Self { kv, skips_local_hits: true, batches: None, ..self.clone() }
    }
}

struct Explained {
    kv: Arc<dyn Kv>,
    hook: Box<dyn Fn(&Explain) + Send + Sync>,
}

impl KvWrapper for Explained {
    fn wrapped(&self) -> &(impl Kv + ?Sized) {
        &*self.kv
    }

    fn wrap_get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        let read = self.kv.get(id, ReadOptions { explain: true, ..options });
        Box::pin(read.inspect_ok(|answer| answer.explain.iter().for_each(&self.hook)))
    }

    fn wrap_submit(&self, mut request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        request.options.explain = true;
        Box::pin(self.kv.submit(request).inspect_ok(|answer| answer.explain.iter().for_each(&self.hook)))
    }
}
