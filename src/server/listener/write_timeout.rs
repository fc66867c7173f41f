//! A socket wrapper with a write timeout.
//!
//! Without one, a client that requests large values and never reads would pin them in memory. A write that stalls for
//! too long closes the connection, and sooner if other clients were refused for lack of memory meanwhile. The timer is
//! created only when a write blocks.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::response_budget::ResponseBudget;
use crate::platform::env::{BoxFuture, Clock};

/// Intervals after which a stalled write fails in any case. The kernel accepts more data only after much of its buffer
/// has drained, which can take minutes for a slow reader.
const MAX_INTERVALS: u32 = 10;

pub(super) struct WriteTimeout<Io> {
    io: Io,
    interval: Duration,
    clock: Arc<dyn Clock>,
    budget: Option<Arc<ResponseBudget>>,
    /// Set while a write is blocked. Completes when the write has to fail.
    stall_timer: Option<BoxFuture<'static, ()>>,
}

impl<Io> WriteTimeout<Io> {
    /// Wraps a socket whose stalled writes are checked once per `interval`.
    pub(super) fn new(io: Io, interval: Duration, clock: Arc<dyn Clock>, budget: Option<Arc<ResponseBudget>>) -> Self {
        Self { io, interval, clock, budget, stall_timer: None }
    }

    fn apply_timeout<T>(&mut self, cx: &mut Context<'_>, wrote: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if wrote.is_ready() {
            self.stall_timer = None;
            return wrote;
        }
        let start = || Box::pin(wait_out_stall(self.interval, Arc::clone(&self.clock), self.budget.clone())) as _;
        ready!(self.stall_timer.get_or_insert_with(start).as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(ErrorKind::TimedOut, "the client stopped reading the response")))
    }
}

async fn wait_out_stall(interval: Duration, clock: Arc<dyn Clock>, budget: Option<Arc<ResponseBudget>>) {
    let refusals = || budget.as_ref().map(|budget| budget.refusals());
    let before = refusals();
    for _ in 0..MAX_INTERVALS {
        clock.sleep(interval).await;
        if refusals() != before {
            return;
        }
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for WriteTimeout<Io> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_read(cx, into)
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<Io> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let wrote = Pin::new(&mut this.io).poll_write(cx, bytes);
        this.apply_timeout(cx, wrote)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let wrote = Pin::new(&mut this.io).poll_write_vectored(cx, bytes);
        this.apply_timeout(cx, wrote)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let done = Pin::new(&mut this.io).poll_flush(cx);
        this.apply_timeout(cx, done)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let done = Pin::new(&mut this.io).poll_shutdown(cx);
        this.apply_timeout(cx, done)
    }
}
