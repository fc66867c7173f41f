//! TCP transport: a few long-lived connections per address, each multiplexing many calls.
//!
//! ```text
//! call -> Peer (by address) -> Link (dialled on demand) -> ConnectionHandle -> Connection task -> socket
//! accept -> handshake -> Connection task -> Handler
//! ```
//! Each node dials its own outbound connections. A link backs off exponentially, with jitter, if it fails to open,
//! closes within a second or reaches the wrong node (DNS may have changed). During backoff, calls fail immediately with
//! the last error. An inbound connection from the node at that address ends the backoff.
//!
//! **Limits** are set in [`TcpConfig`], and hits are counted in [`TcpTransport::counters`]:
//!
//! - in-flight calls and queued bytes per connection;
//! - calls waiting for a connection, per address;
//! - concurrently served requests per connection, beyond which the socket is not read;
//! - inbound connections, and the duration of their handshakes;
//! - frame and message size. `oversized` has the exceptions for very large messages.
//!
//! The pools of addresses that are no longer called are dropped. Changing the [`Hello`] or removing a secret retires existing
//! connections: in-flight calls complete, and later calls reconnect.

mod calls;
mod connection;
mod handshaking;
mod links;
mod net;
mod oversized;
mod protocol_2;
mod release_gate;
mod resolver;
#[cfg(tls)]
mod tls;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::calls::{ConnectionHandle, EnqueueError, Limits, MAX_SLOTS};
use self::connection::{Connection, Tuning};
use self::links::Peer;
pub use self::net::{Listener, Net, Stream, TokioNet};
use super::counters::{Counters, GaugeGuard, Stats, count};
use super::handshake::Secrets;
use super::messages::Request;
use super::{CallError, CallResponse, Handler, Hello, RejectionCause, Transport};
use crate::platform::env::{BoxFuture, Env};
use crate::protocol::pacing::LogLimiter;
use crate::protocol::types::StoreId;
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::sync::Mutex;

/// Maximum number of connections on which to try queueing a call.
const ATTEMPTS: usize = 3;
/// Pause after a failed accept, which usually means that file descriptors ran out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// TCP transport settings. The defaults suit a data centre.
#[derive(Clone, Debug)]
pub struct TcpConfig {
    /// Listen address (`host:port`), or `None` for outbound connections only.
    pub listen: Option<String>,
    /// The cluster's secrets.
    pub secrets: Secrets,
    /// Connections per address.
    pub connections: usize,
    /// Maximum in-flight calls per connection, and waiting calls per address. Capped at 1,048,576.
    pub max_in_flight: usize,
    /// Maximum queued bytes per connection. An empty queue always accepts one message.
    pub max_queued_bytes: usize,
    /// Maximum concurrently served requests per connection.
    pub max_serving: usize,
    /// Maximum inbound connections, including those still in the handshake.
    pub max_inbound: usize,
    /// Maximum frame size in bytes after authentication.
    pub max_frame: usize,
    /// Maximum message size in bytes, across all fragments. A sender also keeps to the limit of the receiver. The default
    /// admits any record that the storage can hold.
    pub max_message: usize,
    /// Timeout for connecting, once the address is resolved.
    pub connect_timeout: Duration,
    /// Timeout for the handshake.
    pub handshake_timeout: Duration,
    /// Initial and maximum reconnect backoff.
    pub backoff: (Duration, Duration),
    /// Time without traffic after which a connection is pinged. A frame counts as traffic for at most this long.
    pub idle_probe: Duration,
    /// Timeout for the reply to a ping.
    pub probe_timeout: Duration,
    /// Time for which a superseded connection is still served.
    pub drain_timeout: Duration,
}

impl Default for TcpConfig {
    fn default() -> Self {
        Self {
            listen: None,
            secrets: Secrets::default(),
            connections: 1,
            max_in_flight: 4096,
            max_queued_bytes: 64 << 20,
            max_serving: 4096,
            max_inbound: 1024,
            max_frame: 16 << 20,
            max_message: u32::MAX as usize,
            connect_timeout: Duration::from_secs(2),
            handshake_timeout: Duration::from_secs(2),
            backoff: (Duration::from_millis(25), Duration::from_secs(1)),
            idle_probe: Duration::from_secs(30),
            probe_timeout: Duration::from_secs(1),
            drain_timeout: Duration::from_secs(10),
        }
    }
}

