//! Replaces a file atomically, so that a reloading node never reads half of it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use super::output::Failure;

/// The next version of a file, staged as `NAME.lock`. While it exists, other commands cannot change the file.
pub(crate) struct StagedFile {
    target: PathBuf,
    staged: PathBuf,
    file: File,
    committed: bool,
}

impl StagedFile {
    /// Locks `path`. A new file gets `mode`; an existing one keeps its mode and owner.
    pub(crate) fn create(path: &Path, mode: u32) -> Result<Self, Failure> {
        let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let staged = target.with_added_extension("lock");
        match OpenOptions::new().write(true).create_new(true).mode(mode).open(&staged) {
            Ok(file) => Ok(Self { target, staged, file, committed: false }),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                let next = format!("retry, or remove {} if no other command is running", staged.display());
                Err(Failure::general(format!("another command is changing {}", path.display()), next))
            }
            Err(error) => Err(write_failure(path, &error)),
        }
    }

    pub(crate) fn commit(mut self, text: &str) -> Result<(), Failure> {
        self.replace_target(text).map_err(|error| write_failure(&self.target, &error))?;
        self.committed = true;
        Ok(())
    }

    fn replace_target(&mut self, text: &str) -> io::Result<()> {
        if let Ok(old) = fs::metadata(&self.target) {
            if !old.is_file() {
                return Err(io::Error::other("it is not a regular file"));
            }
            fchown(&self.file, Some(old.uid()), Some(old.gid()))?;
            self.file.set_permissions(old.permissions())?;
        }
        self.file.write_all(text.as_bytes())?;
        self.file.sync_all()?;
        fs::rename(&self.staged, &self.target)
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        if !self.committed {
            // If this fails, the next command explains how to remove the file.
            drop(fs::remove_file(&self.staged));
        }
    }
}

pub(crate) fn write_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::general(format!("cannot write {}: {error}", path.display()), "check the directory and its permissions")
}
