//! Invalidations for writes to a backing bucket.
//!
//! A write's coordinator invalidates the caches before it acknowledges the write. Each replica also announces every
//! change that it commits, which covers writes that time out, lose their coordinator, or arrive later through repair.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc;

use super::backing::{announcement, write_marker};
use super::catalog::Target;
use super::gaps::Gap;
use super::invalidate::{Delivery, Required, owner_wait};
use super::redeliver::{Reach, Redelivery};
use super::state::{Cache, PEER_TIMEOUT};
use crate::dynamo::replica::{Change, CommitObserver};
use crate::kv::{Error, FloorToken};
use crate::platform::env::Bug;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, Mono, ObjectId};

/// Maximum number of committed changes waiting to be announced. Beyond it, every node revalidates its entries.
pub(super) const MAX_ANNOUNCEMENTS: usize = 16_384;

/// The cache's subscription to its replica's commits.
pub(super) struct Announcer {
    pub(super) cache: Weak<Cache>,
    pub(super) queue: mpsc::Sender<Change>,
}

impl CommitObserver for Announcer {
    fn observes(&self, bucket: &[u8]) -> bool {
        let is_backing = |cache: Arc<Cache>| {
            cache.catalog().by_backing.keys().any(|backing| backing.as_str().as_bytes() == bucket)
                && !cache.env.buggify.injects(Bug::ReplicaSkipsAnnouncement)
        };
        self.cache.upgrade().is_some_and(is_backing)
    }

    fn committed(&self, change: Change) {
        if self.queue.try_send(change).is_err()
            && let Some(cache) = self.cache.upgrade()
        {
            cache.metrics.cache.lost_invalidations.inc();
            cache.contacts.record(Gap::AllKeys);
            cache.other_members().into_iter().for_each(|member| cache.contacts.count_miss(member, None));
        }
    }
}

impl Cache {
    /// Announces each change in this node's regions, and in the regions that have no replica to do so.
    pub(super) async fn run_announcements(self: Arc<Self>, mut changes: mpsc::Receiver<Change>) {
        while let Some(change) = changes.recv().await {
            let marker = announcement(self.host.get().and_then(|host| host.floor_of(&change)));
            for target in self.targets_backed_by(&change.id) {
                let layout = target.bucket.layout();
                let replicas = layout.settings(&change.id.bucket);
                let regions =
                    layout.regions().filter(|region| target.bucket.is_member_of(region) || replicas.n_in(region) == 0);
                let owners = regions.flat_map(|region| target.bucket.owners(region, target.partition));
                self.deliver(&target, &marker, owners, PEER_TIMEOUT);
            }
        }
    }

    fn targets_backed_by(&self, id: &ObjectId) -> Vec<Target> {
        let catalog = self.catalog();
        catalog.by_backing.get(&id.bucket).into_iter().flatten().map(|cache| Target::new(cache, &id.key)).collect()
    }

    /// Returns a guard for a write to a backing bucket. `through` is the cache bucket that the client wrote to, if any.
    pub(crate) fn guard_write(
        self: &Arc<Self>,
        id: &ObjectId,
        through: Option<&Bucket>,
        level: Level,
        timeout: Duration,
    ) -> WriteGuard {
        let id = Some(id.clone());
        let deadline = self.env.clock.now() + timeout;
        WriteGuard { cache: Arc::clone(self), id, through: through.cloned(), level, timeout, deadline }
    }
}

/// Guard that invalidates a stored object's cached copies after a write. It also does so when dropped, because a failed
/// or cancelled write may have been applied by a replica whose release announces nothing.
pub(crate) struct WriteGuard {
    cache: Arc<Cache>,
    /// The stored object, until it has been invalidated.
    id: Option<ObjectId>,
    through: Option<Bucket>,
    level: Level,
    timeout: Duration,
    deadline: Mono,
}

impl WriteGuard {
    /// Invalidates the copies that are older than the successful write with this floor. Fails if a write through a cache
    /// at `all` or `each_quorum` is not confirmed by that cache's owners. Other levels count only the store's replicas.
    pub(crate) async fn finish(mut self, floor: &FloorToken) -> Result<(), Error> {
        let cache = Arc::clone(&self.cache);
        let optional_deadline = cache.env.clock.now() + owner_wait(self.timeout);
        let deadline = self.deadline.max(optional_deadline);
        let level = if matches!(self.level, Level::All | Level::EachQuorum) { self.level } else { Level::Any };
        for (mut target, mut delivery) in self.start(Some(floor)) {
            if self.through.as_ref() == Some(&target.bucket.name) {
                let redelivery =
                    Redelivery { cache: &cache, level, reach: Reach::AllRegions, optional_deadline, deadline };
                redelivery.confirm(&mut target, &mut delivery).await?;
            } else {
                let required = Required::new(&target, level)?;
                let _ = cache.confirm(&target, &mut delivery, &required, optional_deadline, optional_deadline).await;
            }
        }
        Ok(())
    }

    /// Keeps the copies, because the write was rejected. They may be all that is readable during an outage.
    pub(crate) fn disarm(mut self) {
        self.id = None;
    }

    fn start(&mut self, floor: Option<&FloorToken>) -> Vec<(Target, Delivery)> {
        let marker = write_marker(floor);
        let deliver = |target: Target| {
            let owners = target.bucket.all_owners(target.partition);
            let delivery = self.cache.deliver(&target, &marker, owners, self.timeout);
            (target, delivery)
        };
        self.id.take().iter().flat_map(|id| self.cache.targets_backed_by(id)).map(deliver).collect()
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        if self.id.is_some() && tokio::runtime::Handle::try_current().is_ok() {
            self.start(None);
        }
    }
}