/// State change of an outbound connection.
#[derive(Clone, PartialEq, Debug)]
pub enum LinkEvent {
    /// The connection to the given node opened.
    Up(Arc<Hello>),
    /// The connection closed for the given reason. Its in-flight calls have failed.
    Down(String),
    /// Could not be opened: refused, reset, timed out, rejected.
    Failed(CallError),
}

type Hook = Box<dyn Fn(&str, &LinkEvent) + Send + Sync>;

/// This node's hello and handler. Replaced by [`Transport::serve`] and whenever a secret is removed.
#[derive(Clone)]
struct Identity {
    hello: Arc<Hello>,
    handler: Arc<dyn Handler>,
}

struct Inner {
    env: Env,
    net: Arc<dyn Net>,
    config: TcpConfig,
    secrets: ArcSwap<Secrets>,
    #[cfg(tls)]
    security: ArcSwapOption<crate::platform::security::Security>,
    listener: Mutex<Option<Box<dyn Listener>>>,
    identity: ArcSwapOption<Identity>,
    peers: ArcSwap<BTreeMap<String, Arc<Peer>>>,
    adding: Mutex<()>,
    accepted: Mutex<BTreeMap<u64, Weak<ConnectionHandle>>>,
    next_accepted: AtomicU64,
    stop: CancellationToken,
    tracker: TaskTracker,
    counters: Arc<Counters>,
    hook: ArcSwapOption<Hook>,
    /// Rate limit for logging failed inbound handshakes, which need no credentials.
    handshake_log: LogLimiter,
}

/// The transport over TCP.
pub struct TcpTransport {
    inner: Arc<Inner>,
    local_address: Option<String>,
}

impl TcpTransport {
    /// Binds the listen address, if configured. Accepting starts with the first [`Transport::serve`].
    pub async fn bind(env: Env, net: Arc<dyn Net>, mut config: TcpConfig) -> io::Result<Self> {
        config.max_in_flight = config.max_in_flight.clamp(1, MAX_SLOTS);
        config.connections = config.connections.max(1);
        config.max_serving = config.max_serving.max(1);
        let listener = match &config.listen {
            Some(address) => Some(net.bind(address).await?),
            None => None,
        };
        let local_address = listener.as_ref().map(|listener| listener.local_address()).transpose()?;
        let inner = Inner {
            env,
            net,
            secrets: ArcSwap::from_pointee(config.secrets.clone()),
            config,
            #[cfg(tls)]
            security: ArcSwapOption::empty(),
            listener: Mutex::new(listener),
            identity: ArcSwapOption::empty(),
            peers: ArcSwap::default(),
            adding: Mutex::new(()),
            accepted: Mutex::default(),
            next_accepted: AtomicU64::new(0),
            stop: CancellationToken::new(),
            tracker: TaskTracker::new(),
            counters: Arc::default(),
            hook: ArcSwapOption::empty(),
            handshake_log: LogLimiter::default(),
        };
        Ok(Self { inner: Arc::new(inner), local_address })
    }

    /// Returns the bound address, with the actual port.
    #[must_use]
    pub fn local_address(&self) -> Option<&str> {
        self.local_address.as_deref()
    }

    /// Returns the live counters.
    #[must_use]
    pub fn counters(&self) -> &Arc<Counters> {
        &self.inner.counters
    }

    /// Registers a callback for outbound connections that open, close or fail to open, so that a peer can be suspected
    /// immediately. It receives the peer address and must not block.
    pub fn on_link(&self, hook: impl Fn(&str, &LinkEvent) + Send + Sync + 'static) {
        self.inner.hook.store(Some(Arc::new(Box::new(hook))));
    }
}

