//! Measures how long the storage and reader threads take, including for an operation that hangs.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::oneshot;

use super::Replica;
use super::shard::Op;
use crate::platform::env::Clock;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, PartitionId};

/// A start time from which no time has passed.
const IDLE: u64 = u64::MAX;

/// The timing of one thread's operations.
pub(super) struct Activity {
    clock: Arc<dyn Clock>,
    began: AtomicU64,
    /// The longest finished operation since the last sample, in microseconds.
    longest: AtomicU64,
    /// The longest job of an even and of an odd minute, each with the number of that minute.
    longest_jobs: Mutex<[(u64, Duration); 2]>,
}

/// Guard that times a job, during which the storage thread takes no writes.
pub(super) struct Job<'a>(&'a Activity);

impl Drop for Job<'_> {
    fn drop(&mut self) {
        let minute = self.0.minute();
        let longest = &mut self.0.longest_jobs.lock()[minute as usize % 2];
        *longest = (minute, self.0.age()).max(*longest);
    }
}

/// Guard that times one operation.
pub(super) struct Running<'a>(&'a Activity);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let began = self.0.began.swap(IDLE, Relaxed);
        self.0.longest.fetch_max(self.0.clock.now().0.saturating_sub(began), Relaxed);
    }
}

impl Activity {
    pub(super) fn new(clock: &Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            clock: Arc::clone(clock),
            began: AtomicU64::new(IDLE),
            longest: AtomicU64::new(0),
            longest_jobs: Mutex::default(),
        })
    }

    pub(super) fn begin(&self) -> Running<'_> {
        self.began.store(self.clock.now().0, Relaxed);
        Running(self)
    }

    /// Counts the running operation as a job. Drop the guard before that of the operation.
    pub(super) const fn time_job(&self) -> Job<'_> {
        Job(self)
    }

    fn minute(&self) -> u64 {
        self.clock.now().since(Mono::default()).as_secs() / 60
    }

    fn age(&self) -> Duration {
        match self.began.load(Relaxed) {
            IDLE => Duration::ZERO,
            began => self.clock.now().since(Mono(began)),
        }
    }
}

impl Replica {
    /// Returns for how long the partition's storage thread has been in its current batch.
    pub(crate) fn batch_age(&self, partition: PartitionId) -> Duration {
        self.inner.shard_activity[partition.0 as usize % self.inner.shard_activity.len()].age()
    }

    /// Returns the longest batch or point read since the last call, counting those that are still running.
    pub(crate) fn take_longest_operation(&self) -> Duration {
        let all = self.inner.shard_activity.iter().chain(&self.inner.readers.activity);
        let longest =
            |activity: &Arc<Activity>| activity.age().max(Duration::from_micros(activity.longest.swap(0, Relaxed)));
        all.map(longest).max().unwrap_or_default()
    }

    /// Returns the longest job that a storage thread has finished in this minute or the last.
    pub(crate) fn longest_job(&self) -> Duration {
        let recent = self.inner.shard_activity.iter().flat_map(|activity| {
            let jobs = *activity.longest_jobs.lock();
            jobs.into_iter().filter(|(minute, _)| minute + 1 >= activity.minute())
        });
        recent.map(|(_, time)| time).max().unwrap_or_default()
    }

    /// Flushes the store, so that a slow disk is measured even while no client writes.
    pub(crate) async fn probe_disk(&self) {
        let (answer, answered) = oneshot::channel();
        if self.send(PartitionId(0), Op::Flush { answer }).is_ok() {
            // The shard reports a failed flush itself.
            let _ = answered.await;
        }
    }
}
