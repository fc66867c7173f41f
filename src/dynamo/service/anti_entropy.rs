//! Serves Merkle tree comparisons for anti-entropy. Only `slices` keeps state between requests, as a cache.
//!
//! Comparisons require a single live layout. An unreadable partition is left out of the reply and does not affect the
//! others.

mod slices;

use std::collections::BTreeMap;

use tracing::warn;

use super::DataService;
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::ReplicaError;
use crate::platform::transport::messages::RefusalReply;
use crate::platform::transport::messages::merkle::{CompareRoots, Descend, Descended, RootsCompared};
use crate::platform::transport::messages::merkle_candidates::{CandidatesCompared, CompareCandidates};
use crate::protocol::merkle::{
    LeafSet, MAX_CANDIDATE_BYTES, MerkleReply, MerkleResponder, Root, Roots, RootsReply, answer_roots,
};
use crate::protocol::types::PartitionId;

impl DataService {
    /// Accepts a caller whose newest layout is that of this node.
    async fn accept_comparison(&self, caller: &Caller) -> Result<(), RefusalReply> {
        let snapshot = self.coordinator.accept_caller(caller).await?;
        if caller.newest_layout != snapshot.newest().version() {
            return Err(self.coordinator.layout_refusal(snapshot.view().reject_outdated()));
        }
        Ok(())
    }

    pub(super) async fn serve_compare_roots(
        self,
        caller: Caller,
        request: CompareRoots,
    ) -> Result<RootsCompared, RefusalReply> {
        self.accept_comparison(&caller).await?;

        let compared = match request.read() {
            None => RootsReply::Malformed,
            Some(roots) => {
                let stored = self.roots(&roots).await?;
                answer_roots(&roots, self.node().replica.recovery().first_hour(), |partition| {
                    stored.get(&partition).copied()
                })
            }
        };
        Ok(RootsCompared::from(&compared))
    }

    /// Returns the local Merkle roots of the requested partitions, omitting those that are unavailable.
    async fn roots(&self, request: &Roots) -> Result<BTreeMap<PartitionId, Root>, ReplicaError> {
        if self.node().replica.recovery().first_hour() > request.terms.first {
            // The peer will retry.
            return Ok(BTreeMap::new());
        }

        let partitions: Vec<PartitionId> = request.roots.iter().map(|(partition, _)| *partition).collect();
        let trees = self.node().replica.recovery().trees(&partitions, &request.terms).await?;
        Ok(trees.into_iter().map(|(partition, tree)| (partition, tree.root())).collect())
    }

    pub(super) async fn serve_descend(self, caller: Caller, request: Descend) -> Result<Descended, RefusalReply> {
        self.accept_comparison(&caller).await?;

        let respond = |reply: &MerkleReply| Ok(Descended::from(reply));
        let Some(request) = request.read() else { return respond(&MerkleReply::Malformed) };
        let mut responder = match MerkleResponder::new(&request, self.node().replica.recovery().first_hour()) {
            Ok(responder) => responder,
            Err(reply) => return respond(&reply),
        };

        while let Some(wanted) = responder.next_read() {
            let partition = wanted.partition;
            let read = match self.node().replica.recovery().merkle_scan(wanted, &request.terms).await {
                Ok(read) => read,
                Err(error @ (ReplicaError::Stopping | ReplicaError::Overloaded)) => return Err(error.into()),
                Err(error) => {
                    warn!(%partition, fault = %error, "cannot read a partition for anti-entropy; skipping it");
                    None
                }
            };
            responder.read(read.as_ref());
        }

        respond(&responder.reply())
    }

    pub(super) async fn serve_candidates(
        self,
        caller: Caller,
        request: CompareCandidates,
    ) -> Result<CandidatesCompared, RefusalReply> {
        self.accept_comparison(&caller).await?;

        // The caller may exceed its limit by one key.
        let named: usize = request.keys.iter().map(|stored| stored.len()).sum();
        let Some(params) = request.terms.read().filter(|_| named <= 2 * MAX_CANDIDATE_BYTES) else {
            return Ok(CandidatesCompared::default());
        };

        let recovery = self.node().replica.recovery();
        let partition = PartitionId(request.partition);
        let leaves: LeafSet = request.leaves.iter().copied().collect();
        let max_bytes = request.max_bytes.min(MAX_CANDIDATE_BYTES as u64) as usize;
        let mut keys = recovery.last_written(partition, leaves, max_bytes);
        keys.extend(request.keys);
        let candidates = recovery.read_candidates(partition, leaves, keys, &params).await?;
        Ok(candidates.map(CandidatesCompared::from).unwrap_or_default())
    }
}
