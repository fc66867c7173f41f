//! Simulated message network with per-link faults.
//!
//! A seeded generator decides each frame's delay and whether it is lost, duplicated or reordered. A **cut** affects one
//! direction of a link. It drops frames, or **holds** them and delivers them after the heal, behind newer ones, which
//! is how stale writes arrive in real networks. Frames to or from a paused node wait until it resumes.
//!
//! One task delivers all frames from a queue ordered by due time and sequence number, so the result does not depend on
//! the runtime's timer order. [`super::transport`] builds connections and calls on top.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;

use super::time::{SimTime, micros};
use super::transport::{Accepted, Endpoint, Pending};
use crate::platform::env::{Entropy, Tasks};
use crate::platform::transport::Hello;
use crate::protocol::types::Digest;
use crate::protocol::types::sync::Mutex;

/// Listen address of a node, as `host:port`.
pub(crate) type Address = Arc<str>;

/// Behaviour of one direction of a link. Probabilities are per frame, from 0 to 1.
#[derive(Clone, PartialEq, Debug)]
pub struct Link {
    /// Minimum latency.
    pub delay_min: Duration,
    /// Maximum latency of a frame that is not reordered.
    pub delay_max: Duration,
    /// Probability that a frame gets extra delay and may be overtaken.
    pub reorder: f64,
    /// Maximum delay beyond [`Link::delay_max`] for a reordered or held frame.
    pub late_max: Duration,
    /// Probability that a frame is lost.
    pub loss: f64,
    /// Probability that a request or reply is delivered twice. Forwarded writes are exempt: each delivery would create
    /// a version, so they rely on a connection's at-most-once delivery.
    pub duplicate: f64,
    /// Probability that a frame on a cut link is held until after the heal instead of dropped.
    pub hold: f64,
}

impl Default for Link {
    /// Returns a reliable, ordered local link with 100 to 500 microseconds of latency.
    fn default() -> Self {
        Self {
            delay_min: Duration::from_micros(100),
            delay_max: Duration::from_micros(500),
            reorder: 0.0,
            late_max: Duration::from_millis(50),
            loss: 0.0,
            duplicate: 0.0,
            hold: 0.0,
        }
    }
}

/// Cause of a process crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CrashKind {
    /// The process is killed: its machine refuses connections and resets those it had.
    Killed,
    /// The machine loses power and stops responding, without sending resets.
    PowerCut,
}

/// Frame counters, used to confirm that a run's network faults actually occurred.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NetStats {
    /// Frames submitted to the network.
    pub sent: u64,
    /// Frames delivered.
    pub delivered: u64,
    /// Frames dropped at random or by a cut.
    pub lost: u64,
    /// Frames duplicated.
    pub duplicated: u64,
    /// Frames delayed for reordering.
    pub late: u64,
    /// Frames held in a cut and delivered after its heal.
    pub held: u64,
}

/// Message on the simulated network.
#[derive(Clone)]
pub(super) enum Frame {
    Open {
        dial: u64,
        hello: Arc<Hello>,
        greeting: crate::platform::transport::handshake::Greeting,
    },
    Opened {
        dial: u64,
        answer: Result<(u64, Arc<Hello>), SimConnectError>,
    },
    /// RPC request. `once` exempts it from duplication, because its sender relies on at-most-once delivery.
    Request {
        connection: u64,
        call: u64,
        bytes: Bytes,
        once: bool,
    },
    Reply {
        call: u64,
        bytes: Bytes,
    },
    Reset {
        connection: u64,
    },
    Retire {
        connection: u64,
    },
}

/// Reason a connection attempt failed.
#[derive(Clone)]
pub(super) enum SimConnectError {
    NoListener,
    Rejected(String),
    OtherCluster(String),
}

/// A frame with its source and destination.
#[derive(Clone)]
pub(super) struct Packet {
    pub(super) from: Address,
    pub(super) to: Address,
    pub(super) frame: Frame,
}

/// Mutable network state. Uses only ordered maps, for determinism.
pub(super) struct Fabric {
    base: Link,
    links: BTreeMap<(Address, Address), Link>,
    cuts: BTreeSet<(Address, Address)>,
    queue: BTreeMap<(u64, u64), Packet>,
    newest: BTreeMap<(Address, Address), u64>,
    held: Vec<Packet>,
    parked: Vec<(Address, Packet)>,
    pub(super) silent: BTreeSet<Address>,
    pub(super) endpoints: BTreeMap<Address, Endpoint>,
    pub(super) pending: BTreeMap<u64, Pending>,
    last_id: u64,
    stats: NetStats,
    trace: blake3::Hasher,
}

impl Fabric {
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn link(&self, from: &Address, to: &Address) -> &Link {
        self.links.get(&(from.clone(), to.clone())).unwrap_or(&self.base)
    }

    fn is_cut(&self, from: &Address, to: &Address) -> bool {
        self.cuts.contains(&(from.clone(), to.clone()))
    }

    fn is_paused(&self, address: &Address) -> bool {
        self.endpoints.get(address).is_some_and(|endpoint| endpoint.clock.is_paused())
    }
}

