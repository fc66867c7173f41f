//! A small unordered set of futures.
//!
//! An operation has about one future per replica, so polling all of them on each wakeup is cheaper than a waker and an
//! allocation for each.

use std::future::poll_fn;
use std::task::Poll;

use crate::platform::env::BoxFuture;

/// An unordered set of running futures.
pub(crate) struct Pending<T>(Vec<BoxFuture<'static, T>>);

impl<T> Pending<T> {
    pub(crate) fn new() -> Self {
        Self(Vec::new())
    }

    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Self(Vec::with_capacity(capacity))
    }

    pub(crate) fn push(&mut self, future: BoxFuture<'static, T>) {
        self.0.push(future);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits for the next future to complete, or returns `None` if the set is empty. Cancel-safe.
    pub(crate) fn next(&mut self) -> impl Future<Output = Option<T>> + '_ {
        poll_fn(|cx| {
            for index in 0..self.0.len() {
                if let Poll::Ready(output) = self.0[index].as_mut().poll(cx) {
                    drop(self.0.swap_remove(index));
                    return Poll::Ready(Some(output));
                }
            }
            if self.0.is_empty() { Poll::Ready(None) } else { Poll::Pending }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn yields_each_result_once_in_completion_order() {
        let mut pending = Pending::new();
        assert_eq!(pending.next().await, None);
        let mut ends = Vec::new();
        for number in 0..3 {
            let (end, ended) = oneshot::channel::<()>();
            ends.push(end);
            pending.push(Box::pin(async move {
                ended.await.unwrap();
                number
            }));
        }
        let first = ends.remove(1);
        let (next, ()) = tokio::join!(pending.next(), async move { first.send(()).unwrap() });
        assert_eq!(next, Some(1));
        ends.into_iter().for_each(|end| end.send(()).unwrap());
        let mut rest = [pending.next().await, pending.next().await];
        rest.sort_unstable();
        assert_eq!(rest, [Some(0), Some(2)]);
        assert!(pending.is_empty());
        assert_eq!(pending.next().await, None);
    }
}
