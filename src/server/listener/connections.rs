//! Connection tracking for one listener: the connection limit, eviction of idle connections, and shutdown signals.
//!
//! The registry is locked only when a connection opens or closes. A request updates only its own connection's atomics.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Waker};
use std::time::Duration;

use futures_util::task::AtomicWaker;

use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

/// Minimum spacing of overload rejections on a connection. One early rejection is allowed, because a client on a fixed
/// schedule catches up after a delay, and a delayed rejection costs 50% more.
const REJECTION_INTERVAL: Duration = Duration::from_millis(500);

/// Eviction rank of a connection that is processing a request. It is never evicted.
const BUSY: u64 = 0;
/// Rank flag for a connection whose response is delayed or streaming. It is evicted only after all idle connections.
const SLOW_RESPONSE: u64 = 1 << 63;
/// Eviction rank of a connection that is writing its response. It is evicted last.
const WRITING: u64 = u64::MAX;

/// Shutdown signal for a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub(crate) enum CloseSignal {
    /// Keep serving.
    Continue,
    /// Finish the current request, then close.
    Finish,
    /// Close immediately.
    Close,
}

/// All connections of the listeners that share a limit, by number.
#[derive(Default)]
struct Registry {
    last: u64,
    open: BTreeMap<u64, Arc<State>>,
}

/// The open connections of a listener.
pub struct Connections {
    /// Distinguishes the listeners that share the registry.
    listener: u64,
    registry: Arc<Mutex<Registry>>,
    /// Source of eviction ranks. It increases each time a connection becomes idle, so the longest idle has the lowest
    /// rank.
    rank_counter: Arc<AtomicU64>,
}

/// Connection state shared with the registry.
struct State {
    listener: u64,
    /// Eviction order, lowest first. See also [`BUSY`], [`SLOW_RESPONSE`] and [`WRITING`].
    eviction_rank: AtomicU64,
    signal: AtomicU8,
    waker: AtomicWaker,
}

impl State {
    fn signal(&self) -> CloseSignal {
        match self.signal.load(Ordering::Acquire) {
            0 => CloseSignal::Continue,
            signal if signal == CloseSignal::Finish as u8 => CloseSignal::Finish,
            _ => CloseSignal::Close,
        }
    }

    fn send_signal(&self, signal: CloseSignal) {
        self.signal.fetch_max(signal as u8, Ordering::Release);
        self.waker.wake();
    }
}

impl Connections {
    /// Creates an empty set, which shares its limit with no other listener.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::new(Self { listener: 0, registry: Arc::default(), rank_counter: Arc::new(AtomicU64::new(BUSY)) })
    }

    /// Returns the connections of another listener. The two share the limit and evict each other's idle connections,
    /// but stop separately.
    #[cfg(any(feature = "redis", test))]
    pub(crate) fn sharing_limit(&self) -> Arc<Self> {
        let mut shared = self.lock();
        shared.last += 1;
        let registry = Arc::clone(&self.registry);
        let rank_counter = Arc::clone(&self.rank_counter);
        Arc::new(Self { listener: shared.last, registry, rank_counter })
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock()
    }

    /// Registers a connection. At the limit, evicts the one that has been idle longest. Returns `None` if all are busy.
    pub(crate) fn open(self: &Arc<Self>, max: usize) -> Option<Connection> {
        let mut registry = self.lock();
        if registry.open.len() >= max {
            let number = registry.eviction_candidate()?;
            if let Some(longest) = registry.open.remove(&number) {
                longest.send_signal(CloseSignal::Close);
            }
        }

        registry.last += 1;
        let number = registry.last;
        let state = Arc::new(State {
            listener: self.listener,
            eviction_rank: AtomicU64::new(self.next_rank()),
            signal: AtomicU8::new(CloseSignal::Continue as u8),
            waker: AtomicWaker::new(),
        });
        registry.open.insert(number, Arc::clone(&state));

        Some(Connection {
            remote: None,
            local: None,
            all: Arc::clone(self),
            number,
            state,
            responses: AtomicU64::new(0),
            next_rejection: AtomicU64::new(0),
            is_malformed: AtomicBool::new(false),
            is_waiting: AtomicBool::new(false),
        })
    }

    /// Signals this listener's connections.
    pub(crate) fn signal_all(&self, signal: CloseSignal) {
        for state in self.lock().open.values().filter(|state| state.listener == self.listener) {
            state.send_signal(signal);
        }
    }

    fn next_rank(&self) -> u64 {
        self.rank_counter.fetch_add(1, Ordering::Relaxed) + 1
    }
}

