//! Names the snapshots that exist only until a backup has uploaded them.

use super::Repository;
use crate::platform::env::Env;

/// The name of a backup's snapshot: `backup-`, a hash of the URL and the backup's name, `-`, and a random number.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct SnapshotName {
    pub(crate) backup: u32,
    attempt: u32,
}

impl SnapshotName {
    pub(crate) fn new(repository: &Repository, name: &str, env: &Env) -> Self {
        let [a, b, c, d, ..] = *blake3::hash(format!("{}/{name}", repository.location).as_bytes()).as_bytes();
        Self { backup: u32::from_be_bytes([a, b, c, d]), attempt: env.entropy.u64() as u32 }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (backup, attempt) = text.strip_prefix("backup-")?.split_once('-')?;
        let name =
            Self { backup: u32::from_str_radix(backup, 16).ok()?, attempt: u32::from_str_radix(attempt, 16).ok()? };
        (name.to_string() == text).then_some(name)
    }
}

impl std::fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "backup-{:08x}-{:08x}", self.backup, self.attempt)
    }
}
