//! Clients behind a load balancer, which write and read at quorum through the ready instances.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate::{HandleError, Level};

use super::Checked;
use super::checks::{check_keys, is_data_lost};
use super::harness::{Fleet, Instance};

const REQUEST_INTERVAL: Duration = Duration::from_millis(100);

/// The results of the clients' requests.
#[derive(Default)]
struct Log {
    is_stopped: bool,
    in_flight: usize,
    /// The keys of acknowledged writes, except those whose loss is excused.
    acknowledged: Vec<String>,
    /// Number of times that the earlier writes were excused.
    excuses: u64,
    failures: Vec<String>,
    /// Number of requests that were refused with `data_lost`.
    loss_reports: usize,
    /// Successful reads that did not return an acknowledged write.
    hidden_losses: Vec<String>,
}

/// Running clients. Each write creates a key whose value is its name.
#[derive(Clone)]
pub(super) struct Load {
    fleet: Fleet,
    log: Arc<Mutex<Log>>,
}

impl Load {
    pub(super) fn start(fleet: &Fleet) -> Self {
        let load = Self { fleet: fleet.clone(), log: Arc::default() };
        fleet.tasks.spawn(load.clone().run());
        load
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap()
    }

    async fn run(self) {
        while !self.log().is_stopped {
            let mut ready = self.fleet.instances();
            ready.retain(|instance| instance.is_active() && instance.is_ready());
            if !ready.is_empty() {
                let instance = ready.swap_remove(self.fleet.entropy.below(ready.len() as u64) as usize);
                instance.in_flight.fetch_add(1, Ordering::Relaxed);
                self.log().in_flight += 1;
                self.fleet.tasks.spawn(self.clone().serve(instance));
            }
            self.fleet.time.sleep(REQUEST_INTERVAL).await;
        }
    }

    /// Serves one request of the application. A crash of the instance ends it.
    async fn serve(self, instance: Instance) {
        let key = format!("load-{}", self.fleet.time.now());
        let requests = async {
            self.write(&instance, &key).await;
            self.read_earlier_write(&instance).await;
            self.record(&instance, "a cache put", instance.cache.put(&key, key.clone()).await);
            self.record(&instance, "a cache get", instance.cache.get(&key).await);
        };
        tokio::select! {
            biased;
            () = instance.crashed.cancelled() => {}
            () = Box::pin(requests) => {}
        }
        instance.in_flight.fetch_sub(1, Ordering::Relaxed);
        self.log().in_flight -= 1;
    }

    async fn write(&self, instance: &Instance, key: &str) {
        let excuses = self.log().excuses;
        let written = self.record(instance, "a put", instance.store.put(key, key.to_owned()).await);
        let mut log = self.log();
        if written.is_some() && log.excuses == excuses {
            log.acknowledged.push(key.to_owned());
        }
    }

    async fn read_earlier_write(&self, instance: &Instance) {
        let Some(key) = self.pick_acknowledged() else { return };
        let Some(value) = self.record(instance, "a get", instance.store.get(&key).await) else { return };
        let mut log = self.log();
        if value.is_none_or(|value| value != key) && log.acknowledged.contains(&key) {
            log.hidden_losses.push(format!("{} lacked {key} at {} us", instance.address, self.fleet.time.now()));
        }
    }

    fn pick_acknowledged(&self) -> Option<String> {
        let log = self.log();
        log.acknowledged.get(self.fleet.entropy.below(log.acknowledged.len().max(1) as u64) as usize).cloned()
    }

    fn record<T>(&self, instance: &Instance, request: &str, result: Result<T, HandleError>) -> Option<T> {
        let mut log = self.log();
        log.loss_reports += usize::from(is_data_lost(&result));
        if let Err(error) = &result {
            log.failures.push(format!(
                "{request} through {} at {} us: {error}",
                instance.address,
                self.fleet.time.now()
            ));
        }
        result.ok()
    }

    /// Allows the loss of every write that has begun so far.
    pub(super) fn excuse_earlier_writes(&self) {
        let mut log = self.log();
        log.acknowledged.clear();
        log.excuses += 1;
    }

    /// Stops the clients, and checks that no read has missed an acknowledged write and that all are still readable.
    pub(super) async fn check_no_hidden_loss(&self) -> Checked {
        self.log().is_stopped = true;
        self.fleet.until("the clients stop", || self.log().in_flight == 0).await?;
        let first_miss = self.log().hidden_losses.first().cloned();
        ensure!(first_miss.is_none(), "hidden loss: {first_miss:?}");
        let keys = self.log().acknowledged.clone();
        ensure!(!keys.is_empty(), "no write was acknowledged");
        let instances = self.fleet.instances();
        for (instance, share) in instances.iter().zip(keys.chunks(keys.len().div_ceil(instances.len()))) {
            check_keys(instance, share, Level::Quorum).await?;
        }
        Ok(())
    }

    /// Checks that each acknowledged write is readable unless its partition is closed.
    pub(super) async fn check_open_partitions(&self) -> Checked {
        let keys = self.log().acknowledged.clone();
        for (key, instance) in keys.iter().zip(self.fleet.instances().iter().cycle()) {
            let read = instance.store.get(key).await;
            ensure!(
                is_data_lost(&read) || matches!(&read, Ok(Some(value)) if value == key),
                "hidden loss: {key} gave {read:?}"
            );
        }
        Ok(())
    }

    /// Checks that no request was refused with `data_lost`.
    pub(super) fn check_no_loss_reported(&self) -> Checked {
        let reports = self.log().loss_reports;
        ensure!(reports == 0, "{reports} requests were refused with data_lost");
        Ok(())
    }

    pub(super) fn check_no_failure(&self) -> Checked {
        let log = self.log();
        let first = &log.failures[..log.failures.len().min(5)];
        ensure!(first.is_empty(), "{} requests failed, first {first:#?}", log.failures.len());
        Ok(())
    }
}
