//! Network fault injection over any transport, used by `quorate fault` and by tests.
//!
//! [`FaultyTransport`] wraps a transport and applies a [`LinkFault`] per peer address. The rules cover outgoing calls
//! and incoming requests (the sender is identified by its [`Hello`]), so **one node's rules are enough to isolate it**.
//! Faults behave like a real network: a lost request is not handled, and a lost reply makes the caller time out.
//!
//! **Held requests** ([`LinkFault::hold`]) reproduce stale writes. The caller times out, and the request is delivered
//! after newer ones, on [`FaultyTransport::release`] or when the fault is cleared. Requests beyond `MAX_HELD` per
//! peer are dropped.
//!
//! Randomness comes from [`Env::entropy`] and time from [`Env::clock`], so a seeded run is deterministic.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;

use super::counters::Stats;
use super::handshake::Secrets;
use super::messages::{RefusalCode, Reply, Request};
use super::{CallError, CallResponse, ForeignNode, Handler, Hello, Transport};
use crate::platform::env::{BoxFuture, Env};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{StoreId, Wall, whole_micros};

/// Maximum number of requests held back per peer.
pub(crate) const MAX_HELD: usize = 64;
/// Time for which a dropped inbound request occupies its slot if it has no deadline.
const DEFAULT_DROP_DELAY: Duration = Duration::from_secs(1);

/// Faults injected on the link between this node and one peer. The default injects none.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct LinkFault {
    /// Fixed delay added to every message.
    pub delay: Duration,
    /// Maximum random extra delay per message, which reorders messages.
    pub jitter: Duration,
    /// Probability that a message is lost, applied independently in each direction.
    pub loss: f64,
    /// Drops all requests and replies sent to the peer.
    pub cut_to: bool,
    /// Drops all requests and replies received from the peer.
    pub cut_from: bool,
    /// Probability that a request is delivered twice.
    pub duplicate: f64,
    /// Probability that a request is held back; see [`FaultyTransport::release`].
    pub hold: f64,
}

impl LinkFault {
    /// Returns a fault that drops all traffic in both directions.
    #[must_use]
    pub fn cut() -> Self {
        Self { cut_to: true, cut_from: true, ..Self::default() }
    }
}

/// Transport wrapper that injects network faults.
pub struct FaultyTransport {
    shared: Arc<Shared>,
}

struct Shared {
    env: Env,
    inner: Arc<dyn Transport>,
    rules: Mutex<Rules>,
    returned: AtomicU64,
    /// Suspends outgoing calls and incoming requests while true.
    paused: watch::Sender<bool>,
}

#[derive(Default)]
struct Rules {
    faults: BTreeMap<String, LinkFault>,
    held: BTreeMap<String, Vec<HeldRequest>>,
    /// One-way delays that model distance. They add to the faults and survive healing.
    latencies: BTreeMap<String, Duration>,
}

struct HeldRequest {
    expect: Option<StoreId>,
    request: Request,
    deadline: Duration,
}

impl FaultyTransport {
    /// Wraps `inner`, with no faults set.
    #[must_use]
    pub fn new(env: Env, inner: Arc<dyn Transport>) -> Self {
        Self {
            shared: Arc::new(Shared {
                env,
                inner,
                rules: Mutex::default(),
                returned: AtomicU64::new(0),
                paused: watch::Sender::new(false),
            }),
        }
    }

    /// Sets the fault on the link to `address`. Releases held requests if [`LinkFault::hold`] is zero.
    pub fn set(&self, address: &str, fault: LinkFault) {
        let holds = fault.hold > 0.0;
        self.shared.rules().faults.insert(address.to_owned(), fault);
        if !holds {
            self.release(address);
        }
    }

    /// Delays calls to `address` by `round_trip`. This is not listed or healed as a fault.
    pub(crate) fn set_round_trip(&self, address: &str, round_trip: Duration) {
        self.shared.rules().latencies.insert(address.to_owned(), round_trip / 2);
    }

