//! Finds out whether the pages up to a complete one show each transaction whole or not at all (I-WHOLE).
//!
//! A transaction locks all its keys before it commits. If it committed before a complete page read the logs, the pages
//! have therefore read each of those keys since its lock, and such a read waits for the release. If it commits after the
//! page's last read, no page shows any of its writes. A commit in between changes a slot, so the page lists the slots
//! before and after. `tests/sim/changes/archive/transactions.rs` fails without either rule.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::cursor::Cursor;
use super::page::{Failure, PageBuilder, Progress};
use crate::dynamo::coordinator::ListPlan;
use crate::features::transactions::scan_plan;
use crate::kv::Transactions;
use crate::platform::env::{Bug, Pages};
use crate::protocol::causality::Dot;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::lock::SlotId;

/// The highest proposal of each slot. Unlike a version, no rival proposal shares it.
type Slots = BTreeMap<Bytes, Option<Dot>>;

impl PageBuilder<'_> {
    /// Like [`Self::next`], for a page with coverage.
    pub(super) async fn next_with_transactions(&self, cursor: &mut Cursor) -> Result<Progress, Failure> {
        let bucket = self.placement.bucket;
        let settings = self.placement.snapshot.newest().settings(bucket);
        if settings.kind() != BucketKind::Linearizable {
            return self.next(cursor).await;
        }
        if !cursor.waits_for_locks {
            return Ok(Progress { transactions: Transactions::Unchecked, ..self.next(cursor).await? });
        }
        if !settings.has_transactions() {
            // This node may not know the layout that has marked the bucket.
            let progress = self.next(cursor).await?;
            let transactions = if self.slots().await?.is_empty() { Transactions::None } else { Transactions::Partial };
            return Ok(Progress { transactions, ..progress });
        }
        if cursor.scan.is_some() {
            return Ok(Progress { transactions: Transactions::Partial, ..self.next(cursor).await? });
        }

        let _pause = if self.options.pause { self.feeds.transactor.pause(bucket).await } else { None };
        let before = self.slots().await?;
        let progress = self.next(cursor).await?;

        // A page without changes shows nothing of a transaction that has committed meanwhile.
        let is_whole = progress.is_complete
            && (progress.changes.is_empty()
                || self.feeds.env.buggify.injects(Bug::PageIgnoresCommits)
                || self.slots().await? == before);
        Ok(Progress { transactions: if is_whole { Transactions::Whole } else { Transactions::Partial }, ..progress })
    }

    async fn slots(&self) -> Result<Slots, Failure> {
        let fetch = |after| async move {
            let plan = scan_plan(self.placement.bucket.hidden(), after, self.time_left(), self.feeds.env.clock.wall());
            let plan = ListPlan { prefix: SlotId::PREFIX.into(), values: true, ..plan };
            Box::pin(self.feeds.proposer.coordinator().list(&plan)).await
        };
        let mut pages = Pages::new(Bytes::new(), fetch, |page| page.upto.clone());

        let mut slots = Slots::new();
        while let Some(page) = pages.next().await? {
            if !page.gaps.is_empty() {
                return Err(self.unavailable(false));
            }
            for (key, found) in page.keys {
                slots.insert(key, found.object.and_then(|object| Some(object.proposal()?.dot)));
            }
        }
        Ok(slots)
    }
}
