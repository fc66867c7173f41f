//! Durable record of each peer store's newest generation, boot nonce and progress counter.
//!
//! Peers query it to detect that their data directory was rolled back or copied (I-MINT). The evidence is a newer
//! generation, the same generation with another boot nonce, or higher progress. A run is flushed before it is
//! confirmed; progress lags by up to one heartbeat.
//!
//! Bound: one entry per store that was ever a member. A fleet drops those of removed stores.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use crate::dynamo::replica::{Replica, ReplicaError};
use crate::platform::storage::{StorageError, meta_keys};
use crate::platform::transport::Hello;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId};

/// Time after a heartbeat reply during which its process is assumed to be running.
const ALIVE_WINDOW: Duration = Duration::from_millis(600);

/// The newest observed state of one peer store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct StoreObservation {
    /// The newest generation.
    pub(crate) generation: u64,
    /// The boot nonce of that generation.
    pub(crate) boot: u64,
    /// The highest progress counter.
    pub(crate) progress: u64,
}

/// The newest observed state of every peer store, used for rollback detection.
#[derive(Debug, Default)]
pub(crate) struct ObservedStores {
    observations: Mutex<BTreeMap<StoreId, StoreObservation>>,
    answered: Mutex<BTreeMap<StoreId, (u64, Mono)>>,
    /// Held during a flush, so memory and disk are updated in the same order.
    flushing: tokio::sync::Mutex<()>,
}

fn key_of(store: StoreId) -> Bytes {
    [meta_keys::OBSERVED_STORES, &store.as_bytes()[..]].concat().into()
}

impl ObservedStores {
    /// Loads the stored observations.
    pub(super) fn load(replica: &Replica) -> Result<Self, StorageError> {
        let mut known = BTreeMap::new();
        for entry in meta_keys::scan(replica.storage().as_ref(), meta_keys::OBSERVED_STORES) {
            let (key, value) = entry?;
            let store = StoreId::from_slice(&key[meta_keys::OBSERVED_STORES.len()..]);
            let number = |index: usize| value.get(index..index + 8)?.try_into().ok().map(u64::from_be_bytes);
            if let (Some(store), Some(generation), Some(boot), Some(progress)) =
                (store, number(0), number(8), number(16))
            {
                known.insert(store, StoreObservation { generation, boot, progress });
            }
        }
        Ok(Self { observations: Mutex::new(known), ..Self::default() })
    }

    /// Returns the newest observation of a store.
    #[must_use]
    pub(crate) fn get(&self, store: StoreId) -> Option<StoreObservation> {
        self.observations.lock().get(&store).copied()
    }

    /// Durably records a store's current run if its generation is the newest seen.
    pub(super) async fn record_run(&self, replica: &Replica, hello: &Hello) -> Result<(), ReplicaError> {
        let Hello { store, generation, boot, .. } = *hello;
        // Do not wait for another flush, which may hang.
        if self.get(store).is_some_and(|recorded| recorded.generation >= generation) {
            return Ok(());
        }

        self.change(replica, store, |observation| {
            if generation > observation.generation {
                observation.generation = generation;
                observation.boot = boot;
            }
        })
        .await
    }

    /// Returns whether `progress` belongs to the recorded run and exceeds the recorded value.
    pub(super) fn is_new_progress(&self, hello: &Hello, progress: u64) -> bool {
        let observation = self.get(hello.store).unwrap_or_default();
        (observation.generation, observation.boot) == (hello.generation, hello.boot) && progress > observation.progress
    }

    /// Durably records a store's progress. Skipped while another flush runs, since the next heartbeat repeats the
    /// value.
    pub(super) async fn record_progress(
        &self,
        replica: &Replica,
        hello: &Hello,
        progress: u64,
    ) -> Result<(), ReplicaError> {
        if self.flushing.try_lock().is_err() {
            return Ok(());
        }

        self.change(replica, hello.store, |observation| {
            if (observation.generation, observation.boot) == (hello.generation, hello.boot) {
                observation.progress = observation.progress.max(progress);
            }
        })
        .await
    }

    /// Updates an observation on disk, then in memory.
    async fn change(
        &self,
        replica: &Replica,
        store: StoreId,
        change: impl Fn(&mut StoreObservation),
    ) -> Result<(), ReplicaError> {
        let _flushing = self.flushing.lock().await;
        let before = self.get(store).unwrap_or_default();
        let mut after = before;
        change(&mut after);
        if after == before {
            return Ok(());
        }

        let mut value = BytesMut::with_capacity(24);
        [after.generation, after.boot, after.progress].into_iter().for_each(|number| value.put_u64(number));
        replica.persist_meta(vec![(key_of(store), value.freeze())]).await?;
        change(self.observations.lock().entry(store).or_default());
        Ok(())
    }

    /// Drops the observations of stores that can never return.
    pub(super) async fn forget(&self, replica: &Replica, removed: &BTreeSet<StoreId>) -> Result<(), ReplicaError> {
        self.answered.lock().retain(|store, _| !removed.contains(store));
        let stores: Vec<StoreId> = self.observations.lock().keys().copied().filter(|it| removed.contains(it)).collect();
        replica.upkeep().delete_meta(stores.iter().copied().map(key_of).collect()).await?;
        self.observations.lock().retain(|store, _| !stores.contains(store));
        Ok(())
    }

    /// Records a heartbeat reply from the process with nonce `boot`.
    pub(super) fn record_heartbeat(&self, store: StoreId, boot: u64, now: Mono) {
        self.answered.lock().insert(store, (boot, now));
    }

    /// Returns whether the process with nonce `boot` answered a heartbeat within `ALIVE_WINDOW`.
    pub(super) fn responded_recently(&self, store: StoreId, boot: u64, now: Mono) -> bool {
        let answered = self.answered.lock();
        answered.get(&store).is_some_and(|(candidate, at)| *candidate == boot && now.since(*at) < ALIVE_WINDOW)
    }
}
