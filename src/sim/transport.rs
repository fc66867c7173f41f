//! Simulated [`Transport`]: connections, identities and calls on top of [`SimNet`].
//!
//! It reports only what a real transport could know. A call opens a connection if necessary; both ends exchange a
//! [`Hello`] and may refuse. A call is `NotSent` if nothing listens or the deadline passes before sending, `TimedOut`
//! if it passes afterwards, and `Lost` if a restarted peer resets the connection. A new identity retires existing
//! connections: in-flight calls complete and later calls reconnect. Messages are really encoded and decoded, so codec
//! bugs surface here too.
//!
//! A frame can still arrive after its sender has crashed or reconnected, but never reaches a later process of the
//! receiver.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::oneshot;

use super::net::{Address, CrashKind, Fabric, Frame, Packet, SimConnectError, SimNet};
use super::time::SimClock;
use crate::platform::env::{BoxFuture, Clock as _, Tasks};
use crate::platform::transport::handshake::{Greeting, HandshakeError, check_same_cluster};
use crate::platform::transport::messages::{RefusalCode, Reply, Request};
use crate::platform::transport::{
    CallError, CallResponse, Handler, Hello, Rejection, RejectionCause, Transport, Unsent,
};
use crate::protocol::types::StoreId;

/// Listener's side of a connection.
pub(super) struct Accepted {
    pub(super) dialer: Address,
    hello: Arc<Hello>,
    /// Whether the listener's identity has changed. Requests are still served, but the dialler should reconnect.
    retired: bool,
}

/// Dialler's side of a connection.
#[derive(Clone)]
struct Dialed {
    connection: u64,
    hello: Arc<Hello>,
}

/// Network state of one listening process.
pub(super) struct Endpoint {
    process: u64,
    hello: Arc<Hello>,
    pub(super) handler: Arc<dyn Handler>,
    pub(super) clock: Arc<SimClock>,
    pub(super) tasks: Tasks,
    pub(super) accepted: BTreeMap<u64, Accepted>,
    dialed: BTreeMap<Address, Dialed>,
}

/// Outstanding connection attempt or call.
pub(super) struct Pending {
    pub(super) caller: Address,
    wait: Wait,
}

enum Wait {
    Connection(oneshot::Sender<Result<Dialed, CallError>>),
    Reply { connection: u64, sender: oneshot::Sender<Result<Bytes, CallError>> },
}

/// Transport of one simulated process.
pub struct SimTransport {
    net: SimNet,
    clock: Arc<SimClock>,
    tasks: Tasks,
    process: u64,
    stopped: AtomicBool,
}

impl std::fmt::Debug for SimTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimTransport").field("process", &self.process).finish_non_exhaustive()
    }
}

impl SimTransport {
    /// Creates the transport for a new process on the machine that owns `clock`. It listens at the address in the
    /// [`Hello`] passed to [`Transport::serve`].
    #[must_use]
    pub fn new(net: &SimNet, clock: Arc<SimClock>) -> Arc<Self> {
        let process = net.fabric().next_id();
        let tasks = Tasks::default();
        let stopped = AtomicBool::new(false);
        Arc::new(Self { net: net.clone(), clock, tasks, process, stopped })
    }
}

impl Fabric {
    fn endpoint_of(&mut self, process: u64) -> Option<(&Address, &mut Endpoint)> {
        self.endpoints.iter_mut().find(|(_, endpoint)| endpoint.process == process)
    }

    /// Removes and returns the calls pending on a connection.
    fn take_waiting_on(&mut self, connection: u64) -> Vec<Pending> {
        let on_it = |pending: &Pending| matches!(&pending.wait, Wait::Reply { connection: c, .. } if *c == connection);
        let ids: Vec<u64> = self.pending.iter().filter(|(_, p)| on_it(p)).map(|(&id, _)| id).collect();
        ids.iter().filter_map(|id| self.pending.remove(id)).collect()
    }
}

/// Guard that unregisters a pending call on drop.
struct PendingGuard {
    net: SimNet,
    id: u64,
}

impl Drop for PendingGuard {
    fn drop(&mut self) {
        self.net.fabric().pending.remove(&self.id);
    }
}

fn lost(reason: &str) -> CallError {
    CallError::Lost(reason.to_owned())
}

