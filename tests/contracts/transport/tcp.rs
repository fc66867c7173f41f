//! The transport contract over loopback TCP, and TCP-specific tests.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message;
use quorate::platform::env::Entropy;
use quorate::platform::env::{BoxFuture, Env};
use quorate::platform::transport::counters::Stats;
use quorate::platform::transport::frame::{self, FrameKind};
use quorate::platform::transport::handshake::{Greeting, Handshake, HandshakeStep, Role, Secrets};
use quorate::platform::transport::messages::{RefusalCode, Reply};
use quorate::platform::transport::tcp::{LinkEvent, Listener, Net, Stream, TcpConfig, TcpTransport, TokioNet};
use quorate::platform::transport::{CallError, RejectionCause, Transport};
use quorate::protocol::types::StoreId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::suite;
use super::suite::{Echo, Endpoint, TestNetwork, echo_request, echoed, hello};

const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// Loopback, under the host name with which the endpoints call each other.
pub(super) struct Loopback(pub(super) &'static str);

impl TestNetwork for Loopback {
    fn endpoint(&self) -> BoxFuture<'_, Endpoint> {
        Box::pin(async {
            // Disable idle probes, which would mask a missed wake-up.
            let (transport, env) =
                tcp(TcpConfig { idle_probe: Duration::from_secs(3600), ..TcpConfig::default() }).await;
            let address = transport.local_address().unwrap().replace("127.0.0.1", self.0);
            Endpoint { transport: Arc::new(transport), address, env }
        })
    }

    fn crash<'a>(&'a self, endpoint: &'a Endpoint) -> BoxFuture<'a, ()> {
        Box::pin(endpoint.env.tasks.shutdown())
    }

    fn unreachable_address(&self) -> String {
        crate::support::ports::free_addresses(1).remove(0)
    }
}

async fn tcp(config: TcpConfig) -> (TcpTransport, Env) {
    let env = Env::real();
    let config = TcpConfig { listen: Some("127.0.0.1:0".into()), ..config };
    (TcpTransport::bind(env.clone(), Arc::new(TokioNet), config).await.unwrap(), env)
}

async fn serving(n: u128, config: TcpConfig) -> (TcpTransport, String, Arc<Echo>) {
    let (transport, _) = tcp(config).await;
    let address = transport.local_address().unwrap().to_owned();
    let echo = Echo::new();
    transport.serve(hello(n, &address), echo.clone());
    (transport, address, echo)
}

macro_rules! contract {
    ($($check:ident),* $(,)?) => {
        $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $check() {
            suite::$check(&Loopback("127.0.0.1")).await;
        })*
    };
}

contract!(
    call_and_reply,
    concurrent_calls_get_their_own_replies,
    calls_time_out_at_their_deadline,
    wrong_store_id_is_rejected,
    handler_can_reject_a_peer,
    foreign_cluster_is_rejected,
    peer_crash_fails_in_flight_calls,
    unreachable_peer_reports_not_sent,
    large_messages,
    slow_request_does_not_block_others,
    cancelled_calls_release_their_slots,
    updated_hello_keeps_in_flight_calls,
    shutdown,
);

#[tokio::test]
async fn the_whole_suite_on_one_thread() {
    suite::all(&Loopback("127.0.0.1")).await;
}

/// Opens a raw connection and completes the peer handshake.
async fn raw_dialler(address: &str) -> TcpStream {
    raw_dialler_with(address, Secrets::default(), || {}).await
}

/// Completes a handshake with the given secrets, calling `before_proof` between the hello and the proof.
async fn raw_dialler_with(address: &str, secrets: Secrets, before_proof: impl FnOnce()) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let me = Arc::new(hello(77, "raw"));
    let mut handshake =
        Handshake::new(Role::Dialler, me, Arc::new(secrets), [9; 32], Entropy::seeded(9).into(), &Greeting::default())
            .unwrap();
    send(&mut stream, FrameKind::Hello, 0, &handshake.hello()).await;
    let (kind, _, body) = receive(&mut stream).await.unwrap();
    let HandshakeStep::Send(kind, body) = handshake.receive(kind, &body.into()).unwrap() else {
        panic!("a proof is due")
    };
    before_proof();
    send(&mut stream, kind, 0, &body).await;
    let (kind, _, body) = receive(&mut stream).await.unwrap();
    assert!(matches!(handshake.receive(kind, &body.into()), Ok(HandshakeStep::Verified { .. })));
    stream
}

