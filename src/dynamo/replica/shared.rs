//! The state that a replica shares with its storage threads.

use std::sync::Arc;

use arc_swap::ArcSwap;

use super::change_log::ChangeLogs;
use super::hints::{self, HintStats};
use super::observer::Observers;
use super::recovery::snapshot::Snapshotting;
use super::requests::list::NextKeys;
use super::secondary::{IndexSet, SharedIndexes};
use super::upkeep::census::Census;
use super::upkeep::gc::GcStates;
use super::{ConflictLog, Health, Identity, IsolatedWrites, ReplicaOptions, RequestLog, UnconfirmedVersions};
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::types::{PartitionId, Wall};

/// Each shard has a clone, which refers to the same state.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) storage: Arc<dyn Storage>,
    pub(super) identity: Arc<Identity>,
    pub(super) health: Arc<Health>,
    pub(super) hints: Arc<HintStats>,
    pub(super) gc_states: Arc<GcStates>,
    pub(super) census: Arc<Census>,
    pub(super) indexes: SharedIndexes,
    pub(super) change_logs: Arc<ChangeLogs>,
    pub(super) isolated_writes: IsolatedWrites,
    pub(super) conflicts: ConflictLog,
    pub(super) requests: RequestLog,
    pub(super) unconfirmed: UnconfirmedVersions,
    pub(super) snapshotting: Arc<Snapshotting>,
    pub(super) observers: Observers,
    pub(super) next_keys: Arc<NextKeys>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) durability: Durability,
}

impl Shared {
    /// Loads the state from a store.
    pub(super) fn open(
        env: &Env,
        storage: Arc<dyn Storage>,
        identity: Arc<Identity>,
        metrics: &Arc<Metrics>,
        options: &ReplicaOptions,
    ) -> Result<Self, StorageError> {
        let health = Arc::new(Health::open(&*storage, options.reserve)?);
        check_power_loss(&*storage, &health, &identity, options)?;

        let hints = Arc::new(hints::open(&*storage, options)?);
        metrics.hints.unreadable.inc_by(hints.unreadable());

        let has_restarted = identity.generation() > 1;
        let last_earlier_write = if has_restarted { env.clock.wall() + options.max_clock_drift } else { Wall(0) };

        Ok(Self {
            requests: RequestLog::new(env, options, identity.boot(), has_restarted),
            unconfirmed: UnconfirmedVersions::new(last_earlier_write),
            isolated_writes: IsolatedWrites::load(&*storage)?,
            gc_states: Arc::new(GcStates::open(&*storage, options.partitions)?),
            census: Arc::new(Census::open(&*storage, identity.boot(), options.partitions)?),
            indexes: Arc::new(ArcSwap::from_pointee(IndexSet::open(&*storage, identity.boot())?)),
            change_logs: Arc::new(ChangeLogs::open(&*storage, env.clock.wall(), options.max_clock_drift)?),
            conflicts: ConflictLog::new(env.clock.now()),
            snapshotting: Arc::default(),
            observers: Observers::default(),
            next_keys: Arc::new(NextKeys::new(options.partitions)),
            metrics: Arc::clone(metrics),
            durability: options.durability,
            storage,
            identity,
            health,
            hints,
        })
    }
}

/// Marks all partitions unsynced if a reboot may have lost writes acknowledged under `durability = "os"`. The previous
/// run's setting decides. The flags are committed atomically with the new boot ID, so a crash cannot skip the check.
fn check_power_loss(
    storage: &dyn Storage,
    health: &Health,
    identity: &Identity,
    options: &ReplicaOptions,
) -> Result<(), StorageError> {
    let opened = identity.opened();
    let unflushed = storage.get(Keyspace::Meta, meta_keys::DURABILITY)?.is_some_and(|last| last[..] == *b"os");
    let boot = storage.get(Keyspace::Meta, meta_keys::MACHINE_BOOT)?;
    let restarted = boot.is_none_or(|last| last != options.machine_boot.as_bytes());
    let mut unsynced = Vec::new();
    if !opened.new && !opened.clean && unflushed && restarted {
        unsynced.extend((0..options.partitions).map(PartitionId));
    }

    let mut batch = Batch::new();
    batch.put(Keyspace::Meta, meta_keys::MACHINE_BOOT, options.machine_boot.clone().into_bytes());
    let durability: &[u8] = if options.durability == Durability::Os { b"os" } else { b"flush" };
    batch.put(Keyspace::Meta, meta_keys::DURABILITY, durability.to_vec());
    health.mark_unsynced(storage, &unsynced, batch)
}
