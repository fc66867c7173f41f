//! The I/O of one connection. It alternates between running the commands that have arrived and waiting for the socket.
//!
//! Clients keep connections in pools, so an idle one stays open until it is evicted. A client has `head_time` to
//! authenticate, and `body_time` to finish a command that it has begun.
//!
//! When the node drains, the connection reads no more input, replies to every whole command that it has read, and closes.
//! The node refuses those that have not started. Leaving them unanswered would make some clients repeat the pipeline.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use tokio_util::io::poll_read_buf;

use super::decoder::{Decoder, Frame, Limits, ProtocolError};
use super::failure::Failure;
use super::linger;
use super::output::Output;
use super::pipeline::Pipeline;
use super::server::Server;
use super::session::Session;
use crate::env::BoxFuture;
use crate::listener::accept::{ServeLimits, Stream};
use crate::listener::body_budget::{BodyReservation, SMALL_BODY_BYTES};
use crate::listener::connections::{CloseSignal, Connection};
use crate::redis_core::Reply;

/// Size of the input buffer, unless a command needs more.
const READ_BYTES: usize = 16 << 10;

pub(super) async fn serve(server: Arc<Server>, io: impl Stream, connection: Arc<Connection>, limits: ServeLimits) {
    let client = Client {
        session: Session::new(&server, connection.remote),
        connection: &connection,
        limits,
        io,
        input: Vec::new(),
        decoder: Decoder::default(),
        output: Output::new(&server.responses),
        state: InputState::Incomplete,
        reservation: None,
        deadline: None,
        waker: None,
    };
    let (mut running, mut waker) = (pin!(client.run()), None);
    let ended = poll_fn(|cx| match connection.poll_signal(&mut waker, cx) {
        CloseSignal::Close => Poll::Ready(Ok(())),
        CloseSignal::Continue | CloseSignal::Finish => running.as_mut().poll(cx),
    });
    if let Err(error) = ended.await {
        tracing::debug!(%error, "Redis connection ended with an error");
    }
}

/// The reason that the connection stopped running commands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InputState {
    /// The input holds no whole command.
    Incomplete,
    /// The client has to read replies first.
    Blocked,
    /// No more commands will run.
    Ended,
}

struct Client<'a, Io> {
    session: Session<'a>,
    connection: &'a Arc<Connection>,
    limits: ServeLimits,
    io: Io,
    input: Vec<u8>,
    decoder: Decoder,
    output: Output<'a>,
    state: InputState,
    /// The memory of an unfinished command and of a transaction's queue, if they are large.
    reservation: Option<BodyReservation<'a>>,
    deadline: Option<BoxFuture<'static, ()>>,
    waker: Option<Waker>,
}

