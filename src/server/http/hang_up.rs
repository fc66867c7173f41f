//! Notices a client that leaves while its request waits for a change.
//!
//! hyper does not read during a request, so that a client may close its sending side and still get the response. A waiting
//! request would then keep its slot for minutes. hyper flushes whenever it is polled, so this wrapper reads ahead there.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::poll_read_buf;

use crate::server::listener::connections::Connection;

/// Bytes of pipelined requests after which the wrapper stops reading ahead.
const MAX_READ_AHEAD: usize = 16 << 10;

pub(super) struct HangUpDetector<Io> {
    io: Io,
    connection: Arc<Connection>,
    read_ahead: Vec<u8>,
}

impl<Io> HangUpDetector<Io> {
    pub(super) const fn new(io: Io, connection: Arc<Connection>) -> Self {
        Self { io, connection, read_ahead: Vec::new() }
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for HangUpDetector<Io> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.read_ahead.is_empty() {
            return Pin::new(&mut self.io).poll_read(cx, into);
        }
        let length = self.read_ahead.len().min(into.remaining());
        into.put_slice(self.read_ahead.drain(..length).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> AsyncWrite for HangUpDetector<Io> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { io, connection, read_ahead } = self.get_mut();
        ready!(Pin::new(&mut *io).poll_flush(cx))?;
        while connection.is_waiting() && read_ahead.len() < MAX_READ_AHEAD {
            match poll_read_buf(Pin::new(&mut *io), cx, read_ahead)? {
                Poll::Ready(0) => return Poll::Ready(Err(ErrorKind::ConnectionAborted.into())),
                Poll::Ready(_) => {}
                Poll::Pending => break,
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
