//! The objects under a backup URL.
//!
//! ```text
//! backups/NAME.json         the manifest of a complete backup
//! spares/NAME.json          a copy of it, which is read if the first is lost or damaged
//! unfinished/NAME.ID.json   the same, while the backup runs or after it was interrupted
//! files/CHECKSUM-ID         a store file, which every backup with that checksum shares; ID is its uploader's
//!                           or, in the second object of a file that several members have, its [`spare_id`]
//! prunes/RANDOM             the names of the files that a prune may be deleting
//! archive/...               the buckets' change feeds; see [`super::archive`]
//! ```
//!
//! Objects with other names are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{
    Error as StoreError, GetOptions, GetRange, GetResult, ObjectStore, ObjectStoreExt, PutMode, PutPayload,
};

use super::error::{MAX_MANIFEST_BYTES, ManifestError};
use super::manifest::is_hex;
use super::{BackupError, Location, Manifest, s3};
use crate::kv::admin::backups::SnapshotFile;
use crate::platform::env::{Deadline, Env};
use crate::platform::storage::directories::with_path;
use crate::platform::storage::privacy;
use crate::protocol::snapshot::is_valid_name;

const COMPLETE: &str = "backups";
const SPARES: &str = "spares";
const UNFINISHED: &str = "unfinished";
pub(super) const ARCHIVE: &str = "archive";
pub(super) const FILES: &str = "files";
pub(super) const PRUNES: &str = "prunes";
/// Time for which the first request is repeated, so that a wrong endpoint is reported soon.
const FIRST_CONTACT: Duration = Duration::from_secs(10);
const LISTING_POLL_INTERVAL: Duration = Duration::from_millis(250);
const RESUME_DELAY: Duration = Duration::from_millis(200);

pub(crate) struct Repository {
    pub(crate) location: Location,
    pub(super) store: Box<dyn ObjectStore>,
    pub(super) retry_for: Duration,
}

/// The name of a stored manifest.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Record {
    Complete { name: String },
    Unfinished { name: String, id: String },
}

/// The objects in `files`, with their sizes.
pub(crate) struct Stored(pub(super) BTreeMap<String, u64>);

impl Record {
    pub(crate) fn name(&self) -> &str {
        let (Self::Complete { name } | Self::Unfinished { name, .. }) = self;
        name
    }

    pub(crate) const fn is_complete(&self) -> bool {
        matches!(self, Self::Complete { .. })
    }

    pub(super) fn path(&self) -> Path {
        match self {
            Self::Complete { name } => format!("{COMPLETE}/{name}.json").into(),
            Self::Unfinished { name, id } => format!("{UNFINISHED}/{name}.{id}.json").into(),
        }
    }

    fn spare_path(&self) -> Option<Path> {
        self.is_complete().then(|| format!("{SPARES}/{}.json", self.name()).into())
    }

    fn parse(directory: &str, file: &str) -> Option<Self> {
        let stem = file.strip_suffix(".json")?;
        let record = match directory {
            COMPLETE | SPARES => Self::Complete { name: stem.to_owned() },
            _ => {
                let (name, id) = stem.rsplit_once('.').filter(|(_, id)| is_hex(id, 32))?;
                Self::Unfinished { name: name.to_owned(), id: id.to_owned() }
            }
        };
        is_valid_name(record.name()).then_some(record)
    }
}

/// Returns the checksum in the name of an object in `files`.
pub(super) fn checksum_of(object: &str) -> Option<&str> {
    object.split_once('-').filter(|(checksum, id)| is_hex(checksum, 64) && is_hex(id, 32)).map(|(checksum, _)| checksum)
}

/// Derives the ID in the name of a file's second object from that of its uploader.
pub(super) fn spare_id(id: &str) -> String {
    blake3::hash(id.as_bytes()).to_hex()[..32].to_owned()
}

pub(super) fn file_path(object: &str) -> Path {
    format!("{FILES}/{object}").into()
}

impl Stored {
    /// Returns the objects that should hold a file, with their sizes.
    pub(super) fn copies_of<'a>(&'a self, file: &'a SnapshotFile) -> impl Iterator<Item = (&'a str, u64)> {
        let from = self.0.range(file.checksum.clone()..).map(|(object, bytes)| (object.as_str(), *bytes));
        from.take_while(|(object, _)| object.starts_with(&file.checksum))
    }

    /// Returns whether every file of a backup has an object of its size.
    pub(crate) fn covers(&self, manifest: &Manifest) -> bool {
        manifest.files().all(|file| self.copies_of(file).any(|(_, bytes)| bytes == file.bytes))
    }
}

