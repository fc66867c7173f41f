//! Tests of the call outcome that each network fault produces.

use std::time::Duration;

use super::*;
use crate::platform::transport::messages::{Heartbeat, Probe, ReplyBody, RequestBody};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Digest, Incarnation, NodeId};
use crate::sim::net::Link;
use crate::sim::time::{SimTime, run};

const SECOND: Duration = Duration::from_secs(1);

/// Handler that records heartbeats and echoes them after a delay.
struct Echo {
    clock: Arc<SimClock>,
    latency: Duration,
    refuses: Option<u128>,
    received: Mutex<Vec<u64>>,
}

impl Handler for Echo {
    fn admit(&self, peer: &Hello) -> Result<(), String> {
        if self.refuses == Some(peer.node.bits()) { Err("not you".to_owned()) } else { Ok(()) }
    }

    fn handle(&self, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply> {
        assert_eq!(from.name, "a");
        let Some(RequestBody::Heartbeat(heartbeat)) = request.ask else {
            return Box::pin(async { Reply::refused(RefusalCode::Unknown, "") });
        };
        self.received.lock().push(heartbeat.wall_ms);
        let latency = self.clock.sleep(self.latency);
        Box::pin(async move {
            latency.await;
            Reply::new(ReplyBody::Alive(heartbeat))
        })
    }
}

fn hello(name: &str, number: u128) -> Hello {
    Hello {
        node: NodeId::from_bits(number),
        store: StoreId::from_bits(number),
        cluster: None,
        incarnation: Incarnation(number),
        generation: 1,
        boot: 1,
        name: name.to_owned(),
        region: String::new(),
        zone: String::new(),
        peer_address: format!("{name}:1"),
        client_address: String::new(),
        protocol: (1, 1),
        settings: 0,
        defaults: String::new(),
    }
}

/// Two processes, `a` (number 1) and `b` (number 2), and their network.
struct Pair {
    time: SimTime,
    net: SimNet,
    a: Arc<SimTransport>,
    b: Arc<SimTransport>,
    clock_b: Arc<SimClock>,
    echo: Arc<Echo>,
    _tasks: Tasks,
}

fn echo(clock: &Arc<SimClock>, latency: Duration, refuses: Option<u128>) -> Arc<Echo> {
    Arc::new(Echo { clock: clock.clone(), latency, refuses, received: Mutex::default() })
}

impl Pair {
    fn new(time: SimTime, seed: u64, base: Link, latency: Duration) -> Self {
        let tasks = Tasks::default();
        let net = SimNet::new(time, seed, base, &tasks);
        let clock_a = SimClock::new(time);
        let clock_b = SimClock::new(time);
        let a = SimTransport::new(&net, clock_a.clone());
        let b = SimTransport::new(&net, clock_b.clone());
        let echo_b = echo(&clock_b, latency, None);
        a.serve(hello("a", 1), echo(&clock_a, latency, None));
        b.serve(hello("b", 2), echo_b.clone());
        Self { time, net, a, b, clock_b, echo: echo_b, _tasks: tasks }
    }

    fn call(&self, number: u64) -> BoxFuture<'static, Result<CallResponse, CallError>> {
        let body = RequestBody::Heartbeat(Heartbeat { wall_ms: number, state: 0, progress: 0 });
        self.a.call("b:1", None, Request::new(body), SECOND)
    }

    fn received(&self) -> Vec<u64> {
        self.echo.received.lock().clone()
    }
}

fn with_pair<F: Future<Output = ()>>(base: Link, latency: Duration, body: impl FnOnce(Pair) -> F) {
    run(1, |time| body(Pair::new(time, 1, base, latency))).unwrap();
}

fn with_reliable_pair(body: impl AsyncFnOnce(Pair)) {
    run(1, |time| body(Pair::new(time, 1, Link::default(), Duration::from_millis(1)))).unwrap();
}

#[test]
fn reply_identifies_responding_node() {
    with_reliable_pair(async |pair| {
        let answer = pair.call(7).await.unwrap();
        assert_eq!(answer.from.name, "b");
        assert_eq!(answer.reply.tell, Some(ReplyBody::Alive(Heartbeat { wall_ms: 7, state: 0, progress: 0 })));
        let probe =
            pair.a.call("b:1", Some(StoreId::from_bits(2)), Request::new(RequestBody::Probe(Probe::default())), SECOND);
        assert_eq!(probe.await.unwrap().reply, Reply::refused(RefusalCode::Unknown, ""));
    });
}

