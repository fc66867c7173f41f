//! Copies a snapshot's files from the cluster into a repository, and makes the backup complete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStoreExt, PutPayload};

use super::error::ManifestError;
use super::repository::{complete, file_path, spare_id};
use super::{BackupError, Location, Manifest, Meter, Part, Record, Repository};
use crate::cli::export_format::ExportedSettings;
use crate::cli::retry::insist;
use crate::client::Client;
use crate::kv::Error;
use crate::kv::admin::SnapshotView;
use crate::kv::admin::backups::{MAX_READ_BYTES, SnapshotFile};
use crate::platform::env::Env;
use crate::protocol::pacing::TokenBucket;
use crate::protocol::snapshot;
use crate::protocol::types::Bucket;
use crate::protocol::types::sync::Mutex;

/// Size of one upload request. S3 allows 10,000 for an object.
const PART_BYTES: u64 = 8 << 20;
/// Size of one flushed write to a directory. Other flushes on that disk wait for it.
const DIRECTORY_PART_BYTES: u64 = 512 << 10;
/// Number of files in flight, each with one part in memory.
const CONCURRENCY: usize = 4;
/// A paced read takes at most this fraction of a second's bytes.
const READS_PER_SECOND: u64 = 8;
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Uploader<'a> {
    repository: &'a Repository,
    client: &'a Client,
    env: Env,
    retry_for: Duration,
    part_bytes: u64,
    read_bytes: u64,
    /// `None` if the rate is unlimited.
    pace: Option<Mutex<TokenBucket>>,
    pub(crate) meter: Meter,
}

/// A file in a member's part of the snapshot.
#[derive(Clone, Copy)]
struct Source<'a> {
    id: &'a str,
    member: &'a str,
    file: &'a SnapshotFile,
    /// Whether this is the file's second object in one upload.
    is_spare: bool,
}

impl<'a> Uploader<'a> {
    /// `rate` is in bytes per second, and 0 is unlimited.
    pub(crate) fn new(repository: &'a Repository, client: &'a Client, rate: u64, retry_for: Duration) -> Self {
        let env = Env::real();
        let part_bytes = match repository.location {
            Location::S3 { .. } => PART_BYTES,
            Location::Directory(_) => DIRECTORY_PART_BYTES,
        };
        let max_read = part_bytes.min(MAX_READ_BYTES);
        let read_bytes = if rate == 0 { max_read } else { (rate / READS_PER_SECOND).clamp(1, max_read) };
        let pace = (rate > 0).then(|| Mutex::new(TokenBucket::new(rate, read_bytes, env.clock.now())));
        Self { repository, client, env, retry_for, part_bytes, read_bytes, pace, meter: Meter::default() }
    }

    async fn insist<T>(&self, request: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
        insist(&self.env, self.retry_for, request, || {}).await
    }

    /// Fetches the lists of a snapshot's files and the buckets' settings.
    pub(crate) async fn describe(&self, view: &SnapshotView) -> Result<Manifest, BackupError> {
        let client = self.client;
        let mut parts = Vec::new();
        let mut buckets = Vec::new();
        let mut note = String::new();
        for member in &view.members {
            let part = self.insist(async || client.snapshot_part(&view.id, &member.name).await).await?;
            parts.push(Part { member: member.name.clone(), files: part.files });
            note = part.manifest;
        }
        let mut default_limits = ExportedSettings::default();
        // No bucket is named after a snapshot's random ID, so that one has the defaults.
        if let Ok(unused) = Bucket::new(&view.id) {
            let defaults = self.insist(async || client.bucket(&unused, SETTINGS_TIMEOUT).await).await?;
            default_limits = ExportedSettings::limits_of(&defaults);
        }
        let configured = self.insist(async || client.buckets(SETTINGS_TIMEOUT).await).await?.buckets;
        for bucket in configured.iter().filter_map(|view| Bucket::new(&view.bucket).ok()) {
            let details = self.insist(async || client.bucket_details(&bucket, SETTINGS_TIMEOUT).await).await?;
            buckets.extend(Some(details).filter(|details| details.view.configured));
        }
        let snapshot = snapshot::Manifest::decode(note.as_bytes()).map_err(|_| ManifestError::Invalid("format"));
        let manifest = snapshot.and_then(|snapshot| Manifest::new(snapshot, buckets, parts));
        let manifest = manifest.map(|manifest| Manifest { default_limits, ..manifest });
        manifest.map_err(|source| BackupError::Manifest { object: format!("of snapshot {}", view.name), source })
    }

    /// Uploads the files that the repository lacks, and then the manifest. Call [`Uploader::tidy`] afterwards.
    pub(crate) async fn upload(&self, name: &str, manifest: &Manifest) -> Result<(), BackupError> {
        let repository = self.repository;
        let id = &manifest.snapshot.id;
        let unfinished = Record::Unfinished { name: name.to_owned(), id: id.clone() };
        repository.put(&unfinished.path(), manifest.encode()).await?;
        repository.await_listed(&unfinished.path()).await?;
        let missing = self.missing(manifest).await?;
        self.meter.expect(missing.iter().map(|source| source.file.bytes).sum());
        stream::iter(missing).map(Ok).try_for_each_concurrent(CONCURRENCY, |source| self.upload_file(source)).await?;

        // A prune that removes the unfinished manifest after the second check finds the complete one.
        let is_protected = async || Ok::<_, BackupError>(repository.get(&unfinished.path()).await?.is_some());
        let has_all_files = async || {
            if !is_protected().await? {
                return Err(BackupError::Abandoned(name.to_owned()));
            }
            Ok(repository.stored().await?.covers(manifest))
        };
        repository.await_listing("all files of the backup", has_all_files).await?;
        repository.publish(name, manifest).await?;
        if !is_protected().await? {
            repository.remove(&complete(name)?).await?;
            return Err(BackupError::Abandoned(name.to_owned()));
        }
        Ok(())
    }