impl Registry {
    /// Returns the connection with the lowest eviction rank, ignoring busy ones.
    fn eviction_candidate(&self) -> Option<u64> {
        let waits = self.open.iter().map(|(number, state)| (state.eviction_rank.load(Ordering::Relaxed), *number));
        waits.filter(|(since, _)| *since != BUSY).min().map(|(_, number)| number)
    }
}

/// A registered connection. Dropping it frees its slot.
pub(crate) struct Connection {
    /// The client's address, for the audit log.
    pub(crate) remote: Option<SocketAddr>,
    /// The node's address on this connection.
    pub(crate) local: Option<SocketAddr>,
    all: Arc<Connections>,
    number: u64,
    state: Arc<State>,
    /// Number of completed responses.
    responses: AtomicU64,
    /// Time the next overload rejection is due, in microseconds. At most twice [`REJECTION_INTERVAL`] after the last.
    next_rejection: AtomicU64,
    /// Whether the next request is malformed in a way that its parser does not report.
    is_malformed: AtomicBool,
    is_waiting: AtomicBool,
}

impl Connection {
    /// Marks the connection busy until the returned guard is dropped.
    pub(crate) fn begin_request(self: &Arc<Self>) -> RequestGuard {
        self.state.eviction_rank.store(BUSY, Ordering::Relaxed);
        RequestGuard(Arc::clone(self))
    }

    /// Has the connection close after its current request.
    #[cfg(feature = "redis")]
    pub(crate) fn finish(&self) {
        self.state.send_signal(CloseSignal::Finish);
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.state.eviction_rank.load(Ordering::Relaxed) == BUSY
    }

    /// Returns whether every request that has started has its whole response.
    pub(crate) fn is_idle(&self) -> bool {
        (BUSY + 1..SLOW_RESPONSE).contains(&self.state.eviction_rank.load(Ordering::Relaxed))
    }

    /// Records that the next request is malformed in a way that its parser does not report.
    pub(crate) fn mark_malformed(&self) {
        self.is_malformed.store(true, Ordering::Relaxed);
    }

    /// Returns and clears the flag set by [`Self::mark_malformed`].
    pub(crate) fn take_malformed_flag(&self) -> bool {
        self.is_malformed.load(Ordering::Relaxed) && self.is_malformed.swap(false, Ordering::Relaxed)
    }

    /// Returns the number of completed responses. They may not be flushed yet; see [`Self::mark_flushed`].
    pub(crate) fn response_count(&self) -> u64 {
        self.responses.load(Ordering::Relaxed)
    }

    /// Records an overload rejection, for pacing the next one.
    pub(crate) fn record_rejection(&self, now: Mono) {
        let due = Mono(self.next_rejection.load(Ordering::Relaxed)).clamp(now, now + REJECTION_INTERVAL);
        self.next_rejection.store((due + REJECTION_INTERVAL).0, Ordering::Relaxed);
    }

    /// Returns how long to delay the next overload rejection, if at all. Without pacing, a few thousand clients that
    /// ignore `Retry-After` would keep the node busy with nothing but rejections.
    pub(crate) fn rejection_delay(&self, now: Mono) -> Option<Duration> {
        let early = Mono(self.next_rejection.load(Ordering::Relaxed)).since(now);
        early.checked_sub(REJECTION_INTERVAL).filter(|wait| *wait > REJECTION_INTERVAL / 2)
    }

    pub(crate) fn mark_idle(&self) {
        self.state.eviction_rank.store(self.all.next_rank(), Ordering::Relaxed);
    }

