//! The merged changes of all members in one bucket, and the task that polls for them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::log::KeyLog;
use super::messages::{ChangedKeys, LogPosition, PollKeys};
use super::state::Watches;
use crate::dynamo::peers::ExtensionError;
use crate::platform::env::bugs;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Key, StoreId};

/// Time for which a member holds a poll if it has no change.
pub(super) const PEER_WAIT: Duration = Duration::from_secs(1);
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two polls, in which the changes of a busy bucket collect into one reply.
const BATCH_DELAY: Duration = Duration::from_millis(1);
/// The pause doubles up to this while another member reports only keys that no local waiter needs.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(16);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The state of the polls to one member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    Starting,
    Following,
    Unreachable,
    /// The member serves requests but reports no changes, because it is of an older release or at a limit.
    Silent,
}

/// A bucket's subscription. Dropping it stops the polls.
pub(super) struct Subscription {
    merged: Arc<Merged>,
    _stop: DropGuard,
}

/// The part of a subscription that its task updates.
pub(super) struct Merged {
    pub(super) log: KeyLog,
    /// Set before the first position in the log is given out. Until then it needs no keys.
    pub(super) has_log_reader: AtomicBool,
    /// The keys that reads wait for.
    waiters: Mutex<BTreeMap<Bytes, watch::Sender<()>>>,
    links: watch::Sender<BTreeMap<StoreId, Link>>,
}

impl Subscription {
    pub(super) fn start(watches: &Arc<Watches>, bucket: &Bucket) -> Self {
        let links = watch::Sender::new(BTreeMap::from([(watches.me, Link::Starting)]));
        let merged = Arc::new(Merged {
            log: KeyLog::new(&watches.env),
            has_log_reader: AtomicBool::new(false),
            waiters: Mutex::default(),
            links,
        });
        let follower = Follower { watches: Arc::clone(watches), bucket: bucket.clone(), merged: Arc::clone(&merged) };
        let stop = CancellationToken::new();
        let guard = stop.clone().drop_guard();
        watches.env.tasks.spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = follower.run() => {}
            }
        });
        Self { merged, _stop: guard }
    }

    /// Starts listening for the changes of one key.
    pub(super) fn listen(self: &Arc<Self>, key: &Key) -> KeyListener {
        let changes = self.waiters().entry(key.as_bytes().clone()).or_default().subscribe();
        KeyListener { subscription: Arc::clone(self), key: key.clone(), changes: Some(changes) }
    }
}

impl Deref for Subscription {
    type Target = Merged;

    fn deref(&self) -> &Merged {
        &self.merged
    }
}

impl Merged {
    fn waiters(&self) -> MutexGuard<'_, BTreeMap<Bytes, watch::Sender<()>>> {
        self.waiters.lock()
    }

    /// Reports that any key may have changed.
    pub(super) fn reset(&self) {
        self.log.reset();
        self.waiters().values().for_each(|waiter| waiter.send_replace(()));
    }

    /// Reports changed keys, and returns whether a watcher may care about one.
    fn publish(&self, keys: &[Bytes], max_log_bytes: usize) -> bool {
        let has_reader = self.has_log_reader.load(Ordering::SeqCst);
        if has_reader {
            self.log.append(keys, max_log_bytes);
        }
        let waiters = self.waiters();
        let woken = keys.iter().filter_map(|key| waiters.get(key)).map(|waiter| waiter.send_replace(())).count();
        has_reader || woken > 0
    }

    /// Completes once every member has responded or failed, after which the start causes no more resets.
    pub(super) async fn started(&self) {
        // The sender lives as long as `self`.
        let _ = self.links.subscribe().wait_for(|links| links.values().all(|link| *link != Link::Starting)).await;
    }

    /// Returns whether a member can change keys without reporting it.
    pub(super) fn has_silent_member(&self) -> bool {
        self.links.borrow().values().any(|link| *link == Link::Silent)
    }
}

/// A registration for the changes of one key.
pub(super) struct KeyListener {
    pub(super) subscription: Arc<Subscription>,
    key: Key,
    /// `None` only while this is dropped.
    changes: Option<watch::Receiver<()>>,
}

impl KeyListener {
    /// Forgets the changes so far.
    pub(super) fn clear(&mut self) {
        self.changes.iter_mut().for_each(watch::Receiver::mark_unchanged);
    }