async fn send(stream: &mut TcpStream, kind: FrameKind, id: u64, body: &[u8]) {
    let mut out = Vec::new();
    frame::put(&mut out, kind, false, id, body);
    stream.write_all(&out).await.unwrap();
}

async fn receive(stream: &mut TcpStream) -> std::io::Result<(u8, u64, Vec<u8>)> {
    let mut header = [0; frame::HEADER_LEN];
    stream.read_exact(&mut header).await?;
    let mut body = vec![0; u32::from_be_bytes(header[4..8].try_into().unwrap()) as usize];
    stream.read_exact(&mut body).await?;
    Ok((header[8], u64::from_be_bytes(header[10..].try_into().unwrap()), body))
}

#[tokio::test]
async fn an_unknown_frame_is_answered_and_a_damaged_one_ends_the_connection() {
    let (transport, address, _) = serving(1, TcpConfig::default()).await;
    let mut peer = raw_dialler(&address).await;
    // Frame kind 99 with a valid checksum, as a newer version might send.
    let mut unknown = Vec::new();
    frame::put(&mut unknown, FrameKind::Request, false, 5, b"later");
    unknown[8] = 99;
    let crc = crc32fast::hash(&unknown[4..]);
    unknown[..4].copy_from_slice(&crc.to_be_bytes());
    peer.write_all(&unknown).await.unwrap();
    let (kind, id, body) = receive(&mut peer).await.unwrap();
    assert_eq!((FrameKind::of(kind), id), (Some(FrameKind::Reply), 5));
    let reply = <quorate::platform::transport::messages::Reply as prost::Message>::decode(&body[..]).unwrap();
    assert!(matches!(reply.tell, Some(quorate::platform::transport::messages::ReplyBody::Refused(_))), "{reply:?}");
    // An undecodable request is rejected, and the connection stays open.
    send(&mut peer, FrameKind::Request, 6, &[0xff; 7]).await;
    assert_eq!(receive(&mut peer).await.unwrap().1, 6);
    // A flipped bit.
    let mut damaged = Vec::new();
    frame::put(&mut damaged, FrameKind::Request, false, 7, b"damaged");
    damaged[20] ^= 1;
    peer.write_all(&damaged).await.unwrap();
    assert!(receive(&mut peer).await.is_err(), "the connection is closed");
    let stats = transport.counters().snapshot();
    let expected = Stats { bad_checksums: 1, unknown_frames: 1, malformed_requests: 1, ..stats };
    assert_eq!(stats, expected);
    transport.shutdown().await;
}

#[tokio::test]
async fn unauthenticated_peers_are_limited_to_small_handshake_frames() {
    let (transport, address, echo) = serving(1, TcpConfig::default()).await;
    let mut socket = TcpStream::connect(&address).await.unwrap();
    let mut header = frame::header(FrameKind::Hello, false, 0, &[]);
    header[4..8].copy_from_slice(&(frame::UNAUTHENTICATED_CAP as u32 + 1).to_be_bytes());
    socket.write_all(&header).await.unwrap();
    assert!(receive(&mut socket).await.is_err(), "closed by the header alone");
    // A request before the handshake is over is refused, not served.
    let mut socket = TcpStream::connect(&address).await.unwrap();
    send(&mut socket, FrameKind::Request, 1, &prost::Message::encode_to_vec(&echo_request("x"))).await;
    assert_eq!(FrameKind::of(receive(&mut socket).await.unwrap().0), Some(FrameKind::Refused));
    assert_eq!(echo.handled.load(Ordering::Relaxed), 0);
    let stats = transport.counters().snapshot();
    assert_eq!((stats.bad_frames, stats.rejected_handshakes), (1, 1));
    transport.shutdown().await;
}

