//! The mock's change feed. It keeps each key's latest change, and reports keys in the order of those.

use std::collections::BTreeMap;

use bytes::Buf as _;
use tokio::sync::watch;

use super::MockKv;
use crate::kv::{
    Change, ChangeCursor, ChangeOptions, ChangePage, Error, ErrorReason, LIST_BYTES, ListCursor, ReadOptions,
};
use crate::platform::env::Env;
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::{Bucket, ObjectId};

#[derive(Debug, Default)]
pub(super) struct MockLog {
    /// The sequence number of each key's latest change.
    latest: BTreeMap<ObjectId, u64>,
    head: watch::Sender<u64>,
    /// Number of calls of [`MockKv::expire_change_cursors`].
    expiries: u64,
}

impl MockLog {
    pub(super) fn record(&mut self, id: ObjectId) {
        self.head.send_modify(|head| *head += 1);
        self.latest.insert(id, *self.head.borrow());
    }
}

/// The content of a cursor.
#[derive(Clone, Copy)]
struct Position {
    feed: u64,
    expiries: u64,
    /// The head when the feed was started. Deletes up to here are not reported.
    started: u64,
    after: u64,
}

impl Position {
    fn encode(self, bucket: &Bucket, prefix: &[u8]) -> ChangeCursor {
        let content = [self.feed, self.expiries, self.started, self.after].map(u64::to_be_bytes).concat();
        ChangeCursor::new(ListCursor::after(bucket, prefix, &content).0)
    }

    fn parse(cursor: &ChangeCursor, bucket: &Bucket, prefix: &[u8]) -> Result<Self, Error> {
        let mut content = ListCursor(cursor.to_string()).start_after(bucket, prefix)?;
        let mut next = || content.try_get_u64().map_err(|_| Error::bad_parameter("invalid cursor"));
        Ok(Self { feed: next()?, expiries: next()?, started: next()?, after: next()? })
    }
}

impl MockKv {
    /// Makes all change cursors issued so far fail with [`ErrorReason::CursorExpired`].
    pub fn expire_change_cursors(&self) {
        let log = &mut self.state().log;
        log.expiries += 1;
        log.head.send_modify(|_| {});
    }

    /// Waits in real time, unlike the rest of the mock.
    pub(super) async fn read_changes(&self, bucket: &Bucket, mut options: ChangeOptions) -> Result<ChangePage, Error> {
        let mut grown = {
            let mut state = self.state();
            state.calls += 1;
            state.failures.pop_front().map_or(Ok(()), |(error, _)| Err(error))?;
            state.log.head.subscribe()
        };
        options.check()?;
        let mut page = self.change_page(bucket, &options)?;
        if page.changes.is_empty() && !options.wait.is_zero() {
            let mut timeout = Env::real().clock.sleep(options.wait);
            while page.changes.is_empty() {
                tokio::select! {
                    biased;
                    () = &mut timeout => break,
                    _ = grown.changed() => options.cursor = Some(page.cursor),
                }
                page = self.change_page(bucket, &options)?;
            }
        }
        Ok(page)
    }

    fn change_page(&self, bucket: &Bucket, options: &ChangeOptions) -> Result<ChangePage, Error> {
        let mut state = self.state();
        let feed = state.buckets.feed(bucket);
        let head = *state.log.head.borrow();
        let expiries = state.log.expiries;

        let mut position = match &options.cursor {
            Some(cursor) if !cursor.is_now() => Position::parse(cursor, bucket, &options.prefix)?,
            start => {
                let feed = feed.ok_or_else(|| Error::changes_disabled(bucket))?;
                Position { feed, expiries, started: head, after: if start.is_some() { head } else { 0 } }
            }
        };
        if (Some(position.feed), position.expiries) != (feed, expiries) {
            let detail = "the cursor has expired; discard the copy and start again without a cursor";
            return Err(Error::bad_parameter(detail).with_reason(ErrorReason::CursorExpired));
        }

        let in_scope = |id: &ObjectId| id.bucket == *bucket && id.key.as_bytes().starts_with(&options.prefix);
        let due = state.log.latest.iter().filter(|(id, sequence)| **sequence > position.after && in_scope(id));
        let mut due: BTreeMap<u64, ObjectId> = due.map(|(id, sequence)| (*sequence, id.clone())).collect_map();

        let mut changes = Vec::new();
        let mut bytes = 0;
        while changes.len() < options.limit
            && bytes < LIST_BYTES
            && let Some((sequence, id)) = due.pop_first()
        {
            let answer = self.read_from(&mut state, &id, &ReadOptions::default())?;
            let change = Change::of_read(id.key, answer, options.values);
            position.after = sequence;
            if !change.deleted || sequence > position.started {
                bytes += change.size();
                changes.push(change);
            }
        }

        Ok(ChangePage::new(changes, position.encode(bucket, &options.prefix), !due.is_empty()))
    }
}
