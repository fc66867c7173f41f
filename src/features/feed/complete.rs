//! The additional reads of a page that can be complete (I-POINT). See `docs/internals/archives.md`.

use super::page::{Failure, PageBuilder};
use super::round::LogOwners;
use crate::datatypes::atomic::{Register, Version};
use crate::dynamo::coordinator::{CoordinatedRead, QuorumRead};
use crate::kv::{Change, ETag, Error, RepairMode, expired, views};
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::changes::{LogPage, LogStart, LogStatus, ReadLog};
use crate::protocol::causality::Object;
use crate::protocol::quorum::Level;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Key, ObjectId, StoreId, Wall};

/// The age of the oldest log entries that follow the initial scan, which is the longest timeout of an HTTP write. The scan can
/// miss a write that only a minority stores so far, and that minority does not log it again.
pub(super) const OVERLAP_MS: u64 = 30_000;

impl PageBuilder<'_> {
    /// Like [`Self::read_at_quorum`], but the result also includes the copies of `owners`.
    pub(super) async fn read_with_owners(
        &self,
        id: ObjectId,
        owners: &[StoreId],
    ) -> Result<(Change, Option<ETag>), Error> {
        let found = self.read_including(&id, owners).await?;
        let object = found.object.clone();
        // A linearizable read must still choose among the proposals, which a majority now stores.
        let (mut change, state) = match self.placement.snapshot.newest().settings(&id.bucket).kind() {
            BucketKind::Linearizable => Box::pin(self.read_at_quorum(id)).await?,
            _ => self.change_of(id.key, found).await?,
        };
        if change.deleted {
            change.deleted_at =
                object.and_then(|object| time_of_delete(&object, self.feeds.peers.clock().now().estimate()));
        }
        Ok((change, state))
    }

    /// Reads a key from a quorum and from `owners`, and makes a majority store the result.
    async fn read_including(&self, id: &ObjectId, owners: &[StoreId]) -> Result<CoordinatedRead, Error> {
        // Leave time to find an owner that does not respond, and to continue without it.
        let time = self.feeds.env.time_limit(self.time_left() / 4);
        let trace = self.options.trace.map(|trace| trace.id);
        let read = QuorumRead { repair: Some(RepairMode::Sync), trace, ..QuorumRead::new(Level::Quorum, time) };
        self.feeds.proposer.coordinator().read_including(id, owners, &read).await
    }

    /// Converts the result of a read to a change, and to the tag of its state.
    async fn change_of(&self, key: Key, found: CoordinatedRead) -> Result<(Change, Option<ETag>), Error> {
        let Some(object) = found.object else { return Ok((Change::deleted(key), None)) };
        let now = self.feeds.peers.clock().time_to_read(Some(&object), self.deadline).await?;
        let etag =
            Some(ETag { digest: found.digest.unwrap_or_else(|| object.digest()), expired: expired(&object, now) });
        Ok((Change::of_siblings(key, views(&object, now), etag, self.options.values), etag))
    }

    /// Returns the members whose logs name a key, but whose copies of it cannot be read.
    pub(super) async fn unreadable_owners(&self, key: &Key, owners: &LogOwners) -> Vec<StoreId> {
        let id = &ObjectId::new(self.placement.bucket.clone(), key.clone());
        let owners = owners.get(key.as_bytes()).cloned().unwrap_or_default();
        let probe = |owner| async move { self.read_including(id, &[owner]).await.is_err().then_some(owner) };
        join_all(owners.into_iter().map(probe)).await.into_iter().flatten().collect()
    }

    /// Checks that a majority still has the feed. After a purge that this node has missed, its reads find no values.
    pub(super) async fn confirm_feed(&self) -> Result<(), Failure> {
        let pages = self.read_logs(|_| ReadLog { start: LogStart::Newest.into(), ..ReadLog::default() }).await;
        let own_layout = self.placement.snapshot.newest().version();
        let has_ended =
            pages.iter().any(|page| page.status() == LogStatus::UnknownFeed && page.newest_layout > own_layout);
        let confirmed = |(store, page): (StoreId, &LogPage)| (page.status() == LogStatus::Read).then_some(store);
        let confirmed: Vec<StoreId> = self.placement.members().zip(&pages).filter_map(confirmed).collect();
        if has_ended || !self.placement.has_majority(|store| confirmed.contains(&store)) {
            return Err(self.unavailable(has_ended));
        }
        Ok(())
    }
}

/// Returns the time of the last change to a key that has no value now.
fn time_of_delete(object: &Object, now: Wall) -> Option<Wall> {
    if object.is_live(now) {
        // It was deleted after this object was read.
        Some(now)
    } else if object.is_register() {
        let register = Register::to_read(object);
        match register.entry.map_or(register.deleted_at, |expired| expired.written_at) {
            Wall(0) if register.version == Version::default() => None,
            // Releases before 0.8.0 store no time. The dot can be ahead of the clock.
            Wall(0) => object.proposal().map(|proposal| proposal.dot.stamp.wall().min(now)),
            time => Some(time),
        }
    } else {
        object.siblings().iter().flat_map(|sibling| &sibling.payloads).map(|payload| payload.written_at).max()
    }
}
