//! The guarantees of cache buckets (I-CACHE): a scenario for each rule of the protocol, and random fault schedules.

mod backed;
mod random;
mod rules;

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quorate::env::BoxFuture;
use quorate::kv::admin::NodeView as _;
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::faults::SimFault;
use quorate::sim::net::{CrashKind, Link};
use quorate::sim::time::SimTime;
use quorate::transport::messages::{Request, RequestBody};
use quorate::transport::{CallError, CallResponse, Handler, Hello, Transport};
use quorate::types::StoreId;
use quorate::{Bucket, Error, Key, Level, ObjectId, ReadOptions, WriteOptions};
use serde_json::json;

use crate::relay::two_regions;
use crate::sloppy::{SECOND, start_cluster};

/// Longest time for which a node in contact with the writer's side may serve an older value.
const BOUND: Duration = Duration::from_secs(2);

/// Decides from the sender, receiver and request whether a call is lost.
type Loses = Arc<dyn Fn(usize, usize, &RequestBody) -> bool + Send + Sync>;

struct LossyTransport {
    inner: Arc<dyn Transport>,
    machine: OnceLock<usize>,
    loses: Arc<Mutex<Option<Loses>>>,
}

fn machine_of(name: &str) -> usize {
    name[1..2].parse().unwrap()
}

impl Transport for LossyTransport {
    fn serve(&self, hello: Hello, handler: Arc<dyn Handler>) {
        self.machine.get_or_init(|| machine_of(&hello.name));
        self.inner.serve(hello, handler);
    }

    fn call(
        &self,
        address: &str,
        expect: Option<StoreId>,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<CallResponse, CallError>> {
        let loses = self.loses.lock().unwrap().clone();
        if loses.is_some_and(|loses| {
            loses(*self.machine.get().unwrap(), machine_of(address), request.ask.as_ref().unwrap())
        }) {
            return Box::pin(async { Err(CallError::TimedOut) });
        }
        self.inner.call(address, expect, request, deadline)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.inner.shutdown()
    }
}

fn id(bucket: &str, key: &str) -> ObjectId {
    ObjectId::new(Bucket::new(bucket).unwrap(), Key::new(key.to_owned()).unwrap())
}

fn at_level(w: Level) -> WriteOptions {
    WriteOptions { w, ..WriteOptions::default() }
}

/// A cluster with the cache bucket `cache`. Methods without a key use `k`.
struct World {
    cluster: Cluster,
    time: SimTime,
    loses: Arc<Mutex<Option<Loses>>>,
}

#[derive(Clone, Copy)]
enum Topology {
    FourNodes,
    TwoRegions,
}

impl World {
    async fn start(time: SimTime, seed: u64, topology: Topology, broken: Option<&'static str>) -> Self {
        let loses = Arc::<Mutex<Option<Loses>>>::default();
        let shared = Arc::clone(&loses);
        let wrap = move |inner| {
            Arc::new(LossyTransport { inner, machine: OnceLock::new(), loses: Arc::clone(&shared) })
                as Arc<dyn Transport>
        };
        let wraps = NodeWrappers { transport: Some(Arc::new(wrap)), broken, ..NodeWrappers::default() };
        let cluster = match topology {
            Topology::FourNodes => {
                start_cluster(time, Setup { wraps, lag: 0.0, ..Setup::new(seed, 4) }, |_, _| {}).await
            }
            Topology::TwoRegions => two_regions(time, seed, wraps).await,
        };
        Self { cluster, time, loses }
    }

    /// Starts a cluster and creates the cache with `settings`, and with a TTL that never helps.
    async fn with_cache(
        time: SimTime,
        topology: Topology,
        broken: Option<&'static str>,
        settings: serde_json::Value,
    ) -> Self {
        let world = Self::start(time, 1, topology, broken).await;
        world.create_cache(settings).await;
        world
    }

    async fn create_cache(&self, settings: serde_json::Value) {
        let mut all = json!({"role": "cache", "ttl": "1h", "negative_ttl": "1h"});
        all.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
        self.configure("cache", all).await;
    }

