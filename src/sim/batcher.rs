//! Turns simultaneous requests into one batch, so that a workload checks each item like a single request.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;

use super::workload::Nodes;
use crate::kv::batch::{BatchItem, BatchResult, BatchSlots, run_items_with};
use crate::kv::cache::{Lease, LeaseUpdate};
use crate::kv::{
    BucketChange, BucketDefaults, ChangeOptions, ChangePage, Confirmation, Error, ErrorCode, IndexKv, KeyPage, Kv,
    ListOptions, Outcome, ReadAnswer, ReadOptions, TransactionAnswer, TransactionRequest, WatchKv, WriteAnswer,
    WriteRequest,
};
use crate::platform::env::{BoxFuture, Clock};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, ObjectId};

/// Time for which a request waits for others.
const GATHERING_TIME: Duration = Duration::from_micros(10);
/// Fewer than a node has, so that the largest batches of a workload run out of them.
const SLOTS: usize = 12;

/// A client whose simultaneous reads and writes run as those of an HTTP batch do.
pub struct Batcher {
    nodes: Nodes,
    node: u32,
    clock: Arc<dyn Clock>,
    slots: BatchSlots,
    waiting: Mutex<Vec<(BatchItem, oneshot::Sender<BatchResult>)>>,
    largest_batch: AtomicUsize,
}

impl std::fmt::Debug for Batcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Batcher").field("largest_batch", &self.largest_batch()).finish_non_exhaustive()
    }
}

impl Batcher {
    /// Creates a client of one node.
    #[must_use]
    pub fn new(nodes: Nodes, node: u32, clock: Arc<dyn Clock>) -> Self {
        Self {
            nodes,
            node,
            clock,
            slots: BatchSlots::new(SLOTS),
            waiting: Mutex::default(),
            largest_batch: AtomicUsize::new(0),
        }
    }

    /// Returns the number of items in the largest batch so far.
    #[must_use]
    pub fn largest_batch(&self) -> usize {
        self.largest_batch.load(Ordering::Relaxed)
    }

    fn connect(&self) -> Result<Arc<dyn Kv>, Error> {
        (self.nodes)(self.node).ok_or_else(|| Error::refused(ErrorCode::Unreachable, "the node is not running"))
    }

    /// The first request to wake runs the batch for all.
    async fn send(&self, item: BatchItem) -> Result<BatchResult, Error> {
        let kv = self.connect()?;
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().push((item, sender));
        self.clock.sleep(GATHERING_TIME).await;
        let (items, senders): (Vec<_>, Vec<_>) = self.waiting.lock().drain(..).unzip();
        self.largest_batch.fetch_max(items.len(), Ordering::Relaxed);
        let results = run_items_with(&*kv, &*self.clock, items, &self.slots, &[], |_| true).await?;
        assert_eq!(results.len(), senders.len(), "each item has one result");
        senders.into_iter().zip(results).for_each(|(sender, result)| drop(sender.send(result)));
        receiver.await.map_err(|_| Error::new(ErrorCode::Unreachable, Outcome::Unknown, "the batch was abandoned"))
    }
}

impl Kv for Batcher {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        Box::pin(async move {
            match self.send(BatchItem::Read(id, options)).await? {
                BatchResult::Read(result) => result,
                BatchResult::Wrote(_) => panic!("a read got the result of a write"),
            }
        })
    }

    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        Box::pin(async move {
            match self.send(BatchItem::Write(request)).await? {
                BatchResult::Wrote(result) => result,
                BatchResult::Read(_) => panic!("a write got the result of a read"),
            }
        })
    }

    fn list(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>> {
        Box::pin(async move { self.connect()?.list(bucket, options).await })
    }

    fn transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        Box::pin(async move { self.connect()?.transact(request).await })
    }

    fn changes(&self, bucket: Bucket, options: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>> {
        Box::pin(async move { self.connect()?.changes(bucket, options).await })
    }

    fn bucket_defaults(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        Box::pin(async move { self.connect()?.bucket_defaults(bucket, timeout).await })
    }

    fn change_bucket(&self, bucket: Bucket, change: BucketChange) -> BoxFuture<'_, Result<Confirmation, Error>> {
        Box::pin(async move { self.connect()?.change_bucket(bucket, change).await })
    }

    fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        let kv = self.connect();
        Box::pin(async move { kv?.update_lease(id, lease, update).await })
    }

    fn as_watch(&self) -> Option<&dyn WatchKv> {
        None
    }

    fn as_indexes(&self) -> Option<&dyn IndexKv> {
        None
    }
}