impl Repository {
    /// Checks that the location can be listed. Later requests are repeated for up to `retry_for`.
    pub(crate) async fn open(location: Location, retry_for: Duration) -> Result<Self, BackupError> {
        Self::connect(location.clone(), retry_for.min(FIRST_CONTACT))?.list(PRUNES).await?;
        Self::connect(location, retry_for)
    }

    /// Like [`Repository::open`], but creates missing directories, and keeps other users out of its own.
    pub(crate) async fn open_or_create(location: Location, retry_for: Duration) -> Result<Self, BackupError> {
        if let Location::Directory(root) = &location {
            for path in [FILES, ARCHIVE, COMPLETE, SPARES, UNFINISHED].map(|name| root.join(name)) {
                let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
                created
                    .map_err(|error| BackupError::Store { location: location.to_string(), cause: error.to_string() })?;
                privacy::restrict(&path);
            }
        }
        Self::open(location, retry_for).await
    }

    fn connect(location: Location, retry_for: Duration) -> Result<Self, BackupError> {
        let store = match &location {
            Location::Directory(path) if !with_path(path, path.try_exists())? => {
                return Err(BackupError::NoDirectory(path.display().to_string()));
            }
            Location::Directory(path) => LocalFileSystem::new_with_prefix(path)
                .map(|store| Box::new(store.with_fsync(true)) as Box<dyn ObjectStore>),
            Location::S3 { bucket, prefix } => s3::connect(bucket, retry_for)
                .map(|store| Box::new(PrefixStore::new(store, prefix.clone())) as Box<dyn ObjectStore>),
        };
        Ok(Self { store: store.map_err(|error| store_error(&location, &error))?, location, retry_for })
    }

    pub(super) fn error(&self, error: &StoreError) -> BackupError {
        store_error(&self.location, error)
    }

    /// Returns the names and sizes of the objects directly in a directory.
    async fn list(&self, directory: &str) -> Result<Vec<(String, u64)>, BackupError> {
        let listed = self.store.list(Some(&directory.into())).try_filter_map(|object| async move {
            if object.location.parts().count() != 2 {
                return Ok(None);
            }
            Ok(object.location.filename().map(|name| (name.to_owned(), object.size)))
        });
        listed.try_collect().await.map_err(|error| self.error(&error))
    }

    pub(super) async fn get(&self, path: &Path) -> Result<Option<GetResult>, BackupError> {
        match self.store.get(path).await {
            Err(StoreError::NotFound { .. }) => Ok(None),
            found => found.map(Some).map_err(|error| self.error(&error)),
        }
    }

    pub(super) async fn put(&self, path: &Path, payload: impl Into<PutPayload>) -> Result<(), BackupError> {
        self.store.put(path, payload.into()).await.map(drop).map_err(|error| self.error(&error))
    }

    /// Returns the size of an object that is not empty, or `None` if it does not exist. Unlike a listing, this does not lag,
    /// and unlike HEAD, it needs no other right than a download.
    pub(super) async fn size_of(&self, path: &Path) -> Result<Option<u64>, BackupError> {
        match self.store.get_opts(path, GetOptions { range: Some((0..1).into()), ..GetOptions::default() }).await {
            Err(StoreError::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.error(&error)),
            Ok(found) => {
                let size = found.meta.size;
                let _keeps_connection = found.bytes().await;
                Ok(Some(size))
            }
        }
    }

    /// Polls until the listings show `what`, for up to `retry_for`.
    pub(super) async fn await_listing(
        &self,
        what: &str,
        is_shown: impl AsyncFn() -> Result<bool, BackupError>,
    ) -> Result<(), BackupError> {
        let env = Env::real();
        let deadline = env.deadline_in(self.retry_for);
        while !is_shown().await? {
            if !deadline.pause(LISTING_POLL_INTERVAL).await {
                let cause = format!("its listing does not show {what}");
                return Err(BackupError::Store { location: self.location.to_string(), cause });
            }
        }
        Ok(())
    }

    /// Waits until other commands can find an object that was just written, unless one has deleted it.
    pub(super) async fn await_listed(&self, path: &Path) -> Result<(), BackupError> {
        let (directory, name) = path.as_ref().split_once('/').unwrap_or_default();
        let is_shown = async || {
            let is_listed = self.list(directory).await?.iter().any(|(listed, _)| listed == name);
            Ok(is_listed || self.size_of(path).await?.is_none())
        };
        self.await_listing(path.as_ref(), is_shown).await
    }

