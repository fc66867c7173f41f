//! State shared by callers and a connection's task: the output queue and the pending calls.
//!
//! A caller encodes its request directly into the output buffer under a short lock and wakes the task only if it is
//! idle, so a burst of calls costs one wakeup and one write. A call that would exceed [`Limits::in_flight`] or
//! [`Limits::queued_bytes`] fails with [`CallError::Busy`] and is counted.
//!
//! Each call records the output batch that contains its first byte. When the connection closes, calls whose batch was
//! never dequeued cannot have reached the peer and fail with `NotSent`. All others fail with `Lost`.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::sync::oneshot;

use super::oversized::USUAL_BYTES;
use super::protocol_2::{self, Tunnel};
use crate::platform::transport::counters::{Counters, count};
use crate::platform::transport::frame::{self, FrameKind};
use crate::platform::transport::messages::{Reply, Request};
use crate::platform::transport::{CallError, Hello};
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

/// Bits of a request id that index its slot; the rest make it unique on its connection.
const SLOT_BITS: u32 = 20;
/// Maximum number of in-flight calls that request IDs can address.
pub(super) const MAX_SLOTS: usize = 1 << SLOT_BITS;
/// Sentinel batch number for a fragmented message whose first fragment is still queued.
const NOT_TAKEN: u64 = u64::MAX;
/// The timeout above which a forwarded write stays pending although a ping goes unanswered.
const LONG_TIMEOUT: Duration = Duration::from_secs(5);

/// Per-connection limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) in_flight: usize,
    pub(super) queued_bytes: usize,
    pub(super) message: usize,
}

/// Unsent remainder of a message that needs several frames.
pub(super) struct FragmentedMessage {
    pub(super) kind: FrameKind,
    pub(super) id: u64,
    pub(super) rest: Bytes,
    /// Size of the whole message.
    length: usize,
}

struct PendingCall {
    id: u64,
    batch: u64,
    queued_at: Mono,
    deadline: Mono,
    outlasts_silence: bool,
    reply: oneshot::Sender<Result<Bytes, CallError>>,
}

/// Output queue and pending calls, guarded by [`ConnectionHandle::state`].
pub(super) struct State {
    closed: Option<String>,
    retired: bool,
    pub(super) drain: bool,
    out: Vec<u8>,
    frames: usize,
    batch: u64,
    long: VecDeque<FragmentedMessage>,
    long_bytes: usize,
    slots: Vec<Option<PendingCall>>,
    free: Vec<usize>,
    sequence: u64,
    in_flight: usize,
    next_deadline: Mono,
    waker: Option<Waker>,
}

/// Handle through which callers use a connection.
pub(super) struct ConnectionHandle {
    pub(super) peer: Arc<Hello>,
    /// Whether messages pass through `protocol_2`.
    pub(super) is_peer_older: bool,
    counters: Arc<Counters>,
    limits: Limits,
    state: Mutex<State>,
}

/// Reason a request was not queued.
pub(super) enum EnqueueError {
    /// The connection is closed or retired; retry on another.
    Gone,
    /// A bound is reached, or the message is too long for any connection.
    Refused(CallError),
}

