//! Compares and repairs the keys under the Merkle leaves that differ, one slice at a time (see `merkle::slice`).

use std::collections::BTreeSet;

use super::{AntiEntropy, OVERLOAD_BACKOFF, OVERLOAD_TIMEOUT, RPC_TIMEOUT, Repaired, RoundPermit, Scope};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::peers::ExtensionError;
use crate::dynamo::repair::error::RepairError;
use crate::platform::transport::messages::merkle::Descend;
use crate::platform::transport::messages::merkle_slices::{DescendSlice, SliceOutcome};
use crate::protocol::merkle::{CompareParams, Difference, DifferingLeaves, Slice, SliceBudget, SliceRange, Walk};
use crate::protocol::types::{PartitionId, StoreId};

/// Keys repaired between two rests.
const KEYS_PER_STEP: usize = 1024;

/// How a [`Comparison`] ended.
pub(super) enum Ending {
    Compared {
        /// The partitions that may have undiscovered differences.
        unfinished: BTreeSet<PartitionId>,
    },
    /// The peer runs a release without slices.
    Unsupported,
}

/// The result of walking one slice.
struct Findings {
    differences: Vec<Difference>,
    unfinished: BTreeSet<PartitionId>,
}

/// A comparison with one peer below the leaves.
pub(super) struct Comparison<'a> {
    pub(super) worker: &'a AntiEntropy,
    pub(super) snapshot: &'a LayoutSnapshot,
    pub(super) peer: StoreId,
    pub(super) params: &'a CompareParams,
    pub(super) scope: &'a Scope,
}

impl Comparison<'_> {
    pub(super) async fn run(
        &self,
        permit: &mut RoundPermit<'_>,
        leaves: DifferingLeaves,
        done: &mut Repaired,
    ) -> Result<Ending, RepairError> {
        let inner = &self.worker.inner;
        let mut unfinished = BTreeSet::new();
        let mut rest = SliceRange::whole(leaves);
        while !rest.leaves.is_empty() {
            if !inner.peers.may_support::<DescendSlice>(self.peer) {
                return Ok(Ending::Unsupported);
            }
            let scan = || inner.replica.read_slice(&rest, self.params, SliceBudget::INITIATOR);
            let mut slice = self.worker.retry_if_overloaded(scan).await?;
            let Some(findings) = self.walk(permit, &mut slice).await? else { return Ok(Ending::Unsupported) };
            let last = slice.range().through.clone();
            drop(slice);
            // Repairs are rate-limited, so they wait until the peer no longer has to keep its slice.
            self.repair(permit, findings.differences, done).await?;
            unfinished.extend(findings.unfinished);
            let Some(last) = last else { break };
            rest = rest.rest_after(last);
            rest.leaves.retain(|partition, _| !unfinished.contains(partition));
        }
        Ok(Ending::Compared { unfinished })
    }

    /// Finds the differences in a slice, which the peer may shorten. Returns `None` if the peer has no slices.
    async fn walk(&self, permit: &mut RoundPermit<'_>, slice: &mut Slice) -> Result<Option<Findings>, RepairError> {
        let mut walk = Walk::below(self.params.clone(), &slice.range().leaves);
        let mut differences = Vec::new();
        loop {
            let plans = walk.next_reads(self.worker.inner.replica.first_hour());
            if plans.is_empty() {
                return Ok(Some(Findings { differences, unfinished: walk.unfinished().clone() }));
            }
            let read = plans.iter().filter_map(|plan| Some((plan.partition, slice.read(plan)?))).collect();
            let Some(request) = walk.build_request(&read) else { continue };
            drop(read);
            self.next_step(permit).await?;
            match self.ask(&DescendSlice::new(slice.range(), Descend::from(&request))).await? {
                None => return Ok(None),
                Some(SliceOutcome::Compared(reply)) => {
                    let reply = reply.read().ok_or_else(|| invalid_reply("malformed Merkle tree nodes"))?;
                    differences.extend(walk.handle_reply(reply).map_err(invalid_reply)?);
                }
                Some(SliceOutcome::EndAt(last)) if slice.range().can_end_at(&last) => {
                    slice.end_at(last);
                    walk = Walk::below(self.params.clone(), &slice.range().leaves);
                    differences.clear();
                }
                Some(SliceOutcome::EndAt(_)) => return Err(invalid_reply("a slice ends outside its key range")),
            }
        }
    }

    /// Sends a request, and repeats it while the peer is overloaded. Returns `None` if the peer does not know it.
    async fn ask(&self, request: &DescendSlice) -> Result<Option<SliceOutcome>, RepairError> {
        let inner = &self.worker.inner;
        let until = inner.env.clock.now() + OVERLOAD_TIMEOUT;
        while inner.env.clock.now() < until {
            match inner.peers.send(self.peer, request, RPC_TIMEOUT).await {
                Ok(reply) if reply.outcome.is_some() => return Ok(reply.outcome),
                Ok(_) => inner.env.clock.sleep(OVERLOAD_BACKOFF).await,
                Err(ExtensionError::Unsupported) => return Ok(None),
                Err(ExtensionError::Refused(detail)) => return Err(RepairError::Refused(detail)),
                Err(ExtensionError::Call(error)) => return Err(error.into()),
            }
        }
        Err(RepairError::Refused("the peer is overloaded or stopping".into()))
    }

    async fn repair(
        &self,
        permit: &mut RoundPermit<'_>,
        mut differences: Vec<Difference>,
        done: &mut Repaired,
    ) -> Result<(), RepairError> {
        differences.retain(|difference| self.scope.includes_key(&difference.stored));
        done.keys += differences.len() as u64;
        if self.scope.dry_run {
            return Ok(());
        }
        // In key order, neighbouring repairs read the same blocks.
        differences.sort_unstable();
        for some in differences.chunks(KEYS_PER_STEP) {
            self.worker.exchange_all(self.snapshot, self.peer, some.to_vec(), done).await;
            self.next_step(permit).await?;
        }
        Ok(())
    }

    async fn next_step(&self, permit: &mut RoundPermit<'_>) -> Result<(), RepairError> {
        permit.next_step().await;
        self.worker.check_layout_unchanged(self.snapshot)
    }
}

fn invalid_reply(problem: impl std::fmt::Display) -> RepairError {
    RepairError::InvalidReply(problem.to_string())
}
