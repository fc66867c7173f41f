//! Applies a spec's distances, delays, loss, partitions, pauses and slow nodes by wrapping each node's transport and clock.
//!
//! Every message draws its own delay, so messages can overtake each other, as the WARS model assumes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::spec::{Delay, Fault, FaultKind, Spec};
use super::stats::from_ms;
use crate::platform::env::{BoxFuture, Clock, Env};
use crate::platform::transport::messages::{Request, RequestBody};
use crate::platform::transport::{CallError, CallResponse, Handler, Hello, Transport};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId, Wall};

/// The conditions on all links of one cluster.
pub(super) struct Network {
    /// Peer address of each node.
    pub(super) addresses: Vec<String>,
    spec: Spec,
    clock: Arc<dyn Clock>,
    rng: Mutex<StdRng>,
    /// False during bootstrap, which is not measured. Distances apply even then, so that nodes learn which are near.
    shaping: AtomicBool,
    timeline_start: OnceLock<Mono>,
}

impl Network {
    pub(super) fn new(spec: &Spec, addresses: Vec<String>, env: &Env) -> Self {
        Self {
            addresses,
            spec: spec.clone(),
            clock: Arc::clone(&env.clock),
            rng: Mutex::new(StdRng::seed_from_u64(env.entropy.u64())),
            shaping: AtomicBool::new(false),
            timeline_start: OnceLock::new(),
        }
    }

    /// Starts delaying and losing messages.
    pub(super) fn start_shaping(&self) {
        self.shaping.store(true, Ordering::Relaxed);
    }

    fn is_shaping(&self) -> bool {
        self.shaping.load(Ordering::Relaxed)
    }

    /// Sets the time that the faults' periods are relative to.
    pub(super) fn start_timeline(&self, start: Mono) {
        self.timeline_start.get_or_init(|| start);
    }

    /// Returns the active faults of one kind, each with its remaining time.
    fn active(&self, kind: FaultKind) -> impl Iterator<Item = (&Fault, Duration)> {
        self.spec.faults.iter().filter(move |fault| fault.kind == kind).filter_map(|fault| {
            let elapsed = self.clock.now().since(*self.timeline_start.get()?);
            let period = fault.period();
            period.contains(&elapsed).then(|| (fault, period.end - elapsed))
        })
    }

    pub(super) async fn wait_while_paused(&self, node: usize) {
        let pause = self.active(FaultKind::Pause).find(|(fault, _)| self.spec.affects(fault, node));
        if let Some((_, remaining)) = pause {
            self.clock.sleep(remaining).await;
        }
    }

    /// Completes when a message arrives, or never if it is lost.
    async fn transmit(&self, from: usize, to: usize, delay: &Delay) {
        let distance = self.spec.round_trip(from, to) / 2;
        if !self.is_shaping() {
            return self.clock.sleep(distance).await;
        }
        let (delay, lost) = {
            let mut rng = self.rng.lock();
            (from_ms(delay.sample(&mut rng)), rng.random_bool(self.spec.network.loss.fraction()))
        };
        self.wait_while_paused(from).await;
        self.clock.sleep(distance + delay + self.slowdown(from, to)).await;
        if lost || self.is_partitioned(from, to) {
            std::future::pending::<()>().await;
        }
        self.wait_while_paused(to).await;
    }

    fn slowdown(&self, from: usize, to: usize) -> Duration {
        let faults = self
            .active(FaultKind::Slow)
            .filter(|(fault, _)| self.spec.affects(fault, from) || self.spec.affects(fault, to));
        faults.filter_map(|(fault, _)| Some(fault.by?.0)).sum()
    }

    fn is_partitioned(&self, from: usize, to: usize) -> bool {
        self.active(FaultKind::Partition)
            .any(|(fault, _)| self.spec.affects(fault, from) != self.spec.affects(fault, to))
    }
}

/// A node's transport, whose calls are subject to the [`Network`].
#[derive(Clone)]
pub(super) struct ShapedTransport {
    pub(super) inner: Arc<dyn Transport>,
    pub(super) network: Arc<Network>,
    pub(super) node: usize,
    pub(super) env: Env,
}

impl Transport for ShapedTransport {
    fn serve(&self, hello: Hello, handler: Arc<dyn Handler>) {
        self.inner.serve(hello, handler);
    }

    fn call(
        &self,
        address: &str,
        expect: Option<StoreId>,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<CallResponse, CallError>> {
        let peer = self.network.addresses.iter().position(|candidate| candidate == address);
        let is_delayed =
            |peer: &usize| self.network.is_shaping() || !self.network.spec.round_trip(self.node, *peer).is_zero();
        let Some(peer) = peer.filter(is_delayed) else {
            return self.inner.call(address, expect, request, deadline);
        };
        let Self { inner, network, node, env } = self.clone();
        let call = Box::pin(async move {
            let links = &network.spec.network;
            let is_write = matches!(request.ask, Some(RequestBody::Write(_)));
            network.transmit(node, peer, if is_write { links.write_delay() } else { &links.delay }).await;
            let response = inner.call(&network.addresses[peer], expect, request, deadline).await;
            network.transmit(peer, node, &links.delay).await;
            response
        });
        Box::pin(async move { env.timeout(deadline, call).await.unwrap_or(Err(CallError::TimedOut)) })
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.inner.shutdown()
    }
}

/// A node's clock, whose timers do not fire while the node is paused.
pub(super) struct PausableClock {
    pub(super) inner: Arc<dyn Clock>,
    pub(super) network: Arc<Network>,
    pub(super) node: usize,
}

impl Clock for PausableClock {
    fn now(&self) -> Mono {
        self.inner.now()
    }

    fn wall(&self) -> Wall {
        self.inner.wall()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        let sleep = self.inner.sleep(time);
        let network = Arc::clone(&self.network);
        let node = self.node;
        Box::pin(async move {
            sleep.await;
            network.wait_while_paused(node).await;
        })
    }
}