    /// Clears all faults and delivers all held requests.
    pub fn heal(&self) {
        let mut rules = self.shared.rules();
        rules.faults.clear();
        let held: Vec<String> = rules.held.keys().cloned().collect();
        drop(rules);
        for address in held {
            self.release(&address);
        }
    }

    /// Pauses or resumes traffic in both directions. Suspended requests continue on resume.
    pub fn pause(&self, enabled: bool) {
        self.shared.paused.send_replace(enabled);
    }

    /// Returns whether traffic is paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        *self.shared.paused.borrow()
    }

    /// Waits until traffic is not paused.
    pub async fn resumed(&self) {
        self.shared.resumed().await;
    }

    /// Delivers the held requests for `address`, newest first, and discards their replies.
    pub fn release(&self, address: &str) {
        let held = self.shared.rules().held.remove(address).unwrap_or_default();
        for HeldRequest { expect, request, deadline } in held.into_iter().rev() {
            self.shared.returned.fetch_add(1, Ordering::Relaxed);
            let call = self.shared.inner.call(address, expect, request, deadline);
            // The original caller no longer waits for the reply.
            self.shared.env.tasks.spawn(async move { drop(call.await) });
        }
    }

    /// Returns the number of held requests released so far.
    #[must_use]
    pub fn returned(&self) -> u64 {
        self.shared.returned.load(Ordering::Relaxed)
    }

    /// Returns the active faults by peer address.
    #[must_use]
    pub fn current(&self) -> BTreeMap<String, LinkFault> {
        self.shared.rules().faults.clone()
    }
}

impl Shared {
    fn rules(&self) -> MutexGuard<'_, Rules> {
        self.rules.lock()
    }

    fn fault(&self, address: &str) -> Option<LinkFault> {
        let rules = self.rules();
        let mut fault = rules.faults.get(address).cloned();
        if let Some(latency) = rules.latencies.get(address) {
            fault.get_or_insert_default().delay += *latency;
        }
        fault
    }

    /// Decides whether a message is delivered. Looks the fault up again, because it may have been cleared in transit.
    fn is_delivered(&self, address: &str, cut: impl Fn(&LinkFault) -> bool) -> bool {
        self.fault(address)
            .is_none_or(|fault| !(cut(&fault) || (fault.loss > 0.0 && self.env.entropy.chance(fault.loss))))
    }

    async fn resumed(&self) {
        // Cannot fail: `self` owns the sender.
        let mut paused = self.paused.subscribe();
        let _open = paused.wait_for(|paused| !paused).await;
    }

    async fn apply_delay(&self, fault: &LinkFault) {
        let micros = whole_micros(fault.jitter);
        let extra = if micros == 0 { 0 } else { self.env.entropy.below(micros) };
        let time = fault.delay + Duration::from_micros(extra);
        if !time.is_zero() {
            self.env.clock.sleep(time).await;
        }
    }

    fn hold(&self, address: &str, held: HeldRequest) {
        let mut rules = self.rules();
        let queue = rules.held.entry(address.to_owned()).or_default();
        if queue.len() < MAX_HELD {
            queue.push(held);
        }
    }

    /// Makes a call subject to `fault`. Never completes if the request or reply is lost.
    async fn call(
        self: Arc<Self>,
        fault: LinkFault,
        address: String,
        held: HeldRequest,
    ) -> Result<CallResponse, CallError> {
        if fault.hold > 0.0 && self.env.entropy.chance(fault.hold) {
            self.hold(&address, held);
            return std::future::pending().await;
        }
        self.apply_delay(&fault).await;
        if !self.is_delivered(&address, |fault| fault.cut_to) {
            return std::future::pending().await;
        }
        let HeldRequest { expect, request, deadline } = held;
        // Forwarded writes alone rely on a connection's at-most-once delivery: coordinating one twice would create two
        // versions.
        let once = request.is_forwarded_write();
        if !once && fault.duplicate > 0.0 && self.env.entropy.chance(fault.duplicate) {
            let duplicate = self.inner.call(&address, expect, request.clone(), deadline);
            self.env.tasks.spawn(async move { drop(duplicate.await) });
        }
        let result = self.inner.call(&address, expect, request, deadline).await;
        self.apply_delay(&fault).await;
        if result.is_ok() && !self.is_delivered(&address, |fault| fault.cut_from) {
            return std::future::pending().await;
        }
        result
    }
}

