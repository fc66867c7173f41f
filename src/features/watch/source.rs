//! The log of the keys that this node changes, as a replica or as a cache owner.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{OnceCell, watch};

use super::batches::Batches;
use super::log::KeyLog;
use super::messages::{ChangedKeys, PollKeys};
use super::state::Watches;
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::replica::{Change, CommitObserver};
use crate::platform::env::{Bug, Env};
use crate::protocol::ring::Layout;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Key, StoreId};

/// This node's changes in one bucket.
pub(super) struct Source {
    pub(super) log: KeyLog,
    /// Set once every further commit is certain to be logged.
    is_complete: OnceCell<()>,
    view: Mutex<View>,
    batches: Mutex<Batches>,
    /// The filtered poll that each peer has last asked to end. The request can overtake its poll.
    ended: watch::Sender<BTreeMap<StoreId, u64>>,
}

impl Source {
    pub(super) fn end_poll(&self, caller: StoreId, poll: u64) {
        self.ended.send_modify(|ended| ended.extend([(caller, poll)]));
    }

    /// Answers a poll of `caller`, which is `None` for this node.
    async fn poll(&self, env: &Env, caller: Option<StoreId>, request: &PollKeys) -> ChangedKeys {
        let wait = Duration::from_millis(request.wait_ms);
        let Some((caller, after)) = caller.zip(request.after) else { return self.log.poll(request.after, wait).await };
        if let Some(filter) = &request.filter {
            let mut ended = self.ended.subscribe();
            let is_ended = async { ended.wait_for(|ended| ended.get(&caller) == Some(&filter.poll)).await.is_ok() };
            return self.log.poll_filtered(after, filter, env.timeout(wait, is_ended)).await;
        }
        let began = env.clock.now();
        let batch = self.batches.lock().for_poll(caller, began);
        if request.accepts_delay {
            // A smaller batch is sent after the delay.
            let _ = env.timeout(batch.delay.min(wait), self.log.has_keys(after, batch.keys)).await;
        }
        let reply = self.log.poll(Some(after), wait.saturating_sub(env.clock.now().since(began))).await;
        ChangedKeys { delay_ms: batch.delay.as_millis() as u32, ..reply }
    }
}

/// The state that can alter the result of a read although no key is written.
struct View {
    layouts: Option<Arc<LayoutSnapshot>>,
    cache: Option<(u64, u64)>,
}

impl View {
    /// Returns whether reads of a bucket are served alike. The newest layout and the one that reads use decide the
    /// replicas, and whether the bucket was purged.
    fn serves_like(&self, other: &Self, bucket: &Bucket) -> bool {
        let has_same_layouts = match (&self.layouts, &other.layouts) {
            (Some(own), Some(other)) => {
                places_alike(own.newest(), other.newest(), bucket)
                    && places_alike(own.view().read_layout(), other.view().read_layout(), bucket)
            }
            (own, other) => own.is_none() && other.is_none(),
        };
        has_same_layouts && self.cache == other.cache
    }
}

fn places_alike(one: &Layout, other: &Layout, bucket: &Bucket) -> bool {
    one.version() == other.version()
        || (one.settings(bucket) == other.settings(bucket)
            && one.grid().partitions().all(|partition| one.has_same_owners(other, bucket, partition)))
}

impl Watches {
    /// Logs a change that is already visible to reads, if its bucket is watched.
    pub(crate) fn report(&self, bucket: &Bucket, key: &Key) {
        let append =
            |source: &Source| source.log.append(std::slice::from_ref(key.as_bytes()), self.sources.max_log_bytes());
        self.sources.peek(bucket.as_str().as_bytes(), append);
    }

    /// Returns the keys that this node has changed after a position, or `None` if it is at a limit.
    pub(super) async fn poll_source(
        &self,
        caller: StoreId,
        bucket: &Bucket,
        request: &PollKeys,
    ) -> Option<ChangedKeys> {
        let create = || Source {
            log: KeyLog::new(&self.env),
            is_complete: OnceCell::new(),
            view: Mutex::new(self.view(bucket)),
            batches: Mutex::default(),
            ended: watch::Sender::default(),
        };
        let source = self.sources.open(bucket, self.env.clock.now(), create)?;

        if !self.env.buggify.injects(Bug::WatchSkipsPreparedCommits) {
            source.is_complete.get_or_try_init(|| self.replica.wait_for_prepared_commits()).await.ok()?;
        }

        let mut layouts = self.layouts.changes();
        self.reset_if_view_changed(bucket, &source);
        let mut poll =
            std::pin::pin!(source.poll(&self.env, Some(caller).filter(|caller| *caller != self.me), request));
        loop {
            tokio::select! {
                biased;
                keys = &mut poll => return Some(keys),
                Ok(()) = layouts.changed() => self.reset_if_view_changed(bucket, &source),
            }
        }
    }

    fn reset_if_view_changed(&self, bucket: &Bucket, source: &Source) {
        let mut known = source.view.lock();
        let before = std::mem::replace(&mut *known, self.view(bucket));
        if !before.serves_like(&known, bucket) {
            source.log.reset();
        }
    }

    fn view(&self, bucket: &Bucket) -> View {
        let injects = |bug| self.env.buggify.injects(bug);
        View {
            layouts: if injects(Bug::WatchIgnoresLayout) { None } else { self.layouts.snapshot() },
            cache: if injects(Bug::WatchIgnoresSuspectCache) { None } else { self.cache.validity_of(bucket) },
        }
    }
}

/// The watches' subscription to the replica's commits. It is weak because the watches own the replica.
pub(super) struct CommitReporter {
    pub(super) watches: Weak<Watches>,
    /// The number of sources.
    pub(super) sources: Arc<AtomicUsize>,
}

impl CommitObserver for CommitReporter {
    fn observes(&self, bucket: &[u8]) -> bool {
        self.sources.load(SeqCst) > 0
            && self.watches.upgrade().is_some_and(|watches| watches.sources.peek(bucket, |_| ()).is_some())
    }

    fn committed(&self, Change { id, .. }: Change) {
        if let Some(watches) = self.watches.upgrade() {
            watches.report(&id.bucket, &id.key);
        }
    }
}
