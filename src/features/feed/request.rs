//! One request for changes: validates it, builds a page, and waits if there is no change.

use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;

use super::cursor::Cursor;
use super::page::{Failure, PageBuilder, Progress};
use super::round::{CursorExpiry, Placement};
use super::state::{FeedHost, Feeds, MAX_PAGES};
use crate::kv::{ChangeCursor, ChangeOptions, ChangePage, Coverage, Error, ErrorCode, ErrorReason};
use crate::platform::env::Bug;
use crate::protocol::types::{Bucket, Mono};

/// Maximum requests in flight on a node, including those that wait.
const MAX_REQUESTS: i64 = 1024;
/// Interval at which a waiting request looks for members that have returned.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
const MISMATCH_DELAY: Duration = Duration::from_millis(20);

/// Guard that counts one request against [`MAX_REQUESTS`].
struct RequestSlot<'a>(&'a Gauge);

impl<'a> RequestSlot<'a> {
    fn take(requests: &'a Gauge) -> Result<Self, Error> {
        let before = requests.inc();
        let slot = Self(requests);
        let detail = || format!("this node is at its limit of {MAX_REQUESTS} change feed requests; retry later");
        if before < MAX_REQUESTS { Ok(slot) } else { Err(Error::overloaded(detail())) }
    }
}

impl Drop for RequestSlot<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

struct FeedRequest<'a> {
    feeds: &'a Feeds,
    host: &'a dyn FeedHost,
    bucket: &'a Bucket,
    options: &'a ChangeOptions,
    /// `None` until the feed has been started.
    cursor: Option<Cursor>,
}

impl Feeds {
    /// Returns the next page of a bucket's feed, and counts the outcome.
    pub(crate) async fn changes(
        &self,
        host: &dyn FeedHost,
        bucket: Bucket,
        options: ChangeOptions,
    ) -> Result<ChangePage, Error> {
        let page = self.read_changes(host, &bucket, &options).await;
        let metrics = &self.metrics.changes;
        match &page {
            Ok(page) => {
                metrics.events.inc_by(page.changes.len() as u64);
                metrics.pages.inc()
            }
            Err(error) if error.reason() == Some(ErrorReason::CursorExpired) => metrics.expired.inc(),
            Err(_) => metrics.failures.inc(),
        };
        page
    }

    async fn read_changes(
        &self,
        host: &dyn FeedHost,
        bucket: &Bucket,
        options: &ChangeOptions,
    ) -> Result<ChangePage, Error> {
        options.check()?;
        let given = options.cursor.as_ref().filter(|cursor| !cursor.is_now());
        let mut cursor = given.map(|cursor| Cursor::parse(cursor, bucket, &options.prefix)).transpose()?;
        if let Some(cursor) = &mut cursor {
            if options.complete && !cursor.can_complete {
                let detail =
                    "this cursor is from a page without `complete`; start again, and send it with every request";
                return Err(Error::bad_parameter(detail));
            }
            cursor.can_complete = options.complete;
        }

        let _slot = RequestSlot::take(&self.metrics.changes.requests)?;
        let clock = &self.env.clock;
        let mut interrupted = self.interrupted.subscribe();
        let mut layouts = self.layout_manager.changes();
        let mut request = FeedRequest { feeds: self, host, bucket, options, cursor };
        let wait_until = clock.now() + options.wait;

        loop {
            let (Progress { changes, more, is_complete, transactions, heads }, mut cursor) = request.attempt().await?;
            let wait = wait_until.since(clock.now());
            if changes.is_empty() && !more && !wait.is_zero() {
                let mut waiting = self.logs.watch(cursor.feed, &options.prefix, &heads);
                tokio::select! {
                    biased;
                    _ = &mut waiting.woken => {}
                    _ = interrupted.changed() => {}
                    _ = layouts.changed() => {}
                    () = clock.sleep(wait.min(RECHECK_INTERVAL)) => {}
                }
                for (before, after) in heads.iter().zip(waiting.finish()) {
                    cursor.skip(before.store, before.position, after.position);
                }
            } else if !changes.is_empty() || wait.is_zero() {
                let layout = if options.complete { self.layout_manager.newest() } else { None };
                let coverage = layout.map(|layout| Coverage {
                    complete: is_complete,
                    transactions: Some(transactions),
                    cluster: layout.cluster().to_string(),
                    time_ms: self.peers.clock().now().estimate().0,
                });
                return Ok(ChangePage { changes, cursor: cursor.encode(bucket, &options.prefix), more, coverage });
            }
            request.cursor = Some(cursor);
        }
    }
}

