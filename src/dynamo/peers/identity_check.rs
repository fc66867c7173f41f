//! The identity check: asks peers what they have recorded about this store, to detect a rolled-back or copied data
//! directory (I-MINT).

use std::time::Duration;

use tracing::{error, warn};

use super::{Caller, Peers, StoreObservation};
use crate::dynamo::replica::{ReplicaError, WriteBlockReason};
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::{LastRunReply, LastRunRequest, RefusalCode, RefusalReply};
use crate::platform::transport::{CallError, Rejection, RejectionCause, RpcError};
use crate::protocol::causality::{PeerRunRecord, PreviousRun, StartupDecision, on_start};
use crate::protocol::types::StoreId;

/// Time a starting node waits for its peers before continuing under a new incarnation.
const IDENTITY_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// One peer's record of this store.
#[derive(Clone, Copy, Debug)]
struct PeerRecord {
    memory: PeerRunRecord,
    progress: u64,
    /// Whether the peer has durably recorded the current process run.
    is_recorded: bool,
}

impl From<&LastRunReply> for PeerRecord {
    fn from(reply: &LastRunReply) -> Self {
        let memory = PeerRunRecord { latest: reply.known.then_some((reply.generation, reply.boot)), alive: false };
        Self { memory, progress: reply.progress, is_recorded: reply.kept }
    }
}

enum CheckReply {
    Remembers(PeerRecord),
    /// The peer rejects this node's identity.
    Refuses(Rejection),
    /// The peer is not, or not yet, a member.
    NotMember,
    /// No reply, or one from another cluster, which has no authority here.
    NoAnswer,
}

impl CheckReply {
    fn into_record(self) -> Option<PeerRecord> {
        if let Self::Remembers(remembered) = self { Some(remembered) } else { None }
    }
}

async fn query_peer(peers: &Peers, store: StoreId, remember: bool) -> CheckReply {
    match peers.call(store, &LastRunRequest { remember }, IDENTITY_CHECK_TIMEOUT).await {
        Ok(record) => CheckReply::Remembers(PeerRecord::from(&record)),
        Err(RpcError::Refused(refused)) => match refused.why() {
            RefusalCode::Ended => CheckReply::Refuses(Rejection::decode(refused.detail)),
            RefusalCode::NotOwner => CheckReply::NotMember,
            _ => CheckReply::NoAnswer,
        },
        Err(RpcError::NotSent(CallError::Rejected(reason))) if rejects_untargeted_call(peers, store).await => {
            CheckReply::Refuses(reason)
        }
        _ => CheckReply::NoAnswer,
    }
}

/// Distinguishes a member that rejects this node from a different store at its address, such as a wiped node waiting to
/// join. The latter accepts a call that expects no particular store id.
async fn rejects_untargeted_call(peers: &Peers, store: StoreId) -> bool {
    let Some(member) = peers.member(store) else { return false };

    let query = LastRunRequest { remember: false };
    let answer = peers.call_address(&peers.address_of(&member), None, &query, IDENTITY_CHECK_TIMEOUT).await;
    matches!(answer, Err(CallError::Rejected(_)))
}

/// Returns whether the peer has seen a run or progress of this store that the data directory has no record of.
fn proves_rollback(peers: &Peers, run: PreviousRun, remembered: PeerRecord) -> bool {
    let identity = peers.inner.replica.identity();
    let PeerRecord { memory, progress: seen, .. } = remembered;
    // Compare a record of the current run with current progress, and one of an earlier run with the progress stored at
    // startup.
    let mine = memory.latest == Some((identity.generation(), identity.boot()));
    let progress = if mine { identity.progress() } else { identity.known_progress() };
    on_start(run, &[memory]) == StartupDecision::RolledBack
        || seen > progress
        || memory.latest.is_some_and(|(generation, boot)| identity.is_foreign_run(generation, boot))
}

/// Returns whether a peer's record shows a later state of this store than the data directory has.
pub(super) fn is_outdated_by(peers: &Peers, record: &LastRunReply) -> bool {
    proves_rollback(peers, current_run(peers), record.into())
}

