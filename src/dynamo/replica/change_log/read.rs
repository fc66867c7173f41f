//! Reading a change log from a cursor's position.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::ChangeLog;
use super::record::StoredLog;
use crate::dynamo::replica::{Replica, ReplicaError};
use crate::platform::env::{Bug, Buggify};
use crate::platform::storage::StorageError;
use crate::platform::transport::messages::changes::{LogGrowth, LogPage, LogPosition, LogStart, LogStatus, ReadLog};
use crate::protocol::ring::FeedId;
use crate::protocol::types::PartitionId;

/// Bytes of a log after which one read stops.
const MAX_READ_BYTES: u64 = 256 << 10;
const MAX_GROWTH_KEYS: u32 = 1024;

impl Replica {
    pub(crate) async fn read_change_log(&self, request: ReadLog) -> LogPage {
        let logs = &self.inner.change_logs;
        let may_be_rolled_back = !self.inner.identity.may_vote() || !self.inner.health.unsynced().is_empty();
        let mut page = self.read_log_entries(&request).await.unwrap_or_default();
        if may_be_rolled_back {
            // Recovery may yet report lost entries, so the cursor must not conclude that it has passed any layout.
            page.end_layout = 0;
            page.entries.iter_mut().for_each(|entry| entry.layout = 0);
        }

        let missed = logs.missed_gc.lock();
        let missed = missed.iter().filter(|(_, layout)| **layout >= request.missed_gc_since);
        let missed_gc = missed.map(|(partition, _)| partition.0).collect();
        LogPage { missed_gc, run: logs.run, newest_layout: logs.layout.load(Ordering::Acquire), ..page }
    }

    async fn read_log_entries(&self, request: &ReadLog) -> Result<LogPage, ReplicaError> {
        let logs = &self.inner.change_logs;
        let Some(log) = logs.active_log(request.feed) else {
            return Ok(LogPage { status: LogStatus::UnknownFeed.into(), ..LogPage::default() });
        };

        // An uncommitted record hides the later ones, whose writes may have been acknowledged.
        let waits = request.wants_all_commits && !self.inner.buggify.injects(Bug::PageIgnoresHiddenRecords);
        let hidden_until = if waits { log.state.lock().pending.back().map(|record| record.end.offset) } else { None };
        // A batch that was prepared before the feed began has no record, so the initial scan must see it.
        if request.start() != LogStart::After || hidden_until.is_some() {
            self.wait_for_prepared_commits().await?;
        }

        let (trimmed, head, end_layout) = {
            let state = log.state.lock();
            let next_layout = state.pending.front().map(|record| record.layout);
            (state.trimmed, state.head, next_layout.unwrap_or_else(|| logs.layout.load(Ordering::Acquire)))
        };
        let has_all_commits = request.wants_all_commits && hidden_until.is_none_or(|end| end <= head.offset);
        let at_head = LogPage {
            status: LogStatus::Read.into(),
            end: head,
            end_layout,
            head: head.offset,
            has_all_commits,
            ..LogPage::default()
        };

        match request.start() {
            LogStart::Oldest => Ok(LogPage { end: trimmed, end_layout: 0, ..at_head }),
            LogStart::After if request.after != head => self.scan_log(log, request.clone(), at_head).await,
            LogStart::Newest if request.overlap_ms > 0 => {
                let since = self.inner.clock.wall().0.saturating_sub(request.overlap_ms);
                let end = self.run_read(PartitionId(log.feed.bucket_id as u32), move |storage| {
                    StoredLog { storage, feed: log.feed }
                        .last_record_where(trimmed, head.offset, |record| record.end.time < since)
                });
                Ok(LogPage { end: end.await??, ..at_head })
            }
            LogStart::After | LogStart::Newest => Ok(at_head),
        }
    }

    /// Reads entries up to the end of the empty page `at_head`.
    async fn scan_log(&self, log: Arc<ChangeLog>, request: ReadLog, at_head: LogPage) -> Result<LogPage, ReplicaError> {
        let drift = self.inner.change_logs.max_clock_drift;
        let buggify = self.inner.buggify.clone();
        let page = self.run_read(PartitionId(log.feed.bucket_id as u32), move |storage| {
            loop {
                let stored = StoredLog { storage, feed: log.feed };
                let trimmed = log.state.lock().trimmed;
                let page = read_log(stored, trimmed, &request, at_head.clone(), drift, &buggify);
                // Retention may have deleted records during the read.
                let now_trimmed = log.state.lock().trimmed;
                if now_trimmed == trimmed || now_trimmed.offset < request.after.offset {
                    return page;
                }
            }
        });
        Ok(page.await??)
    }

