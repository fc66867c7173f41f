//! Test cases that every `Transport` must pass. Implement [`TestNetwork`] and call [`all`].

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate::platform::env::{BoxFuture, Env};
use quorate::platform::transport::messages::{
    CopyStatus, Read, ReadReply, RefusalCode, Reply, ReplyBody, Request, RequestBody, Target,
};
use quorate::platform::transport::{CallError, CallResponse, ForeignNode, Handler, Hello, Transport};
use quorate::protocol::types::{ClusterId, Incarnation, NodeId, StoreId};
use tokio::sync::{Semaphore, watch};

/// A timeout that a successful call never reaches.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);
/// A timeout that tests wait out.
const SHORT_TIMEOUT: Duration = Duration::from_millis(50);

/// A factory for endpoints of the transport under test.
pub(crate) trait TestNetwork: Send + Sync {
    /// Creates an endpoint that has no handler yet.
    fn endpoint(&self) -> BoxFuture<'_, Endpoint>;
    /// Simulates a crash: stops the endpoint's tasks and closes its sockets without a goodbye.
    fn crash<'a>(&'a self, endpoint: &'a Endpoint) -> BoxFuture<'a, ()>;
    /// Returns an address that refuses connections.
    fn unreachable_address(&self) -> String;
}

/// One node's transport.
pub(crate) struct Endpoint {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) address: String,
    pub(crate) env: Env,
}

/// Runs the whole suite, one check after the other.
pub(crate) async fn all(network: &impl TestNetwork) {
    call_and_reply(network).await;
    concurrent_calls_get_their_own_replies(network).await;
    calls_time_out_at_their_deadline(network).await;
    wrong_store_id_is_rejected(network).await;
    handler_can_reject_a_peer(network).await;
    foreign_cluster_is_rejected(network).await;
    peer_crash_fails_in_flight_calls(network).await;
    unreachable_peer_reports_not_sent(network).await;
    large_messages(network).await;
    slow_request_does_not_block_others(network).await;
    cancelled_calls_release_their_slots(network).await;
    updated_hello_keeps_in_flight_calls(network).await;
    shutdown(network).await;
}

/// Builds a handshake greeting with IDs derived from `n`.
pub(crate) fn hello(n: u128, address: &str) -> Hello {
    Hello {
        node: NodeId::from_bits(n),
        store: StoreId::from_bits(n + 1000),
        cluster: None,
        incarnation: Incarnation(n),
        generation: 1,
        boot: n as u64,
        name: format!("n{n}"),
        region: "r".into(),
        zone: "z".into(),
        peer_address: address.into(),
        client_address: address.into(),
        protocol: quorate::platform::transport::handshake::PROTOCOLS,
        settings: 0,
        defaults: String::new(),
    }
}

/// Builds a request that [`Echo`] answers with `text`.
pub(crate) fn echo_request(text: impl Into<Bytes>) -> Request {
    let target = Target { bucket: "b".into(), generation: 0, key: text.into() };
    Request::new(RequestBody::Read(Read { target, have: None, to_mend: false }))
}

/// Extracts the text from an [`Echo`] reply.
pub(crate) fn echoed(answer: &CallResponse) -> Bytes {
    match &answer.reply.tell {
        Some(ReplyBody::Copy(ReadReply { record: Some(record), .. })) => record.clone(),
        other => panic!("no echo: {other:?}"),
    }
}

/// An echo handler. Requests that begin with `wait` block until [`Echo::release`] is called.
pub(crate) struct Echo {
    refuses: Option<String>,
    /// The peer address that this handler treats as a layout member.
    pub(crate) lists: Mutex<Option<String>>,
    /// Nodes of other clusters that tried to connect.
    pub(crate) overheard: Mutex<Vec<ForeignNode>>,
    gate: Arc<Semaphore>,
    entered: Arc<watch::Sender<usize>>,
    pub(crate) handled: Arc<AtomicUsize>,
}

impl Echo {
    pub(crate) fn new() -> Arc<Self> {
        Self::refusing(None)
    }

    fn refusing(refuses: Option<&str>) -> Arc<Self> {
        let entered = Arc::new(watch::Sender::new(0));
        Arc::new(Self {
            refuses: refuses.map(Into::into),
            lists: Mutex::default(),
            overheard: Mutex::default(),
            gate: Arc::new(Semaphore::new(0)),
            entered,
            handled: Arc::default(),
        })
    }

    fn release(&self) {
        self.gate.close();
    }

