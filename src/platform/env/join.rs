//! A `join_all` that generates little code, for background work and commands.
//!
//! The one in `futures_util` compiles a task queue and a heap for every call site. It allocates less, so client requests
//! use that one.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// Runs futures concurrently, and returns their outputs in the same order.
pub(crate) fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> JoinAll<F> {
    let task = Arc::<AtomicWaker>::default();
    let mut slots = Vec::new();
    for future in futures {
        let signal = Signal { is_woken: AtomicBool::new(true), task: Arc::clone(&task) };
        slots.push(Slot::Running(Box::pin(future), Arc::new(signal)));
    }
    JoinAll { slots, task }
}

#[must_use = "futures do nothing unless they are awaited"]
pub(crate) struct JoinAll<F: Future> {
    slots: Vec<Slot<F>>,
    task: Arc<AtomicWaker>,
}

enum Slot<F: Future> {
    Running(Pin<Box<F>>, Arc<Signal>),
    Done(F::Output),
}

/// The waker of one future.
struct Signal {
    is_woken: AtomicBool,
    task: Arc<AtomicWaker>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

impl<F: Future> Unpin for JoinAll<F> {}

impl<F: Future> Future for JoinAll<F> {
    type Output = Vec<F::Output>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.task.register(context.waker());
        let mut is_pending = false;
        for slot in &mut self.slots {
            let Slot::Running(future, signal) = slot else { continue };
            if signal.is_woken.swap(false, Ordering::AcqRel)
                && let Poll::Ready(output) =
                    future.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(signal))))
            {
                *slot = Slot::Done(output);
            } else {
                is_pending = true;
            }
        }
        if is_pending {
            return Poll::Pending;
        }
        let mut outputs = Vec::with_capacity(self.slots.len());
        for slot in std::mem::take(&mut self.slots) {
            if let Slot::Done(output) = slot {
                outputs.push(output);
            }
        }
        Poll::Ready(outputs)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;

    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn outputs_keep_their_order_and_only_woken_futures_are_polled() {
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..100).map(|_| oneshot::channel()).unzip();
        let polls = &Cell::new(0);
        let mut joined = join_all(receivers.into_iter().map(|mut receiver| {
            poll_fn(move |context| {
                polls.set(polls.get() + 1);
                receiver.poll_unpin(context)
            })
        }));
        for (index, sender) in senders.into_iter().enumerate().rev() {
            assert_eq!((&mut joined).now_or_never(), None);
            sender.send(index).unwrap();
        }
        assert_eq!(joined.now_or_never(), Some((0..100).map(Ok).collect()));
        assert_eq!(polls.get(), 200);
    }
}
