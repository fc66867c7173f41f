//! Recovery of this node's Paxos acceptor after a data directory rollback.
//!
//! A rolled-back store may have lost promises and fences, so it stops voting and stops advancing `sync_ack`. It asks
//! every member of the newest layout to abort its proposals for the next layout, and retries until all have done so
//! (`paxos::AcceptorRecovery`). The replies also show that no later layout exists, so the store cannot have voted in an
//! instance it does not know. It then resumes voting, attests the highest `sync_ack` it could have reached, and never
//! sends `sync_ack` for a layout older than the newest.
//!
//! Members that are down must answer too. Only removing them with `layout force` lifts that requirement.
//!
//! Bounds: one recovery at a time, with one outstanding request per member.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tracing::{error, info, warn};

use super::consensus::{RPC_TIMEOUT, reply_if_closed};
use super::layout_manager::{LayoutManager, LocalProgress, POLL_INTERVAL};
use crate::dynamo::replica::{ReplicaError, WriteBlockReason};
use crate::platform::env::Bug;
use crate::platform::env::join::join_all;
use crate::platform::storage::{Keyspace, meta_keys};
use crate::platform::transport::messages::layouts::{AbortProposalsRequest, WirePaxosReply as WireReply};
use crate::protocol::paxos::{AcceptorRecovery, DecisionId, Record, Reply};
use crate::protocol::ring::Layout;
use crate::protocol::types::StoreId;

/// Encodes an acceptor record as a metadata key and value.
pub(super) fn record_entry(decision: DecisionId, record: &Record) -> (Bytes, Bytes) {
    (Bytes::from_static(meta_keys::ACCEPTOR), [&decision.0[..], &record.encode()].concat().into())
}

pub(super) fn successor_decision_id(parent: &Layout) -> DecisionId {
    DecisionId(parent.hash().0)
}

impl LayoutManager {
    /// Reads this store's acceptor record for `decision`, if any.
    pub(super) fn acceptor_record(&self, decision: DecisionId) -> Result<Option<Record>, ReplicaError> {
        match self.inner.replica.storage().get(Keyspace::Meta, meta_keys::ACCEPTOR)? {
            Some(bytes) if bytes.starts_with(&decision.0) => {
                Record::decode(&bytes[32..]).map(Some).map_err(|error| ReplicaError::Malformed(error.to_string()))
            }
            _ => Ok(None),
        }
    }

    /// Returns whether this store may act as a Paxos acceptor.
    pub(super) fn may_vote(&self) -> Result<bool, ReplicaError> {
        let barred = self.inner.replica.identity().write_block_reason();
        Ok(!matches!(
            barred,
            Some(WriteBlockReason::Starting | WriteBlockReason::Impostor | WriteBlockReason::WentBack)
        ) && !self.needs_acceptor_recovery()?)
    }

    /// Returns whether a rollback may have erased this store's Paxos promises.
    pub(super) fn needs_acceptor_recovery(&self) -> Result<bool, ReplicaError> {
        let skips = self.inner.env.buggify.injects(Bug::SkipAcceptorRecovery);
        Ok(!skips && self.inner.replica.upkeep().needs_rollback_recovery()?)
    }

    /// Returns the lowest version this node may `sync_ack`, given the layouts it accepted or may have accepted before a
    /// rollback. The caller holds the progress lock.
    pub(super) fn min_sync_ack_version(&self, progress: &LocalProgress, newest: &Layout) -> Result<u64, ReplicaError> {
        Ok(if self.needs_acceptor_recovery()? { newest.version() + 1 } else { progress.sync_ack_fence })
    }

    /// Returns the highest `sync_ack` this store may ever have reported, for the data loss check when members are
    /// skipped. The caller holds the progress lock.
    pub(super) fn attested_sync_ack(&self, progress: &LocalProgress, newest: &Layout) -> Result<u64, ReplicaError> {
        if self.needs_acceptor_recovery()? {
            return Ok(newest.version());
        }
        let stored = self.acceptor_record(successor_decision_id(newest))?.and_then(|record| record.attestation);
        let stored = stored.and_then(|stored| stored.as_ref().try_into().ok().map(u64::from_be_bytes));
        Ok(stored.unwrap_or(0).max(progress.own.durable().sync_ack))
    }

    /// Returns whether this store is barred from voting on the next layout after a rollback.
    #[must_use]
    pub(crate) fn is_voting_suspended(&self) -> bool {
        self.inner.voting_suspended.load(Ordering::Acquire)
    }

    /// Runs acceptor recovery whenever it is needed, until the node stops.
    pub(super) async fn run_acceptor_recovery(self) {
        let mut changes = self.changes();
        let mut recovery = None;
        loop {
            changes.mark_unchanged();
            match self.advance_acceptor_recovery(&mut recovery).await {
                Ok(Some(parent)) => {
                    if let Some(recovery) = &mut recovery {
                        self.request_proposal_aborts(&parent, recovery).await;
                    }
                }
                Ok(None) => recovery = None,
                Err(error) => error!(fault = %error, "failed to read or store the Paxos record for the next layout"),
            }
            let _ = self.inner.env.timeout(POLL_INTERVAL, changes.changed()).await;
        }
    }

