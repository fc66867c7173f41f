//! One attempt of a transaction: run, lock, validate, commit and release.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;

use super::TransactionHost;
use super::loads::{KeyLoader, state_of};
use super::memory::{MemoryShare, NoMemory};
use super::registers::{Registers, concurrently, is_transient};
use super::slots::Slot;
use super::time_budget::{Timing, time_for};
use crate::datatypes::atomic::{Action, Applied, Change, Step, Version};
use crate::datatypes::transactions::{CommitRecord, Isolation, Need, TooLarge, View, Writes};
use crate::features::atomic::PageLoader;
use crate::kv::atomic::{Body, Output};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::Bug;
use crate::platform::env::compute::compute;
use crate::protocol::causality::mergeable::LONG_AGO;
use crate::protocol::types::lock::{Age, AttemptId, Lock};
use crate::protocol::types::{ObjectId, Wall};

/// The patience of a transaction's first attempt. It doubles with each further one.
const PATIENCE: Duration = Duration::from_millis(200);
/// The patience at a gate, as a multiple of that for a key. Its holder has all its work ahead.
const GATE_PATIENCE_FACTOR: u32 = 3;
/// Further patience, as a multiple of the time that the body's last run took.
const RUN_PATIENCE_FACTOR: u32 = 4;
/// Number of keys from which choosing the next step takes long.
const HEAVY_KEYS: usize = 1024;
/// Time for releasing the locks of an aborted attempt.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Further time for the commit step, for each MiB of its record.
const COMMIT_TIME_PER_MIB: Duration = Duration::from_secs(1);

/// The reason that an attempt has no result.
pub(super) enum Ended {
    /// It changed nothing, and another one may succeed.
    Aborted(Error),
    /// It changed nothing, and another one must wait for memory.
    NoMemory,
    Failed(Error),
}

impl From<NoMemory> for Ended {
    fn from(_: NoMemory) -> Self {
        Self::NoMemory
    }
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
    memory: &'a Arc<MemoryShare>,
    age: Age,
    patience: Duration,
    /// The attempt gets a slot and an ID with its first lock.
    slot: Option<(Slot, AttemptId)>,
    /// The keys that may be locked, as long as the attempt cannot have committed.
    to_unlock: BTreeSet<ObjectId>,
    /// The time that the keys and runs so far are expected to take.
    expected_time: Duration,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(registers: &'a Registers, memory: &'a Arc<MemoryShare>, age: Age, aborts: u32) -> Self {
        Self {
            registers,
            memory,
            age,
            patience: PATIENCE * (1 << aborts.min(6)),
            slot: None,
            to_unlock: BTreeSet::new(),
            expected_time: Duration::ZERO,
        }
    }

    pub(super) async fn run(mut self, host: &dyn TransactionHost, body: &dyn Body) -> Result<Output, Ended> {
        let result = self.run_steps(host, body).await;
        let transactor = &self.registers.transactor;
        if matches!(result, Err(Ended::Aborted(_))) && self.registers.isolation() == Isolation::Validate {
            transactor.hot_keys.add(self.to_unlock.iter(), transactor.env.clock.now());
        }
        result
    }

    async fn run_steps(&mut self, host: &dyn TransactionHost, body: &dyn Body) -> Result<Output, Ended> {
        let registers = self.registers;
        let env = &registers.transactor.env;
        let mut has_locked = false;
        let mut output = Ok(Default::default());
        let mut loader = PageLoader::new(&registers.transactor.proposer);
        let mut view = self.new_view(&loader).await;
        let keys_loader = KeyLoader::new(registers, self.memory);

        loop {
            let need = compute(view.key_count() > HEAVY_KEYS, || view.next()).await?;
            if let (Need::Load(keys) | Need::Lock(keys), None) = (&need, &self.slot)
                && let Some(gate) = registers.transactor.hot_keys.gate(keys, env.clock.now())
            {
                host.allow_locks(&registers.bucket, registers.budget.at()).await.map_err(not_applied)?;
                self.wait_at(gate).await?;
                // The earlier holders have probably changed what is loaded.
                view = self.new_view(&loader).await;
                continue;
            }
            match need {
                Need::Run if has_locked && env.buggify.injects(Bug::NoRerunAfterLock) => break,
                Need::Run => {
                    let began = env.clock.now();
                    output = keys_loader.run(&mut view, body).await?;
                    let run_time = env.clock.now().since(began);
                    self.expected_time = time_for(view.key_count()) + run_time * RUN_PATIENCE_FACTOR;
                    registers.budget.allow_for(view.key_count());
                }
                Need::Load(keys) => keys_loader.load(&mut view, &keys).await?,
                Need::Lock(keys) => {
                    if !std::mem::replace(&mut has_locked, true) {
                        host.allow_locks(&registers.bucket, registers.budget.at()).await.map_err(not_applied)?;
                    }
                    self.lock(&mut view, keys).await?;
                }
                Need::Validate(_) if env.buggify.injects(Bug::SkipValidation) => {}
                Need::Validate(keys) => {
                    let validate = |view: &mut View, id, read: Applied| {
                        let is_locked = read.lock.is_some() && !env.buggify.injects(Bug::ValidationIgnoresLock);
                        if !view.validated(id, &state_of(read), is_locked) {
                            registers.transactor.metrics.transactions.conflicts.inc();
                        }
                        Ok(())
                    };
                    keys_loader.peek(&mut view, keys, validate).await?;
                }
                Need::Pages => self.load_pages(&mut view, &mut loader).await?,
                Need::Commit if view.sets_unconfirmed_expiry() => {
                    return Err(Ended::Failed(Error::unconfirmed_clock()));
                }
                Need::Commit if view.now() == LONG_AGO => {
                    view.run_again_at(registers.transactor.peers.clock().now().estimate())
                }
                Need::Commit => break,
            }
        }

        self.commit(view.into_writes()).await.map(|()| output)
    }