pub(super) struct Net {
    pub(super) time: SimTime,
    pub(super) entropy: Entropy,
    fabric: Mutex<Fabric>,
    wake: Notify,
}

/// Simulated network. Clones share the same network.
#[derive(Clone)]
pub struct SimNet(pub(super) Arc<Net>);

impl std::fmt::Debug for SimNet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimNet").field("stats", &self.stats()).finish_non_exhaustive()
    }
}

impl SimNet {
    /// Creates a network seeded with `seed`. Delivery runs on `tasks`, so cancel them only at the end of the run.
    #[must_use]
    pub fn new(time: SimTime, seed: u64, base: Link, tasks: &Tasks) -> Self {
        let fabric = Fabric {
            base,
            links: BTreeMap::new(),
            cuts: BTreeSet::new(),
            queue: BTreeMap::new(),
            newest: BTreeMap::new(),
            held: Vec::new(),
            parked: Vec::new(),
            silent: BTreeSet::new(),
            endpoints: BTreeMap::new(),
            pending: BTreeMap::new(),
            last_id: 0,
            stats: NetStats::default(),
            trace: blake3::Hasher::new(),
        };
        let net = Net { time, entropy: Entropy::seeded(seed), fabric: Mutex::new(fabric), wake: Notify::new() };
        let net = Self(Arc::new(net));
        let pump = net.clone();
        tasks.spawn(async move { pump.delivery_loop().await });
        net
    }

    /// Sets the behaviour of all links that have no override.
    pub fn set_base(&self, link: Link) {
        self.fabric().base = link;
    }

    /// Overrides the behaviour of one direction of a link, or removes the override.
    pub fn set_link(&self, from: &str, to: &str, link: Option<Link>) {
        let way = (Address::from(from), Address::from(to));
        let mut fabric = self.fabric();
        match link {
            Some(link) => fabric.links.insert(way, link),
            None => fabric.links.remove(&way),
        };
    }

    /// Cuts traffic from `from` to `to`.
    pub fn cut(&self, from: &str, to: &str) {
        self.fabric().cuts.insert((from.into(), to.into()));
    }

    /// Cuts both directions between every node of `side` and every one of `rest`.
    pub fn partition(&self, side: &[&str], rest: &[&str]) {
        for a in side {
            for b in rest {
                self.cut(a, b);
                self.cut(b, a);
            }
        }
    }

    /// Restores all cut links and delivers held frames after a random delay.
    pub fn heal(&self) {
        let now = self.0.time.now();
        let mut fabric = self.fabric();
        fabric.cuts.clear();
        for parcel in std::mem::take(&mut fabric.held) {
            let link = fabric.link(&parcel.from, &parcel.to).clone();
            let at = now + micros(link.delay_max) + self.below(micros(link.late_max));
            fabric.stats.held += 1;
            let number = fabric.next_id();
            fabric.queue.insert((at, number), parcel);
        }
        drop(fabric);
        self.0.wake.notify_one();
    }

    /// Suspends the timers and traffic of the node at `address`. Returns false if no node listens there.
    pub fn pause(&self, address: &str) -> bool {
        let fabric = self.fabric();
        fabric.endpoints.get(address).inspect(|endpoint| endpoint.clock.pause()).is_some()
    }

    /// Resumes a paused node and releases the frames that were waiting for it.
    pub fn resume(&self, address: &str) {
        let mut fabric = self.fabric();
        if let Some(endpoint) = fabric.endpoints.get(address) {
            endpoint.clock.resume();
        }
        let (mine, others) = std::mem::take(&mut fabric.parked).into_iter().partition(|(at, _)| &**at == address);
        fabric.parked = others;
        let now = self.0.time.now();
        let mine: Vec<(Address, Packet)> = mine;
        for (at, parcel) in mine {
            if at == parcel.to {
                let number = fabric.next_id();
                fabric.queue.insert((now, number), parcel);
            } else {
                self.dispatch(&mut fabric, parcel);
            }
        }
        drop(fabric);
        self.0.wake.notify_one();
    }

    /// Crashes the process at `address`, cancelling its handlers and closing its listener. In-flight calls to it become
    /// `Lost` when the reset arrives ([`CrashKind::Killed`]). They time out after a [`CrashKind::PowerCut`] or a lost
    /// reset.
    pub fn crash(&self, address: &str, death: CrashKind) {
        let mut fabric = self.fabric();
        let Some((address, endpoint)) = fabric.endpoints.remove_entry(address) else { return };
        endpoint.tasks.cancel();
        fabric.pending.retain(|_, pending| pending.caller != address);
        fabric.parked.retain(|(at, _)| *at != address);
        match death {
            CrashKind::PowerCut => {
                fabric.silent.insert(address);
            }
            CrashKind::Killed => self.reset_all(&mut fabric, &address, endpoint.accepted),
        }
        drop(fabric);
        // Drop outside the lock: the handler may own a transport, whose `Drop` locks this network.
        drop(endpoint.handler);
    }

