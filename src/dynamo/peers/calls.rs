//! Sends requests to other nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;

use super::{Peers, degradation, member_of, trace};
use crate::platform::env::BoxFuture;
use crate::platform::request::{RequestContext, Step};
use crate::platform::transport::messages::rpc::Rpc;
use crate::platform::transport::messages::{Request, RequestBody, RequestHeader};
use crate::platform::transport::{CallError, CallResponse, Hello, RpcError};
use crate::protocol::types::StoreId;

/// A node's reply or refusal, with what it shows about that node.
pub(crate) struct Answer<R> {
    pub(crate) from: Arc<Hello>,
    /// The newest layout version that the node knew after it had handled the request.
    pub(crate) newest_layout: u64,
    pub(crate) reply: Result<R, RpcError>,
}

/// Reads the response to a request of type `M`.
pub(super) fn answer_to<M: Rpc>(response: Result<CallResponse, CallError>) -> Result<Answer<M::Reply>, CallError> {
    response.map(|CallResponse { from, reply }| Answer { from, newest_layout: reply.head, reply: reply.parse::<M>() })
}

fn reply_to<M: Rpc>(response: Result<CallResponse, CallError>) -> Result<M::Reply, RpcError> {
    response?.reply.parse::<M>()
}

impl Peers {
    /// Sends `message` to a member or guest when the future is first polled. Spawn that if it must not be cancelled.
    pub(crate) fn call<M: Rpc>(
        &self,
        store: StoreId,
        message: &M,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<M::Reply, RpcError>> {
        Box::pin(self.send_request(M::NAME, store, message.to_body(), 0, Vec::new(), timeout).map(reply_to::<M>))
    }

    /// Like [`Self::call`], for a quorum in the layout version `counted` and the `older` ones, newest first. Every read and
    /// write comes this way, so it neither copies the message nor boxes the future.
    pub(crate) fn call_in<M: Rpc>(
        &self,
        store: StoreId,
        message: M,
        counted: u64,
        older: Vec<u64>,
        timeout: Duration,
    ) -> impl Future<Output = Result<M::Reply, RpcError>> + Send + use<M> {
        self.send_request(M::NAME, store, message.into_body(), counted, older, timeout).map(reply_to::<M>)
    }

    /// Like [`Self::call`], for a caller that needs the whole [`Answer`].
    pub(crate) fn call_for_answer<M: Rpc>(
        &self,
        store: StoreId,
        message: &M,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Answer<M::Reply>, CallError>> {
        Box::pin(self.send_request(M::NAME, store, message.to_body(), 0, Vec::new(), timeout).map(answer_to::<M>))
    }

    /// Sends `message` to the node at `address`, which must have the store ID `expect` if that is given. The request names
    /// no layout or deadline, and the reply does not count toward latency statistics.
    pub(crate) fn call_address<M: Rpc>(
        &self,
        address: &str,
        expect: Option<StoreId>,
        message: &M,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Answer<M::Reply>, CallError>> {
        let request = Request::new(message.to_body());
        Box::pin(self.inner.transport.call(address, expect, request, timeout).map(answer_to::<M>))
    }

    /// Sends a request, which is a step of this name in the client request that is being served.
    fn send_request(
        &self,
        name: &'static str,
        store: StoreId,
        body: RequestBody,
        counted: u64,
        older_layouts: Vec<u64>,
        budget: Duration,
    ) -> impl Future<Output = Result<CallResponse, CallError>> + Send + use<> {
        // These can take long on the peer, so they would distort the latency estimate.
        let is_slow = matches!(
            body,
            RequestBody::Settle(_) | RequestBody::List(_) | RequestBody::HandedWrite(_) | RequestBody::Named(_)
        );
        let is_replica_call = matches!(body, RequestBody::Read(_) | RequestBody::Write(_));

        let (timeline, sampled) =
            RequestContext::read(|own| Some((own.timeline.clone(), own.trace))).unwrap_or_default();
        let this = self.traced(self.trace.filter(|own| own.is_sampled()).or(sampled).or(self.trace));
        async move {
            let sent = this.inner.env.clock.now();
            let step = Step::in_context(timeline, this.trace, name, Some(store), sent);
            let called = {
                let chain = this.inner.chain.load();
                let Some(chain) = chain.as_ref() else {
                    return Err(CallError::not_sent("this node has not joined a cluster yet"));
                };
                let moves = this.inner.addresses.moves();
                let guest;
                let (peer, address) = if let Some(member) = member_of(chain, store) {
                    (&member.name, moves.address_of(member))
                } else {
                    guest = this
                        .guests()
                        .get(store)
                        .ok_or_else(|| CallError::not_sent("the target node is not a member"))?;

                    (&guest.name, guest.peer_address.as_str())
                };
                let budget_us = u64::try_from(budget.as_micros()).unwrap_or(u64::MAX);
                let head = chain.newest().version();
                let span = step.span.as_ref().inspect(|span| span.set_peer(peer));
                let trace = span.map(|span| span.trace).or(this.trace).map(trace::for_peer);
                let header = RequestHeader { newest_layout: head, counted, older_layouts, budget_us, trace };
                let request = header.into_request(body);
                this.inner.metrics.transport.calls.inc();
                this.inner.transport.call(address, Some(store), request, budget)
            };

            let timed = if is_replica_call { degradation::TimedCall::start(&this, store, sent) } else { None };
            let answer = called.await;
            drop(timed);

            let now = this.inner.env.clock.now();
            step.end_with(now, trace::result_of(&answer));
            if answer.is_err() {
                this.inner.metrics.transport.call_failures.inc();
            }
            answer.inspect(|answer| {
                this.inner.last_replies.lock().insert(store, now);
                if !is_slow {
                    this.inner.latencies.lock().entry(store).or_default().record(now.since(sent));
                }
                this.record_peer_layout_version(&answer.from, answer.reply.head);
            })
        }
    }
}