impl Transport for SimTransport {
    fn serve(&self, hello: Hello, handler: Arc<dyn Handler>) {
        if self.stopped.load(Ordering::Acquire) {
            return;
        }
        let address = Address::from(hello.peer_address.as_str());
        let mut fabric = self.net.fabric();
        let old = fabric.endpoint_of(self.process).map(|(at, _)| at.clone());
        let mut old = old.and_then(|at| fabric.endpoints.remove(&at));
        let mut accepted = old.as_mut().map(|old| std::mem::take(&mut old.accepted)).unwrap_or_default();
        for (&connection, known) in &mut accepted {
            known.retired = true;
            let frame = Frame::Retire { connection };
            let parcel = Packet { from: address.clone(), to: known.dialer.clone(), frame };
            self.net.dispatch(&mut fabric, parcel);
        }
        fabric.silent.remove(&address);
        let endpoint = Endpoint {
            process: self.process,
            hello: Arc::new(hello),
            handler,
            clock: self.clock.clone(),
            tasks: self.tasks.clone(),
            accepted,
            dialed: BTreeMap::new(),
        };
        let before = fabric.endpoints.insert(address.clone(), endpoint);
        drop(fabric);
        // Drop outside the lock: the handler may own a transport, whose `Drop` locks this network.
        drop(old);
        self.net.wake();
        assert!(before.is_none(), "two processes cannot listen at {address}: crash or shut down the first");
    }

    fn call(
        &self,
        address: &str,
        expect: Option<StoreId>,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<CallResponse, CallError>> {
        let call = Call {
            net: self.net.clone(),
            process: self.process,
            to: address.into(),
            expect,
            once: request.is_forwarded_write(),
            bytes: request.encode_to_vec().into(),
        };
        let late = self.clock.sleep(deadline);
        Box::pin(async move {
            let mut sent = false;
            tokio::select! {
                biased;
                answer = call.run(&mut sent) => return answer,
                () = late => {}
            }
            if sent { Err(CallError::TimedOut) } else { Err(CallError::not_sent("timed out waiting for a connection")) }
        })
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.stopped.store(true, Ordering::Release);
        let net = self.net.clone();
        let process = self.process;
        let tasks = self.tasks.clone();
        Box::pin(async move {
            let gone = {
                let mut fabric = net.fabric();
                let at = fabric.endpoint_of(process).map(|(at, _)| at.clone());
                at.and_then(|at| {
                    close(&net, &mut fabric, &at);
                    fabric.endpoints.remove(&at)
                })
            };
            drop(gone);
            tasks.shutdown().await;
        })
    }
}

/// Closes all connections of the process at `address` and fails its in-flight calls.
fn close(net: &SimNet, fabric: &mut Fabric, address: &Address) {
    let Some(mut endpoint) = fabric.endpoints.remove(address) else { return };
    let accepted = std::mem::take(&mut endpoint.accepted);
    let dialed = std::mem::take(&mut endpoint.dialed);
    net.reset_all(fabric, address, accepted);
    for Dialed { connection, .. } in dialed.into_values() {
        for pending in fabric.take_waiting_on(connection) {
            pending.fail("this node closed the connection");
        }
    }
    fabric.endpoints.insert(address.clone(), endpoint);
}

/// Removes an outbound connection of the process at `address`.
fn remove_outbound(fabric: &mut Fabric, address: &Address, connection: u64) {
    if let Some(endpoint) = fabric.endpoints.get_mut(address) {
        endpoint.dialed.retain(|_, dialed| dialed.connection != connection);
    }
}

impl Pending {
    fn fail(self, reason: &str) {
        // The caller may have been cancelled.
        if let Wait::Reply { sender, .. } = self.wait {
            let _ = sender.send(Err(lost(reason)));
        }
    }
}

struct Call {
    net: SimNet,
    process: u64,
    to: Address,
    expect: Option<StoreId>,
    once: bool,
    bytes: Bytes,
}

impl Call {
    async fn run(self, sent: &mut bool) -> Result<CallResponse, CallError> {
        let Dialed { connection, hello } = loop {
            if let Some(open) = self.connection().await? {
                break open;
            }
        };
        if let Some(expect) = self.expect.filter(|expect| *expect != hello.store) {
            let text = format!("{} holds store {}, not {expect}", self.to, hello.store);
            // The connection may be stale, so drop it and let the next call reconnect. Over TCP, a ping or a mismatched
            // advertised address has the same effect.
            if let Some((_, endpoint)) = self.net.fabric().endpoint_of(self.process) {
                endpoint.dialed.remove(&self.to);
            }
            return Err(CallError::rejected(RejectionCause::Other, text));
        }
        let (sender, receiver) = oneshot::channel();
        let waiting = self.wait_for(|_| Wait::Reply { connection, sender })?;
        let frame = Frame::Request { connection, call: waiting.id, bytes: self.bytes.clone(), once: self.once };
        self.net.post(Packet { from: waiting.from.clone(), to: self.to.clone(), frame });
        *sent = true;
        let bytes = receiver.await.map_err(|_| lost("this node stopped"))??;
        let reply = Reply::decode(bytes).map_err(|damage| lost(&format!("the reply is damaged: {damage}")))?;
        Ok(CallResponse { from: hello, reply })
    }

