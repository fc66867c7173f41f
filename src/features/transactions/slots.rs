//! This node's slots. Each serves one attempt at a time, and is reused only once the writes in it are released.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::registers::Registers;
use crate::datatypes::atomic::{Change, Step, Version};
use crate::kv::Error;
use crate::platform::env::Bug;
use crate::protocol::types::lock::{AttemptId, SlotId};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono};

/// Number of slots, and so of attempts with locks, that a node has for each bucket.
const SLOTS: u8 = 64;
/// Interval at which an attempt checks whether a snapshot still pauses it.
const SNAPSHOT_POLL: Duration = Duration::from_millis(10);

/// What this process knows about a slot.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct SlotState {
    /// The version, if no attempt has used it and the slot's writes are released.
    pub(super) free_at: Option<Version>,
    /// The last attempt whose writes are known to be released.
    pub(super) released: Version,
    /// The time of the last use, unless the slot is known to be empty and free.
    pub(super) used_at: Option<Mono>,
}

pub(super) struct Pool {
    permits: Arc<Semaphore>,
    /// The slots that are not in use. The last is used next.
    idle: Mutex<Vec<(u8, SlotState)>>,
}

/// The pool of each bucket in which this process has used or found a slot.
#[derive(Default)]
pub(super) struct Pools(Mutex<BTreeMap<Bucket, Arc<Pool>>>);

impl Pools {
    pub(super) fn all(&self) -> MutexGuard<'_, BTreeMap<Bucket, Arc<Pool>>> {
        self.0.lock()
    }

    pub(super) fn of(&self, bucket: &Bucket) -> Arc<Pool> {
        let new = || Pool {
            permits: Arc::new(Semaphore::new(SLOTS.into())),
            idle: Mutex::new((0..SLOTS).rev().map(|index| (index, SlotState::default())).collect()),
        };
        Arc::clone(self.all().entry(bucket.clone()).or_insert_with(|| Arc::new(new())))
    }
}

impl Pool {
    pub(super) fn idle(&self) -> MutexGuard<'_, Vec<(u8, SlotState)>> {
        self.idle.lock()
    }

    /// Returns whether no attempt has a slot.
    pub(super) fn is_unused(&self) -> bool {
        self.permits.available_permits() == usize::from(SLOTS)
    }

    /// Returns whether no attempt is running, and none has left a slot that needs a reset.
    pub(super) fn is_quiet(&self) -> bool {
        let idle = self.idle();
        idle.len() == usize::from(SLOTS) && idle.iter().all(|(_, state)| !state.needs_reset())
    }
}

impl SlotState {
    pub(super) const fn needs_reset(&self) -> bool {
        self.used_at.is_some() && self.free_at.is_none()
    }
}

/// A slot in use. Dropping it returns it to its pool, in whatever state it is.
pub(super) struct Slot {
    pub(super) id: SlotId,
    pub(super) state: SlotState,
    home: Option<(Arc<Pool>, OwnedSemaphorePermit)>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some((pool, _)) = &self.home {
            pool.idle().push((self.id.index, self.state));
        }
    }
}

impl Slot {
    /// Takes a slot for an attempt, and returns the attempt's ID.
    pub(super) async fn acquire(registers: &Registers) -> Result<(Self, AttemptId), Error> {
        let transactor = &registers.transactor;
        let env = &transactor.env;
        registers.wait_out_pause().await;

        let pool = transactor.pools.of(&registers.bucket);
        let mut slot = loop {
            let permit = env.timeout(registers.time_left(), Arc::clone(&pool.permits).acquire_owned()).await;
            let slot = permit.ok().and_then(|permit| Self::take(registers, &pool, permit.ok()?, |_| true));
            let slot = slot.ok_or_else(|| Error::overloaded("this node is running too many transactions; retry"))?;

            // A snapshot that opens after this check waits for the slot.
            if !transactor.replica.recovery().must_transaction_wait() || env.buggify.injects(Bug::CommitDuringSnapshot)
            {
                break slot;
            }
            drop(slot);
            if !env.deadline(registers.budget.at()).pause(SNAPSHOT_POLL).await {
                return Err(Error::overloaded("transactions are paused while a snapshot begins; retry"));
            }
        };

        slot.state.used_at = Some(env.clock.now());
        let version = match slot.state.free_at {
            Some(version) => version,
            None => slot.reset(registers).await?,
        };
        slot.state.free_at = None;
        let attempt = AttemptId { slot: slot.id, version };
        Ok((slot, attempt))
    }

    /// Takes an idle slot whose state is `wanted`, without waiting.
    pub(super) fn try_take(
        registers: &Registers,
        pool: &Arc<Pool>,
        wanted: impl Fn(&SlotState) -> bool,
    ) -> Option<Self> {
        Self::take(registers, pool, Arc::clone(&pool.permits).try_acquire_owned().ok()?, wanted)
    }

    fn take(
        registers: &Registers,
        pool: &Arc<Pool>,
        permit: OwnedSemaphorePermit,
        wanted: impl Fn(&SlotState) -> bool,
    ) -> Option<Self> {
        let mut idle = pool.idle();
        let position = idle.iter().rposition(|(_, state)| wanted(state))?;
        let (index, state) = idle.remove(position);
        let id = SlotId { store: registers.transactor.replica.identity().store(), index };
        Some(Self { id, state, home: Some((Arc::clone(pool), permit)) })
    }

    /// Returns the slot of a store that is no longer a member.
    pub(super) fn orphan(id: SlotId) -> Self {
        Self { id, state: SlotState::default(), home: None }
    }

    /// Ends any attempt in the slot, and releases the writes that it holds. Returns its new version.
    pub(super) async fn reset(&mut self, registers: &Registers) -> Result<Version, Error> {
        let (version, record) = registers.raise(self.id, None).await?;
        let skips = registers.transactor.env.buggify.injects(Bug::ReuseUnreleasedSlot);
        if record.attempt != self.state.released && !skips {
            let writes = record.writes.into_iter().map(|(id, entry)| (id, Change::to(entry))).collect();
            registers.release(AttemptId { slot: self.id, version: record.attempt }, writes).await?;
        }
        self.state.free_at = Some(version);
        self.state.released = record.attempt;
        Ok(version)
    }

    /// Removes the slot's record, so that it does not keep values that clients have since deleted.
    pub(super) async fn empty(&mut self, registers: &Registers) -> Result<(), Error> {
        let at = match self.state.free_at {
            Some(version) => version,
            None => self.reset(registers).await?,
        };
        self.state.free_at = None;
        let step = Step::Commit { at, record: Bytes::new(), frees_space: true };
        let emptied = registers.step(&registers.slot(self.id), step).await?;
        if emptied.output.is_ok() {
            self.state.free_at = Some(emptied.version);
            self.state.used_at = None;
        }
        Ok(())
    }
}
