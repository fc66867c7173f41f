//! Compares and repairs the keys under the Merkle leaves that differ, one slice at a time (see `merkle::slice`).

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Comparison, RPC_TIMEOUT, invalid_reply};
use crate::dynamo::repair::error::RepairError;
use crate::platform::transport::messages::merkle::Descend;
use crate::platform::transport::messages::merkle_slices::{DescendSlice, SliceOutcome};
use crate::protocol::merkle::{CompareParams, Difference, DifferingLeaves, Slice, SliceBudget, SliceRange, Walk};
use crate::protocol::types::PartitionId;

/// Pause before a request is repeated to an overloaded peer, and the time after which it fails.
const OVERLOAD_BACKOFF: Duration = Duration::from_millis(20);
const OVERLOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of walking one slice.
struct Findings {
    differences: Vec<Difference>,
    unfinished: BTreeSet<PartitionId>,
}

impl Comparison<'_> {
    /// Compares and repairs the keys below the `leaves`. Returns the partitions that may have undiscovered differences.
    pub(super) async fn compare_slices(
        &mut self,
        params: &CompareParams,
        leaves: DifferingLeaves,
    ) -> Result<BTreeSet<PartitionId>, RepairError> {
        let inner = self.permit.inner;
        let mut unfinished = BTreeSet::new();
        let mut rest = SliceRange::whole(leaves);
        while !rest.leaves.is_empty() {
            let scan = || inner.replica.recovery().read_slice(&rest, params, SliceBudget::INITIATOR);
            let mut slice = inner.replica.retry_for(super::OVERLOAD_LIMIT, scan).await?;
            let findings = self.walk_slice(params, &mut slice).await?;
            let last = slice.range().through.clone();
            drop(slice);

            // Repairs are rate-limited, so they wait until the peer no longer has to keep its slice.
            self.repair(findings.differences).await?;
            unfinished.extend(findings.unfinished);

            let Some(last) = last else { break };
            rest = rest.rest_after(last);
            rest.leaves.retain(|partition, _| !unfinished.contains(partition));
        }
        Ok(unfinished)
    }

    /// Finds the differences in a slice, which the peer may shorten.
    async fn walk_slice(&mut self, params: &CompareParams, slice: &mut Slice) -> Result<Findings, RepairError> {
        let mut walk = Walk::below(params.clone(), &slice.range().leaves);
        let mut differences = Vec::new();
        loop {
            let plans = walk.next_reads(self.worker.inner.replica.recovery().first_hour());
            if plans.is_empty() {
                return Ok(Findings { differences, unfinished: walk.unfinished().clone() });
            }

            let read = plans.iter().filter_map(|plan| Some((plan.partition, slice.read(plan)?))).collect();
            let Some(request) = walk.build_request(&read) else { continue };
            drop(read);

            self.next_step().await?;
            match self.ask(&DescendSlice::new(slice.range(), Descend::from(&request))).await? {
                SliceOutcome::Compared(reply) => {
                    let reply = reply.read().ok_or_else(|| invalid_reply("malformed Merkle tree nodes"))?;
                    differences.extend(walk.handle_reply(reply).map_err(invalid_reply)?);
                }
                SliceOutcome::EndAt(last) if slice.range().can_end_at(&last) => {
                    slice.end_at(last);
                    walk = Walk::below(params.clone(), &slice.range().leaves);
                    differences.clear();
                }
                SliceOutcome::EndAt(_) => return Err(invalid_reply("a slice ends outside its key range")),
            }
        }
    }

    /// Sends a request, and repeats it while the peer is overloaded.
    async fn ask(&self, request: &DescendSlice) -> Result<SliceOutcome, RepairError> {
        let inner = &self.worker.inner;
        let deadline = inner.env.deadline_in(OVERLOAD_TIMEOUT);
        loop {
            match inner.peers.call(self.peer, request, RPC_TIMEOUT).await?.outcome {
                Some(outcome) => return Ok(outcome),
                None if deadline.pause(OVERLOAD_BACKOFF).await => {}
                None => return Err(RepairError::Refused("the peer is overloaded or stopping".into())),
            }
        }
    }
}
