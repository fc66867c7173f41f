//! Reads the keys of an attempt, within limits that all of a node's attempts share.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use futures_util::StreamExt;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::attempt::Ended;
use super::memory::MemoryShare;
use super::registers::{Registers, STEPS_IN_FLIGHT, concurrently};
use crate::datatypes::atomic::{Applied, Step};
use crate::datatypes::transactions::{Fetch, KeyState, TooLarge, View};
use crate::kv::Error;
use crate::kv::atomic::{Body, Output};
use crate::platform::env::compute::{can_block_in_place, compute};
use crate::protocol::types::ObjectId;

/// Size of the loaded keys from which a run of the body may take long.
const HEAVY_BYTES: usize = 32 << 10;
/// Expected size of the keys that are loaded together.
const GROUP_BYTES: usize = 1 << 20;
/// Number of keys that an attempt loads before it knows the size of any.
const FIRST_LOADS: usize = 8;
/// Maximum number of keys after which it checks their size again.
const MAX_GROUP: usize = 1024;
/// Maximum number of reads in flight for the attempts that have many keys.
const MAX_BULK_READS: usize = 256;
/// Maximum number of runs that block a thread while they fetch keys.
const MAX_BLOCKED_RUNS: usize = 8;

pub(super) struct LoadLimits {
    bulk_reads: Semaphore,
    blocked_runs: Semaphore,
}

impl Default for LoadLimits {
    fn default() -> Self {
        Self { bulk_reads: Semaphore::new(MAX_BULK_READS), blocked_runs: Semaphore::new(MAX_BLOCKED_RUNS) }
    }
}

/// The reads of one attempt.
pub(super) struct KeyLoader<'a> {
    registers: &'a Registers,
    memory: &'a Arc<MemoryShare>,
}

impl<'a> KeyLoader<'a> {
    pub(super) const fn new(registers: &'a Registers, memory: &'a Arc<MemoryShare>) -> Self {
        Self { registers, memory }
    }

    fn limits(&self) -> &'a LoadLimits {
        &self.registers.transactor.load_limits
    }

    async fn acquire(&self, limit: &'a Semaphore) -> Result<SemaphorePermit<'a>, Error> {
        if let Ok(permit) = limit.try_acquire() {
            return Ok(permit);
        }
        let permit = self.registers.transactor.env.timeout(self.registers.time_left(), limit.acquire()).await;
        let busy = || Error::overloaded("this node is running too many large transactions");
        permit.ok().and_then(Result::ok).ok_or_else(busy)
    }

    /// Loads keys in groups, whose size follows that of the values so far.
    pub(super) async fn load(&self, view: &mut View, mut keys: &[ObjectId]) -> Result<(), Ended> {
        let mut count = FIRST_LOADS;
        while let Some(group) = keys.split_off(..count.min(keys.len())).filter(|group| !group.is_empty()) {
            let before = view.loaded_bytes();
            self.peek(view, group.to_vec(), |view, id, read| view.loaded(id, state_of(read))).await?;
            count = (GROUP_BYTES * group.len() / (view.loaded_bytes() - before).max(1)).clamp(FIRST_LOADS, MAX_GROUP);
        }
        Ok(())
    }

    /// Reads keys without waiting for their locks, and passes each to `record`.
    pub(super) async fn peek(
        &self,
        view: &mut View,
        keys: Vec<ObjectId>,
        record: impl Fn(&mut View, ObjectId, Applied) -> Result<(), TooLarge>,
    ) -> Result<(), Ended> {
        let is_bulk = keys.len() > STEPS_IN_FLIGHT;
        let keys = keys.into_iter().map(|id| (view.known_version(&id), id)).collect();
        let peek = |(known, id): (_, ObjectId)| async move {
            let _permit = if is_bulk { Some(self.acquire(&self.limits().bulk_reads).await?) } else { None };
            // Boxed, so that a read that waits for its permit needs little memory.
            let read = Box::pin(self.registers.step(&id, Step::Peek { known })).await?;
            Ok::<_, Error>((id, read))
        };
        let mut reads = concurrently(keys, peek);
        while let Some((id, read)) = reads.next().await.transpose()? {
            record(view, id, read)?;
            self.memory.grow_to(view.loaded_bytes())?;
        }
        Ok(())
    }

    /// Runs the body. If the view asks for it and the task may block, the run waits for each key that it lacks.
    pub(super) async fn run(&self, view: &mut View, body: &dyn Body) -> Result<Output, Error> {
        view.begin_run();
        if !view.wants_fetch() || !can_block_in_place() {
            return Ok(compute(body.is_heavy() || view.loaded_bytes() > HEAVY_BYTES, || body.run(view)).await);
        }
        let _thread = self.acquire(&self.limits().blocked_runs).await?;
        view.set_fetch(Some(fetch_from(self.registers.clone(), Arc::clone(self.memory), view.loaded_bytes())));
        Ok(tokio::task::block_in_place(|| body.run(view)))
    }
}

fn fetch_from(registers: Registers, memory: Arc<MemoryShare>, loaded_bytes: usize) -> Fetch {
    let loaded_bytes = AtomicUsize::new(loaded_bytes);
    let fetched = AtomicUsize::new(0);
    Box::new(move |id| {
        registers.budget.allow_for(fetched.fetch_add(1, Ordering::Relaxed));
        let (sender, receiver) = mpsc::sync_channel(1);
        let own = registers.clone();
        let id = id.clone();
        // On a task, the read does not count as the script's CPU time, and ends when the node stops.
        let read = async move { drop(sender.send(own.step(&id, Step::Peek { known: None }).await)) };
        registers.transactor.env.tasks.spawn(read);
        let state = state_of(receiver.recv().ok()?.ok()?);
        let bytes = state.entry.as_ref().map_or(0, |entry| entry.value.len());
        memory.grow_to(loaded_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes).ok().map(|()| state)
    })
}

pub(super) fn state_of(Applied { entry, version, gc_epoch, .. }: Applied) -> KeyState {
    KeyState { entry, version, gc_epoch }
}
