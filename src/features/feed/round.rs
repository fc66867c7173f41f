//! One round of reading every member's log: which keys to report, how far the cursor moves, and whether it has expired.
//!
//! This is the pure part of I-FEED. `docs/internals/changes.md` numbers the rules.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use bytes::Bytes;

use super::cursor::{Cursor, LogCursor};
use super::waiters::Head;
use crate::dynamo::cluster::LayoutSnapshot;
use crate::platform::env::{Bug, Buggify};
use crate::platform::transport::messages::changes::{LogPage, LogPosition, LogStatus};
use crate::protocol::ring::Layout;
use crate::protocol::ring::live::replicas_of;
use crate::protocol::types::{Bucket, Key, PartitionId, StoreId};

/// The cause of an expired cursor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum CursorExpiry {
    #[error(
        "the bucket was purged or deleted, its feed has been disabled since, or it lost most of its replicas at once"
    )]
    FeedEnded,
    #[error("it is from another cluster, or from before a snapshot restore")]
    OtherCluster,
    #[error(
        "a node has deleted later changes, because of node.changes.retention or node.changes.max_bytes, or because its \
         in-memory store is half full"
    )]
    Trimmed,
    #[error("too many of the replicas that logged later changes were replaced or rolled back")]
    LogsLost,
}

/// The placement of one bucket under one node's layouts.
#[derive(Clone, Copy)]
pub(super) struct Placement<'a> {
    pub(super) snapshot: &'a LayoutSnapshot,
    pub(super) bucket: &'a Bucket,
}

impl Placement<'_> {
    pub(super) fn members(&self) -> impl Iterator<Item = StoreId> {
        self.snapshot.newest().members().iter().map(|member| member.store)
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.snapshot.newest().grid().partitions()
    }

    fn owners_in(&self, layout: &Layout, partition: PartitionId) -> Vec<StoreId> {
        replicas_of(layout, partition, Some(self.bucket)).stores().collect()
    }

    /// Returns the owners that reads use.
    pub(super) fn owners(&self, partition: PartitionId) -> Vec<StoreId> {
        let layout = self.snapshot.chain.get(self.snapshot.read_version());
        self.owners_in(layout.unwrap_or(self.snapshot.newest()), partition)
    }

    /// Returns whether `counts` holds for a majority of every partition's owners.
    pub(super) fn has_majority(&self, counts: impl Fn(StoreId) -> bool) -> bool {
        self.partitions().all(|partition| {
            let owners = self.owners(partition);
            2 * owners.iter().filter(|owner| counts(**owner)).count() > owners.len()
        })
    }

    /// Returns whether every live layout gives the bucket the same feed and owners, so that no change concerns it.
    fn is_settled(&self) -> bool {
        let Some((newest, older)) = self.snapshot.chain.live().split_last() else { return false };
        let owners = |layout, partition| BTreeSet::from_iter(self.owners_in(layout, partition));
        older.iter().all(|layout| {
            layout.settings(self.bucket).feed() == newest.settings(self.bucket).feed()
                && self.partitions().all(|partition| owners(layout, partition) == owners(newest, partition))
        })
    }

    /// Returns whether `store` has entries that must wait for the layout change, because a read could use only owners
    /// that are giving up the partition.
    pub(super) fn is_deferred(&self, store: StoreId, partition: PartitionId) -> bool {
        let Some((newest, older @ [_, ..])) = self.snapshot.chain.live().split_last() else { return false };
        let new = self.owners_in(newest, partition);
        let is_bypassed = |layout| {
            let old = self.owners_in(layout, partition);
            let staying = old.iter().filter(|owner| new.contains(owner)).count();
            old.len() - staying > old.len() / 2 && !old.contains(&store)
        };
        new.contains(&store) && older.iter().any(is_bypassed)
    }

    /// Returns whether `store` owns a partition in a live layout, but not in the one that reads use.
    fn is_left_out_of_reads(&self, store: StoreId, partition: PartitionId) -> bool {
        let owns_in = |layout| self.owners_in(layout, partition).contains(&store);
        self.snapshot.chain.live().iter().any(owns_in) && !self.owners(partition).contains(&store)
    }
}

/// The members whose logs name each key.
pub(super) type LogOwners = BTreeMap<Bytes, Vec<StoreId>>;

/// One member's part of a round.
struct Source {
    store: StoreId,
    cursor: LogCursor,
    /// `None` if the member did not reply, or uses another layout.
    page: Option<LogPage>,
    /// Number of entries before the first deferred one.
    ready_entries: usize,
}

