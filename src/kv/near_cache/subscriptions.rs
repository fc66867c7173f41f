//! A near cache's subscriptions: one task for each bucket that may have entries.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::debug;

use super::Inner;
use crate::kv::cache::is_outage;
use crate::kv::{Invalidations, Kv, WatchKv};
use crate::platform::env::Bug;
use crate::protocol::pacing::Backoff;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono, ObjectId};

/// Maximum number of subscriptions, each of which takes a connection. Further buckets rely on `max_staleness`.
const MAX_SUBSCRIPTIONS: usize = 64;
const POLL_WAIT: Duration = Duration::from_secs(10);
/// Pause between two polls, in which the changes of a busy bucket collect into one response.
const BATCH_DELAY: Duration = Duration::from_millis(4);
const RETRY_BACKOFF: Backoff = Backoff { base: Duration::from_millis(50), cap: Duration::from_secs(1) };
/// Pause after a rejection that only an upgrade or a new token can end.
const REJECTED_DELAY: Duration = Duration::from_secs(10);

/// The count of resets of a subscription whose task has ended.
const ENDED: u64 = u64::MAX;

/// The state of a subscription that entries refer to.
#[derive(Default)]
pub(super) struct Subscription {
    resets: AtomicU64,
    /// Cancelled once the first poll has ended.
    pub(super) started: CancellationToken,
}

/// A point in a subscription, taken before a read. A reset after it invalidates the read's result.
pub(super) struct Checkpoint {
    subscription: Arc<Subscription>,
    resets: u64,
}

impl Checkpoint {
    pub(super) fn new(subscription: Arc<Subscription>) -> Self {
        Self { resets: subscription.resets.load(Ordering::Acquire), subscription }
    }

    pub(super) fn is_current(&self) -> bool {
        self.resets != ENDED && self.subscription.resets.load(Ordering::Acquire) == self.resets
    }
}

struct Running {
    subscription: Arc<Subscription>,
    last_miss: Mono,
    _stop: DropGuard,
}

/// The running subscriptions. Dropping this stops them.
#[derive(Default)]
pub(super) struct Subscriptions(Mutex<BTreeMap<Bucket, Running>>);

impl Subscriptions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bucket, Running>> {
        self.0.lock()
    }
}

impl Inner {
    /// Returns the subscription for a miss in a bucket, starting it if necessary, or `None` if there can be none.
    pub(super) fn subscribe(self: &Arc<Self>, bucket: &Bucket) -> Option<Arc<Subscription>> {
        if self.max_staleness.is_zero() {
            return None;
        }

        let watch = self.source.as_watch()?;
        let mut running = self.subscriptions.lock();
        let now = self.clock.now();
        if let Some(running) = running.get_mut(bucket) {
            running.last_miss = now;
            return Some(Arc::clone(&running.subscription));
        }
        if running.len() >= MAX_SUBSCRIPTIONS {
            return None;
        }

        let subscription = Arc::<Subscription>::default();
        let stop = CancellationToken::new();
        let entry =
            Running { subscription: Arc::clone(&subscription), last_miss: now, _stop: stop.clone().drop_guard() };
        running.insert(bucket.clone(), entry);
        drop(running);

        let kv = Arc::clone(self.source.inner());
        let task =
            Task { cache: Arc::downgrade(self), bucket: bucket.clone(), subscription: Arc::clone(&subscription) };
        watch.watch_env().tasks.spawn(async move {
            let Some(watch) = kv.as_watch() else { return };
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                _ = task.run(watch) => {}
            }
        });
        Some(subscription)
    }
}

/// The task of one subscription. It does not keep the cache alive.
struct Task {
    cache: Weak<Inner>,
    bucket: Bucket,
    subscription: Arc<Subscription>,
}

impl Task {
    /// Polls until the cache is dropped or all entries of the bucket have expired.
    async fn run(&self, watch: &dyn WatchKv) -> Option<()> {
        let env = watch.watch_env();
        let mut cursor = None;
        let mut failures = 0;
        loop {
            // A failed poll loses the cursor, so the subscription resumes with a reset.
            let pause = match watch.invalidations(self.bucket.clone(), cursor.take(), POLL_WAIT).await {
                Ok(Invalidations { keys, reset, cursor: next }) => {
                    let cache = self.cache.upgrade()?;
                    if reset && !env.buggify.injects(Bug::NearCacheIgnoresReset) {
                        self.subscription.resets.fetch_add(1, Ordering::Release);
                        cache.resets.inc();
                    }
                    for id in keys.into_iter().map(|key| ObjectId::new(self.bucket.clone(), key)) {
                        // This also removes the placeholder of a read in flight, which then cannot fill the cache.
                        if cache.entries.peek(&id).is_some() || !env.buggify.injects(Bug::NearCacheKeepsRacingRead) {
                            cache.invalidations.inc_by(cache.entries.remove(&id).is_some().into());
                        }
                    }
                    cursor = Some(next);
                    failures = 0;
                    BATCH_DELAY
                }
                Err(error) => {
                    debug!(bucket = %self.bucket, %error, "cannot get the invalidations of a near cache");
                    failures += 1;
                    let backoff = BATCH_DELAY + env.backoff(RETRY_BACKOFF, failures);
                    if is_outage(&error) { backoff } else { REJECTED_DELAY }
                }
            };

            self.subscription.started.cancel();
            env.clock.sleep(pause).await;

            let cache = self.cache.upgrade()?;
            let last_miss = cache.subscriptions.lock().get(&self.bucket)?.last_miss;
            if cache.clock.now() > last_miss + cache.max_staleness + POLL_WAIT {
                return None;
            }
        }
    }
}

impl Drop for Task {
    /// Invalidates the bucket's entries, and lets the next miss subscribe again. This also runs if the runtime ends.
    fn drop(&mut self) {
        self.subscription.resets.store(ENDED, Ordering::Release);
        self.subscription.started.cancel();
        if let Some(cache) = self.cache.upgrade() {
            cache.subscriptions.lock().remove(&self.bucket);
        }
    }
}
