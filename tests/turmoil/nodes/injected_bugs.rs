//! Injected bugs that the history checkers must detect within a bounded number of seeds.
//!
//! They are implemented as a transport wrapper and need no hooks in production code.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::platform::env::{BoxFuture, Env};
use quorate::platform::transport::messages::{Reply, ReplyBody, Request, RequestBody, WriteAck};
use quorate::platform::transport::{CallError, CallResponse, Handler, Hello, Transport};
use quorate::protocol::types::StoreId;

/// A deliberate replication bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum InjectedBug {
    /// A replica acknowledges a write before storing it.
    AcknowledgesEarly,
    /// A late reply is used to answer the next request of the same kind.
    TakesStaleReplies,
    /// A failed replica write counts as acknowledged.
    OneAckTooFew,
}

/// Wraps a transport with the given bug, if any.
pub(super) fn wrap_transport(bug: Option<InjectedBug>, transport: Arc<dyn Transport>, env: &Env) -> Arc<dyn Transport> {
    match bug {
        None => transport,
        Some(bug) => Arc::new(BuggyTransport { bug, inner: transport, env: env.clone(), known: Arc::default() }),
    }
}

/// Cached handshake and replies of one peer.
#[derive(Default)]
struct PeerCache {
    hello: Option<Arc<Hello>>,
    /// The late write reply and the late read reply.
    stale: [Option<CallResponse>; 2],
}

struct BuggyTransport {
    bug: InjectedBug,
    inner: Arc<dyn Transport>,
    env: Env,
    known: Arc<Mutex<BTreeMap<String, PeerCache>>>,
}

impl BuggyTransport {
    /// Awaits a reply in the background and saves it for the next request.
    fn keep_for_later(&self, address: &str, kind: usize, call: BoxFuture<'static, Result<CallResponse, CallError>>) {
        let (known, address) = (Arc::clone(&self.known), address.to_owned());
        self.env.tasks.spawn(async move {
            if let Ok(answer) = call.await {
                known.lock().unwrap().entry(address).or_default().stale[kind] = Some(answer);
            }
        });
    }
}

impl Transport for BuggyTransport {
    fn serve(&self, hello: Hello, handler: Arc<dyn Handler>) {
        let early = self.bug == InjectedBug::AcknowledgesEarly;
        let handler = if early { Arc::new(EarlyAckHandler(handler, self.env.clone())) } else { handler };
        self.inner.serve(hello, handler);
    }

    fn call(
        &self,
        address: &str,
        expect: Option<StoreId>,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<CallResponse, CallError>> {
        let kind = match &request.ask {
            Some(RequestBody::Write(_)) => Some(0),
            Some(RequestBody::Read(_)) => Some(1),
            _ => None,
        };
        if let (InjectedBug::TakesStaleReplies, Some(kind)) = (self.bug, kind) {
            let stale = self.known.lock().unwrap().entry(address.to_owned()).or_default().stale[kind].take();
            let late = self.inner.call(address, expect, request.clone(), deadline * 4);
            if let Some(answer) = stale {
                self.keep_for_later(address, kind, late);
                return Box::pin(async move { Ok(answer) });
            }
            let (env, known, address) = (self.env.clone(), Arc::clone(&self.known), address.to_owned());
            return Box::pin(async move {
                let (sender, mut signal) = tokio::sync::oneshot::channel();
                let reply_env = env.clone();
                reply_env.tasks.spawn(async move {
                    if let Err(Ok(answer)) = sender.send(late.await) {
                        known.lock().unwrap().entry(address).or_default().stale[kind] = Some(answer);
                    }
                });
                match env.timeout(deadline, &mut signal).await {
                    Ok(answer) => answer.unwrap_or(Err(CallError::TimedOut)),
                    Err(_) => Err(CallError::TimedOut),
                }
            });
        }
        let layouts = vec![request.counted];
        let call = self.inner.call(address, expect, request, deadline);
        if self.bug != InjectedBug::OneAckTooFew {
            return call;
        }
        let (known, address) = (Arc::clone(&self.known), address.to_owned());
        Box::pin(async move {
            let answer = call.await;
            let mut known = known.lock().unwrap();
            let known = known.entry(address).or_default();
            if let Ok(answer) = &answer {
                known.hello = Some(Arc::clone(&answer.from));
            }
            let acknowledged = Reply::new(ReplyBody::Written(WriteAck { flushed: true, layouts }));
            match (kind, &known.hello) {
                (Some(0), Some(from)) => Ok(CallResponse { from: Arc::clone(from), reply: acknowledged }),
                _ => answer,
            }
        })
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.inner.shutdown()
    }
}

/// A handler that acknowledges writes before applying them.
struct EarlyAckHandler(Arc<dyn Handler>, Env);

impl Handler for EarlyAckHandler {
    fn admit(&self, peer: &Hello) -> Result<(), String> {
        self.0.admit(peer)
    }

    fn handle(&self, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply> {
        let early = matches!(request.ask, Some(RequestBody::Write(_)));
        if !early {
            return self.0.handle(from, request);
        }
        let layouts = vec![request.counted];
        let (handler, env) = (Arc::clone(&self.0), self.1.clone());
        env.tasks.clone().spawn(async move {
            // A crash during this delay loses the write.
            env.clock.sleep(Duration::from_millis(env.entropy.below(300))).await;
            drop(handler.handle(from, request).await);
        });
        Box::pin(async { Reply::new(ReplyBody::Written(WriteAck { flushed: true, layouts })) })
    }
}
