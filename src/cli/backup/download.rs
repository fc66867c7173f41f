//! Fetches a member's part of a backup into a directory, in the form of a snapshot's part.

use std::fs::{self, DirBuilder, File};
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::contents::open_part;
use super::repository::{file_path, read_object};
use super::{BackupError, Manifest, Meter, Part, Repository, Stored};
use crate::kv::admin::backups::SnapshotFile;
use crate::node::verify_snapshot::verify_snapshot;
use crate::platform::storage::directories::{NOTE, STORE, SUMS, verify_file, with_path};
use crate::protocol::snapshot;
use crate::protocol::types::collect::CollectMap as _;

const CONCURRENCY: usize = 4;

/// Returns the files that are missing or changed. Keeps the intact files of an earlier call.
pub(crate) async fn download(
    repository: &Repository,
    stored: &Stored,
    manifest: &Manifest,
    part: &Part,
    to: &Path,
    meter: &Meter,
) -> Result<Vec<BackupError>, BackupError> {
    with_path(to, DirBuilder::new().recursive(true).mode(0o700).create(to.join(STORE)))?;
    let fetch = async |file: &SnapshotFile| {
        if verify_file(to, &file.name, &file.checksum).is_ok() {
            meter.advance(file.bytes);
            return Ok(None);
        }
        let member = part.member.clone();
        let name = file.name.clone();
        let path = to.join(STORE).join(&file.name);
        let mut changed = None;
        for (object, bytes) in stored.copies_of(file) {
            if bytes == file.bytes && fetch_object(repository, object, file, &path, meter).await? {
                return Ok::<_, BackupError>(None);
            }
            changed = Some(file_path(object).to_string());
        }
        Ok(Some(match changed {
            Some(object) => BackupError::Changed { member, file: name, object },
            None => BackupError::Missing { member, file: name, checksum: file.checksum.clone() },
        }))
    };
    let problems: Vec<_> = stream::iter(&part.files).map(fetch).buffer_unordered(CONCURRENCY).try_collect().await?;
    let sums: String = part.files.iter().map(|file| format!("{}  {STORE}/{}\n", file.checksum, file.name)).collect();
    let note = snapshot::Manifest { member: part.member.clone(), ..manifest.snapshot.clone() };
    for (name, bytes) in [(SUMS, sums.into_bytes()), (NOTE, note.encode())] {
        with_path(to, fs::write(to.join(name), bytes))?;
    }
    Ok(problems.into_iter().flatten().collect())
}

/// Copies an object to `path`, and returns whether it has the file's checksum.
async fn fetch_object(
    repository: &Repository,
    object: &str,
    file: &SnapshotFile,
    path: &Path,
    meter: &Meter,
) -> Result<bool, BackupError> {
    // A restored store may share an earlier file of this name as a hard link.
    let _may_be_absent = fs::remove_file(path);
    let mut hasher = blake3::Hasher::new();
    let mut target = with_path(path, File::create(path))?;
    let write = |piece: &[u8]| {
        hasher.update(piece);
        meter.advance(piece.len() as u64);
        Ok(with_path(path, target.write_all(piece))?)
    };
    let exists = read_object(repository, &file_path(object), write).await?;
    with_path(path, target.sync_data())?;
    Ok(exists && hasher.finalize().to_hex().as_str() == file.checksum)
}

/// Reads every object of the files that have several, and returns the problems that a download would not notice.
pub(crate) async fn check_spares(
    repository: &Repository,
    stored: &Stored,
    manifest: &Manifest,
) -> Result<Vec<BackupError>, BackupError> {
    let files =
        manifest.parts.iter().flat_map(|part| part.files.iter().map(move |file| (&file.checksum, (part, file))));
    let mut problems = Vec::new();
    for (part, file) in files.collect_map().into_values() {
        if stored.copies_of(file).nth(1).is_none() {
            continue;
        }
        for (object, _) in stored.copies_of(file) {
            let path = file_path(object);
            let mut hasher = blake3::Hasher::new();
            let hash = |piece: &[u8]| {
                hasher.update(piece);
                Ok(())
            };
            if read_object(repository, &path, hash).await? && hasher.finalize().to_hex().as_str() != file.checksum {
                let member = part.member.clone();
                let file = file.name.clone();
                let object = path.to_string();
                problems.push(BackupError::Changed { member, file, object });
            }
        }
    }
    Ok(problems)
}

/// Reads a downloaded part as both kinds of restore would. `scratch` is an empty directory.
pub(crate) fn verify_part(manifest: &Manifest, member: &str, part: &Path, scratch: &Path) -> Result<(), BackupError> {
    if let Some(problem) = verify_snapshot(part, scratch).problems.first() {
        return Err(BackupError::damaged_part(member, problem));
    }
    open_part(&manifest.layout, member, part)?.check().map_err(|error| BackupError::damaged_part(member, &error))
}
