//! The task that reads, serves requests, writes and enforces deadlines for one connection.
//!
//! A single task does all of this so that, under load, one wakeup handles many frames.
//!
//! **Write coalescing.** Before writing requests, the task yields once. Anything that other tasks queue meanwhile goes
//! out in the same write. Replies need no yield, because only this task queues them.
//!
//! **Deadlines.** One timer is set to the earliest deadline. When it fires, the task scans all calls and resets it.
//!
//! **Dead peers.** A TCP connection can stay dead for minutes after a network partition heals. The task sends a ping if
//! a call times out with no traffic since it was queued, or after [`Tuning::idle_probe`] without traffic. It closes the
//! connection if no traffic arrives within [`Tuning::probe_timeout`]. The bytes of one frame count as traffic for at
//! most [`Tuning::idle_probe`], because a corrupt length makes later frames look like its body and so delays checksum
//! verification.
//!
//! A forwarded write cannot be sent again, and the peer may only be paused. If one has a long timeout, the silent connection
//! is retired instead, and stays open for those writes alone, unless `net` finds that the peer's machine is lost.
//!
//! **Backpressure.** The serving side stops reading while [`Tuning::serving`] requests are in progress or
//! [`HIGH_WATER`] bytes of replies are queued. It never drops requests.

use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{FuturesUnordered, StreamExt};
use prost::Message;
use tokio_util::io::poll_read_buf;

use super::calls::{ConnectionHandle, OutputBatch};
use super::net::Stream;
use super::oversized::ExcessTimer;
use super::protocol_2;
use crate::platform::env::{BoxFuture, Env};
use crate::platform::transport::counters::{Counters, add, count};
use crate::platform::transport::frame::{self, Assembler, Frame, FrameError, FrameKind};
use crate::platform::transport::messages::{RefusalCode, Reply, Request};
use crate::platform::transport::{CallError, Handler};
use crate::protocol::types::Mono;

/// Size of a new read buffer, which bounds a single read.
const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Free space below which a new read buffer is allocated. Frames still in use keep the old one alive.
const MIN_READ_SPACE: usize = 4 * 1024;
/// Number of queued output bytes at which reading stops.
const HIGH_WATER: usize = 4 * 1024 * 1024;
/// Capacity to which an emptied write buffer is shrunk.
const MAX_IDLE_BUFFER_BYTES: usize = 1024 * 1024;
/// Number of loop iterations before yielding to other tasks.
const STEPS_PER_POLL: usize = 16;

/// Reason a connection closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    #[error("retired")]
    Retired,
    #[error("superseded")]
    Superseded,
    #[error("the peer closed the connection")]
    ClosedByPeer,
    #[error("the peer is silent: it did not answer a ping")]
    PingTimeout,
    #[error("read failed: {0}")]
    Read(io::Error),
    #[error("write failed: {0}")]
    Write(io::Error),
    #[error("invalid frame: {0}")]
    InvalidFrame(FrameError),
}

/// Limits and timeouts of a connection task.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tuning {
    pub(super) max_frame: usize,
    pub(super) max_message: usize,
    pub(super) serving: usize,
    pub(super) idle_probe: Duration,
    pub(super) probe_timeout: Duration,
    pub(super) drain: Duration,
}

struct PendingReply {
    id: u64,
    reply: BoxFuture<'static, Reply>,
}

impl Future for PendingReply {
    type Output = (u64, Reply);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let reply = ready!(self.reply.as_mut().poll(cx));
        Poll::Ready((self.id, reply))
    }
}

/// Schedules the task behind the other ready tasks. Waking it directly would also wake an idle worker thread.
fn poll_yield(cx: &mut Context<'_>) -> Poll<()> {
    pin!(tokio::task::yield_now()).poll(cx)
}

