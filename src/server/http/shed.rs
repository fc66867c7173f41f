//! Load shedding ahead of the HTTP stack.
//!
//! Most of the cost of rejecting a request is HTTP processing: header maps, body and future, all on a connection that
//! is cold in the CPU cache. This socket wrapper inspects bytes on their way to hyper. If a complete object request
//! arrives while the node is overloaded, the wrapper writes the 503 itself and hyper never sees the request.
//!
//! This requires knowing exactly where requests start, since one spurious response would misalign all later ones. The
//! wrapper uses hyper's own parser, and on any ambiguity (a fragmented head, a body of unknown length, pipelining) it
//! leaves the rest of the connection to hyper. Rejections then merely cost more.
//!
//! The wrapper is also the only place that can detect a `#` in a request target. hyper truncates the target there, so a
//! write to an unescaped `order#1` would go to `order`. See [`Shed::scan_for_fragment`].

use std::io::{self, ErrorKind, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use httparse::{Request, Status};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::head_timer::HeadTimer;
use super::kv::ShedRequest;
use super::routes::Routes;
use crate::platform::env::{BoxFuture, Clock};
use crate::server::listener::connections::Connection;

/// Same as hyper's header count limit.
const MAX_HEADERS: usize = 100;

/// Position of the client's next byte in the request stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StreamPosition {
    /// The start of a request.
    Head,
    /// Inside the body of a request passed to hyper, with this many bytes left.
    Body(u64),
    /// Request boundaries are no longer tracked.
    Unknown,
}

/// Progress of scanning a request line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RequestLineState {
    /// No bytes seen yet.
    Nothing,
    /// Inside the method.
    Method,
    /// Inside the target.
    Target,
    /// Past the target. Holds the response count at that time; the next request line follows one more response.
    Read(u64),
}

/// Socket wrapper that rejects object requests under overload and passes everything else to hyper.
pub(super) struct Shed<Io> {
    io: Io,
    connection: Arc<Connection>,
    routes: Arc<Routes>,
    clock: Arc<dyn Clock>,
    heads: HeadTimer,
    next: StreamPosition,
    line: RequestLineState,
    /// Number of responses hyper has flushed. Equals `due`, the number of requests passed to it, when hyper is idle.
    answered: u64,
    due: u64,
    late: Option<Box<DelayedRejection>>,
    /// The pending rejection response, of which `written` bytes have been sent.
    text: Vec<u8>,
    written: usize,
}

/// A rejection delayed to slow down a client that retries too fast.
struct DelayedRejection {
    refused: ShedRequest,
    wait: BoxFuture<'static, ()>,
}

impl<Io> Shed<Io> {
    /// Wraps a connection's socket. `heads` is its header timer, which must be restarted after each shed request.
    pub(super) fn new(
        io: Io,
        connection: Arc<Connection>,
        routes: Arc<Routes>,
        clock: Arc<dyn Clock>,
        heads: HeadTimer,
    ) -> Self {
        let next = if routes.serves_objects() { StreamPosition::Head } else { StreamPosition::Unknown };
        let line = RequestLineState::Nothing;
        let late = None;
        let text = Vec::new();
        Self { io, connection, routes, clock, heads, next, line, answered: 0, due: 0, late, text, written: 0 }
    }

    /// Returns true if `bytes` are a complete request that has been rejected. Otherwise they must be passed to hyper.
    fn try_shed(&mut self, bytes: &[u8]) -> bool {
        let received = bytes.len() as u64;
        match self.next {
            StreamPosition::Head if received > 0 => {}
            StreamPosition::Body(left) => {
                self.next = position_after(received, left);
                return false;
            }
            _ => return false,
        }
        let head = if self.answered == self.due { Head::read(bytes) } else { None };
        let Some(head) = head else {
            self.next = StreamPosition::Unknown;
            return false;
        };

        // If part of the body is still to come, leave the request to hyper.
        let refused = if received == head.length { self.routes.try_shed(head.method, head.target) } else { None };
        let Some(refused) = refused else {
            self.next = position_after(received, head.length);
            self.due += 1;
            return false;
        };

        match self.connection.rejection_delay(refused.received_at()) {
            Some(early) => {
                let max_delay = refused.max_delay(head.target).min(self.heads.head_time() * 2 / 3);
                self.connection.mark_slow_response();
                self.heads.restart();
                self.late = Some(Box::new(DelayedRejection { wait: self.clock.sleep(early.min(max_delay)), refused }));
            }
            None => self.queue_rejection(&refused),
        }
        true
    }