    /// Deletes the unfinished manifests of a backup that is complete.
    pub(crate) async fn tidy(&self, name: &str) -> Result<(), BackupError> {
        for record in self.repository.unfinished().await?.iter().filter(|record| record.name() == name) {
            self.repository.remove(record).await?;
        }
        Ok(())
    }

    /// A prune removes its list after its files, so the lists must be read first.
    async fn missing<'m>(&self, manifest: &'m Manifest) -> Result<Vec<Source<'m>>, BackupError> {
        let doomed: BTreeSet<_> = self.repository.prune_lists().await?.into_iter().flat_map(|(_, list)| list).collect();
        let stored = self.repository.stored().await?;
        // The order of checksums spreads the reads over the members.
        let mut holders = BTreeMap::<_, BTreeMap<_, _>>::new();
        for Part { member, files } in &manifest.parts {
            for file in files {
                holders.entry(&file.checksum).or_default().insert(member.as_str(), file);
            }
        }
        let mut missing = Vec::new();
        for holders in holders.into_values() {
            // One lost object must not damage several parts, so a file that they share gets two.
            for (copy, (member, file)) in holders.into_iter().take(2).enumerate() {
                let mut copies =
                    stored.copies_of(file).filter(|(object, bytes)| *bytes == file.bytes && !doomed.contains(*object));
                if copies.nth(copy).is_none() {
                    missing.push(Source { id: &manifest.snapshot.id, member, file, is_spare: copy > 0 });
                }
            }
        }
        Ok(missing)
    }

    /// The object appears only if its contents have the checksum in its name.
    async fn upload_file(&self, source: Source<'_>) -> Result<(), BackupError> {
        let repository = self.repository;
        let id = if source.is_spare { spare_id(source.id) } else { source.id.to_owned() };
        let path = file_path(&format!("{}-{id}", source.file.checksum));
        if source.file.bytes <= self.part_bytes {
            return repository.put(&path, self.read_part(source, 0, &mut blake3::Hasher::new()).await?).await;
        }
        let mut upload = repository.store.put_multipart(&path).await.map_err(|error| repository.error(&error))?;
        let uploaded = self.upload_parts(source, &path, &mut *upload).await;
        if uploaded.is_err() {
            let _best_effort = upload.abort().await;
        }
        uploaded
    }

    async fn upload_parts(
        &self,
        source: Source<'_>,
        path: &Path,
        upload: &mut dyn MultipartUpload,
    ) -> Result<(), BackupError> {
        let mut hasher = blake3::Hasher::new();
        for offset in (0..source.file.bytes).step_by(self.part_bytes as usize) {
            let part = self.read_part(source, offset, &mut hasher).await?;
            upload.put_part(part).await.map_err(|error| self.repository.error(&error))?;
            self.repository.flush_parts(path).await?;
        }

        let Err(error) = upload.complete().await else { return Ok(()) };
        // If the response to an earlier attempt was lost, the store has the object and no longer knows the upload.
        match self.repository.size_of(path).await {
            Ok(Some(bytes)) if bytes == source.file.bytes => Ok(()),
            _ => Err(self.repository.error(&error)),
        }
    }

    /// Reads the part at `offset`. With the last, it checks the whole file.
    async fn read_part(
        &self,
        Source { id, member, file, .. }: Source<'_>,
        mut offset: u64,
        hasher: &mut blake3::Hasher,
    ) -> Result<PutPayload, BackupError> {
        let damaged = || BackupError::DamagedSnapshot { member: member.to_owned(), file: file.name.clone() };
        let end = file.bytes.min(offset + self.part_bytes);
        let mut pieces = Vec::<Bytes>::new();
        while offset < end {
            let length = self.read_bytes.min(end - offset);
            self.wait_for_rate(length).await;
            let read = async || self.client.read_snapshot(id, member, &file.name, offset, length).await;

            let piece =
                Some(self.insist(read).await?).filter(|piece| piece.len() as u64 == length).ok_or_else(damaged)?;
            hasher.update(&piece);
            pieces.push(piece);
            self.meter.advance(length);
            offset += length;
        }
        if end == file.bytes && hasher.finalize().to_hex().as_str() != file.checksum {
            return Err(damaged());
        }
        Ok(pieces.into_iter().collect())
    }

    async fn wait_for_rate(&self, bytes: u64) {
        let Some(pace) = &self.pace else { return };
        let take = || pace.lock().take(self.env.clock.now(), bytes);
        while let Err(wait) = take() {
            self.env.clock.sleep(wait).await;
        }
    }
}
