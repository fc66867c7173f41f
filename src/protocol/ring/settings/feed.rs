//! The `changes` setting of a bucket, and the identity of its change feed.

use super::bucket_id::BucketId;
use crate::protocol::ring::changes::live::settings_of;
use crate::protocol::ring::changes::risk::ReplicaShortfall;
use crate::protocol::ring::{BucketSettings, Layout, LayoutError};
use crate::protocol::types::Bucket;

/// One unbroken period of a bucket's change feed. It ends with a purge, disabling or [`restart_affected_feeds`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message)]
pub(crate) struct FeedId {
    #[prost(fixed64, tag = "1")]
    pub(crate) bucket_id: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) generation: u64,
}

impl BucketSettings {
    /// Returns the bucket's change feed, if it has `changes=true`.
    pub(crate) fn feed(&self) -> Option<FeedId> {
        // The marks can change while a feed continues.
        let id = BucketId { has_transactions: false, was_empty: false, ..self.decoded_id() };
        id.has_feed.then(|| FeedId { bucket_id: id.encode(), generation: self.generation })
    }

    /// Sets `changes`. Enabling it starts a new feed.
    pub(crate) fn set_changes(&mut self, enabled: bool) {
        self.update_id(|id| {
            if enabled && !id.has_feed {
                id.feed_starts += 1;
            }
            id.has_feed = enabled;
        });
    }
}

impl Layout {
    pub(crate) fn feeds(&self) -> impl Iterator<Item = (&Bucket, FeedId)> {
        self.spec().buckets.iter().filter_map(|(bucket, settings)| Some((bucket, settings.feed()?)))
    }
}

/// Returns whether `newer` drops a majority of the bucket's replicas. A write that quorum reads missed can then become
/// visible without any store changing.
pub(crate) fn drops_majority(older: &Layout, newer: &Layout, bucket: &Bucket) -> bool {
    let replicas = |layout: &Layout| layout.settings(bucket).effective_n(layout);
    2 * replicas(newer) < replicas(older)
}

/// Restarts the feeds of the buckets whose contents `next` can change without a log entry, because it may lose writes or
/// drops a majority of their replicas.
pub(in crate::protocol::ring) fn restart_affected_feeds(
    live: &[Layout],
    next: Layout,
    losses: &[ReplicaShortfall],
) -> Result<Layout, LayoutError> {
    let is_affected = |bucket: &Bucket, layout: &Layout| {
        let has_placement = |loss: &ReplicaShortfall| {
            let example = settings_of(layout, loss.bucket.as_ref());
            let own = layout.settings(bucket);
            loss.version == layout.version() && layout.regions().all(|region| example.n_in(region) == own.n_in(region))
        };
        drops_majority(layout, &next, bucket) || losses.iter().any(has_placement)
    };

    let mut spec = next.spec().clone();
    for (bucket, settings) in &mut spec.buckets {
        if settings.feed().is_some() && live.iter().any(|layout| is_affected(bucket, layout)) {
            settings.set_changes(false);
            settings.set_changes(true);
        }
    }
    next.with_spec(spec)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::ring::BucketKind;

    #[test]
    fn enabling_again_starts_another_feed_of_the_same_bucket() {
        let mut settings = BucketSettings { id: 7, ..BucketSettings::default() };
        settings.set_kind_code(BucketKind::Linearizable);
        assert_eq!(settings.feed(), None);
        settings.set_changes(true);
        let first = settings.feed();
        assert_eq!(settings.id, 0x4100_0001_0000_0007);
        settings.set_changes(true);
        assert_eq!(settings.feed(), first);
        settings.set_changes(false);
        assert_eq!(settings.feed(), None);
        settings.set_changes(true);
        assert!(settings.feed().is_some() && settings.feed() != first);
        assert_eq!((settings.gossip_id(), settings.kind()), (7, BucketKind::Linearizable));
    }
}