/// State of a connection's task.
pub(super) struct Connection {
    env: Env,
    calls: Arc<ConnectionHandle>,
    counters: Arc<Counters>,
    tuning: Tuning,
    /// Request handler, or `None` on an outbound connection.
    handler: Option<Arc<dyn Handler>>,
    stream: Box<dyn Stream>,
    input: BytesMut,
    assembler: Assembler,
    excess_in: ExcessTimer,
    excess_out: ExcessTimer,
    serving: FuturesUnordered<PendingReply>,
    writing: Vec<u8>,
    written: usize,
    piece: Bytes,
    /// Whether the stream still buffers output, as TLS does when the socket is full.
    flushing: bool,
    yielded: bool,
    last_received: Mono,
    /// When the incomplete frame in `input` began to arrive.
    frame_started: Mono,
    probe_until: Option<Mono>,
    /// Whether the ping has gone unanswered, so that only long writes still wait.
    is_silent: bool,
    drain_until: Option<Mono>,
    timer: Option<(Mono, BoxFuture<'static, ()>)>,
}

impl Drop for Connection {
    /// Fails pending calls even if the task is cancelled or panics.
    fn drop(&mut self) {
        self.calls.close("the connection was closed");
    }
}

impl Connection {
    /// Wraps an authenticated stream. `input` contains any bytes read beyond the handshake.
    pub(super) fn new(
        env: Env,
        calls: Arc<ConnectionHandle>,
        counters: Arc<Counters>,
        tuning: Tuning,
        stream: Box<dyn Stream>,
        input: BytesMut,
    ) -> Self {
        let last_received = env.clock.now();
        Self {
            env,
            calls,
            counters,
            tuning,
            handler: None,
            stream,
            input,
            assembler: Assembler::new(tuning.max_message),
            excess_in: ExcessTimer::default(),
            excess_out: ExcessTimer::default(),
            serving: FuturesUnordered::new(),
            writing: Vec::new(),
            written: 0,
            piece: Bytes::new(),
            flushing: false,
            yielded: false,
            last_received,
            frame_started: last_received,
            probe_until: None,
            is_silent: false,
            drain_until: None,
            timer: None,
        }
    }

    /// Sets the handler for incoming requests.
    pub(super) fn served_by(mut self, handler: Arc<dyn Handler>) -> Self {
        self.handler = Some(handler);
        self
    }

    /// Runs until the connection closes, then waits for requests being served. Returns the reason it closed.
    pub(super) async fn run(mut self) -> CloseReason {
        let reason = std::future::poll_fn(|cx| self.poll_until_closed(cx)).await;
        self.calls.close(&reason.to_string());
        let mut serving = std::mem::take(&mut self.serving);
        drop(self);
        while serving.next().await.is_some() {}
        reason
    }

