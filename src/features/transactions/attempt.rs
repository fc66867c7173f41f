//! One attempt of a transaction: run, lock, validate, commit and release.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::sync::SemaphorePermit;

use super::TransactionHost;
use super::registers::{Registers, concurrently, is_transient};
use super::slots::Slot;
use crate::datatypes::atomic::{Action, Applied, Change, Step, Version};
use crate::datatypes::transactions::{CommitRecord, Isolation, KeyState, Need, TooLarge, View, Writes};
use crate::features::atomic::PageLoader;
use crate::kv::atomic::{Body, Output};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::compute::compute;
use crate::platform::env::unstable;
use crate::protocol::types::lock::{Age, AttemptId, Lock};
use crate::protocol::types::{ObjectId, Wall};

/// The patience of a transaction's first attempt. It doubles with each further one.
const PATIENCE: Duration = Duration::from_millis(200);
/// The patience at a gate, as a multiple of that for a key. Its holder has all its work ahead.
const GATE_PATIENCE_FACTOR: u32 = 3;
/// Further patience for each key that an attempt locks.
const PATIENCE_PER_KEY: Duration = Duration::from_millis(2);
/// Time for releasing the locks of an aborted attempt.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Size of the loaded values from which a run of the body may take long.
const HEAVY_BYTES: usize = 32 << 10;
/// Size of the loaded values from which an attempt counts as large.
const LARGE_BYTES: usize = 1 << 20;
/// Number of keys that an attempt loads before it knows the size of any.
const FIRST_LOADS: usize = 8;

/// The reason that an attempt has no result.
pub(super) enum Ended {
    /// It changed nothing, and another one may succeed.
    Aborted(Error),
    Failed(Error),
}

/// The failure of a step before the commit.
impl From<Error> for Ended {
    fn from(error: Error) -> Self {
        if is_transient(&error) { Self::Aborted(error) } else { Self::Failed(error) }
    }
}

impl From<TooLarge> for Ended {
    fn from(limit: TooLarge) -> Self {
        Self::Failed(limit.into())
    }
}

