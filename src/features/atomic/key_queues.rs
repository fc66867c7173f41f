//! Queues that give each key one batch in flight, while the operations that arrive meanwhile share the next.

use std::collections::{BTreeMap, VecDeque};
use std::sync::MutexGuard;

use crate::protocol::types::ObjectId;
use crate::protocol::types::sync::Mutex;

/// The waiting operations of each key that has a batch in flight.
pub(crate) struct KeyQueues<T>(Mutex<BTreeMap<ObjectId, VecDeque<T>>>);

impl<T> Default for KeyQueues<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> KeyQueues<T> {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ObjectId, VecDeque<T>>> {
        self.0.lock()
    }

    /// Appends an operation. Returns whether the key was idle, in which case the caller must run its batches.
    pub(crate) fn push(&self, id: &ObjectId, operation: T, is_abandoned: impl Fn(&T) -> bool) -> bool {
        let mut queues = self.lock();
        let is_idle = !queues.contains_key(id);
        let queue = queues.entry(id.clone()).or_default();
        // Callers that have timed out no longer count against any limit, and a hung batch must not let them pile up.
        while queue.pop_front_if(|first| is_abandoned(first)).is_some() {}
        queue.push_back(operation);
        is_idle
    }

    /// Yields a key's batches until it is idle. `select` may reorder or drop operations, and returns how many of the leading
    /// ones form the next batch, or `None` if the queue is empty.
    pub(crate) fn batches<'a>(
        &'a self,
        id: &'a ObjectId,
        select: impl Fn(&mut VecDeque<T>) -> Option<usize>,
    ) -> impl Iterator<Item = Vec<T>> {
        let guard = ReleaseOnPanic(self, id);
        std::iter::from_fn(move || {
            let ReleaseOnPanic(queues, id) = &guard;
            let mut queues = queues.lock();
            let queue = queues.get_mut(*id)?;
            match select(queue) {
                Some(count) => Some(queue.drain(..count).collect()),
                None => queues.remove(*id).and(None),
            }
        })
    }
}

/// Makes a key idle if the task that runs its batches panics, so that later operations start a new one.
struct ReleaseOnPanic<'a, T>(&'a KeyQueues<T>, &'a ObjectId);

impl<T> Drop for ReleaseOnPanic<'_, T> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.lock().remove(self.1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::types::{Bucket, Key};

    #[test]
    fn key_becomes_idle_after_its_last_batch_or_a_panic() {
        let queues = KeyQueues::default();
        let id = ObjectId::new(Bucket::new("b").unwrap(), Key::new("k").unwrap());
        let push = |operation: u8| queues.push(&id, operation, |queued| *queued == 0);
        let pairs = |queue: &mut VecDeque<u8>| queue.front().map(|_| queue.len().min(2));
        assert_eq!([0, 1, 2, 3].map(push), [true, false, false, false]);
        assert_eq!(Vec::from_iter(queues.batches(&id, pairs)), [vec![1, 2], vec![3]]);
        assert!(push(4));
        let run = || queues.batches(&id, pairs).for_each(|batch| assert!(batch.is_empty(), "the batch fails"));
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).is_err());
        assert!(push(5));
    }
}
