//! Connection pool for one peer address: selection, reconnection and backoff.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::sync::watch;

use super::calls::ConnectionHandle;
use super::resolver::Resolver;
use super::{Inner, LinkEvent, Stream, TcpConfig};
use super::{handshaking, release_gate};
use crate::platform::env::{BoxFuture, Env};
use crate::platform::transport::counters::{GaugeGuard, count};
use crate::platform::transport::{CallError, Unsent};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, whole_micros};

/// Lifetime after which a connection counts as stable, so reconnecting needs no backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Time without a connection or an attempt after which an address is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// Result of a connection attempt; `None` while it is in progress.
type Attempt = watch::Receiver<Option<Result<Arc<ConnectionHandle>, CallError>>>;

/// All connections to one address.
pub(super) struct Peer {
    pub(super) address: String,
    /// The release gate's verdict on the last process at this address.
    pub(super) release_verdict: Mutex<Option<release_gate::Verdict>>,
    links: Vec<Link>,
    resolver: Resolver,
    next: AtomicUsize,
    waiting: AtomicUsize,
    created_at: Mono,
}

struct Link {
    open: ArcSwapOption<ConnectionHandle>,
    dial: Mutex<Dial>,
}

#[derive(Default)]
struct Dial {
    attempt: Option<Attempt>,
    failures: u32,
    not_before: Mono,
    last: Option<CallError>,
}

impl Peer {
    pub(super) fn new(address: &str, config: &TcpConfig, now: Mono) -> Self {
        let link = || Link { open: ArcSwapOption::empty(), dial: Mutex::default() };
        let links = std::iter::repeat_with(link).take(config.connections).collect();
        Self {
            address: address.to_owned(),
            release_verdict: Mutex::default(),
            links,
            resolver: Resolver::default(),
            next: AtomicUsize::new(0),
            waiting: AtomicUsize::new(0),
            created_at: now,
        }
    }

    /// Returns whether the pool has been unused for long. Each call and connection has a reference to it.
    pub(super) fn is_abandoned(self: &Arc<Self>, now: Mono) -> bool {
        let last_used = self.links.iter().map(|link| link.dial.lock().not_before).fold(self.created_at, Mono::max);
        Arc::strong_count(self) == 1 && now.since(last_used) >= FORGET_AFTER
    }

    /// Picks a connection round-robin, or returns the index of a link that must be opened first.
    pub(super) fn pick(&self) -> Result<Arc<ConnectionHandle>, usize> {
        let at = self.next.fetch_add(1, Ordering::Relaxed) % self.links.len();
        let open = self.links[at].open.load_full();
        open.filter(|calls| calls.is_usable()).ok_or(at)
    }

    /// Retires all connections and clears the backoff, so the next call reconnects immediately.
    pub(super) fn retire(&self) {
        for link in &self.links {
            *link.dial.lock() = Dial::default();
            if let Some(calls) = link.open.swap(None) {
                calls.retire();
            }
        }
    }

    /// Ends the backoff, so that the next call reconnects immediately. Another failure continues it.
    pub(super) fn end_backoff(&self) {
        for link in &self.links {
            link.dial.lock().not_before = Mono::default();
        }
    }

    /// Retires a connection that reached the wrong node. The address is dialled again after the backoff, by which time
    /// its DNS name may resolve correctly.
    pub(super) fn redial(&self, inner: &Inner, calls: &Arc<ConnectionHandle>, reason: &str) {
        for link in &self.links {
            if link.close(calls) {
                link.dial.lock().failed(inner, CallError::not_sent(reason));
                calls.retire();
            }
        }
    }
}

impl Link {
    /// Detaches `calls` from this link. Returns whether it was the active connection.
    fn close(&self, calls: &Arc<ConnectionHandle>) -> bool {
        let is_target = |open: &Arc<ConnectionHandle>| Arc::ptr_eq(open, calls);
        self.open.rcu(|open| open.clone().filter(|now| !is_target(now))).as_ref().is_some_and(is_target)
    }
}

