//! The reads that an idle node makes, and requests on disks whose reads are slow.

mod idle;
mod slow;

use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use quorate::platform::storage::{Batch, Committed, Durability, Entry, Keyspace, Storage, StorageError};
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::time::SimTime;

use crate::harness::start_cluster;
use crate::world::World;

/// The reads of all nodes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct Reads {
    objects: usize,
    index: usize,
    hints: usize,
}

#[derive(Default)]
struct Meter {
    reads: Reads,
    /// The time that reading one object takes.
    object_time: Duration,
    /// The objects read by the current job of a storage thread, and the most by any job.
    job_objects: usize,
    max_job_objects: usize,
}

struct MeteredStorage {
    inner: Arc<dyn Storage>,
    meter: Arc<Mutex<Meter>>,
}

impl MeteredStorage {
    fn count(&self, keyspace: Keyspace) {
        let mut meter = self.meter.lock().unwrap();
        match keyspace {
            Keyspace::Index => meter.reads.index += 1,
            Keyspace::Hints => meter.reads.hints += 1,
            Keyspace::Objects => {
                meter.reads.objects += 1;
                meter.job_objects += 1;
                meter.max_job_objects = meter.max_job_objects.max(meter.job_objects);
                // A job cannot sleep, so this moves the clock. A simulated microsecond is one of tokio's milliseconds.
                tokio::time::advance(1000 * meter.object_time).now_or_never();
            }
            _ => {}
        }
    }
}

impl Storage for MeteredStorage {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.count(keyspace);
        self.inner.get(keyspace, key)
    }

    fn scan<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> Box<dyn Iterator<Item = Entry> + 'a> {
        Box::new(self.inner.scan(keyspace, from, to).inspect(move |_| self.count(keyspace)))
    }

    fn commit(&self, batch: Batch, durability: Durability) -> Result<Committed, StorageError> {
        self.inner.commit(batch, durability)
    }

    fn flush(&self) -> Result<Committed, StorageError> {
        self.inner.flush()
    }

    /// Is called before each job. The pause lets the timers fire that the last job has passed.
    fn simulated_read_time(&self) -> Duration {
        self.meter.lock().unwrap().job_objects = 0;
        Duration::from_micros(1)
    }
}

/// Starts nodes without a record cache, so that the meter sees every read, and with one storage thread, so that it can
/// tell the jobs apart.
async fn start_metered(time: SimTime, setup: Setup) -> (World, Arc<Mutex<Meter>>) {
    let meter = Arc::<Mutex<Meter>>::default();
    let shared = Arc::clone(&meter);
    let wrap = move |inner| Arc::new(MeteredStorage { inner, meter: Arc::clone(&shared) }) as Arc<dyn Storage>;
    let wraps = NodeWrappers { storage: Some(Arc::new(wrap)), ..NodeWrappers::default() };
    let build = async |wraps| {
        let cluster = start_cluster(time, Setup { wraps, lag: 0.0, ..setup }, |_, config| {
            config.node.record_cache = 0;
            config.node.storage_threads = 1;
            config.node.hint_window = Duration::from_secs(60);
        });
        cluster.await
    };
    (World::built_by(time, wraps, build).await, meter)
}
