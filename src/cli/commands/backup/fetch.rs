//! Downloads the parts that a restore needs.

use std::path::{Path, PathBuf};

use super::DEFAULT_RETRY;
use super::progress::with_progress;
use crate::cli::backup::{BackupError, Manifest, Meter, Part, Repository, download};
use crate::cli::support::output::{Failure, size};

/// Fails if the disk of an existing directory has no room for `bytes`.
pub(super) fn check_space(directory: &Path, bytes: u64) -> Result<(), Failure> {
    match rustix::fs::statvfs(directory).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)) {
        Ok(free) if free < bytes => {
            let text =
                format!("the download needs {}, but {} has {} free", size(bytes), directory.display(), size(free));
            Err(Failure::general(text, "set TMPDIR to a directory on a larger disk"))
        }
        _ => Ok(()),
    }
}

/// Downloads each part into its directory, and fails at the first problem that is not `harmless`. Calls `fetched` after
/// each.
pub(super) async fn fetch_parts(
    repository: &Repository,
    manifest: &Manifest,
    parts: &[(&Part, PathBuf)],
    harmless: fn(&BackupError) -> bool,
    mut fetched: impl FnMut(&Part, &Path) -> Result<(), BackupError>,
) -> Result<(), Failure> {
    let stored = repository.stored().await?;
    let meter = Meter::default();
    parts.iter().for_each(|(part, _)| meter.expect(part.bytes()));
    let fetch = async {
        for (part, to) in parts {
            let problems = download(repository, &stored, manifest, part, to, &meter).await?;
            if let Some(problem) = problems.into_iter().find(|problem| !harmless(problem)) {
                return Err(problem.into());
            }
            fetched(part, to)?;
        }
        Ok(())
    };
    with_progress("download", &meter, fetch).await
}

/// Downloads one member's part for `quorate restore`, and returns its directory. `prepare` creates that once the part is found.
pub(in crate::cli::commands) async fn fetch_member(
    url: &str,
    name: &str,
    member: &str,
    prepare: impl FnOnce() -> Result<PathBuf, Failure>,
) -> Result<PathBuf, Failure> {
    let repository = Repository::open(url.parse()?, DEFAULT_RETRY).await?;
    let manifest = repository.backup(name).await?;
    let part = manifest.part(member)?;
    let to = prepare()?;
    fetch_parts(&repository, &manifest, &[(part, to.clone())], |_| false, |_, _| Ok(())).await?;
    super::warn_of_absent(&manifest);
    Ok(to)
}
