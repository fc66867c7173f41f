//! Copies and frees large files in small steps. A flush of the write-ahead log waits for whatever the disk has been given
//! before it, which includes the discard of freed blocks.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// Bytes that are written between two syncs, or freed at once.
pub(super) const STEP_BYTES: u64 = 1 << 20;
const FREE_INTERVAL: Duration = Duration::from_millis(100);
/// Time within which a directory's space is freed. A large one gets shorter intervals.
const MAX_FREE_TIME: Duration = Duration::from_secs(30);
/// Number of files that one removal keeps open. It frees any others at once.
const MAX_OPEN_FILES: usize = 64;

pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let source = File::open(from)?;
    let mut target = File::create(to)?;
    target.set_permissions(source.metadata()?.permissions())?;
    while io::copy(&mut (&source).take(STEP_BYTES), &mut target)? > 0 {
        target.sync_data()?;
    }
    Ok(())
}

/// Unlinks the large files that only `directory` has, and frees their space in the background. If the process ends
/// first, the file system frees the rest.
pub(super) fn remove_large_files(directory: &Path) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let files: Vec<_> = entries.filter_map(|entry| unlink_last_name(&entry.path())).take(MAX_OPEN_FILES).collect();
    if !files.is_empty() {
        // Without the thread, closing the files frees them.
        let _ = std::thread::Builder::new().name("free-space".into()).spawn(|| truncate(files));
    }
}

/// Returns the open file and its size, if it is large and now has no name.
fn unlink_last_name(path: &Path) -> Option<(File, u64)> {
    fs::symlink_metadata(path).ok().filter(|file| file.is_file() && file.nlink() == 1 && file.len() > STEP_BYTES)?;
    let file = File::options().write(true).open(path).ok()?;
    fs::remove_file(path).ok()?;
    // A restore may have linked it meanwhile.
    let size = file.metadata().ok().filter(|file| file.nlink() == 0)?.len();
    Some((file, size))
}

fn truncate(files: Vec<(File, u64)>) -> io::Result<()> {
    let steps: u64 = files.iter().map(|(_, size)| size / STEP_BYTES).sum();
    let interval = FREE_INTERVAL.min(MAX_FREE_TIME.div_f64(steps.max(1) as f64));
    for (file, size) in files {
        for steps_left in (0..size / STEP_BYTES).rev() {
            file.set_len(steps_left * STEP_BYTES)?;
            std::thread::sleep(interval);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_empties_only_the_files_that_have_no_other_name() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let contents: Vec<u8> = (0..2 * STEP_BYTES + 7).map(|at| (at % 251) as u8).collect();
        fs::create_dir(path("snapshot")).unwrap();
        fs::write(path("live"), &contents).unwrap();
        for name in ["other", "snapshot/own"] {
            copy(&path("live"), &path(name)).unwrap();
        }
        fs::hard_link(path("live"), path("snapshot/shared")).unwrap();
        std::os::unix::fs::symlink(path("other"), path("snapshot/symbolic")).unwrap();
        let own = File::open(path("snapshot/own")).unwrap();

        let unlinked =
            ["snapshot/shared", "snapshot/symbolic", "snapshot/own"].map(|name| unlink_last_name(&path(name)));
        truncate(unlinked.into_iter().flatten().collect()).unwrap();
        assert_eq!(own.metadata().unwrap().len(), 0);
        assert!(!path("snapshot/own").exists());
        assert!(["live", "other"].iter().all(|name| fs::read(path(name)).unwrap() == contents));
    }
}
