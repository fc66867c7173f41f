//! Builds a page of a secondary index: reads the candidates on which replicas differ, and matches every value.

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};

use super::list::{CONCURRENT_READS, PageBuilder, invalid_key_error};
use crate::dynamo::coordinator::{FoundKey, IndexRead};
use crate::kv::index::PageQuery;
use crate::kv::{Error, RangeKey, RangePage};
use crate::platform::env::Bug;
use crate::protocol::types::ObjectId;

/// Maximum rounds of requests to the replicas for one page.
const MAX_ROUNDS: usize = 4;
/// Number of keys that were read separately, after which a page ends.
const MAX_READS: usize = 256;
/// Bytes of values after which matching lets other tasks run.
const BYTES_PER_TURN: usize = 128 << 10;

/// A page in progress. The builder's plan must ask for values.
pub(super) struct QueryPage<'a> {
    builder: &'a PageBuilder<'a>,
    query: &'a PageQuery<'a>,
    rows: Vec<RangeKey>,
    bytes: usize,
    reads: usize,
}

impl<'a> QueryPage<'a> {
    pub(super) async fn build(builder: &'a PageBuilder<'a>, query: &'a PageQuery<'a>) -> Result<RangePage, Error> {
        let node = &builder.requests.node;
        let plan = builder.plan;
        let mut read = IndexRead::begin(&node.coordinator, plan, query)?;
        let mut page = Self { builder, query, rows: Vec::new(), bytes: 0, reads: 0 };
        let mut settled = Some(query.after.clone());
        let mut layout = 0;
        for _ in 0..MAX_ROUNDS {
            let Some(after) = &settled else { break };
            // Stale candidates tend to come in runs.
            let round = read.round(after, plan.keys - page.rows.len() + 2 * page.reads).await?;
            let stopped_at = page.add(round.keys).await?;
            settled = stopped_at.filter(|_| !node.env.buggify.injects(Bug::QueryCursorSkipsRows)).or(round.upto);
            layout = round.layout;
            if page.is_full() || builder.time_left() < plan.timeout / 2 {
                break;
            }
        }
        node.metrics.lists.keys.inc_by(page.rows.len() as u64);
        node.metrics.indexes.rereads.inc_by(page.reads as u64);
        let cursor = settled.map(|position| query.cursor_after(position));
        Ok(RangePage { keys: page.rows, cursor, gaps: Vec::new(), layout })
    }

    fn is_full(&self) -> bool {
        let plan = self.builder.plan;
        self.rows.len() >= plan.keys || self.bytes >= plan.bytes || self.reads >= MAX_READS
    }

    /// Adds the candidates that match. If it stops before the last one, returns the position that it has reached.
    async fn add(&mut self, candidates: Vec<(Bytes, Option<FoundKey>)>) -> Result<Option<Bytes>, Error> {
        let Self { builder, query, .. } = *self;
        let plan = builder.plan;
        let id_at = |position: &Bytes| {
            query
                .bounds
                .key_at(position)
                .map(|key| ObjectId::new(plan.bucket.clone(), key))
                .ok_or_else(invalid_key_error)
        };
        let disputed = candidates.iter().filter(|(_, found)| found.is_none()).map(|(position, _)| id_at(position));
        let disputed = disputed.take(MAX_READS).collect::<Result<Vec<_>, _>>()?;
        let mut reads = stream::iter(disputed).map(|id| builder.read(id)).buffered(CONCURRENT_READS);
        let mut candidates = candidates.into_iter();
        let mut parsed = 0;
        while let Some((position, found)) = candidates.next() {
            let key = match &found {
                Some(found) => Some(builder.describe(id_at(&position)?, found)),
                None => reads.next().await.expect("the page ends at its limit of reads")?,
            };
            self.reads += usize::from(found.is_none());
            let bytes = position.len() + key.as_ref().map_or(0, RangeKey::value_bytes);
            let unmatched = builder.requests.node.env.buggify.injects(Bug::QuerySkipsSecondMatch).then(|| key.clone());
            if let Some(row) = key.and_then(|key| query.row_at(&position, key)).or(unmatched.flatten()) {
                self.bytes += bytes;
                self.rows.push(row);
            }
            parsed += bytes;
            let has_parsed_enough = parsed >= BYTES_PER_TURN;
            if has_parsed_enough {
                parsed = 0;
                tokio::task::yield_now().await;
            }
            let may_be_late = has_parsed_enough || found.is_none();
            if self.is_full() || may_be_late && builder.time_left() < plan.timeout / 4 {
                return Ok(candidates.next().map(|_| position));
            }
        }
        Ok(None)
    }
}
