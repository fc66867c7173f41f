//! Deletes the trees that no key refers to, and flushes the backlogs that no writer does.
//!
//! The members take turns. Two sweeps at once are safe, and only waste work.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::debug;

use super::Collections;
use super::flush::{FLUSH_TIMEOUT, write_pages};
use crate::datatypes::atomic::{Register, Step};
use crate::datatypes::btree::{Flush, Head, PAGE_BYTES, TreeId};
use crate::datatypes::redis::paged;
use crate::datatypes::transactions::View;
use crate::dynamo::cluster::LayoutManager;
use crate::dynamo::coordinator::ListPlan;
use crate::features::transactions::TransactionHost;
use crate::kv::{Error, LIST_BYTES};
use crate::platform::env::{BoxFuture, Bug};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, Mono, ObjectId, StoreId};

/// Length of one member's turn.
const TURN: Duration = Duration::from_secs(15);
/// Factor by which a sweep rests longer than it works.
const REST_PER_WORK: u32 = 2;
/// Number of flushes of one key in a sweep, so that its writers cannot hold up the other trees.
const MAX_FLUSHES: usize = 1000;

/// The host for a bucket that has pages, and so may hold locks already.
struct Marked;

impl TransactionHost for Marked {
    fn allow_locks<'a>(&'a self, _: &'a Bucket, _: Mono) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }
}

pub(super) async fn run(collections: Arc<Collections>, me: StoreId, layouts: LayoutManager) {
    let clock = &collections.env.clock;
    loop {
        clock.sleep(TURN).await;
        let Some(layout) = layouts.newest() else { continue };
        let (members, turn) = (layout.members(), clock.wall().0 / TURN.as_millis() as u64);
        if members.get(turn as usize % members.len().max(1)).is_none_or(|member| member.store != me) {
            continue;
        }
        for bucket in layout.buckets_with_transactions() {
            if let Err(error) = collections.sweep(bucket).await {
                debug!(%bucket, %error, "cannot list the collections to sweep; will retry");
            }
        }
    }
}

impl Collections {
    async fn sweep(&self, bucket: &Bucket) -> Result<(), Error> {
        let mut after = Some(Bytes::new());
        while let Some(from) = after {
            let plan = ListPlan {
                bucket: bucket.hidden(),
                prefix: TreeId::HEAD_PREFIX.into(),
                after: from,
                keys: 1000,
                bytes: LIST_BYTES,
                values: true,
                r: Level::Quorum,
                timeout: FLUSH_TIMEOUT,
                trace: None,
                now: self.env.clock.wall(),
            };
            let page = self.proposer.coordinator().list(&plan).await?;
            let entries = page.keys.iter().filter_map(|(_, found)| Register::to_read(found.object.as_ref()?).entry);
            for head in entries.filter_map(|entry| Head::decode(entry.value)).collect::<Vec<_>>() {
                if let Err(error) = self.sweep_tree(bucket, &head).await {
                    debug!(%bucket, %error, "cannot sweep a collection's pages; will retry");
                }
            }
            after = page.upto;
        }
        Ok(())
    }

    /// `head` may be outdated. The transactions decide on the current state.
    async fn sweep_tree(&self, bucket: &Bucket, head: &Head) -> Result<(), Error> {
        if let Some(owner) = head.owner.clone().map(|key| ObjectId::new(bucket.clone(), key)) {
            let registers = self.registers(bucket, FLUSH_TIMEOUT);
            let found = self.paced(registers.step(&owner, Step::Peek { known: None })).await?.entry;
            if let Some(entry) = found.filter(|entry| paged::tree_of(entry) == Some(head.tree())) {
                // Writers flush a buffer, but leave most of a large trim.
                let mut is_due = paged::backlog_of(&entry) >= PAGE_BYTES;
                for _ in 0..MAX_FLUSHES {
                    is_due =
                        is_due && self.paced(self.flush_once(&Marked, &owner, PAGE_BYTES, PAGE_BYTES)).await?.is_some();
                }
                return Ok(());
            }
        }
        while self.paced(self.delete_some_pages(bucket, head.tree())).await? {}
        Ok(())
    }

    async fn paced<T>(&self, work: impl Future<Output = T>) -> T {
        let began = self.env.clock.now();
        let result = work.await;
        self.env.clock.sleep(self.env.clock.now().since(began).min(FLUSH_TIMEOUT) * REST_PER_WORK).await;
        result
    }

    /// Deletes pages unless a key has the tree, and the head after the last. Returns whether more remain.
    async fn delete_some_pages(&self, bucket: &Bucket, tree: TreeId) -> Result<bool, Error> {
        let (id, flush) = (tree.head(bucket), Flush { stamp: self.env.entropy.u64(), page_bytes: PAGE_BYTES });
        let body = |view: &mut View| {
            view.expect_write(&id);
            let head = Head::decode(view.get(&id)?.value.clone())?;
            let owner = head.owner.clone().map(|key| ObjectId::new(bucket.clone(), key));
            let is_used = owner.is_some_and(|owner| view.get(&owner).and_then(paged::tree_of) == Some(tree));
            if is_used && !self.env.buggify.injects(Bug::SweepWithoutCheck) {
                return None;
            }
            let before = head.into_emptied();
            let mut root = before.clone();
            let pages = root.flush(view.pages(), flush);
            Some((root.has_pages(), write_pages(view, (bucket, None), (Some(&before), &root), pages)))
        };
        let (has_more, counts) = self.transact(&Marked, (bucket, FLUSH_TIMEOUT), body).await?.unzip();
        counts.into_iter().for_each(|counts| self.count_flush(counts));
        Ok(has_more == Some(true))
    }
}
