//! Serves Merkle tree comparisons for anti-entropy. Only `slices` keeps state between requests, as a cache.
//!
//! Comparisons require a single live layout. An unreadable partition is left out of the reply and does not affect the
//! others.

mod slices;

use std::collections::BTreeMap;

use tracing::warn;

use super::DataService;
use crate::dynamo::coordinator::validation::replica_error_reply;
use crate::dynamo::replica::ReplicaError;
use crate::platform::transport::messages::merkle::{CompareRoots, Descend, Descended, RootsCompared};
use crate::platform::transport::messages::{Reply, ReplyBody};
use crate::protocol::merkle::{MerkleReply, MerkleResponder, Root, Roots, RootsReply, answer_roots};
use crate::protocol::types::PartitionId;

impl DataService {
    pub(super) async fn serve_compare_roots(&self, request: &CompareRoots) -> Reply {
        let compared = match request.read() {
            None => RootsReply::Malformed,
            Some(roots) => {
                let stored = match self.roots(&roots).await {
                    Ok(stored) => stored,
                    Err(error) => return replica_error_reply(&error),
                };
                answer_roots(&roots, self.node().replica.recovery().first_hour(), |partition| {
                    stored.get(&partition).copied()
                })
            }
        };
        Reply::new(ReplyBody::RootsCompared(RootsCompared::from(&compared)))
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

    pub(super) async fn serve_descend(&self, request: &Descend) -> Reply {
        let respond = |reply: &MerkleReply| Reply::new(ReplyBody::Descended(Descended::from(reply)));
        let Some(request) = request.read() else { return respond(&MerkleReply::Malformed) };
        let mut responder = match MerkleResponder::new(&request, self.node().replica.recovery().first_hour()) {
            Ok(responder) => responder,
            Err(reply) => return respond(&reply),
        };

        while let Some(wanted) = responder.next_read() {
            let partition = wanted.partition;
            let read = match self.node().replica.recovery().merkle_scan(wanted, &request.terms).await {
                Ok(read) => read,
                Err(error @ (ReplicaError::Stopping | ReplicaError::Overloaded)) => {
                    return replica_error_reply(&error);
                }
                Err(error) => {
                    warn!(%partition, fault = %error, "cannot read a partition for anti-entropy; skipping it");
                    None
                }
            };
            responder.read(read.as_ref());
        }

        respond(&responder.reply())
    }
}
