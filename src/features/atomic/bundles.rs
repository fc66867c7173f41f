//! Sends the locks or releases of a transaction, and the requests for their votes, in one message per peer.
//!
//! A bundle has the requests that arise before the runtime next idles. The receiver serves each as if it had come alone, and
//! replies when all are done. A lone or large request travels by itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use tokio::sync::oneshot;

use super::AtomicPlan;
use super::messages::{ForwardedOperation, VoteRequest};
use crate::datatypes::atomic::Step;
use crate::dynamo::peers::{Caller, Peers};
use crate::platform::env::{BoxFuture, Env};
use crate::platform::transport::messages::rpc::{NamedRpc, forwarded_writes};
use crate::platform::transport::{CallError, RpcError};
use crate::protocol::types::lock::SlotId;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId};

/// Maximum number of requests in a bundle, and the size of each.
const MAX_PARTS: usize = 64;
const MAX_PART_BYTES: usize = 16 << 10;
/// Maximum size of the replies. Larger ones are dropped, and the sender then bundles nothing for some time.
const MAX_REPLY_BYTES: usize = 4 << 20;
const SUSPENSION: Duration = Duration::from_secs(30);

pub(super) trait Bundle: NamedRpc<Reply = Replies> {
    type Part: NamedRpc;

    fn of(parts: Vec<Self::Part>) -> Self;

    fn into_parts(self) -> Vec<Self::Part>;
}

type PartReply<B> = <<B as Bundle>::Part as NamedRpc>::Reply;

/// The encoded reply to each request, or none if they are too large.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Replies {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    parts: Vec<Bytes>,
}

macro_rules! bundle {
    ($bundle:ident, $part:ident, $name:expr) => {
        #[derive(Clone, PartialEq, Message)]
        pub(super) struct $bundle {
            #[prost(message, repeated, tag = "1")]
            parts: Vec<$part>,
        }

        impl NamedRpc for $bundle {
            const NAME: &'static str = $name;
            const MEMBERS_ONLY: bool = $part::MEMBERS_ONLY;
            type Reply = Replies;
        }

        impl Bundle for $bundle {
            type Part = $part;

            fn of(parts: Vec<$part>) -> Self {
                Self { parts }
            }

            fn into_parts(self) -> Vec<$part> {
                self.parts
            }
        }
    };
}

bundle!(VoteBundle, VoteRequest, "atomic.votes");
bundle!(StepBundle, ForwardedOperation, forwarded_writes::ATOMIC_STEPS);

/// The requests that may wait for each other. A lock can wait for a release, so they never share a bundle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// A vote waits for nothing but the disk.
    Vote,
    Lock(SlotId),
    Release(SlotId),
}

/// Returns the phase of an operation whose messages can be bundled.
pub(super) fn phase_of(plan: &AtomicPlan) -> Option<Phase> {
    if plan.trace.is_some() {
        return None;
    }
    match plan.operation.step()? {
        Step::Lock { lock, yields: false, .. } => Some(Phase::Lock(lock.attempt.slot)),
        Step::Release { attempt, .. } => Some(Phase::Release(attempt.slot)),
        _ => None,
    }
}

/// A peer, a phase, and the order of magnitude of the timeout, since a bundle has the shortest of its requests.
type Lane = (StoreId, Phase, u32);

struct Waiting<B: Bundle> {
    request: B::Part,
    timeout: Duration,
    reply: oneshot::Sender<Result<Bytes, RpcError>>,
}

pub(super) struct Bundler<B: Bundle> {
    env: Env,
    peers: Peers,
    lanes: Mutex<BTreeMap<Lane, Vec<Waiting<B>>>>,
    suspended_until: Mutex<Mono>,
}

impl<B: Bundle<Part: Clone>> Bundler<B> {
    pub(super) fn new(env: &Env, peers: &Peers) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            peers: peers.clone(),
            lanes: Mutex::default(),
            suspended_until: Mutex::default(),
        })
    }

    /// Like [`Peers::call`].
    pub(super) fn send(
        self: &Arc<Self>,
        peer: StoreId,
        phase: Phase,
        request: B::Part,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PartReply<B>, RpcError>> {
        let is_suspended = self.env.clock.now() < *self.suspended_until.lock();
        if is_suspended || request.encoded_len() > MAX_PART_BYTES {
            return self.peers.call(peer, &request, timeout);
        }
        let this = Arc::clone(self);
        Box::pin(async move {
            let (reply, replied) = oneshot::channel();
            let lane = (peer, phase, timeout.as_millis().max(1).ilog2());
            this.add(lane, Waiting { request, timeout, reply });
            let lost = |cause: &str| RpcError::from(CallError::Lost(cause.to_owned()));
            let reply = replied.await.map_err(|_| lost("its bundle has no reply for it"))?;
            Message::decode(reply?).map_err(|_| lost("its reply is unreadable"))
        })
    }

    fn add(self: &Arc<Self>, lane: Lane, waiting: Waiting<B>) {
        let mut lanes = self.lanes.lock();
        let parts = lanes.entry(lane).or_default();
        parts.push(waiting);
        let starts_bundle = parts.len() % MAX_PARTS == 1;
        drop(lanes);
        if starts_bundle {
            self.env.tasks.spawn(Arc::clone(self).flush(lane));
        }
    }

    async fn flush(self: Arc<Self>, lane @ (peer, ..): Lane) {
        tokio::task::yield_now().await;
        let waiting: Vec<_> = {
            let mut lanes = self.lanes.lock();
            let Some(mut all) = lanes.remove(&lane) else { return };
            let rest = all.split_off(all.len().min(MAX_PARTS));
            if !rest.is_empty() {
                lanes.insert(lane, rest);
            }
            all
        };

        let timeout = waiting.iter().map(|waiting| waiting.timeout).min().unwrap_or_default();
        let (parts, senders): (Vec<_>, Vec<_>) =
            waiting.into_iter().map(|waiting| (waiting.request, waiting.reply)).unzip();
        let result = match &parts[..] {
            [lone] => self.peers.call(peer, lone, timeout).await.map(|reply| vec![reply.encode_to_vec().into()]),
            _ => self.peers.call(peer, &B::of(parts), timeout).await.map(|replies| replies.parts),
        };

        match result {
            Ok(replies) if replies.len() == senders.len() => {
                senders.into_iter().zip(replies).for_each(|(sender, reply)| drop(sender.send(Ok(reply))));
            }
            Ok(_) => *self.suspended_until.lock() = self.env.clock.now() + SUSPENSION,
            Err(error) => senders.into_iter().for_each(|sender| drop(sender.send(Err(error.clone())))),
        }
    }
}

/// Serves each request of a bundle with `handler`.
pub(super) async fn serve<S: Clone, B: Bundle, F: Future<Output = PartReply<B>>>(
    state: S,
    caller: Caller,
    bundle: B,
    handler: impl Fn(S, Caller, B::Part) -> F,
) -> Replies {
    let served: Vec<_> =
        bundle.into_parts().into_iter().map(|part| handler(state.clone(), caller.clone(), part)).collect();
    let replies = join_all(served).await;
    if replies.iter().map(Message::encoded_len).sum::<usize>() > MAX_REPLY_BYTES {
        return Replies::default();
    }
    Replies { parts: replies.iter().map(|reply| reply.encode_to_vec().into()).collect() }
}