#[tokio::test]
async fn cluster_secret_is_required_and_rotates_at_runtime() {
    let build = |secrets: &[&[u8]]| TcpConfig { secrets: Secrets::new(secrets), ..TcpConfig::default() };
    let (a, _, _) = serving(1, build(&[b"old"])).await;
    let (b, address, _) = serving(2, build(&[b"new"])).await;
    let error = a.call(&address, None, echo_request("x"), LONG_TIMEOUT).await.unwrap_err();
    assert!(matches!(&error, CallError::Rejected(why) if why.cause == RejectionCause::Authentication), "{error:?}");
    b.set_secrets(Secrets::new(&[b"new", b"old"]));
    a.set_secrets(Secrets::new(&[b"old", b"new"]));
    let answer = loop {
        match a.call(&address, None, echo_request("x"), LONG_TIMEOUT).await {
            Ok(answer) => break answer,
            // During the reconnect backoff, calls return the last rejection.
            Err(error) => assert!(error.is_definitely_undelivered(), "{error:?}"),
        }
        tokio::task::yield_now().await;
    };
    assert_eq!(echoed(&answer), "x");
    a.shutdown().await;
    b.shutdown().await;
}

#[tokio::test]
async fn peer_is_disconnected_if_its_secret_is_removed_during_the_handshake() {
    let secrets = Secrets::new(&[b"new", b"old"]);
    let (transport, address, _) = serving(1, TcpConfig { secrets, ..TcpConfig::default() }).await;
    let give_up = || transport.set_secrets(Secrets::new(&[b"new"]));
    let mut peer = raw_dialler_with(&address, Secrets::new(&[b"old", b"new"]), give_up).await;
    let (kind, ..) = receive(&mut peer).await.unwrap();
    assert_eq!(FrameKind::of(kind), Some(FrameKind::Goodbye), "the peer must be asked to reconnect");
    transport.shutdown().await;
}

#[tokio::test]
async fn calls_over_the_limits_fail_without_being_sent() {
    let config = TcpConfig { max_in_flight: 10, max_message: 1 << 20, ..TcpConfig::default() };
    let (a, _, _) = serving(1, config.clone()).await;
    let (b, address, echo) = serving(2, config).await;
    echoed(&a.call(&address, None, echo_request("open"), LONG_TIMEOUT).await.unwrap());
    let calls = (0..30).map(|_| a.call(&address, None, echo_request("wait"), Duration::from_millis(200)));
    let answers = futures_util::future::join_all(calls).await;
    let unsent = answers.iter().filter(|answer| matches!(answer, Err(CallError::Busy(_)))).count();
    let late = answers.iter().filter(|answer| matches!(answer, Err(CallError::TimedOut))).count();
    assert_eq!((unsent, late), (20, 10));
    assert_eq!(a.counters().snapshot().in_flight_bound_hits, 20);
    assert_eq!(echo.handled.load(Ordering::Relaxed), 11, "rejected calls must not reach the peer");
    let error = a.call(&address, None, echo_request(vec![0; 2 << 20]), LONG_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, CallError::Busy(_)), "{error:?}");
    a.shutdown().await;
    b.shutdown().await;
}

/// Accepts a connection and completes its handshake.
async fn raw_accept(listener: &TcpListener) -> TcpStream {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut handshake = Handshake::new(
        Role::Listener,
        Arc::new(hello(9, "mute")),
        Arc::default(),
        [1; 32],
        Entropy::seeded(1).into(),
        &Greeting::default(),
    )
    .unwrap();
    for _ in 0..2 {
        let (kind, _, body) = receive(&mut stream).await.unwrap();
        match handshake.receive(kind, &body.into()).unwrap() {
            HandshakeStep::Send(kind, body) => send(&mut stream, kind, 0, &body).await,
            HandshakeStep::Verified { welcome, .. } => send(&mut stream, FrameKind::Proof, 0, &welcome.unwrap()).await,
        }
    }
    stream
}

