//! Moves a collection's buffer into its pages, and appends parts to it.
//!
//! A flush changes the key's version. The writer that filled the buffer runs it before replying, so that a later `WATCH`
//! is not aborted. The sweeper flushes only what writers have left.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tracing::debug;

use super::Collections;
use crate::datatypes::atomic::{Entry, Rejection, Step};
use crate::datatypes::btree::{Flush, Head, LARGE_BACKLOG, Root, TreeId};
use crate::datatypes::redis::{ValueType, paged, parts};
use crate::datatypes::transactions::View;
use crate::features::transactions::TransactionHost;
use crate::kv::Error;
use crate::kv::atomic::Backlog;
use crate::protocol::types::{Bucket, Key, ObjectId};

/// Time for one transaction that changes pages, unless its writer allows more.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The pages that a transaction has created and deleted.
#[derive(Clone, Copy, Default)]
pub(super) struct PageCounts {
    created: usize,
    deleted: usize,
}

/// Writes a flush's pages and the head. `before` is the root that it started from.
pub(super) fn write_pages(
    view: &mut View,
    bucket: &Bucket,
    owner: Option<Key>,
    before: Option<&Root>,
    after: &Root,
    pages: Vec<(usize, Option<Bytes>)>,
) -> PageCounts {
    let first_new = before.map_or(0, Root::next_page);
    let mut counts = PageCounts::default();
    for (number, page) in pages {
        counts.created += usize::from(number >= first_new);
        counts.deleted += usize::from(page.is_none());
        view.overwrite(after.tree.page(bucket, number), page);
    }
    let is_needed = owner.is_some() || after.has_pages();
    view.overwrite(after.tree.head(bucket), is_needed.then(|| Head::new(owner, after).encode()));
    counts
}

impl Collections {
    /// Flushes a key that a write has left with a backlog, if that is large enough. Returns whether it may have made room.
    pub(crate) async fn flush(
        &self,
        host: &dyn TransactionHost,
        id: &ObjectId,
        backlog: Backlog,
        timeout: Duration,
    ) -> bool {
        let page_bytes = backlog.page_bytes();
        let threshold = backlog.threshold();
        let clock = &self.env.clock;
        if !backlog.is_due() {
            return false;
        }

        // A writer leaves a small backlog to a running flush. Waiting for a large one keeps writers from outrunning flushes.
        let must_wait = backlog.is_full || backlog.bytes >= LARGE_BACKLOG;
        let began = clock.now();
        let turn = self.turn_of(id);
        let taken = if must_wait { self.env.timeout(timeout, turn.lock()).await.ok() } else { turn.try_lock().ok() };
        let Some(_turn) = taken else { return must_wait };

        let flushed = async {
            let found = self.registers(&id.bucket, timeout).step(id, Step::Peek { known: None }).await?;
            let mut is_due = found.entry.is_some_and(|entry| paged::backlog_of(&entry) >= threshold);
            is_due &= must_wait || found.lock.is_none();
            while is_due {
                let root = self.flush_once(host, id, threshold, page_bytes, timeout.max(FLUSH_TIMEOUT)).await?;
                is_due =
                    root.is_some_and(|root| root.buffered_bytes() >= page_bytes) && clock.now().since(began) < timeout;
            }
            Ok::<_, Error>(())
        };
        flushed.await.inspect_err(|error| debug!(bucket = %id.bucket, error = error.code.as_str(), "cannot flush a collection; a later write will")).is_ok()
    }

    fn turn_of(&self, id: &ObjectId) -> Arc<tokio::sync::Mutex<()>> {
        let mut flushing = self.flushing.lock();
        flushing.retain(|_, turn| turn.strong_count() > 0);
        let turn = flushing.get(id).and_then(Weak::upgrade).unwrap_or_default();
        flushing.insert(id.clone(), Arc::downgrade(&turn));
        turn
    }

    /// Runs one flush if the key's backlog is at least `threshold`, and then returns the new root.
    pub(super) async fn flush_once(
        &self,
        host: &dyn TransactionHost,
        id: &ObjectId,
        threshold: usize,
        page_bytes: usize,
        timeout: Duration,
    ) -> Result<Option<Root>, Error> {
        let new_tree = TreeId(self.env.entropy.u128());
        let flush = Flush { stamp: self.env.entropy.u64(), page_bytes };
        let body = |view: &mut View| {
            view.expect_write(id);
            let pages = view.pages().clone();
            let entry = view.get(id).filter(|entry| paged::backlog_of(entry) >= threshold)?;
            let before = paged::root_of(entry);
            let flushed = paged::flush(entry, &pages, new_tree, flush)?;
            let counts =
                write_pages(view, &id.bucket, Some(id.key.clone()), before.as_ref(), &flushed.root, flushed.pages);
            view.set(id.clone(), Some(flushed.entry));
            Some((flushed.root, counts))
        };
        let (root, counts) = self.transact(host, &id.bucket, timeout, body).await?.unzip();
        counts.into_iter().for_each(|counts| self.count_flush(counts));
        Ok(root)
    }

    pub(super) fn count_flush(&self, PageCounts { created, deleted }: PageCounts) {
        let metrics = &self.metrics.collections;
        metrics.flushes.inc();
        metrics.pages_created.inc_by(created as u64);
        metrics.pages_deleted.inc_by(deleted as u64);
    }

    /// Adds a part to a collection; see [`parts::append`].
    pub(crate) async fn append(
        &self,
        host: &dyn TransactionHost,
        id: &ObjectId,
        part: (ValueType, &[u8]),
        offset: usize,
        max_value: u64,
        timeout: Duration,
    ) -> Result<Result<(), Rejection>, Error> {
        let body = |view: &mut View| {
            view.expect_write(id);
            let pages = view.pages().clone();
            let written_at = view.now();
            let Some(entry) = view.get(id) else { return (Err(Rejection::ConditionFailed), 0) };
            match parts::append(entry, part, offset, &pages, max_value) {
                Ok(entry) => {
                    let backlog = paged::backlog_of(&entry);
                    view.set(id.clone(), Some(Entry { written_at, ..entry }));
                    (Ok(()), backlog)
                }
                Err(rejection) => (Err(rejection), paged::backlog_of(entry)),
            }
        };

        let mut retries = Backlog::RETRIES;
        loop {
            let (result, bytes) = self.transact(host, &id.bucket, timeout, body).await?;
            let is_full = result == Err(Rejection::ValueTooLarge);
            let has_room = self.flush(host, id, Backlog { bytes, max_value, is_full }, timeout / 2).await;
            if !is_full || !has_room || retries == 0 {
                return Ok(result);
            }
            retries -= 1;
        }
    }
}
