//! Batches: several operations run concurrently in one call, each with its own result.
//!
//! **Batches are not atomic.** Each operation succeeds or fails independently. Operations on one object run in order, and
//! after one with an unknown outcome the others fail without being sent. [`batch`] works on any [`Kv`], and `Client::batch`
//! sends many operations in one HTTP request.
//!
//! A batch has at most 100 operations. Four run at a time, since each may return a 4 MiB object. A node
//! runs more of an HTTP batch while it has slots to spare and results are small, so that they share messages and commits.
//! Once 8 MiB of values have been returned, further operations that return values are rejected and must be sent
//! separately.

mod order;
mod window;

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::Either;
use futures_util::stream::FuturesUnordered;

pub(crate) use self::order::run_in_order;
pub(crate) use self::window::BatchSlots;
use self::window::Window;
use super::cache::OnMiss;
use super::{
    Error, ErrorCode, ErrorReason, Kv, Outcome, ReadAnswer, ReadOptions, SiblingView, Value, WriteAnswer, WriteOptions,
    WriteRequest,
};
use crate::platform::env::{BoxFuture, Clock};
use crate::platform::request::{RequestContext, Timeline};
use crate::protocol::types::ObjectId;

/// Maximum number of operations in a batch.
pub(crate) const MAX_BATCH_OPS: usize = 100;
/// Maximum size of a batch request body, in bytes.
pub(crate) const MAX_BATCH_BYTES: usize = 4 << 20;
/// Total size of returned values after which operations that would return more are rejected.
const MAX_RETURNED_BYTES: usize = 8 << 20;

/// One operation of a batch.
#[derive(Clone, PartialEq, Debug)]
pub enum Operation {
    /// Read an object.
    Get(ObjectId, ReadOptions),
    /// Store a value.
    Put(ObjectId, Value, WriteOptions),
    /// Delete.
    Delete(ObjectId, WriteOptions),
}

impl Operation {
    /// Returns the ID of the target object.
    #[must_use]
    pub const fn id(&self) -> &ObjectId {
        match self {
            Self::Get(id, _) | Self::Put(id, ..) | Self::Delete(id, _) => id,
        }
    }

    /// Returns the time limit, measured from the start of the batch. A wait for earlier operations on the same object does
    /// not count.
    #[must_use]
    pub const fn timeout(&self) -> Duration {
        match self {
            Self::Get(_, options) => options.timeout,
            Self::Put(_, _, options) | Self::Delete(_, options) => options.timeout,
        }
    }
}

/// A [`Kv`] that sends a batch in fewer requests than it has operations.
pub(crate) trait BatchKv: Send + Sync {
    /// Like [`batch`]. The outcome of an error applies to every write.
    fn send_batch(&self, operations: Vec<BatchItem>) -> BoxFuture<'_, Result<Vec<BatchResult>, Error>>;
}

/// An operation with the options that [`Operation`] cannot express.
#[allow(clippy::large_enum_variant, reason = "a batch has at most 100 items")]
#[derive(Clone)]
pub(crate) enum BatchItem {
    Read(ObjectId, ReadOptions),
    Write(WriteRequest),
}

impl From<Operation> for BatchItem {
    fn from(operation: Operation) -> Self {
        match operation {
            Operation::Get(id, options) => Self::Read(id, options),
            Operation::Put(id, value, options) => Self::Write(WriteRequest::put(id, value).with_options(options)),
            Operation::Delete(id, options) => Self::Write(WriteRequest::delete(id).with_options(options)),
        }
    }
}

impl BatchItem {
    /// Accounts for the time that has passed since the operation was first sent.
    #[cfg(feature = "client")]
    pub(crate) fn delayed_by(mut self, delay: Duration) -> Self {
        let left = self.timeout().saturating_sub(delay);
        match &mut self {
            Self::Read(_, options) => options.timeout = left,
            Self::Write(request) => {
                request.options.timeout = left;
                request.add_delay(delay);
            }
        }
        self
    }

    pub(crate) const fn timeout(&self) -> Duration {
        match self {
            Self::Read(_, options) => options.timeout,
            Self::Write(request) => request.options.timeout,
        }
    }