impl Source {
    fn has_more(&self) -> bool {
        self.page.as_ref().is_some_and(|page| self.ready_entries == page.entries.len() && page.end.offset < page.head)
    }
}

pub(super) struct Round<'a> {
    placement: Placement<'a>,
    buggify: &'a Buggify,
    sources: Vec<Source>,
    /// Whether some member is in another layout, so that repeating the round may soon give more replies.
    pub(super) has_layout_mismatch: bool,
}

impl<'a> Round<'a> {
    /// Takes one page for each member, in order.
    pub(super) fn new(
        placement: Placement<'a>,
        buggify: &'a Buggify,
        cursor: &Cursor,
        pages: Vec<LogPage>,
    ) -> Result<Self, CursorExpiry> {
        let mut round = Self { placement, buggify, sources: Vec::new(), has_layout_mismatch: false };
        let newest = placement.snapshot.newest();
        for (store, page) in placement.members().zip(pages) {
            if page.status() == LogStatus::Trimmed {
                return Err(CursorExpiry::Trimmed);
            }

            let is_ahead = page.newest_layout > newest.version();
            round.has_layout_mismatch |= is_ahead || page.status() == LogStatus::UnknownFeed;
            let page = Some(page).filter(|page| page.status() == LogStatus::Read && !is_ahead);
            // An unsynced member may lack writes that it once stored, and refuses the reads of those that it has.
            let is_synced = |page: &LogPage| page.end_layout > 0 || buggify.injects(Bug::PageCountsUnsyncedLog);
            let page = page.filter(|page| !cursor.can_complete || is_synced(page));

            let must_wait = |partition| {
                placement.is_deferred(store, partition)
                    || cursor.can_complete && placement.is_left_out_of_reads(store, partition)
            };
            let is_deferred = |key: &Bytes| {
                let partition = |key| newest.partition_of(placement.bucket, &key);
                placement.snapshot.chain.live().len() > 1
                    && !buggify.injects(Bug::FeedReadsNewOwnerEarly)
                    && Key::new(key.clone()).is_ok_and(|key| must_wait(partition(key)))
            };
            let entries = page.as_ref().map_or(&[][..], |page| &page.entries);
            let ready_entries = entries.iter().take_while(|entry| !is_deferred(&entry.key)).count();

            let mut cursor = cursor.log(store);
            cursor.is_broken |= page.as_ref().is_some_and(|page| page.rewound);
            cursor.is_broken |= entries.iter().any(|entry| entry.key.is_empty());
            round.sources.push(Source { store, cursor, page, ready_entries });
        }
        Ok(round)
    }

    /// Returns whether enough members replied to conclude that the consumer has caught up.
    pub(super) fn check(&self, cursor: &Cursor) -> Result<bool, CursorExpiry> {
        let may_lack_logs = cursor.removed_stores != self.placement.snapshot.chain.removed_stores().len() as u64
            || self.sources.iter().any(|source| source.cursor.is_broken);
        if !may_lack_logs && self.sources.iter().all(|source| source.page.is_some()) {
            return Ok(true);
        }

        let mut has_majority = true;
        for partition in self.placement.partitions() {
            let owners = self.placement.owners(partition);
            let members = self.sources.iter().filter(|source| owners.contains(&source.store));
            has_majority &= members.clone().filter(|source| source.page.is_some()).count() > owners.len() / 2;
            if !may_lack_logs || self.buggify.injects(Bug::FeedIgnoresLostLogs) {
                continue;
            }

            // A witness has logged every delete that the partition has collected since the consumer caught up.
            let intact = members.clone().filter(|source| !source.cursor.is_broken);
            let is_witness = |page: &LogPage| page.missed_gc.binary_search(&partition.0).is_err();
            let may_be_witnessed = intact.clone().any(|source| source.page.as_ref().is_none_or(is_witness));
            if !may_be_witnessed || members.count() - intact.clone().count() > owners.len() / 2 {
                return Err(CursorExpiry::LogsLost);
            }
            has_majority &= intact.filter_map(|source| source.page.as_ref()).any(is_witness);
        }
        Ok(has_majority)
    }