/// Guard that decrements the number of calls waiting for a connection on drop.
struct WaitingCall<'a>(&'a AtomicUsize);

impl Drop for WaitingCall<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits until the link is open, dialling if necessary. Any error proves that the request was not sent.
pub(super) async fn open(
    inner: &Arc<Inner>,
    peer: &Arc<Peer>,
    number: usize,
    until: Mono,
) -> Result<Arc<ConnectionHandle>, CallError> {
    let waiting = WaitingCall(&peer.waiting);
    if peer.waiting.fetch_add(1, Ordering::Relaxed) >= inner.config.max_in_flight {
        count(&inner.counters.in_flight_bound_hits);
        return Err(CallError::Busy("too many calls are waiting for a connection to this node".into()));
    }
    if inner.stop.is_cancelled() {
        return Err(CallError::not_sent("this node is stopping"));
    }
    let mut attempt = attempt(inner, peer, number)?;
    let outcome = async {
        match attempt.wait_for(Option::is_some).await {
            Ok(outcome) => outcome.clone(),
            Err(_) => None,
        }
    };
    let left = until.since(inner.env.clock.now());
    let outcome = inner.env.timeout(left, outcome).await;
    drop(waiting);
    match outcome {
        Ok(Some(result)) => result,
        Ok(None) => Err(CallError::not_sent("the connection attempt was cancelled")),
        Err(_) if peer.resolver.is_blocking() => {
            Err(CallError::not_sent(format!("still waiting for the DNS lookup of {}", peer.address)))
        }
        Err(_) => Err(CallError::not_sent(format!("timed out waiting for a connection to {}", peer.address))),
    }
}

/// Joins the current connection attempt or starts one. During backoff, returns the last error.
fn attempt(inner: &Arc<Inner>, peer: &Arc<Peer>, number: usize) -> Result<Attempt, CallError> {
    let link = &peer.links[number];
    let mut dial = link.dial.lock();
    if let Some(attempt) = &dial.attempt {
        let ended = attempt.borrow().as_ref().map(|result| result.as_ref().is_ok_and(|calls| calls.is_usable()));
        // A task that exited without a result was cancelled or panicked.
        let abandoned = attempt.has_changed().is_err();
        if ended == Some(true) || (ended.is_none() && !abandoned) {
            return Ok(attempt.clone());
        }
    }
    if inner.env.clock.now() < dial.not_before {
        let unknown = CallError::not_sent("the connection broke");
        return Err(dial.last.clone().unwrap_or(unknown));
    }
    let (sender, attempt) = watch::channel(None);
    dial.attempt = Some(attempt.clone());
    drop(dial);
    let task = run(inner.clone(), peer.clone(), number, sender);
    inner.spawn(task);
    Ok(attempt)
}