/// Describes the current process run, for comparison with a peer's record.
fn current_run(peers: &Peers) -> PreviousRun {
    let identity = peers.inner.replica.identity();
    PreviousRun { ended_clean: true, generation: identity.generation(), boot: identity.boot() }
}

impl Peers {
    /// Runs the startup identity check, which chooses the incarnation under which this node assigns versions.
    ///
    /// Queries all members in parallel for up to `IDENTITY_CHECK_TIMEOUT`, then has those that answered record this
    /// run. The previous incarnation is kept only if a majority of the other members answer and record the run, and
    /// none contradicts it (`docs/decisions/0013`).
    ///
    /// Returns a reason if the node must not serve because another process has its store id, or a member's release is
    /// too old. An earlier rejection, passed as `refused`, stands until some member accepts this node; silence does not clear it.
    pub(crate) async fn check_identity(
        &self,
        members: &[StoreId],
        refused: Option<Rejection>,
    ) -> Result<Option<Rejection>, ReplicaError> {
        let response = join_all(members.iter().map(|store| query_peer(self, *store, false))).await;
        let mut answers = Vec::new();
        let mut answered = Vec::new();
        let mut refusal = refused;
        for (response, store) in response.into_iter().zip(members) {
            match response {
                CheckReply::Remembers(remembered) => {
                    answers.push(remembered);
                    answered.push(*store);
                }
                // A member of the previous release would pass this node's writes on to the older one.
                CheckReply::Refuses(reason) if reason.cause == RejectionCause::OldRelease => return Ok(Some(reason)),
                CheckReply::Refuses(reason) => refusal = Some(reason),
                CheckReply::NotMember | CheckReply::NoAnswer => {}
            }
        }

        // One member's acceptance outweighs another's rejection.
        if answers.is_empty() && refusal.is_some() {
            return Ok(refusal);
        }

        let identity = self.inner.replica.identity();
        let last = identity.previous_run();
        let peer_records: Vec<PeerRunRecord> = answers.iter().map(|remembered| remembered.memory).collect();
        let mut start = if answers.iter().any(|record| proves_rollback(self, last, *record)) {
            StartupDecision::RolledBack
        } else {
            on_start(last, &peer_records)
        };
        if start == StartupDecision::RolledBack {
            self.handle_rollback_evidence(&answers).await?;
        }

        let remembered = join_all(answered.iter().map(|store| query_peer(self, *store, true))).await;
        let remembered: Vec<PeerRecord> = remembered.into_iter().filter_map(CheckReply::into_record).collect();
        // A process started concurrently on a copy may have been recorded first.
        let run = current_run(self);
        if remembered.iter().any(|record| proves_rollback(self, run, *record)) {
            self.handle_rollback_evidence(&remembered).await?;
            start = StartupDecision::RolledBack;
        }

        // Majorities intersect, so some responder knows the last run that kept its incarnation.
        let majority = members.len() / 2 + 1;
        let kept = remembered.iter().filter(|record| record.is_recorded).count();
        if start == StartupDecision::SameIncarnation && answers.len().min(kept) < majority {
            start = StartupDecision::NewIncarnation;
        }

        identity.apply_startup_decision(start)?;
        let incarnation = identity.incarnation();
        self.update_hello(|hello| hello.incarnation = incarnation);
        identity.unblock_writes(WriteBlockReason::Starting);
        Ok(None)
    }

    async fn handle_rollback_evidence(&self, answers: &[PeerRecord]) -> Result<(), ReplicaError> {
        let newest = answers.iter().filter_map(|record| record.memory.latest).map(|(generation, _)| generation).max();
        let furthest = answers.iter().map(|record| record.progress).max();
        self.handle_rollback(newest.unwrap_or(0), furthest.unwrap_or(0)).await
    }

