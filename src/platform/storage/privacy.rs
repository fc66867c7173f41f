//! Keeps other users out of the directories that hold keys and values.
//!
//! A directory that every user can enter becomes its owner's alone. One that only a group can enter stays as it is, because
//! a package or an operator has chosen that.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tracing::warn;

const OTHERS: u32 = 0o007;
const GROUP: u32 = 0o070;

/// Creates a private directory, and any missing parents. An existing directory stays as it is.
pub(crate) fn create(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(path)?;
    restrict(path);
    Ok(())
}

/// Makes the entries of `directory` that are Quorate's own private, and the directory too if it has no others. It may be
/// shared, as `/tmp` is, or be the root of a volume that belongs to another user.
pub(crate) fn restrict_own(directory: &Path, is_own: impl Fn(&Path) -> bool) {
    let Ok(entries) = fs::read_dir(directory) else { return };
    let paths = entries.flatten().map(|entry| entry.path()).filter(|path| !path.ends_with("lost+found"));
    let (own, others): (Vec<_>, Vec<_>) = paths.partition(|path| is_own(path));
    own.iter().filter(|path| path.is_dir()).for_each(|path| restrict(path));
    if others.is_empty() {
        // The entries are protected even if this fails.
        drop(try_restrict(directory));
    }
}

/// Makes a directory private. Some file systems have no permissions, so a failure is only logged.
pub(crate) fn restrict(path: &Path) {
    if let Err(error) = try_restrict(path) {
        warn!(%error, path = %path.display(), "cannot keep other users out of a directory");
    }
}

fn try_restrict(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & OTHERS == 0 {
        Ok(())
    } else {
        fs::set_permissions(path, Permissions::from_mode(mode & !(GROUP | OTHERS)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_directories_that_everyone_can_enter_change() {
        let root = tempfile::tempdir().unwrap();
        let mode = |name: &str| fs::metadata(root.path().join(name)).unwrap().permissions().mode() & 0o777;
        for (name, mode) in [("", 0o755), ("own-open", 0o775), ("own-group", 0o750), ("foreign", 0o755)] {
            fs::create_dir_all(root.path().join(name)).unwrap();
            fs::set_permissions(root.path().join(name), Permissions::from_mode(mode)).unwrap();
        }

        restrict_own(root.path(), |path| !path.ends_with("foreign"));
        assert_eq!(["", "own-open", "own-group", "foreign"].map(mode), [0o755, 0o700, 0o750, 0o755]);
        fs::remove_dir(root.path().join("foreign")).unwrap();
        restrict_own(root.path(), |_| true);
        assert_eq!(mode(""), 0o700);
    }
}
