//! Deletes the trees that no key refers to, and flushes the backlogs that no writer does.
//!
//! The members take turns. Two sweeps at once are safe, and only waste work.
//!
//! A member skips a bucket until it commits a change to it, a collection expires or the layout changes. Every write reaches
//! some replica, which then sweeps. If that one restarts or is removed first, the start or the layout change causes a sweep.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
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
use crate::dynamo::replica::{Change, CommitObserver, Replica};
use crate::features::transactions::TransactionHost;
use crate::features::transactions::scan_plan;
use crate::kv::Error;
use crate::platform::env::Pages;
use crate::platform::env::{BoxFuture, Bug};
use crate::protocol::types::{Bucket, Mono, ObjectId, Wall};

/// Length of one member's turn.
const TURN: Duration = Duration::from_secs(15);
/// Factor by which a sweep rests longer than it works.
const REST_PER_WORK: u32 = 2;
/// Number of flushes of one key in a sweep, so that its writers cannot hold up the other trees.
const MAX_FLUSHES: usize = 1000;
/// Due times of a bucket's next sweep.
const NEXT_TURN: Wall = Wall(0);
const NEVER: Wall = Wall(u64::MAX);

/// The host for a bucket that has pages, and so may hold locks already.
struct Marked;

impl TransactionHost for Marked {
    fn allow_locks<'a>(&'a self, _: &'a Bucket, _: Mono) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }
}

/// The names of the buckets to which this replica has committed nothing since their last sweep began.
#[derive(Clone, Default)]
struct Unchanged(Arc<ArcSwap<BTreeSet<Vec<u8>>>>);

impl Unchanged {
    /// Observes a bucket and its pages from now on. Returns whether they may have changed since the last call.
    fn reset(&self, bucket: &Bucket) -> bool {
        let names = BTreeSet::from([bucket, &bucket.hidden()].map(|bucket| bucket.as_str().as_bytes().to_vec()));
        let has_changed = !self.0.load().is_superset(&names);
        if has_changed {
            self.0.rcu(|unchanged| &**unchanged | &names);
        }
        has_changed
    }

    fn clear(&self) {
        self.0.store(Arc::default());
    }
}

impl CommitObserver for Unchanged {
    fn observes(&self, bucket: &[u8]) -> bool {
        self.0.load().contains(bucket)
    }

    fn committed(&self, change: Change) {
        let changed = BTreeSet::from([change.id.bucket.as_str().as_bytes().to_vec()]);
        self.0.rcu(|unchanged| &**unchanged - &changed);
    }
}

pub(super) async fn run(collections: Arc<Collections>, replica: Replica, layouts: LayoutManager) {
    let clock = &collections.env.clock;
    let me = replica.identity().store();
    let unchanged = Unchanged::default();
    replica.observe_commits(unchanged.clone());

    let mut due_times = BTreeMap::new();
    let mut swept_layout = 0;
    loop {
        clock.sleep(TURN).await;
        let Some(layout) = layouts.newest() else { continue };

        let members = layout.members();
        let turn = clock.wall().0 / TURN.as_millis() as u64;
        if members.get(turn as usize % members.len().max(1)).is_none_or(|member| member.store != me) {
            continue;
        }
        if std::mem::replace(&mut swept_layout, layout.version()) != layout.version() {
            unchanged.clear();
            due_times.clear();
        }

        // In a closed bucket, a tree's key may still be on its way from a fleet that has given way.
        for bucket in layout.buckets_with_transactions().filter(|bucket| layout.closed_partitions(Some(bucket)) == 0) {
            let due = due_times.entry(bucket.clone()).or_insert(NEXT_TURN);
            if unchanged.reset(bucket) {
                *due = NEXT_TURN;
            }
            if clock.wall() < *due || replica.wait_for_prepared_commits().await.is_err() {
                continue;
            }
            match Box::pin(collections.sweep(bucket)).await {
                Ok(next) => *due = next,
                Err(error) => debug!(%bucket, %error, "cannot list the collections to sweep; will retry"),
            }
        }
    }
}

impl Collections {
    /// Returns the time at which the bucket needs another sweep, even if it does not change.
    async fn sweep(&self, bucket: &Bucket) -> Result<Wall, Error> {
        let fetch = |after| async move {
            let plan = scan_plan(bucket.hidden(), after, FLUSH_TIMEOUT, self.env.clock.wall());
            self.proposer
                .coordinator()
                .list(&ListPlan { prefix: TreeId::HEAD_PREFIX.into(), values: true, ..plan })
                .await
        };
        let mut pages = Pages::new(Bytes::new(), fetch, |page| page.upto.clone());

        let mut due = NEVER;
        while let Some(page) = pages.next().await? {
            if !page.gaps.is_empty() {
                due = NEXT_TURN;
            }
            let entries = page.keys.iter().filter_map(|(_, found)| Register::to_read(found.object.as_ref()?).entry);
            for head in entries.filter_map(|entry| Head::decode(entry.value)).collect::<Vec<_>>() {
                due = due.min(self.sweep_tree(bucket, &head).await.unwrap_or_else(|error| {
                    debug!(%bucket, error = error.code.as_str(), "cannot sweep a collection's pages; will retry");
                    NEXT_TURN
                }));
            }
        }
        Ok(due)
    }

    /// Returns when the tree is due again. `head` may be outdated. The transactions decide on the current state.
    async fn sweep_tree(&self, bucket: &Bucket, head: &Head) -> Result<Wall, Error> {
        if let Some(owner) = head.owner.clone().map(|key| ObjectId::new(bucket.clone(), key)) {
            let registers = self.registers(bucket, FLUSH_TIMEOUT);
            let found = self.paced(registers.step(&owner, Step::Peek { known: None })).await?.entry;
            if let Some(entry) = found.filter(|entry| paged::tree_of(entry) == Some(head.tree())) {
                // Writers flush a buffer, but leave most of a large trim.
                let mut is_due = paged::backlog_of(&entry) >= PAGE_BYTES;
                let flush = || self.flush_once(&Marked, &owner, PAGE_BYTES, PAGE_BYTES, FLUSH_TIMEOUT);
                for _ in 0..MAX_FLUSHES {
                    is_due = is_due && self.paced(flush()).await?.is_some();
                }
                return Ok(entry.expires_at.unwrap_or(NEVER));
            }
        }
        while self.paced(self.delete_some_pages(bucket, head.tree())).await? {}
        // The transaction may have found the tree in use, by a key whose expiry is unknown here.
        Ok(NEXT_TURN)
    }

    async fn paced<T>(&self, work: impl Future<Output = T>) -> T {
        let began = self.env.clock.now();
        let result = work.await;
        self.env.clock.sleep(self.env.clock.now().since(began).min(FLUSH_TIMEOUT) * REST_PER_WORK).await;
        result
    }

    /// Deletes pages unless a key has the tree, and the head after the last. Returns whether more remain.
    async fn delete_some_pages(&self, bucket: &Bucket, tree: TreeId) -> Result<bool, Error> {
        let id = tree.head(bucket);
        let flush = Flush { stamp: self.env.entropy.u64(), page_bytes: PAGE_BYTES };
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
            Some((root.has_pages(), write_pages(view, bucket, None, Some(&before), &root, pages)))
        };
        let (has_more, counts) = self.transact(&Marked, bucket, FLUSH_TIMEOUT, body).await?.unzip();
        counts.into_iter().for_each(|counts| self.count_flush(counts));
        Ok(has_more == Some(true))
    }
}