impl Transport for TcpTransport {
    fn serve(&self, hello: Hello, handler: Arc<dyn Handler>) {
        let inner = &self.inner;
        if inner.stop.is_cancelled() {
            // A late call (a new incarnation during shutdown) would leak a reference cycle between handler and
            // transport.
            return;
        }
        inner.identity.store(Some(Arc::new(Identity { hello: Arc::new(hello), handler })));
        if inner.stop.is_cancelled() {
            // Shutdown raced with the store above.
            return inner.identity.store(None);
        }
        inner.retire_connections();
        let listener = inner.listener.lock().take();
        if let Some(listener) = listener {
            inner.spawn(accept(inner.clone(), listener));
        }
    }

    fn set_secrets(&self, secrets: Secrets) {
        let secrets = Arc::new(secrets);
        let before = self.inner.secrets.swap(Arc::clone(&secrets));
        if !before.is_subset_of(&secrets) {
            self.inner.reauthenticate();
        }
    }

    fn call(
        &self,
        address: &str,
        expect: Option<StoreId>,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<CallResponse, CallError>> {
        let inner = self.inner.clone();
        let peer = inner.peer(address);
        Box::pin(async move {
            let mut now = inner.env.clock.now();
            let until = now + deadline;
            for _ in 0..ATTEMPTS {
                let calls = match peer.pick() {
                    Ok(calls) => calls,
                    Err(link) => {
                        let calls = Box::pin(links::open(&inner, &peer, link, until)).await?;
                        now = inner.env.clock.now();
                        calls
                    }
                };
                if let Some(store) = expect
                    && calls.peer.store != store
                {
                    let remote = &calls.peer;
                    let text = format!("{:?} at {} has store {}, not {store}", remote.name, peer.address, remote.store);
                    // If the node advertises this address, only its data directory was replaced, so keep the
                    // connection.
                    if remote.peer_address != peer.address {
                        peer.redial(&inner, &calls, &text);
                    }
                    return Err(CallError::rejected(RejectionCause::Other, text));
                }
                let call = match calls.send(&request, now, until) {
                    Ok(call) => call,
                    Err(EnqueueError::Gone) => continue,
                    Err(EnqueueError::Refused(error)) => return Err(error),
                };
                drop(request);
                let reply = call.await?;
                return Ok(CallResponse { from: calls.peer.clone(), reply });
            }
            Err(CallError::not_sent("every connection ended before the request was queued"))
        })
    }

    fn resolve(&self, address: &str) -> Option<BoxFuture<'static, io::Result<Vec<String>>>> {
        Some(self.inner.net.resolve(address))
    }

    fn encrypts(&self) -> bool {
        true
    }

    fn stats(&self) -> Stats {
        self.inner.counters.snapshot()
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        let inner = self.inner.clone();
        Box::pin(async move {
            inner.stop.cancel();
            drop(inner.listener.lock().take());
            // Break the reference cycle between the handler and this transport.
            inner.identity.store(None);
            inner.tracker.close();
            inner.tracker.wait().await;
        })
    }
}

impl Drop for TcpTransport {
    fn drop(&mut self) {
        self.inner.stop.cancel();
    }
}

