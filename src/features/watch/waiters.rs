//! The keys of one bucket that this node's clients wait for, and the polls to their owners.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio_util::sync::DropGuard;

use super::filter::{Filters, MAX_FILTER_KEYS, hash_key};
use super::follower::{Link, Links, PEER_TIMEOUT, follow_members, spawn_guarded};
use super::messages::{ChangedKeys, EndPoll, PollKeys};
use super::state::Watches;
use crate::dynamo::cluster::{LayoutManager, LayoutSnapshot};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Key, StoreId};

/// Time for which a member is still polled after the last wait for one of its keys. The next wait then needs no reset.
const IDLE_TIME: Duration = Duration::from_secs(10);
/// Pause after a reply with only unwanted keys, from a member that does not filter.
const UNFILTERED_DELAY: Duration = Duration::from_millis(16);

/// A bucket's waiters. Dropping this stops the polls.
pub(super) struct Waiters {
    keys: Arc<AwaitedKeys>,
    _polls: DropGuard,
}

struct AwaitedKey {
    key: Key,
    hash: u32,
    changes: watch::Sender<()>,
}

/// The part of [`Waiters`] that its task uses.
struct AwaitedKeys {
    bucket: Bucket,
    me: StoreId,
    layouts: LayoutManager,
    links: Links,
    keys: Mutex<BTreeMap<Bytes, AwaitedKey>>,
    /// For each other member, the signal that one of its keys has got its first waiter.
    added: Mutex<BTreeMap<StoreId, Arc<Notify>>>,
}

impl Waiters {
    pub(super) fn start(watches: &Arc<Watches>, bucket: &Bucket) -> Self {
        let keys = Arc::new(AwaitedKeys {
            bucket: bucket.clone(),
            me: watches.me,
            layouts: watches.layouts.clone(),
            links: Links::new(watches.me),
            keys: Mutex::default(),
            added: Mutex::default(),
        });
        let shared = Arc::clone(&keys);
        let follow = move |link| Arc::clone(&shared).follow(link);
        let polls = follow_members(Arc::clone(watches), bucket.clone(), keys.links.clone(), follow);
        Self { keys, _polls: spawn_guarded(watches, polls) }
    }

    /// Starts listening for the changes of one key.
    pub(super) fn listen(self: &Arc<Self>, key: &Key) -> KeyListener {
        KeyListener { changes: Some(self.keys.add(key)), waiters: Arc::clone(self), key: key.clone() }
    }

    pub(super) fn wake_all(&self) {
        self.keys.wake_all();
    }
}

impl AwaitedKeys {
    fn add(&self, key: &Key) -> watch::Receiver<()> {
        let mut keys = self.keys.lock();
        if let Some(awaited) = keys.get(key.as_bytes()) {
            return awaited.changes.subscribe();
        }
        let (changes, receiver) = watch::channel(());
        keys.insert(key.as_bytes().clone(), AwaitedKey { key: key.clone(), hash: hash_key(key.as_bytes()), changes });
        drop(keys);
        if let Some(snapshot) = self.layouts.snapshot() {
            let added = self.added.lock();
            self.owners(&snapshot, key).filter_map(|owner| added.get(&owner)).for_each(|link| link.notify_one());
        }
        receiver
    }

    /// Iterates over a key's owners in all live layouts.
    fn owners(&self, snapshot: &LayoutSnapshot, key: &Key) -> impl Iterator<Item = StoreId> {
        let partition = snapshot.newest().partition_of(&self.bucket, key);
        snapshot.chain.live().iter().flat_map(move |layout| layout.owner_stores(&self.bucket, partition))
    }

    fn for_each_key_of(&self, member: StoreId, visit: impl FnMut(&AwaitedKey)) {
        let Some(snapshot) = self.layouts.snapshot() else { return };
        let is_owned = |key: &&AwaitedKey| self.owners(&snapshot, &key.key).any(|owner| owner == member);
        self.keys.lock().values().filter(is_owned).for_each(visit);
    }

    /// Returns the sorted hashes of the awaited keys that a member owns.
    fn wanted_from(&self, member: StoreId) -> Vec<u32> {
        let mut hashes = Vec::new();
        self.for_each_key_of(member, |key| hashes.push(key.hash));
        hashes.sort_unstable();
        hashes
    }

    fn wake_all(&self) {
        self.keys.lock().values().for_each(|key| key.changes.send_replace(()));
    }

    fn wake(&self, changed: &[Bytes]) {
        let keys = self.keys.lock();
        changed.iter().filter_map(|key| keys.get(key)).for_each(|key| key.changes.send_replace(()));
    }

    async fn follow(self: Arc<Self>, link: Link) {
        if link.member == self.me { self.follow_self(link).await } else { self.follow_owner(link).await }
    }

