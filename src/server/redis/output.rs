//! The replies that a client has not read yet.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::AsyncWrite;

use crate::datatypes::redis::{Protocol, Reply};
use crate::server::listener::response_budget::{Reservation, ResponseBudget, SMALL_RESPONSE_BYTES};

/// Unread bytes at which a connection stops running commands. Many clients send a whole pipeline before they read.
pub(super) const MAX_UNREAD_BYTES: usize = 64 << 20;

pub(super) struct Output<'a> {
    budget: &'a Arc<ResponseBudget>,
    /// Full buffers, which count against the budget until they are sent.
    /// The last slice of a shared buffer has the reservation for all of it.
    chunks: VecDeque<(Bytes, Option<Reservation<'a>>)>,
    chunk_bytes: usize,
    /// The newest replies. Its allocation is reused.
    buffer: Vec<u8>,
    needs_flush: bool,
    /// Whether a chunk exceeded the budget, so that the client has to read all of them first.
    is_over_budget: bool,
}

impl<'a> Output<'a> {
    pub(super) fn new(budget: &'a Arc<ResponseBudget>) -> Self {
        let chunks = VecDeque::new();
        let buffer = Vec::new();
        Self { budget, chunks, chunk_bytes: 0, buffer, needs_flush: false, is_over_budget: false }
    }

    pub(super) fn push(&mut self, reply: &Reply, protocol: Protocol) {
        match reply {
            Reply::Array(items) if items.iter().any(|item| large_encoded(item).is_some()) => {
                self.push_slices(items, protocol)
            }
            _ => reply.encode(protocol, &mut self.buffer),
        }
        self.needs_flush = true;
        if self.buffer.len() > SMALL_RESPONSE_BYTES {
            self.end_chunk();
        }
    }

    /// Queues the replies of a transaction without copying the large ones.
    fn push_slices(&mut self, items: &[Reply], protocol: Protocol) {
        self.buffer.extend(format!("*{}\r\n", items.len()).as_bytes());
        for item in items {
            let Some(slice) = large_encoded(item) else {
                item.encode(protocol, &mut self.buffer);
                continue;
            };
            if !self.buffer.is_empty() {
                self.end_chunk();
            }
            self.chunk_bytes += slice.len();
            self.chunks.push_back((slice.clone(), None));
        }
        if let Some((_, reservation)) = self.chunks.back_mut() {
            reservation.insert(self.budget.reservation()).force(items.iter().map(Reply::approximate_len).sum());
        }
        self.is_over_budget |= self.budget.check_not_full().is_err();
    }

    fn end_chunk(&mut self) {
        self.chunk_bytes += self.buffer.len();
        self.chunks.push_back((self.budget.track(std::mem::take(&mut self.buffer).into_boxed_slice().into()), None));
        self.is_over_budget |= self.budget.check_not_full().is_err();
    }

    /// Queues a push. If it ends with a large string, that is not copied, because all subscribers share it.
    pub(super) fn push_shared(&mut self, mut reply: Reply, protocol: Protocol) {
        let shared = match &mut reply {
            Reply::Push(items) => match items.last_mut() {
                Some(Reply::Bulk(payload)) if payload.len() > SMALL_RESPONSE_BYTES => std::mem::take(payload),
                _ => Bytes::new(),
            },
            _ => Bytes::new(),
        };
        if shared.is_empty() {
            return self.push(&reply, protocol);
        }
        reply.encode(protocol, &mut self.buffer);
        self.buffer.truncate(self.buffer.len() - "$0\r\n\r\n".len());
        self.buffer.extend(format!("${}\r\n", shared.len()).as_bytes());
        self.end_chunk();
        self.chunk_bytes += shared.len();
        self.chunks.push_back((shared, None));
        self.buffer.extend(b"\r\n");
        self.needs_flush = true;
    }

    /// Returns whether the connection may run more commands before the client reads.
    pub(super) fn has_capacity(&self) -> bool {
        self.chunk_bytes < MAX_UNREAD_BYTES && !self.is_over_budget
    }

    /// Returns whether unread replies count against the budget.
    pub(super) const fn is_large(&self) -> bool {
        self.chunk_bytes > 0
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

        while let Some((chunk, _)) = self.chunks.front_mut() {
            let written = ready!(write(chunk))?;
            chunk.advance(written);
            self.chunk_bytes -= written;
            self.chunks.pop_front_if(|(chunk, _)| chunk.is_empty());
        }
        self.is_over_budget = false;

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

fn large_encoded(reply: &Reply) -> Option<&Bytes> {
    match reply {
        Reply::Encoded(bytes) if bytes.len() > SMALL_RESPONSE_BYTES => Some(bytes),
        _ => None,
    }
}
