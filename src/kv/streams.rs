//! Endless streams of a key's states and of a feed's pages, built from waiting requests.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::{self, BoxStream, Stream, StreamExt};

use super::cache::is_outage;
use super::{ChangeOptions, ChangePage, Error, ErrorCode, FloorToken, Kv, ReadAnswer, ReadOptions, Until};
use crate::platform::env::{Clock, SystemClock};
use crate::protocol::pacing::Backoff;
use crate::protocol::types::{Bucket, Mono, ObjectId};

/// Time for which each request waits.
const WAIT: Duration = Duration::from_secs(30);
/// Time for which a running stream retries before it reports an outage.
const REPORT_OUTAGE_AFTER: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Backoff = Backoff { base: Duration::from_millis(50), cap: Duration::from_secs(1) };
/// Interval between the reads of a key if the store cannot wait.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A stream from [`BucketHandle::watch`](super::BucketHandle::watch) or
/// [`BucketHandle::changes`](super::BucketHandle::changes). It sends requests only while it is polled.
///
/// If the cluster is unavailable, the stream yields an error: immediately if it has not yet yielded an item, and
/// otherwise after 30 seconds of retries.
/// It then continues where it was. It ends after an invalid or denied request, or an expired cursor.
#[must_use = "a stream does nothing until it is polled"]
pub struct Watch<T>(BoxStream<'static, T>);

impl<T> Watch<T> {
    pub(super) fn new(stream: impl Stream<Item = T> + Send + 'static) -> Self {
        Self(stream.fuse().boxed())
    }

    /// Waits for the next item. Cancelling this loses nothing.
    pub async fn next(&mut self) -> Option<T> {
        self.0.next().await
    }
}

impl<T> Stream for Watch<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.poll_next_unpin(cx)
    }
}

impl<T> fmt::Debug for Watch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

/// Returns the key's current state, and then each later one that a read finds.
pub(crate) fn key_states(kv: Arc<dyn Kv>, id: ObjectId, options: ReadOptions) -> Watch<Result<ReadAnswer, Error>> {
    let clock = clock_of(&*kv);
    retrying(Arc::clone(&clock), KeyReader { kv, clock, id, options, until: None })
}

/// Returns the pages of a feed. A `wait` of zero is replaced by a default.
pub(crate) fn change_pages(
    kv: Arc<dyn Kv>,
    bucket: Bucket,
    options: ChangeOptions,
) -> Watch<Result<ChangePage, Error>> {
    let wait = if options.wait.is_zero() { WAIT } else { options.wait };
    // The first page does not wait, so that the consumer gets a cursor for `now` at once.
    retrying(clock_of(&*kv), FeedReader { kv, bucket, options: options.with_wait(Duration::ZERO), wait })
}

pub(super) fn clock_of(kv: &dyn Kv) -> Arc<dyn Clock> {
    kv.as_watch().map_or_else(|| Arc::new(SystemClock::default()) as _, |watch| Arc::clone(&watch.watch_env().clock))
}

/// A source of items that can be asked again after an error.
trait Reader: Send + 'static {
    type Item: Send;

    /// Makes one request. Returns `None` if it ended without an item.
    fn request(&mut self) -> impl Future<Output = Result<Option<Self::Item>, Error>> + Send;
}

/// A reader with the state of its retries.
struct Retrying<R> {
    reader: R,
    clock: Arc<dyn Clock>,
    has_started: bool,
    /// Consecutive failed requests.
    failures: u32,
}

fn retrying<R: Reader>(clock: Arc<dyn Clock>, reader: R) -> Watch<Result<R::Item, Error>> {
    Watch::new(stream::unfold(Some(Retrying { reader, clock, has_started: false, failures: 0 }), |state| async {
        let mut state = state?;
        let item = state.next().await;
        let continues = item.as_ref().err().is_none_or(is_temporary);
        Some((item, continues.then_some(state)))
    }))
}

fn is_temporary(error: &Error) -> bool {
    is_outage(error) || error.is_origin_failure()
}

impl<R: Reader> Retrying<R> {
    async fn next(&mut self) -> Result<R::Item, Error> {
        let mut failing_since: Option<Mono> = None;
        loop {
            if self.failures > 0 {
                self.clock.sleep(RETRY_BACKOFF.ceiling(self.failures - 1)).await;
            }
            match self.reader.request().await {
                Ok(item) => {
                    self.has_started = true;
                    self.failures = 0;
                    failing_since = None;
                    if let Some(item) = item {
                        return Ok(item);
                    }
                }
                Err(error) => {
                    self.failures = self.failures.saturating_add(1);
                    let outage = self.clock.now().since(*failing_since.get_or_insert(self.clock.now()));
                    if !self.has_started || !is_temporary(&error) || outage >= REPORT_OUTAGE_AFTER {
                        return Err(error);
                    }
                }
            }
        }
    }
}

struct FeedReader {
    kv: Arc<dyn Kv>,
    bucket: Bucket,
    options: ChangeOptions,
    wait: Duration,
}

impl Reader for FeedReader {
    type Item = ChangePage;

    async fn request(&mut self) -> Result<Option<ChangePage>, Error> {
        let page = self.kv.changes(self.bucket.clone(), self.options.clone()).await?;
        self.options.cursor = Some(page.cursor.clone());
        // A consumer learns without delay that it has caught up.
        self.options.wait = if page.more { Duration::ZERO } else { self.wait };
        Ok(Some(page))
    }
}

struct KeyReader {
    kv: Arc<dyn Kv>,
    clock: Arc<dyn Clock>,
    id: ObjectId,
    /// Includes the session floor of the last state, so that a lagging replica cannot take the stream back in time.
    options: ReadOptions,
    /// The condition for the next state, or `None` before the first.
    until: Option<Until>,
}

impl KeyReader {
    async fn read(&self) -> Result<Option<ReadAnswer>, Error> {
        let get = || self.kv.get(self.id.clone(), self.options.clone());
        let Some(until) = self.until else { return get().await.map(Some) };
        if let Some(watch) = self.kv.as_watch() {
            match watch.wait(self.id.clone(), until, WAIT, self.options.clone()).await {
                // The server's `Kv` has no watches.
                Err(error) if error.code == ErrorCode::NotYet => {}
                result => return result,
            }
        }
        self.clock.sleep(POLL_INTERVAL).await;
        Ok(Some(get().await?).filter(|answer| until.is_met_by(answer)))
    }
}

impl Reader for KeyReader {
    type Item = ReadAnswer;

    async fn request(&mut self) -> Result<Option<ReadAnswer>, Error> {
        let answer = match self.read().await {
            Ok(Some(answer)) => answer,
            // The bucket was recreated with another role.
            Err(error) if error.code == ErrorCode::BadFloor && self.options.floor.take().is_some() => return Ok(None),
            other => return other,
        };
        let previous = self.options.floor.replace(answer.floor.clone());
        self.until = match answer.etag {
            _ if answer.siblings.is_empty() => Some(Until::Present),
            Some(etag) => Some(Until::ChangedFrom(etag)),
            // A read of a linearizable bucket has no ETag below a majority, but its floor makes the next one use that.
            None if !previous.as_ref().is_some_and(FloorToken::demands_latest) && answer.floor.demands_latest() => {
                return Ok(None);
            }
            None => Some(Until::Absent),
        };
        Ok(Some(answer))
    }
}