    /// Returns the frame counters.
    #[must_use]
    pub fn stats(&self) -> NetStats {
        self.fabric().stats
    }

    /// Returns a hash of the time, route and bytes of every delivery so far. Runs with the same seed must match.
    #[must_use]
    pub fn trace(&self) -> Digest {
        let hash = *self.fabric().trace.finalize().as_bytes();
        Digest::from_slice(&hash[..16]).expect("half of a 32-byte hash is 16 bytes")
    }

    pub(super) fn fabric(&self) -> MutexGuard<'_, Fabric> {
        self.0.fabric.lock()
    }

    /// Wakes the delivery task.
    pub(super) fn wake(&self) {
        self.0.wake.notify_one();
    }

    /// Sends a frame.
    pub(super) fn post(&self, parcel: Packet) {
        self.dispatch(&mut self.fabric(), parcel);
        self.0.wake.notify_one();
    }

    /// Sends a reset to the dialler of each accepted connection.
    pub(super) fn reset_all(&self, fabric: &mut Fabric, from: &Address, accepted: BTreeMap<u64, Accepted>) {
        for (connection, Accepted { dialer, .. }) in accepted {
            let frame = Frame::Reset { connection };
            self.dispatch(fabric, Packet { from: from.clone(), to: dialer, frame });
        }
        self.0.wake.notify_one();
    }

    fn below(&self, bound: u64) -> u64 {
        self.0.entropy.below(bound.max(1))
    }

    fn chance(&self, p: f64) -> bool {
        p > 0.0 && self.0.entropy.chance(p)
    }

    pub(super) fn dispatch(&self, fabric: &mut Fabric, parcel: Packet) {
        fabric.stats.sent += 1;
        if fabric.is_paused(&parcel.from) {
            fabric.parked.push((parcel.from.clone(), parcel));
            return;
        }
        let link = fabric.link(&parcel.from, &parcel.to).clone();
        if self.chance(link.loss) {
            fabric.stats.lost += 1;
            return;
        }
        let doubles = matches!(parcel.frame, Frame::Request { once: false, .. } | Frame::Reply { .. });
        let twice = doubles && self.chance(link.duplicate);
        if twice {
            fabric.stats.duplicated += 1;
            self.enqueue(fabric, &link, parcel.clone());
        }
        self.enqueue(fabric, &link, parcel);
    }

    fn enqueue(&self, fabric: &mut Fabric, link: &Link, parcel: Packet) {
        let min = micros(link.delay_min);
        let max = micros(link.delay_max);
        let mut at = self.0.time.now() + min + self.below(max.saturating_sub(min) + 1);
        if self.chance(link.reorder) {
            fabric.stats.late += 1;
            at += self.below(micros(link.late_max));
        } else {
            let newest = fabric.newest.entry((parcel.from.clone(), parcel.to.clone())).or_default();
            at = at.max(*newest);
            *newest = at;
        }
        let number = fabric.next_id();
        fabric.queue.insert((at, number), parcel);
    }

    async fn delivery_loop(self) {
        loop {
            let next = self.fabric().queue.first_key_value().map(|(&(at, _), _)| at);
            match next {
                None => self.0.wake.notified().await,
                Some(at) if at <= self.0.time.now() => {
                    if let Some(parcel) = self.take_due() {
                        self.deliver(parcel);
                    }
                }
                Some(at) => tokio::select! {
                    biased;
                    () = self.0.wake.notified() => {}
                    () = self.0.time.until(at) => {}
                },
            }
        }
    }

    /// Dequeues the next frame and returns it, unless its link is cut or its receiver is paused.
    fn take_due(&self) -> Option<Packet> {
        let mut fabric = self.fabric();
        let ((at, _), parcel) = fabric.queue.pop_first()?;
        if fabric.is_cut(&parcel.from, &parcel.to) {
            let hold = fabric.link(&parcel.from, &parcel.to).hold;
            if self.chance(hold) {
                fabric.held.push(parcel);
            } else {
                fabric.stats.lost += 1;
            }
            return None;
        }
        if fabric.is_paused(&parcel.to) {
            fabric.parked.push((parcel.to.clone(), parcel));
            return None;
        }
        fabric.stats.delivered += 1;
        let (kind, id, bytes): (u8, u64, &[u8]) = match &parcel.frame {
            Frame::Open { dial, .. } => (1, *dial, &[]),
            Frame::Opened { dial, .. } => (2, *dial, &[]),
            Frame::Request { call, bytes, .. } => (3, *call, bytes),
            Frame::Reply { call, bytes } => (4, *call, bytes),
            Frame::Reset { connection } => (5, *connection, &[]),
            Frame::Retire { connection } => (6, *connection, &[]),
        };
        let length = bytes.len() as u64;
        fabric.trace.update(&at.to_le_bytes()).update(parcel.from.as_bytes()).update(&[0]).update(parcel.to.as_bytes());
        fabric.trace.update(&[0, kind]).update(&id.to_le_bytes()).update(&length.to_le_bytes()).update(bytes);
        Some(parcel)
    }
}