impl FeedRequest<'_> {
    /// Builds a page, and returns it with the cursor after it.
    async fn attempt(&mut self) -> Result<(Progress, Cursor), Error> {
        let env = &self.feeds.env;
        let deadline = env.clock.now() + self.options.timeout;
        loop {
            match self.build(deadline).await {
                Ok(built) => return Ok(built),
                Err(Failure::Failed(error)) => return Err(error),
                Err(Failure::LayoutMismatch) if deadline.since(env.clock.now()) > self.options.timeout / 2 => {
                    env.clock.sleep(MISMATCH_DELAY).await;
                }
                Err(Failure::LayoutMismatch) => {
                    let detail = "a layout change has not reached enough members yet; retry with the same cursor";
                    return Err(Error::refused(ErrorCode::QuorumUnavailable, detail));
                }
            }
        }
    }

    async fn build(&mut self, deadline: Mono) -> Result<(Progress, Cursor), Failure> {
        let Self { feeds, host, bucket, options, .. } = *self;
        let permit = feeds.env.timeout(options.timeout / 2, feeds.pages.acquire()).await;
        let busy = || format!("this node is building {MAX_PAGES} other change feed pages; retry later");
        let _permit = permit.map_err(|_| Error::overloaded(busy()))?;

        host.check_serving()?;
        let snapshot = feeds.layout_manager.snapshot().ok_or(Failure::LayoutMismatch)?;
        self.cursor.iter().try_for_each(|cursor| self.check_feed(cursor))?;
        if self.cursor.as_ref().is_some_and(|cursor| cursor.layout > snapshot.newest().version()) {
            return Err(Failure::LayoutMismatch);
        }

        let feed = snapshot.newest().settings(bucket).feed().ok_or_else(|| Error::changes_disabled(bucket))?;
        let page =
            PageBuilder { feeds, host, placement: Placement { snapshot: &snapshot, bucket }, feed, options, deadline };
        let mut cursor = match &self.cursor {
            Some(cursor) => cursor.clone(),
            None => self
                .cursor
                .insert(page.start(!options.cursor.as_ref().is_some_and(ChangeCursor::is_now)).await?)
                .clone(),
        };

        let was_scanning = cursor.scan.is_some();
        let mut progress = next_page(&page, &mut cursor).await?;
        if was_scanning && cursor.scan.is_none() && progress.changes.is_empty() {
            progress = next_page(&page, &mut cursor).await?;
        }

        // The reads may have used a later generation of the bucket.
        if options.complete && !progress.changes.is_empty() {
            page.confirm_feed().await?;
        }
        self.check_feed(&cursor)?;
        Ok((progress, cursor))
    }

    /// Checks that the cursor's feed has not ended, as far as this node knows.
    fn check_feed(&self, cursor: &Cursor) -> Result<(), Failure> {
        let newest = self.feeds.layout_manager.newest().ok_or(Failure::LayoutMismatch)?;
        if cursor.cluster != newest.cluster().bits() as u64 {
            return Err(CursorExpiry::OtherCluster.into());
        }
        let has_ended = cursor.layout <= newest.version() && newest.settings(self.bucket).feed() != Some(cursor.feed);
        if has_ended && !self.feeds.env.buggify.injects(Bug::FeedOutlivesItsData) {
            return Err(CursorExpiry::FeedEnded.into());
        }
        Ok(())
    }
}

async fn next_page(page: &PageBuilder<'_>, cursor: &mut Cursor) -> Result<Progress, Failure> {
    if page.options.complete { Box::pin(page.next_with_transactions(cursor)).await } else { page.next(cursor).await }
}