impl<Io: Stream> Client<'_, Io> {
    async fn run(mut self) -> io::Result<()> {
        while poll_fn(|cx| self.poll_socket(cx)).await? {
            let _busy = self.connection.begin_request();
            self.run_commands().await;
            self.reserve_memory();
        }
        Box::pin(linger::close(self.io, &self.session.server.env)).await;
        Ok(())
    }

    /// Sends replies and reads input. Returns `true` if there may be commands to run, and `false` to close.
    fn poll_socket(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        // Checked first, because a client that keeps sending never leaves a read pending.
        if !self.session.is_authenticated() {
            if self.output.is_large() {
                return Poll::Ready(Err(io::Error::other("the client sent many commands without authenticating")));
            }
            if let Poll::Ready(error) = self.poll_deadline(cx) {
                return Poll::Ready(Err(error));
            }
        }
        let sent = self.output.poll_send(Pin::new(&mut self.io), cx)?;
        if sent.is_ready() {
            self.connection.mark_flushed();
        }
        if self.state == InputState::Incomplete {
            // The signal follows a drain only after a delay.
            let signal = self.connection.poll_signal(&mut self.waker, cx);
            if signal == CloseSignal::Continue && !self.session.server.node.is_draining() {
                self.input.reserve(READ_BYTES.saturating_sub(self.input.len()).max(READ_BYTES / 4));
                match poll_read_buf(Pin::new(&mut self.io), cx, &mut self.input)? {
                    Poll::Ready(0) => {}
                    Poll::Ready(_) => return Poll::Ready(Ok(true)),
                    Poll::Pending => return self.poll_deadline(cx).map(Err),
                }
            }
            self.state = InputState::Ended;
        }
        if self.state == InputState::Blocked && self.output.has_capacity() {
            return Poll::Ready(Ok(true));
        }
        if self.state == InputState::Ended && sent.is_pending() {
            // The client may read its replies only after it has sent its whole pipeline.
            while ready!(linger::poll_discard(&mut self.io, &mut self.input, cx))? > 0 {}
        }
        sent.map(|()| Ok(false))
    }

    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let server = self.session.server;
        let time = match (self.session.is_authenticated(), self.input.is_empty() && self.reservation.is_none()) {
            (true, true) => return Poll::Pending,
            (true, false) => server.limits.get().body_time,
            (false, _) => self.limits.head_time,
        };
        ready!(self.deadline.get_or_insert_with(|| server.env.clock.sleep(time)).as_mut().poll(cx));
        Poll::Ready(io::Error::new(ErrorKind::TimedOut, "the client did not authenticate or finish a command in time"))
    }

    /// Counts the buffered commands against the node's budget, and ends the connection if they do not fit.
    fn reserve_memory(&mut self) {
        let (server, bytes) = (self.session.server, self.input.len() + self.session.transaction.queued_bytes());
        self.reservation = None;
        if bytes <= SMALL_BODY_BYTES || self.state != InputState::Incomplete {
            return;
        }
        if !self.reservation.insert(BodyReservation::new(&server.bodies)).grow(bytes, server.limits.get().max_bodies) {
            let detail = "the node has reached its memory limit for large requests (node.limits.bodies); reconnect";
            self.output.push(&server.reply(Err(Failure::TryAgain(detail.into()))), self.session.protocol);
            self.reservation = None;
            self.state = InputState::Ended;
        }
    }

    /// Runs the whole commands in the input, and queues their replies.
    async fn run_commands(&mut self) {
        let Self { session, input, decoder, output, .. } = self;
        let (mut pipeline, mut consumed, mut commands) = (Pipeline::default(), 0, 0);
        // The limits and the right to read are checked again after any command but a cache hit.
        let (mut limits, mut may_read) = (limits_of(session), false);
        let ended = loop {
            if !output.has_capacity() {
                break Ok(InputState::Blocked);
            }
            let frame = match decoder.decode(&input[consumed..], limits) {
                Ok(Some(frame)) => frame,
                Ok(None) => break Ok(InputState::Incomplete),
                Err(error) => break Err(error),
            };
            consumed += frame.length;
            if frame.words().len() == 0 {
                continue;
            }
            commands += 1;
            if pipeline.is_empty()
                && let Some(reply) = key_of_get(&frame).and_then(|key| session.get_locally(key, &mut may_read))
            {
                output.push(&reply, session.protocol);
                continue;
            }
            let args = frame.words().map(Bytes::copy_from_slice).collect();
            // Boxed, so that an idle connection and a cache hit need no memory for the other commands.
            Box::pin(session.receive(args, &mut pipeline, output)).await;
            if session.has_quit {
                break Ok(InputState::Ended);
            }
            (limits, may_read) = (limits_of(session), false);
        };
        if !pipeline.is_empty() {
            Box::pin(pipeline.run(session, output)).await;
        }
        session.server.metrics.redis.commands.inc_by(commands);
        self.state = ended.unwrap_or_else(|error| {
            output.push(&protocol_error_reply(session, error), session.protocol);
            InputState::Ended
        });
        if consumed > 0 {
            input.drain(..consumed);
            input.shrink_to(READ_BYTES.max(2 * input.len()));
            self.deadline.take_if(|_| session.is_authenticated());
        }
    }
}

fn limits_of(session: &Session<'_>) -> Limits {
    if session.is_authenticated() { Limits::AUTHENTICATED } else { Limits::UNAUTHENTICATED }
}

fn key_of_get<'a>(frame: &Frame<'a>) -> Option<&'a [u8]> {
    let mut words = frame.words();
    (words.len() == 2 && words.next()?.eq_ignore_ascii_case(b"get")).then(|| words.next())?
}

fn protocol_error_reply(session: &Session<'_>, error: ProtocolError) -> Reply {
    if error == ProtocolError::Http {
        session.deny_http();
    }
    session.server.reply(Err(Failure::Protocol(error)))
}