#[tokio::test]
async fn message_over_64_mib_is_sent_only_to_a_peer_that_accepts_it() {
    let large = || echo_request(vec![7; 65 << 20]);
    let (a, _, _) = serving(1, TcpConfig::default()).await;
    let (b, address, _) = serving(2, TcpConfig::default()).await;
    assert_eq!(echoed(&a.call(&address, None, large(), LONG_TIMEOUT).await.unwrap()).len(), 65 << 20);

    let (small, address, _) = serving(3, TcpConfig { max_message: 64 << 20, ..TcpConfig::default() }).await;
    let refused = a.call(&address, None, large(), LONG_TIMEOUT).await;
    assert!(matches!(&refused, Err(CallError::Busy(why)) if why.contains("limit")), "{:?}", refused.err());
    small.shutdown().await;
    a.shutdown().await;
    b.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_reply_may_outlast_the_deadline_while_it_keeps_arriving() {
    let deadline = Duration::from_secs(3);
    let (a, _, _) = serving(1, TcpConfig::default()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let reply = Reply::refused(RefusalCode::Unknown, "x".repeat(31 << 20)).encode_to_vec();
    let slow_peer = async {
        let mut stream = raw_accept(&listener).await;
        let (_, id, _) = receive(&mut stream).await.unwrap();
        let mut sent = 0;
        for piece in reply.chunks(frame::FRAGMENT_LEN) {
            sent += piece.len();
            if sent > 21 << 20 {
                Env::real().clock.sleep(deadline / 30).await;
            }
            stream.write_all(&frame::header(FrameKind::Reply, sent < reply.len(), id, piece)).await.unwrap();
            stream.write_all(piece).await.unwrap();
        }
        stream
    };
    let (_open, answer) = tokio::join!(slow_peer, a.call(&address, None, echo_request("large"), deadline));
    assert_eq!(answer.err(), None);
    a.shutdown().await;
}

/// Completes handshakes and then neither reads nor writes, like a peer behind a network partition.
async fn unresponsive_peer(listener: TcpListener) {
    let mut open = Vec::new();
    loop {
        open.push(raw_accept(&listener).await);
    }
}

#[tokio::test]
async fn unresponsive_link_is_detected_without_a_socket_error() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let config = TcpConfig { probe_timeout: Duration::from_millis(20), ..TcpConfig::default() };
    let (a, _, _) = serving(1, config).await;
    let downs = Arc::new(AtomicUsize::new(0));
    let seen = downs.clone();
    a.on_link(move |_, event| {
        if matches!(event, LinkEvent::Down(_)) {
            seen.fetch_add(1, Ordering::Relaxed);
        }
    });
    let noticed = async {
        let long = a.call(&address, None, echo_request("long"), LONG_TIMEOUT);
        let short = a.call(&address, None, echo_request("short"), Duration::from_millis(20));
        let (long, short) = tokio::join!(long, short);
        assert_eq!(short.unwrap_err(), CallError::TimedOut);
        assert!(matches!(&long, Err(CallError::Lost(reason)) if reason.contains("silent")), "{long:?}");
    };
    tokio::select! {
        () = unresponsive_peer(listener) => unreachable!(),
        () = noticed => {}
    }
    assert_eq!(a.counters().snapshot().silent_peers, 1);
    a.shutdown().await;
    assert_eq!(downs.load(Ordering::Relaxed), 1, "the link must be reported down once");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn forwarded_write_fails_with_a_lost_machine_but_outlasts_a_paused_process() {
    use quorate::platform::transport::messages::{Request, RequestBody};
    use socket2::{SockFilter, SockRef};

    let (a, _, _) = serving(1, TcpConfig::default()).await;
    let forward = async || {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let write = Request::new(RequestBody::HandedWrite(Default::default()));
        let call = tokio::spawn(a.call(&address, None, write, LONG_TIMEOUT));
        let mut peer = raw_accept(&listener).await;
        let (_, id, _) = receive(&mut peer).await.unwrap();
        (address, call, peer, id)
    };
    let (paused_address, to_paused, mut paused, id) = forward().await;
    let (lost_address, to_lost, lost, _) = forward().await;
    // The program `ret #0` drops every packet before TCP can acknowledge it.
    SockRef::from(&lost).attach_filter(&[SockFilter::new(0x06, 0, 0, 0)]).unwrap();
    for address in [paused_address, lost_address] {
        let heartbeat = a.call(&address, None, echo_request("heartbeat"), Duration::from_millis(500));
        assert_eq!(heartbeat.await.unwrap_err(), CallError::TimedOut);
    }
    let failed = to_lost.await.unwrap();
    assert!(matches!(&failed, Err(CallError::Lost(reason)) if reason.contains("timed out")), "{failed:?}");
    send(&mut paused, FrameKind::Reply, id, &Reply::default().encode_to_vec()).await;
    to_paused.await.unwrap().unwrap();
    a.shutdown().await;
}

#[tokio::test]
async fn corrupt_frame_length_ends_the_connection_although_the_peer_keeps_sending() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let probe = Duration::from_millis(200);
    let (a, _, _) = serving(1, TcpConfig { idle_probe: probe, probe_timeout: probe, ..TcpConfig::default() }).await;
    let peer = async {
        let (mut stream, clock) = (raw_accept(&listener).await, Env::real().clock);
        let (_, id, _) = receive(&mut stream).await.unwrap();
        let mut header = frame::header(FrameKind::Reply, false, id, b"");
        // Adds 8 MiB to the length.
        header[5] ^= 0x80;
        while stream.write_all(&header).await.is_ok() {
            clock.sleep(Duration::from_millis(10)).await;
            header = frame::header(FrameKind::Pong, false, 0, b"");
        }
        std::future::pending().await
    };
    let reply = tokio::select! {
        () = peer => unreachable!(),
        reply = a.call(&address, None, echo_request("hello"), LONG_TIMEOUT) => reply,
    };
    assert!(matches!(&reply, Err(CallError::Lost(reason)) if reason.contains("silent")), "{reply:?}");
    a.shutdown().await;
}

#[tokio::test]
async fn calls_time_out_while_the_send_buffer_is_full() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (a, _, _) = serving(1, TcpConfig::default()).await;
    let clock = Env::real().clock;
    // Larger than the kernel's socket buffers.
    let long = a.call(&address, None, echo_request(vec![0; 48 << 20]), LONG_TIMEOUT);
    let short = async {
        let mut written = 0;
        while written == 0 || written != a.counters().snapshot().bytes_out {
            written = a.counters().snapshot().bytes_out;
            clock.sleep(Duration::from_millis(50)).await;
        }
        for _ in 0..2 {
            let error = a.call(&address, None, echo_request("short"), Duration::from_millis(100)).await.unwrap_err();
            assert_eq!(error, CallError::TimedOut);
        }
    };
    tokio::select! {
        () = unresponsive_peer(listener) => unreachable!(),
        ended = long => panic!("before the short ones: {ended:?}"),
        () = short => {}
    }
    a.shutdown().await;
}