    /// Scans bytes passed to hyper for a `#` in the request target.
    ///
    /// Scans only while no request is in progress, so it misses pipelined requests and those directly after an unread
    /// chunked body. Other bytes that arrive then (the rest of a head or of such a body) do not look like a method and
    /// a path.
    fn scan_for_fragment(&mut self, bytes: &[u8]) {
        let answers = self.connection.response_count();
        if self.line == RequestLineState::Read(answers) || self.connection.is_busy() {
            return;
        }

        let mut rest = bytes.iter();
        if self.line != RequestLineState::Target {
            let mut method = self.line == RequestLineState::Method;
            let first = rest.find(|byte| {
                method |= byte.is_ascii_uppercase();
                !(byte.is_ascii_uppercase() || byte.is_ascii_whitespace())
            });
            self.line = if method && first.is_none() { RequestLineState::Method } else { RequestLineState::Nothing };
            if !method || first != Some(&b'/') {
                return;
            }
        }

        let rest = rest.as_slice();
        self.line = match memchr::memchr3(b'#', b' ', b'\n', rest) {
            None => RequestLineState::Target,
            Some(end) => {
                if rest[end] == b'#' {
                    self.connection.mark_malformed();
                }
                RequestLineState::Read(answers)
            }
        };
    }

    fn queue_rejection(&mut self, refused: &ShedRequest) {
        self.connection.record_rejection(self.clock.now());
        self.text = self.routes.own_addresses(self.connection.local).add_to_rendered(refused.render());
        self.written = 0;
        self.connection.mark_idle();
        self.heads.restart();
    }
}

/// Returns the stream position after `received` of `all` remaining request bytes.
fn position_after(received: u64, all: u64) -> StreamPosition {
    match all.checked_sub(received) {
        Some(0) => StreamPosition::Head,
        Some(left) => StreamPosition::Body(left),
        // The next request is pipelined.
        None => StreamPosition::Unknown,
    }
}

impl<Io: AsyncWrite + Unpin> Shed<Io> {
    /// Writes the pending rejection, if any. With `now`, skips its delay.
    fn poll_refusal(&mut self, cx: &mut Context<'_>, now: bool) -> Poll<io::Result<()>> {
        if let Some(late) = &mut self.late {
            if !now {
                ready!(late.wait.as_mut().poll(cx));
            }
            if let Some(late) = self.late.take() {
                self.queue_rejection(&late.refused);
            }
        }
        while let Some(rest @ [_, ..]) = self.text.get(self.written..) {
            match ready!(Pin::new(&mut self.io).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                wrote => self.written += wrote,
            }
        }
        if self.written > 0 {
            ready!(Pin::new(&mut self.io).poll_flush(cx))?;
            self.text = Vec::new();
            self.written = 0;
        }
        Poll::Ready(Ok(()))
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> AsyncRead for Shed<Io> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            ready!(this.poll_refusal(cx, false))?;
            let before = into.filled().len();
            ready!(Pin::new(&mut this.io).poll_read(cx, into))?;
            let received = into.filled().get(before..).unwrap_or_default();
            let body = if let StreamPosition::Body(left) = this.next {
                usize::try_from(left).unwrap_or(usize::MAX)
            } else {
                0
            };
            if !this.try_shed(received) {
                // Skip the rest of the previous body before scanning for a request line.
                if let Some(beyond @ [_, ..]) = received.get(body..) {
                    this.scan_for_fragment(beyond);
                }
                return Poll::Ready(Ok(()));
            }
            into.set_filled(before);
        }
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for Shed<Io> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_refusal(cx, true))?;
        Pin::new(&mut this.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_refusal(cx, true))?;
        Pin::new(&mut this.io).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    /// Records that hyper has written all its pending responses, which is when it flushes.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(Pin::new(&mut this.io).poll_flush(cx))?;
        this.answered = this.connection.response_count();
        this.connection.mark_flushed();
        Poll::Ready(Ok(()))
    }

    /// Sends any delayed rejection before closing.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_refusal(cx, true))?;
        Pin::new(&mut this.io).poll_shutdown(cx)
    }
}

/// A request head whose framing is unambiguous.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Head<'a> {
    method: &'a str,
    target: &'a str,
    /// Bytes of the request, its body included.
    length: u64,
}