    async fn configure(&self, bucket: &str, settings: serde_json::Value) {
        self.cluster.node(0).unwrap().open_bucket(bucket).unwrap().configure(settings).await.unwrap();
        self.time.sleep(5 * SECOND).await;
    }

    /// Returns the machines of a four-node cluster: the key's owners in order, then the others.
    fn by_ownership(&self, bucket: &str) -> [usize; 4] {
        let location = self.cluster.node(0).unwrap().owners(&id(bucket, "k")).unwrap();
        let mut machines: Vec<_> = location.owners.iter().map(|owner| machine_of(&owner.node)).collect();
        machines.extend((0..4).filter(|machine| !machines.contains(machine)).collect::<Vec<_>>());
        machines.try_into().unwrap()
    }

    async fn write(
        &self,
        machine: usize,
        id: ObjectId,
        value: Option<&str>,
        options: WriteOptions,
    ) -> Result<(), Error> {
        let kv = self.cluster.kv(machine).unwrap();
        match value {
            Some(value) => kv.put(id, value.to_owned().into(), options).await.map(drop),
            None => kv.delete(id, options).await.map(drop),
        }
    }

    async fn put(&self, machine: usize, value: &str) {
        self.write(machine, id("cache", "k"), Some(value), WriteOptions::default()).await.unwrap();
    }

    async fn delete(&self, machine: usize) {
        self.write(machine, id("cache", "k"), None, WriteOptions::default()).await.unwrap();
    }

    /// Returns the siblings joined by `+`, which is empty if there is no value.
    async fn read(&self, machine: usize, id: ObjectId) -> Result<String, Error> {
        let answer = self.cluster.kv(machine).unwrap().get(id, ReadOptions::default()).await?;
        let values = answer.siblings.iter().filter_map(|sibling| sibling.value.as_ref());
        Ok(values.map(|value| String::from_utf8_lossy(&value.bytes)).collect::<Vec<_>>().join("+"))
    }

    async fn get(&self, machine: usize) -> String {
        self.read(machine, id("cache", "k")).await.unwrap()
    }

    async fn get_after_bound(&self, machine: usize) -> String {
        self.time.sleep(BOUND).await;
        self.get(machine).await
    }

    fn cut(&self, a: usize, b: usize) {
        self.cluster.net().partition(&[&self.cluster.address(a)], &[&self.cluster.address(b)]);
    }

    async fn isolate(&self, side: &[usize]) {
        self.cluster.apply(&SimFault::Partition { side: side.to_vec() }).await;
    }

    fn delay(&self, from: usize, to: usize, delay: Duration) {
        let link = Link { delay_min: delay, delay_max: delay, ..Link::default() };
        self.cluster.net().set_link(&self.cluster.address(from), &self.cluster.address(to), Some(link));
    }

    fn lose(&self, loses: impl Fn(usize, usize, &RequestBody) -> bool + Send + Sync + 'static) {
        *self.loses.lock().unwrap() = Some(Arc::new(loses));
    }

    fn heal(&self) {
        self.loses.lock().unwrap().take();
        self.cluster.net().heal();
    }

    fn kill(&self, machine: usize) {
        self.cluster.crash(machine, CrashKind::Killed);
    }

    /// Starts a machine's node and returns as soon as it serves.
    async fn revive(&self, machine: usize) {
        self.cluster.start(machine).await.unwrap();
        self.cluster.node(machine).unwrap().wait_until_serving().await;
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.cluster.end();
    }
}

/// Defines a test that a scenario holds, and that it fails with each of the listed bugs.
macro_rules! needs {
    ($($scenario:ident: $($bug:ident),+;)+) => {
        mod holds_only_with_its_rules {
            $(#[test]
            fn $scenario() {
                let holds = |bug| crate::sloppy::sim(1, |time| Box::pin(super::$scenario(time, bug)));
                assert!(holds(None), "the scenario fails");
                $(assert!(!holds(Some(quorate::env::bugs::$bug)), "{} is not detected", stringify!($bug));)+
            })+
        }
    };
}
use needs;