    /// Records that all responses are flushed. The connection becomes idle unless its next request has started.
    pub(crate) fn mark_flushed(&self) {
        if self.state.eviction_rank.load(Ordering::Relaxed) == WRITING {
            self.mark_idle();
        }
    }

    /// Marks the response as delayed or streaming, which makes the connection evictable after all idle ones.
    pub(crate) fn mark_slow_response(&self) {
        self.state.eviction_rank.store(SLOW_RESPONSE | self.all.next_rank(), Ordering::Relaxed);
    }

    /// Marks a request that can wait for a change, so that it does not keep other clients from connecting. If it `waits`,
    /// the connection also closes when the client stops sending, until the guard is dropped.
    pub(crate) fn begin_wait(&self, waits: bool) -> WaitGuard<'_> {
        self.mark_slow_response();
        self.is_waiting.store(waits, Ordering::Relaxed);
        WaitGuard(self)
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Relaxed)
    }

    /// Returns the current shutdown signal and arranges a wake-up when it changes. `registered` caches the registered waker.
    pub(crate) fn poll_signal(&self, registered: &mut Option<Waker>, cx: &mut Context<'_>) -> CloseSignal {
        let signal = self.state.signal();
        if signal == CloseSignal::Continue
            && registered.as_ref().is_some_and(|registered| registered.will_wake(cx.waker()))
        {
            return signal;
        }
        // Waking consumes the waker, so register it again after a signal.
        *registered = Some(cx.waker().clone());
        self.state.waker.register(cx.waker());
        self.state.signal()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.all.lock().open.remove(&self.number);
    }
}

pub(crate) struct WaitGuard<'a>(&'a Connection);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.is_waiting.store(false, Ordering::Relaxed);
    }
}

/// Guard that keeps a connection marked busy.
pub(crate) struct RequestGuard(pub(crate) Arc<Connection>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.responses.fetch_add(1, Ordering::Relaxed);
        self.0.state.eviction_rank.store(WRITING, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn immediate_retries_are_paced_to_two_rejections_per_second() {
        let connections = Connections::new();
        let connection = connections.open(1).unwrap();
        // Retries `after` ms after each rejection and counts the delayed rejections.
        let refuse = |from: u64, after: u64, times: u64| {
            let mut now = Mono(from * 1_000_000);
            let mut late = 0;
            for _ in 0..times {
                if let Some(wait) = connection.rejection_delay(now) {
                    now = now + wait;
                    late += 1;
                }
                connection.record_rejection(now);
                now = now + Duration::from_millis(after);
            }
            (late, now.since(Mono(from * 1_000_000)).as_millis())
        };
        assert_eq!(refuse(0, 500, 20), (0, 10_000));
        assert_eq!(refuse(20, 0, 2), (0, 0), "one early retry is not delayed");
        assert_eq!(refuse(40, 0, 22), (20, 10_000));
        assert_eq!(refuse(51, 1000, 20), (0, 20_000), "delays stop once the client backs off");
    }

    #[test]
    fn listeners_that_share_a_limit_stop_separately() {
        let first = Connections::new();
        let second = first.sharing_limit();
        let stopped = first.open(2).unwrap();
        let other = second.open(2).unwrap();
        first.signal_all(CloseSignal::Close);
        assert_eq!((stopped.state.signal(), other.state.signal()), (CloseSignal::Close, CloseSignal::Continue));
        drop(stopped);
        let _newest = first.open(1).unwrap();
        assert_eq!(other.state.signal(), CloseSignal::Close, "the shared limit evicts it");
    }

    #[test]
    fn flushing_the_previous_response_keeps_a_busy_connection_unevictable() {
        let connections = Connections::new();
        let connection = Arc::new(connections.open(1).unwrap());
        drop(connection.begin_request());
        let next = connection.begin_request();
        connection.mark_flushed();
        assert!(connections.open(1).is_none(), "a busy connection is not evicted");
        drop(next);
        connection.mark_flushed();
        assert!(connections.open(1).is_some(), "an idle connection is evicted");
    }
}