pub(super) struct Attempt<'a> {
    registers: &'a Registers,
    age: Age,
    patience: Duration,
    /// The attempt gets a slot and an ID with its first lock.
    slot: Option<(Slot, AttemptId)>,
    /// The keys that may be locked, as long as the attempt cannot have committed.
    to_unlock: BTreeSet<ObjectId>,
    large: Option<SemaphorePermit<'a>>,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(registers: &'a Registers, age: Age, aborts: u32) -> Self {
        Self {
            registers,
            age,
            patience: PATIENCE * (1 << aborts.min(6)),
            slot: None,
            to_unlock: BTreeSet::new(),
            large: None,
        }
    }

    pub(super) async fn run(mut self, host: &dyn TransactionHost, body: &dyn Body) -> Result<Output, Ended> {
        let (result, transactor) = (self.run_steps(host, body).await, &self.registers.transactor);
        if matches!(result, Err(Ended::Aborted(_))) && self.registers.isolation() == Isolation::Validate {
            transactor.hot_keys.add(self.to_unlock.iter(), transactor.env.clock.now());
        }
        result
    }

    async fn run_steps(&mut self, host: &dyn TransactionHost, body: &dyn Body) -> Result<Output, Ended> {
        let registers = self.registers;
        let (env, mut has_locked, mut output) = (&registers.transactor.env, false, Ok(Default::default()));
        let mut loader = PageLoader::new(&registers.transactor.proposer);
        let mut view = self.new_view(&loader)?;
        loop {
            let need = view.next()?;
            if let (Need::Load(keys) | Need::Lock(keys), None) = (&need, &self.slot)
                && let Some(gate) = registers.transactor.hot_keys.gate(keys, env.clock.now())
            {
                host.allow_locks(&registers.bucket, registers.deadline).await.map_err(not_applied)?;
                self.wait_at(gate, keys.len()).await?;
                // The earlier holders have probably changed what is loaded.
                view = self.new_view(&loader)?;
                continue;
            }
            match need {
                Need::Run if has_locked && env.buggify.breaks(unstable::NO_RERUN_AFTER_LOCK) => break,
                Need::Run => {
                    view.begin_run();
                    output =
                        compute(body.is_heavy() || view.loaded_bytes() > HEAVY_BYTES, || body.run(&mut view)).await;
                }
                Need::Load(keys) => self.load(&mut view, &keys).await?,
                Need::Lock(keys) => {
                    if !std::mem::replace(&mut has_locked, true) {
                        host.allow_locks(&registers.bucket, registers.deadline).await.map_err(not_applied)?;
                    }
                    self.lock(&mut view, keys).await?;
                }
                Need::Validate(_) if env.buggify.breaks(unstable::SKIP_VALIDATION) => {}
                Need::Validate(keys) => {
                    let validate = |view: &mut View, id, read: Applied| {
                        let is_locked = read.lock.is_some() && !env.buggify.breaks(unstable::VALIDATION_IGNORES_LOCK);
                        if !view.validated(id, &state_of(read), is_locked) {
                            registers.transactor.metrics.transactions.conflicts.inc();
                        }
                        Ok(())
                    };
                    self.peek(&mut view, keys, validate).await?;
                }
                Need::Pages => self.load_pages(&mut view, &mut loader).await?,
                Need::Commit => break,
            }
        }
        self.commit(view.into_writes()).await.map(|()| output)
    }

    /// The view's time sets the expiry of values and receipts, so it must agree with the other members' clocks.
    fn new_view(&self, loader: &PageLoader<'_>) -> Result<View, Error> {
        let transactor = &self.registers.transactor;
        if transactor.replica.identity().has_clock_stepped() {
            return Err(Error::refused(ErrorCode::NotServing, "this node's clock has just been stepped; retry"));
        }
        Ok(View::new(transactor.peers.corrected_wall_time(), self.registers.isolation())
            .with_pages(loader.pages.clone()))
    }

    /// Loads keys in groups, whose size follows that of the values so far.
    async fn load(&mut self, view: &mut View, mut keys: &[ObjectId]) -> Result<(), Ended> {
        let (transactor, mut count) = (&self.registers.transactor, FIRST_LOADS);
        while let Some(group) = keys.split_off(..count.min(keys.len())).filter(|group| !group.is_empty()) {
            let before = view.loaded_bytes();
            if before > LARGE_BYTES && self.large.is_none() {
                let permit =
                    transactor.env.timeout(self.registers.time_left(), transactor.large_attempts.acquire()).await;
                let busy = || Error::refused(ErrorCode::Overloaded, "this node is running too many large transactions");
                self.large = Some(permit.ok().and_then(Result::ok).ok_or_else(busy)?);
            }
            self.peek(view, group.to_vec(), |view, id, read| view.loaded(id, state_of(read))).await?;
            count = (LARGE_BYTES * group.len() / (view.loaded_bytes() - before).max(1)).max(FIRST_LOADS);
        }
        Ok(())
    }

    async fn load_pages(&self, view: &mut View, loader: &mut PageLoader<'_>) -> Result<(), Ended> {
        let registers = self.registers;
        let outdated = loader.load(&registers.bucket, registers.deadline).await?;
        view.loaded_pages();
        if outdated.is_empty() || view.lock_roots() {
            return Ok(());
        }
        // The node of a committed flush may have failed before it released the page.
        for wanted in outdated {
            let read = registers
                .apply(&wanted.tree.page(&registers.bucket, wanted.number), registers.plan(Action::Read)?)
                .await?;
            if !loader.accept(wanted, read.applied.entry.as_ref()) {
                return Err(
                    Error::refused(ErrorCode::WriteTimeout, "a page of a collection does not match its root").into()
                );
            }
        }
        Ok(())
    }

    async fn peek(
        &self,
        view: &mut View,
        keys: Vec<ObjectId>,
        record: impl Fn(&mut View, ObjectId, Applied) -> Result<(), TooLarge>,
    ) -> Result<(), Ended> {
        let registers = self.registers;
        let peek = |id: ObjectId| {
            let step = Step::Peek { known: view.known_version(&id) };
            async move { registers.step(&id, step).await.map(|read| (id, read)) }
        };
        let mut reads = concurrently(keys.into_iter().map(peek).collect());
        while let Some((id, read)) = reads.next().await.transpose()? {
            record(view, id, read)?;
        }
        Ok(())
    }

    /// Locks a gate, for work on this many `keys`. The attempt has no other lock yet, so it can wait for any holder without a deadlock.
    async fn wait_at(&mut self, gate: ObjectId, keys: usize) -> Result<(), Ended> {
        let lock = self.prepare_lock(std::slice::from_ref(&gate)).await?;
        let lock = Lock { patience: (lock.patience + PATIENCE_PER_KEY * keys as u32) * GATE_PATIENCE_FACTOR, ..lock };
        let plan = self.registers.plan(Step::Lock { lock, known: None, yields: true })?;
        Ok(self.registers.apply(&gate, plan).await.map(drop)?)
    }

    /// Records that keys may be locked from now on, and returns their lock.
    async fn prepare_lock(&mut self, keys: &[ObjectId]) -> Result<Lock, Ended> {
        let registers = self.registers;
        let attempt = match &self.slot {
            Some((_, attempt)) => *attempt,
            None => self.slot.insert(Slot::acquire(registers).await?).1,
        };
        self.to_unlock.extend(keys.iter().cloned());
        let patience = self.patience + PATIENCE_PER_KEY * self.to_unlock.len() as u32;
        Ok(Lock { attempt, age: self.age, patience, taken_at: Wall(0), next: Version::default() })
    }

    async fn lock(&mut self, view: &mut View, keys: Vec<ObjectId>) -> Result<(), Ended> {
        let (registers, lock) = (self.registers, self.prepare_lock(&keys).await?);
        let take = |id: ObjectId| {
            let step = Step::Lock { lock, known: view.known_version(&id), yields: false };
            async move { registers.apply(&id, registers.plan(step)?).await.map(|locked| (id, locked.applied)) }
        };
        let mut locks = concurrently(keys.into_iter().map(take).collect());
        while let Some((id, locked)) = locks.next().await.transpose()? {
            let next = locked.lock.as_ref().map(|lock| lock.next).unwrap_or_default();
            view.locked(id, state_of(locked), next)?;
        }
        Ok(())
    }

    async fn commit(&mut self, writes: Writes) -> Result<(), Ended> {
        let (registers, Some((slot, attempt))) = (self.registers, &mut self.slot) else { return Ok(()) };
        let record = CommitRecord { attempt: attempt.version, writes };
        let plan = registers.plan(Step::Commit { at: attempt.version, record: record.encode() })?;
        // From here on, only the slot can tell whether a lock may be released without its write.
        let locked = std::mem::take(&mut self.to_unlock);
        let free_at = match registers.send(&registers.slot(slot.id), plan).await.map(|result| result.applied) {
            Ok(Applied { output: Ok(_), version, .. }) => Ok(version),
            Ok(_) => Err(Error::refused(ErrorCode::WriteTimeout, "it lost a lock to an older or waiting request")),
            Err(error) if error.outcome == Outcome::NotApplied => Err(error),
            Err(error) if registers.transactor.env.buggify.breaks(unstable::UNKNOWN_COMMIT_MEANS_ABORTED) => {
                return Err(Ended::Aborted(error));
            }
            Err(error) => match registers.raise(slot.id, None).await.map_err(unknown)? {
                (version, found) if found.attempt == attempt.version => Ok(version),
                _ => Err(Error { outcome: Outcome::NotApplied, ..error }),
            },
        };
        let free_at = match free_at {
            Ok(version) => version,
            Err(error) => {
                self.to_unlock = locked;
                return Err(error.into());
            }
        };
        let mut writes = record.writes;
        let change = |id: ObjectId| {
            let change = writes.remove(&id).map_or(Change::Keep, Change::to);
            (id, change)
        };
        registers.release(*attempt, locked.into_iter().map(change).collect()).await.map_err(unknown)?;
        (slot.state.free_at, slot.state.released) = (Some(free_at), attempt.version);
        Ok(())
    }
}

/// Releases the locks of an attempt that has failed or was cancelled.
impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let Some((_, attempt)) = self.slot.take().filter(|_| !self.to_unlock.is_empty()) else { return };
        let keys = std::mem::take(&mut self.to_unlock).into_iter().map(|id| (id, Change::Keep)).collect();
        let transactor = &self.registers.transactor;
        let registers = Registers::new(transactor, self.registers.bucket.clone(), ABORT_TIMEOUT);
        // Other nodes settle a lock that remains.
        transactor.env.tasks.spawn(async move { drop(registers.release(attempt, keys).await) });
    }
}

fn state_of(Applied { entry, version, gc_epoch, .. }: Applied) -> KeyState {
    KeyState { entry, version, gc_epoch }
}

fn not_applied(error: Error) -> Ended {
    Ended::Failed(Error { outcome: Outcome::NotApplied, ..error })
}

fn unknown(cause: Error) -> Ended {
    let detail = format!("the transaction may have been applied, in which case all of it is (cause: {})", cause.detail);
    Ended::Failed(Error { code: ErrorCode::WriteTimeout, outcome: Outcome::Unknown, detail, ..cause })
}