    async fn entered(&self, n: usize) {
        self.entered.subscribe().wait_for(|seen| *seen >= n).await.unwrap();
    }
}

impl Handler for Echo {
    fn admit(&self, _: &Hello) -> Result<(), String> {
        self.refuses.clone().map_or(Ok(()), Err)
    }

    fn lists(&self, address: &str) -> bool {
        self.lists.lock().unwrap().as_deref() == Some(address)
    }

    fn overhear(&self, foreign_node: &ForeignNode) {
        self.overheard.lock().unwrap().push(foreign_node.clone());
    }

    fn handle(&self, _: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply> {
        let (gate, entered, handled) = (self.gate.clone(), self.entered.clone(), self.handled.clone());
        Box::pin(async move {
            handled.fetch_add(1, Ordering::Relaxed);
            let Some(RequestBody::Read(Read { target, .. })) = request.ask else {
                return Reply::refused(RefusalCode::Unknown, "only reads");
            };
            if target.key.starts_with(b"wait") {
                entered.send_modify(|n| *n += 1);
                // The semaphore has no permits; closing it releases all waiters.
                drop(gate.acquire().await);
            }
            Reply::new(ReplyBody::Copy(ReadReply {
                held: CopyStatus::Object.into(),
                record: Some(target.key),
                epoch: 0,
                sealed: 0,
            }))
        })
    }
}

async fn serving(network: &impl TestNetwork, n: u128, handler: Arc<Echo>) -> Endpoint {
    let endpoint = network.endpoint().await;
    endpoint.transport.serve(hello(n, &endpoint.address), handler);
    endpoint
}

async fn pair(network: &impl TestNetwork) -> (Endpoint, Endpoint, Arc<Echo>) {
    let echo = Echo::new();
    (serving(network, 1, Echo::new()).await, serving(network, 2, echo.clone()).await, echo)
}

async fn close(endpoints: &[&Endpoint]) {
    for endpoint in endpoints {
        endpoint.transport.shutdown().await;
    }
}

/// Retries `attempt` until it returns a value, for up to ten seconds.
async fn until<T>(env: &Env, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    for _ in 0..2000 {
        if let Some(value) = attempt().await {
            return value;
        }
        env.clock.sleep(Duration::from_millis(5)).await;
    }
    panic!("timed out waiting for the condition");
}

async fn joined<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    futures_util::future::join_all(futures).await
}

pub(crate) async fn call_and_reply(network: &impl TestNetwork) {
    let (a, b, _) = pair(network).await;
    let answer = a.transport.call(&b.address, None, echo_request("hello"), LONG_TIMEOUT).await.unwrap();
    assert_eq!(echoed(&answer), "hello");
    assert_eq!(*answer.from, hello(2, &b.address), "the peer's hello arrives whole");
    let back = b.transport.call(&a.address, None, echo_request("back"), LONG_TIMEOUT).await.unwrap();
    assert_eq!((echoed(&back), back.from.node), ("back".into(), NodeId::from_bits(1)));
    close(&[&a, &b]).await;
}

pub(crate) async fn concurrent_calls_get_their_own_replies(network: &impl TestNetwork) {
    let (a, b, echo) = pair(network).await;
    let call = |n: usize| a.transport.call(&b.address, None, echo_request(format!("wait {n}")), LONG_TIMEOUT);
    let calls = joined((0..1000).map(call).collect());
    let release = async {
        echo.entered(1000).await;
        echo.release();
    };
    let (answers, ()) = tokio::join!(calls, release);
    for (n, answer) in answers.iter().enumerate() {
        assert_eq!(echoed(answer.as_ref().unwrap()), format!("wait {n}"), "each gets its own reply");
    }
    close(&[&a, &b]).await;
}

pub(crate) async fn calls_time_out_at_their_deadline(network: &impl TestNetwork) {
    let (a, b, echo) = pair(network).await;
    echoed(&a.transport.call(&b.address, None, echo_request("open"), LONG_TIMEOUT).await.unwrap());
    let before = a.env.clock.now();
    let error = a.transport.call(&b.address, None, echo_request("wait"), SHORT_TIMEOUT).await.unwrap_err();
    assert_eq!(error, CallError::TimedOut);
    assert!(a.env.clock.now().since(before) >= SHORT_TIMEOUT, "the call timed out early");
    echo.release();
    let answer = a.transport.call(&b.address, None, echo_request("after"), LONG_TIMEOUT).await.unwrap();
    assert_eq!(echoed(&answer), "after", "a late reply must not be delivered to another call");
    close(&[&a, &b]).await;
}