    /// Recovers from a rolled-back or copied data directory, which peers have seen at `generation` and `progress`.
    /// Advances past both under a new incarnation and marks every partition for resync.
    pub(crate) async fn handle_rollback(&self, generation: u64, progress: u64) -> Result<(), ReplicaError> {
        warn!(
            "a peer has seen a newer state of this data directory, so it was rolled back or copied; resyncing \
             every partition from the other replicas"
        );

        let identity = self.inner.replica.identity();
        // Assign no versions until the actor ID has changed. On failure the block stays until the rollback is detected
        // again.
        identity.block_writes(WriteBlockReason::WentBack);
        self.inner.replica.recovery().roll_back().await?;
        identity.catch_up(generation, progress)?;

        let generation = identity.generation();
        let incarnation = identity.incarnation();
        self.update_hello(|hello| (hello.generation, hello.incarnation) = (generation, incarnation));
        identity.unblock_writes(WriteBlockReason::WentBack);
        Ok(())
    }
}

impl Peers {
    /// Records whether a member rejects this node's identity. While one does and no peer is up, this node neither votes
    /// nor assigns versions.
    pub(super) fn record_refusal(&self, store: StoreId, refuses: bool) {
        let mut refusing = self.inner.refusing.lock();
        if refuses {
            refusing.insert(store);
        } else {
            refusing.clear();
        }

        let me = self.hello().store;
        let alone = !self.up().peers.iter().any(|(other, peer)| peer.up && *other != me);
        let identity = self.inner.replica.identity();
        if !refusing.is_empty() && alone {
            identity.block_writes(WriteBlockReason::Impostor);
        } else {
            identity.unblock_writes(WriteBlockReason::Impostor);
        }
    }

    /// Replies with the last recorded run of the caller's store. If `remember` is set, also records its current run.
    pub(super) async fn serve_identity_check(
        self,
        caller: Caller,
        LastRunRequest { remember }: LastRunRequest,
    ) -> Result<LastRunReply, RefusalReply> {
        // A non-member must not answer: a node on a copied directory would take the reply as a member's approval of
        // its identity.
        if !self.is_member(self.hello().store) {
            return Err(RefusalReply::new(RefusalCode::NotOwner, "this process is not a member of the cluster"));
        }
        let from = &*caller.hello;
        self.recognition().on_identity_check(from.store, from.boot, remember);

        // A member that has missed the stop of its cluster must learn of it before it counts this node (I-ONE).
        if remember
            && let Some(older) = self.inner.handshakes.older_cluster.get()
            && let Err(RpcError::NotSent(error) | RpcError::Unknown(error)) =
                self.call(from.store, older, IDENTITY_CHECK_TIMEOUT).await
        {
            return Err(RefusalReply::new(RefusalCode::Overloaded, format!("cannot reach the caller: {error}")));
        }

        let before = self.last_run_of(from.store);
        let noted = remember && self.inner.seen.record_run(&self.inner.replica, from).await.is_ok();
        let now = self.inner.seen.get(from.store).unwrap_or_default();
        let kept = noted && (now.generation, now.boot) == (from.generation, from.boot);
        Ok(LastRunReply { kept, ..before })
    }

    pub(super) fn last_run_of(&self, store: StoreId) -> LastRunReply {
        let StoreObservation { generation, boot, progress } = self.inner.seen.get(store).unwrap_or_default();
        LastRunReply { known: generation > 0, generation, boot, progress, kept: false }
    }
}

/// Runs the identity check against a member that has just become reachable. Its record is evaluated before it is
/// overwritten, since it may prove a rollback. Returns whether the member may be marked up.
pub(super) async fn check_identity_with(peers: &Peers, store: StoreId) -> bool {
    match query_peer(peers, store, false).await {
        CheckReply::NoAnswer => false,
        CheckReply::NotMember => {
            peers.inner.still_joining.lock().insert(store);
            false
        }
        CheckReply::Refuses(reason) => {
            error!(why = reason.text, "a member rejects this node's identity");
            peers.record_refusal(store, true);
            false
        }
        CheckReply::Remembers(remembered) => {
            peers.record_refusal(store, false);
            if proves_rollback(peers, current_run(peers), remembered)
                && let Err(error) = peers.handle_rollback_evidence(&[remembered]).await
            {
                error!(fault = %error, "failed to start recovery after detecting a data directory rollback");
                return false;
            }

            // A peer with a failed disk cannot record the run, but still counts as up.
            matches!(query_peer(peers, store, true).await, CheckReply::Remembers(_))
        }
    }
}