    /// Flushes the parts that an upload into a directory has written. The store flushes only the whole file, which
    /// stalls the commits of a node on the same disk.
    pub(super) async fn flush_parts(&self, path: &Path) -> Result<(), BackupError> {
        let Location::Directory(root) = &self.location else { return Ok(()) };
        // No other upload has this object's name, so its partial file has the first number.
        let partial = root.join(format!("{path}#1"));
        let flush = move || File::open(&partial).map_or(Ok(()), |file| with_path(&partial, file.sync_data()));
        Ok(tokio::task::spawn_blocking(flush).await.unwrap_or(Ok(()))?)
    }

    pub(super) async fn delete(&self, path: &Path) -> Result<(), BackupError> {
        match self.store.delete(path).await {
            Ok(()) | Err(StoreError::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.error(&error)),
        }
    }

    /// Deletes a manifest. Its spare goes first, so that an interruption leaves no backup that seems damaged.
    pub(super) async fn remove(&self, record: &Record) -> Result<(), BackupError> {
        for path in record.spare_path().into_iter().chain([record.path()]) {
            self.delete(&path).await?;
        }
        Ok(())
    }

    pub(super) async fn has(&self, record: &Record) -> Result<bool, BackupError> {
        for path in [record.path()].into_iter().chain(record.spare_path()) {
            if self.get(&path).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) async fn stored(&self) -> Result<Stored, BackupError> {
        Ok(Stored(self.list(FILES).await?.into_iter().filter(|(object, _)| checksum_of(object).is_some()).collect()))
    }

    /// Returns each prune's list of the objects that it may be deleting.
    pub(super) async fn prune_lists(&self) -> Result<Vec<(Path, BTreeSet<String>)>, BackupError> {
        let mut lists = Vec::new();
        for (name, _) in self.list(PRUNES).await?.into_iter().filter(|(name, _)| is_hex(name, 32)) {
            let path = Path::from(format!("{PRUNES}/{name}"));
            let mut bytes = Vec::new();
            let append = |piece: &[u8]| {
                bytes.extend_from_slice(piece);
                Ok(())
            };
            if read_object(self, &path, append).await? {
                lists.push((path, String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect()));
            }
        }
        Ok(lists)
    }

    pub(super) async fn unfinished(&self) -> Result<Vec<Record>, BackupError> {
        self.records_in(UNFINISHED).await
    }

    async fn records_in(&self, directory: &str) -> Result<Vec<Record>, BackupError> {
        Ok(self.list(directory).await?.iter().filter_map(|(file, _)| Record::parse(directory, file)).collect())
    }

    /// Reads all manifests. The unfinished ones come first, so that a backup that completes meanwhile is not missed.
    pub(crate) async fn manifests(&self) -> Result<Vec<(Record, Result<Manifest, BackupError>)>, BackupError> {
        let mut all = Vec::new();
        for directories in [&[UNFINISHED][..], &[COMPLETE, SPARES]] {
            let mut records = BTreeSet::new();
            for directory in directories {
                records.extend(self.records_in(directory).await?);
            }
            for record in records {
                match self.read(&record).await.transpose() {
                    None => {}
                    Some(Err(error @ (BackupError::Store { .. } | BackupError::Credentials { .. }))) => {
                        return Err(error);
                    }
                    Some(manifest) => all.push((record, manifest)),
                }
            }
        }
        Ok(all)
    }

    /// Reads a manifest, or its spare if it is lost or damaged.
    pub(super) async fn read(&self, record: &Record) -> Result<Option<Manifest>, BackupError> {
        let first = self.read_manifest(&record.path()).await;
        match (&first, record.spare_path()) {
            (Err(BackupError::Manifest { .. }), Some(spare)) => {
                self.read_manifest(&spare).await.ok().flatten().map_or(first, |manifest| Ok(Some(manifest)))
            }
            (Ok(None), Some(spare)) => self.read_manifest(&spare).await,
            _ => first,
        }
    }

    async fn read_manifest(&self, path: &Path) -> Result<Option<Manifest>, BackupError> {
        let invalid = |source| BackupError::Manifest { object: path.to_string(), source };
        let mut bytes = Vec::new();
        let append = |piece: &[u8]| {
            bytes.extend_from_slice(piece);
            if bytes.len() as u64 > MAX_MANIFEST_BYTES { Err(invalid(ManifestError::TooLarge)) } else { Ok(()) }
        };
        if !read_object(self, path, append).await? {
            return Ok(None);
        }
        Manifest::decode(&bytes).map(Some).map_err(invalid)
    }

    /// Returns the damage to a complete backup's manifest or its spare. Release 0.4.0 writes no spare.
    pub(crate) async fn check_manifests(&self, name: &str) -> Result<Vec<BackupError>, BackupError> {
        let record = complete(name)?;
        let mut problems = Vec::new();
        let mut first_id = None;
        for path in [record.path()].into_iter().chain(record.spare_path()) {
            match self.read_manifest(&path).await {
                Ok(None) if path == record.path() => {
                    problems.push(BackupError::Manifest { object: path.to_string(), source: ManifestError::Missing });
                }
                Ok(None) => {}
                // Release 0.4.0 leaves the spare when it deletes a backup, whose name it may then reuse.
                Ok(Some(Manifest { snapshot, .. })) => {
                    if *first_id.get_or_insert_with(|| snapshot.id.clone()) != snapshot.id {
                        let source = ManifestError::OtherBackup;
                        problems.push(BackupError::Manifest { object: path.to_string(), source });
                    }
                }
                Err(damage @ BackupError::Manifest { .. }) => problems.push(damage),
                Err(other) => return Err(other),
            }
        }
        Ok(problems)
    }

    /// Returns the manifest of a complete backup.
    pub(crate) async fn backup(&self, name: &str) -> Result<Manifest, BackupError> {
        match self.read(&complete(name)?).await? {
            Some(manifest) => Ok(manifest),
            None if self.unfinished().await?.iter().any(|record| record.name() == name) => {
                Err(BackupError::Unfinished(name.to_owned()))
            }
            None => Err(BackupError::NotFound(name.to_owned())),
        }
    }

    pub(crate) async fn check_unused(&self, name: &str) -> Result<(), BackupError> {
        if self.has(&complete(name)?).await? { Err(BackupError::Exists(name.to_owned())) } else { Ok(()) }
    }

    /// Stores the manifest of a complete backup, unless another has its name.
    pub(super) async fn publish(&self, name: &str, manifest: &Manifest) -> Result<(), BackupError> {
        let record = complete(name)?;
        let encoded = Bytes::from(manifest.encode());
        if let Err(error) = self.store.put_opts(&record.path(), encoded.clone().into(), PutMode::Create.into()).await {
            match self.read(&record).await? {
                // The response to an earlier attempt was lost.
                Some(found) if found.snapshot.id == manifest.snapshot.id => {}
                Some(_) => return Err(BackupError::Exists(name.to_owned())),
                // Another upload's conditional put is in flight.
                None if matches!(error, StoreError::AlreadyExists { .. }) => {
                    return Err(BackupError::Exists(name.to_owned()));
                }
                // The store has no conditional puts, or the file system no hard links.
                None => self.put(&record.path(), encoded.clone()).await?,
            }
        }
        if let Some(spare) = record.spare_path() {
            self.put(&spare, encoded).await?;
        }
        self.await_listed(&record.path()).await
    }
}

pub(super) fn complete(name: &str) -> Result<Record, BackupError> {
    if !is_valid_name(name) {
        return Err(BackupError::Name(name.into()));
    }
    Ok(Record::Complete { name: name.to_owned() })
}

fn store_error(location: &Location, error: &StoreError) -> BackupError {
    let location = location.to_string();
    let cause = s3::describe(error);
    if s3::rejects_credentials(error) {
        BackupError::Credentials { location, cause }
    } else {
        BackupError::Store { location, cause }
    }
}

/// Passes an object to `consume`, and returns whether it exists. After a cut, it continues where it stopped.
///
/// `object_store` does that only until `retry_for` has passed since the first request, however much has arrived.
pub(super) async fn read_object(
    repository: &Repository,
    object: &Path,
    mut consume: impl FnMut(&[u8]) -> Result<(), BackupError>,
) -> Result<bool, BackupError> {
    let Some(mut found) = repository.get(object).await? else { return Ok(false) };
    let size = found.meta.size;
    let env = Env::real();
    let mut offset = 0;
    let mut deadline = None;
    loop {
        let mut pieces = found.into_stream();
        let error = loop {
            match pieces.try_next().await {
                Ok(Some(piece)) => {
                    consume(&piece)?;
                    offset += piece.len() as u64;
                    deadline = None;
                }
                Err(error) if offset < size => break error,
                Ok(None) | Err(_) => return Ok(true),
            }
        };

        let is_remote = matches!(repository.location, Location::S3 { .. });
        if !is_remote || deadline.is_some_and(Deadline::has_passed) {
            return Err(repository.error(&error));
        }
        deadline.get_or_insert(env.deadline_in(repository.retry_for));

        env.clock.sleep(RESUME_DELAY).await;
        let rest = GetOptions { range: Some(GetRange::Offset(offset)), ..GetOptions::default() };
        found = repository.store.get_opts(object, rest).await.map_err(|error| repository.error(&error))?;
    }
}