pub(crate) async fn wrong_store_id_is_rejected(network: &impl TestNetwork) {
    let (a, b, echo) = pair(network).await;
    let right = Some(StoreId::from_bits(1002));
    assert_eq!(echoed(&a.transport.call(&b.address, right, echo_request("x"), LONG_TIMEOUT).await.unwrap()), "x");
    let invalid = Some(StoreId::from_bits(666));
    let error = a.transport.call(&b.address, invalid, echo_request("y"), LONG_TIMEOUT).await.unwrap_err();
    assert!(matches!(&error, CallError::Rejected(why) if why.text.contains("store")), "{error:?}");
    assert_eq!(echo.handled.load(Ordering::Relaxed), 1, "a rejected call must not reach the peer");
    close(&[&a, &b]).await;
}

pub(crate) async fn handler_can_reject_a_peer(network: &impl TestNetwork) {
    let a = serving(network, 1, Echo::new()).await;
    let strict = Echo::refusing(Some("you are not on the list"));
    let b = serving(network, 2, strict.clone()).await;
    let error = a.transport.call(&b.address, None, echo_request("x"), LONG_TIMEOUT).await.unwrap_err();
    assert!(matches!(&error, CallError::Rejected(why) if why.text.contains("not on the list")), "{error:?}");
    let error = b.transport.call(&a.address, None, echo_request("x"), LONG_TIMEOUT).await.unwrap_err();
    assert!(matches!(&error, CallError::Rejected(why) if why.text.contains("not on the list")), "{error:?}");
    assert_eq!(strict.handled.load(Ordering::Relaxed), 0);
    close(&[&a, &b]).await;
}

/// Checks that nodes of different clusters reject each other, and that the listener learns whether the dialler
/// considers it a member.
pub(crate) async fn foreign_cluster_is_rejected(network: &impl TestNetwork) {
    for listed in [true, false] {
        let (a, b) = (network.endpoint().await, network.endpoint().await);
        let (calling, called) = (Echo::new(), Echo::new());
        *calling.lists.lock().unwrap() = listed.then(|| b.address.clone());
        let hello_at = |n, address: &str| Hello { cluster: Some(ClusterId::from_bits(n)), ..hello(n, address) };
        b.transport.serve(hello_at(2, &b.address), called.clone());
        a.transport.serve(hello_at(1, &a.address), calling.clone());
        let refused = a.transport.call(&b.address, None, echo_request("x"), LONG_TIMEOUT).await.unwrap_err();
        assert!(matches!(&refused, CallError::OtherCluster(reason) if reason.contains("other cluster")), "{refused:?}");
        let dialled = listed.then(|| b.address.clone());
        let cluster = ClusterId::from_bits(1);
        let foreign_node =
            ForeignNode { cluster, name: "n1".into(), address: a.address.clone(), dialled, member_since: None };
        assert_eq!(*called.overheard.lock().unwrap(), [foreign_node]);
        assert_eq!(*calling.overheard.lock().unwrap(), []);
        assert_eq!(called.handled.load(Ordering::SeqCst), 0);
        close(&[&a, &b]).await;
    }
}

pub(crate) async fn peer_crash_fails_in_flight_calls(network: &impl TestNetwork) {
    let (a, b, echo) = pair(network).await;
    let calls =
        (0..20).map(|n| a.transport.call(&b.address, None, echo_request(format!("wait {n}")), LONG_TIMEOUT)).collect();
    let crash = async {
        echo.entered(20).await;
        network.crash(&b).await;
    };
    let before = a.env.clock.now();
    let (answers, ()) = tokio::join!(joined(calls), crash);
    for answer in answers {
        assert!(matches!(answer, Err(CallError::Lost(_))), "{answer:?}");
    }
    assert!(a.env.clock.now().since(before) < LONG_TIMEOUT, "calls must fail before their deadline");
    close(&[&a]).await;
}

pub(crate) async fn unreachable_peer_reports_not_sent(network: &impl TestNetwork) {
    let a = serving(network, 1, Echo::new()).await;
    let error =
        a.transport.call(&network.unreachable_address(), None, echo_request("x"), LONG_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, CallError::NotSent(_)), "{error:?}");
    assert!(error.is_definitely_undelivered());
    close(&[&a]).await;
}