    /// Returns the existing connection to the peer, or opens one. Returns `None` if this node's identity has changed
    /// meanwhile, in which case the caller dials again, as over TCP.
    async fn connection(&self) -> Result<Option<Dialed>, CallError> {
        let (hello, handler) = {
            let mut fabric = self.net.fabric();
            let Some((_, endpoint)) = fabric.endpoint_of(self.process) else { return Err(not_serving()) };
            if let Some(open) = endpoint.dialed.get(&self.to) {
                return Ok(Some(open.clone()));
            }
            (endpoint.hello.clone(), endpoint.handler.clone())
        };
        let greeting = Greeting::of(&*handler, Some(&self.to), None);
        let (sender, receiver) = oneshot::channel();
        let waiting = self.wait_for(|_| Wait::Connection(sender))?;
        let frame = Frame::Open { dial: waiting.id, hello: hello.clone(), greeting };
        self.net.post(Packet { from: waiting.from.clone(), to: self.to.clone(), frame });
        let opened = receiver.await.map_err(|_| not_serving())??;
        let mut fabric = self.net.fabric();
        let Some((_, endpoint)) = fabric.endpoint_of(self.process) else { return Err(not_serving()) };
        let handler = Arc::ptr_eq(&endpoint.hello, &hello).then(|| endpoint.handler.clone());
        drop(fabric);
        let Some(handler) = handler else { return Ok(None) };
        admit(&*handler, &hello, &opened.hello, &Greeting::default())
            .map_err(|reason| reason.into_call_error(&self.to))?;
        let mut fabric = self.net.fabric();
        if let Some((_, endpoint)) = fabric.endpoint_of(self.process) {
            endpoint.dialed.insert(self.to.clone(), opened.clone());
        }
        Ok(Some(opened))
    }

