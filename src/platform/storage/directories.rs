//! On-disk layout of store copies: `NAME/store` has the store's files, `NAME/SUMS` their BLAKE3 checksums (readable by
//! `b3sum --check SUMS`), and `NAME/snapshot.json` the manifest, once the copy is complete.
//!
//! SST files are immutable, so on one file system copies share them with the store and each other as hard links. A
//! shared file is checksummed once.
//!
//! A copy for another file system is first linked inside the data directory, and moved when it is checksummed. Creating
//! it therefore takes a moment, whatever its size.
//!
//! While a copy is being created or removed, its directory is named `.part-NAME`. Any other directory with a manifest
//! is therefore complete, even after a crash. **Unrelated files next to the copies are never removed.**

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{CopyFile, CopySize, StorageError, file_steps, privacy};

/// Subdirectory that contains the store's files.
pub const STORE: &str = "store";
/// Subdirectory with a complete salvaged store that has not yet replaced [`STORE`].
pub(crate) const SALVAGED: &str = "store.salvaged";
/// Name prefix of the subdirectories with the stores that salvages have replaced.
pub(crate) const DAMAGED_PREFIX: &str = "store.damaged-";
/// Name of a copy's checksum file.
pub(crate) const SUMS: &str = "SUMS";
/// Name of a copy's manifest file.
pub(crate) const NOTE: &str = "snapshot.json";

/// Directory name prefix of an incomplete copy.
const PARTIAL_PREFIX: &str = ".part-";
/// Name prefix, in the data directory, of a copy's files that have yet to be moved.
const STAGED_PREFIX: &str = ".staged-";

/// The directories of a store's copies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Directories {
    root: PathBuf,
    /// A directory on the store's file system.
    staging: Option<PathBuf>,
}

/// Device and inode, which identify a file across hard links.
type FileId = (u64, u64);

fn io_error(path: &Path, error: &io::Error) -> StorageError {
    let detail = format!("{}: {error}", path.display());
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StorageError::Full(detail),
        _ => StorageError::Io(detail),
    }
}

/// Converts an I/O error to a [`StorageError`] that names `path`.
pub(crate) fn with_path<T>(path: &Path, result: io::Result<T>) -> Result<T, StorageError> {
    result.map_err(|error| io_error(path, &error))
}

pub(crate) fn sync(path: &Path) -> Result<(), StorageError> {
    with_path(path, File::open(path).and_then(|file| file.sync_all()))
}

pub(crate) fn remove_if_present(directory: &Path) -> Result<(), StorageError> {
    if directory.exists() { with_path(directory, fs::remove_dir_all(directory)) } else { Ok(()) }
}

/// Completes a salvage that has moved the old store out but not the new one in. Returns whether there was one.
pub(crate) fn finish_salvage(data_dir: &Path) -> Result<bool, StorageError> {
    let salvaged = data_dir.join(SALVAGED);
    let store = data_dir.join(STORE);
    if store.exists() || !salvaged.exists() {
        return Ok(false);
    }
    with_path(&salvaged, fs::rename(&salvaged, store))?;
    sync(data_dir).map(|()| true)
}

/// Keeps other users out of a data directory and its copies, whichever release has created them.
pub(crate) fn make_private(data_dir: &Path, copies: Option<&Path>) {
    let starts_with =
        |path: &Path, prefix: &str| path.file_name().is_some_and(|name| name.as_bytes().starts_with(prefix.as_bytes()));
    let is_copy = |path: &Path| starts_with(path, PARTIAL_PREFIX) || path.join(NOTE).exists();
    copies.into_iter().for_each(|copies| privacy::restrict_own(copies, is_copy));

    let names = [STORE, SALVAGED, "snapshots", "membership", "restoring"];
    privacy::restrict_own(data_dir, |path| {
        names.iter().any(|name| path.ends_with(name))
            || [DAMAGED_PREFIX, STAGED_PREFIX].iter().any(|prefix| starts_with(path, prefix))
    });
}

impl Directories {
    /// Manages copies under `root`, which is created with the first copy.
    #[must_use]
    pub(crate) const fn new(root: PathBuf) -> Self {
        Self { root, staging: None }
    }

