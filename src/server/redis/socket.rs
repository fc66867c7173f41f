//! The buffers and timers of one connection's socket.
//!
//! Clients keep connections in pools, so an idle one stays open until it is evicted. A client has `head_time` to
//! authenticate, and `body_time` to finish a command that it has begun.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use tokio_util::io::poll_read_buf;

use super::decoder::Limits;
use super::failure::Failure;
use super::linger;
use super::output::Output;
use super::server::Server;
use super::session::Session;
use crate::platform::env::BoxFuture;
use crate::server::listener::accept::{ServeLimits, Stream};
use crate::server::listener::body_budget::{BodyReservation, SMALL_BODY_BYTES};
use crate::server::listener::connections::CloseSignal;

/// Size of the input buffer, unless a command needs more.
pub(super) const READ_BYTES: usize = 16 << 10;

/// The reason that the connection stopped running commands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InputState {
    /// The input holds no whole command, or one command waits.
    Incomplete,
    /// Replies have to be sent first.
    Blocked,
    /// No more commands will run.
    Ended,
}

pub(super) struct Socket<'a, Io> {
    pub(super) io: Io,
    pub(super) input: Vec<u8>,
    pub(super) output: Output<'a>,
    pub(super) state: InputState,
    limits: ServeLimits,
    /// The memory of an unfinished command and of a transaction's queue, if they are large.
    reservation: Option<BodyReservation<'a>>,
    deadline: Option<BoxFuture<'static, ()>>,
    waker: Option<Waker>,
}

impl<'a, Io: Stream> Socket<'a, Io> {
    pub(super) fn new(io: Io, server: &'a Server, limits: ServeLimits) -> Self {
        let input = Vec::new();
        let output = Output::new(&server.responses);
        Self {
            io,
            input,
            output,
            state: InputState::Incomplete,
            limits,
            reservation: None,
            deadline: None,
            waker: None,
        }
    }

    /// Sends replies and reads input. Returns `true` if there may be commands to run, and `false` to close.
    pub(super) fn poll_commands(&mut self, session: &Session<'_>, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        // Checked first, because a client that keeps sending never leaves a read pending.
        if !session.is_authenticated() {
            if self.output.is_large() {
                return Poll::Ready(Err(io::Error::other("the client sent many commands without authenticating")));
            }
            if let Poll::Ready(error) = self.poll_deadline(session, cx) {
                return Poll::Ready(Err(error));
            }
        }

        let sent = self.poll_send(session, cx)?;
        if self.state == InputState::Incomplete {
            match self.poll_read(session, cx)? {
                Poll::Ready(true) => return Poll::Ready(Ok(true)),
                Poll::Ready(false) => self.state = InputState::Ended,
                Poll::Pending => return self.poll_deadline(session, cx).map(Err),
            }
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

    /// Serves the socket while a command waits. Completes once no more commands may run.
    pub(super) fn poll_end(&mut self, session: &Session<'a>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let _ = self.poll_send(session, cx)?;
        // Only reading shows that the client has left.
        while self.state != InputState::Ended && ready!(self.poll_read(session, cx))? {
            if self.input.len() > Limits::AUTHENTICATED.bytes {
                return Poll::Ready(Err(io::Error::other("the client sent too many commands behind a blocking one")));
            }
            self.reserve_memory(session);
        }
        self.state = InputState::Ended;
        Poll::Ready(Ok(()))
    }

    /// Sends the replies, and then the pushes. Those of a client that does not read stay in its mailbox.
    fn poll_send(&mut self, session: &Session<'_>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let has_pushes = session.client.mailbox.poll_has_pushes(cx);
            if has_pushes && !self.output.is_large() {
                session.queue_pushes(!session.subscriptions.is_empty(), false, &mut self.output);
                continue;
            }
            ready!(self.output.poll_send(Pin::new(&mut self.io), cx))?;
            if !has_pushes {
                session.client.connection.mark_flushed();
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Returns whether it has read input. Otherwise the client has stopped sending, or the node has stopped reading.
    fn poll_read(&mut self, session: &Session<'_>, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        // The signal follows a drain only after a delay.
        let signal = session.client.connection.poll_signal(&mut self.waker, cx);
        if signal != CloseSignal::Continue || session.server.node.is_draining() {
            return Poll::Ready(Ok(false));
        }
        self.input.reserve(READ_BYTES.saturating_sub(self.input.len()).max(READ_BYTES / 4));
        poll_read_buf(Pin::new(&mut self.io), cx, &mut self.input).map_ok(|bytes| bytes > 0)
    }

    fn poll_deadline(&mut self, session: &Session<'_>, cx: &mut Context<'_>) -> Poll<io::Error> {
        let server = session.server;
        let time = match (session.is_authenticated(), self.input.is_empty() && self.reservation.is_none()) {
            (true, true) => return Poll::Pending,
            (true, false) => server.limits.get().body_time,
            (false, _) => self.limits.head_time,
        };
        ready!(self.deadline.get_or_insert_with(|| server.env.clock.sleep(time)).as_mut().poll(cx));
        Poll::Ready(io::Error::new(ErrorKind::TimedOut, "the client did not authenticate or finish a command in time"))
    }

    /// Drops the input of commands that have run.
    pub(super) fn consume(&mut self, bytes: usize, session: &Session<'_>) {
        if bytes > 0 {
            self.input.drain(..bytes);
            self.input.shrink_to(READ_BYTES.max(2 * self.input.len()));
            self.deadline.take_if(|_| session.is_authenticated());
        }
    }

    /// Counts the buffered commands against the node's budget, and ends the connection if they do not fit.
    pub(super) fn reserve_memory(&mut self, session: &Session<'a>) {
        let server = session.server;
        let bytes = self.input.len() + session.transaction.queued_bytes();
        self.reservation = None;
        if bytes <= SMALL_BODY_BYTES || self.state != InputState::Incomplete {
            return;
        }
        if !self.reservation.insert(BodyReservation::new(&server.bodies)).grow(bytes, server.limits.get().max_bodies) {
            let detail = "the node has reached its memory limit for large requests (node.limits.bodies); reconnect";
            self.output.push(&server.reply(Err(Failure::TryAgain(detail.into()))), session.protocol);
            self.reservation = None;
            self.state = InputState::Ended;
        }
    }
}