#[test]
fn undelivered_calls_fail_as_not_sent_or_rejected() {
    with_reliable_pair(async |pair| {
        let make_request = || Request::new(RequestBody::Heartbeat(Heartbeat { wall_ms: 1, state: 0, progress: 0 }));
        assert!(
            matches!(pair.a.call("c:1", None, make_request(), SECOND).await, Err(CallError::NotSent(_))),
            "no listener"
        );
        let other = pair.a.call("b:1", Some(StoreId::from_bits(9)), make_request(), SECOND).await;
        assert!(matches!(other, Err(CallError::Rejected(_))), "another store");
        let silent = SimTransport::new(&pair.net, SimClock::new(pair.time));
        assert!(
            matches!(silent.call("b:1", None, make_request(), SECOND).await, Err(CallError::NotSent(_))),
            "not serving yet"
        );
        let clock = SimClock::new(pair.time);
        silent.serve(hello("c", 3), echo(&clock, SECOND, Some(2)));
        assert!(
            matches!(silent.call("b:1", None, make_request(), SECOND).await, Err(CallError::Rejected(_))),
            "c refuses b"
        );
        let refused = SimTransport::new(&pair.net, clock.clone());
        refused.serve(hello("d", 4), echo(&clock, SECOND, Some(1)));
        let refused_by_d = pair.a.call("d:1", None, make_request(), SECOND).await;
        assert_eq!(refused_by_d, Err(CallError::rejected(RejectionCause::Other, "not you")));
        assert_eq!(pair.received(), [0; 0]);
    });
}

#[test]
fn cut_yields_not_sent_before_connecting_and_timeout_after() {
    with_reliable_pair(async |pair| {
        pair.net.cut("a:1", "b:1");
        assert!(matches!(pair.call(1).await, Err(CallError::NotSent(_))));
        pair.net.heal();
        pair.call(2).await.unwrap();
        pair.net.cut("b:1", "a:1");
        assert_eq!(pair.call(3).await, Err(CallError::TimedOut));
        pair.net.heal();
        pair.call(4).await.unwrap();
        assert_eq!(pair.received(), [2, 3, 4], "the timed-out request must still have been handled");
    });
}

#[test]
fn a_held_frame_comes_after_newer_ones() {
    let link = Link { hold: 1.0, ..Link::default() };
    with_pair(link, Duration::ZERO, |pair| async move {
        pair.call(1).await.unwrap();
        pair.net.cut("a:1", "b:1");
        assert_eq!(pair.call(2).await, Err(CallError::TimedOut));
        pair.net.heal();
        pair.call(3).await.unwrap();
        pair.time.sleep(SECOND).await;
        assert_eq!(pair.received(), [1, 3, 2]);
        assert_eq!(pair.net.stats().held, 1);
    });
}

#[test]
fn a_frame_outlives_its_sender_but_not_its_receiver() {
    let link = Link { hold: 1.0, ..Link::default() };
    with_pair(link, Duration::ZERO, |pair| async move {
        pair.call(1).await.unwrap();
        pair.net.partition(&["a:1"], &["b:1"]);
        assert_eq!(pair.call(2).await, Err(CallError::TimedOut));
        pair.net.crash("a:1", CrashKind::PowerCut);
        pair.net.heal();
        pair.time.sleep(SECOND).await;
        assert_eq!(pair.received(), [1, 2]);
    });
    let link = Link { hold: 1.0, ..Link::default() };
    with_pair(link, Duration::ZERO, |pair| async move {
        pair.call(1).await.unwrap();
        pair.net.cut("a:1", "b:1");
        assert_eq!(pair.call(2).await, Err(CallError::TimedOut));
        pair.net.crash("b:1", CrashKind::PowerCut);
        let again = SimTransport::new(&pair.net, pair.clock_b.clone());
        let restarted = echo(&pair.clock_b, Duration::ZERO, None);
        again.serve(hello("b", 2), restarted.clone());
        pair.net.heal();
        pair.time.sleep(SECOND).await;
        assert_eq!((pair.received(), restarted.received.lock().clone()), (vec![1], vec![]));
    });
}

#[test]
fn killing_peer_fails_in_flight_calls() {
    with_pair(Link::default(), Duration::from_millis(100), |pair| async move {
        let killer = async {
            pair.time.sleep(Duration::from_millis(50)).await;
            pair.net.crash("b:1", CrashKind::Killed);
        };
        let (end, ()) = tokio::join!(pair.call(1), killer);
        assert!(matches!(end, Err(CallError::Lost(_))), "{end:?}");
        assert!(pair.time.now() < 60_000, "the call must fail before its deadline");
        assert!(matches!(pair.call(2).await, Err(CallError::NotSent(_))), "the listener is gone");
    });
}

#[test]
fn a_machine_without_power_is_silent_until_it_is_back() {
    with_reliable_pair(async |pair| {
        pair.call(1).await.unwrap();
        pair.net.crash("b:1", CrashKind::PowerCut);
        let before = pair.time.now();
        assert_eq!(pair.call(2).await, Err(CallError::TimedOut), "the connection was already open");
        assert_eq!(pair.time.now() - before, 1_000_000);
        let again = SimTransport::new(&pair.net, pair.clock_b.clone());
        again.serve(hello("b", 2), pair.echo.clone());
        assert!(matches!(pair.call(3).await, Err(CallError::Lost(_))), "the new process does not know the connection");
        pair.call(4).await.unwrap();
        assert_eq!(pair.received(), [1, 4]);
    });
}

