//! A store wrapper that delays flushes, to inject a slow or hung disk.

use std::ops::Bound;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use super::wrapper::forward_to_store;
use super::{
    Batch, Committed, Copies, Durability, EngineStats, Keyspace, Maintenance, ScanEntries, Space, Storage, StorageError,
};
use crate::platform::env::Clock;
use crate::protocol::types::Mono;

/// The extra time that each flush of a [`DelayedStorage`] takes.
#[derive(Default)]
pub(crate) struct FlushDelay {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    time: Option<Duration>,
    /// When the delay will be cleared, if that is known.
    end: Option<Mono>,
    disabled: bool,
}

impl FlushDelay {
    /// The delay of a hung disk.
    pub(crate) const HANG: Duration = Duration::MAX;

    /// Delays each flush by `time`, until [`Self::clear`]. A simulated flush cannot be released early, so it is delayed
    /// only if `end` gives the time of that call.
    pub(crate) fn set(&self, time: Duration, end: Option<Mono>) {
        let mut state = self.lock();
        if !state.disabled {
            state.time = Some(time);
            state.end = end;
            self.changed.notify_all();
        }
    }

    /// Ends the delay and releases the flushes that are waiting.
    pub(crate) fn clear(&self) {
        self.lock().time = None;
        self.changed.notify_all();
    }

    /// Clears the delay and ignores later ones, so that the storage threads can stop.
    pub(crate) fn disable(&self) {
        self.lock().disabled = true;
        self.clear();
    }

    pub(crate) fn current(&self) -> Option<Duration> {
        self.lock().time
    }

    /// Blocks until the delay has passed or changed. Never blocks a runtime thread, which may be needed to clear it.
    fn wait(&self) {
        let state = self.lock();
        if let Some(time) = state.time
            && tokio::runtime::Handle::try_current().is_err()
        {
            drop(self.changed.wait_timeout_while(state, time, |state| state.time == Some(time)));
        }
    }

    fn simulated_time(&self, now: Mono) -> Duration {
        let state = self.lock();
        state.time.zip(state.end).map_or(Duration::ZERO, |(time, end)| time.min(end.since(now)))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A store whose flushes wait for a [`FlushDelay`]. Reads and other commits are not delayed.
pub(crate) struct DelayedStorage {
    pub(crate) store: Arc<dyn Storage>,
    pub(crate) delay: Arc<FlushDelay>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Storage for DelayedStorage {
    forward_to_store!();

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.store.get(keyspace, key)
    }

    fn get_cached(&self, keyspace: Keyspace, key: &[u8]) -> Option<Result<Option<Bytes>, StorageError>> {
        self.store.get_cached(keyspace, key)
    }

    fn commit(&self, batch: Batch, durability: Durability) -> Result<Committed, StorageError> {
        if durability == Durability::Flush {
            self.delay.wait();
        }
        self.store.commit(batch, durability)
    }

    fn commit_with_range_deletes(
        &self,
        ranges: &[(Keyspace, Bytes, Bytes)],
        batch: Batch,
        durability: Durability,
    ) -> Result<Committed, StorageError> {
        if durability == Durability::Flush {
            self.delay.wait();
        }
        self.store.commit_with_range_deletes(ranges, batch, durability)
    }

    fn flush(&self) -> Result<Committed, StorageError> {
        self.delay.wait();
        self.store.flush()
    }

    fn simulated_flush_time(&self) -> Duration {
        self.store.simulated_flush_time() + self.delay.simulated_time(self.clock.now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn hang_does_not_block_a_runtime_thread() {
        let delay = FlushDelay::default();
        delay.set(FlushDelay::HANG, None);
        delay.wait();
        assert_eq!(delay.current(), Some(FlushDelay::HANG), "the call returned although the hang lasts");
    }

    #[test]
    fn disabled_delay_cannot_be_set_again() {
        let delay = FlushDelay::default();
        delay.set(FlushDelay::HANG, None);
        delay.disable();
        delay.set(FlushDelay::HANG, None);
        assert_eq!(delay.current(), None);
    }
}
