//! Fault injection tests, run over a transport that records requests.

use super::*;
use crate::platform::transport::messages::{LastRunReply, LastRunRequest, ReplyBody, RequestBody};
use crate::protocol::types::{Incarnation, NodeId};

const DEADLINE: Duration = Duration::from_millis(30);

/// Transport that records each request's `head` and replies immediately.
#[derive(Default)]
struct RecordingTransport {
    seen: Mutex<Vec<u64>>,
    handler: Mutex<Option<Arc<dyn Handler>>>,
}

impl Transport for RecordingTransport {
    fn serve(&self, _: Hello, handler: Arc<dyn Handler>) {
        *self.handler.lock() = Some(handler);
    }

    fn call(
        &self,
        _: &str,
        _: Option<StoreId>,
        request: Request,
        _: Duration,
    ) -> BoxFuture<'static, Result<CallResponse, CallError>> {
        self.seen.lock().push(request.head);
        Box::pin(async {
            Ok(CallResponse {
                from: Arc::new(hello()),
                reply: Reply::new(ReplyBody::Recalled(LastRunReply::default())),
            })
        })
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

struct AcceptAllHandler;

impl Handler for AcceptAllHandler {
    fn admit(&self, _: &Hello) -> Result<(), String> {
        Ok(())
    }

    fn handle(&self, _: Arc<Hello>, _: Request) -> BoxFuture<'static, Reply> {
        Box::pin(async { Reply::new(ReplyBody::Recalled(LastRunReply::default())) })
    }
}

fn hello() -> Hello {
    Hello {
        node: NodeId::from_bits(1),
        store: StoreId::from_bits(1),
        cluster: None,
        incarnation: Incarnation(1),
        generation: 1,
        boot: 1,
        name: "n".into(),
        region: String::new(),
        zone: String::new(),
        peer_address: "peer".into(),
        client_address: String::new(),
        protocol: (1, 1),
        settings: 0,
        defaults: String::new(),
    }
}

fn request(head: u64) -> Request {
    Request { head, budget_us: 1000, ..Request::new(RequestBody::Recall(LastRunRequest { remember: false })) }
}

fn faulty() -> (FaultyTransport, Arc<RecordingTransport>) {
    let notes = Arc::new(RecordingTransport::default());
    (FaultyTransport::new(Env::real(), notes.clone()), notes)
}

async fn seen(notes: &RecordingTransport, n: usize) -> Vec<u64> {
    while notes.seen.lock().len() < n {
        tokio::task::yield_now().await;
    }
    notes.seen.lock().clone()
}

#[tokio::test]
async fn outbound_cut_drops_request_and_inbound_cut_drops_reply() {
    let (faults, notes) = faulty();
    faults.set("peer", LinkFault { cut_to: true, ..LinkFault::default() });
    assert_eq!(faults.call("peer", None, request(1), DEADLINE).await, Err(CallError::TimedOut));
    assert!(notes.seen.lock().is_empty());
    faults.set("peer", LinkFault { cut_from: true, ..LinkFault::default() });
    assert_eq!(faults.call("peer", None, request(2), DEADLINE).await, Err(CallError::TimedOut));
    assert_eq!(*notes.seen.lock(), [2]);
    assert!(faults.call("other", None, request(3), DEADLINE).await.is_ok(), "other peers must be unaffected");
    faults.heal();
    assert!(faults.call("peer", None, request(4), DEADLINE).await.is_ok());
}

#[tokio::test]
async fn duplicates_arrive_twice_and_are_answered_once() {
    let (faults, notes) = faulty();
    faults.set("peer", LinkFault { duplicate: 1.0, ..LinkFault::default() });
    assert!(faults.call("peer", None, request(1), DEADLINE).await.is_ok());
    assert_eq!(seen(&notes, 2).await, [1, 1]);
}

#[tokio::test]
async fn held_requests_arrive_after_newer_ones() {
    let (faults, notes) = faulty();
    faults.set("peer", LinkFault { hold: 1.0, ..LinkFault::default() });
    assert_eq!(faults.call("peer", None, request(1), DEADLINE).await, Err(CallError::TimedOut));
    assert_eq!(faults.call("peer", None, request(2), DEADLINE).await, Err(CallError::TimedOut));
    faults.shared.rules().faults.clear();
    assert!(faults.call("peer", None, request(3), DEADLINE).await.is_ok());
    assert_eq!(faults.returned(), 0);
    faults.heal();
    assert_eq!(seen(&notes, 3).await, [3, 2, 1]);
    assert_eq!(faults.returned(), 2);
}

#[tokio::test]
async fn held_requests_are_bounded() {
    let (faults, notes) = faulty();
    faults.set("peer", LinkFault { hold: 1.0, ..LinkFault::default() });
    let calls = (0..2 * MAX_HELD as u64).map(|n| faults.call("peer", None, request(n), DEADLINE));
    futures_util::future::join_all(calls).await;
    faults.heal();
    assert_eq!(seen(&notes, MAX_HELD).await.len(), MAX_HELD);
}

#[tokio::test]
async fn delay_counts_against_the_deadline() {
    let (faults, _) = faulty();
    faults.set("peer", LinkFault { delay: DEADLINE * 2, ..LinkFault::default() });
    assert_eq!(faults.call("peer", None, request(1), DEADLINE).await, Err(CallError::TimedOut));
}

#[tokio::test]
async fn cut_also_drops_inbound_requests() {
    let (faults, notes) = faulty();
    faults.serve(hello(), Arc::new(AcceptAllHandler));
    let handler = notes.handler.lock().clone().unwrap();
    let done = Reply::new(ReplyBody::Recalled(LastRunReply::default()));
    assert_eq!(handler.handle(Arc::new(hello()), request(1)).await, done);
    faults.set("peer", LinkFault::cut());
    let reply = handler.handle(Arc::new(hello()), request(1)).await;
    assert!(matches!(reply.tell, Some(ReplyBody::Refused(_))), "not handled: {reply:?}");
}

#[tokio::test]
async fn pause_suspends_requests_until_resume() {
    let (faults, notes) = faulty();
    faults.serve(hello(), Arc::new(AcceptAllHandler));
    let handler = notes.handler.lock().clone().unwrap();
    faults.pause(true);
    assert_eq!(faults.call("peer", None, request(1), DEADLINE).await, Err(CallError::TimedOut));
    assert!(notes.seen.lock().is_empty(), "the request must not be sent while paused");
    let mut call = handler.handle(Arc::new(hello()), request(2));
    assert!(Env::real().timeout(DEADLINE, &mut call).await.is_err());
    faults.pause(false);
    assert_eq!(call.await, Reply::new(ReplyBody::Recalled(LastRunReply::default())));
    assert!(faults.call("peer", None, request(3), DEADLINE).await.is_ok());
}
