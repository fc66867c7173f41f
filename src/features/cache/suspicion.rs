//! Decides whether an entry is suspect: whether a gap since its last validation concerns its key.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::backing::CacheHost;
use super::catalog::CacheBucket;
use super::contact::Contacts;
use super::entry::Entry;
use super::gaps::{Exposure, Senders};
use crate::protocol::quorum::Level;
use crate::protocol::ring::Layout;
use crate::protocol::types::{Bucket, Key, Mono, PartitionId, StoreId, Token};

pub(super) struct Suspicion {
    pub(super) contacts: Arc<Contacts>,
    pub(super) host: Arc<OnceLock<Box<dyn CacheHost>>>,
}

impl Suspicion {
    /// Returns whether an entry must be revalidated before use.
    pub(super) fn is_suspect(&self, bucket: &CacheBucket, key: &[u8], entry: &Entry, now: Mono) -> bool {
        if entry.is_due_for_recheck(now) {
            return true;
        }
        let latest = self.contacts.latest_gap(now);
        if entry.validated() >= latest {
            return false;
        }
        let Ok(key) = Key::new(Bytes::copy_from_slice(key)) else { return true };
        let is_suspect = entry.validated() < self.suspect_before(bucket, Some(&key), now);
        if !is_suspect {
            // Later hits then need no lock.
            entry.pass_gaps_until(latest);
        }
        is_suspect
    }

    /// Returns the reading before which a validation of `key`, or of any key of the bucket, no longer counts.
    pub(super) fn suspect_before(&self, bucket: &CacheBucket, key: Option<&Key>, now: Mono) -> u64 {
        let layout = bucket.layout();
        let token = key.map(|key| Token::of(&bucket.name, key));
        let owners_moved_in = token.map_or_else(|| bucket.moves.latest(), |at| bucket.moves.of(layout.partition(at)));
        let mut exposure =
            Exposure { token, moved_in: owners_moved_in, senders: Senders::AnyMember, layout: layout.version() };
        if let Some(store) = bucket.backing() {
            let partition = key.map(|key| layout.partition_of(store, key));
            let moves = &bucket.backing_moves;
            exposure.moved_in = owners_moved_in.max(partition.map_or_else(|| moves.latest(), |at| moves.of(at)));
            exposure.senders = self.announcers(bucket, store, partition).map_or(Senders::AnyMember, Senders::Replicas);
        }
        self.contacts.latest_gap_for(&exposure, now)
    }

    /// Returns the replicas that a load of a key in `partition`, or of any key, may read. Returns `None` if a load may
    /// return a change that is not announced to this node, so that only the write's coordinator reports it.
    fn announcers(&self, bucket: &CacheBucket, store: &Bucket, partition: Option<PartitionId>) -> Option<Vec<StoreId>> {
        let rules = self.host.get()?.rules(&bucket.name)?;
        // Hints are not announced.
        if rules.sloppy {
            return None;
        }
        let has_replicas = bucket.layout().settings(store).n_in(&bucket.region) > 0;
        let reads_locally = has_replicas && matches!(rules.r, Level::LocalOne | Level::LocalQuorum);
        let mut announcers = Vec::new();
        for layout in bucket.live_layouts() {
            for region in layout.regions().filter(|region| layout.settings(store).n_in(region) > 0) {
                if region == bucket.region || !has_replicas {
                    announcers.extend(replicas_in(layout, region, store, partition));
                } else if !reads_locally {
                    return None;
                }
            }
        }
        Some(announcers)
    }
}

/// Returns a region's replicas of one partition of `store`, or all its members.
fn replicas_in(layout: &Layout, region: &str, store: &Bucket, partition: Option<PartitionId>) -> Vec<StoreId> {
    match partition {
        Some(partition) => {
            let owners = layout.owners_in(region, partition, layout.settings(store).n_in(region));
            owners.iter().map(|index| layout.member(*index).store).collect()
        }
        None => layout.members().iter().filter(|member| member.region == region).map(|member| member.store).collect(),
    }
}