    /// Completes if the key may have changed since the last [`Self::clear`].
    pub(super) async fn changed(&mut self) {
        if let Some(changes) = &mut self.changes {
            // The sender is kept while it has a receiver.
            let _ = changes.changed().await;
        }
    }
}

impl Drop for KeyListener {
    fn drop(&mut self) {
        let mut waiters = self.subscription.waiters();
        self.changes = None;
        if waiters.get(self.key.as_bytes()).is_some_and(watch::Sender::is_closed) {
            waiters.remove(self.key.as_bytes());
        }
    }
}

/// The task that keeps one poll open to each member, this node included.
struct Follower {
    watches: Arc<Watches>,
    bucket: Bucket,
    merged: Arc<Merged>,
}

impl Follower {
    async fn run(&self) {
        let mut layouts = self.watches.layouts.changes();
        loop {
            let members = self.members();
            self.merged.links.send_replace(members.iter().map(|member| (*member, Link::Starting)).collect());
            let is_fixed = self.watches.env.buggify.breaks(bugs::WATCH_IGNORES_NEW_MEMBER);
            tokio::select! {
                biased;
                Ok(_) = layouts.wait_for(|_| !is_fixed && self.members() != members) => {}
                _ = join_all(members.iter().map(|member| self.follow(*member))) => {}
            }
        }
    }

    fn members(&self) -> BTreeSet<StoreId> {
        let snapshot = self.watches.layouts.snapshot();
        let members = snapshot.iter().flat_map(|snapshot| snapshot.chain.live()).flat_map(|layout| layout.members());
        members.map(|member| member.store).chain([self.watches.me]).collect()
    }

    async fn follow(&self, member: StoreId) {
        let Watches { env, metrics, subscriptions, me, .. } = &*self.watches;
        let (mut position, mut previous, mut delay) = (None, Link::Starting, BATCH_DELAY);
        loop {
            let (link, reply) = self.poll(member, position).await;
            // A lost member may have answered reads with older values than the other replicas will.
            let is_lost = link != previous && link != Link::Following;
            // Mark a silent member before the reset, so that the waiters that it wakes start to poll. Set any other
            // state after it, so that `started` completes only when the first resets are in the log.
            if is_lost && link == Link::Silent {
                self.set_link(member, link);
            }
            if (is_lost && !env.buggify.breaks(bugs::WATCH_IGNORES_LOST_MEMBER))
                || (reply.reset && !env.buggify.breaks(bugs::WATCH_IGNORES_MEMBER_RESET))
            {
                metrics.watch.resets.inc();
                self.merged.reset();
            } else if !reply.keys.is_empty() {
                metrics.watch.notifications.inc_by(reply.keys.len() as u64);
                let is_wanted = self.merged.publish(&reply.keys, subscriptions.max_log_bytes());
                delay = if is_wanted || member == *me { BATCH_DELAY } else { MAX_BATCH_DELAY.min(2 * delay) };
            } else {
                delay = BATCH_DELAY;
            }
            if link != previous {
                self.set_link(member, link);
            }
            (position, previous) = (reply.position, link);
            env.clock.sleep(if link == Link::Following { delay } else { RETRY_DELAY }).await;
        }
    }

    fn set_link(&self, member: StoreId, link: Link) {
        self.merged.links.send_modify(|links| links.extend([(member, link)]));
    }

    async fn poll(&self, member: StoreId, after: Option<LogPosition>) -> (Link, ChangedKeys) {
        let Watches { peers, me, .. } = &*self.watches;
        let wait_ms = PEER_WAIT.as_millis() as u64;
        let request = PollKeys { bucket: self.bucket.to_string(), after, wait_ms, merged: false };
        let reply = match member {
            _ if member == *me => Ok(self.watches.serve(&request).await),
            _ if peers.may_support::<PollKeys>(member) => peers.send(member, &request, PEER_TIMEOUT).await,
            _ => Err(ExtensionError::Unsupported),
        };
        match reply {
            Ok(reply) if reply.position.is_some() => (Link::Following, reply),
            Err(ExtensionError::Call(_)) => (Link::Unreachable, ChangedKeys::default()),
            Ok(_) | Err(_) => (Link::Silent, ChangedKeys::default()),
        }
    }
}
