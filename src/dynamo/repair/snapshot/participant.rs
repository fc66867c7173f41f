//! Handles a snapshot coordinator's requests on a member.
//!
//! Steps run in background tasks while the coordinator polls. After [`GIVES_UP_AFTER`] without contact, the member
//! aborts and removes its copy. The timeout only frees disk space and unblocks GC. Correctness does not depend on it,
//! because a returning coordinator learns that the round is gone.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tracing::{debug, info};

use super::error::StepError;
use crate::dynamo::cluster::{LayoutManager, LayoutSnapshot};
use crate::dynamo::replica::Replica;
use crate::platform::env::Env;
use crate::platform::storage::{Copies, StorageError};
use crate::platform::transport::messages::snapshot::{SnapshotRequestStep, SnapshotStepReply, SnapshotStepRequest};
use crate::protocol::ring::Layout;
use crate::protocol::ring::change::has_same_placement;
use crate::protocol::snapshot::{Manifest, SnapshotRoundId, SnapshotStep, SnapshotStepStatus, is_valid_name};
use crate::protocol::types::Bucket;

/// Time without contact from the coordinator after which a member aborts a snapshot.
pub(crate) const GIVES_UP_AFTER: Duration = Duration::from_secs(30);
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

fn refused(detail: impl Into<String>) -> SnapshotStepReply {
    SnapshotStepReply { detail: detail.into(), ..SnapshotStepReply::default() }
}

fn done() -> SnapshotStepReply {
    SnapshotStepReply { done: true, ..SnapshotStepReply::default() }
}

/// Returns the names and manifests of the complete store copies.
fn complete_copies(copies: &dyn Copies) -> Result<Vec<(String, Bytes)>, StorageError> {
    Ok(copies.list()?.into_iter().filter_map(|(name, note)| Some((name, note?))).collect())
}

fn manifest_matches_round(round: SnapshotRoundId, manifest: &[u8]) -> bool {
    Manifest::decode(manifest).is_ok_and(|manifest| manifest.id == id_of(round))
}

/// Formats a round ID as it appears in manifests.
pub(super) fn id_of(round: SnapshotRoundId) -> String {
    format!("{:032x}", round.0)
}

/// Removes incomplete store copies, unless a snapshot is in progress.
pub(super) async fn clear_unfinished(replica: &Replica) -> Result<(), StorageError> {
    if replica.recovery().snapshot_part(|part| part.round()).is_some() {
        return Ok(());
    }
    let clear = |copies: &dyn Copies| {
        let unfinished = copies.list()?.into_iter().filter(|(_, note)| note.is_none());
        unfinished.map(|(name, _)| name).try_for_each(|name| copies.remove(&name))
    };
    replica.recovery().with_copies(clear).await
}

/// Handles a request to run a snapshot step, or to list or remove snapshots.
pub(crate) async fn handle_snapshot_request(
    env: &Env,
    replica: &Replica,
    layout_manager: &LayoutManager,
    request: SnapshotStepRequest,
) -> SnapshotStepReply {
    if request.step() == SnapshotRequestStep::List {
        return list_copies(replica).await.unwrap_or_else(|error| refused(error.to_string()));
    }
    if !is_valid_name(&request.name) {
        return refused("invalid snapshot name");
    }

    let name = request.name.clone();
    if request.step() == SnapshotRequestStep::Remove {
        return remove_complete_copy(replica, name).await.map_or_else(|error| refused(error.to_string()), |()| done());
    }

    let Some(round) = request.round() else { return refused("the snapshot request has no round ID") };
    let Some(step) = request.step().of_round() else {
        abort_round(replica, round, name).await;
        return done();
    };

    let (status, opening) = replica.recovery().snapshot_part(|part| {
        // An aborted round's copy may have the same name, and is removed once it is complete.
        if step == SnapshotStep::Open
            && part.round().is_none()
            && replica.recovery().is_copying().load(Ordering::Acquire)
        {
            return (SnapshotStepStatus::Busy, 0);
        }
        let status = part.request_step(round, step, request.opening);
        if step == SnapshotStep::Copy && status == SnapshotStepStatus::Begin {
            replica.recovery().is_copying().store(true, Ordering::Release);
        }
        (status, part.opening())
    });
    // Only the current round's coordinator resets the timeout.
    if !matches!(status, SnapshotStepStatus::Busy | SnapshotStepStatus::Lost) {
        replica.recovery().record_snapshot_contact();
    }

    let newest = layout_manager.newest_version();
    let weight = replica.recovery().copy_weight();
    let taken = SnapshotStepReply {
        newest,
        bytes: weight.bytes,
        new_bytes: weight.new_bytes,
        opening,
        ..SnapshotStepReply::default()
    };

    match status {
        SnapshotStepStatus::Begin => {
            if step == SnapshotStep::Open {
                env.tasks.spawn(abort_on_timeout(env.clone(), replica.clone(), round, name));
            }
            env.tasks.spawn(run_step(replica.clone(), layout_manager.clone(), round, step, request));
            SnapshotStepReply { working: true, ..taken }
        }
        SnapshotStepStatus::Working => SnapshotStepReply { working: true, ..taken },
        SnapshotStepStatus::Done => SnapshotStepReply { done: true, ..taken },
        SnapshotStepStatus::Failed(reason) => refused(reason),
        SnapshotStepStatus::Busy => SnapshotStepReply { busy: true, ..refused("another snapshot is in progress") },
        // The answer to the last step may have been lost.
        SnapshotStepStatus::Lost if step == SnapshotStep::Finish && has_complete_copy(replica, round).await => {
            SnapshotStepReply { done: true, ..taken }
        }
        SnapshotStepStatus::Lost => refused("the node restarted or timed out during the snapshot; retry"),
    }
}