    pub(crate) const fn id(&self) -> &ObjectId {
        match self {
            Self::Read(id, _) | Self::Write(WriteRequest { id, .. }) => id,
        }
    }

    const fn returns_value(&self) -> bool {
        match self {
            Self::Read(..) => true,
            Self::Write(request) => request.returns_value(),
        }
    }
}

/// Result of one operation in a batch.
#[derive(Clone, PartialEq, Debug)]
pub enum BatchResult {
    /// A read.
    Read(Result<ReadAnswer, Error>),
    /// A write, or a delete.
    Wrote(Result<WriteAnswer, Error>),
}

impl BatchResult {
    pub(crate) fn failure(is_read: bool, error: &Error) -> Self {
        if is_read { Self::Read(Err(error.clone())) } else { Self::Wrote(Err(error.clone())) }
    }

    pub(crate) const fn error(&self) -> Option<&Error> {
        if let Self::Read(Err(error)) | Self::Wrote(Err(error)) = self { Some(error) } else { None }
    }

    /// Returns whether the node has refused the operation because it runs too many.
    fn is_overload(&self) -> bool {
        let Some(error) = self.error() else { return false };
        error.code == ErrorCode::Overloaded && error.outcome == Outcome::NotApplied && error.reason().is_none()
    }

    /// Returns the total size of the values in this result.
    fn bytes(&self) -> usize {
        let siblings: &[SiblingView] = match self {
            Self::Read(Ok(answer)) => &answer.siblings,
            Self::Wrote(Ok(answer)) => answer.siblings.as_deref().unwrap_or_default(),
            Self::Read(Err(_)) | Self::Wrote(Err(_)) => &[],
        };
        siblings.iter().filter_map(|view| view.value.as_ref()).map(|value| value.bytes.len()).sum()
    }
}

/// Rejects a batch of more than [`MAX_BATCH_OPS`] operations.
pub(crate) fn check_count(count: usize) -> Result<(), Error> {
    if count <= MAX_BATCH_OPS {
        return Ok(());
    }
    let detail =
        format!("a batch can have at most {MAX_BATCH_OPS} operations, got {count}; split it into several batches");
    Err(Error::bad_parameter(detail))
}

/// Runs the operations on different objects concurrently, and returns their results in the same order.
///
/// # Errors
/// Fails without running anything if there are more than 100 operations.
pub async fn batch<K: Kv + ?Sized>(
    kv: &K,
    clock: &dyn Clock,
    operations: Vec<Operation>,
) -> Result<Vec<BatchResult>, Error> {
    run_in_order(operations, |items| run_items(kv, clock, items)).await
}

/// Runs all operations concurrently. They can have fixed expiry times, conditions and patches.
pub(crate) async fn run_items<K: Kv + ?Sized>(
    kv: &K,
    clock: &dyn Clock,
    operations: Vec<BatchItem>,
) -> Result<Vec<BatchResult>, Error> {
    run_items_with(kv, clock, operations, &BatchSlots::new(0), &[], |_| true).await
}