impl Transport for FaultyTransport {
    fn serve(&self, hello: Hello, handler: Arc<dyn Handler>) {
        self.shared.inner.serve(hello, Arc::new(Inbound { shared: self.shared.clone(), handler }));
    }

    fn call(
        &self,
        address: &str,
        expect: Option<StoreId>,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<CallResponse, CallError>> {
        let paused = self.is_paused();
        let fault = match self.shared.fault(address) {
            None if !paused => return self.shared.inner.call(address, expect, request, deadline),
            fault => fault.unwrap_or_default(),
        };
        let shared = self.shared.clone();
        let address = address.to_owned();
        Box::pin(async move {
            let env = shared.env.clone();
            let call = async {
                shared.resumed().await;
                Arc::clone(&shared).call(fault, address, HeldRequest { expect, request, deadline }).await
            };
            env.timeout(deadline, call).await.unwrap_or(Err(CallError::TimedOut))
        })
    }

    fn resolve(&self, address: &str) -> Option<BoxFuture<'static, std::io::Result<Vec<String>>>> {
        self.shared.inner.resolve(address)
    }

    fn set_secrets(&self, secrets: Secrets) {
        self.shared.inner.set_secrets(secrets);
    }

    fn encrypts(&self) -> bool {
        self.shared.inner.encrypts()
    }

    fn stats(&self) -> Stats {
        self.shared.inner.stats()
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.shared.inner.shutdown()
    }
}

/// Handler wrapper that applies the fault rules to incoming requests.
struct Inbound {
    shared: Arc<Shared>,
    handler: Arc<dyn Handler>,
}

impl Handler for Inbound {
    fn admit(&self, peer: &Hello) -> Result<(), String> {
        self.handler.admit(peer)
    }

    fn lists(&self, address: &str) -> bool {
        self.handler.lists(address)
    }

    fn overhear(&self, foreign_node: &ForeignNode) {
        self.handler.overhear(foreign_node);
    }

    fn member_since(&self) -> Option<Wall> {
        self.handler.member_since()
    }

    fn refuses_clear_text(&self) -> bool {
        self.handler.refuses_clear_text()
    }

    fn handle(&self, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply> {
        if self.shared.fault(&from.peer_address).is_none() && !*self.shared.paused.borrow() {
            return self.handler.handle(from, request);
        }
        let shared = self.shared.clone();
        let handler = self.handler.clone();
        Box::pin(async move {
            shared.resumed().await;
            let address = &from.peer_address;
            let timeout =
                if request.budget_us == 0 { DEFAULT_DROP_DELAY } else { Duration::from_micros(request.budget_us) };
            if !shared.is_delivered(address, |fault| fault.cut_from) {
                // The caller should have timed out by then. If not, the refusal is accurate: the request was not
                // handled.
                shared.env.clock.sleep(timeout).await;
                return Reply::refused(
                    RefusalCode::Overloaded,
                    "request dropped by fault injection on the receiving node",
                );
            }
            let reply = handler.handle(from.clone(), request).await;
            if !shared.is_delivered(address, |fault| fault.cut_to) {
                // Simulate loss by delaying the reply past the deadline. It is still correct if the caller receives it.
                shared.env.clock.sleep(timeout).await;
            }
            reply
        })
    }
}

#[cfg(test)]
#[path = "faults_tests.rs"]
mod tests;