async fn list_copies(replica: &Replica) -> Result<SnapshotStepReply, StorageError> {
    let copies = replica.recovery().with_copies(complete_copies).await?;
    let manifests = copies.iter().filter_map(|(_, manifest)| Manifest::decode(manifest).ok());
    // Omit the encoded layout, which is most of a manifest's size.
    let manifests = manifests.map(|manifest| Manifest { encoded: String::new(), ..manifest }.encode().into());
    Ok(SnapshotStepReply { manifests: manifests.collect(), ..done() })
}

/// Removes a store copy, unless it is still being created.
async fn remove_complete_copy(replica: &Replica, name: String) -> Result<(), StorageError> {
    let remove = move |copies: &dyn Copies| {
        let is_complete = complete_copies(copies)?.iter().any(|(kept, _)| *kept == name);
        if is_complete { copies.remove(&name) } else { Ok(()) }
    };
    replica.recovery().with_copies(remove).await
}

async fn has_complete_copy(replica: &Replica, round: SnapshotRoundId) -> bool {
    let kept = replica.recovery().with_copies(complete_copies).await;
    kept.is_ok_and(|kept| kept.iter().any(|(_, manifest)| manifest_matches_round(round, manifest)))
}

async fn run_step(
    replica: Replica,
    layout_manager: LayoutManager,
    round: SnapshotRoundId,
    step: SnapshotStep,
    request: SnapshotStepRequest,
) {
    let done = match step {
        SnapshotStep::Open => open(&replica, &layout_manager, &request).await,
        SnapshotStep::Copy => copy(&replica, &layout_manager, &request).await,
        SnapshotStep::Weigh => {
            let name = request.name.clone();
            let weighed = replica.recovery().with_copies(move |copies| copies.weigh(&name)).await;
            weighed.map(|weight| replica.recovery().note_copy_weight(weight)).map_err(StepError::from)
        }
        SnapshotStep::Finish => {
            let name = request.name.clone();
            let manifest = request.manifest.clone();
            replica.recovery().with_copies(move |copies| copies.note(&name, &manifest)).await.map_err(StepError::from)
        }
    };

    let done = done.map_err(|error| error.to_string());
    if let Err(reason) = &done {
        info!(name = request.name, ?step, why = reason, "a snapshot step failed");
    }

    let left = done.is_ok() && step > SnapshotStep::Open;
    if !replica.recovery().snapshot_part(|part| part.complete_step(round, step, done)) && left {
        // The round was aborted while this step ran.
        remove_copy(&replica, round, request.name, true).await;
    }
    if step == SnapshotStep::Copy {
        replica.recovery().is_copying().store(false, Ordering::Release);
    }
}

/// Returns whether the live layouts differ in more than bucket settings.
fn moves_data(layouts: &LayoutSnapshot) -> bool {
    let newest = layouts.newest();
    newest.leaving().next().is_some() || layouts.chain.live().iter().any(|live| !has_same_placement(live, newest))
}

/// Returns the layout in a request's manifest.
fn layout_of(request: &SnapshotStepRequest) -> Option<Layout> {
    Layout::decode(&Manifest::decode(&request.manifest).ok()?.layout_bytes()?).ok()
}

