//! The merged changes of all members in one bucket, which near caches read.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio_util::sync::DropGuard;

use super::follower::{Link, Links, follow_members, spawn_guarded};
use super::log::KeyLog;
use super::messages::{ChangedKeys, PollKeys};
use super::pending::{PendingKeys, Report};
use super::state::Watches;
use crate::protocol::ring::Layout;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Key, StoreId};

/// Time for which a key waits for the reports of its other owners, besides the time for which they collect a batch.
const REPORT_WAIT: Duration = Duration::from_millis(10);
/// Interval between scans for keys that have waited that long.
const RELEASE_INTERVAL: Duration = Duration::from_millis(5);

/// A bucket's subscription. Dropping it stops the polls.
pub(super) struct Subscription {
    merged: Arc<Merged>,
    _tasks: [DropGuard; 2],
}

/// The part of a subscription that its tasks update.
pub(super) struct Merged {
    pub(super) log: KeyLog,
    pub(super) links: Links,
    bucket: Bucket,
    pending: Mutex<PendingKeys>,
    has_pending: Notify,
    /// The time for which the other members collect a batch, as last reported by one.
    delay_ms: AtomicU32,
}

impl Subscription {
    pub(super) fn start(watches: &Arc<Watches>, bucket: &Bucket) -> Self {
        let merged = Arc::new(Merged {
            log: KeyLog::new(&watches.env),
            links: Links::new(watches.me),
            bucket: bucket.clone(),
            pending: Mutex::default(),
            has_pending: Notify::new(),
            delay_ms: AtomicU32::new(0),
        });
        let shared = Arc::clone(&merged);
        let follow = move |link| Arc::clone(&shared).follow(link);
        let polls = follow_members(Arc::clone(watches), bucket.clone(), merged.links.clone(), follow);
        let releases = Arc::clone(&merged).release_overdue(Arc::clone(watches));
        Self { merged, _tasks: [spawn_guarded(watches, polls), spawn_guarded(watches, releases)] }
    }
}

impl Deref for Subscription {
    type Target = Merged;

    fn deref(&self) -> &Merged {
        &self.merged
    }
}

impl Merged {
    async fn follow(self: Arc<Self>, mut link: Link) {
        // The first change after a quiet poll is reported at once.
        let mut accepts_delay = false;
        loop {
            let request = PollKeys { accepts_delay, ..link.request() };
            let reply = link.poll(&request, || self.log.reset()).await;
            if link.member != link.watches.me && !reply.reset && reply.position.is_some() {
                self.delay_ms.store(reply.delay_ms, Relaxed);
            }
            accepts_delay = !reply.keys.is_empty();
            if accepts_delay {
                self.merge(&link, reply);
            }
            link.pause().await;
        }
    }

    /// Logs the keys whose other owners have reported too, and keeps the rest pending.
    fn merge(&self, link: &Link, reply: ChangedKeys) {
        let Watches { env, layouts, subscriptions, .. } = &*link.watches;
        let snapshot = layouts.snapshot();
        let max_bytes = subscriptions.max_log_bytes();
        let mut pending = self.pending.lock();
        let due = env.clock.now() + REPORT_WAIT + Duration::from_millis(self.delay_ms.load(Relaxed).into());
        let complete = reply.keys.into_iter().filter_map(|key| {
            let group = snapshot.as_ref().and_then(|snapshot| self.group_of(snapshot.newest(), &key, link.member));
            pending.add(Report { key, from: link.member, group: group.unwrap_or_default(), due }, max_bytes)
        });
        let complete: Vec<_> = complete.collect();
        if !pending.is_empty() {
            self.has_pending.notify_one();
        }
        drop(pending);
        self.append(&complete, max_bytes);
    }

    /// Returns the key's owners in the region of `member` that report changes, or `None` if it is not an owner.
    /// Waiting for other regions would delay every invalidation by their distance.
    fn group_of(&self, layout: &Layout, key: &Bytes, member: StoreId) -> Option<Vec<StoreId>> {
        let partition = layout.partition_of(&self.bucket, &Key::new(key.clone()).ok()?);
        let index = layout.member_by_store(member)?;
        let mut regions = layout.owners(partition, layout.settings(&self.bucket));
        let (_, owners) = regions.find(|(_, owners)| owners.contains(&index))?;
        let owners = owners.iter().map(|owner| layout.member(*owner).store);
        Some(owners.filter(|owner| self.links.is_following(*owner)).collect())
    }

    async fn release_overdue(self: Arc<Self>, watches: Arc<Watches>) {
        loop {
            self.has_pending.notified().await;
            while !self.pending.lock().is_empty() {
                watches.env.clock.sleep(RELEASE_INTERVAL).await;
                let due = self.pending.lock().take_due(watches.env.clock.now());
                self.append(&due, watches.subscriptions.max_log_bytes());
            }
        }
    }

    fn append(&self, keys: &[Bytes], max_bytes: usize) {
        // An empty append would end the readers' polls.
        if !keys.is_empty() {
            self.log.append(keys, max_bytes);
        }
    }
}
