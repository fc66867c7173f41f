//! Batches concurrent hint deliveries to one target into a single frame.
//!
//! For a small object, a separate frame, task and reply cost as much as the merge. Writes therefore queue here until
//! the caller can make no more progress, and those with the same target and layouts are sent together. Each gets its
//! own result.
//!
//! A frame is as slow as its slowest write. After a timeout, writes are sent individually.
//!
//! The caller's window bounds the queue. A frame holds at least one write, and at most [`FULL`] bytes or
//! [`MAX_WRITES_PER_REQUEST`] writes.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use tokio::sync::oneshot;

use crate::dynamo::peers::Peers;
use crate::platform::env::BoxFuture;
use crate::platform::transport::messages::{MAX_WRITES_PER_REQUEST, Write, WriteAck, WriteOutcome, Writes};
use crate::platform::transport::{CallError, RpcError};
use crate::protocol::types::StoreId;
use crate::protocol::types::sync::Mutex;

/// Bytes of objects after which a frame is full.
const FULL: usize = 256 << 10;

/// A write's target and the layout versions it applies to, newest first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Destination {
    pub(super) to: StoreId,
    pub(super) layouts: Vec<u64>,
}

/// The target's reply to one write.
type WriteReply = Result<WriteAck, RpcError>;

struct QueuedWrite {
    write: Write,
    answer: oneshot::Sender<WriteReply>,
}

/// Writes that wait to be sent together.
pub(super) struct Bundles {
    peers: Peers,
    timeout: Duration,
    unbatched: Arc<AtomicBool>,
    waiting: Mutex<BTreeMap<Destination, Vec<QueuedWrite>>>,
}

impl Bundles {
    pub(super) fn new(peers: &Peers, timeout: Duration) -> Self {
        Self { peers: peers.clone(), timeout, unbatched: Arc::default(), waiting: Mutex::default() }
    }

    /// Queues a write and waits for its reply. It is sent only while [`Bundles::drive`] is polled.
    pub(super) async fn send(&self, destination: Destination, write: Write) -> WriteReply {
        let (answer, answered) = oneshot::channel();
        self.waiting.lock().entry(destination).or_default().push(QueuedWrite { write, answer });
        answered.await.unwrap_or_else(|_| Err(CallError::not_sent("the hint batch was cancelled").into()))
    }

    /// Returns the next item of `work`. Whenever `work` is pending, sends the queued writes as new `calls`.
    pub(super) async fn drive<S: Stream + Unpin>(
        &self,
        work: &mut S,
        calls: &mut FuturesUnordered<BoxFuture<'static, ()>>,
    ) -> Option<S::Item> {
        std::future::poll_fn(|cx| {
            loop {
                if let Poll::Ready(next) = Pin::new(&mut *work).poll_next(cx) {
                    return Poll::Ready(next);
                }

                for (destination, waiting) in std::mem::take(&mut *self.waiting.lock()) {
                    let max = if self.unbatched.load(Ordering::Relaxed) { 1 } else { MAX_WRITES_PER_REQUEST };
                    calls.extend(frames(waiting, max).into_iter().map(|frame| self.call(destination.clone(), frame)));
                }

                let mut answered = false;
                while let Poll::Ready(Some(())) = calls.poll_next_unpin(cx) {
                    answered = true;
                }
                if !answered {
                    return Poll::Pending;
                }
            }
        })
        .await
    }

    /// Sends one frame and passes each write's result to its caller.
    fn call(&self, Destination { to, mut layouts }: Destination, frame: Vec<QueuedWrite>) -> BoxFuture<'static, ()> {
        let newest = if layouts.is_empty() { 0 } else { layouts.remove(0) };
        let (mut writes, answers): (Vec<Write>, Vec<_>) =
            frame.into_iter().map(|QueuedWrite { write, answer }| (write, answer)).unzip();
        let (peers, timeout, unbatched) = (self.peers.clone(), self.timeout, Arc::clone(&self.unbatched));

        Box::pin(async move {
            let each = if writes.len() == 1 {
                vec![peers.call_in(to, writes.remove(0), newest, layouts, timeout).await]
            } else {
                let batch = peers.call_in(to, Writes { writes }, newest, layouts, timeout).await;
                if matches!(batch, Err(RpcError::Unknown(CallError::TimedOut))) {
                    unbatched.store(true, Ordering::Relaxed);
                }
                match batch {
                    Ok(batch) => batch.each.into_iter().map(WriteOutcome::into_result).collect(),
                    // An error or refusal applies to every write in the frame.
                    Err(error) => vec![Err(error); answers.len()],
                }
            };

            // A write without an outcome fails when its sender is dropped.
            for (answer, response) in answers.into_iter().zip(each) {
                // The caller may have stopped waiting.
                let _ = answer.send(response);
            }
        })
    }
}

/// Packs writes into frames of at most `max` writes, in order.
fn frames(waiting: Vec<QueuedWrite>, max: usize) -> Vec<Vec<QueuedWrite>> {
    let mut frames: Vec<Vec<QueuedWrite>> = Vec::new();
    let mut bytes = FULL;
    for one in waiting {
        let size = one.write.record.len();
        match frames.last_mut() {
            Some(last) if bytes + size <= FULL && last.len() < max => {
                bytes += size;
                last.push(one);
            }
            _ => {
                bytes = size;
                frames.push(vec![one]);
            }
        }
    }
    frames
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn frames_respect_limits_and_hold_at_least_one_write() {
        let at_most = |max: usize, sizes: &[usize]| {
            let one = |size: &usize| QueuedWrite {
                write: Write { record: Bytes::from(vec![0; *size]), ..Write::default() },
                answer: oneshot::channel().0,
            };
            frames(sizes.iter().map(one).collect(), max).iter().map(Vec::len).collect::<Vec<_>>()
        };
        let batch_sizes = |sizes: &[usize]| at_most(MAX_WRITES_PER_REQUEST, sizes);
        assert_eq!(batch_sizes(&[]), [0; 0]);
        assert_eq!(batch_sizes(&[1; 64]), [64]);
        assert_eq!(batch_sizes(&[FULL - 1, 1, 1]), [2, 1]);
        assert_eq!(batch_sizes(&[3 * FULL, 3 * FULL, 1, 1]), [1, 1, 2]);
        assert_eq!(batch_sizes(&[1; MAX_WRITES_PER_REQUEST + 1]), [MAX_WRITES_PER_REQUEST, 1]);
        assert_eq!(at_most(1, &[1; 3]), [1; 3]);
    }
}
