//! Socket and clock implementations backed by turmoil, for the peer transport and the HTTP server.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quorate::platform::env::{Blocking, BoxFuture, Buggify, Clock, Entropy, Env, Tasks};
use quorate::platform::transport::tcp::{Listener, Net, Stream};
use quorate::protocol::types::{Mono, Wall};
use quorate::sim::time::START;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use turmoil::net::{TcpListener, TcpStream};

/// Probabilities of injected socket faults.
pub(crate) struct SocketFaults {
    pub(crate) entropy: Entropy,
    /// Probability that a read or write transfers only a few bytes.
    pub(crate) short: f64,
    /// Probability that a read from a peer has one bit flipped.
    pub(crate) flipped: f64,
}

/// Maximum size of a short read or write, in bytes.
const SHORT_IO_MAX: usize = 16;

/// State shared by all hosts in a run: time, socket faults and the trace.
pub(crate) struct World {
    /// Start of the current simulation step, in microseconds.
    step: AtomicU64,
    socket_faults: SocketFaults,
    /// Whether bit flips are disabled.
    flips_disabled: AtomicBool,
    flips: AtomicU64,
    trace: Option<Mutex<String>>,
}

impl World {
    pub(crate) fn new(socket_faults: SocketFaults, traced: bool) -> Arc<Self> {
        let (step, calm, flips) = Default::default();
        Arc::new(Self { step, socket_faults, flips_disabled: calm, flips, trace: traced.then(Mutex::default) })
    }

    pub(crate) fn disable_bit_flips(&self) {
        self.flips_disabled.store(true, Ordering::Relaxed);
    }

    /// Returns the number of bits flipped so far.
    pub(crate) fn flips(&self) -> u64 {
        self.flips.load(Ordering::Relaxed)
    }

    /// Chooses how many of the available bytes the next read or write transfers.
    fn transfer_len(&self, of: usize) -> usize {
        let SocketFaults { entropy, short, .. } = &self.socket_faults;
        if entropy.chance(*short) { of.min(1 + entropy.below(SHORT_IO_MAX as u64) as usize) } else { of }
    }

    fn maybe_flip_bit(&self, bytes: &mut [u8]) {
        let SocketFaults { entropy, flipped, .. } = &self.socket_faults;
        if !bytes.is_empty() && !self.flips_disabled.load(Ordering::Relaxed) && entropy.chance(*flipped) {
            bytes[entropy.below(bytes.len() as u64) as usize] ^= 1 << entropy.below(8);
            self.flips.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns microseconds since the run began. Outside a host (between steps, or during a crash) it returns the start
    /// of the step, because tokio's clock would report real time there.
    pub(crate) fn now(&self) -> u64 {
        let inside = tokio::runtime::Handle::try_current().ok().and_then(|_| turmoil::sim_elapsed());
        inside.map_or_else(|| self.step.load(Ordering::Relaxed), |time| time.as_micros() as u64)
    }

    /// Records the simulated time after a step.
    pub(crate) fn stepped(&self, elapsed: Duration) {
        self.step.store(elapsed.as_micros() as u64, Ordering::Relaxed);
    }

    /// Adds a line to the trace, if one is kept.
    pub(crate) fn note(&self, line: impl FnOnce() -> String) {
        if let Some(trace) = &self.trace {
            let line = format!("{} {}\n", self.now(), line());
            trace.lock().unwrap().push_str(&line);
        }
    }

    /// Returns the trace, if tracing is enabled.
    pub(crate) fn trace(&self) -> Option<String> {
        self.trace.as_ref().map(|trace| trace.lock().unwrap().clone())
    }
}

/// A wall clock's offset in microseconds at time `since`, its drift rate, and the process start time.
#[derive(Clone, Copy, Default)]
struct ClockState {
    ahead: i64,
    since: u64,
    drift_ppm: i64,
    born: u64,
}

/// A machine's clocks: a monotonic clock that starts with the process, and a wall clock that can be skewed. Sleeps do
/// not complete while the clock is paused.
pub(crate) struct HostClock {
    world: Arc<World>,
    clock_state: Mutex<ClockState>,
    paused: watch::Sender<bool>,
}

impl HostClock {
    pub(crate) fn new(world: &Arc<World>) -> Arc<Self> {
        let clock_state = ClockState { since: world.now(), born: world.now(), ..ClockState::default() };
        Arc::new(Self {
            world: Arc::clone(world),
            clock_state: Mutex::new(clock_state),
            paused: watch::Sender::new(false),
        })
    }

    fn clock_state(&self) -> MutexGuard<'_, ClockState> {
        self.clock_state.lock().unwrap()
    }

    fn ahead(&self, now: u64) -> i64 {
        let clock_state = *self.clock_state();
        clock_state.ahead + now.saturating_sub(clock_state.since) as i64 * clock_state.drift_ppm / 1_000_000
    }

    fn set(&self, ahead: i64, drift_ppm: i64) {
        let now = self.world.now();
        let mut clock_state = self.clock_state();
        (clock_state.ahead, clock_state.since, clock_state.drift_ppm) = (ahead, now, drift_ppm);
    }

    pub(crate) fn jump(&self, by_millis: i64) {
        let drift_ppm = self.clock_state().drift_ppm;
        self.set(self.ahead(self.world.now()) + by_millis * 1_000, drift_ppm);
    }

    pub(crate) fn drift(&self, ppm: i64) {
        self.set(self.ahead(self.world.now()), ppm);
    }

    pub(crate) fn correct(&self) {
        self.set(0, 0);
    }

    /// Resets the monotonic clock for a new process.
    pub(crate) fn reboot(&self) {
        self.clock_state().born = self.world.now();
        self.pause(false);
    }

    pub(crate) fn pause(&self, paused: bool) {
        self.paused.send_replace(paused);
    }
}

impl Clock for HostClock {
    fn now(&self) -> Mono {
        Mono(self.world.now().saturating_sub(self.clock_state().born))
    }

