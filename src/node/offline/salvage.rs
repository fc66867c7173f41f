//! Offline replacement of a damaged store by a copy of its readable data. The original is renamed, never modified.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::dynamo::cluster::stored_chain;
use crate::dynamo::replica::copied_from;
use crate::dynamo::replica::salvage::{GcStates, SalvageCounts, salvage as copy_readable};
use crate::node::lifecycle::builder::{is_log_intact, open_damaged_storage, open_storage, open_storage_before_damage};
use crate::platform::storage::directories::{
    DAMAGED_PREFIX, SALVAGED, STORE, finish_salvage, make_private, remove_if_present, sync, with_path,
};
use crate::platform::storage::{Maintenance, Storage, StorageError};
use crate::protocol::ring::Layout;

/// Subdirectory in which the new store is built.
const STAGING_DIR: &str = "salvaging";
const BLOCK_CACHE: usize = 32 << 20;

/// The result of a salvage.
#[derive(Debug)]
pub(crate) struct Salvaged {
    pub(crate) counts: SalvageCounts,
    /// The reason that a node could not start on the original store, if any.
    pub(crate) refusal: Option<StorageError>,
    /// The new location of the original store.
    pub(crate) original: PathBuf,
    pub(crate) has_peers: bool,
}

/// An error from [`salvage`].
#[derive(Debug, Error)]
pub(crate) enum SalvageError {
    #[error("it has no `store` subdirectory")]
    NoStore,
    #[error("it belongs to user {0}, who could not use files that this user creates")]
    WrongUser(u32),
    #[error("the copy needs {} MiB, but the disk has {} MiB free", .needed.div_ceil(1 << 20), .free >> 20)]
    NoSpace { needed: u64, free: u64 },
    #[error("the node's identity or cluster layout is unreadable")]
    NoIdentity,
    #[error("its log is damaged, and its table files are too or do not match it, so deleted values could return")]
    LogAndTables,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Salvages the store of a stopped node. Returns `None` if it only had to install the copy of an interrupted run.
pub(crate) fn salvage(data_dir: &Path) -> Result<Option<Salvaged>, SalvageError> {
    if finish_salvage(data_dir)? {
        return Ok(None);
    }
    check_owner(&data_dir.join(STORE))?;
    make_private(data_dir, None);
    let gc_states = open_storage_before_damage(data_dir).and_then(|intact| GcStates::of(&*intact));
    let (source, refusal) = open_damaged_storage(data_dir)?;
    let layout = stored_layout(&*source).ok_or(SalvageError::NoIdentity)?;
    let has_peers = layout.members().len() > 1;
    let gc_states = match gc_states {
        Ok(before_damage) => before_damage,
        // Later GC states would make the other owners accept a value whose delete the log has lost.
        Err(_) if has_peers && !is_log_intact(data_dir)? => return Err(SalvageError::LogAndTables),
        Err(_) => GcStates::of(&*source)?,
    };

    let staging = data_dir.join(STAGING_DIR);
    let finished = data_dir.join(SALVAGED);
    remove_if_present(&staging)?;
    remove_if_present(&finished)?;
    check_space(&*source)?;

    let copied = build_copy(&*source, gc_states, &layout, &staging, &finished);
    remove_if_present(&staging)?;
    Ok(Some(Salvaged { counts: copied?, refusal, original: install(data_dir)?, has_peers }))
}

fn check_owner(store: &Path) -> Result<(), SalvageError> {
    let owner = match fs::metadata(store) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Err(SalvageError::NoStore),
        metadata => with_path(store, metadata)?.uid(),
    };
    if owner == rustix::process::geteuid().as_raw() { Ok(()) } else { Err(SalvageError::WrongUser(owner)) }
}

fn stored_layout(source: &dyn Storage) -> Option<Layout> {
    copied_from(source).ok()??;
    Some(stored_chain(source).ok()??.newest().clone())
}

fn check_space(source: &dyn Storage) -> Result<(), SalvageError> {
    let needed = source.figures().map_or(0, |stats| stats.tables + stats.buffers);
    match source.space() {
        Some(space) if space.free < needed => Err(SalvageError::NoSpace { needed, free: space.free }),
        _ => Ok(()),
    }
}

/// Builds the new store under `staging` and moves it to `finished` once it is durable.
fn build_copy(
    source: &dyn Storage,
    gc_states: GcStates,
    layout: &Layout,
    staging: &Path,
    finished: &Path,
) -> Result<SalvageCounts, StorageError> {
    let target = open_storage(
        staging,
        BLOCK_CACHE,
        &crate::node::ResourceOptions::default(),
        crate::dynamo::replica::Reserve::default(),
        None,
    )?;

    let counts = copy_readable(source, gc_states, &*target, layout.grid())?;
    target.maintenance().map_or(Ok(()), Maintenance::flush_buffers)?;
    drop(target);
    with_path(finished, fs::rename(staging.join(STORE), finished))?;
    Ok(counts)
}

/// Swaps the finished copy in and returns the new path of the original. After a crash between the two renames, the
/// next salvage or start performs the second.
fn install(data_dir: &Path) -> Result<PathBuf, StorageError> {
    let numbered = |number: u32| data_dir.join(format!("{DAMAGED_PREFIX}{number}"));
    let taken = (1..u32::MAX).take_while(|number| numbered(*number).exists()).last();
    let store = data_dir.join(STORE);
    let original = numbered(taken.unwrap_or(0) + 1);
    sync(data_dir)?;
    with_path(&store, fs::rename(&store, &original))?;
    with_path(&store, fs::rename(data_dir.join(SALVAGED), &store))?;
    sync(data_dir)?;
    Ok(original)
}
