//! The log of the keys that this node changes, as a replica or as a cache owner.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::OnceCell;

use super::log::KeyLog;
use super::messages::{ChangedKeys, LogPosition};
use super::state::Watches;
use crate::dynamo::replica::{Change, CommitObserver};
use crate::platform::env::bugs;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Key};

/// This node's changes in one bucket.
pub(super) struct Source {
    pub(super) log: KeyLog,
    /// Set once every further commit is certain to be logged.
    is_complete: OnceCell<()>,
    view: Mutex<View>,
}

/// The state that can alter the result of a read although no key is written.
#[derive(Clone, Copy, PartialEq, Eq)]
struct View {
    /// The newest layout and the one that reads use. They decide the replicas, and whether the bucket was purged.
    layouts: Option<(u64, u64)>,
    cache: Option<(u64, u64)>,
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
        bucket: &Bucket,
        after: Option<LogPosition>,
        wait: Duration,
    ) -> Option<ChangedKeys> {
        let create = || Source {
            log: KeyLog::new(&self.env),
            is_complete: OnceCell::new(),
            view: Mutex::new(self.view(bucket)),
        };
        let source = self.sources.open(bucket, self.env.clock.now(), create)?;
        if !self.env.buggify.breaks(bugs::WATCH_SKIPS_PREPARED_COMMITS) {
            source.is_complete.get_or_try_init(|| self.replica.wait_for_prepared_commits()).await.ok()?;
        }
        let mut layouts = self.layouts.changes();
        self.reset_if_view_changed(bucket, &source);
        let mut poll = std::pin::pin!(source.log.poll(after, wait));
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
        let view = self.view(bucket);
        if std::mem::replace(&mut *known, view) != view {
            source.log.reset();
        }
    }

    fn view(&self, bucket: &Bucket) -> View {
        let layouts = self.layouts.snapshot().filter(|_| !self.env.buggify.breaks(bugs::WATCH_IGNORES_LAYOUT));
        View {
            layouts: layouts.map(|snapshot| (snapshot.newest().version(), snapshot.read_version())),
            cache: self
                .cache
                .validity_of(bucket)
                .filter(|_| !self.env.buggify.breaks(bugs::WATCH_IGNORES_SUSPECT_CACHE)),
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
