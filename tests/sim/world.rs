//! A simulated cluster for scripted scenarios, in which a test decides which calls are lost.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::dynamo::cluster::LayoutSnapshot;
use quorate::options::ReadOptions;
use quorate::platform::transport::messages::RequestBody;
use quorate::platform::transport::{CallError, Transport};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::faults::SimFault;
use quorate::sim::net::{CrashKind, Link};
use quorate::sim::time::SimTime;
use quorate::{Bucket, Error, Key, Level, ObjectId};

use crate::harness::{SECOND, start_cluster};
use crate::intercept::{Call, Response, intercept};
use crate::link_faults::LinkFault;

/// Decides from the sender, receiver and request whether a call is lost.
type Loses = Arc<dyn Fn(usize, usize, &RequestBody) -> bool + Send + Sync>;

#[derive(Default)]
struct Firewall {
    fault: Option<LinkFault>,
    blocked_calls: u64,
}

impl Firewall {
    /// Returns the time after which a call fails, if the firewall blocks it.
    fn blocked_for(&mut self, call: &Call) -> Option<Duration> {
        let from = sender_of(call)?;
        let fault = self.fault.filter(|fault| fault.blocks(from, machine_of(&call.address)))?;
        self.blocked_calls += 1;
        Some(if fault.is_silent { call.deadline } else { Duration::from_millis(1) })
    }
}

fn machine_of(name: &str) -> usize {
    name[1..].split(':').next().unwrap().parse().unwrap()
}

fn sender_of(call: &Call) -> Option<usize> {
    call.sender.as_ref().map(|sender| machine_of(&sender.name))
}

fn send_unless_lost(call: Call, time: SimTime, firewall: &Mutex<Firewall>, loses: &Mutex<Option<Loses>>) -> Response {
    if let Some(wait) = firewall.lock().unwrap().blocked_for(&call) {
        return Box::pin(async move {
            time.sleep(wait).await;
            Err(CallError::not_sent("blocked by a firewall"))
        });
    }
    let loses = loses.lock().unwrap().clone();
    if let Some(loses) = loses
        && loses(sender_of(&call).unwrap(), machine_of(&call.address), call.request.ask.as_ref().unwrap())
    {
        return Box::pin(async { Err(CallError::TimedOut) });
    }
    call.send()
}

pub(crate) fn id(bucket: &str, key: &str) -> ObjectId {
    ObjectId::new(Bucket::new(bucket).unwrap(), Key::new(key.to_owned()).unwrap())
}

/// Returns whether a request is the named message with this name.
pub(crate) fn is_message(body: &RequestBody, name: &str) -> bool {
    matches!(body, RequestBody::Named(named) if named.name == name)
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
        let handle = move |call| send_unless_lost(call, time, &shared_firewall, &shared);
        let below = wraps.transport.clone();
        let wrap = move |inner: Arc<dyn Transport>| {
            let inner = below.as_ref().map_or_else(|| Arc::clone(&inner), |wrap| wrap(Arc::clone(&inner)));
            intercept(inner, handle.clone())
        };
        Self { cluster: build(NodeWrappers { transport: Some(Arc::new(wrap)), ..wraps }).await, time, loses, firewall }
    }

    /// Sets a bucket's settings, and first creates any backing bucket that they name.
    pub(crate) async fn configure(&self, bucket: &str, settings: serde_json::Value) {
        let open = |bucket| self.cluster.node(0).unwrap().open_bucket(bucket).unwrap();
        if let Some(backing) = settings["backing"].as_str() {
            open(backing).ensure(serde_json::json!({})).await.unwrap();
        }
        open(bucket).configure(settings.clone()).await.unwrap();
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

    /// Reads a store at a quorum, and a cache from one node.
    pub(crate) async fn read(&self, machine: usize, id: ObjectId) -> Result<String, Error> {
        let is_cache = self.cluster.node(machine).unwrap().load_timeout(&id.bucket).is_some();
        self.read_at(machine, id, if is_cache { Level::One } else { Level::Quorum }).await
    }

    /// Returns the siblings joined by `+`, which is empty if there is no value.
    pub(crate) async fn read_at(&self, machine: usize, id: ObjectId, r: Level) -> Result<String, Error> {
        let answer = self.cluster.kv(machine).unwrap().get(id, ReadOptions { r, ..ReadOptions::default() }).await?;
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
    ($($scenario:ident: $($bug:path),+;)+) => {
        mod holds_only_with_its_rules {
            use super::Bug;

            $(#[test]
            fn $scenario() {
                let holds = |bug| crate::harness::sim(1, |time| Box::pin(super::$scenario(time, bug)));
                assert!(holds(None), "the scenario fails");
                $(assert!(!holds(Some($bug)), "{} is not detected", stringify!($bug));)+
            })+
        }
    };
}
pub(crate) use needs;