    fn wall(&self) -> Wall {
        let now = self.world.now();
        let since_start = now as i64 + self.ahead(now);
        Wall(START.0.saturating_add_signed(since_start.div_euclid(1_000)))
    }

    #[allow(clippy::disallowed_methods, reason = "the clock seam of this simulation")]
    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        let mut paused = self.paused.subscribe();
        Box::pin(async move {
            tokio::time::sleep(time).await;
            // Dropping the clock wakes all sleepers.
            drop(paused.wait_for(|paused| !paused).await);
        })
    }
}

/// Creates a host's environment, with randomness derived from `seed`.
pub(crate) fn env(clock: Arc<HostClock>, seed: u64, buggify: Buggify) -> Env {
    let entropy = Arc::new(Entropy::seeded(seed));
    Env { clock, entropy, tasks: Tasks::default(), blocking: Blocking::Inline, buggify }
}

/// Simulated TCP under the transport.
pub(crate) struct SimulatedTcp(pub(crate) Arc<World>);

impl Net for SimulatedTcp {
    fn bind(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (address, world) = (address.to_owned(), Arc::clone(&self.0));
        Box::pin(async move { Ok(Box::new(SimListener::bind(&address, world).await?) as Box<dyn Listener>) })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let (address, world) = (address.to_owned(), Arc::clone(&self.0));
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            Ok(Box::new(Socket::new(stream, world, true)?) as Box<dyn Stream>)
        })
    }
}

/// A listening socket of simulated TCP, for peers and for HTTP.
pub(crate) struct SimListener(TcpListener, Arc<World>);

impl SimListener {
    pub(crate) async fn bind(address: &str, world: Arc<World>) -> io::Result<Self> {
        Ok(Self(TcpListener::bind(address).await?, world))
    }
}

impl Listener for SimListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let (stream, _) = self.0.accept().await?;
            Ok(Box::new(Socket::new(stream, Arc::clone(&self.1), true)?) as Box<dyn Stream>)
        })
    }

    fn local_address(&self) -> io::Result<String> {
        Ok(self.0.local_addr()?.to_string())
    }
}

impl quorate::server::http::Accept for SimListener {
    type Io = Socket;

    async fn accept(&mut self) -> (Self::Io, Option<SocketAddr>) {
        let (stream, _) = self.0.accept().await.expect("turmoil's accept does not fail");
        (Socket::new(stream, Arc::clone(&self.1), false).expect("a connected socket has both addresses"), None)
    }

    fn local_address(&self, _: &Socket) -> Option<SocketAddr> {
        None
    }
}

/// A connection that injects socket faults and traces its traffic.
pub(crate) struct Socket {
    stream: TcpStream,
    world: Arc<World>,
    ends: String,
    /// Whether this is a peer connection, whose frames have checksums. HTTP traffic is traced only by length, because
    /// it contains the real date.
    peers: bool,
}

impl Socket {
    pub(crate) fn new(stream: TcpStream, world: Arc<World>, peers: bool) -> io::Result<Self> {
        let ends = format!("{}-{}", stream.local_addr()?, stream.peer_addr()?);
        Ok(Self { stream, world, ends, peers })
    }

    fn trace_io(&self, description: &str, bytes: &[u8]) {
        let sum = || if self.peers { crc32fast::hash(bytes) } else { 0 };
        self.world.note(|| format!("{} {description} {} {:08x}", self.ends, bytes.len(), sum()));
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let max = this.world.transfer_len(buf.remaining());
        if max < buf.remaining() {
            let mut few = [0; SHORT_IO_MAX];
            let mut piece = ReadBuf::new(&mut few[..max]);
            ready!(Pin::new(&mut this.stream).poll_read(cx, &mut piece))?;
            buf.put_slice(piece.filled());
        } else {
            ready!(Pin::new(&mut this.stream).poll_read(cx, buf))?;
        }
        if this.peers {
            this.world.maybe_flip_bit(&mut buf.filled_mut()[before..]);
        }
        this.trace_io("read", &buf.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let max = this.world.transfer_len(bytes.len());
        let count = ready!(Pin::new(&mut this.stream).poll_write(cx, &bytes[..max]))?;
        this.trace_io("wrote", &bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
