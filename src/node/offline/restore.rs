//! Offline restore of one node from its part of a cluster snapshot into an empty data directory.
//!
//! Nodes restored from the same snapshot under the same name form a new cluster. Each derives the same cluster ID,
//! store IDs and layout independently ([`crate::protocol::ring::restored`]). The snapshot is verified before anything
//! is written, and the store is moved into place last. An interrupted restore can be rerun; until then, a node refuses
//! to start in that directory.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::dynamo::cluster::{self, RestoreStoreError};
use crate::node::lifecycle::builder::open_storage;
use crate::node::lifecycle::membership_file::MEMBERSHIP_FILE;
use crate::platform::storage::StorageError;
use crate::platform::storage::directories::{NOTE, STORE, make_private, restore_copy, verify};
use crate::protocol::ring::restored::{AddressOverrides, restored};
use crate::protocol::ring::{ChainError, Layout, Member};
use crate::protocol::snapshot::{Manifest, ManifestError};
use crate::protocol::types::ClusterId;

/// Subdirectory in which the store is assembled during a restore.
const STAGING_DIR: &str = "restoring";
/// Entries that a data directory may contain and still count as empty.
const IGNORED_ENTRIES: [&str; 4] = [STAGING_DIR, MEMBERSHIP_FILE, "snapshots", "lost+found"];
/// Block cache size in bytes, sufficient for one pass over the store.
const BLOCK_CACHE: usize = 8 << 20;

/// The parameters of a restore.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RestoreOptions {
    /// The node's snapshot directory, which contains `snapshot.json`.
    pub from: PathBuf,
    /// The target data directory. Must be empty or absent.
    pub data_dir: PathBuf,
    /// A name for this restore, from which the new cluster ID is derived. Use the same name on all nodes and never
    /// reuse it.
    pub name: String,
    /// New addresses by member name. Must be the same on all nodes.
    pub moved: BTreeMap<String, AddressOverrides>,
}

/// The result of restoring a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoredNode {
    /// The new cluster's ID, which is the same on all restored nodes.
    pub cluster: ClusterId,
    /// The member to which the restored directory belongs.
    pub member: Member,
    /// All members of the new cluster.
    pub members: Vec<Member>,
    /// The snapshot's manifest.
    pub manifest: Manifest,
    /// Size of this node's snapshot in bytes.
    pub bytes: u64,
}

/// An error from [`restore`].
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum RestoreError {
    /// The source directory has no complete snapshot.
    #[error("{path} does not contain a complete node snapshot: {problem}")]
    NoCopy {
        /// The source directory.
        path: PathBuf,
        /// The reason that the manifest could not be read.
        problem: String,
    },
    /// The snapshot is corrupt or was modified.
    #[error("the snapshot is damaged, so nothing was restored: {0}")]
    Damaged(String),
    /// The target data directory is not empty.
    #[error("cannot restore into {path}: it is not empty (found {found}); move its contents away first")]
    NotEmpty {
        /// The target data directory.
        path: PathBuf,
        /// The name of one entry found in it.
        found: String,
    },
    /// The restore parameters are invalid.
    #[error("{0}")]
    Asked(String),
    /// A storage operation failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<RestoreStoreError> for RestoreError {
    fn from(reason: RestoreStoreError) -> Self {
        match reason {
            RestoreStoreError::Storage(failed) => Self::Storage(failed),
            RestoreStoreError::Stranger => Self::Damaged(reason.to_string()),
        }
    }
}

fn with_path<T>(path: &Path, result: io::Result<T>) -> Result<T, RestoreError> {
    result.map_err(|error| StorageError::Io(format!("{}: {error}", path.display())).into())
}

pub(super) fn read_manifest(from: &Path) -> Result<Manifest, RestoreError> {
    let no_copy = |problem: String| RestoreError::NoCopy { path: from.to_owned(), problem };
    let note = fs::read(from.join(NOTE)).map_err(|error| no_copy(format!("{NOTE}: {error}")))?;
    Manifest::decode(&note).map_err(|error: ManifestError| no_copy(format!("{NOTE}: {error}")))
}

pub(crate) fn read_layout(manifest: &Manifest) -> Result<Layout, RestoreError> {
    let damaged = |reason: &dyn std::fmt::Display| RestoreError::Damaged(format!("the layout in {NOTE}: {reason}"));
    let bytes = manifest.layout_bytes().ok_or_else(|| damaged(&"expected hexadecimal digits"))?;
    Layout::decode(&bytes).map_err(|error| damaged(&error))
}

