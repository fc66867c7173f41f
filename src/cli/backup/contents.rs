//! The keys in a backup: each is the merge of its owners' copies and of the hints that fallbacks keep for them.
//!
//! The copy of a member that no longer owns a key is ignored, because the owners may have collected its tombstone.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::path::{Path, PathBuf};

use super::BackupError;
use crate::dynamo::replica::Place;
use crate::dynamo::replica::copied::{CopiedStore, KeyRange, Objects};
use crate::node::open_copied_storage;
use crate::protocol::causality::{MergeRules, Object};
use crate::protocol::ring::Layout;
use crate::protocol::types::{Bucket, Key, ObjectId, PartitionId};

pub(crate) struct Contents {
    layout: Layout,
    /// The parts, by the names of their members.
    stores: BTreeMap<String, CopiedStore>,
}

pub(super) fn open_part(layout: &Layout, member: &str, part: &Path) -> Result<CopiedStore, BackupError> {
    let opened = open_copied_storage(part).and_then(|storage| CopiedStore::open(storage, layout.grid().q()));
    opened.map_err(|error| BackupError::damaged_part(member, &error))
}

impl Contents {
    /// Opens the downloaded parts, which are given with their members' names.
    pub(crate) fn open(layout: &Layout, parts: &[(String, PathBuf)]) -> Result<Self, BackupError> {
        let open = |(member, part): &(String, PathBuf)| Ok((member.clone(), open_part(layout, member, part)?));
        Ok(Self { layout: layout.clone(), stores: parts.iter().map(open).collect::<Result<_, BackupError>>()? })
    }

    /// Returns the buckets that have records, which may all be tombstones.
    pub(crate) fn buckets(&self) -> Result<BTreeSet<Bucket>, BackupError> {
        let mut all = BTreeSet::new();
        for (member, store) in &self.stores {
            let found = store.buckets().map_err(|error| BackupError::damaged_part(member, &error))?;
            let current = found.into_iter().filter(|(bucket, at)| *at == self.layout.settings(bucket).generation);
            all.extend(current.map(|(bucket, _)| bucket).filter(|bucket| bucket.parent().is_none()));
        }
        Ok(all)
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
