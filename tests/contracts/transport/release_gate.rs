//! The release gate (I-RELEASE), against peers that offer the protocol versions of earlier releases.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message;
use quorate::platform::env::{BoxFuture, Env};
use quorate::platform::transport::handshake::{PREVIOUS_PROTOCOL, PROTOCOLS};
use quorate::platform::transport::messages::{
    Named, Read, ReadReply, RefusalCode, Reply, ReplyBody, Request, RequestBody, Target,
};
use quorate::platform::transport::tcp::{TcpConfig, TcpTransport, TokioNet};
use quorate::platform::transport::{CallError, Handler, Hello, RejectionCause, Transport};
use quorate::protocol::types::StoreId;

use super::suite::{Echo, echo_request, hello};

const TIMEOUT: Duration = Duration::from_secs(60);
const CURRENT_STORE: StoreId = StoreId::from_bits(1001);

/// Answers the query for its release as it is told to, and echoes other requests.
pub(super) struct EarlierNode {
    release: Mutex<Result<&'static str, RefusalCode>>,
    queries: AtomicUsize,
    echo: Arc<Echo>,
}

impl EarlierNode {
    pub(super) fn new(release: Result<&'static str, RefusalCode>) -> Arc<Self> {
        Arc::new(Self { release: release.into(), queries: 0.into(), echo: Echo::new() })
    }
}

impl Handler for EarlierNode {
    fn admit(&self, _: &Hello) -> Result<(), String> {
        Ok(())
    }

    fn handle(&self, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply> {
        if !matches!(&request.ask, Some(RequestBody::ReadKept(read)) if read.target.bucket == "/join.release") {
            return self.echo.handle(from, request);
        }

        self.queries.fetch_add(1, Ordering::Relaxed);
        let reply = match *self.release.lock().unwrap() {
            // A release refuses the queries of a member that has moved.
            _ if from.store == CURRENT_STORE => Reply::refused(RefusalCode::Ended, "it has another address"),
            Ok(release) => {
                let record = Some(release.to_owned().encode_to_vec().into());
                Reply::new(ReplyBody::Copy(ReadReply { record, ..ReadReply::default() }))
            }
            Err(code) => Reply::refused(code, "no release"),
        };
        Box::pin(std::future::ready(reply))
    }
}

struct Side {
    transport: TcpTransport,
    hello: Hello,
}

impl Side {
    async fn bind(number: u128, protocol: (u16, u16)) -> Self {
        let config = TcpConfig {
            listen: Some("127.0.0.1:0".into()),
            backoff: (Duration::ZERO, Duration::ZERO),
            ..TcpConfig::default()
        };
        let transport = TcpTransport::bind(Env::real(), Arc::new(TokioNet), config).await.unwrap();
        let hello = Hello { protocol, ..hello(number, transport.local_address().unwrap()) };
        Self { transport, hello }
    }

    async fn call(&self, other: &Self) -> Result<(), CallError> {
        let address = other.transport.local_address().unwrap();
        self.transport.call(address, None, echo_request("x"), TIMEOUT).await.map(drop)
    }
}

/// A node of this release and one of an earlier release.
struct Pair {
    current: Side,
    current_handler: Arc<Echo>,
    earlier: Side,
    earlier_handler: Arc<EarlierNode>,
}

impl Pair {
    async fn start(newest_protocol: u16, release: Result<&'static str, RefusalCode>) -> Self {
        let pair = Self {
            current: Side::bind(1, PROTOCOLS).await,
            current_handler: Echo::new(),
            earlier: Side::bind(2, (1, newest_protocol)).await,
            earlier_handler: EarlierNode::new(release),
        };
        assert_eq!(pair.current.hello.store, CURRENT_STORE);
        pair.serve();
        pair
    }

    /// Presents each side's hello, on new connections.
    fn serve(&self) {
        self.current.transport.serve(self.current.hello.clone(), self.current_handler.clone());
        self.earlier.transport.serve(self.earlier.hello.clone(), self.earlier_handler.clone());
    }

    /// Calls each side from the other.
    async fn calls(&self) -> [Result<(), CallError>; 2] {
        [self.earlier.call(&self.current).await, self.current.call(&self.earlier).await]
    }

    fn served_requests(&self) -> usize {
        [&self.current_handler, &self.earlier_handler.echo].iter().map(|it| it.handled.load(Ordering::Relaxed)).sum()
    }

