//! One commit, and so one flush, for the small batches of several storage threads.
//!
//! A thread that is ready to commit waits for the threads that are known to have operations, but for at most
//! [`MAX_WAIT`]. The last to arrive commits all the batches as one, and each thread returns that commit's result. A lone
//! write therefore never waits, and a batch is acknowledged only after a commit that contained it (I-ACK).
//!
//! `tests/models/shared_commit.rs` compiles this file with loom's locks and its own store, so both come from `super`.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use super::{Batch, Condvar, Durability, Mutex, MutexGuard, Storage, StorageError};

/// Longest wait for a thread that is still preparing its batch, which may need disk reads.
pub(super) const MAX_WAIT: Duration = Duration::from_micros(500);

/// The commits of a store's storage threads.
pub(super) struct SharedCommits {
    storage: Arc<dyn Storage>,
    max_wait: Duration,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    threads: Vec<ThreadState>,
    /// The changes of the threads that are [`ThreadState::Waiting`].
    batch: Batch,
}

enum ThreadState {
    Idle,
    /// The thread has operations, and will probably add a batch.
    Preparing,
    /// The thread's changes are part of the next commit.
    Waiting,
    Committing,
    Done(Result<(), StorageError>),
}

/// A thread's part in the commit that contained its batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CommitRole {
    /// This thread called the store.
    Leader,
    Follower,
}

/// One storage thread's access to [`SharedCommits`].
#[derive(Clone)]
pub(super) struct Committer {
    commits: Arc<SharedCommits>,
    thread: usize,
}

impl SharedCommits {
    pub(super) fn committers(storage: &Arc<dyn Storage>, threads: usize, max_wait: Duration) -> Vec<Committer> {
        let state = State { threads: (0..threads).map(|_| ThreadState::Idle).collect(), batch: Batch::new() };
        let commits = Arc::new(Self {
            storage: Arc::clone(storage),
            max_wait,
            state: Mutex::new(state),
            changed: Condvar::new(),
        });
        (0..threads).map(|thread| Committer { commits: Arc::clone(&commits), thread }).collect()
    }

    /// Commits the changes of all waiting threads.
    fn lead(&self, mut state: MutexGuard<'_, State>) {
        let batch = std::mem::take(&mut state.batch);
        for thread in &mut state.threads {
            match thread {
                ThreadState::Waiting => *thread = ThreadState::Committing,
                // Do not wait again for a thread that was too slow.
                ThreadState::Preparing => *thread = ThreadState::Idle,
                _ => {}
            }
        }
        drop(state);

        let mut outcome = Outcome { commits: self, result: None };
        outcome.result = Some(self.storage.commit(batch, Durability::Flush).map(drop));
    }
}

/// Guard that gives a commit's result to its threads, even if the store panics.
struct Outcome<'a> {
    commits: &'a SharedCommits,
    result: Option<Result<(), StorageError>>,
}

impl Drop for Outcome<'_> {
    fn drop(&mut self) {
        let result = self.result.take().unwrap_or_else(|| Err(StorageError::Io("a storage thread panicked".into())));
        let mut state = self.commits.state.lock();
        for thread in state.threads.iter_mut().filter(|thread| matches!(thread, ThreadState::Committing)) {
            *thread = ThreadState::Done(result.clone());
        }
        drop(state);
        self.commits.changed.notify_all();
    }
}

impl Committer {
    /// Makes other threads wait for this one's next batch.
    pub(super) fn expect_batch(&self) {
        if let thread @ ThreadState::Idle = &mut self.commits.state.lock().threads[self.thread] {
            *thread = ThreadState::Preparing;
        }
    }

    /// Stops other threads from waiting for this one.
    pub(super) fn expect_nothing(&self) {
        let mut state = self.commits.state.lock();
        let before = std::mem::replace(&mut state.threads[self.thread], ThreadState::Idle);
        if matches!(before, ThreadState::Preparing) && !state.batch.is_empty() {
            self.commits.changed.notify_all();
        }
    }

    /// Commits and flushes a batch that is not empty. Afterwards the thread counts as having further operations.
    pub(super) fn commit(&self, batch: Batch) -> Result<CommitRole, StorageError> {
        let commits = &*self.commits;
        let mut role = CommitRole::Follower;
        let mut state = commits.state.lock();
        state.batch.append(batch);
        state.threads[self.thread] = ThreadState::Waiting;

        let is_waiting = |state: &State| matches!(state.threads[self.thread], ThreadState::Waiting);
        let is_running = |state: &State| state.threads.iter().any(|thread| matches!(thread, ThreadState::Committing));
        let more_may_come = |state: &State| {
            state.threads.iter().any(|thread| matches!(thread, ThreadState::Preparing | ThreadState::Done(_)))
        };

        let mut has_waited = false;
        loop {
            if let ThreadState::Done(result) = &state.threads[self.thread] {
                let result = result.clone();
                state.threads[self.thread] = ThreadState::Preparing;
                return result.map(|()| role);
            }

            state = if is_running(&state) {
                commits.changed.wait(state).unwrap_or_else(PoisonError::into_inner)
            } else if more_may_come(&state) && !has_waited {
                has_waited = true;
                let waits = |state: &mut State| is_waiting(state) && more_may_come(state);
                let waited = commits.changed.wait_timeout_while(state, commits.max_wait, waits);
                waited.unwrap_or_else(PoisonError::into_inner).0
            } else {
                role = CommitRole::Leader;
                commits.lead(state);
                commits.state.lock()
            };
        }
    }
}
