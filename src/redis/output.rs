//! The replies that a client has not read yet.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::AsyncWrite;

use crate::atomic::redis::{Protocol, Reply};

/// Unread bytes at which a connection stops running commands. Many clients send a whole pipeline before they read.
const MAX_UNREAD_BYTES: usize = 64 << 20;
/// Size above which the buffer becomes a chunk, whose memory is freed once it is sent.
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Output {
    chunks: VecDeque<Bytes>,
    chunk_bytes: usize,
    /// The newest replies. Its allocation is reused.
    buffer: Vec<u8>,
    needs_flush: bool,
}

impl Output {
    pub(super) fn push(&mut self, reply: &Reply, protocol: Protocol) {
        reply.encode(protocol, &mut self.buffer);
        self.needs_flush = true;
        if self.buffer.len() > CHUNK_BYTES {
            self.chunk_bytes += self.buffer.len();
            self.chunks.push_back(std::mem::take(&mut self.buffer).into());
        }
    }

    /// Returns whether the connection may run more commands before the client reads.
    pub(super) fn has_capacity(&self) -> bool {
        self.chunk_bytes < MAX_UNREAD_BYTES
    }

    /// Writes and flushes all replies.
    pub(super) fn poll_send(
        &mut self,
        mut io: Pin<&mut impl AsyncWrite>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut write = |bytes: &[u8]| match ready!(io.as_mut().poll_write(cx, bytes)) {
            Ok(0) => Poll::Ready(Err(ErrorKind::WriteZero.into())),
            result => Poll::Ready(result),
        };
        while let Some(chunk) = self.chunks.front_mut() {
            let written = ready!(write(chunk))?;
            chunk.advance(written);
            self.chunk_bytes -= written;
            self.chunks.pop_front_if(|chunk| chunk.is_empty());
        }
        while !self.buffer.is_empty() {
            let written = ready!(write(&self.buffer))?;
            self.buffer.drain(..written);
        }
        if self.needs_flush {
            ready!(io.poll_flush(cx))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }
}
