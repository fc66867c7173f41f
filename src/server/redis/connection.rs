//! The life of one connection. It alternates between running the commands that have arrived and waiting for its socket.
//!
//! When the node drains, the connection reads no more input, finishes the commands that it has read, and closes.
//! The node refuses those that have not started, as `resend` describes.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::io::AsyncReadExt;

use super::blocking::{Waiter, Woken};
use super::decoder::{Decoder, Frame, Limits, ProtocolError};
use super::failure::Failure;
use super::linger;
use super::metering::{LEAVE_GRACE, LocalHits};
use super::outage;
use super::output::Output;
use super::pipeline::Pipeline;
use super::server::Server;
use super::session::Session;
use super::socket::{InputState, READ_BYTES, Socket};
use crate::datatypes::redis::Reply;
use crate::server::listener::accept::{ServeLimits, Stream};
use crate::server::listener::connections::{CloseSignal, Connection};
use crate::server::listener::work_budget::FEW_VALUES;

pub(super) async fn serve(server: Arc<Server>, io: impl Stream, connection: Arc<Connection>, limits: ServeLimits) {
    let registration = server.clients.register(Arc::clone(&connection), server.env.clock.now(), &server.metrics);
    let session = Session::new(&server, &registration.client);
    let served = Served { session, socket: Socket::new(io, &server, limits), decoder: Decoder::default() };
    let mut running = pin!(served.run());
    let mut waker = None;
    let ended = poll_fn(|cx| match connection.poll_signal(&mut waker, cx) {
        CloseSignal::Close => Poll::Ready(Ok(())),
        CloseSignal::Continue | CloseSignal::Finish => running.as_mut().poll(cx),
    });
    if let Err(error) = ended.await {
        tracing::debug!(%error, "Redis connection ended with an error");
    }
}

struct Served<'a, Io> {
    session: Session<'a>,
    socket: Socket<'a, Io>,
    decoder: Decoder,
}

impl<Io: Stream> Served<'_, Io> {
    async fn run(mut self) -> io::Result<()> {
        let connection = &self.session.client.connection;
        let mut has_commands = false;
        while has_commands || poll_fn(|cx| self.socket.poll_commands(&self.session, cx)).await? {
            let busy = connection.begin_request();
            let has_read_ahead = self.run_commands().await;
            self.socket.reserve_memory(&self.session);
            drop(busy);
            self.session.share_details();
            if !self.session.subscriptions.is_empty() {
                connection.mark_slow_response();
            }
            has_commands = match self.session.waiter.take() {
                Some(waiter) => Box::pin(self.wait(waiter)).await?,
                None => has_read_ahead && self.socket.state == InputState::Incomplete,
            };
        }
        let env = &self.session.server.env;
        drop(self.session);
        Box::pin(linger::close(self.socket.io, env)).await;
        Ok(())
    }

    /// Waits until a blocking command has its reply. Returns `false` if the connection has ended first.
    async fn wait(&mut self, mut waiter: Box<Waiter>) -> io::Result<bool> {
        let Self { session, socket, .. } = self;
        let result = loop {
            session.client.connection.mark_slow_response();
            let woken = tokio::select! {
                // The socket comes first, so that a client that has left takes no element.
                biased;
                ended = poll_fn(|cx| socket.poll_end(session, cx)) => return ended.map(|()| false),
                woken = waiter.wait(session) => woken,
            };
            let _busy = session.client.connection.begin_request();
            match woken {
                Woken::Answered(result) => break result,
                Woken::Ready(_place) => match waiter.retry(session).await.transpose() {
                    Some(result) => break result,
                    None => session.held.clear(),
                },
            }
        };

        session.held.clear();
        session.has_served = false;
        session.burst.add_write(&result);
        session.answer(vec![result], &mut socket.output);
        if session.is_cut_off {
            socket.state = InputState::Ended;
        }
        Ok(!session.is_cut_off)
    }

    /// Runs the whole commands in the input, and queues their replies. Returns whether it has read more input meanwhile.
    async fn run_commands(&mut self) -> bool {
        let Self { session, socket: Socket { io, input, output, .. }, decoder } = self;
        let presence = &session.client.presence;
        let mut ahead = Vec::new();
        let mut pipeline = Pipeline::default();
        let mut consumed = 0;
        let mut commands = 0;
        // The limits and the right to read are checked again after any command but a cache hit.
        let mut limits = limits_of(session);
        let mut hits = LocalHits::default();
        session.has_served &= std::mem::take(&mut session.was_delayed);
        presence.set_backlog(input.len());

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
            if session.server.redeliver_pops {
                Box::pin(session.confirm_pop()).await;
            }
            if pipeline.is_empty()
                && let Some(reply) = key_of_get(&frame).and_then(|key| session.get_locally(key, &mut hits))
            {
                output.push(&reply, session.protocol);
                session.last_command = "get";
                continue;
            }

            hits.flush(session);
            // Boxed, so that an idle connection and a cache hit need no memory for the other commands.
            presence.watch(io, &mut ahead, Box::pin(receive(session, &frame, &mut pipeline, output))).await;
            if session.has_quit || session.is_cut_off {
                break Ok(InputState::Ended);
            }
            if session.waiter.is_some() {
                break Ok(InputState::Incomplete);
            }
            // The replies so far are sent, so that a slowed pipeline does not reach its client's read timeout.
            if session.was_delayed && consumed < input.len() {
                break Ok(InputState::Blocked);
            }
            limits = limits_of(session);
        };

        hits.flush(session);
        if !pipeline.is_empty() {
            presence.watch(io, &mut ahead, Box::pin(pipeline.run(session, output))).await;
        }
        if session.burst.is_interrupted() && ahead.is_empty() {
            // Input that arrives before the error is sent belongs to the same pipeline. The next read reports a failure.
            ahead.reserve(READ_BYTES);
            let _ = io.read_buf(&mut ahead).now_or_never();
        }
        session.burst.end_input(consumed < input.len() || !ahead.is_empty() || session.waiter.is_some());

        session.server.metrics.redis.commands.inc_by(commands);
        let ended = if session.is_cut_off { Ok(InputState::Ended) } else { ended };
        self.socket.state = ended.unwrap_or_else(|error| {
            output.push(&protocol_error_reply(session, error), session.protocol);
            InputState::Ended
        });
        self.session.was_delayed &= self.socket.state == InputState::Blocked;
        self.socket.consume(consumed, &self.session);
        self.socket.input.extend_from_slice(&ahead);
        !ahead.is_empty()
    }
}