impl ConnectionHandle {
    pub(super) fn new(peer: Arc<Hello>, is_peer_older: bool, counters: Arc<Counters>, limits: Limits) -> Self {
        let state = State {
            closed: None,
            retired: false,
            drain: false,
            out: Vec::new(),
            frames: 0,
            batch: 0,
            long: VecDeque::new(),
            long_bytes: 0,
            slots: Vec::new(),
            free: Vec::new(),
            sequence: 0,
            in_flight: 0,
            next_deadline: Mono(u64::MAX),
            waker: None,
        };
        Self { peer, is_peer_older, counters, limits, state: Mutex::new(state) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns whether the connection accepts new calls.
    pub(super) fn is_usable(&self) -> bool {
        let state = self.lock();
        !state.retired && state.closed.is_none()
    }

    /// Queues a request.
    pub(super) fn send(self: &Arc<Self>, request: &Request, now: Mono, deadline: Mono) -> Result<Call, EnqueueError> {
        let outlasts_silence = deadline.since(now) > LONG_TIMEOUT && request.is_forwarded_write();
        let wrapped = if self.is_peer_older { protocol_2::wrap_request(request) } else { None };
        let (request, tunnel) = wrapped.as_ref().map_or((request, None), |(wrapped, tunnel)| (wrapped, Some(*tunnel)));

        let length = request.encoded_len();
        if length > self.limits.message {
            return Err(EnqueueError::Refused(CallError::Busy(self.describe_excess("request", length))));
        }

        let (reply, receiver) = oneshot::channel();
        let mut state = self.lock();
        if state.retired || state.closed.is_some() {
            return Err(EnqueueError::Gone);
        }
        if state.in_flight >= self.limits.in_flight || !state.has_room(length, self.limits.queued_bytes) {
            drop(state);
            count(&self.counters.in_flight_bound_hits);
            return Err(EnqueueError::Refused(CallError::Busy("too many calls in flight to this node".into())));
        }

        let slot = state.free.pop().unwrap_or_else(|| {
            state.slots.push(None);
            state.slots.len() - 1
        });
        state.sequence += 1;
        let id = state.sequence << SLOT_BITS | slot as u64;
        let batch = if length > frame::FRAGMENT_LEN {
            state.push_long(FrameKind::Request, id, request.encode_to_vec().into());
            NOT_TAKEN
        } else {
            state.push(FrameKind::Request, id, request);
            state.batch
        };

        state.slots[slot] = Some(PendingCall { id, batch, queued_at: now, deadline, outlasts_silence, reply });
        state.in_flight += 1;
        state.next_deadline = state.next_deadline.min(deadline);
        wake(state);
        Ok(Call { calls: self.clone(), id, receiver, tunnel, ended: false })
    }

    /// Queues a reply, or a `NoReply` frame if it is too large. Returns the number of queued bytes.
    pub(super) fn queue_reply(&self, id: u64, reply: &impl Message) -> usize {
        let length = reply.encoded_len();
        let mut state = self.lock();
        if length > self.limits.message {
            state.push_bytes(FrameKind::NoReply, id, self.describe_excess("reply", length).as_bytes());
        } else if length > frame::FRAGMENT_LEN {
            state.push_long(FrameKind::Reply, id, reply.encode_to_vec().into());
        } else {
            state.push(FrameKind::Reply, id, reply);
        }
        state.queued_bytes()
    }

    fn describe_excess(&self, what: &str, length: usize) -> String {
        format!("{what} of {length} bytes exceeds the message limit of {}", self.limits.message)
    }

    /// Queues an empty control frame. Only the connection task calls this, so no wakeup is needed.
    pub(super) fn signal(&self, kind: FrameKind) {
        self.lock().push_bytes(kind, 0, &[]);
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.lock().queued_bytes()
    }

    /// Moves the deadlines of all pending calls back.
    pub(super) fn postpone(&self, by: Duration) {
        // `next_deadline` stays. It is then early, and `expire` corrects it.
        for waiting in self.lock().slots.iter_mut().flatten() {
            waiting.deadline = waiting.deadline + by;
        }
    }

    /// Delivers a result to the pending call `id`.
    pub(super) fn complete(&self, id: u64, result: Result<Bytes, CallError>) {
        let taken = self.lock().take(id);
        match taken {
            // The caller may have just been cancelled.
            Some(waiting) => drop(waiting.reply.send(result)),
            None => count(&self.counters.late_replies),
        }
    }

    /// Times out overdue calls. Returns whether any of them received no traffic from the peer since it was queued.
    pub(super) fn expire(&self, now: Mono, last_heard: Mono) -> bool {
        let mut state = self.lock();
        if state.next_deadline > now {
            return false;
        }
        let due: Vec<u64> = state.slots.iter().flatten().filter(|w| w.deadline <= now).map(|w| w.id).collect();
        let expired: Vec<PendingCall> = due.into_iter().filter_map(|id| state.take(id)).collect();
        state.next_deadline = state.slots.iter().flatten().map(|w| w.deadline).min().unwrap_or(Mono(u64::MAX));
        drop(state);
        let mut silent = false;
        for waiting in expired {
            silent |= waiting.queued_at > last_heard;
            drop(waiting.reply.send(Err(CallError::TimedOut)));
        }
        silent
    }

    /// If some writes have a long timeout, fails the other calls, stops accepting calls and returns the last deadline.
    pub(super) fn keep_only_long_writes(&self, reason: &str) -> Option<Mono> {
        let mut state = self.lock();
        let calls = || state.slots.iter().flatten();
        let last_deadline = calls().filter(|call| call.outlasts_silence).map(|call| call.deadline).max()?;
        let others: Vec<u64> = calls().filter(|call| !call.outlasts_silence).map(|call| call.id).collect();
        let failed: Vec<PendingCall> = others.into_iter().filter_map(|id| state.take(id)).collect();
        state.retired = true;
        drop(state);
        failed.into_iter().for_each(|call| drop(call.reply.send(Err(CallError::Lost(reason.to_owned())))));
        Some(last_deadline)
    }

    /// Stops accepting calls. The task exits once the in-flight calls finish.
    pub(super) fn retire(&self) {
        let mut state = self.lock();
        state.retired = true;
        wake(state);
    }

    /// Tells the dialler to reconnect, and keeps serving this connection until the dialler closes it.
    pub(super) fn drain(&self) {
        let mut state = self.lock();
        state.drain = true;
        wake(state);
    }

    /// Fails all in-flight calls immediately.
    pub(super) fn close(&self, reason: &str) {
        let mut state = self.lock();
        if state.closed.is_none() {
            state.closed = Some(reason.to_owned());
        }
        let batch = state.batch;
        let slots = std::mem::take(&mut state.slots);
        state.free.clear();
        state.in_flight = 0;
        state.out = Vec::new();
        state.long.clear();
        state.long_bytes = 0;
        drop(state);
        for waiting in slots.into_iter().flatten() {
            let unseen = waiting.batch >= batch;
            let error = if unseen { CallError::not_sent(reason) } else { CallError::Lost(reason.to_owned()) };
            drop(waiting.reply.send(Err(error)));
        }
    }

    /// Returns the task's pending work. Registers `waker` if there is no output or the socket is `full`, because the
    /// socket may stay full beyond the deadlines of newly queued calls.
    pub(super) fn poll_work(&self, waker: &Waker, full: bool) -> PendingWork {
        let mut state = self.lock();
        let output = !state.out.is_empty() || !state.long.is_empty();
        if (!output || full) && !state.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            state.waker = Some(waker.clone());
        }
        PendingWork {
            output,
            next_deadline: state.next_deadline,
            drain: std::mem::take(&mut state.drain),
            done: state.retired && state.in_flight == 0 && !output,
        }
    }

    /// Moves the queued frames into the empty `out`, followed by the header of the next fragment, if any.
    pub(super) fn take_output_batch(&self, out: &mut Vec<u8>) -> OutputBatch {
        let mut guard = self.lock();
        let state = &mut *guard;
        std::mem::swap(out, &mut state.out);
        state.batch += 1;
        let mut frames = std::mem::take(&mut state.frames);
        let Some(long) = state.long.front_mut() else { return OutputBatch { piece: Bytes::new(), frames, moved: 0 } };
        let piece = long.rest.split_to(long.rest.len().min(frame::FRAGMENT_LEN));
        let kind = long.kind;
        let id = long.id;
        let more = !long.rest.is_empty();
        let moved = long.length - long.rest.len();
        if !more {
            state.long.pop_front();
        }
        state.long_bytes -= piece.len();
        if kind == FrameKind::Request
            && let Some(waiting) = state.waiting(id)
        {
            waiting.batch = 0;
        }
        drop(guard);
        out.extend_from_slice(&frame::header(kind, more, id, &piece));
        frames += 1;
        OutputBatch { piece, frames, moved }
    }

    /// Frees a cancelled call's slot, and drops its fragmented request if sending has not started.
    fn cancel(&self, id: u64) {
        let mut state = self.lock();
        let Some(waiting) = state.take(id) else { return };
        if waiting.batch == NOT_TAKEN
            && let Some(index) = state.long.iter().position(|long| long.kind == FrameKind::Request && long.id == id)
            && let Some(long) = state.long.remove(index)
        {
            state.long_bytes -= long.rest.len();
        }
        if state.retired {
            wake(state);
        }
    }
}

/// Releases the lock, then wakes the connection task if it is idle.
fn wake(mut state: MutexGuard<'_, State>) {
    let waker = state.waker.take();
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl State {
    fn first_oversized(&self) -> Option<&FragmentedMessage> {
        self.long.iter().find(|long| long.length > USUAL_BYTES)
    }

    /// Returns the size of the queued output, apart from one oversized message.
    fn queued_bytes(&self) -> usize {
        self.out.len() + self.long_bytes - self.first_oversized().map_or(0, |long| long.rest.len())
    }

    /// Returns whether a request of `length` bytes may be queued.
    fn has_room(&self, length: usize, limit: usize) -> bool {
        if length > USUAL_BYTES {
            return match self.first_oversized() {
                None => true,
                Some(_) => self.out.len() + self.long_bytes + length <= limit,
            };
        }
        let queued = self.queued_bytes();
        queued == 0 || queued + length <= limit
    }

    fn push(&mut self, kind: FrameKind, id: u64, message: &impl Message) {
        let at = frame::begin(&mut self.out);
        // `encode` would compute the length again.
        message.encode_raw(&mut self.out);
        frame::finish(&mut self.out, at, kind, false, id);
        self.frames += 1;
    }

    fn push_bytes(&mut self, kind: FrameKind, id: u64, body: &[u8]) {
        frame::put(&mut self.out, kind, false, id, body);
        self.frames += 1;
    }

    fn push_long(&mut self, kind: FrameKind, id: u64, rest: Bytes) {
        self.long_bytes += rest.len();
        self.long.push_back(FragmentedMessage { kind, id, length: rest.len(), rest });
    }

    fn waiting(&mut self, id: u64) -> Option<&mut PendingCall> {
        let slot = usize::try_from(id & (MAX_SLOTS as u64 - 1)).ok()?;
        self.slots.get_mut(slot)?.as_mut().filter(|waiting| waiting.id == id)
    }

    fn take(&mut self, id: u64) -> Option<PendingCall> {
        self.waiting(id)?;
        let slot = usize::try_from(id & (MAX_SLOTS as u64 - 1)).ok()?;
        self.in_flight -= 1;
        self.free.push(slot);
        self.slots.get_mut(slot)?.take()
    }
}

/// Result of [`ConnectionHandle::take_output_batch`].
pub(super) struct OutputBatch {
    /// The body of the fragment, if any.
    pub(super) piece: Bytes,
    pub(super) frames: usize,
    /// Bytes of the fragment's message that have been taken, including this fragment.
    pub(super) moved: usize,
}

/// Result of [`ConnectionHandle::poll_work`].
pub(super) struct PendingWork {
    pub(super) output: bool,
    pub(super) next_deadline: Mono,
    pub(super) drain: bool,
    pub(super) done: bool,
}

/// A call in flight. Dropping it frees its slot.
pub(super) struct Call {
    calls: Arc<ConnectionHandle>,
    id: u64,
    receiver: oneshot::Receiver<Result<Bytes, CallError>>,
    tunnel: Option<Tunnel>,
    ended: bool,
}

impl Future for Call {
    type Output = Result<Reply, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.receiver).poll(cx).map(|result| {
            self.ended = true;
            let body = result.unwrap_or_else(|_| Err(CallError::Lost("the connection ended".into())))?;
            let reply = Reply::decode(body).map_err(|error| CallError::Lost(format!("unreadable reply: {error}")))?;
            match self.tunnel {
                Some(tunnel) => tunnel.unwrap_reply(reply),
                None => Ok(reply),
            }
        })
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.ended {
            self.calls.cancel(self.id);
        }
    }
}
