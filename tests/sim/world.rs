//! A simulated cluster for scripted scenarios, in which a test decides which calls are lost.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quorate::cluster::LayoutSnapshot;
use quorate::env::BoxFuture;
use quorate::kv::admin::NodeView as _;
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::faults::SimFault;
use quorate::sim::net::{CrashKind, Link};
use quorate::sim::time::SimTime;
use quorate::transport::messages::{Request, RequestBody};
use quorate::transport::{CallError, CallResponse, Handler, Hello, Transport};
use quorate::types::StoreId;
use quorate::{Bucket, Error, Key, ObjectId, ReadOptions};

use crate::link_faults::LinkFault;
use crate::sloppy::{SECOND, start_cluster};

/// Decides from the sender, receiver and request whether a call is lost.
type Loses = Arc<dyn Fn(usize, usize, &RequestBody) -> bool + Send + Sync>;

#[derive(Default)]
struct Firewall {
    fault: Option<LinkFault>,
    blocked_calls: u64,
}

struct LossyTransport {
    inner: Arc<dyn Transport>,
    time: SimTime,
    machine: OnceLock<usize>,
    loses: Arc<Mutex<Option<Loses>>>,
    firewall: Arc<Mutex<Firewall>>,
}

fn machine_of(name: &str) -> usize {
    name[1..].split(':').next().unwrap().parse().unwrap()
}

impl LossyTransport {
    /// Returns the time after which a call fails, if the firewall blocks it.
    fn blocked_for(&self, address: &str, deadline: Duration) -> Option<Duration> {
        let from = *self.machine.get()?;
        let mut firewall = self.firewall.lock().unwrap();
        let fault = firewall.fault.filter(|fault| fault.blocks(from, machine_of(address)))?;
        firewall.blocked_calls += 1;
        Some(if fault.is_silent { deadline } else { Duration::from_millis(1) })
    }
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
        if let Some(wait) = self.blocked_for(address, deadline) {
            let time = self.time;
            return Box::pin(async move {
                time.sleep(wait).await;
                Err(CallError::NotSent("blocked by a firewall".to_owned()))
            });
        }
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

pub(crate) fn id(bucket: &str, key: &str) -> ObjectId {
    ObjectId::new(Bucket::new(bucket).unwrap(), Key::new(key.to_owned()).unwrap())
}

/// Returns whether a request is the extension message with this name.
pub(crate) fn is_message(body: &RequestBody, name: &str) -> bool {
    matches!(body, RequestBody::ReadKept(read) if read.target.bucket.strip_prefix('/') == Some(name))
}

/// Returns the layout state of a running node that knows the newest layout.
pub(crate) fn newest_layouts(cluster: &Cluster) -> Arc<LayoutSnapshot> {
    let known = (0..cluster.len()).filter_map(|machine| cluster.node(machine)?.layouts().snapshot());
    known.max_by_key(|layouts| layouts.newest().version()).unwrap()
}

pub(crate) struct World {
    pub(crate) cluster: Cluster,
    pub(crate) time: SimTime,
    loses: Arc<Mutex<Option<Loses>>>,
    firewall: Arc<Mutex<Firewall>>,
}

impl World {
    pub(crate) async fn of(time: SimTime, setup: Setup) -> Self {
        let wraps = setup.wraps.clone();
        Self::built_by(time, wraps, async |wraps| start_cluster(time, Setup { wraps, ..setup }, |_, _| {}).await).await
    }