    /// The view's time sets the expiry of values and receipts. If it is unknown, a first run checks that no value gets one.
    async fn new_view(&self, loader: &PageLoader<'_>) -> View {
        let Registers { transactor, budget, .. } = self.registers;
        let time = transactor.peers.clock().settled(budget.at().since(transactor.env.clock.now())).await;
        let isolation = self.registers.isolation();
        let is_cache = isolation == Isolation::Lock;
        View::new(if is_cache { time.estimate() } else { time.earliest() }, isolation).with_pages(loader.pages.clone())
    }

    async fn load_pages(&self, view: &mut View, loader: &mut PageLoader<'_>) -> Result<(), Ended> {
        let registers = self.registers;
        let outdated = loader.load(&registers.bucket, registers.budget.at()).await?;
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

    /// Locks a gate. The attempt has no other lock yet, so it can wait for any holder without a deadlock.
    async fn wait_at(&mut self, gate: ObjectId) -> Result<(), Ended> {
        let lock = self.prepare_lock(std::slice::from_ref(&gate)).await?;
        let lock = Lock { patience: lock.patience * GATE_PATIENCE_FACTOR, ..lock };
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
        let patience = self.patience + self.expected_time.max(time_for(self.to_unlock.len()));
        Ok(Lock { attempt, age: self.age, patience, taken_at: Wall(0), next: Version::default() })
    }

    async fn lock(&mut self, view: &mut View, keys: Vec<ObjectId>) -> Result<(), Ended> {
        let registers = self.registers;
        let lock = self.prepare_lock(&keys).await?;
        let keys = keys.into_iter().map(|id| (view.known_version(&id), id)).collect();
        let take = |(known, id): (_, ObjectId)| async move {
            let plan = registers.plan(Step::Lock { lock, known, yields: false })?;
            registers.apply(&id, plan).await.map(|locked| (id, locked.applied))
        };
        let mut locks = concurrently(keys, take);
        while let Some((id, locked)) = locks.next().await.transpose()? {
            let next = locked.lock.as_ref().map(|lock| lock.next).unwrap_or_default();
            view.locked(id, state_of(locked), next)?;
            self.memory.grow_to(view.loaded_bytes())?;
        }
        Ok(())
    }

    async fn commit(&mut self, writes: Writes) -> Result<(), Ended> {
        let Some((slot, attempt)) = &mut self.slot else { return Ok(()) };
        let registers = &self.registers.for_commit();
        let record = CommitRecord { attempt: attempt.version, writes };
        let encoded = compute(record.writes.len() > HEAVY_KEYS, || record.encode()).await;
        let transfer_time = COMMIT_TIME_PER_MIB * (encoded.len() >> 20) as u32;
        let frees_space = record.frees_space();
        let mut plan = registers.plan(Step::Commit { at: attempt.version, record: encoded, frees_space })?;
        plan.timeout = (plan.timeout + transfer_time).min(registers.time_left());

        // From here on, only the slot can tell whether a lock may be released without its write.
        let locked = std::mem::take(&mut self.to_unlock);
        let free_at = match registers.send(&registers.slot(slot.id), plan).await.map(|result| result.applied) {
            Ok(Applied { output: Ok(_), version, .. }) => Ok(version),
            Ok(_) => Err(Error::refused(ErrorCode::WriteTimeout, "it lost a lock to an older or waiting request")),
            Err(error) if error.outcome == Outcome::NotApplied => Err(error),
            Err(error) if registers.transactor.env.buggify.injects(Bug::UnknownCommitMeansAborted) => {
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
        slot.state.free_at = Some(free_at);
        slot.state.released = attempt.version;
        Ok(())
    }
}

/// Releases the locks of an attempt that has failed or was cancelled.
impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let Some((_, attempt)) = self.slot.take() else { return };
        if self.to_unlock.is_empty() {
            return;
        }

        let keys = std::mem::take(&mut self.to_unlock).into_iter().map(|id| (id, Change::Keep)).collect();
        let transactor = &self.registers.transactor;
        let registers =
            Registers::new(transactor, self.registers.bucket.clone(), ABORT_TIMEOUT).with_timing(Timing::PerKey);
        // Other nodes settle a lock that remains.
        transactor.env.tasks.spawn(async move { drop(registers.release(attempt, keys).await) });
    }
}

fn not_applied(error: Error) -> Ended {
    Ended::Failed(Error { outcome: Outcome::NotApplied, ..error })
}

fn unknown(cause: Error) -> Ended {
    let detail = format!("the transaction may have been applied, in which case all of it is (cause: {})", cause.detail);
    Ended::Failed(Error { code: ErrorCode::WriteTimeout, outcome: Outcome::Unknown, detail, ..cause })
}