    fn set_release(&self, release: Result<&'static str, RefusalCode>) {
        *self.earlier_handler.release.lock().unwrap() = release;
    }
}

fn assert_too_old(result: Result<(), CallError>) {
    let Err(CallError::Rejected(rejection)) = result else { panic!("{result:?}") };
    assert_eq!(rejection.cause, RejectionCause::OldRelease, "{rejection}");
    assert!(["to 0.8 first", "stop all nodes"].iter().all(|way| rejection.text.contains(way)), "{rejection}");
}

#[tokio::test]
async fn previous_release_is_served_and_asked_once_for_each_process() {
    let pair = Pair::start(PREVIOUS_PROTOCOL, Ok("0.8")).await;
    for _ in 0..3 {
        assert_eq!(pair.calls().await, [Ok(()), Ok(())]);
        pair.serve();
    }
    assert_eq!(pair.earlier_handler.queries.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn named_messages_are_converted_only_on_connections_to_the_previous_release() {
    let pair = Pair::start(PREVIOUS_PROTOCOL, Ok("0.8")).await;
    let other = Side::bind(3, PROTOCOLS).await;
    other.transport.serve(other.hello.clone(), EarlierNode::new(Ok("0.9")));
    let reply_to = async |from: &Side, to: &Side, body: RequestBody| {
        let address = to.transport.local_address().unwrap();
        from.transport.call(address, None, Request::new(body), TIMEOUT).await.unwrap().reply.tell.unwrap()
    };

    // An `EarlierNode` answers only the old form of this message.
    let named = RequestBody::Named(Named { name: "join.release".into(), ..Named::default() });
    let release = ReplyBody::Named("0.8".to_owned().encode_to_vec().into());
    assert_eq!(reply_to(&other, &pair.earlier, named.clone()).await, release);
    assert!(matches!(reply_to(&pair.current, &other, named).await, ReplyBody::Refused(_)));

    // The handler of `current` refuses every hint read, so a reply comes from the connection.
    let target = Target { bucket: "/atomic.supported".into(), ..Target::default() };
    let probe = RequestBody::ReadKept(Read { target, ..Read::default() });
    assert!(matches!(reply_to(&pair.earlier, &pair.current, probe.clone()).await, ReplyBody::Copy(_)));
    assert!(matches!(reply_to(&other, &pair.current, probe).await, ReplyBody::Refused(_)));
}

#[tokio::test]
async fn older_releases_are_refused_in_both_directions() {
    for release in [Ok("0.7"), Ok("0.6"), Err(RefusalCode::Unknown)] {
        let pair = Pair::start(PREVIOUS_PROTOCOL, release).await;
        pair.calls().await.into_iter().for_each(assert_too_old);
        assert_eq!(pair.served_requests(), 0, "{release:?}");
    }

    let pair = Pair::start(1, Err(RefusalCode::Unknown)).await;
    let [called, calling] = pair.calls().await;
    assert_too_old(called);
    assert!(matches!(calling, Err(CallError::Rejected(it)) if it.cause == RejectionCause::OldRelease));
    assert_eq!(pair.served_requests(), 0);
}

#[tokio::test]
async fn unknown_release_is_neither_served_nor_rejected() {
    for release in [Err(RefusalCode::Stopping), Ok("unreadable")] {
        let pair = Pair::start(PREVIOUS_PROTOCOL, release).await;
        for result in pair.calls().await {
            assert!(matches!(result, Err(CallError::NotSent(_))), "{result:?}");
        }
        assert_eq!(pair.served_requests(), 0);

        pair.set_release(Ok("0.8"));
        assert_eq!(pair.calls().await, [Ok(()), Ok(())]);
    }
}

#[tokio::test]
async fn downgraded_peer_is_asked_again() {
    let mut pair = Pair::start(PREVIOUS_PROTOCOL, Ok("0.8")).await;
    assert_eq!(pair.calls().await, [Ok(()), Ok(())]);

    pair.set_release(Ok("0.7"));
    pair.earlier.hello.boot += 1;
    pair.serve();
    pair.calls().await.into_iter().for_each(assert_too_old);
}

#[tokio::test]
async fn answer_of_another_process_at_the_advertised_address_does_not_count() {
    let pair = Pair::start(PREVIOUS_PROTOCOL, Ok("0.8")).await;
    let mut caller = Side::bind(3, (1, PREVIOUS_PROTOCOL)).await;
    caller.hello.peer_address.clone_from(&pair.earlier.hello.peer_address);
    caller.transport.serve(caller.hello.clone(), Echo::new());

    assert!(matches!(caller.call(&pair.current).await, Err(CallError::NotSent(_))));
    assert_eq!(pair.served_requests(), 0);
}
