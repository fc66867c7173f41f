//! Write fences: a node's promise to acknowledge no write to a bucket until the next layout is decided (I-CREATE).
//!
//! A node checks for a fence after a write is stored and before it is acknowledged. A search for the bucket's values
//! that begins after the fence therefore finds every write that the node will acknowledge under that layout.
//!
//! Reads wait for it too. A node that is cut off after its fence would otherwise complete a quorum of the old replicas,
//! which lack the keys that the next layout has placed elsewhere.
//!
//! A fence ends with any newer layout, or when its owner lifts it without having proposed one. It never ends by time
//! alone, because a proposal may be decided much later. A node with an old fence proposes an unchanged layout instead.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tracing::debug;

use super::LayoutManager;
use super::layout_manager::POLL_INTERVAL;
use crate::dynamo::replica::ReplicaError;
use crate::kv::{Error, ErrorCode};
use crate::platform::env::Bug;
use crate::platform::storage::meta_keys;
use crate::protocol::ring::Layout;
use crate::protocol::ring::change::repeat_newest;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono};

/// Age at which a node assumes that a fence's owner has failed.
pub(crate) const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Random extra delay for each member, so that few of them propose at once.
const JITTER_PER_MEMBER_MS: u64 = 100;
const WAIT_INTERVAL: Duration = Duration::from_millis(10);
/// Each member owns one fence at a time.
const MAX_FENCES: usize = 4096;

struct Fence {
    bucket: Bucket,
    layout: u64,
}

/// A node's fences by their IDs, including those that have just ended.
#[derive(Default)]
pub(super) struct FenceTable {
    /// Spares the usual write the lock.
    has_fences: AtomicBool,
    fences: Mutex<BTreeMap<u64, Fence>>,
}

/// The reason that a write may not pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Fenced {
    #[error("a change of the bucket is not decided yet, and needs a majority of the members; retry")]
    Undecided,
    #[error("the bucket was created during the request; retry")]
    Created,
    #[error("the bucket got other replicas during the request; retry")]
    Moved,
}

impl From<Fenced> for Error {
    fn from(fenced: Fenced) -> Self {
        Self { retry_after: Some(POLL_INTERVAL), ..Self::refused(ErrorCode::NotServing, fenced.to_string()) }
    }
}

/// The write fences of the node that has this layout manager.
#[derive(Clone, Copy)]
pub(crate) struct WriteFences<'a>(pub(crate) &'a LayoutManager);

fn key_of(id: u64) -> Bytes {
    [meta_keys::FENCES, &id.to_be_bytes()].concat().into()
}

fn decode(key: &[u8], value: &[u8]) -> Option<(u64, Fence)> {
    let (layout, bucket) = value.split_first_chunk()?;
    let bucket = Bucket::new(std::str::from_utf8(bucket).ok()?).ok()?;
    Some((u64::from_be_bytes(*key.last_chunk()?), Fence { bucket, layout: u64::from_be_bytes(*layout) }))
}