    /// Follows this node's log, which needs no filter. Its reset wakes every waiter, also of a key that has moved.
    async fn follow_self(&self, mut link: Link) {
        loop {
            let request = link.request();
            let reply = link.poll(&request, || self.wake_all()).await;
            self.wake(&reply.keys);
            link.pause().await;
        }
    }

    /// Follows another member while it owns an awaited key.
    async fn follow_owner(&self, mut link: Link) {
        let env = link.watches.env.clone();
        let mut interest = Interest::new(self, link.member);
        let mut filters = Filters::default();
        let mut poll_until = env.clock.now();
        // The number of awaited keys when the member last owned too many for a filter.
        let mut crowded_at = None;

        loop {
            // Finding the member's keys among so many would cost more than its poll.
            if crowded_at.is_some_and(|then| self.keys.lock().len() > then / 4 * 3) {
                let request = link.request();
                let reply = self.poll_owner(&mut link, &request, std::future::pending::<()>()).await;
                self.wake(&reply.keys);
                filters.on_reply(Vec::new(), &request, &reply);
                env.clock.sleep(UNFILTERED_DELAY).await;
                link.pause().await;
                continue;
            }

            let wanted = self.wanted_from(link.member);
            if !wanted.is_empty() {
                poll_until = env.clock.now() + IDLE_TIME;
            } else if env.clock.now() >= poll_until {
                link.suspend();
                interest.grows_beyond(&[]).await;
                continue;
            }

            let request = filters.apply(link.request(), env.entropy.u64(), &wanted, MAX_FILTER_KEYS);
            let reply = self.poll_owner(&mut link, &request, interest.grows_beyond(&wanted)).await;
            self.wake(&reply.keys);

            let is_wanted = |key: &Bytes| wanted.binary_search(&hash_key(key)).is_ok();
            if !reply.keys.is_empty() && !reply.keys.iter().any(is_wanted) {
                env.clock.sleep(UNFILTERED_DELAY).await;
            }

            crowded_at = (wanted.len() > MAX_FILTER_KEYS).then(|| self.keys.lock().len());
            filters.on_reply(wanted, &request, &reply);
            link.pause().await;
        }
    }

    /// Sends a poll, and asks the member to end it once its filter `is_outgrown`.
    async fn poll_owner(&self, link: &mut Link, request: &PollKeys, is_outgrown: impl Future) -> ChangedKeys {
        let peers = link.watches.peers.clone();
        let member = link.member;
        let end_early = async {
            // A poll without a position is answered at once.
            if request.after.is_some()
                && let Some(filter) = &request.filter
            {
                is_outgrown.await;
                let message = EndPoll { bucket: request.bucket.clone(), poll: filter.poll };
                // If this is lost, the poll ends after its wait.
                let _ = peers.call(member, &message, PEER_TIMEOUT).await;
            }
            std::future::pending().await
        };
        let reset = || self.for_each_key_of(member, |key| key.changes.send_replace(()));
        tokio::select! {
            biased;
            reply = link.poll(request, reset) => reply,
            reply = end_early => reply,
        }
    }
}

/// A link's registration for the events that can add to the keys that it wants.
struct Interest<'a> {
    keys: &'a AwaitedKeys,
    member: StoreId,
    added: Arc<Notify>,
    layouts: watch::Receiver<u64>,
}

impl<'a> Interest<'a> {
    fn new(keys: &'a AwaitedKeys, member: StoreId) -> Self {
        let added = Arc::new(Notify::new());
        keys.added.lock().insert(member, Arc::clone(&added));
        Self { keys, member, added, layouts: keys.layouts.changes() }
    }

    /// Completes once the member owns an awaited key whose hash is not in the sorted list `wanted`.
    async fn grows_beyond(&mut self, wanted: &[u32]) {
        loop {
            tokio::select! {
                biased;
                () = self.added.notified() => {}
                Ok(()) = self.layouts.changed() => {}
            }
            if self.keys.wanted_from(self.member).iter().any(|hash| wanted.binary_search(hash).is_err()) {
                return;
            }
        }
    }
}

impl Drop for Interest<'_> {
    fn drop(&mut self) {
        self.keys.added.lock().remove(&self.member);
    }
}

/// A registration for the changes of one key.
pub(super) struct KeyListener {
    waiters: Arc<Waiters>,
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

    /// Returns whether a member can change keys without reporting it.
    pub(super) fn has_silent_member(&self) -> bool {
        self.waiters.keys.links.has_silent_member()
    }
}

impl Drop for KeyListener {
    fn drop(&mut self) {
        let mut keys = self.waiters.keys.keys.lock();
        self.changes = None;
        if keys.get(self.key.as_bytes()).is_some_and(|key| key.changes.is_closed()) {
            keys.remove(self.key.as_bytes());
        }
    }
}