/// Waits for in-flight deletions and transactions, and checks the layout, store health, disk space and snapshot name.
async fn open(
    replica: &Replica,
    layout_manager: &LayoutManager,
    request: &SnapshotStepRequest,
) -> Result<(), StepError> {
    replica.recovery().wait_for_queued_operations().await?;
    let layouts = layout_manager.snapshot().ok_or(StepError::NotInCluster)?;
    // Writes bypass the snapshot's owners only after those that give up a partition have switched their reads.
    let has_owners = |layout: Layout| has_same_placement(&layout, layouts.view().read_layout());
    if layouts.newest().version() != request.layout || !layout_of(request).map_or(!moves_data(&layouts), has_owners) {
        return Err(StepError::LayoutChanging);
    }

    let health = replica.health();
    if health.is_read_only() {
        return Err(StepError::ReadOnly);
    }
    if !health.unsynced().is_empty() {
        return Err(StepError::Unsynced);
    }
    if health.disk_space().is_below_reserve() {
        return Err(StepError::DiskFull);
    }

    if let Some(transactions) = replica.recovery().running_transactions()
        && !transactions.finish().await
    {
        return Err(StepError::Transactions);
    }

    let name = request.name.clone();
    let taken = move |copies: &dyn Copies| {
        let (kept, unfinished): (Vec<_>, Vec<_>) = copies.list()?.into_iter().partition(|(_, note)| note.is_some());
        unfinished.into_iter().try_for_each(|(name, _)| copies.remove(&name))?;
        Ok(kept.iter().any(|(kept, _)| *kept == name))
    };
    if replica.recovery().with_copies(taken).await? { Err(StepError::NameTaken(request.name.clone())) } else { Ok(()) }
}

async fn copy(
    replica: &Replica,
    layout_manager: &LayoutManager,
    request: &SnapshotStepRequest,
) -> Result<(), StepError> {
    let name = request.name.clone();
    replica.recovery().with_copies(move |copies| copies.make(&name)).await?;

    let layouts = layout_manager.snapshot().ok_or(StepError::NotInCluster)?;
    let layout = layout_of(request).or_else(|| layouts.chain.get(request.layout).cloned());
    // A bystander or removed node does not delay layout changes, so the snapshot's layout may have been dropped.
    let is_live = |layout: &Layout| layouts.chain.live().iter().any(|live| has_same_placement(live, layout));
    let layout = layout.filter(is_live).ok_or(StepError::LayoutChanged)?;

    // The copy may contain writes under a bucket generation newer than the snapshot's layout. After a restore, the next
    // purge would reach that generation and expose them.
    match emptied_since(&layout, layouts.newest()) {
        Some(bucket) => Err(StepError::BucketEmptied(bucket.clone())),
        None => Ok(()),
    }
}

/// Finds a bucket that was purged or deleted between two layouts.
fn emptied_since<'a>(layout: &Layout, newest: &'a Layout) -> Option<&'a Bucket> {
    let generation = |layout: &Layout, bucket: &Bucket| layout.settings(bucket).generation;
    newest.spec().buckets.keys().find(|bucket| generation(newest, bucket) > generation(layout, bucket))
}

async fn abort_on_timeout(env: Env, replica: Replica, round: SnapshotRoundId, name: String) {
    while replica.recovery().snapshot_part(|part| part.round()) == Some(round) {
        if replica.recovery().time_since_snapshot_contact() >= GIVES_UP_AFTER {
            info!(name, "aborting the snapshot because its coordinator stopped responding");
            return abort_round(&replica, round, name).await;
        }
        env.clock.sleep(TIMEOUT_CHECK_INTERVAL).await;
    }
}

/// Aborts a snapshot round and removes its store copy.
async fn abort_round(replica: &Replica, round: SnapshotRoundId, name: String) {
    let was_active = replica.recovery().snapshot_part(|part| part.forget(round));
    remove_copy(replica, round, name, was_active).await;
}

/// Removes a round's store copy. `was_active` means that the round was active here, so a copy without a manifest
/// belongs to it.
async fn remove_copy(replica: &Replica, round: SnapshotRoundId, name: String, was_active: bool) {
    let removed = replica.recovery().with_copies(move |copies| {
        let found = copies.list()?.into_iter().find(|(kept, _)| *kept == name);
        // An unrelated snapshot may have the same name.
        let is_own = match found {
            None => false,
            Some((_, None)) => was_active,
            Some((_, Some(manifest))) => manifest_matches_round(round, &manifest),
        };
        if is_own { copies.remove(&name) } else { Ok(()) }
    });
    if let Err(error) = removed.await {
        debug!(failed = %error, "cannot remove an aborted snapshot; will retry at the next start");
    }
}
