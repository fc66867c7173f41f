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
    /// The peer does not know the message and did not execute it.
    #[error("the node does not support this request; upgrade it")]
    Unsupported,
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

    /// Sends `message` to another member when the future is first polled.
    pub(crate) fn send<M: Extension>(
        &self,
        store: StoreId,
        message: &M,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<M::Reply, ExtensionError>> {
        let call = self.call_as(M::NAME, store, extension::encode_request(message), 0, Vec::new(), timeout);
        let this = self.clone();
        let boot = self.boot_of(store);

        Box::pin(async move {
            let reply = interpret::<M>(call.await?);
            if let (Err(ExtensionError::Unsupported), Some(boot)) = (&reply, boot) {
                this.inner.unsupported.lock().insert((store, M::NAME), boot);
            }
            reply
        })
    }

    /// Returns `false` if the member's current process has reported that it does not support `M`.
    pub(crate) fn may_support<M: Extension>(&self, store: StoreId) -> bool {
        let unsupported = self.inner.unsupported.lock();
        unsupported.get(&(store, M::NAME)).is_none_or(|boot| Some(*boot) != self.boot_of(store))
    }

    fn boot_of(&self, store: StoreId) -> Option<u64> {
        Some(self.inner.up.load().get(store)?.hello.as_ref()?.boot)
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
            return Some(refuse(RefusalCode::Unknown, "this node does not support that request type"));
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
        Some(ReplyBody::Refused(refusal)) => Err(match refusal.why() {
            RefusalCode::Unknown | RefusalCode::Malformed => ExtensionError::Unsupported,
            // Only a node that predates extensions checks membership for a message that is open to all.
            RefusalCode::NotOwner | RefusalCode::Layout if !M::MEMBERS_ONLY => ExtensionError::Unsupported,
            _ => ExtensionError::Refused(refusal.detail),
        }),
        body => body
            .and_then(extension::decode_reply::<M>)
            .ok_or_else(|| CallError::Lost(format!("unreadable reply to {}", M::NAME)).into()),
    }
}