#[test]
fn paused_node_handles_requests_only_after_resume() {
    with_reliable_pair(async |pair| {
        pair.call(1).await.unwrap();
        assert!(pair.net.pause("b:1"));
        assert_eq!(pair.call(2).await, Err(CallError::TimedOut));
        assert_eq!(pair.received(), [1]);
        let call = pair.call(3);
        let resume = async {
            pair.time.sleep(Duration::from_millis(500)).await;
            pair.net.resume("b:1");
        };
        let (answer, ()) = tokio::join!(call, resume);
        answer.unwrap();
        assert_eq!(pair.received(), [1, 2, 3], "requests must queue during the pause");
    });
}

#[test]
fn duplicated_request_is_handled_twice_and_answered_once() {
    let link = Link { duplicate: 1.0, ..Link::default() };
    with_pair(link, Duration::ZERO, |pair| async move {
        pair.call(1).await.unwrap();
        pair.time.sleep(SECOND).await;
        assert_eq!(pair.received(), [1, 1]);
    });
}

#[test]
fn frames_stay_in_order_unless_reordering_is_enabled() {
    let order_of = |reorder: f64| {
        let mut received = Vec::new();
        let link = Link { reorder, ..Link::default() };
        with_pair(link, Duration::ZERO, |pair| {
            let received = &mut received;
            async move {
                pair.call(0).await.unwrap();
                let calls: Vec<_> = (1..=20).map(|number| pair.call(number)).collect();
                let tasks = Tasks::default();
                for call in calls {
                    tasks.spawn(async move { drop(call.await) });
                }
                pair.time.sleep(SECOND).await;
                *received = pair.received();
            }
        });
        received
    };
    assert_eq!(order_of(0.0), (0..=20).collect::<Vec<_>>());
    let late = order_of(0.5);
    assert!(late.len() == 21 && !late.is_sorted(), "{late:?}");
}

#[test]
fn new_identity_reopens_connections() {
    with_reliable_pair(async |pair| {
        let serve = async {
            pair.time.sleep(Duration::from_micros(1_500)).await;
            pair.b.serve(Hello { incarnation: Incarnation(77), ..hello("b", 2) }, pair.echo.clone());
        };
        let (in_flight, ()) = tokio::join!(pair.call(1), serve);
        assert_eq!(in_flight.unwrap().from.incarnation, Incarnation(2), "the in-flight call must complete");
        assert_eq!(pair.call(2).await.unwrap().from.incarnation, Incarnation(77));
    });
}

#[test]
fn lost_retire_notice_is_repeated() {
    with_reliable_pair(async |pair| {
        pair.call(1).await.unwrap();
        pair.net.cut("b:1", "a:1");
        pair.b.serve(Hello { incarnation: Incarnation(77), ..hello("b", 2) }, pair.echo.clone());
        pair.time.sleep(SECOND).await;
        pair.net.heal();
        assert_eq!(pair.call(2).await.unwrap().from.incarnation, Incarnation(2));
        assert_eq!(pair.call(3).await.unwrap().from.incarnation, Incarnation(77));
    });
}

#[test]
fn shutdown_fails_in_flight_calls_and_frees_address() {
    with_reliable_pair(async |pair| {
        let stop = async {
            pair.time.sleep(Duration::from_micros(1_500)).await;
            pair.b.shutdown().await;
        };
        let (in_flight, ()) = tokio::join!(pair.call(1), stop);
        assert!(matches!(in_flight, Err(CallError::Lost(_))), "{in_flight:?}");
        assert!(matches!(pair.call(2).await, Err(CallError::NotSent(_))));
        SimTransport::new(&pair.net, pair.clock_b.clone()).serve(hello("b", 2), pair.echo.clone());
    });
}

#[test]
#[should_panic(expected = "two processes cannot listen at b:1")]
fn binding_an_address_twice_panics() {
    with_reliable_pair(async |pair| {
        SimTransport::new(&pair.net, pair.clock_b.clone()).serve(hello("b", 5), pair.echo.clone());
    });
}

#[test]
fn deliveries_are_determined_by_seed() {
    let trace = |seed: u64| -> Digest {
        let link = Link { loss: 0.1, duplicate: 0.1, reorder: 0.3, ..Link::default() };
        run(seed, |time| async move {
            let pair = Pair::new(time, seed, link, Duration::from_millis(3));
            for number in 0..50 {
                drop(pair.call(number).await);
            }
            let stats = pair.net.stats();
            assert!(stats.lost > 0 && stats.duplicated > 0 && stats.late > 0, "{stats:?}");
            pair.net.trace()
        })
        .unwrap()
    };
    assert_eq!(trace(5), trace(5));
    assert_ne!(trace(5), trace(6));
}