const GAMMA: &str = "gamma:7402";

/// Real sockets with a mock resolver. Connecting to the address "silent" hangs forever.
struct MockResolver(Mutex<Vec<String>>);

impl Net for MockResolver {
    fn bind(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        TokioNet.bind(address)
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        assert_eq!(address, GAMMA);
        let found = self.0.lock().unwrap().clone();
        Box::pin(async move { Ok(found) })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        if address == "silent" { Box::pin(std::future::pending()) } else { TokioNet.connect(address) }
    }
}

/// Real sockets with a resolver that answers once, later than the connect timeout, then fails once, then hangs.
struct FailingResolver(AtomicUsize);

impl Net for FailingResolver {
    fn bind(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        TokioNet.bind(address)
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        let (lookup, address) = (self.0.fetch_add(1, Ordering::Relaxed), address.to_owned());
        Box::pin(async move {
            match lookup {
                0 => Env::real().clock.sleep(TcpConfig::default().connect_timeout * 3 / 2).await,
                1 => return Err(io::Error::other("SERVFAIL")),
                _ => std::future::pending().await,
            }
            Ok(vec![address])
        })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        TokioNet.connect(address)
    }
}

#[tokio::test]
async fn slow_dns_answer_is_awaited_and_outlives_later_failures() {
    let (_peer, address, _) = serving(2, TcpConfig::default()).await;
    let names = Arc::new(FailingResolver(AtomicUsize::new(0)));
    let dialler = TcpTransport::bind(Env::real(), names.clone(), TcpConfig::default()).await.unwrap();
    for _ in 0..4 {
        // Setting the identity forces a new connection.
        dialler.serve(hello(1, "dialler"), Echo::new());
        assert_eq!(echoed(&dialler.call(&address, None, echo_request("x"), LONG_TIMEOUT).await.unwrap()), "x");
    }
    assert_eq!(names.0.load(Ordering::Relaxed), 3, "a hanging lookup must not be repeated");
}

