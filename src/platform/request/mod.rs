//! The context of the client request that a task serves: the client, the trace and the steps taken so far.
//!
//! Every layer adds steps to it and few read it, so it travels in a task-local variable. A
//! spawned task has no context unless it is given one.
//!
//! `dynamo::peers::trace` carries a trace to peers, `cli::daemon::traces` exports it, and `server::http::explain`
//! returns the steps to a client.

mod caller;
mod spans;
mod timeline;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;

pub(crate) use caller::CallerTrace;
pub(crate) use spans::{OpenSpan, RequestFields, are_spans_enabled};
#[cfg(feature = "http")]
pub(crate) use timeline::ExplainedStep;
pub(crate) use timeline::{Report, Step, Timeline};

use crate::platform::security::tokens::Token;
use crate::protocol::types::TraceId;

tokio::task_local! {
    /// Boxed, because each poll of a scope moves the value in and out.
    static CURRENT: Box<RefCell<RequestContext>>;
}

/// The sender of a request. The program that embeds a node has neither token nor address.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    pub(crate) token: Option<Arc<Token>>,
    pub(crate) address: Option<SocketAddr>,
}

impl Client {
    pub(crate) fn current() -> Self {
        RequestContext::read(|context| Some(context.client.clone())).unwrap_or_default()
    }
}

/// The way in which the meter treats the next call to the node.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Metering {
    /// The call is a request of its own, which is limited and counted.
    #[default]
    New,
    /// The call is counted, but never refused.
    Admitted,
    /// The call completes a request that an earlier call began. It is timed, but neither refused nor counted again.
    Continued,
    /// The call runs within a request that is being observed.
    Nested,
}

/// Guard under which a listener's calls to the node continue the request of its previous call.
#[cfg(feature = "http")]
pub(crate) struct Continuation(Metering);

#[cfg(feature = "http")]
impl Continuation {
    pub(crate) fn begin() -> Self {
        let before = RequestContext::read(|context| Some(context.metering)).unwrap_or_default();
        if before == Metering::New {
            RequestContext::update(|context| context.metering = Metering::Continued);
        }
        Self(before)
    }
}

#[cfg(feature = "http")]
impl Drop for Continuation {
    fn drop(&mut self) {
        if self.0 == Metering::New {
            RequestContext::update(|context| context.metering = Metering::New);
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct RequestContext {
    pub(crate) client: Client,
    pub(crate) metering: Metering,
    /// The innermost span, if the trace is sampled.
    pub(crate) trace: Option<TraceId>,
    pub(crate) caller: Option<Arc<CallerTrace>>,
    pub(crate) timeline: Option<Timeline>,
    /// Whether a listener is repeating an operation whose failure the metrics have already counted.
    pub(crate) is_retry: bool,
    /// Whether the caller can do without this read. If replicas are missing, a client tries each node once and briefly.
    #[cfg_attr(not(feature = "client"), expect(dead_code, reason = "only the remote client retries"))]
    pub(crate) is_optional: bool,
}

impl RequestContext {
    pub(crate) fn current() -> Self {
        Self::read(|context| Some(context.clone())).unwrap_or_default()
    }

    /// Returns a context for work that belongs to a trace, and to no client of this node.
    pub(crate) fn of_trace(trace: Option<TraceId>) -> Self {
        Self { trace, ..Self::default() }
    }

    pub(crate) fn current_trace() -> Option<TraceId> {
        Self::read(|context| context.trace)
    }

    pub(crate) fn current_timeline() -> Option<Timeline> {
        Self::read(|context| context.timeline.clone())
    }

    pub(crate) fn read<T>(select: impl FnOnce(&Self) -> Option<T>) -> Option<T> {
        CURRENT.try_with(|context| select(&context.borrow())).ok().flatten()
    }

    /// Changes the current context, if there is one.
    #[cfg(feature = "http")]
    pub(crate) fn update(change: impl FnOnce(&mut Self)) {
        let _ = CURRENT.try_with(|context| change(&mut context.borrow_mut()));
    }

    /// Makes this the context of `work`.
    pub(crate) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(Box::new(RefCell::new(self)), work)
    }
}