    pub(super) fn staging_in(self, data_dir: &Path) -> Self {
        Self { staging: Some(data_dir.to_owned()), ..self }
    }

    fn staged_path(&self, name: &str) -> PathBuf {
        self.staging.as_ref().unwrap_or(&self.root).join(format!("{STAGED_PREFIX}{name}"))
    }

    /// Moves the files of a copy from the store's file system, unless they are in place.
    fn unstage(&self, name: &str) -> Result<(), StorageError> {
        let staged = self.staged_path(name);
        let store = self.partial_path(name).join(STORE);
        if !staged.exists() {
            return Ok(());
        }
        with_path(&store, fs::create_dir(&store))?;
        for entry in with_path(&staged, fs::read_dir(&staged))? {
            let file = with_path(&staged, entry)?.file_name();
            with_path(&store, file_steps::copy(&staged.join(&file), &store.join(&file)))?;
        }
        sync(&self.partial_path(name))?;
        remove_if_present(&staged)
    }

    /// Returns the directory of a copy, complete or not.
    #[must_use]
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        let part = self.partial_path(name);
        if part.exists() { part } else { self.root.join(name) }
    }

    fn partial_path(&self, name: &str) -> PathBuf {
        self.root.join(format!("{PARTIAL_PREFIX}{name}"))
    }

    /// Creates a copy. `fill` must create the directory it is given and put the store's files in it.
    pub(super) fn make(
        &self,
        name: &str,
        fill: impl FnOnce(&Path) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        with_path(&self.root, privacy::create(&self.root))?;
        let path = self.partial_path(name);
        let whole = self.root.join(name);
        if whole.exists() {
            return Err(StorageError::Io(format!("{} already exists", whole.display())));
        }
        with_path(&path, fs::create_dir(&path))?;
        privacy::restrict(&path);
        let staged = self.staged_path(name);
        let rename = || match fs::rename(&staged, path.join(STORE)) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => Ok(()),
            renamed => with_path(&path, renamed),
        };
        let filled = remove_if_present(&staged).and_then(|()| fill(&staged));
        let filled = filled.inspect(|()| privacy::restrict(&staged)).and_then(|()| rename());
        let made = filled.and_then(|()| sync(&path)).and_then(|()| sync(&self.root));
        if made.is_err() && remove_if_present(&staged).is_ok() {
            // Best effort: any remains have no manifest and count as incomplete.
            let _ = fs::remove_dir_all(&path);
        }
        made
    }

    pub(super) fn list(&self) -> Result<Vec<(String, Option<Bytes>)>, StorageError> {
        let entries = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => with_path(&self.root, entries)?,
        };
        let mut copies = Vec::new();
        for entry in entries {
            let entry = with_path(&self.root, entry)?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            if let Some(name) = name.strip_prefix(PARTIAL_PREFIX) {
                copies.push((name.to_owned(), None));
            } else if let Ok(note) = fs::read(entry.path().join(NOTE)) {
                copies.push((name, Some(note.into())));
            }
        }
        copies.sort();
        Ok(copies)
    }

    pub(super) fn write_checksums(&self, name: &str) -> Result<CopySize, StorageError> {
        self.unstage(name)?;
        let path = self.path(name);
        let mut known: BTreeMap<FileId, Option<String>> = BTreeMap::new();
        for (other, _) in self.list()?.into_iter().filter(|(other, _)| other != name) {
            let other = self.path(&other);
            let sums = read_checksums(&other).unwrap_or_default();
            // The other copy may be being removed; errors only cost a repeated checksum.
            for (file, id, _) in files_of(&other).unwrap_or_default() {
                let sum = sums.get(&file).cloned();
                let entry = known.entry(id).or_default();
                *entry = entry.take().or(sum);
            }
        }
        let mut weight = CopySize::default();
        let mut text = String::new();
        for (file, id, bytes) in files_of(&path)? {
            weight.bytes += bytes;
            let shared = known.get(&id);
            if shared.is_none() {
                weight.new_bytes += bytes;
            }
            let sum = match shared.cloned().flatten() {
                Some(sum) => sum,
                None => {
                    sync(&path.join(&file))?;
                    file_checksum(&path.join(&file))?
                }
            };
            text += &format!("{sum}  {file}\n");
        }
        sync(&path.join(STORE))?;
        write_durably(&path, SUMS, text.as_bytes())?;
        Ok(weight)
    }

    pub(super) fn write_manifest(&self, name: &str, note: &[u8]) -> Result<(), StorageError> {
        let part = self.partial_path(name);
        let whole = self.root.join(name);
        self.unstage(name)?;
        write_durably(&part, NOTE, note)?;
        with_path(&whole, fs::rename(&part, &whole))?;
        sync(&self.root)
    }

    pub(super) fn files(&self, name: &str) -> Result<Vec<CopyFile>, StorageError> {
        let copy = self.root.join(name);
        let describe = |(name, checksum): (String, String)| {
            let path = copy.join(STORE).join(&name);
            Ok(CopyFile { name, bytes: with_path(&path, fs::metadata(&path))?.len(), checksum })
        };
        listed_files(&copy)?.into_iter().map(describe).collect()
    }

    pub(super) fn read(&self, name: &str, file: &str, offset: u64, length: u64) -> Result<Bytes, StorageError> {
        if !is_file_name(file) {
            return Err(StorageError::Io(format!("{file:?} is not the name of a store file")));
        }
        let path = self.root.join(name).join(STORE).join(file);
        let mut data = Vec::with_capacity(length as usize);
        let read = File::open(&path).and_then(|mut file| {
            file.seek(io::SeekFrom::Start(offset))?;
            file.take(length).read_to_end(&mut data)
        });
        with_path(&path, read).map(|_| data.into())
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), StorageError> {
        let part = self.partial_path(name);
        let whole = self.root.join(name);
        let staged = self.staged_path(name);
        // RocksDB builds a checkpoint beside its destination.
        let building = staged.with_added_extension("tmp");
        [&building, &staged, &part].into_iter().try_for_each(|directory| remove_if_present(directory))?;
        if !whole.join(NOTE).exists() {
            return Ok(());
        }
        with_path(&whole, fs::rename(&whole, &part))?;
        sync(&self.root)?;
        file_steps::remove_large_files(&part.join(STORE));
        with_path(&part, fs::remove_dir_all(&part))
    }
}