pub(crate) async fn large_messages(network: &impl TestNetwork) {
    let (a, b, _) = pair(network).await;
    let large: Bytes = (0..6usize << 20).map(|n| ((n * 31) >> 3) as u8).collect::<Vec<_>>().into();
    let calls = (0..3).map(|_| a.transport.call(&b.address, None, echo_request(large.clone()), LONG_TIMEOUT)).collect();
    let small =
        (0..50).map(|n| a.transport.call(&b.address, None, echo_request(format!("{n}")), LONG_TIMEOUT)).collect();
    let (calls, small) = tokio::join!(joined(calls), joined(small));
    for answer in calls {
        assert!(echoed(&answer.unwrap()) == large, "6 MiB there and back, unchanged");
    }
    for (n, answer) in small.into_iter().enumerate() {
        assert_eq!(echoed(&answer.unwrap()), format!("{n}"));
    }
    close(&[&a, &b]).await;
}

pub(crate) async fn slow_request_does_not_block_others(network: &impl TestNetwork) {
    let (a, b, echo) = pair(network).await;
    let slow = a.transport.call(&b.address, None, echo_request("wait"), LONG_TIMEOUT);
    let quick = async {
        echo.entered(1).await;
        let answer = a.transport.call(&b.address, None, echo_request("quick"), LONG_TIMEOUT).await.unwrap();
        echo.release();
        echoed(&answer)
    };
    let (slow, quick) = tokio::join!(slow, quick);
    assert_eq!((echoed(&slow.unwrap()), quick), ("wait".into(), "quick".into()));
    close(&[&a, &b]).await;
}

pub(crate) async fn cancelled_calls_release_their_slots(network: &impl TestNetwork) {
    let (a, b, echo) = pair(network).await;
    // Cancel more unanswered calls in total than the in-flight limit allows.
    for round in 0..12 {
        let calls = joined(
            (0..1000)
                .map(|n| a.transport.call(&b.address, None, echo_request(format!("wait {n}")), LONG_TIMEOUT))
                .collect(),
        );
        tokio::select! {
            biased;
            _ = calls => panic!("blocked calls must not complete"),
            () = echo.entered((round + 1) * 300) => {}
        }
    }
    echo.release();
    let answer = a.transport.call(&b.address, None, echo_request("after"), LONG_TIMEOUT).await;
    assert_eq!(echoed(&answer.unwrap()), "after");
    close(&[&a, &b]).await;
}

pub(crate) async fn updated_hello_keeps_in_flight_calls(network: &impl TestNetwork) {
    let (a, b, echo) = pair(network).await;
    let in_flight = a.transport.call(&b.address, None, echo_request("wait"), LONG_TIMEOUT);
    let change = async {
        echo.entered(1).await;
        let newer = Hello { generation: 2, ..hello(2, &b.address) };
        b.transport.serve(newer, echo.clone());
        let seen = until(&a.env, async || {
            let answer = a.transport.call(&b.address, None, echo_request("who"), LONG_TIMEOUT).await.ok()?;
            (answer.from.generation == 2).then_some(answer)
        });
        assert_eq!(echoed(&seen.await), "who");
        echo.release();
    };
    let (in_flight, ()) = tokio::join!(in_flight, change);
    assert_eq!(echoed(&in_flight.unwrap()), "wait", "an in-flight call must still be answered");
    close(&[&a, &b]).await;
}

pub(crate) async fn shutdown(network: &impl TestNetwork) {
    let (a, b, echo) = pair(network).await;
    let in_flight = a.transport.call(&b.address, None, echo_request("wait"), LONG_TIMEOUT);
    let stop = async {
        echo.entered(1).await;
        a.transport.shutdown().await;
    };
    let (in_flight, ()) = tokio::join!(in_flight, stop);
    assert!(matches!(in_flight, Err(CallError::Lost(_))), "{in_flight:?}");
    a.transport.serve(hello(1, &a.address), echo.clone());
    let later = a.transport.call(&b.address, None, echo_request("x"), LONG_TIMEOUT).await;
    assert!(matches!(later, Err(CallError::NotSent(_))), "{later:?}");
    let gone = until(&b.env, async || b.transport.call(&a.address, None, echo_request("x"), LONG_TIMEOUT).await.err());
    assert!(gone.await.is_definitely_undelivered());
    close(&[&b]).await;
    // Finished tasks are removed asynchronously, so poll until none remain.
    until(&a.env, async || a.env.tasks.is_empty().then_some(())).await;
    until(&b.env, async || b.env.tasks.is_empty().then_some(())).await;
}
