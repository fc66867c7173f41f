//! A transport whose calls a test can change, hold back or repeat.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate::platform::env::{BoxFuture, Bug};
use quorate::platform::transport::messages::Request;
use quorate::platform::transport::{CallError, CallResponse, Handler, Hello, Transport};
use quorate::protocol::types::StoreId;
use quorate::sim::cluster::NodeWrappers;

use crate::world::is_message;

pub(crate) type Response = BoxFuture<'static, Result<CallResponse, CallError>>;

/// A call that has not been sent.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) transport: Arc<dyn Transport>,
    /// The calling node, or `None` if it has not begun to serve.
    pub(crate) sender: Option<Arc<Hello>>,
    pub(crate) address: String,
    pub(crate) request: Request,
    pub(crate) expect: Option<StoreId>,
    pub(crate) deadline: Duration,
}

impl Call {
    pub(crate) fn is_message(&self, name: &str) -> bool {
        self.request.ask.as_ref().is_some_and(|body| is_message(body, name))
    }

    pub(crate) fn send(self) -> Response {
        self.transport.call(&self.address, self.expect, self.request, self.deadline)
    }
}

struct Intercepted<F> {
    inner: Arc<dyn Transport>,
    sender: OnceLock<Arc<Hello>>,
    handle: F,
}

impl<F: Fn(Call) -> Response + Send + Sync + 'static> Transport for Intercepted<F> {
    fn serve(&self, hello: Hello, handler: Arc<dyn Handler>) {
        self.sender.get_or_init(|| Arc::new(hello.clone()));
        self.inner.serve(hello, handler);
    }

    fn call(&self, address: &str, expect: Option<StoreId>, request: Request, deadline: Duration) -> Response {
        (self.handle)(Call {
            transport: Arc::clone(&self.inner),
            sender: self.sender.get().cloned(),
            address: address.to_owned(),
            request,
            expect,
            deadline,
        })
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.inner.shutdown()
    }
}

/// Wraps one node's transport, and passes each of its calls to `handle`.
pub(crate) fn intercept(
    inner: Arc<dyn Transport>,
    handle: impl Fn(Call) -> Response + Send + Sync + 'static,
) -> Arc<dyn Transport> {
    Arc::new(Intercepted { inner, sender: OnceLock::new(), handle })
}

/// Returns wrappers that inject the bug `broken`, and pass every call of every node to `handle`.
pub(crate) fn intercepting(
    broken: Option<Bug>,
    handle: impl Fn(Call) -> Response + Send + Sync + 'static,
) -> NodeWrappers {
    let handle = Arc::new(handle);
    let wrap = move |inner| {
        let handle = Arc::clone(&handle);
        intercept(inner, move |call| handle(call))
    };
    NodeWrappers { transport: Some(Arc::new(wrap)), broken, ..NodeWrappers::default() }
}