    /// Returns the first keys after `offset`, or `None` if the log does not have them.
    pub(crate) async fn read_log_growth(&self, feed: FeedId, offset: u64) -> Option<LogGrowth> {
        let log = self.inner.change_logs.active_log(feed)?;
        let page = self.run_read(PartitionId(feed.bucket_id as u32), move |storage| {
            let head = Some(log.state.lock().head).filter(|head| head.offset > offset)?;
            let request = ReadLog { max_entries: MAX_GROWTH_KEYS, ..ReadLog::default() };
            let at_head = LogPage { end: head, head: head.offset, ..LogPage::default() };
            let page = read_entries(StoredLog { storage, feed }, offset, &request, at_head).ok();
            if log.state.lock().trimmed.offset <= offset { page } else { None }
        });

        let LogPage { entries, end, .. } = page.await.ok()??;
        Some(LogGrowth {
            run: self.inner.change_logs.run,
            keys: entries.into_iter().map(|entry| entry.key).collect(),
            end,
        })
    }

    /// Waits until the log's head is not at offset `known`, and returns it. Returns `None` for an unknown feed.
    pub(crate) async fn await_change_log(&self, feed: FeedId, known: u64) -> Option<u64> {
        let log = self.inner.change_logs.active_log(feed)?;
        loop {
            let grown = log.grown.notified();
            let head = log.state.lock().head.offset;
            if head != known {
                return Some(head);
            }
            grown.await;
        }
    }
}

fn read_log(
    stored: StoredLog<'_>,
    trimmed: LogPosition,
    request: &ReadLog,
    at_head: LogPage,
    drift: Duration,
    buggify: &Buggify,
) -> Result<LogPage, StorageError> {
    let expired = LogPage { status: LogStatus::Trimmed.into(), ..LogPage::default() };
    let mut page = at_head;
    let mut after = request.after;
    if (1..trimmed.offset).contains(&after.offset) {
        if !buggify.injects(Bug::FeedSkipsTrimmedEntries) {
            return Ok(expired);
        }
        after = trimmed;
    }

    let exists = after.offset == 0 || after == trimmed || has_position(stored, after, page.head)?;
    if !exists && !buggify.injects(Bug::FeedTrustsRewoundLog) {
        // Whatever replaced the lost records was written after them.
        page.rewound = true;
        after = LogPosition { offset: 0, time: after.time.saturating_sub(2 * drift.as_millis() as u64) };
    }

    if after.offset == 0 {
        if trimmed.offset > 0 && trimmed.time >= after.time {
            return Ok(expired);
        }
        after = stored.last_record_where(trimmed, page.head, |record| record.end.time < after.time)?;
    }
    read_entries(stored, after.offset, request, page)
}

/// Returns whether the log still has the record that `position` was issued for.
fn has_position(stored: StoredLog<'_>, position: LogPosition, head: u64) -> Result<bool, StorageError> {
    let record = stored.records(position.offset - 1, head).next().transpose()?;
    Ok(record.is_some_and(|record| record.start < position.offset && record.end.time == position.time))
}

fn read_entries(
    stored: StoredLog<'_>,
    after: u64,
    request: &ReadLog,
    mut page: LogPage,
) -> Result<LogPage, StorageError> {
    let mut keys = BTreeSet::new();
    for record in stored.records(after, page.head) {
        for entry in record?.entries()?.into_iter().filter(|entry| entry.position.offset > after) {
            let end = entry.position;
            let end_layout = entry.layout;
            if (entry.key.is_empty() || entry.key.starts_with(&request.prefix)) && keys.insert(entry.key.clone()) {
                page.entries.push(entry);
            }
            let is_full = keys.len() >= request.max_entries as usize || end.offset - after >= MAX_READ_BYTES;
            if is_full && end.offset < page.head {
                return Ok(LogPage { end, end_layout, ..page });
            }
        }
    }
    Ok(page)
}