/// Like [`run_items`], but lets `limit` change each result as soon as it arrives. It returns whether the response has
/// room for more values.
///
/// Each operation reports to the timeline at its position, if there is one.
pub(crate) async fn run_items_with<K: Kv + ?Sized>(
    kv: &K,
    clock: &dyn Clock,
    operations: Vec<BatchItem>,
    slots: &BatchSlots,
    timelines: &[Timeline],
    mut limit: impl FnMut(&mut BatchResult) -> bool,
) -> Result<Vec<BatchResult>, Error> {
    check_count(operations.len())?;

    let began = clock.now();
    let mut done: Vec<Option<BatchResult>> = operations.iter().map(|_| None).collect();
    let mut waiting: VecDeque<usize> = (0..operations.len()).collect();
    let mut window = Window::new(slots);
    let mut in_flight = FuturesUnordered::new();
    let mut read = 0;
    let mut is_full = false;

    loop {
        while let Some(&at) = waiting.front()
            && window.try_start(&operations[at])
        {
            waiting.pop_front();
            let operation = &operations[at];
            let spent = clock.now().since(began);
            let was_wide = window.is_wide();
            let run = async move { (at, was_wide, run_operation(kv, operation, spent, is_full).await) };
            in_flight.push(match timelines.get(at).cloned() {
                None => Either::Left(run),
                timeline => {
                    Either::Right(Box::pin(RequestContext { timeline, ..RequestContext::current() }.scope(run)))
                }
            });
        }

        let Some((at, was_wide, mut result)) = in_flight.next().await else { break };
        window.finish(&operations[at], &result);

        // A second attempt must not overtake a later operation on its object, which a session runs in order.
        let is_last_on_object = || operations[at + 1..].iter().all(|later| later.id() != operations[at].id());
        if was_wide && result.is_overload() && is_last_on_object() {
            window.record_overload();
            waiting.push_back(at);
            continue;
        }

        if read >= MAX_RETURNED_BYTES && matches!(result, BatchResult::Read(Ok(_))) {
            result = BatchResult::Read(Err(too_many_bytes()));
        }
        read += result.bytes();
        is_full |= !limit(&mut result) || read >= MAX_RETURNED_BYTES;
        done[at] = Some(result);
    }

    Ok(done.into_iter().flatten().collect())
}

fn too_many_bytes() -> Error {
    let detail = format!(
        "this batch has already returned {} MiB of values, or all that the node has memory for; send this operation \
         separately",
        MAX_RETURNED_BYTES >> 20
    );
    Error::overloaded(detail).with_reason(ErrorReason::BatchFull)
}