/// Passes a command to the session. One that runs with many arguments first waits for their memory, before they are copied.
async fn receive(session: &mut Session<'_>, frame: &Frame<'_>, pipeline: &mut Pipeline, output: &mut Output<'_>) {
    let args = || frame.words().map(Bytes::copy_from_slice).collect();
    let is_named = |name: &[u8]| frame.words().next().is_some_and(|own| own.eq_ignore_ascii_case(name));
    let values = match session.transaction.is_open() {
        false => frame.words().len(),
        true if is_named(b"exec") => session.transaction.queued_arguments(),
        true => 0,
    };
    if values <= FEW_VALUES {
        return session.receive(args(), pipeline, output).await;
    }

    Box::pin(pipeline.run(session, output)).await;
    if session.is_cut_off {
        return;
    }

    let (server, client) = (session.server, session.client);
    let max_bodies = server.limits.get().max_bodies;
    let memory = tokio::select! {
        biased;
        memory = server.bodies.work.reserve_values(values, max_bodies) => Some(memory),
        () = outage::until_abandoned(server, client, LEAVE_GRACE) => None,
    };
    // A client that has left sends the command again.
    let Some(_memory) = memory.filter(|_| !client.presence.has_left()) else {
        let detail = "the node has reached its memory limit for large requests (node.limits.bodies)";
        return session.fail_unstarted(Failure::TryAgain(detail.into()), is_named(b"watch"), is_named(b"exec"), output);
    };

    session.receive(args(), pipeline, output).await;
    Box::pin(pipeline.run(session, output)).await;
}

fn limits_of(session: &Session<'_>) -> Limits {
    if session.is_authenticated() { Limits::AUTHENTICATED } else { Limits::UNAUTHENTICATED }
}

fn key_of_get<'a>(frame: &Frame<'a>) -> Option<&'a [u8]> {
    let mut words = frame.words();
    if words.len() == 2 && words.next()?.eq_ignore_ascii_case(b"get") { words.next() } else { None }
}

fn protocol_error_reply(session: &Session<'_>, error: ProtocolError) -> Reply {
    if error == ProtocolError::Http {
        session.deny_http();
    }
    session.server.reply(Err(Failure::Protocol(error)))
}