    fn wait_for(&self, wait: impl FnOnce(u64) -> Wait) -> Result<Registered, CallError> {
        let mut fabric = self.net.fabric();
        let Some(from) = fabric.endpoint_of(self.process).map(|(at, _)| at.clone()) else { return Err(not_serving()) };
        let id = fabric.next_id();
        fabric.pending.insert(id, Pending { caller: from.clone(), wait: wait(id) });
        drop(fabric);
        Ok(Registered { id, from, _forget: PendingGuard { net: self.net.clone(), id } })
    }
}

struct Registered {
    id: u64,
    from: Address,
    _forget: PendingGuard,
}

/// Applies the handshake's cluster check and the handler's admission rules. Secrets are not simulated.
fn admit(handler: &dyn Handler, mine: &Hello, peer: &Hello, greeting: &Greeting) -> Result<(), SimConnectError> {
    check_same_cluster(mine, peer, greeting).map_err(|refused| {
        if let HandshakeError::OtherCluster { foreign, .. } = &refused {
            handler.overhear(foreign);
        }
        SimConnectError::OtherCluster(refused.to_string())
    })?;
    handler.admit(peer).map_err(SimConnectError::Rejected)
}

impl SimConnectError {
    /// Converts the failure into the error reported for a call to `address`.
    fn into_call_error(self, address: &Address) -> CallError {
        match self {
            Self::NoListener => CallError::NotSent(Unsent::NoListener(address.to_string())),
            Self::Rejected(reason) => CallError::Rejected(Rejection::decode(reason)),
            Self::OtherCluster(reason) => CallError::OtherCluster(reason),
        }
    }
}

fn not_serving() -> CallError {
    CallError::not_sent("this node's peer transport is not running")
}

impl SimNet {
    /// Dispatches an arrived frame to its recipient.
    pub(super) fn deliver(&self, Packet { from, to, frame }: Packet) {
        match frame {
            Frame::Open { dial, hello, greeting } => self.handle_open(from, to, dial, hello, greeting),
            Frame::Opened { dial, answer } => {
                if let Some(Pending { wait: Wait::Connection(sender), .. }) = self.fabric().pending.remove(&dial) {
                    let answer = answer.map(|(connection, hello)| Dialed { connection, hello });
                    let _ = sender.send(answer.map_err(|reason| reason.into_call_error(&from)));
                }
            }
            Frame::Request { connection, call, bytes, .. } => self.handle_request(from, to, connection, call, bytes),
            Frame::Reply { call, bytes } => {
                if let Some(Pending { wait: Wait::Reply { sender, .. }, .. }) = self.fabric().pending.remove(&call) {
                    let _ = sender.send(Ok(bytes));
                }
            }
            Frame::Retire { connection } => remove_outbound(&mut self.fabric(), &to, connection),
            Frame::Reset { connection } => {
                let mut fabric = self.fabric();
                remove_outbound(&mut fabric, &to, connection);
                for pending in fabric.take_waiting_on(connection) {
                    pending.fail("the connection was reset");
                }
            }
        }
    }

    fn handle_open(&self, from: Address, to: Address, dial: u64, hello: Arc<Hello>, greeting: Greeting) {
        let listener = {
            let fabric = self.fabric();
            if fabric.silent.contains(&to) {
                return;
            }
            fabric.endpoints.get(&to).map(|endpoint| (endpoint.handler.clone(), endpoint.hello.clone()))
        };
        let answer = match listener.map(|(handler, mine)| admit(&*handler, &mine, &hello, &greeting)) {
            None => Err(SimConnectError::NoListener),
            Some(Err(reason)) => Err(reason),
            Some(Ok(())) => {
                let mut fabric = self.fabric();
                let connection = fabric.next_id();
                let mine = fabric.endpoints.get_mut(&to).map(|endpoint| {
                    endpoint.accepted.insert(connection, Accepted { dialer: from.clone(), hello, retired: false });
                    endpoint.hello.clone()
                });
                mine.map(|mine| (connection, mine)).ok_or(SimConnectError::NoListener)
            }
        };
        self.post(Packet { from: to, to: from, frame: Frame::Opened { dial, answer } });
    }

    fn handle_request(&self, from: Address, to: Address, connection: u64, call: u64, bytes: Bytes) {
        let found = {
            let fabric = self.fabric();
            if fabric.silent.contains(&to) {
                return;
            }
            fabric.endpoints.get(&to).and_then(|endpoint| {
                let accepted = endpoint.accepted.get(&connection)?;
                Some((endpoint.handler.clone(), accepted.hello.clone(), endpoint.tasks.clone(), accepted.retired))
            })
        };
        let Some((handler, hello, tasks, retired)) = found else {
            return self.post(Packet { from: to, to: from, frame: Frame::Reset { connection } });
        };
        if retired {
            // Repeat the notice, since the first one may have been lost.
            self.post(Packet { from: to.clone(), to: from.clone(), frame: Frame::Retire { connection } });
        }
        let net = self.clone();
        tasks.spawn(async move {
            let reply = match Request::decode(bytes) {
                Ok(request) => handler.handle(hello, request).await,
                Err(damage) => Reply::refused(RefusalCode::Malformed, damage.to_string()),
            };
            let frame = Frame::Reply { call, bytes: reply.encode_to_vec().into() };
            net.post(Packet { from: to, to: from, frame });
        });
    }
}

impl Drop for SimTransport {
    /// Treats dropping the transport as killing its process.
    fn drop(&mut self) {
        let at = self.net.fabric().endpoint_of(self.process).map(|(at, _)| at.clone());
        if let Some(at) = at {
            self.net.crash(&at, CrashKind::Killed);
        }
    }
}

#[cfg(test)]
mod tests;