    fn poll_until_closed(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        for _ in 0..STEPS_PER_POLL {
            match self.poll_step(cx) {
                Ok(true) => {}
                Ok(false) => return Poll::Pending,
                Err(reason) => return Poll::Ready(reason),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Runs one read, serve and write iteration. Returns whether to run another immediately.
    fn poll_step(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        let mut again = self.read(cx)?;
        again |= self.serve(cx);
        let full = !self.is_written();
        let work = self.calls.poll_work(cx.waker(), full);
        if work.done && self.serving.is_empty() && self.is_written() {
            return Err(CloseReason::Retired);
        }
        if work.drain && self.drain_until.is_none() {
            self.calls.signal(FrameKind::Goodbye);
            self.drain_until = Some(self.env.clock.now() + self.tuning.drain);
            again = true;
        }
        again |= self.poll_timers(cx, work.next_deadline)?;
        if self.is_written() {
            if !work.output {
                return Ok(again);
            }
            if self.handler.is_none() && !std::mem::replace(&mut self.yielded, true) && poll_yield(cx).is_pending() {
                return Ok(false);
            }
        }
        self.yielded = false;
        again |= self.write(cx).map_err(CloseReason::Write)?;
        // If the socket just became full, iterate again so that `poll_work` registers a waker.
        Ok(again || !full && !self.is_written())
    }

    /// Applies backpressure. Outbound connections always read, or both ends could deadlock waiting for each other.
    fn may_read(&self) -> bool {
        self.handler.is_none() || (self.serving.len() < self.tuning.serving && self.calls.queued_bytes() < HIGH_WATER)
    }

    /// Reads once and processes all complete frames. Returns whether more input may be available.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        let again = self.process_frames(cx)?;
        if !self.may_read() {
            return Ok(again);
        }
        if self.input.capacity() - self.input.len() < MIN_READ_SPACE {
            self.input.reserve(READ_BUFFER_BYTES);
        }
        let starts_frame = self.input.is_empty();
        let n = match poll_read_buf(Pin::new(&mut *self.stream), cx, &mut self.input) {
            Poll::Pending => return Ok(again),
            Poll::Ready(Err(error)) => return Err(CloseReason::Read(error)),
            Poll::Ready(Ok(0)) => return Err(CloseReason::ClosedByPeer),
            Poll::Ready(Ok(n)) => n,
        };
        count(&self.counters.reads);
        add(&self.counters.bytes_in, n);
        let now = self.env.clock.now();
        if self.process_frames(cx)? || starts_frame {
            self.frame_started = now;
        }
        if now <= self.frame_started + self.tuning.idle_probe {
            self.last_received = now;
            self.probe_until = None;
            self.is_silent = false;
        }
        // Read again, because only a pending read registers a waker.
        Ok(true)
    }

    fn process_frames(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        let mut taken = 0;
        let mut crowded = self.handler.is_some() && self.calls.queued_bytes() >= HIGH_WATER;
        while self.serving.len() < self.tuning.serving && !crowded {
            let frame = match frame::decode(&mut self.input, self.tuning.max_frame) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => return Err(self.record_frame_error(error)),
            };
            taken += 1;
            match self.assembler.push(frame) {
                Ok(Some(message)) => crowded = self.dispatch_message(cx, message),
                Ok(None) => {
                    if let Some(excess) = self.excess_in.advance(self.assembler.buffered(), || self.env.clock.now()) {
                        self.calls.postpone(excess);
                    }
                }
                Err(error) => return Err(self.record_frame_error(error)),
            }
        }
        add(&self.counters.frames_in, taken);
        Ok(taken > 0)
    }

    fn record_frame_error(&self, error: FrameError) -> CloseReason {
        let checksum = matches!(error, FrameError::Checksum);
        count(if checksum { &self.counters.bad_checksums } else { &self.counters.bad_frames });
        CloseReason::InvalidFrame(error)
    }

    /// Dispatches one message. Returns whether the output queue is too full to accept more requests.
    fn dispatch_message(&mut self, cx: &mut Context<'_>, Frame { kind, id, body, .. }: Frame) -> bool {
        match (FrameKind::of(kind), &self.handler) {
            (Some(FrameKind::Reply), _) => self.calls.complete(id, Ok(body)),
            (Some(FrameKind::NoReply), _) => {
                let text = String::from_utf8_lossy(&body).into_owned();
                self.calls.complete(id, Err(CallError::Lost(text)));
            }
            (Some(FrameKind::Request), Some(handler)) => match Request::decode(body) {
                Ok(request) => {
                    let handle = |request: Request| handler.handle(self.calls.peer.clone(), request);
                    let mut reply =
                        if self.calls.is_peer_older { protocol_2::serve(request, handle) } else { handle(request) };
                    // Poll once inline, so that requests served from memory avoid the cost of `FuturesUnordered`.
                    match reply.as_mut().poll(cx) {
                        Poll::Ready(reply) => return self.calls.queue_reply(id, &reply) >= HIGH_WATER,
                        Poll::Pending => self.serving.push(PendingReply { id, reply }),
                    }
                }
                Err(error) => {
                    count(&self.counters.malformed_requests);
                    let reply = Reply::refused(RefusalCode::Malformed, error.to_string());
                    return self.calls.queue_reply(id, &reply) >= HIGH_WATER;
                }
            },
            (Some(FrameKind::Ping), _) => self.calls.signal(FrameKind::Pong),
            (Some(FrameKind::Pong), _) => {}
            (Some(FrameKind::Goodbye), _) => self.calls.retire(),
            _ => {
                count(&self.counters.unknown_frames);
                let text = format!("unsupported frame kind {kind} on this connection");
                self.calls.queue_reply(id, &Reply::refused(RefusalCode::Unknown, text));
            }
        }
        false
    }

    /// Polls the requests being served. Returns whether any completed.
    fn serve(&mut self, cx: &mut Context<'_>) -> bool {
        let mut ended = false;
        while !self.serving.is_empty() && self.calls.queued_bytes() < HIGH_WATER {
            let Poll::Ready(Some((id, reply))) = self.serving.poll_next_unpin(cx) else { break };
            self.calls.queue_reply(id, &reply);
            ended = true;
        }
        ended
    }

    /// Arms the timer and handles expired deadlines. Returns whether the timer fired.
    fn poll_timers(&mut self, cx: &mut Context<'_>, next_deadline: Mono) -> Result<bool, CloseReason> {
        let idle = self.last_received + self.tuning.idle_probe;
        let due = [Some(next_deadline), Some(self.probe_until.unwrap_or(idle)), self.drain_until];
        let at = due.into_iter().flatten().min().unwrap_or(idle);
        if self.timer.as_ref().is_none_or(|(set, _)| at < *set) {
            let wait = at.since(self.env.clock.now());
            self.timer = Some((at, self.env.clock.sleep(wait)));
        }
        let Some((_, sleep)) = &mut self.timer else { return Ok(false) };
        if sleep.as_mut().poll(cx).is_pending() {
            return Ok(false);
        }
        self.timer = None;
        let now = self.env.clock.now();
        if self.probe_until.is_some_and(|until| until <= now) {
            if self.is_silent {
                return Err(CloseReason::PingTimeout);
            }
            count(&self.counters.silent_peers);
            let last_deadline = self.calls.keep_only_long_writes(&CloseReason::PingTimeout.to_string());
            self.probe_until = Some(last_deadline.ok_or(CloseReason::PingTimeout)?);
            self.is_silent = true;
        }
        if self.drain_until.is_some_and(|until| until <= now) {
            return Err(CloseReason::Superseded);
        }
        if self.serving.len() >= self.tuning.serving {
            // This node has stopped reading, so the silence is not the peer's fault.
            self.last_received = now;
        }
        let silent = self.calls.expire(now, self.last_received) || self.last_received + self.tuning.idle_probe <= now;
        if silent && self.probe_until.is_none() {
            self.calls.signal(FrameKind::Ping);
            self.probe_until = Some(now + self.tuning.probe_timeout);
        }
        Ok(true)
    }

    fn is_written(&self) -> bool {
        self.is_batch_consumed() && !self.flushing
    }

    fn is_batch_consumed(&self) -> bool {
        self.written == self.writing.len() && self.piece.is_empty()
    }

    /// Writes one output batch. Returns true if it was written completely, and false if the socket is full.
    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        if self.is_written() {
            self.writing.clear();
            self.writing.shrink_to(MAX_IDLE_BUFFER_BYTES);
            self.written = 0;
            let OutputBatch { piece, frames, moved } = self.calls.take_output_batch(&mut self.writing);
            if let Some(excess) = self.excess_out.advance(moved, || self.env.clock.now()) {
                self.calls.postpone(excess);
            }
            self.piece = piece;
            add(&self.counters.frames_out, frames);
        }
        while !self.is_batch_consumed() {
            let parts = [io::IoSlice::new(&self.writing[self.written..]), io::IoSlice::new(&self.piece)];
            let stream = Pin::new(&mut *self.stream);
            let polled = match (parts[0].is_empty(), parts[1].is_empty()) {
                (false, false) => stream.poll_write_vectored(cx, &parts),
                (false, true) => stream.poll_write(cx, &parts[0]),
                (true, _) => stream.poll_write(cx, &parts[1]),
            };
            let n = match polled {
                Poll::Pending => return Ok(false),
                Poll::Ready(result) => result?,
            };
            if n == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            count(&self.counters.writes);
            add(&self.counters.bytes_out, n);
            let first = n.min(self.writing.len() - self.written);
            self.written += first;
            bytes::Buf::advance(&mut self.piece, n - first);
        }
        self.flushing = Pin::new(&mut *self.stream).poll_flush(cx)?.is_pending();
        Ok(!self.flushing)
    }
}