    /// Returns up to `limit` keys. The logs are merged by time, so that a write's entries usually fall in one page.
    pub(super) fn keys(&self, limit: usize) -> Vec<Key> {
        let entry = |source: usize, index: usize| {
            let Source { page, ready_entries, .. } = &self.sources[source];
            let entry = page.as_ref()?.entries[..*ready_entries].get(index)?;
            Some(Reverse((entry.position.time, source, index, &entry.key)))
        };

        let mut next: BinaryHeap<_> = (0..self.sources.len()).filter_map(|source| entry(source, 0)).collect();
        let mut keys = Vec::new();
        let mut seen = BTreeSet::new();
        while keys.len() < limit
            && let Some(Reverse((_, source, index, key))) = next.pop()
        {
            if let Ok(valid) = Key::new(key.clone())
                && seen.insert(key)
            {
                keys.push(valid);
            }
            match entry(source, index + 1) {
                Some(following) => next.push(following),
                None if self.sources[source].has_more() && !keys.is_empty() => break,
                None => {}
            }
        }
        keys
    }

    /// Returns the members whose logs name each key.
    pub(super) fn log_owners(&self) -> LogOwners {
        let mut owners = LogOwners::new();
        for Source { store, page, ready_entries, .. } in &self.sources {
            for entry in page.iter().flat_map(|page| &page.entries[..*ready_entries]) {
                owners.entry(entry.key.clone()).or_default().push(*store);
            }
        }
        owners
    }

    /// Treats members as if they had not replied, so that their positions stay.
    pub(super) fn leave_out(&mut self, stores: &[StoreId]) {
        self.sources.iter_mut().filter(|source| stores.contains(&source.store)).for_each(|source| source.page = None);
    }

    /// Returns whether the keys that were `read` include the rest of the logs of a majority of every partition's owners.
    /// `has_majority` is the result of [`Self::check`].
    pub(super) fn is_complete(&self, read: &BTreeSet<&Bytes>, has_majority: bool) -> bool {
        let is_exhausted = |page: &LogPage| {
            page.has_all_commits
                && page.end.offset == page.head
                && page.entries.iter().all(|entry| entry.key.is_empty() || read.contains(&entry.key))
        };
        let exhausted = self.sources.iter().filter(|source| source.page.as_ref().is_some_and(is_exhausted));
        let stores: BTreeSet<StoreId> = exhausted.map(|source| source.store).collect();
        if self.buggify.injects(Bug::PageIsAlwaysComplete)
            || self.buggify.injects(Bug::PageNeedsOneLog) && !stores.is_empty()
        {
            return true;
        }
        has_majority && self.placement.is_settled() && self.placement.has_majority(|store| stores.contains(&store))
    }

    /// Returns the head of each log that was read.
    pub(super) fn heads(&self) -> Vec<Head> {
        let head = |source: &Source| {
            let page = source.page.as_ref()?;
            // The cursor stays before deferred entries.
            let reaches_head = source.ready_entries == page.entries.len() && page.end.offset == page.head;
            let run = if reaches_head { page.run } else { 0 };
            Some(Head { store: source.store, position: LogPosition { offset: page.head, ..page.end }, run })
        };
        self.sources.iter().filter_map(head).collect()
    }

    /// Moves the cursor past the entries of the keys that were `read` after the logs. Returns whether more are ready.
    pub(super) fn advance(self, cursor: &mut Cursor, read: &BTreeSet<&Bytes>) -> bool {
        let snapshot = self.placement.snapshot;
        let mut more = false;
        let mut is_caught_up = true;
        let mut reached_layout = u64::MAX;
        cursor.logs.clear();

        for source in &self.sources {
            let mut log = source.cursor;
            let mut is_at_head = false;
            let mut layout = 0;
            if let Some(page) = &source.page {
                let ready_entries = page.entries[..source.ready_entries].iter();
                let done = ready_entries.take_while(|entry| entry.key.is_empty() || read.contains(&entry.key)).count();
                (log.position, layout) = match page.entries.get(done) {
                    Some(next) => (page.entries[..done].last().map_or(log.position, |last| last.position), next.layout),
                    None => (page.end, page.end_layout),
                };
                more |= done < source.ready_entries || source.has_more();
                is_at_head = done == page.entries.len() && page.end.offset == page.head;
            }
            is_caught_up &= is_at_head && layout > 0;
            reached_layout = reached_layout.min(layout);
            cursor.logs.push(log);
        }

        if is_caught_up {
            cursor.logs.iter_mut().for_each(|log| log.is_broken = false);
        }
        cursor.logs.retain(|log| !log.is_at_start());

        cursor.layout = snapshot.newest().version();
        cursor.collected_before = cursor.collected_before.max(reached_layout);
        if cursor.collected_before >= cursor.layout {
            cursor.removed_stores = snapshot.chain.removed_stores().len() as u64;
        }
        more
    }
}
