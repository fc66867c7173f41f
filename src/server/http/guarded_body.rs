//! Keeps a connection marked busy while hyper sends a response, and counts the response against the memory budget.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};

use crate::server::listener::connections::RequestGuard;
use crate::server::listener::response_budget::{ResponseBudget, SMALL_RESPONSE_BYTES};

/// Response body that holds the request's guard until hyper has consumed it.
pub(super) struct GuardedBody<B> {
    body: B,
    _guard: RequestGuard,
    budget: Option<Arc<ResponseBudget>>,
}

impl<B: Body> GuardedBody<B> {
    pub(super) fn new(body: B, guard: RequestGuard) -> Self {
        if body.size_hint().exact().is_none() {
            // A streamed response lasts as long as the client chooses, so it must be evictable.
            guard.0.mark_slow_response();
        }
        Self { body, _guard: guard, budget: None }
    }

    /// Counts the body against `budget` until it has been written to the socket.
    pub(super) fn tracked_by(self, budget: Option<&Arc<ResponseBudget>>) -> Self {
        let may_be_large = self.body.size_hint().upper().is_none_or(|bytes| bytes > SMALL_RESPONSE_BYTES as u64);
        Self { budget: if may_be_large { budget.cloned() } else { None }, ..self }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for GuardedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        match &self.budget {
            Some(budget) => frame.map_ok(|frame| frame.map_data(|data| budget.track(data))),
            None => frame,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
