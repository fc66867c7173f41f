//! Removes backups, and the files that no other needs. It may run beside uploads and other prunes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use serde::Serialize;

use super::repository::{FILES, PRUNES, checksum_of, complete, file_path, spare_id};
use super::{BackupError, Location, Manifest, Record, Repository};
use crate::platform::env::Env;
use crate::platform::storage::directories::with_path;

/// An unfinished backup counts as abandoned once one that began this much later is complete.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);
const CONCURRENT_DELETES: usize = 16;

#[derive(Default, Serialize)]
pub(crate) struct Pruned {
    /// The names of the removed backups.
    pub(crate) backups: Vec<String>,
    /// The names of the removed backups that were abandoned.
    pub(crate) abandoned: Vec<String>,
    pub(crate) files: usize,
    pub(crate) bytes: u64,
}

/// Keeps the newest `keep` intact backups of each cluster, and every later one.
pub(crate) async fn prune(repository: &Repository, keep: usize) -> Result<Pruned, BackupError> {
    let manifests = readable_manifests(repository).await?;
    let stored = repository.stored().await?;
    let mut intact: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (_, manifest) in manifests.iter().filter(|(record, manifest)| record.is_complete() && stored.covers(manifest)) {
        intact.entry(&manifest.snapshot.cluster).or_default().push(manifest.began);
    }
    intact.values_mut().for_each(|times| times.sort_by(|one, other| other.cmp(one)));
    let mut backups = Vec::new();
    let mut abandoned = Vec::new();
    for (record, manifest) in &manifests {
        let newest_first = intact.get(manifest.snapshot.cluster.as_str()).map_or(&[][..], Vec::as_slice);
        let is_outdated = if record.is_complete() {
            newest_first.get(keep.saturating_sub(1)).is_some_and(|oldest| manifest.began < *oldest)
        } else {
            newest_first.first().is_some_and(|newest| manifest.began + ABANDONED_AFTER < *newest)
        };
        if is_outdated {
            repository.remove(record).await?;
            let removed = if record.is_complete() { &mut backups } else { &mut abandoned };
            removed.push(record.name().to_owned());
        }
    }
    Ok(Pruned { backups, abandoned, ..remove_unused_files(repository).await? })
}

/// Removes one backup, even if it is unfinished or its manifest is damaged.
pub(crate) async fn delete(repository: &Repository, name: &str) -> Result<Pruned, BackupError> {
    let mut records = repository.unfinished().await?;
    records.retain(|record| record.name() == name);
    if repository.has(&complete(name)?).await? {
        records.push(complete(name)?);
    }
    if records.is_empty() {
        return Err(BackupError::NotFound(name.to_owned()));
    }
    for record in records {
        repository.remove(&record).await?;
    }
    Ok(Pruned { backups: vec![name.to_owned()], ..remove_unused_files(repository).await? })
}

/// Fails if a manifest is unreadable, because it could need any file.
async fn readable_manifests(repository: &Repository) -> Result<Vec<(Record, Manifest)>, BackupError> {
    repository.manifests().await?.into_iter().map(|(record, manifest)| Ok((record, manifest?))).collect()
}

async fn needed_checksums(repository: &Repository) -> Result<BTreeSet<String>, BackupError> {
    let manifests = readable_manifests(repository).await?;
    Ok(manifests.iter().flat_map(|(_, manifest)| manifest.files()).map(|file| file.checksum.clone()).collect())
}

/// Announces the unused files, and then reads the manifests again. An upload announces its manifest and then reads the
/// lists, so at least one of the two sees the other.
async fn remove_unused_files(repository: &Repository) -> Result<Pruned, BackupError> {
    let mut lists = repository.prune_lists().await?;
    let stored = repository.stored().await?.0;
    let partial = partial_files(&repository.location);
    let is_unused =
        |object: &str, needed: &BTreeSet<String>| checksum_of(object).is_some_and(|sum| !needed.contains(sum));
    let needed = needed_checksums(repository).await?;
    let mut unused: Vec<String> = stored.keys().filter(|object| is_unused(object, &needed)).cloned().collect();
    if !unused.is_empty() {
        let list = Path::from(format!("{PRUNES}/{:032x}", Env::real().entropy.u128()));
        repository.put(&list, unused.join("\n")).await?;
        repository.await_listed(&list).await?;
        let needed = needed_checksums(repository).await?;
        unused.retain(|object| is_unused(object, &needed));
        let delete = async |object: &String| repository.delete(&file_path(object)).await;
        stream::iter(&unused).map(Ok).try_for_each_concurrent(CONCURRENT_DELETES, delete).await?;
        lists.push((list, unused.iter().cloned().collect()));
    }
    let bytes = unused.iter().filter_map(|object| stored.get(object)).sum();

    // A prune that seems interrupted may only be slow, and a listing may still show deleted files, which an upload would then
    // share. A list therefore stays until none of its files is listed.
    let stored = if unused.is_empty() { stored } else { repository.stored().await?.0 };
    for (list, objects) in &lists {
        if objects.iter().all(|object| !stored.contains_key(object)) {
            repository.delete(list).await?;
        }
    }

    let running = repository.unfinished().await?;
    for (path, uploader) in partial {
        if !running.iter().any(
            |record| matches!(record, Record::Unfinished { id, .. } if *id == uploader || spare_id(id) == uploader),
        ) {
            let removed = std::fs::remove_file(&path);
            with_path(&path, removed.or_else(|error| if path.exists() { Err(error) } else { Ok(()) }))?;
        }
    }
    Ok(Pruned { files: unused.len(), bytes, ..Pruned::default() })
}

/// Returns the files that uploads into a directory have begun, each with its uploader's ID. Listings hide them.
fn partial_files(location: &Location) -> Vec<(std::path::PathBuf, String)> {
    let Location::Directory(root) = location else { return Vec::new() };
    let partial = |entry: std::fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let (object, _) = name.split_once('#').filter(|(object, _)| checksum_of(object).is_some())?;
        Some((entry.path(), object.split_once('-')?.1.to_owned()))
    };
    std::fs::read_dir(root.join(FILES)).into_iter().flatten().flatten().filter_map(partial).collect()
}
