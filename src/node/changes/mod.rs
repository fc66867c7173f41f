//! The change feed (I-FEED): validates a request, builds a page, and waits if there is no change.
//!
//! Every store logs the keys that it changes. A page takes keys from all members' logs and reports what a quorum read
//! then returns. See `docs/internals/changes.md`.

mod cursor;
mod logs;
mod page;
mod retention;
mod round;

use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{Semaphore, watch};

use super::Node;
use crate::env::{Env, bugs};
use crate::kv::{ChangeCursor, ChangeOptions, ChangePage, Error, ErrorCode, ErrorReason};
use crate::peers::Peers;
use crate::replica::Replica;
use crate::types::{Bucket, Mono};
use cursor::Cursor;
use logs::MemberLogs;
use page::{Failure, PageBuilder, Progress};
use round::{CursorExpiry, Placement};

pub use retention::ChangeLogOptions;

/// Maximum requests in flight on a node, including those that wait.
const MAX_REQUESTS: i64 = 1024;
/// Maximum pages that a node builds at once.
const MAX_PAGES: usize = 32;
/// Interval at which a waiting request looks for members that have returned.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
const MISMATCH_DELAY: Duration = Duration::from_millis(20);

/// The state that a node's change feed requests share.
pub(super) struct ChangeFeeds {
    logs: MemberLogs,
    pages: Semaphore,
    interrupted: watch::Sender<()>,
}

impl ChangeFeeds {
    pub(super) fn start(env: &Env, replica: &Replica, peers: &Peers) -> Self {
        let logs = MemberLogs::start(env, replica, peers);
        Self { logs, pages: Semaphore::new(MAX_PAGES), interrupted: watch::Sender::default() }
    }

    /// Makes the waiting requests check whether the node still serves.
    pub(super) fn interrupt(&self) {
        self.interrupted.send_replace(());
    }
}

/// Guard that counts one request against [`MAX_REQUESTS`].
struct RequestSlot<'a>(&'a Gauge);

impl<'a> RequestSlot<'a> {
    fn take(requests: &'a Gauge) -> Result<Self, Error> {
        let (before, slot) = (requests.inc(), Self(requests));
        let detail = || format!("this node is at its limit of {MAX_REQUESTS} change feed requests; retry later");
        if before < MAX_REQUESTS { Ok(slot) } else { Err(Error::refused(ErrorCode::Overloaded, detail())) }
    }
}

impl Drop for RequestSlot<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

struct FeedRequest<'a> {
    node: &'a Node,
    bucket: &'a Bucket,
    options: &'a ChangeOptions,
    /// `None` until the feed has been started.
    cursor: Option<Cursor>,
}

impl Node {
    pub(super) async fn changes_with_metrics(
        &self,
        bucket: Bucket,
        options: ChangeOptions,
    ) -> Result<ChangePage, Error> {
        self.wait_while_paused().await;
        let (page, metrics) = (self.read_changes(&bucket, &options).await, &self.inner.metrics.changes);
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

    async fn read_changes(&self, bucket: &Bucket, options: &ChangeOptions) -> Result<ChangePage, Error> {
        options.check()?;
        let given = options.cursor.as_ref().filter(|cursor| !cursor.is_now());
        let cursor = given.map(|cursor| Cursor::parse(cursor, bucket, &options.prefix)).transpose()?;
        let _slot = RequestSlot::take(&self.inner.metrics.changes.requests)?;
        let (feeds, clock) = (&self.inner.feeds, &self.inner.env.clock);
        let (mut interrupted, mut layouts) = (feeds.interrupted.subscribe(), self.inner.layout_manager.changes());
        let (mut request, wait_until) =
            (FeedRequest { node: self, bucket, options, cursor }, clock.now() + options.wait);
        loop {
            let (Progress { changes, more, heads }, cursor) = request.attempt().await?;
            let wait = wait_until.since(clock.now());
            if changes.is_empty() && !more && !wait.is_zero() {
                let mut grown = feeds.logs.watch(cursor.feed, &heads);
                tokio::select! {
                    biased;
                    _ = grown.changed() => {}
                    _ = interrupted.changed() => {}
                    _ = layouts.changed() => {}
                    () = clock.sleep(wait.min(RECHECK_INTERVAL)) => {}
                }
            } else if !changes.is_empty() || wait.is_zero() {
                return Ok(ChangePage::new(changes, cursor.encode(bucket, &options.prefix), more));
            }
            request.cursor = Some(cursor);
        }
    }
}

impl FeedRequest<'_> {
    /// Builds a page, and returns it with the cursor after it.
    async fn attempt(&mut self) -> Result<(Progress, Cursor), Error> {
        let env = &self.node.inner.env;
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
        let Self { node, bucket, options, .. } = *self;
        let permit = node.inner.env.timeout(options.timeout / 2, node.inner.feeds.pages.acquire()).await;
        let busy = || format!("this node is building {MAX_PAGES} other change feed pages; retry later");
        let _permit = permit.map_err(|_| Error::refused(ErrorCode::Overloaded, busy()))?;
        node.ensure_serving()?;
        let snapshot = node.inner.layout_manager.snapshot().ok_or(Failure::LayoutMismatch)?;
        self.cursor.iter().try_for_each(|cursor| self.check_feed(cursor))?;
        if self.cursor.as_ref().is_some_and(|cursor| cursor.layout > snapshot.newest().version()) {
            return Err(Failure::LayoutMismatch);
        }
        let feed = snapshot.newest().settings(bucket).feed().ok_or_else(|| Error::changes_disabled(bucket))?;
        let page = PageBuilder { node, placement: Placement { snapshot: &snapshot, bucket }, feed, options, deadline };
        let mut cursor = match &self.cursor {
            Some(cursor) => cursor.clone(),
            None => self
                .cursor
                .insert(page.start(!options.cursor.as_ref().is_some_and(ChangeCursor::is_now)).await?)
                .clone(),
        };
        let was_scanning = cursor.scan.is_some();
        let mut progress = page.next(&mut cursor).await?;
        if was_scanning && cursor.scan.is_none() && progress.changes.is_empty() {
            progress = page.next(&mut cursor).await?;
        }
        // The reads may have used a later generation of the bucket.
        self.check_feed(&cursor)?;
        Ok((progress, cursor))
    }

    /// Checks that the cursor's feed has not ended, as far as this node knows.
    fn check_feed(&self, cursor: &Cursor) -> Result<(), Failure> {
        let newest = self.node.newest_layout()?;
        if cursor.cluster != newest.cluster().bits() as u64 {
            return Err(CursorExpiry::OtherCluster.into());
        }
        let has_ended = cursor.layout <= newest.version() && newest.settings(self.bucket).feed() != Some(cursor.feed);
        if has_ended && !self.node.inner.env.buggify.breaks(bugs::FEED_OUTLIVES_ITS_DATA) {
            return Err(CursorExpiry::FeedEnded.into());
        }
        Ok(())
    }
}
