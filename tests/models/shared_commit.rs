//! Runs the production code of `replica/shared_commit.rs` under loom, which the single-threaded simulator cannot.
//!
//! In every schedule with up to three preemptions, a batch is committed exactly once, its thread gets the result of
//! that commit (I-ACK), and no thread waits for ever. The store and the locks below stand in for the real ones.

#[allow(dead_code, reason = "the model chooses its own wait")]
#[path = "../../src/dynamo/replica/shared_commit.rs"]
mod production;

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LockResult};
use std::time::Duration;

use production::{CommitRole, Committer, SharedCommits};

/// A wait that may end at any step.
const MAY_TIME_OUT: Duration = Duration::ZERO;
/// A wait that only another thread ends, so that a lost wake-up is a deadlock.
const NEVER_TIMES_OUT: Duration = Duration::MAX;

/// The IDs of writes.
#[derive(Default)]
struct Batch(Vec<usize>);

impl Batch {
    fn new() -> Self {
        Self::default()
    }

    fn append(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

enum Durability {
    Flush,
}

#[derive(Clone, PartialEq, Debug)]
enum StorageError {
    Io(String),
}

trait Storage: Send + Sync {
    fn commit(&self, batch: Batch, durability: Durability) -> Result<(), StorageError>;
}

/// A store that logs its commits, and fails the second.
struct Log(Mutex<Vec<Batch>>);

fn result_of_commit(index: usize) -> Result<(), StorageError> {
    if index == 1 { Err(StorageError::Io("the disk failed".into())) } else { Ok(()) }
}

impl Storage for Log {
    fn commit(&self, batch: Batch, _: Durability) -> Result<(), StorageError> {
        assert!(!batch.is_empty(), "a flush was wasted");
        let mut commits = self.0.lock();
        commits.push(batch);
        result_of_commit(commits.len() - 1)
    }
}

struct Mutex<T>(loom::sync::Mutex<T>);

struct MutexGuard<'a, T> {
    mutex: &'a Mutex<T>,
    guard: loom::sync::MutexGuard<'a, T>,
}

impl<T> Mutex<T> {
    fn new(value: T) -> Self {
        Self(loom::sync::Mutex::new(value))
    }

    fn lock(&self) -> MutexGuard<'_, T> {
        MutexGuard { mutex: self, guard: self.0.lock().unwrap() }
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.guard
    }
}

/// Adds timeouts to loom's condition variable, which has none.
struct Condvar(loom::sync::Condvar);

impl Condvar {
    fn new() -> Self {
        Self(loom::sync::Condvar::new())
    }

    fn notify_all(&self) {
        self.0.notify_all();
    }

    fn wait<'a, T>(&self, MutexGuard { mutex, guard }: MutexGuard<'a, T>) -> LockResult<MutexGuard<'a, T>> {
        Ok(MutexGuard { mutex, guard: self.0.wait(guard).unwrap() })
    }

    fn wait_timeout_while<'a, T>(
        &self,
        mut guard: MutexGuard<'a, T>,
        timeout: Duration,
        condition: impl Fn(&mut T) -> bool,
    ) -> LockResult<(MutexGuard<'a, T>, ())> {
        if timeout == MAY_TIME_OUT {
            let mutex = guard.mutex;
            drop(guard);
            return Ok((mutex.lock(), ()));
        }

        while condition(&mut guard) {
            guard = self.wait(guard).unwrap_or_else(std::sync::PoisonError::into_inner);
        }
        Ok((guard, ()))
    }
}

/// Commits `batches` batches as a storage thread does, and checks each result against the log.
fn run_thread(committer: &Committer, log: &Log, thread: usize, batches: usize) -> usize {
    let mut led = 0;
    for write in (0..batches).map(|round| thread * 10 + round) {
        let result = committer.commit(Batch(vec![write]));
        led += usize::from(result == Ok(CommitRole::Leader));

        let commits = log.0.lock();
        let containing: Vec<_> = (0..commits.len()).filter(|index| commits[*index].0.contains(&write)).collect();
        assert_eq!(containing.len(), 1, "write {write} must be in exactly one commit");
        assert_eq!(result.map(drop), result_of_commit(containing[0]), "write {write} got another commit's result");
    }
    committer.expect_nothing();
    led
}

/// Runs one thread for each number of batches. `check` gets the numbers of commits, and of successful leaders.
fn explore(batches: &'static [usize], max_wait: Duration, check: impl Fn(usize, usize) + Send + Sync + 'static) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(3);
    model.check(move || {
        let log = Arc::new(Log(Mutex::new(Vec::new())));
        let storage: Arc<dyn Storage> = log.clone();
        let committers = SharedCommits::committers(&storage, batches.len(), max_wait);
        committers.iter().for_each(Committer::expect_batch);

        let mut threads = Vec::new();
        for (thread, committer) in committers.into_iter().enumerate() {
            let log = Arc::clone(&log);
            threads.push(loom::thread::spawn(move || run_thread(&committer, &log, thread, batches[thread])));
        }
        let leaders = threads.into_iter().map(|thread| thread.join().unwrap()).sum();
        check(log.0.lock().len(), leaders);
    });
}

#[test]
fn each_batch_gets_the_result_of_its_own_commit() {
    static HAS_SHARED: AtomicBool = AtomicBool::new(false);
    static HAS_TIMED_OUT: AtomicBool = AtomicBool::new(false);
    explore(&[2, 1, 1], MAY_TIME_OUT, |commits, _| {
        HAS_SHARED.fetch_or(commits < 4, Ordering::Relaxed);
        HAS_TIMED_OUT.fetch_or(commits == 4, Ordering::Relaxed);
    });
    assert!(HAS_SHARED.load(Ordering::Relaxed) && HAS_TIMED_OUT.load(Ordering::Relaxed));
}

#[test]
fn threads_with_operations_share_one_commit() {
    explore(&[1, 1, 1], NEVER_TIMES_OUT, |commits, leaders| assert_eq!((commits, leaders), (1, 1)));
}

#[test]
fn thread_that_brings_no_batch_holds_up_no_other() {
    explore(&[2, 1, 0], NEVER_TIMES_OUT, |commits, _| assert_eq!(commits, 2));
}

#[test]
fn lone_thread_does_not_wait() {
    explore(&[3], NEVER_TIMES_OUT, |commits, _| assert_eq!(commits, 3));
}