impl<'a> Head<'a> {
    /// Parses a head. Returns `None` if it is incomplete or its framing is ambiguous.
    fn read(bytes: &'a [u8]) -> Option<Self> {
        let mut headers = [const { MaybeUninit::uninit() }; MAX_HEADERS];
        let mut request = Request::new(&mut []);
        let Ok(Status::Complete(length)) = request.parse_with_uninit_headers(bytes, &mut headers) else { return None };

        let mut body = None;
        for header in request.headers.iter() {
            let has_name = |name: &str| header.name.eq_ignore_ascii_case(name);
            if has_name("content-length") {
                if body.is_some() {
                    return None;
                }
                body = Some(decimal(header.value)?);
            } else if has_name("transfer-encoding")
                || has_name("expect")
                || has_name("upgrade")
                || (has_name("connection") && !header.value.eq_ignore_ascii_case(b"keep-alive"))
            {
                return None;
            }
        }

        let method = request.method?;
        let target = request.path?;
        let length = (length as u64).checked_add(body.unwrap_or(0))?;
        (request.version == Some(1)).then_some(Self { method, target, length })
    }
}

/// Parses a number that consists only of digits.
fn decimal(text: &[u8]) -> Option<u64> {
    let digits = std::str::from_utf8(text).ok().filter(|text| text.bytes().all(|digit| digit.is_ascii_digit()))?;
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::task::Waker;
    use std::time::Duration;

    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use proptest::prelude::*;
    use proptest::sample::Index;
    use tokio::runtime::{Builder, Runtime};

    use super::*;
    use crate::kv::mock::MockKv;
    use crate::kv::{Kv, WriteOptions};
    use crate::node::Node;
    use crate::platform::env::Env;
    use crate::protocol::types::sync::Mutex;
    use crate::protocol::types::{Bucket, Key, ObjectId};
    use crate::server::http::guarded_body::GuardedBody;
    use crate::server::http::{Api, RequestLimits, client_router};
    use crate::server::listener::connections::Connections;

    /// Fake client socket that sends scripted chunks and records the responses.
    struct Client {
        pieces: VecDeque<Piece>,
        node: Node,
        output: Arc<Mutex<Vec<u8>>>,
        all: usize,
        /// Pseudo-random limit on the bytes accepted per write.
        write_limit: usize,
        waits: Option<Waker>,
    }

    struct Piece {
        bytes: Vec<u8>,
        /// Number of responses to wait for before sending this chunk.
        after: usize,
        /// Whether the node is overloaded from this chunk on.
        behind: bool,
    }

    impl AsyncRead for Client {
        fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            let this = self.get_mut();
            let output = parse_responses(&this.output.lock()).len();
            match this.pieces.front_mut() {
                Some(piece) if output >= piece.after => {
                    this.node.set_overloaded(piece.behind);
                    let size = piece.bytes.len().min(into.remaining());
                    into.put_slice(&piece.bytes.drain(..size).collect::<Vec<_>>());
                    if piece.bytes.is_empty() {
                        this.pieces.pop_front();
                    }
                    Poll::Ready(Ok(()))
                }
                None if output == this.all => Poll::Ready(Ok(())),
                _ => {
                    this.waits = Some(cx.waker().clone());
                    Poll::Pending
                }
            }
        }
    }

    impl AsyncWrite for Client {
        fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            let this = self.get_mut();
            this.write_limit = this.write_limit.wrapping_mul(31) % 509;
            if this.write_limit.is_multiple_of(4) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let taken = bytes.len().min(this.write_limit);
            this.output.lock().extend_from_slice(&bytes[..taken]);
            this.waits.take().into_iter().for_each(Waker::wake);
            Poll::Ready(Ok(taken))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// Parses the status and body of each complete response.
    fn parse_responses(mut bytes: &[u8]) -> Vec<(u16, &[u8])> {
        let mut all = Vec::new();
        loop {
            let mut headers = [httparse::EMPTY_HEADER; 32];
            let mut answer = httparse::Response::new(&mut headers);
            let Status::Complete(head) = answer.parse(bytes).unwrap() else { return all };
            let length = answer.headers.iter().find(|header| header.name == "content-length");
            let length = length.map_or(0, |header| decimal(header.value).unwrap() as usize);
            let status = answer.code.unwrap();
            let Some((body, rest)) = bytes[head..].split_at_checked(length) else { return all };
            all.push((status, body));
            bytes = rest;
        }
    }

    /// A node on its own runtime, so that its timers stay out of a connection's paused time.
    struct Server {
        node: Node,
        runtime: Runtime,
    }

    impl Server {
        fn start() -> Self {
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            let node = runtime.block_on(Node::builder().peer_listen("127.0.0.1:0").start()).unwrap();
            runtime.block_on(node.wait_until_ready()).unwrap();
            Self { node, runtime }
        }

        /// Sends `pieces` on a new connection to a store containing keys `0..all`, and returns the response bytes.
        fn run(&self, pieces: Vec<Piece>, all: usize, write_limit: usize, head_time: Duration) -> Vec<u8> {
            let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
            runtime.block_on(connect(&self.node, pieces, all, write_limit, head_time))
        }
    }

    impl Drop for Server {
        fn drop(&mut self) {
            self.runtime.block_on(self.node.crash());
        }
    }

    async fn connect(node: &Node, pieces: Vec<Piece>, all: usize, write_limit: usize, head_time: Duration) -> Vec<u8> {
        let kv = Arc::new(MockKv::default());
        let env = Env::real();
        for key in 0..all {
            let id = ObjectId::new(Bucket::new("b").unwrap(), Key::new(key.to_string()).unwrap());
            kv.put(id, format!("value {key}").into(), WriteOptions::default()).await.unwrap();
        }
        let output = Arc::<Mutex<Vec<u8>>>::default();
        let api = Api::new(node, env.clone(), RequestLimits::default()).with_kv(kv);
        let routes = &Arc::new(client_router(Arc::new(api)));
        let connection = Arc::new(Connections::new().open(1).unwrap());
        let served = Arc::clone(&connection);
        let service = service_fn(move |request| {
            let working = served.begin_request();
            async move {
                let answer = routes.handle(&working.0, request).await;
                Ok::<_, std::convert::Infallible>(answer.map(|body| GuardedBody::new(body, working)))
            }
        });
        let client = Client {
            pieces: pieces.into(),
            node: node.clone(),
            output: Arc::clone(&output),
            all,
            write_limit: write_limit + 1,
            waits: None,
        };
        let heads = HeadTimer::new(head_time);
        let io = Shed::new(client, connection, Arc::clone(routes), env.clock, heads.clone());
        let mut http = http1::Builder::new();
        http.header_read_timeout(head_time).timer(heads);
        let _ = http.serve_connection(TokioIo::new(io), service).await;
        std::mem::take(&mut *output.lock())
    }

    /// A read, or a write whose body looks like GET requests.
    #[derive(Clone, Debug)]
    enum TestRequest {
        Get,
        Put { reads: usize, chunked: bool, closed: bool },
    }

    fn test_request() -> impl Strategy<Value = TestRequest> {
        let put = (0usize..4, prop::bool::weighted(0.1), any::<bool>());
        prop_oneof![
            Just(TestRequest::Get),
            put.prop_map(|(reads, chunked, closed)| TestRequest::Put { reads, chunked, closed })
        ]
    }

    impl TestRequest {
        fn text(&self, key: usize) -> Vec<u8> {
            let get = |key| format!("GET /v1/kv/b/{key} HTTP/1.1\r\nhost: x\r\n\r\n");
            match self {
                Self::Get => get(key),
                Self::Put { reads, chunked, closed } => {
                    let value = get(key + 1).repeat(*reads) + if *closed { "" } else { "GET /v1/kv" };
                    let length = value.len();
                    let put = "PUT /v1/kv/b/put HTTP/1.1\r\nHost: x\r\n";
                    if *chunked && length > 0 {
                        format!("{put}transfer-encoding: chunked\r\n\r\n{length:x}\r\n{value}\r\n0\r\n\r\n")
                    } else {
                        format!("{put}Content-Length: {length}\r\n\r\n{value}")
                    }
                }
            }
            .into_bytes()
        }
    }

    #[test]
    fn each_request_gets_its_own_response_however_it_is_split() {
        let server = Server::start();
        proptest!(|(
            requests in prop::collection::vec((test_request(), any::<bool>(), prop::bool::weighted(0.8)), 1..12),
            cuts in prop::collection::vec(any::<Index>(), 0..4),
            takes in 0usize..508
        )| {
            let mut pieces: Vec<Piece> = Vec::new();
            for (index, (test_request, behind, waits)) in requests.iter().enumerate() {
                pieces.push(Piece { bytes: test_request.text(index), after: if *waits { index } else { 0 }, behind: *behind });
            }
            for cut in cuts {
                let index = cut.index(pieces.len());
                let piece = &mut pieces[index];
                let rest = piece.bytes.split_off(cut.index(piece.bytes.len()));
                let rest = Piece { bytes: rest, after: 0, behind: piece.behind };
                if !rest.bytes.is_empty() && !piece.bytes.is_empty() {
                    pieces.insert(index + 1, rest);
                } else {
                    piece.bytes.extend(rest.bytes);
                }
            }
            let output = server.run(pieces, requests.len(), takes, Duration::from_secs(30));
            let output = parse_responses(&output);
            prop_assert_eq!(output.len(), requests.len());
            for (index, ((test_request, ..), (status, body))) in requests.iter().zip(output).enumerate() {
                match (test_request, status) {
                    (_, 503) => prop_assert!(std::str::from_utf8(body).unwrap().contains("overloaded")),
                    (TestRequest::Get, _) => {
                        let value = format!("value {index}");
                        prop_assert_eq!((status, body), (200, value.as_bytes()));
                    }
                    (TestRequest::Put { .. }, _) => prop_assert_eq!(status, 204),
                }
            }
        });
    }

    #[test]
    fn delayed_rejection_does_not_trigger_the_idle_timeout() {
        let server = Server::start();
        let get = |at| Piece { bytes: TestRequest::Get.text(at), after: at, behind: true };
        let output = server.run((0..5).map(get).collect(), 5, 500, Duration::from_millis(300));
        assert_eq!(parse_responses(&output).into_iter().map(|(status, _)| status).collect::<Vec<_>>(), [503; 5]);
    }

    #[test]
    fn fragment_is_detected_wherever_the_head_is_split() {
        let server = Server::start();
        let hash = &b"GET /v1/kv/b/0#1 HTTP/1.1\r\nhost: x\r\n\r\n"[..];
        let piece = |bytes: &[u8], after| Piece { bytes: bytes.to_vec(), after, behind: false };
        // After a chunked body, request boundaries are no longer tracked.
        for chunked in [false, true] {
            let first = TestRequest::Put { reads: 0, chunked, closed: false }.text(0);
            for cut in 1..hash.len() {
                let (head, rest) = hash.split_at(cut);
                let pieces =
                    vec![piece(&first, 0), piece(head, 1), piece(rest, 1), piece(&TestRequest::Get.text(0), 2)];
                let output = server.run(pieces, 3, 500, Duration::from_secs(30));
                let statuses: Vec<u16> = parse_responses(&output).into_iter().map(|(status, _)| status).collect();
                assert_eq!(statuses, [204, 400, 200], "cut after {cut} bytes, chunked: {chunked}");
            }
        }
    }

    #[test]
    fn unread_body_is_not_mistaken_for_a_request_line() {
        let server = Server::start();
        // The body is chunked, so its end is unknown, and the request is rejected before it is read.
        let head = b"POST /v1/kv/b/0 HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n";
        let piece = |bytes: &[u8], after| Piece { bytes: bytes.to_vec(), after, behind: false };
        for line in ["/a#b\n", "/a b#c\n", "a /b#c\n"] {
            let chunk = format!("{:x}\r\n", line.len());
            let pieces = vec![
                piece(&[&head[..], chunk.as_bytes()].concat(), 0),
                piece(line.as_bytes(), 1),
                piece(b"\r\n0\r\n\r\n", 1),
                piece(&TestRequest::Get.text(0), 1),
                piece(b"GET /v1/kv/b/0#1 HTTP/1.1\r\nhost: x\r\n\r\n", 2),
            ];
            let output = server.run(pieces, 3, 500, Duration::from_secs(30));
            let statuses: Vec<u16> = parse_responses(&output).into_iter().map(|(status, _)| status).collect();
            assert_eq!(statuses, [405, 200, 400], "{line:?}");
        }
    }

    #[test]
    fn head_with_ambiguous_framing_is_left_to_hyper() {
        let read = |text: &str| Head::read(text.as_bytes()).map(|head| head.length as usize);
        let whole = "PUT /v1/kv/b/k?w=all HTTP/1.1\r\nContent-Length: 12\r\nConnection: Keep-Alive\r\n\r\n";
        assert_eq!(read(&format!("{whole}value")), Some(whole.len() + 12));
        assert_eq!(read("GET / HTTP/1.1\n\nGET / HTTP/1.1\r\n\r\n"), Some(16), "as hyper reads it");
        assert_eq!(read(&whole[..whole.len() - 1]), None, "the end is missing");
        for (what, instead) in [
            ("12", "+12"),
            ("12", "18446744073709551615"),
            ("12", "12, 12"),
            ("12", "12\r\ncontent-length: 12"),
            ("12", "12\r\nTransfer-Encoding: chunked"),
            ("12", "12\r\nexpect: 100-continue"),
            ("12", "12\r\nupgrade: h2c"),
            ("Keep-Alive", "close"),
            ("HTTP/1.1", "HTTP/1.0"),
            ("Length:", "Length :"),
        ] {
            assert_eq!(read(&whole.replace(what, instead)), None, "{instead}");
        }
    }
}