/// Returns whether `name` can be that of a store file, and so cannot lead out of its directory.
pub(crate) fn is_file_name(name: &str) -> bool {
    name.starts_with(|first| first != '.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Writes a file atomically and syncs it.
pub(super) fn write_durably(directory: &Path, name: &str, content: &[u8]) -> Result<(), StorageError> {
    let path = directory.join(name);
    let part = directory.join(format!("{name}.part"));
    let written = File::create(&part).and_then(|mut file| {
        file.write_all(content)?;
        file.sync_all()
    });
    with_path(&part, written)?;
    with_path(&path, fs::rename(&part, &path))?;
    sync(directory)
}

/// Lists the relative path, ID and size of each store file in a copy.
fn files_of(copy: &Path) -> Result<Vec<(String, FileId, u64)>, StorageError> {
    let store = copy.join(STORE);
    let mut files = Vec::new();
    for entry in with_path(&store, fs::read_dir(&store))? {
        let entry = with_path(&store, entry)?;
        let path = entry.path();
        let found = with_path(&path, fs::metadata(&path))?;
        let name = entry.file_name().into_string().map_err(|name| {
            StorageError::Io(format!(
                "{}: {} is not a store file: its name is not valid UTF-8",
                store.display(),
                name.display()
            ))
        })?;
        if !found.is_file() {
            return Err(StorageError::Io(format!("{} is not a regular file", path.display())));
        }
        files.push((format!("{STORE}/{name}"), (found.dev(), found.ino()), found.len()));
    }
    files.sort();
    Ok(files)
}

fn file_checksum(path: &Path) -> Result<String, StorageError> {
    let mut hasher = blake3::Hasher::new();
    let file = with_path(path, File::open(path))?;
    with_path(path, hasher.update_reader(file).map(drop))?;
    Ok(hasher.finalize().to_string())
}

/// Reads a copy's checksum file into a map from path to checksum.
fn read_checksums(copy: &Path) -> Result<BTreeMap<String, String>, StorageError> {
    let path = copy.join(SUMS);
    let text = with_path(&path, fs::read_to_string(&path))?;
    let parse = |(index, line): (usize, &str)| match line.split_once("  ") {
        Some((sum, file)) if blake3::Hash::from_hex(sum).is_ok() => Ok((file.to_owned(), sum.to_ascii_lowercase())),
        _ => Err(StorageError::Io(format!(
            "line {} of {} is malformed; expected a checksum, two spaces and a file name",
            index + 1,
            path.display()
        ))),
    };
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).enumerate();
    lines.filter(|(_, line)| !line.is_empty()).map(parse).collect()
}

/// Returns the names and checksums of the files listed in `SUMS`. Ignores other files: a copy moved elsewhere may have
/// picked some up, for example from an older copy of the same name.
pub(crate) fn listed_files(copy: &Path) -> Result<Vec<(String, String)>, StorageError> {
    let own = |(file, sum): (String, String)| {
        let name = file.strip_prefix(STORE).and_then(|name| name.strip_prefix('/')).filter(|name| !name.contains('/'));
        let refused =
            || StorageError::Io(format!("{} lists {file:?}, which is not a store file", copy.join(SUMS).display()));
        name.map(|name| (name.to_owned(), sum)).ok_or_else(refused)
    };
    read_checksums(copy)?.into_iter().map(own).collect()
}

/// Verifies the checksum of every file in a copy and returns their total size.
///
/// # Errors
/// [`StorageError::Io`] naming the first missing or damaged file.
pub fn verify(copy: &Path) -> Result<u64, StorageError> {
    listed_files(copy)?.iter().map(|(name, sum)| verify_file(copy, name, sum)).sum()
}

/// Verifies the checksum of one file in a copy and returns its size.
pub(crate) fn verify_file(copy: &Path, name: &str, sum: &str) -> Result<u64, StorageError> {
    let path = copy.join(STORE).join(name);
    let to_error = |what: &str| StorageError::Io(format!("{} {what}", path.display()));
    let size = match fs::metadata(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(to_error("is missing")),
        found => with_path(&path, found)?.len(),
    };
    if file_checksum(&path)? == sum { Ok(size) } else { Err(to_error("is damaged: checksum mismatch")) }
}

/// Restores the files listed in a copy's `SUMS` into the empty directory `to`. Hard-links SST files where possible.
///
/// # Errors
/// Any disk error. Files already restored are left in place.
pub fn restore_copy(copy: &Path, to: &Path) -> Result<(), StorageError> {
    with_path(to, privacy::create(to))?;
    for (name, _) in listed_files(copy)? {
        let from = copy.join(STORE).join(&name);
        let target = to.join(name);
        let is_table = from.extension().is_some_and(|ending| ending == "sst");
        if !(is_table && fs::hard_link(&from, &target).is_ok()) {
            with_path(&target, fs::copy(&from, &target))?;
            sync(&target)?;
        }
    }
    sync(to)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill_with(files: &[(&str, &str)]) -> impl Fn(&Path) -> Result<(), StorageError> {
        move |path: &Path| {
            fs::create_dir(path).unwrap();
            files.iter().for_each(|(name, text)| fs::write(path.join(name), text).unwrap());
            Ok(())
        }
    }

    #[test]
    fn shared_files_take_no_space_and_verify_detects_changes() {
        let temp_dir = tempfile::tempdir().unwrap();
        let copies = Directories::new(temp_dir.path().join("snapshots"));
        assert_eq!(copies.list().unwrap(), []);
        copies.make("one", fill_with(&[("1.sst", "table"), ("LOG", "a")])).unwrap();
        assert_eq!(copies.write_checksums("one").unwrap(), CopySize { bytes: 6, new_bytes: 6 });
        let table = copies.path("one").join("store/1.sst");
        let shares = |path: &Path| {
            fill_with(&[("LOG", "bc")])(path)?;
            fs::hard_link(&table, path.join("1.sst")).unwrap();
            Ok(())
        };
        copies.make("two", shares).unwrap();
        assert_eq!(copies.write_checksums("two").unwrap(), CopySize { bytes: 7, new_bytes: 2 });
        copies.write_manifest("two", b"{}").unwrap();
        assert_eq!(copies.list().unwrap(), [("one".into(), None), ("two".into(), Some("{}".into()))]);

        let two = copies.path("two");
        assert_eq!(two, temp_dir.path().join("snapshots/two"));
        assert_eq!(verify(&two), Ok(7));
        assert_eq!(copies.files("two").unwrap().iter().map(|file| file.bytes).collect::<Vec<_>>(), [5, 2]);
        assert_eq!(copies.read("two", "1.sst", 2, 9).unwrap(), "ble");
        assert!(copies.read("two", "../SUMS", 0, 9).is_err());
        let back = temp_dir.path().join("data");
        restore_copy(&two, &back).unwrap();
        assert_eq!(fs::read_to_string(back.join("1.sst")).unwrap(), "table");
        // Writing to the restored store's log must not change the copy.
        fs::write(back.join("LOG"), "else").unwrap();
        assert_eq!(verify(&two), Ok(7));
        let assert_fails_with = |what: &str| match verify(&two) {
            Err(StorageError::Io(message)) => assert!(message.contains(what), "{message}"),
            other => panic!("{other:?}"),
        };
        // Unlisted files are neither verified nor restored.
        fs::write(two.join("store/2.log"), "of another copy").unwrap();
        fs::create_dir(two.join("store/@eaDir")).unwrap();
        assert_eq!(verify(&two), Ok(7));
        let alone = temp_dir.path().join("alone");
        restore_copy(&two, &alone).unwrap();
        assert_eq!(fs::read_dir(&alone).unwrap().count(), 2);
        let sums = fs::read_to_string(two.join(SUMS)).unwrap();
        fs::write(two.join(SUMS), sums.replace("store/LOG", "store/../LOG")).unwrap();
        assert_fails_with("not a store file");
        fs::write(two.join(SUMS), sums).unwrap();
        fs::write(two.join("store/LOG"), "bd").unwrap();
        assert_fails_with("damaged");
        fs::remove_file(two.join("store/LOG")).unwrap();
        assert_fails_with("missing");

        copies.remove("one").unwrap();
        copies.remove("one").unwrap();
        assert_eq!(fs::read_to_string(two.join("store/1.sst")).unwrap(), "table", "the other copy keeps its hard link");
    }

    #[test]
    fn unrelated_directories_are_neither_listed_nor_removed() {
        let temp_dir = tempfile::tempdir().unwrap();
        // The copies share a root directory with the store itself.
        let copies = Directories::new(temp_dir.path().to_owned());
        fs::create_dir_all(temp_dir.path().join("store")).unwrap();
        fs::write(temp_dir.path().join("store/1.sst"), "table").unwrap();
        copies.make("one", fill_with(&[])).unwrap();
        assert_eq!(copies.list().unwrap(), [("one".into(), None)]);
        copies.remove("store").unwrap();
        assert!(copies.make("store", fill_with(&[])).is_err());
        copies.remove("one").unwrap();
        assert_eq!(copies.list().unwrap(), []);
        assert_eq!(fs::read_to_string(temp_dir.path().join("store/1.sst")).unwrap(), "table");
    }

    #[test]
    fn failed_copy_leaves_nothing_and_duplicate_name_is_rejected() {
        let temp_dir = tempfile::tempdir().unwrap();
        let copies = Directories::new(temp_dir.path().to_owned());
        let full = |_: &Path| Err(StorageError::Full("no more".into()));
        assert_eq!(copies.make("one", full), Err(StorageError::Full("no more".into())));
        assert_eq!(copies.list().unwrap(), []);
        copies.make("one", fill_with(&[])).unwrap();
        assert!(copies.make("one", fill_with(&[])).is_err());
        assert_eq!(copies.list().unwrap().len(), 1);
    }
}
