//! Builds a page of a secondary index: reads the candidates on which replicas differ, and matches every value.
//!
//! **A page comes from one round of requests**, and a key's rows come from its value, wherever a replica has listed it. So a key
//! cannot escape a page by changing its term. A round that leaves the page short is replaced by a larger one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};

use super::list::{CONCURRENT_READS, PageBuilder, invalid_key_error};
use crate::dynamo::coordinator::{FoundKey, GroupPage, IndexRead};
use crate::kv::index::PageQuery;
use crate::kv::{Error, KeyPage, KeyView, SMALL_PAGE_BYTES};
use crate::platform::env::Bug;
use crate::protocol::index::Row;
use crate::protocol::types::{ObjectId, PageSize};

/// Maximum times that one page asks for more rows.
const MAX_RETRIES: usize = 3;
/// Bytes of values after which matching lets other tasks run.
const BYTES_PER_TURN: usize = 128 << 10;

/// A page in progress. The builder's plan must ask for values.
pub(super) struct QueryPage<'a> {
    builder: &'a PageBuilder<'a>,
    query: &'a PageQuery<'a>,
    /// The keys that have rows.
    keys: Vec<KeyView>,
    /// The first rows by position, each with its place in `keys`. There is at most one more than the page can take.
    rows: BTreeMap<Bytes, (usize, Row)>,
    /// The position up to which no row is missing, or `None` for the end of the range.
    settled: Option<Bytes>,
    bytes: usize,
    reads: usize,
}

impl<'a> QueryPage<'a> {
    pub(super) async fn build(builder: &'a PageBuilder<'a>, query: &'a PageQuery<'a>) -> Result<KeyPage, Error> {
        let node = &builder.requests.node;
        let plan = builder.plan;
        let has_time = || builder.time_left() >= plan.timeout / 2;
        let mut read = IndexRead::begin(&node.coordinator, plan, query)?;

        // Most results are small, and must not count toward the limit on concurrent large pages.
        let may_be_small = query.after.is_empty() && builder.range.page_size != PageSize::Large;
        let mut bytes = if may_be_small { SMALL_PAGE_BYTES } else { plan.bytes };
        let mut rows = plan.keys;
        let mut retries = 0;
        loop {
            let round = read.round(rows, bytes).await?;
            let GroupPage { keys: candidates, upto, layout } = round.page;
            if upto.is_some() && !round.is_limited_by_rows && bytes < plan.bytes && has_time() {
                bytes = plan.bytes;
                continue;
            }

            let mut page = Self {
                builder,
                query,
                keys: Vec::new(),
                rows: BTreeMap::new(),
                settled: upto.clone(),
                bytes: 0,
                reads: 0,
            };
            page.add(candidates).await?;
            node.metrics.indexes.rereads.inc_by(page.reads as u64);

            let is_short = page.rows.len() < plan.keys && page.bytes < plan.bytes;
            if is_short && round.is_limited_by_rows && retries < MAX_RETRIES && has_time() {
                // Stale candidates tend to come in runs.
                rows = 2 * (rows + page.reads);
                retries += 1;
                continue;
            }

            let (keys, end) = page.finish();
            let end = if node.env.buggify.injects(Bug::QueryCursorSkipsRows) { upto } else { end };
            node.metrics.lists.keys.inc_by(keys.len() as u64);
            return Ok(KeyPage { keys, cursor: end.map(|end| query.cursor_after(end)), layout, ..KeyPage::default() });
        }
    }

    /// Adds the rows of the candidates' keys, until the page is full or late.
    async fn add(&mut self, listed: Vec<(Bytes, Option<FoundKey>)>) -> Result<(), Error> {
        let Self { builder, query, .. } = *self;
        let plan = builder.plan;
        let mut seen = BTreeSet::new();
        let mut candidates = Vec::with_capacity(listed.len());
        for (position, found) in listed {
            let key = query.bounds.key_at(&position).ok_or_else(invalid_key_error)?;
            if seen.insert(key.as_bytes().clone()) {
                candidates.push((position, ObjectId::new(plan.bucket.clone(), key), found));
            }
        }

        let disputed: Vec<_> =
            candidates.iter().filter(|(.., found)| found.is_none()).map(|(_, id, _)| id.clone()).collect();
        let mut reads = stream::iter(disputed).map(|id| builder.read(id)).buffered(CONCURRENT_READS);
        let mut candidates = candidates.into_iter();
        let mut parsed = 0;

        while let Some((position, id, found)) = candidates.next() {
            let key = match &found {
                Some(found) => Some(builder.describe(id, found)),
                None => reads.next().await.expect("each disputed key has a read")?,
            };
            self.reads += usize::from(found.is_none());
            if let Some(key) = key {
                parsed += key.bytes();
                self.add_rows(&position, key);
            }

            let has_parsed_enough = parsed >= BYTES_PER_TURN;
            if has_parsed_enough {
                parsed = 0;
                tokio::task::yield_now().await;
            }
            let is_late = (has_parsed_enough || found.is_none()) && builder.time_left() < plan.timeout / 4;
            if (is_late || self.is_full_at(&position)) && candidates.len() > 0 {
                self.settled = Some(position);
                break;
            }
        }
        Ok(())
    }

    /// Adds the rows of a key whose first candidate is at `listed_at`.
    fn add_rows(&mut self, listed_at: &Bytes, key: KeyView) {
        let bugs = &self.builder.requests.node.env.buggify;
        let mut rows = self.query.rows_of(&key);
        rows.retain(|(position, _)| self.is_settled(position));

        if bugs.injects(Bug::QueryDropsMovedRows) && rows.iter().all(|(position, _)| position != listed_at) {
            rows.clear();
        }
        if bugs.injects(Bug::QuerySkipsSecondMatch) {
            rows.insert(0, (listed_at.clone(), Row::default()));
        }
        if rows.is_empty() {
            return;
        }

        for (position, row) in rows {
            self.rows.insert(position, (self.keys.len(), row));
            if self.rows.len() > self.builder.plan.keys + 1 {
                self.rows.pop_last();
            }
        }
        self.bytes += key.bytes();
        self.keys.push(key);
    }

    fn is_settled(&self, position: &Bytes) -> bool {
        self.settled.as_ref().is_none_or(|settled| position <= settled)
    }

    /// Returns whether the page needs no candidate after `position`.
    fn is_full_at(&self, position: &Bytes) -> bool {
        let plan = self.builder.plan;
        let last_row = self.rows.len().checked_sub(plan.keys).and_then(|surplus| self.rows.keys().nth_back(surplus));
        self.bytes >= plan.bytes || last_row.is_some_and(|last| last <= position)
    }

    /// Returns the settled rows that fit, and the position after which the next page starts.
    fn finish(self) -> (Vec<KeyView>, Option<Bytes>) {
        let plan = self.builder.plan;
        let mut rows = self.rows.iter().take_while(|(position, _)| self.is_settled(position));
        let mut page = Vec::with_capacity(self.rows.len());
        let mut bytes = 0;
        while let Some((position, (key, row))) = rows.next() {
            let row = self.query.to_result(&self.keys[*key], row);
            bytes += row.bytes();
            page.push(row);
            if (page.len() >= plan.keys || bytes >= plan.bytes) && rows.next().is_some() {
                return (page, Some(position.clone()));
            }
        }
        (page, self.settled.clone())
    }
}
