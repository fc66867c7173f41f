//! Admits other nodes' connections, and dispatches their requests to the registered handlers.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;

use super::{Peers, member_of, relocation, silence, trace};
use crate::platform::env::BoxFuture;
use crate::platform::transport::handshake::ALREADY_RUNNING;
use crate::platform::transport::messages::rpc::Rpc;
use crate::platform::transport::messages::{
    CountedLayouts, Heartbeat, Read, RefusalCode, RefusalReply, Reply, Request, RequestBody, Write,
};
use crate::platform::transport::{ForeignNode, Handler, Hello};
use crate::protocol::ring::validation::RequestLayouts;
use crate::protocol::types::{TraceId, Wall};

/// The sender of a request, and the context of its call.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) hello: Arc<Hello>,
    /// How long the sender waits for the reply. Zero if it called by address.
    pub(crate) budget: Duration,
    /// The newest layout version that the sender knows. Zero if it called by address.
    pub(crate) newest_layout: u64,
    pub(crate) counted: CountedLayouts,
    pub(crate) trace: Option<TraceId>,
}

impl Caller {
    /// Returns the layouts that the request names, for validation.
    pub(crate) fn layouts(&self) -> RequestLayouts<'_> {
        RequestLayouts { sender: self.hello.store, newest: self.newest_layout, counted: self.counted.as_slice() }
    }
}

#[derive(Clone)]
struct Registration {
    members_only: bool,
    serve: Arc<dyn Fn(Caller, RequestBody) -> BoxFuture<'static, Reply> + Send + Sync>,
}

/// The handler of each message. Replica reads and writes are most of the traffic, so theirs need no search.
#[derive(Clone, Default)]
pub(super) struct Registry {
    read: Option<Registration>,
    write: Option<Registration>,
    by_name: BTreeMap<&'static str, Registration>,
}

impl Registry {
    fn with(mut self, name: &'static str, registration: Registration) -> Self {
        match name {
            Read::NAME => self.read = Some(registration),
            Write::NAME => self.write = Some(registration),
            _ => _ = self.by_name.insert(name, registration),
        }
        self
    }

    fn get(&self, body: &RequestBody) -> Option<&Registration> {
        match body {
            RequestBody::Read(_) => self.read.as_ref(),
            RequestBody::Write(_) => self.write.as_ref(),
            _ => self.by_name.get(body.name()),
        }
    }
}

