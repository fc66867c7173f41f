//! Keeps a connection marked busy while hyper sends a response.

use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::body::{Body, Frame, SizeHint};

use crate::listener::connections::RequestGuard;

/// Response body that holds the request's guard until hyper has consumed it.
pub(super) struct GuardedBody<B> {
    body: B,
    _guard: RequestGuard,
}

impl<B: Body> GuardedBody<B> {
    pub(super) fn new(body: B, guard: RequestGuard) -> Self {
        if body.size_hint().exact().is_none() {
            // A streamed response lasts as long as the client chooses, so it must be evictable.
            guard.0.mark_slow_response();
        }
        Self { body, _guard: guard }
    }
}

impl<B: Body + Unpin> Body for GuardedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