fn ensure_empty(data_dir: &Path) -> Result<(), RestoreError> {
    let entries = match fs::read_dir(data_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => with_path(data_dir, entries)?,
    };
    for entry in entries {
        let found = with_path(data_dir, entry)?.file_name().to_string_lossy().into_owned();
        if !IGNORED_ENTRIES.contains(&found.as_str()) {
            return Err(RestoreError::NotEmpty { path: data_dir.to_owned(), found });
        }
    }
    Ok(())
}

/// Marks an empty data directory as being restored, and returns the place in it for a backup's part. From there, the
/// store can link the files. A node removes what is left, like any incomplete snapshot.
#[cfg(feature = "backup")]
pub(crate) fn begin_download(data_dir: &Path) -> Result<PathBuf, RestoreError> {
    ensure_empty(data_dir)?;
    with_path(data_dir, fs::create_dir_all(data_dir.join(STAGING_DIR)))?;
    make_private(data_dir, None);
    Ok(data_dir.join("snapshots/.part-download"))
}

/// Rejects a data directory with an interrupted restore. A node started there would have an empty store, and would
/// bootstrap a new cluster or rejoin as a replacement.
pub(crate) fn ensure_no_partial_restore(data_dir: &Path) -> Result<(), StorageError> {
    let part = data_dir.join(STAGING_DIR);
    if !part.exists() || data_dir.join(STORE).exists() {
        return Ok(());
    }
    let detail = format!(
        "a restore into this directory was interrupted; rerun the same `quorate restore` command, or remove {} \
         to start empty",
        part.display()
    );
    Err(StorageError::Io(detail))
}

/// Restores a node's data directory from a snapshot. Blocks while it reads the whole snapshot and copies the files that
/// cannot be hard-linked.
///
/// # Errors
/// Fails without writing anything if the snapshot is incomplete or damaged, or the target is not empty. After a storage
/// error the restore can be rerun.
pub fn restore(options: &RestoreOptions) -> Result<RestoredNode, RestoreError> {
    let RestoreOptions { from, data_dir, name, moved } = options;
    if name.is_empty() {
        return Err(RestoreError::Asked("a restore needs a name; use the same one on all nodes".to_owned()));
    }

    let manifest = read_manifest(from)?;
    let layout = read_layout(&manifest)?;
    // The layout also has the members that a backup left out.
    let mut members: Vec<&str> = layout.members().iter().map(|member| member.name.as_str()).collect();
    if let Some(non_member) = moved.keys().find(|name| !members.contains(&name.as_str())) {
        members.sort_unstable();
        let text = format!("{non_member:?} is not a member in this snapshot; the members are {}", members.join(", "));
        return Err(RestoreError::Asked(text));
    }
    ensure_empty(data_dir)?;

    let damaged = |reason: String| RestoreError::Damaged(reason);
    let seed = [manifest.id.as_bytes(), b"/", name.as_bytes()].concat();
    let restored_layouts = restored(&layout, manifest.newest, &seed, moved).map_err(|error| match error {
        ChainError::Layout(error) => {
            RestoreError::Asked(format!("the new addresses do not form a valid layout: {error}"))
        }
        error => damaged(error.to_string()),
    })?;
    let bytes = verify(from).map_err(|error| damaged(error.to_string()))?;

    let part = data_dir.join(STAGING_DIR);
    if part.exists() {
        with_path(&part, fs::remove_dir_all(&part))?;
    }
    restore_copy(from, &part.join(STORE))?;
    make_private(data_dir, None);
    let member = {
        let storage = open_storage(
            &part,
            BLOCK_CACHE,
            &crate::node::ResourceOptions::default(),
            crate::dynamo::replica::Reserve::default(),
            None,
        )?;
        cluster::restore(&*storage, &restored_layouts)?
    };

    let store = data_dir.join(STORE);
    with_path(&store, fs::rename(part.join(STORE), &store))?;
    with_path(data_dir, fs::File::open(data_dir).and_then(|directory| directory.sync_all()))?;
    with_path(&part, fs::remove_dir_all(&part))?;
    let newest = restored_layouts.chain.newest();
    Ok(RestoredNode { cluster: newest.cluster(), member, members: newest.members().to_vec(), manifest, bytes })
}
