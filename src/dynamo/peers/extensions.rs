//! Sends [`Extension`] messages and dispatches them to their handlers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Peers, refuse};
use crate::platform::env::BoxFuture;
use crate::platform::transport::messages::extension::{self, Extension};
use crate::platform::transport::messages::{RefusalCode, Reply, ReplyBody, Request};
use crate::platform::transport::{CallError, Hello};
use crate::protocol::types::{StoreId, TraceId};

/// The sender of an extension message, and the context of its call.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) hello: Arc<Hello>,
    /// How long the sender waits for the reply. Zero if it called by address.
    pub(crate) budget: Duration,
    /// The newest layout version that the sender knows. Zero if it called by address.
    pub(crate) newest_layout: u64,
    pub(crate) trace: Option<TraceId>,
}

/// Failure of an extension call.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ExtensionError {
    /// The peer did not execute the request.
    #[error("refused: {0}")]
    Refused(String),
    #[error(transparent)]
    Call(#[from] CallError),
}

impl ExtensionError {
    /// Returns whether no process accepted the call. A full local queue is no evidence about the peer.
    pub(crate) fn is_refused(&self) -> bool {
        matches!(self, Self::Call(error) if error.is_definitely_undelivered() && !matches!(error, CallError::Busy(_)))
    }
}

/// The registered handlers, by message name.
pub(super) type Registry = BTreeMap<&'static str, Registration>;

#[derive(Clone)]
pub(super) struct Registration {
    members_only: bool,
    serve: Arc<dyn Fn(Caller, Bytes) -> BoxFuture<'static, Reply> + Send + Sync>,
}

impl Peers {
    /// Serves messages of type `M` until [`Peers::close`]. Each call of `handler` gets a clone of `state`.
    pub(crate) fn register<S, M, F>(&self, state: S, handler: impl Fn(S, Caller, M) -> F + Send + Sync + 'static)
    where
        S: Clone + Send + Sync + 'static,
        M: Extension,
        F: Future<Output = M::Reply> + Send + 'static,
    {
        let serve = move |caller: Caller, encoded: Bytes| -> BoxFuture<'static, Reply> {
            match M::decode(encoded) {
                Ok(message) => {
                    let reply = handler(state.clone(), caller, message);
                    Box::pin(async move { Reply::new(extension::encode_reply(&reply.await)) })
                }
                Err(error) => refuse(RefusalCode::Malformed, &error.to_string()),
            }
        };

        let registration = Registration { members_only: M::MEMBERS_ONLY, serve: Arc::new(serve) };
        self.inner.extensions.rcu(|registry| {
            let mut registry = Registry::clone(registry);
            registry.insert(M::NAME, registration.clone());
            registry
        });
    }

    /// Serves the messages with these `names` as those of type `M`, whose handler must be registered.
    pub(crate) fn register_aliases<M: Extension>(&self, names: &[&'static str]) {
        self.inner.extensions.rcu(|registry| {
            let mut registry = Registry::clone(registry);
            let registration = registry[M::NAME].clone();
            registry.extend(names.iter().map(|name| (*name, registration.clone())));
            registry
        });
    }

    /// Sends `message` to another member when the future is first polled.
    pub(crate) fn send<M: Extension>(
        &self,
        store: StoreId,
        message: &M,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<M::Reply, ExtensionError>> {
        let call = self.call_as(M::NAME, store, extension::encode_request(message), 0, Vec::new(), timeout);
        Box::pin(async move { interpret::<M>(call.await?) })
    }

    /// Sends `message` to whichever node listens at `address`.
    pub(crate) fn send_to_address<M: Extension>(
        &self,
        address: &str,
        message: &M,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<M::Reply, ExtensionError>> {
        let call = self.call_address(address, extension::encode_request(message), timeout);
        Box::pin(async move { interpret::<M>(call.await?.reply) })
    }

    /// Serves `request` if it is an extension message.
    pub(super) fn serve_extension(&self, from: &Arc<Hello>, request: &Request) -> Option<BoxFuture<'static, Reply>> {
        let (name, encoded) = extension::split_request(request.ask.as_ref()?)?;
        let registry = self.inner.extensions.load();
        let Some(registration) = registry.get(name) else {
            // Release 0.8.0 would take `Unknown` for an old node, and go on without its lease or fence.
            return Some(refuse(RefusalCode::Overloaded, "this node does not serve that request yet"));
        };

        if registration.members_only && !self.is_member(from.store) && !self.guests().contains(from.store) {
            return Some(refuse(RefusalCode::NotOwner, "the sender is in no live layout known to this node"));
        }

        let caller = Caller {
            hello: Arc::clone(from),
            budget: Duration::from_micros(request.budget_us),
            newest_layout: request.head,
            trace: request.trace(),
        };
        Some((registration.serve)(caller, encoded.clone()))
    }
}

fn interpret<M: Extension>(reply: Reply) -> Result<M::Reply, ExtensionError> {
    match reply.into_body() {
        Some(ReplyBody::Refused(refusal)) => Err(ExtensionError::Refused(refusal.detail)),
        body => body
            .and_then(extension::decode_reply::<M>)
            .ok_or_else(|| CallError::Lost(format!("unreadable reply to {}", M::NAME)).into()),
    }
}
