//! Runs Paxos on the next layout: the I/O for the state machines in `paxos`.
//!
//! The acceptor is rebuilt from its stored record for each request, under the layout manager's progress lock. This
//! serializes requests and keeps this node's tracker fixed between its attestation and the flush. A rolled-back store
//! may have lost its promises; see `acceptor_recovery`.
//!
//! Bounds: one stored record, for the newest layout's successor. Every proposal has a timeout.

use std::collections::BTreeSet;
use std::sync::MutexGuard;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use thiserror::Error;
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::acceptor_recovery::{record_entry, successor_decision_id};
use super::layout_manager::LayoutManager;
use crate::dynamo::replica::ReplicaError;
use crate::platform::env::BoxFuture;
use crate::platform::transport::messages::layouts::{Layouts, WirePaxosReply as WireReply, WirePaxosRequest};
use crate::platform::transport::messages::rpc::Rpc;
use crate::protocol::pacing::Backoff;
use crate::protocol::paxos::{
    Acceptor, AcceptorStep, Decided, DecisionId, Electorate, Outcome, ProposalId, Proposals, Proposer, ProposerStep,
    Reply, Request, Value,
};
use crate::protocol::ring::change::{SuccessorError, check_buckets_keep_owners, classify_successor};
use crate::protocol::ring::risk::Pledge;
use crate::protocol::ring::{Chain, Layout};
use crate::protocol::types::StoreId;

/// Timeout of one request to an acceptor. It grows as a proposal goes on, in case a majority is slow.
pub(super) const RPC_TIMEOUT: Duration = Duration::from_secs(1);

/// Result of a layout proposal that reached a decision.
#[derive(Clone, Debug)]
pub enum ProposalOutcome {
    /// The proposed layout was chosen.
    Won {
        /// The chosen layout.
        layout: Layout,
        /// The `sync_ack` version that each acceptor reported.
        pledges: Vec<Pledge>,
    },
    /// A competing layout was chosen.
    Conflict {
        /// The chosen layout.
        winner: Layout,
    },
}

/// The outcome of a proposal if an equal layout may have been chosen before it began, unknown to this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EarlierTwin {
    Wins,
    /// For a change that differs each time. An earlier purge does not remove the writes that followed it.
    Conflicts,
}

/// Error from proposing a layout.
#[derive(Debug, Error)]
pub enum ProposeError {
    /// This node is not a cluster member.
    #[error("this node has not joined a cluster or was removed from it; send the request to a member")]
    NotServing,
    /// The layout is not currently a valid successor.
    #[error(transparent)]
    NotNow(#[from] SuccessorError),
    /// No majority answered in time.
    #[error(
        "the layout change needs {0} of the {1} voting members, and too few answered in time; it may still be \
     decided, so check `quorate layout show` before retrying"
    )]
    Unknown(usize, usize),
    /// The chosen layout is invalid or could not be stored.
    #[error("cannot apply the chosen layout: {0}")]
    Untaken(String),
}

impl LayoutManager {
    /// Handles a Paxos request as acceptor, flushing any state change before replying.
    pub(super) async fn vote(&self, request: &Request) -> Result<Reply, ReplicaError> {
        let inner = &self.inner;
        let mut progress = inner.progress.lock().await;
        let Some(snapshot) = self.snapshot() else { return Ok(Reply::OtherDecision) };
        let decision = request.decision();
        if let Some(reply) = reply_if_closed(&snapshot.chain, decision) {
            return Ok(reply);
        }
        let parent = snapshot.newest();

        if !self.may_vote()? {
            return Ok(Reply::OtherDecision);
        }
        let record = self.acceptor_record(decision)?.unwrap_or_default();
        let electorate = Electorate::new(snapshot.chain.voters().into_iter().map(|(_, store)| store));
        let acceptor = electorate.and_then(|electorate| Acceptor::new(inner.me, decision, &electorate, record));
        let Some(acceptor) = acceptor else { return Ok(Reply::OtherDecision) };
        if let Request::Accept(accept) = request {
            let fits =
                Layout::decode(accept.value.bytes()).is_ok_and(|next| snapshot.chain.check_successor(&next).is_ok());
            if !fits {
                warn!("rejected a proposed layout that is not a valid successor of the newest one");
                return Ok(Reply::OtherDecision);
            }
        }

        let attested = self.attested_sync_ack(&progress, parent)?;
        match acceptor.receive(request, || Bytes::copy_from_slice(&attested.to_be_bytes())) {
            AcceptorStep::Answer(_, reply) => Ok(reply),
            AcceptorStep::Flush(unflushed) => {
                let mut entries = vec![record_entry(decision, unflushed.record())];
                let accepts = if matches!(request, Request::Accept(_)) { parent.version() + 1 } else { 0 };
                let pledged = progress.sync_ack_fence.max(accepts);
                entries.push(Self::sync_ack_fence_entry(pledged));
                // Update memory first: the flush completes even if this future is cancelled.
                self.set_sync_ack_fence(&mut progress, pledged);
                inner.replica.persist_meta(entries).await?;
                Ok(unflushed.flushed().1)
            }
        }
    }

