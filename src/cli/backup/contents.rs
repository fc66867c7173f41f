//! The keys in a backup: each is the merge of its owners' copies and of the hints that fallbacks keep for them.
//!
//! The copy of a member that no longer owns a key is ignored, because the owners may have collected its tombstone.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::path::Path;

use super::BackupError;
use crate::dynamo::replica::Place;
use crate::dynamo::replica::copied::{CopiedStore, KeyRange, Objects};
use crate::node::{open_copied_storage, open_scratch_storage};
use crate::platform::storage::StorageError;
use crate::platform::storage::directories::with_path;
use crate::protocol::causality::{MergeRules, Object};
use crate::protocol::ring::Layout;
use crate::protocol::types::{Bucket, Key, ObjectId, PartitionId};

pub(crate) struct Contents {
    layout: Layout,
    /// The parts, by the names of their members.
    stores: BTreeMap<String, CopiedStore>,
    /// The buckets that have records, which may all be tombstones.
    pub(crate) buckets: BTreeSet<Bucket>,
}

pub(super) fn open_part(layout: &Layout, member: &str, part: &Path) -> Result<CopiedStore, BackupError> {
    let opened = open_copied_storage(part).and_then(|storage| CopiedStore::open(storage, layout.grid().q()));
    opened.map_err(|error| BackupError::damaged_part(member, &error))
}

impl Contents {
    pub(crate) fn new(layout: &Layout) -> Self {
        Self { layout: layout.clone(), stores: BTreeMap::new(), buckets: BTreeSet::new() }
    }

    /// Adds a member's downloaded part. If `only` one bucket is needed, copies that beside it and deletes the part.
    pub(crate) fn add_part(&mut self, member: &str, part: &Path, only: Option<&Bucket>) -> Result<(), BackupError> {
        let generation = |bucket: &Bucket| self.layout.settings(bucket).generation;
        let mut store = open_part(&self.layout, member, part)?;
        let found = store.buckets().map_err(|error| BackupError::damaged_part(member, &error))?;
        let current: Vec<Bucket> =
            found.into_iter().filter(|(bucket, at)| *at == generation(bucket)).map(|(bucket, _)| bucket).collect();
        let is_wanted = |bucket: &&Bucket| only.is_none_or(|only| *bucket == only || **bucket == only.hidden());
        if !current.iter().all(|bucket| is_wanted(&bucket)) {
            let ranges = current.iter().filter(is_wanted).flat_map(|bucket| {
                self.layout
                    .grid()
                    .partitions()
                    .map(|partition| KeyRange::new(partition, bucket, generation(bucket), b""))
            });
            store = store.extract(ranges, open_scratch_storage(&part.with_extension("bucket"))?).map_err(|error| {
                match error {
                    StorageError::Corrupt { .. } => BackupError::damaged_part(member, &error),
                    other => other.into(),
                }
            })?;
            with_path(part, std::fs::remove_dir_all(part))?;
        }
        self.buckets.extend(current.into_iter().filter(|bucket| bucket.parent().is_none()));
        self.stores.insert(member.to_owned(), store);
        Ok(())
    }

    fn owners(&self, bucket: &Bucket, partition: PartitionId) -> Vec<(&String, &CopiedStore)> {
        let owners = self.layout.owners(partition, self.layout.settings(bucket)).flat_map(|(_, owners)| owners);
        owners.filter_map(|owner| self.stores.get_key_value(&self.layout.member(*owner).name)).collect()
    }

    fn rules(&self, bucket: &Bucket) -> MergeRules {
        self.layout.settings(bucket).kind().merge_rules(MergeRules::default().idempotency_window)
    }

    /// Returns a key of a linearizable bucket or its hidden bucket. Those have no fallbacks.
    pub(crate) fn register(&self, id: &ObjectId) -> Result<Object, BackupError> {
        let place = Place::of(self.layout.grid(), id, self.layout.settings(&id.bucket).generation);
        let mut merged = Object::new();
        for (member, store) in self.owners(&id.bucket, place.partition) {
            if let Some(copy) = store.get(&place).map_err(|error| BackupError::damaged_part(member, &error))? {
                merged.merge(&copy, &self.rules(&id.bucket));
            }
        }
        Ok(merged)
    }

    /// Returns a bucket's keys that start with `prefix`, one partition after the other.
    pub(crate) fn objects<'a>(
        &'a self,
        bucket: &'a Bucket,
        prefix: &'a [u8],
    ) -> impl Iterator<Item = Result<(Key, Object), BackupError>> + 'a {
        self.layout.grid().partitions().flat_map(move |partition| {
            let range = KeyRange::new(partition, bucket, self.layout.settings(bucket).generation, prefix);
            let owners = self.owners(bucket, partition);
            let sealed = owners.iter().map(|(_, store)| store.sealed(&range)).max().unwrap_or_default();
            let mut sources: Vec<_> =
                owners.into_iter().map(|(member, store)| (member, store.objects(&range).peekable())).collect();
            for (member, store) in &self.stores {
                sources.extend(store.hinted(&range, sealed).into_iter().map(|hints| (member, hints.peekable())));
            }
            let rules = self.rules(bucket);
            std::iter::from_fn(move || merge_next(&mut sources, &rules).transpose())
        })
    }
}

/// Takes the least key from all sources that have it.
fn merge_next(
    sources: &mut [(&String, Peekable<Objects<'_>>)],
    rules: &MergeRules,
) -> Result<Option<(Key, Object)>, BackupError> {
    let mut least: Option<Key> = None;
    for (member, objects) in sources.iter_mut() {
        match objects.peek() {
            Some(Err(error)) => return Err(BackupError::damaged_part(member, error)),
            Some(Ok((key, _))) if least.as_ref().is_none_or(|least| key < least) => least = Some(key.clone()),
            _ => {}
        }
    }
    let (Some(least), mut merged) = (least, Object::new()) else { return Ok(None) };
    for (_, objects) in sources {
        if let Some(Ok((_, copy))) = objects.next_if(|next| next.as_ref().is_ok_and(|(key, _)| *key == least)) {
            merged.merge(&copy, rules);
        }
    }
    Ok(Some((least, merged)))
}
