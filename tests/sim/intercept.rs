//! A transport whose calls a test can change, hold back or repeat.

use std::sync::Arc;
use std::time::Duration;

use quorate::env::BoxFuture;
use quorate::sim::cluster::NodeWrappers;
use quorate::transport::messages::Request;
use quorate::transport::{CallError, CallResponse, Handler, Hello, Transport};
use quorate::types::StoreId;

use crate::world::is_message;

type Response = BoxFuture<'static, Result<CallResponse, CallError>>;

/// A call that has not been sent.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) address: String,
    pub(crate) request: Request,
    expect: Option<StoreId>,
    deadline: Duration,
}

impl Call {
    pub(crate) fn is_message(&self, name: &str) -> bool {
        self.request.ask.as_ref().is_some_and(|body| is_message(body, name))
    }

    pub(crate) fn send(self) -> Response {
        self.transport.call(&self.address, self.expect, self.request, self.deadline)
    }
}

struct Intercepted<F>(Arc<dyn Transport>, Arc<F>);

impl<F: Fn(Call) -> Response + Send + Sync + 'static> Transport for Intercepted<F> {
    fn serve(&self, hello: Hello, handler: Arc<dyn Handler>) {
        self.0.serve(hello, handler);
    }

    fn call(&self, address: &str, expect: Option<StoreId>, request: Request, deadline: Duration) -> Response {
        (self.1)(Call { transport: Arc::clone(&self.0), address: address.to_owned(), request, expect, deadline })
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.0.shutdown()
    }
}

/// Returns wrappers that inject the bug `broken`, and pass every call of every node to `handle`.
pub(crate) fn intercepting(
    broken: Option<&'static str>,
    handle: impl Fn(Call) -> Response + Send + Sync + 'static,
) -> NodeWrappers {
    let handle = Arc::new(handle);
    let wrap = move |inner| Arc::new(Intercepted(inner, Arc::clone(&handle))) as Arc<dyn Transport>;
    NodeWrappers { transport: Some(Arc::new(wrap)), broken, ..NodeWrappers::default() }
}