impl WriteFences<'_> {
    /// Restores the stored fences. Call it before the node serves.
    pub(super) fn load(self) -> Result<(), ReplicaError> {
        let inner = &self.0.inner;
        if inner.env.buggify.injects(Bug::ForgetFence) {
            return Ok(());
        }
        for entry in meta_keys::scan(inner.replica.storage().as_ref(), meta_keys::FENCES) {
            let (key, value) = entry?;
            let unreadable = || ReplicaError::Malformed("a stored write fence cannot be read".into());
            let (id, fence) = decode(&key, &value).ok_or_else(unreadable)?;
            self.insert(id, fence);
        }
        Ok(())
    }

    /// Durably fences a bucket for as long as `layout` is the newest version.
    pub(crate) async fn raise(self, id: u64, bucket: &Bucket, layout: u64) -> Result<(), ReplicaError> {
        if self.0.inner.fences.fences.lock().len() >= MAX_FENCES {
            return Err(ReplicaError::Overloaded);
        }
        self.insert(id, Fence { bucket: bucket.clone(), layout });
        let value = [&layout.to_be_bytes()[..], bucket.as_str().as_bytes()].concat();
        self.0.inner.replica.persist_meta(vec![(key_of(id), value.into())]).await
    }

    fn insert(self, id: u64, fence: Fence) {
        let table = &self.0.inner.fences;
        let mut fences = table.fences.lock();
        table.has_fences.store(true, Ordering::SeqCst);
        if fences.insert(id, fence).is_none() {
            self.0.inner.env.tasks.spawn(end_fence(self.0.clone(), id));
        }
    }

    pub(crate) fn lift(self, id: u64) {
        let table = &self.0.inner.fences;
        let mut fences = table.fences.lock();
        fences.remove(&id);
        table.has_fences.store(!fences.is_empty(), Ordering::SeqCst);
    }

    pub(crate) fn is_fenced(self, bucket: &Bucket) -> bool {
        let inner = &self.0.inner;
        if !inner.fences.has_fences.load(Ordering::SeqCst) || inner.env.buggify.injects(Bug::IgnoreFence) {
            return false;
        }
        let fences = inner.fences.fences.lock();
        let newest = self.0.newest().map(|layout| layout.version());
        fences.values().any(|fence| fence.bucket == *bucket && Some(fence.layout) == newest)
    }

    /// Waits until the bucket has no fence.
    pub(crate) async fn wait(self, bucket: &Bucket, deadline: Mono) -> Result<(), Fenced> {
        while self.is_fenced(bucket) {
            if !self.0.inner.env.deadline(deadline).pause(WAIT_INTERVAL).await {
                return Err(Fenced::Undecided);
            }
        }
        Ok(())
    }

    /// Waits until a request that was routed under the layout `routed` may be served, stored or acknowledged.
    pub(crate) async fn pass(self, bucket: &Bucket, routed: &Layout, deadline: Mono) -> Result<(), Fenced> {
        self.wait(bucket, deadline).await?;
        self.check_routing(bucket, routed)
    }

    /// Fails if a later layout relies on the bucket having had no keys under the layout `routed`.
    pub(crate) fn check_routing(self, bucket: &Bucket, routed: &Layout) -> Result<(), Fenced> {
        let snapshot = self.0.borrow_snapshot();
        let newest = snapshot.as_ref().map(|snapshot| snapshot.newest());
        let Some(newest) = newest.filter(|newest| newest.version() != routed.version()) else { return Ok(()) };

        let settings = newest.settings(bucket);
        let before = routed.settings(bucket);
        if settings.hides(before) {
            Err(Fenced::Created)
        } else if settings.has_moved_without_copying(before) {
            Err(Fenced::Moved)
        } else {
            Ok(())
        }
    }
}

/// Deletes a fence once it has ended, and forces a decision if its owner brings none.
async fn end_fence(manager: LayoutManager, id: u64) {
    let inner = &manager.inner;
    let members = manager.newest().map_or(1, |layout| layout.members().len() as u64);
    let jitter = Duration::from_millis(inner.env.entropy.below(members * JITTER_PER_MEMBER_MS));
    let overdue = inner.env.deadline_in(FENCE_TIMEOUT + jitter);

    loop {
        inner.env.clock.sleep(POLL_INTERVAL).await;
        let Some(snapshot) = manager.snapshot() else { continue };
        if inner.fences.fences.lock().get(&id).is_none_or(|fence| fence.layout != snapshot.newest().version()) {
            break;
        }
        if overdue.has_passed()
            && let Ok(unchanged) = repeat_newest(&snapshot.chain)
            && let Err(error) = manager.propose(unchanged, FENCE_TIMEOUT).await
        {
            debug!(why = %error, "cannot end the write fence of a failed bucket change; will retry");
        }
    }

    WriteFences(&manager).lift(id);
    // A fence that stays on disk ends again after the next start.
    let _ = inner.replica.upkeep().delete_meta(vec![key_of(id)]).await;
}