impl Inner {
    /// Runs `task` until it ends or the transport is shut down, whichever comes first.
    fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        let token = self.tracker.token();
        self.env.tasks.spawn(async move {
            let _token = token;
            tokio::select! {
                biased;
                () = stop.cancelled_owned() => {}
                () = task => {}
            }
        });
    }

    /// Returns the connection pool for `address`, creating it on first use.
    fn peer(&self, address: &str) -> Arc<Peer> {
        if let Some(peer) = self.peers.load().get(address) {
            return peer.clone();
        }
        let _adding = self.adding.lock();
        let now = self.env.clock.now();
        let known = self.peers.load();
        let in_use = known.iter().filter(|(_, peer)| !peer.is_abandoned(now));
        let mut peers: BTreeMap<_, _> = in_use.map(|(address, peer)| (address.clone(), Arc::clone(peer))).collect_map();
        let peer =
            peers.entry(address.to_owned()).or_insert_with(|| Arc::new(Peer::new(address, &self.config, now))).clone();
        self.peers.store(Arc::new(peers));
        peer
    }

    /// Replaces all connections after a change of credentials.
    fn reauthenticate(&self) {
        // Reallocate the identity, so that handshakes started with the old credentials fail the pointer comparison.
        self.identity.rcu(|identity| identity.as_deref().map(|identity| Arc::new(identity.clone())));
        self.retire_connections();
    }

    /// Retires all connections. In-flight calls complete, and later calls reconnect.
    fn retire_connections(&self) {
        for peer in self.peers.load().values() {
            peer.retire();
        }
        for calls in self.accepted.lock().values().filter_map(Weak::upgrade) {
            calls.drain();
        }
    }

    fn notify_link_event(&self, address: &str, event: &LinkEvent) {
        if let Some(hook) = &*self.hook.load() {
            hook(address, event);
        }
    }

    fn tuning(&self) -> Tuning {
        let config = &self.config;
        Tuning {
            max_frame: config.max_frame,
            max_message: config.max_message,
            serving: config.max_serving,
            idle_probe: config.idle_probe,
            probe_timeout: config.probe_timeout,
            drain: config.drain_timeout,
        }
    }

    fn limits(&self, peer_max_message: Option<usize>) -> Limits {
        let config = &self.config;
        let message = config.max_message.min(peer_max_message.unwrap_or(usize::MAX));
        Limits { in_flight: config.max_in_flight, queued_bytes: config.max_queued_bytes, message }
    }

    /// Creates the handle and the task state for an authenticated stream.
    fn connection(&self, opened: handshaking::AuthenticatedStream) -> (Arc<ConnectionHandle>, Connection) {
        let limits = self.limits(opened.max_message);
        let calls = Arc::new(ConnectionHandle::new(opened.peer, opened.is_peer_older, self.counters.clone(), limits));
        let env = self.env.clone();
        let counters = self.counters.clone();
        (calls.clone(), Connection::new(env, calls, counters, self.tuning(), opened.stream, opened.input))
    }
}

/// Accepts connections until shutdown.
async fn accept(inner: Arc<Inner>, listener: Box<dyn Listener>) {
    loop {
        match listener.accept().await {
            Ok(stream) if inner.counters.snapshot().open_inbound < inner.config.max_inbound as u64 => {
                let gauge = GaugeGuard::raise(inner.counters.clone(), |counters| &counters.open_inbound);
                let task = serve_one(inner.clone(), stream);
                inner.spawn(async move {
                    let _gauge = gauge;
                    task.await;
                });
            }
            Ok(_) => count(&inner.counters.inbound_bound_hits),
            Err(error) => {
                tracing::warn!(%error, "failed to accept a peer connection");
                inner.env.clock.sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Authenticates an inbound connection and serves it until it closes.
async fn serve_one(inner: Arc<Inner>, stream: Box<dyn Stream>) {
    let Some(identity) = inner.identity.load_full() else { return };
    let opened = match handshaking::open(&inner, None, &identity, stream).await {
        Ok(opened) => opened,
        Err(error) => {
            if let Some(suppressed) = inner.handshake_log.try_log(inner.env.clock.now()) {
                tracing::info!(%error, suppressed, "handshake with an inbound peer failed");
            }
            return;
        }
    };
    if let Some(peer) = inner.peers.load().get(&opened.peer.peer_address) {
        peer.end_backoff();
    }
    let (calls, connection) = inner.connection(opened);
    let number = inner.next_accepted.fetch_add(1, Ordering::Relaxed);
    inner.accepted.lock().insert(number, Arc::downgrade(&calls));
    let _forget = InboundGuard(inner.clone(), number);
    // The node's identity may have changed during the handshake.
    if !inner.identity.load().as_ref().is_some_and(|now| Arc::ptr_eq(now, &identity)) {
        calls.drain();
    }
    let peer = calls.peer.name.clone();
    let reason = connection.served_by(identity.handler.clone()).run().await;
    tracing::debug!(%peer, why = %reason, "inbound peer connection closed");
}

/// Guard that removes an inbound connection from `Inner::accepted` on drop.
struct InboundGuard(Arc<Inner>, u64);

impl Drop for InboundGuard {
    fn drop(&mut self) {
        self.0.accepted.lock().remove(&self.1);
    }
}