impl Peers {
    /// Serves messages of type `M` until [`Peers::close`]. Each call of `handler` gets a clone of `state`.
    pub(crate) fn register<S, M, F>(&self, state: S, handler: impl Fn(S, Caller, M) -> F + Send + Sync + 'static)
    where
        S: Clone + Send + Sync + 'static,
        M: Rpc,
        F: Future<Output = M::Reply> + Send + 'static,
    {
        self.register_fallible(state, move |state, caller, message: M| handler(state, caller, message).map(Ok));
    }

    /// Like [`Self::register`], for a handler that may refuse a request. It must not have executed such a request.
    pub(crate) fn register_fallible<S, M, F>(
        &self,
        state: S,
        handler: impl Fn(S, Caller, M) -> F + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        M: Rpc,
        F: Future<Output = Result<M::Reply, RefusalReply>> + Send + 'static,
    {
        let serve = move |caller: Caller, body: RequestBody| -> BoxFuture<'static, Reply> {
            match M::from_body(body) {
                Ok(message) => Box::pin(handler(state.clone(), caller, message).map(Reply::of::<M>)),
                Err(refusal) => refuse(refusal.why(), &refusal.detail),
            }
        };

        let registration = Registration { members_only: M::MEMBERS_ONLY, serve: Arc::new(serve) };
        self.inner.handlers.rcu(|registry| Registry::clone(registry).with(M::NAME, registration.clone()));
    }

    /// Starts listening and serving.
    pub(crate) fn open(&self) {
        self.register(self.clone(), |this, caller: Caller, beat: Heartbeat| {
            ready(this.answer_heartbeat(caller.hello, beat.progress))
        });
        self.register_fallible(self.clone(), Self::serve_identity_check);
        self.register(self.clone(), Self::serve_move);
        self.register((), |(), _, _: silence::Ping| ready(()));

        self.inner.is_serving.store(true, Ordering::Release);
        self.present_hello();
    }

    /// Rejects all further requests. This node can still send its own.
    pub(crate) fn stop_serving(&self) {
        self.inner.is_serving.store(false, Ordering::Release);
    }

    /// Drops the request handlers. Further requests are rejected, and none is sent to a member.
    pub fn close(&self) {
        self.inner.chain.store(None);
        self.stop_serving();
        self.inner.handlers.store(Arc::default());
    }

    pub(super) fn dispatch(&self, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply> {
        if let Some(member) = self.inner.chain.load().as_ref().and_then(|chain| member_of(chain, from.store))
            && let Some(refusal) = self.refuse_unrecorded_address(member, &from, &request)
        {
            return Box::pin(ready(refusal));
        }

        self.record_peer_layout_version(&from, request.head);
        // Load first: `close` drops the handlers after it has stopped serving, so an empty registry is never used.
        let handlers = self.inner.handlers.load();
        if !self.inner.is_serving.load(Ordering::Acquire) {
            return refuse(RefusalCode::Stopping, "this node is stopping");
        }

        let span = match request.trace() {
            Some(trace) if trace::is_on() => Some(trace::RequestSpan::to_peer(&self.inner.env, trace, &from, &request)),
            _ => None,
        };
        let reply = self.start_handler(&handlers, from, request);

        let this = self.clone();
        let answer = async move {
            let mut reply = reply.await;
            // Read the version last, since handling the request may have fetched newer layouts.
            reply.head = this.newest_layout_version();
            reply
        };
        match span {
            None => Box::pin(answer),
            Some(span) => Box::pin(span.run(answer)),
        }
    }

    fn start_handler(&self, handlers: &Registry, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply> {
        let (header, Some(body)) = request.into_parts() else {
            return refuse(RefusalCode::Unknown, "this node does not support that request type");
        };
        let Some(registration) = handlers.get(&body) else {
            // Release 0.8.0 would take `Unknown` for an old node, and go on without its lease or fence.
            return refuse(RefusalCode::Overloaded, "this node does not serve that request yet");
        };
        if registration.members_only && !self.is_member(from.store) && !self.guests().contains(from.store) {
            return refuse(RefusalCode::NotOwner, "the sender is in no live layout known to this node");
        }

        let caller = Caller {
            hello: from,
            budget: Duration::from_micros(header.budget_us),
            newest_layout: header.newest_layout,
            counted: CountedLayouts::new(header.counted, header.older_layouts),
            trace: header.trace,
        };
        (registration.serve)(caller, body)
    }
}

fn refuse(code: RefusalCode, detail: &str) -> BoxFuture<'static, Reply> {
    Box::pin(ready(Reply::refused(code, detail)))
}

impl Handler for Peers {
    fn admit(&self, peer: &Hello) -> Result<(), String> {
        let me = self.hello();
        if peer.store == me.store {
            return Err(format!(
                "store {} belongs to the node at {}, and the data directory of {} is a copy of it; empty that \
                 directory and restart to join as a new node",
                peer.store, me.peer_address, peer.peer_address
            ));
        }

        self.inner.handshakes.record_peer(&me, peer);
        let Some(chain) = self.inner.chain.load_full() else { return Ok(()) };
        let Some(member) = member_of(&chain, peer.store) else { return Ok(()) };
        let address = self.address_of(member);
        if address != peer.peer_address {
            // A member that has moved may connect, but only to announce its address.
            let may_announce = relocation::claims_to_be(member, peer);
            return if may_announce { Ok(()) } else { Err(relocation::wrong_address_message(member, &address, peer)) };
        }

        if let Some(status) = self.up().get(peer.store)
            && let Some(known) = &status.hello
            && status.up
            && known.boot != peer.boot
            && self.inner.seen.responded_recently(peer.store, known.boot, self.inner.env.clock.now())
        {
            return Err(format!("{ALREADY_RUNNING} with store id {} of {}", peer.store, member.name));
        }
        Ok(())
    }

    fn lists(&self, address: &str) -> bool {
        self.has_member_at(address) && self.inner.handshakes.has_reached(address)
    }

    fn overhear(&self, foreign_node: &ForeignNode) {
        self.inner.handshakes.record_foreign_member(foreign_node);
    }

    fn member_since(&self) -> Option<Wall> {
        self.inner.handshakes.member_since.get().copied()
    }

    fn refuses_clear_text(&self) -> bool {
        self.inner.handshakes.refuses_clear_text.load(Ordering::Acquire)
    }

    fn handle(&self, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply> {
        match request.trace().filter(|trace| trace.is_sampled()) {
            Some(parent) => self.serve_sampled(from, request, parent),
            None => self.dispatch(from, request),
        }
    }
}