/// Opens the link and runs its connection until it closes.
async fn run(
    inner: Arc<Inner>,
    peer: Arc<Peer>,
    number: usize,
    sender: watch::Sender<Option<Result<Arc<ConnectionHandle>, CallError>>>,
) {
    let link = &peer.links[number];
    count(&inner.counters.dials);
    let identity = inner.identity.load_full();
    let opened = async {
        let Some(identity) = &identity else {
            return Err(CallError::not_sent("this node's peer transport has not started yet"));
        };
        let stream = connect(&inner, &peer).await.inspect_err(|_| count(&inner.counters.failed_dials))?;
        handshaking::open(&inner, Some(&peer.address), identity, stream).await
    };
    let opened = match opened.await {
        Ok(opened) => opened,
        Err(error) => {
            if error.reached_self() {
                peer.resolver.rotate();
            }
            let error = match error {
                CallError::Rejected(it) => CallError::rejected(it.cause, format!("{}: {it}", peer.address)),
                CallError::OtherCluster(text) => CallError::OtherCluster(format!("{}: {text}", peer.address)),
                other => other,
            };
            link.dial.lock().failed(&inner, error.clone());
            inner.notify_link_event(&peer.address, &LinkEvent::Failed(error.clone()));
            sender.send_replace(Some(Err(error)));
            return;
        }
    };
    let gauge = GaugeGuard::raise(inner.counters.clone(), |counters| &counters.open_outbound);
    let (calls, connection) = inner.connection(opened);
    // If the node's identity changed during the handshake, this connection is stale and must not replace a newer one.
    let is_current = || same_arc(&identity, &inner.identity.load_full());
    if is_current() {
        link.open.store(Some(calls.clone()));
    }
    if !is_current() {
        calls.retire();
    }
    let since = inner.env.clock.now();
    inner.notify_link_event(&peer.address, &LinkEvent::Up(calls.peer.clone()));
    sender.send_replace(Some(Ok(calls.clone())));
    let reason = connection.run().await;
    drop(gauge);
    let retired = matches!(reason, super::connection::CloseReason::Retired);
    let mut dial = link.dial.lock();
    // Keep any backoff that `redial` or a later failed attempt has set.
    if dial.not_before <= since {
        if inner.env.clock.now().since(since) >= STABLE_AFTER || retired {
            dial.failures = 0;
        } else {
            dial.failed(&inner, CallError::not_sent(format!("the connection closed right after opening: {reason}")));
        }
    }
    drop(dial);
    link.close(&calls);
    tracing::debug!(address = %peer.address, why = %reason, "outbound peer connection closed");
    inner.notify_link_event(&peer.address, &LinkEvent::Down(reason.to_string()));
}

/// Opens a socket to the peer.
pub(super) async fn connect(inner: &Arc<Inner>, peer: &Peer) -> Result<Box<dyn Stream>, CallError> {
    connect_to_any(inner, peer).await.map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused => CallError::NotSent(Unsent::NoListener(peer.address.clone())),
        _ => CallError::not_sent(format!("connecting to {}: {error}", peer.address)),
    })
}

/// Tries each resolved address in order. Each gets half of the remaining time and the last gets all of it, so an
/// unresponsive address cannot starve the others.
async fn connect_to_any(inner: &Arc<Inner>, peer: &Peer) -> io::Result<Box<dyn Stream>> {
    let mut found = peer.resolver.resolve(inner, &peer.address).await?.into_iter().peekable();
    let until = inner.env.clock.now() + inner.config.connect_timeout;
    let left = || until.since(inner.env.clock.now());
    while let Some(next) = found.next() {
        let is_last = found.peek().is_none();
        let share = if is_last { left() } else { left() / 2 };
        match with_timeout(inner, share, inner.net.connect(&next)).await {
            Err(_) if !is_last => {}
            outcome => return outcome,
        }
    }
    Err(io::Error::other("the host name resolved to no address"))
}

async fn with_timeout<T>(inner: &Inner, time: Duration, what: BoxFuture<'static, io::Result<T>>) -> io::Result<T> {
    inner.env.timeout(time, what).await.unwrap_or_else(|_| Err(io::Error::other("timed out")))
}

fn same_arc<T>(a: &Option<Arc<T>>, b: &Option<Arc<T>>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => Arc::ptr_eq(a, b),
        (None, None) => true,
        _ => false,
    }
}

impl Dial {
    /// Records a failure and starts the backoff, which doubles each time and is jittered to 50-100 %.
    fn failed(&mut self, inner: &Inner, error: CallError) {
        let (first, longest) = inner.config.backoff;
        let pause = first.saturating_mul(1 << self.failures.min(16)).min(longest);
        self.failures = self.failures.saturating_add(1);
        self.not_before = inner.env.clock.now() + jittered(&inner.env, pause);
        self.last = Some(error);
    }
}

fn jittered(env: &Env, pause: Duration) -> Duration {
    let half = pause / 2;
    let micros = whole_micros(half).max(1);
    half + Duration::from_micros(env.entropy.below(micros))
}