    /// Proposes `next` as the newest layout's successor and returns the chosen layout. Retries until `timeout`.
    pub async fn propose(&self, next: Layout, timeout: Duration) -> Result<ProposalOutcome, ProposeError> {
        self.propose_with(next, EarlierTwin::Wins, timeout).await
    }

    pub(crate) async fn propose_with(
        &self,
        next: Layout,
        twin: EarlierTwin,
        timeout: Duration,
    ) -> Result<ProposalOutcome, ProposeError> {
        let inner = &self.inner;
        let snapshot = self.member_snapshot().ok_or(ProposeError::NotServing)?;
        let complete = snapshot.view().is_complete();
        classify_successor(&snapshot.chain, complete, &next)?;
        if complete {
            check_buckets_keep_owners(snapshot.newest(), &next)?;
        }

        let parent = snapshot.newest().clone();
        let decision = successor_decision_id(&parent);
        let stores: Vec<StoreId> = snapshot.chain.voters().into_iter().map(|(_, store)| store).collect();
        let electorate = Electorate::new(stores.iter().copied()).ok_or(ProposeError::NotServing)?;
        let majority = electorate.majority();
        let node = inner.replica.identity().node();
        let value = Value::new(next.encode());
        info!(version = next.version(), hash = %next.hash(), "proposing the next layout");

        let begin = || {
            let proposal = inner.env.entropy.u64();
            let proposer = Proposer::new(decision, electorate.clone(), node, proposal, value.clone());
            (proposer, ProposalGuard::begin(self, decision))
        };
        let (mut proposer, mut guard) = begin();

        let began = inner.env.clock.now();
        let deadline = inner.env.deadline(began + timeout);
        let call = |store: &StoreId, request: &Request| {
            let now = inner.env.clock.now();
            let timeout = (now.since(began) / 2).min(deadline.at.since(now)).max(RPC_TIMEOUT);
            self.call_acceptor(*store, request.clone(), timeout)
        };
        let backoff = Backoff { base: Duration::from_millis(50), cap: Duration::from_secs(1) };
        let mut attempt = 0;
        // The acceptors that had accepted nothing when the proposal began. If they are a majority, nothing was chosen.
        let mut undecided = BTreeSet::new();
        let mut request = proposer.request();

        let outcome = loop {
            if !guard.start_attempt(proposer.round()) {
                (proposer, guard) = begin();
                request = proposer.request();
                continue;
            }

            let mut pending = FuturesUnordered::new();
            if let Some(request) = &request {
                pending.extend(stores.iter().map(|store| call(store, request)));
            }
            let mut over = None;
            while let Some((from, reply)) = pending.next().await {
                if let Some(Reply::Promised { accepted: None, .. }) = reply {
                    undecided.insert(from);
                }
                match reply.map_or(ProposerStep::Wait, |reply| proposer.on_reply(from, reply)) {
                    ProposerStep::Wait => {}
                    ProposerStep::Send(request) => {
                        pending.extend(stores.iter().map(|store| call(store, &request)));
                    }
                    ProposerStep::Beaten { .. } => break,
                    ProposerStep::Over(outcome) => {
                        over = Some(outcome);
                        break;
                    }
                }
            }

            if over.is_none()
                && let Some(decided) = self.snapshot().and_then(|snapshot| decision_after(&snapshot.chain, &parent))
                && let ProposerStep::Over(outcome) = proposer.learn(decided)
            {
                over = Some(outcome);
            }
            if let Some(outcome) = over
                && guard.conclude()
            {
                break outcome;
            }

            if !deadline.pause(inner.env.backoff(backoff, attempt)).await {
                return Err(ProposeError::Unknown(majority, stores.len()));
            }
            attempt += 1;
            request = proposer.retry();
        };

        let decided = outcome.decided();
        let layout = Layout::decode(decided.value.bytes()).map_err(|error| ProposeError::Untaken(error.to_string()))?;
        guard.persist(layout.clone()).await?;
        self.announce_new_layout();

        Ok(match outcome {
            Outcome::Won(decided) if twin == EarlierTwin::Wins || undecided.len() >= majority => {
                let pledge = |(store, bytes): (StoreId, Bytes)| {
                    Some((store, u64::from_be_bytes(bytes.as_ref().try_into().ok()?)))
                };
                ProposalOutcome::Won { layout, pledges: decided.attestations.into_iter().filter_map(pledge).collect() }
            }
            Outcome::Won(_) | Outcome::Conflict(_) => ProposalOutcome::Conflict { winner: layout },
        })
    }