    /// Starts, restarts or finishes acceptor recovery. Returns the newest layout if members still have to abort
    /// proposals for its successor, or `None` if no recovery is needed.
    async fn advance_acceptor_recovery(
        &self,
        recovery: &mut Option<AcceptorRecovery>,
    ) -> Result<Option<Layout>, ReplicaError> {
        let inner = &self.inner;
        let mut progress = inner.progress.lock().await;
        let Some(snapshot) = self.member_snapshot() else { return Ok(None) };
        let newest = snapshot.newest().clone();
        let decision = successor_decision_id(&newest);

        let is_needed = self.needs_acceptor_recovery()?;
        let was_suspended = inner.voting_suspended.swap(is_needed, Ordering::AcqRel);
        if !is_needed {
            return Ok(None);
        }
        if !was_suspended {
            warn!(
                version = newest.version() + 1,
                "a rollback may have erased this node's Paxos promises; it will not vote on the next layout \
                 until every member has aborted its running proposals"
            );
        }

        if recovery.as_ref().is_none_or(|recovery| recovery.decision() != decision) {
            *recovery = Some(AcceptorRecovery::new(decision, snapshot.member_stores()));
        }
        // Assume the highest `sync_ack` possible before the rollback.
        let attested = Bytes::copy_from_slice(&newest.version().to_be_bytes());
        let regained =
            recovery.as_ref().and_then(|acceptor| acceptor.record(inner.replica.identity().node(), attested));
        let Some(record) = regained else { return Ok(Some(newest)) };

        // The store may have accepted the newest layout, and so promised not to `sync_ack` older ones.
        let pledged = progress.sync_ack_fence.max(newest.version());
        inner.replica.persist_meta(vec![record_entry(decision, &record), Self::sync_ack_fence_entry(pledged)]).await?;
        self.set_sync_ack_fence(&mut progress, pledged);
        inner.replica.upkeep().clear_rollback_flag().await?;
        inner.voting_suspended.store(false, Ordering::Release);
        drop(progress);

        inner.metrics.layout.voices_regained.inc();
        info!(
            version = newest.version() + 1,
            "every member has aborted its proposals; this node votes on layouts again"
        );
        Ok(None)
    }

    /// Asks each member that has not confirmed yet to abort its proposals.
    async fn request_proposal_aborts(&self, parent: &Layout, recovery: &mut AcceptorRecovery) {
        let decision = recovery.decision();
        let requests = recovery.pending().iter().map(|store| self.request_proposal_abort(*store, decision));
        for (store, reply) in join_all(requests).await {
            match reply {
                Some(Reply::Renounced { highest }) => recovery.record_abort(store, highest),
                Some(Reply::Decided(decided)) => match Layout::decode(decided.value.bytes()) {
                    Ok(layout) => {
                        if let Err(reason) = self.append(layout).await {
                            warn!(%store, why = %reason, parent = parent.version(), "failed to apply the chosen layout reported by a peer");
                        }
                    }
                    Err(error) => warn!(%store, bad = %error, "cannot decode the chosen layout reported by a peer"),
                },
                // The member is down, outdated or storing a decision. Retry later.
                _ => {}
            }
        }
    }

    async fn request_proposal_abort(&self, store: StoreId, decision: DecisionId) -> (StoreId, Option<Reply>) {
        if store == self.inner.me {
            return (store, self.abort_proposals(decision).ok());
        }
        let message = AbortProposalsRequest { decision: Bytes::copy_from_slice(&decision.0) };
        (store, self.call_voter(store, &message, decision, RPC_TIMEOUT).await)
    }

    /// Aborts this node's proposals for `decision`, or returns the chosen value if it is known.
    fn abort_proposals(&self, decision: DecisionId) -> Result<Reply, ReplicaError> {
        // Abort before reading the history, so that no running proposal can conclude in between.
        let tried = self.proposals().abort(decision);
        let Some(snapshot) = self.snapshot() else { return Ok(Reply::OtherDecision) };
        if let Some(reply) = reply_if_closed(&snapshot.chain, decision) {
            return Ok(reply);
        }

        let Some(tried) = tried else { return Ok(Reply::OtherDecision) };
        let promised = self.acceptor_record(decision)?.and_then(|record| record.promised);
        Ok(Reply::Renounced { highest: tried.max(promised.map_or(0, |ballot| ballot.round)) })
    }

    /// Handles a recovering acceptor's request to abort proposals.
    pub(super) fn handle_abort_request(
        &self,
        abort_request: &AbortProposalsRequest,
    ) -> Result<WireReply, ReplicaError> {
        let decision: [u8; 32] = abort_request.decision.as_ref().try_into().map_err(|_| {
            ReplicaError::Malformed(format!(
                "a Paxos decision id must be 32 bytes, got {}",
                abort_request.decision.len()
            ))
        })?;
        self.abort_proposals(DecisionId(decision)).map(|reply| WireReply::from(&reply))
    }
}