/// Returns a dialler, its mock resolver, the node gamma and gamma's real address.
async fn by_name(leads_to: &[&str]) -> (TcpTransport, Arc<MockResolver>, TcpTransport, String) {
    let names = Arc::new(MockResolver(Mutex::new(leads_to.iter().map(|&to| to.to_owned()).collect())));
    let config = TcpConfig { connect_timeout: Duration::from_secs(1), ..TcpConfig::default() };
    let dialler = TcpTransport::bind(Env::real(), names.clone(), config).await.unwrap();
    dialler.serve(hello(1, "dialler"), Echo::new());
    let (gamma, _) = tcp(TcpConfig::default()).await;
    let address = gamma.local_address().unwrap().to_owned();
    gamma.serve(hello(3, GAMMA), Echo::new());
    (dialler, names, gamma, address)
}

#[tokio::test]
async fn hostname_is_resolved_again_after_reaching_the_wrong_node() {
    let (delta, address_of_delta, _) = serving(2, TcpConfig::default()).await;
    let (dialler, names, gamma, address) = by_name(&[&address_of_delta]).await;
    let gammas = Some(StoreId::from_bits(1003));
    let elsewhere = dialler.call(GAMMA, gammas, echo_request("x"), LONG_TIMEOUT).await.unwrap_err();
    assert!(matches!(&elsewhere, CallError::Rejected(reason) if reason.text.contains("has store")), "{elsewhere:?}");
    *names.0.lock().unwrap() = vec![address];
    let clock = Env::real().clock;
    let answer = loop {
        match dialler.call(GAMMA, gammas, echo_request("x"), LONG_TIMEOUT).await {
            // Still in the reconnect backoff.
            Err(CallError::NotSent(_)) => clock.sleep(Duration::from_millis(5)).await,
            answer => break answer.unwrap(),
        }
    };
    assert_eq!(echoed(&answer), "x");
    // A replaced node has a new store ID at the correct address, so the connection is kept.
    let dials = dialler.counters().snapshot().dials;
    let replaced =
        dialler.call(GAMMA, Some(StoreId::from_bits(666)), echo_request("x"), LONG_TIMEOUT).await.unwrap_err();
    assert!(matches!(replaced, CallError::Rejected(_)), "{replaced:?}");
    assert_eq!(echoed(&dialler.call(GAMMA, gammas, echo_request("y"), LONG_TIMEOUT).await.unwrap()), "y");
    assert_eq!(dialler.counters().snapshot().dials, dials);
    for transport in [dialler, gamma, delta] {
        transport.shutdown().await;
    }
}

#[tokio::test]
async fn connect_tries_the_next_resolved_address_when_one_hangs() {
    let (dialler, names, gamma, address) = by_name(&[]).await;
    *names.0.lock().unwrap() = vec!["silent".into(), address];
    assert_eq!(echoed(&dialler.call(GAMMA, None, echo_request("x"), LONG_TIMEOUT).await.unwrap()), "x");
    dialler.shutdown().await;
    gamma.shutdown().await;
}

#[tokio::test]
async fn the_port_is_free_after_shutdown() {
    let (transport, address, _) = serving(1, TcpConfig::default()).await;
    let peer = raw_dialler(&address).await;
    transport.shutdown().await;
    drop(peer);
    let config = TcpConfig { listen: Some(address), ..TcpConfig::default() };
    let again = TcpTransport::bind(Env::real(), Arc::new(TokioNet), config).await.unwrap();
    again.shutdown().await;
}

/// Dials streams that behave like TLS over a full socket: writes are buffered, and a flush takes many polls.
struct BufferingNet;

impl Net for BufferingNet {
    fn bind(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        TokioNet.bind(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let connecting = TokioNet.connect(address);
        Box::pin(async move {
            let (mut socket, (near, mut far)) = (connecting.await?, tokio::io::duplex(16));
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut far, &mut socket).await });
            Ok(Box::new(tokio::io::BufWriter::new(near)) as Box<dyn Stream>)
        })
    }
}

#[tokio::test]
async fn output_buffered_by_the_stream_is_flushed() {
    let (_server, address, _) = serving(1, TcpConfig::default()).await;
    let caller = TcpTransport::bind(Env::real(), Arc::new(BufferingNet), TcpConfig::default()).await.unwrap();
    caller.serve(hello(2, "caller"), Echo::new());
    let text = "x".repeat(4000);
    let answer = caller.call(&address, None, echo_request(text.clone()), LONG_TIMEOUT).await.unwrap();
    assert_eq!(echoed(&answer), text);
}