    pub(crate) async fn built_by(
        time: SimTime,
        wraps: NodeWrappers,
        build: impl AsyncFnOnce(NodeWrappers) -> Cluster,
    ) -> Self {
        let loses = Arc::<Mutex<Option<Loses>>>::default();
        let shared = Arc::clone(&loses);
        let firewall = Arc::<Mutex<Firewall>>::default();
        let shared_firewall = Arc::clone(&firewall);
        let below = wraps.transport.clone();
        let wrap = move |inner: Arc<dyn Transport>| {
            let inner = below.as_ref().map_or_else(|| Arc::clone(&inner), |wrap| wrap(Arc::clone(&inner)));
            Arc::new(LossyTransport {
                inner,
                time,
                machine: OnceLock::new(),
                loses: Arc::clone(&shared),
                firewall: Arc::clone(&shared_firewall),
            }) as Arc<dyn Transport>
        };
        Self { cluster: build(NodeWrappers { transport: Some(Arc::new(wrap)), ..wraps }).await, time, loses, firewall }
    }

    pub(crate) async fn configure(&self, bucket: &str, settings: serde_json::Value) {
        self.cluster.node(0).unwrap().open_bucket(bucket).unwrap().configure(settings).await.unwrap();
        self.time.sleep(5 * SECOND).await;
    }

    /// Returns the machines of a four-node cluster: the key's owners in order, then the others.
    pub(crate) fn by_ownership(&self, bucket: &str) -> [usize; 4] {
        let mut machines = self.owners(&id(bucket, "k"));
        machines.extend((0..4).filter(|machine| !machines.contains(machine)).collect::<Vec<_>>());
        machines.try_into().unwrap()
    }

    /// Returns the machines that own a key, in order.
    pub(crate) fn owners(&self, id: &ObjectId) -> Vec<usize> {
        let node = (0..self.cluster.len()).find_map(|machine| self.cluster.node(machine)).unwrap();
        node.owners(id).unwrap().owners.iter().map(|owner| machine_of(&owner.node)).collect()
    }

    /// Returns the siblings joined by `+`, which is empty if there is no value.
    pub(crate) async fn read(&self, machine: usize, id: ObjectId) -> Result<String, Error> {
        let answer = self.cluster.kv(machine).unwrap().get(id, ReadOptions::default()).await?;
        let values = answer.siblings.iter().filter_map(|sibling| sibling.value.as_ref());
        Ok(values.map(|value| String::from_utf8_lossy(&value.bytes)).collect::<Vec<_>>().join("+"))
    }

    pub(crate) fn cut(&self, a: usize, b: usize) {
        self.cluster.net().partition(&[&self.cluster.address(a)], &[&self.cluster.address(b)]);
    }

    pub(crate) async fn isolate(&self, side: &[usize]) {
        self.cluster.apply(&SimFault::Partition { side: side.to_vec() }).await;
    }

    pub(crate) fn delay(&self, from: usize, to: usize, delay: Duration) {
        let link = Link { delay_min: delay, delay_max: delay, ..Link::default() };
        self.cluster.net().set_link(&self.cluster.address(from), &self.cluster.address(to), Some(link));
    }

    pub(crate) fn lose(&self, loses: impl Fn(usize, usize, &RequestBody) -> bool + Send + Sync + 'static) {
        *self.loses.lock().unwrap() = Some(Arc::new(loses));
    }

    pub(crate) fn lose_writes_to(&self, machine: usize) {
        self.lose(move |_, to, body| to == machine && matches!(body, RequestBody::Write(_) | RequestBody::Writes(_)));
    }

    /// Sets or removes the firewall's rule, and returns the number of calls that the previous one blocked.
    pub(crate) fn block(&self, fault: Option<LinkFault>) -> u64 {
        std::mem::replace(&mut *self.firewall.lock().unwrap(), Firewall { fault, blocked_calls: 0 }).blocked_calls
    }

    pub(crate) fn heal(&self) {
        self.block(None);
        self.loses.lock().unwrap().take();
        self.cluster.net().heal();
    }

    pub(crate) fn kill(&self, machine: usize) {
        self.cluster.crash(machine, CrashKind::Killed);
    }

    /// Starts a machine's node and returns as soon as it serves.
    pub(crate) async fn revive(&self, machine: usize) {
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
pub(crate) use needs;