    /// Locks the register of this node's running proposals.
    pub(super) fn proposals(&self) -> MutexGuard<'_, Proposals> {
        self.inner.proposals.lock()
    }

    /// Appends a chosen layout to the local layout history.
    pub(super) async fn append(&self, layout: Layout) -> Result<(), ProposeError> {
        let Some(snapshot) = self.snapshot() else { return Err(ProposeError::NotServing) };
        let stored = snapshot.chain.get(layout.version());
        if stored.is_some_and(|stored| *stored == layout)
            || stored.is_none() && snapshot.newest().version() >= layout.version()
        {
            // Already stored, or already superseded and dropped.
            return Ok(());
        }

        let mut chain = Chain::clone(&snapshot.chain);
        chain.push(layout).map_err(|error| ProposeError::Untaken(error.to_string()))?;
        self.merge_chain(&chain).await.map(drop).map_err(|error| ProposeError::Untaken(error.to_string()))
    }

    /// Notifies all members of the new layout version. Members that miss this learn it from heartbeats.
    fn announce_new_layout(&self) {
        let Some(snapshot) = self.snapshot() else { return };
        for layout in snapshot.chain.live() {
            for member in layout.members().iter().filter(|member| member.store != self.inner.me) {
                let since = snapshot.newest().version();
                let call = self.inner.peers.call(member.store, &Layouts { since }, RPC_TIMEOUT);
                self.inner.env.tasks.spawn(async move { drop(call.await) });
            }
        }
    }

    fn call_acceptor(
        &self,
        store: StoreId,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, (StoreId, Option<Reply>)> {
        let this = self.clone();
        Box::pin(async move {
            if store == this.inner.me {
                return (store, this.vote(&request).await.ok());
            }
            let message = WirePaxosRequest::from(&request);
            (store, this.call_voter(store, &message, request.decision(), timeout).await)
        })
    }

    /// Sends a Paxos message to another member, and returns its reply if it is valid.
    pub(super) async fn call_voter(
        &self,
        store: StoreId,
        message: &impl Rpc<Reply = WireReply>,
        decision: DecisionId,
        timeout: Duration,
    ) -> Option<Reply> {
        self.inner.peers.call(store, message, timeout).await.ok()?.reply(decision).ok()
    }

    /// Decodes and handles a peer's Paxos request.
    pub(super) async fn serve_decide(&self, decide: &WirePaxosRequest) -> Result<WireReply, ReplicaError> {
        let request = Request::try_from(decide).map_err(|error| ReplicaError::Malformed(error.to_string()))?;
        Ok(WireReply::from(&self.vote(&request).await?))
    }
}

/// Returns the decision on `parent`'s successor, if it is in the layout history.
fn decision_after(chain: &Chain, parent: &Layout) -> Option<Decided> {
    let value = Value::new(chain.get(parent.version() + 1)?.encode());
    Some(Decided { decision: successor_decision_id(parent), value, attestations: Default::default() })
}

/// Returns the reply to any request about `decision`, unless it is the open one, on the newest layout's successor.
pub(super) fn reply_if_closed(chain: &Chain, decision: DecisionId) -> Option<Reply> {
    match chain.layouts().iter().find(|layout| successor_decision_id(layout) == decision) {
        Some(parent) => decision_after(chain, parent).map(Reply::Decided),
        None => Some(Reply::OtherDecision),
    }
}

/// Guard that keeps a proposal registered as running.
///
/// A concluded proposal stays registered until the chosen layout is stored. If storing fails it stays until the process
/// exits: the layout may be on disk, so the proposal must not be reported as aborted.
struct ProposalGuard {
    manager: LayoutManager,
    ticket: ProposalId,
    concluded: bool,
}

impl ProposalGuard {
    fn begin(manager: &LayoutManager, decision: DecisionId) -> Self {
        Self { manager: manager.clone(), ticket: manager.proposals().begin(decision), concluded: false }
    }

    /// Records an attempt at `round`. Returns `false` if the proposal was aborted.
    fn start_attempt(&self, round: u64) -> bool {
        self.manager.proposals().start_attempt(self.ticket, round)
    }

    /// Marks the proposal as concluded. Returns `false` if it was aborted and its replies must be discarded.
    fn conclude(&mut self) -> bool {
        self.concluded = self.manager.proposals().conclude(self.ticket);
        self.concluded
    }

    /// Stores the chosen layout in a separate task, which finishes even if the caller is cancelled.
    async fn persist(self, layout: Layout) -> Result<(), ProposeError> {
        let (sender, receiver) = oneshot::channel();
        let tasks = self.manager.inner.env.tasks.clone();
        tasks.spawn(async move {
            let appended = self.manager.append(layout).await;
            if appended.is_ok() {
                self.manager.proposals().end(self.ticket);
            }
            // The caller may have been cancelled.
            let _ = sender.send(appended);
        });
        receiver.await.unwrap_or_else(|_| Err(ProposeError::Untaken("this node is stopping".into())))
    }
}

impl Drop for ProposalGuard {
    fn drop(&mut self) {
        if !self.concluded {
            self.manager.proposals().end(self.ticket);
        }
    }
}