async fn run_operation<K: Kv + ?Sized>(kv: &K, item: &BatchItem, spent: Duration, full: bool) -> BatchResult {
    let left = item.timeout().saturating_sub(spent);
    let late = |code| Error::refused(code, "the batch timed out before this operation started; it was not applied");
    match item {
        BatchItem::Read(..) if full => BatchResult::Read(Err(too_many_bytes())),
        BatchItem::Write(_) if full && item.returns_value() => BatchResult::Wrote(Err(too_many_bytes())),
        BatchItem::Read(..) if left.is_zero() => BatchResult::Read(Err(late(ErrorCode::ReadTimeout))),
        BatchItem::Write(_) if left.is_zero() => BatchResult::Wrote(Err(late(ErrorCode::WriteTimeout))),
        BatchItem::Read(id, options) => BatchResult::Read(
            kv.get(id.clone(), ReadOptions { timeout: left, on_miss: OnMiss::Report, ..options.clone() }).await,
        ),
        BatchItem::Write(request) => {
            let mut request = request.clone();
            request.options.timeout = left;
            request.add_delay(spent);
            BatchResult::Wrote(kv.submit(request).await)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::super::mock::{MockKv, write_timeout};
    use super::super::{KvWrapper, Outcome, Session};
    use super::*;
    use crate::platform::env::{BoxFuture, Env};
    use crate::protocol::types::{Bucket, Key};

    fn id(key: &str) -> ObjectId {
        ObjectId::new(Bucket::new("b").unwrap(), Key::new(key.as_bytes().to_vec()).unwrap())
    }

    fn put(key: &str, value: &str) -> Operation {
        Operation::Put(id(key), value.to_owned().into(), WriteOptions::default())
    }

    fn get(key: &str) -> Operation {
        Operation::Get(id(key), ReadOptions::default())
    }

    async fn run<K: Kv>(kv: &K, operations: Vec<Operation>) -> Vec<BatchResult> {
        run_in(kv, &BatchSlots::new(MAX_BATCH_OPS), operations).await
    }

    async fn run_in<K: Kv>(kv: &K, slots: &BatchSlots, operations: Vec<Operation>) -> Vec<BatchResult> {
        let items = operations.into_iter().map(BatchItem::from).collect();
        run_items_with(kv, &*Env::real().clock, items, slots, &[], |_| true).await.unwrap()
    }

    #[tokio::test]
    async fn results_are_independent_and_in_request_order() {
        let kv = MockKv::default();
        run(&kv, vec![put("a", "1"), put("b", "2")]).await;
        kv.fail_next_after_applying(write_timeout());
        let done = run(&kv, vec![put("a", "3"), get("b"), Operation::Delete(id("b"), WriteOptions::default())]).await;
        let [BatchResult::Wrote(Err(failed)), BatchResult::Read(Ok(read)), BatchResult::Wrote(Ok(deleted))] = &done[..]
        else {
            panic!("{done:?}");
        };
        assert_eq!((failed.code, failed.outcome), (ErrorCode::WriteTimeout, Outcome::Unknown));
        assert_eq!(read.siblings.len(), 1);
        assert_eq!(deleted.sibling_count, 1);
        assert_eq!(run(&kv, Vec::new()).await, []);
    }

    #[tokio::test]
    async fn oversized_batch_is_rejected_without_running_anything() {
        let kv = MockKv::default();
        let many = |count: usize| (0..count).map(|at| put(&at.to_string(), "v")).collect();
        let refused = batch(&kv, &*Env::real().clock, many(MAX_BATCH_OPS + 1)).await.unwrap_err();
        assert_eq!((refused.code, refused.outcome, kv.calls()), (ErrorCode::BadParameter, Outcome::NotApplied, 0));
        assert_eq!(run(&kv, many(MAX_BATCH_OPS)).await.len(), MAX_BATCH_OPS);
        assert_eq!(kv.len(), MAX_BATCH_OPS);
    }

    #[tokio::test]
    async fn session_runs_operations_on_one_object_in_order() {
        let session = Session::new(MockKv::default()).with_context_tracking();
        let done = run(&session, vec![put("a", "1"), put("a", "2"), get("a")]).await;
        let BatchResult::Read(Ok(read)) = &done[2] else { panic!("{done:?}") };
        assert_eq!(read.siblings.len(), 1, "the second put supersedes the first");
    }

    /// Store that yields during each read and put, and records the peak number of concurrent ones.
    #[derive(Default)]
    struct Slow {
        waiting: AtomicUsize,
        peak: AtomicUsize,
        capacity: Option<usize>,
        kv: MockKv,
    }

    impl Slow {
        async fn admit(&self) -> Result<(), Error> {
            if Some(self.waiting.load(Ordering::Relaxed)) == self.capacity {
                return Err(Error::overloaded("busy"));
            }
            self.peak.fetch_max(self.waiting.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
            tokio::task::yield_now().await;
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            Ok(())
        }
    }

    impl KvWrapper for Slow {
        fn wrapped(&self) -> &(impl Kv + ?Sized) {
            &self.kv
        }

        fn wrap_get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
            Box::pin(async move {
                self.admit().await?;
                self.kv.get(id, options).await
            })
        }

        fn wrap_submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
            Box::pin(async move {
                if !request.is_delete() {
                    self.admit().await?;
                }
                self.kv.submit(request).await
            })
        }
    }

    #[tokio::test]
    async fn delete_follows_a_slower_put_unless_its_outcome_is_unknown() {
        let kv = Slow::default();
        let clock = Env::real().clock;
        let operations =
            || vec![put("a", "1"), Operation::Delete(id("a"), WriteOptions::default()), get("a"), get("b")];
        let done = batch(&kv, &*clock, operations()).await.unwrap();
        assert!(matches!(&done[2], BatchResult::Read(Ok(read)) if read.siblings.is_empty()), "{done:?}");

        kv.kv.fail_next_after_applying(write_timeout());
        let done = batch(&kv.kv, &*clock, operations()).await.unwrap();
        let outcomes: Vec<_> = done.iter().map(|result| result.error().map(|error| error.outcome)).collect();
        assert_eq!(outcomes, [Some(Outcome::Unknown), Some(Outcome::NotApplied), Some(Outcome::NotApplied), None]);
    }

    #[tokio::test]
    async fn writes_start_together_and_reads_widen_only_while_small() {
        let kv = Slow::default();
        run(&kv, (0..MAX_BATCH_OPS).map(|at| put(&at.to_string(), "v")).collect()).await;
        assert_eq!(kv.peak.swap(0, Ordering::Relaxed), MAX_BATCH_OPS);
        run(&kv, (0..MAX_BATCH_OPS).map(|at| get(&at.to_string())).collect()).await;
        assert!(kv.peak.swap(0, Ordering::Relaxed) > MAX_BATCH_OPS / 2);
        run(&kv, vec![put("large", &"v".repeat(20_000))]).await;
        run(&kv, vec![get("large"); MAX_BATCH_OPS]).await;
        assert_eq!(kv.peak.load(Ordering::Relaxed), window::NARROW);
    }

    #[tokio::test]
    async fn batches_share_the_slots_and_return_them() {
        let kv = Slow::default();
        let slots = BatchSlots::new(30);
        let puts = |batch| (0..MAX_BATCH_OPS).map(|at| put(&format!("{batch}/{at}"), "v")).collect();
        for batches in [10, 1] {
            futures_util::future::join_all((0..batches).map(|batch| run_in(&kv, &slots, puts(batch)))).await;
            assert_eq!(kv.peak.swap(0, Ordering::Relaxed), 30 + batches * window::NARROW);
        }
    }

    #[tokio::test]
    async fn writes_that_return_values_stay_narrow() {
        let kv = Slow::default();
        let options = WriteOptions { return_body: true, ..WriteOptions::default() };
        run(&kv, (0..50).map(|at| Operation::Put(id(&at.to_string()), "v".into(), options.clone())).collect()).await;
        assert_eq!(kv.peak.load(Ordering::Relaxed), window::NARROW);
    }

    #[tokio::test]
    async fn most_batches_run_one_write_with_a_large_result_at_a_time() {
        let kv = Slow::default();
        let slots = BatchSlots::new(50);
        let options = WriteOptions { return_body: true, ..WriteOptions::default() };
        let put = |key: usize| Operation::Put(id(&key.to_string()), vec![0; 20_000].into(), options.clone());
        let batches = (0..10).map(|batch| run_in(&kv, &slots, (8 * batch..8 * batch + 8).map(put).collect()));
        futures_util::future::join_all(batches).await;
        assert_eq!((kv.peak.load(Ordering::Relaxed), kv.kv.len()), (9 + window::NARROW, 80));
    }

    #[tokio::test]
    async fn operations_that_the_batch_itself_crowds_out_run_again() {
        for (capacity, stored) in [(10, MAX_BATCH_OPS), (0, 0)] {
            let kv = Slow { capacity: Some(capacity), ..Slow::default() };
            let done = run(&kv, (0..MAX_BATCH_OPS).map(|at| put(&at.to_string(), "v")).collect()).await;
            assert_eq!(done.iter().filter(|result| result.is_overload()).count(), MAX_BATCH_OPS - stored);
            assert_eq!(kv.kv.len(), stored);
        }
    }

    #[tokio::test]
    async fn returned_bytes_limit_rejects_reads_but_not_writes() {
        let kv = Arc::new(MockKv::default());
        let large = Value::from(vec![0; 1 << 20]);
        kv.put(id("large"), large, WriteOptions::default()).await.unwrap();
        let mut operations: Vec<Operation> = (0..60).map(|_| get("large")).collect();
        operations.push(put("a", "v"));
        let done = run(&kv, operations).await;
        let refused =
            |done: &&BatchResult| matches!(done, BatchResult::Read(Err(error)) if error.code == ErrorCode::Overloaded);
        let full = done.iter().filter(refused).count();
        let read = MAX_RETURNED_BYTES >> 20;
        assert!((60 - read - window::NARROW..=60 - read).contains(&full), "{full} were refused");
        assert!(matches!(done[60], BatchResult::Wrote(Ok(_))));
    }

    #[tokio::test]
    async fn timed_out_operation_is_not_started() {
        let kv = MockKv::default();
        let options = WriteOptions { timeout: Duration::ZERO, ..WriteOptions::default() };
        let done = run(&kv, vec![Operation::Delete(id("a"), options)]).await;
        let BatchResult::Wrote(Err(late)) = &done[0] else { panic!("{done:?}") };
        assert_eq!((late.code, late.outcome, kv.calls()), (ErrorCode::WriteTimeout, Outcome::NotApplied, 0));
    }
}
