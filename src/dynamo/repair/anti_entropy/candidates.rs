//! Compares and repairs the last written keys under the Merkle leaves that differ (see `merkle::candidates`).

use futures_util::StreamExt;
use tracing::debug;

use super::{Comparison, MAX_CONCURRENT_EXCHANGES, OVERLOAD_LIMIT};
use crate::dynamo::repair::error::RepairError;
use crate::platform::transport::messages::merkle_candidates::CompareCandidates;
use crate::protocol::merkle::{CompareParams, Difference, DifferingLeaves, LeafSet, candidate_budgets};
use crate::protocol::types::PartitionId;

impl Comparison<'_> {
    /// Repairs the partitions in which only candidates differ. Returns the leaves of the others, which need a scan.
    pub(super) async fn compare_candidates(
        &mut self,
        params: &CompareParams,
        mut leaves: DifferingLeaves,
    ) -> Result<DifferingLeaves, RepairError> {
        let mut differences = Vec::new();
        let this = &*self;
        let searches = leaves.clone().into_iter().map(|(partition, differing)| async move {
            (partition, this.search_candidates(params, partition, differing).await)
        });
        let mut running = futures_util::stream::iter(searches).buffer_unordered(MAX_CONCURRENT_EXCHANGES);
        while let Some((partition, found)) = running.next().await {
            match found {
                Ok(Some(found)) => {
                    differences.extend(found);
                    leaves.remove(&partition);
                }
                Ok(None) => {}
                // Release 0.8.0 refuses the request. The scan reports any error that lasts.
                Err(reason) => {
                    debug!(peer = %this.peer, why = %reason, "cannot compare the last written keys; scanning instead");
                    break;
                }
            }
        }
        drop(running);

        self.repair(differences).await?;
        Ok(leaves)
    }

    /// Returns all differences under the `leaves` of a partition, or `None` if that needs a scan.
    async fn search_candidates(
        &self,
        params: &CompareParams,
        partition: PartitionId,
        leaves: LeafSet,
    ) -> Result<Option<Vec<Difference>>, RepairError> {
        let replica = &self.worker.inner.replica;
        for max_bytes in candidate_budgets(leaves) {
            let request = CompareCandidates {
                terms: params.into(),
                partition: partition.0,
                leaves: leaves.iter().collect(),
                keys: replica.recovery().last_written(partition, leaves, max_bytes).into_iter().collect(),
                max_bytes: max_bytes as u64,
            };
            let Some(remote) = self.call_peer(request).await?.read() else { break };

            let keys = || remote.keys.keys().cloned().collect();
            let read = || replica.recovery().read_candidates(partition, leaves, keys(), params);
            let Some(local) = replica.retry_for(OVERLOAD_LIMIT, read).await? else { break };
            if let Some(differences) = local.differences(&remote, params, partition) {
                return Ok(Some(differences));
            }

            // Neither replica has used up its budget, so neither remembers more keys.
            if remote.keys.keys().map(|stored| stored.len()).sum::<usize>() < max_bytes {
                break;
            }
        }
        Ok(None)
    }
}
