//! Merges the data of a fleet that has given way into the separately founded fleet that its members have joined.
//!
//! **Guarantee.** Each member merges its whole store, which it closed before it rejoined. Every quorum write is in a majority
//! of those stores, so it arrives unless most of its replicas crash first. `tests/sim/fleet/meetings.rs` checks that.

use std::collections::VecDeque;
use std::ops::Bound::Unbounded;
use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};

use super::builder::TakenStore;
use super::shutdown::HandOverError;
use crate::dynamo::cluster::JoinState;
use crate::dynamo::coordinator::foreign::ForeignMergeError;
use crate::dynamo::replica::{ReplicaError, name_of};
use crate::features::transactions::TransactionHost as _;
use crate::node::buckets::locks::LockSupport;
use crate::node::state::NodeState;
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::platform::storage::{Batch, Durability, Keyspace};
use crate::protocol::ring::Layout;
use crate::protocol::types::sync::Mutex;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MARK_TIMEOUT: Duration = Duration::from_secs(5);
/// A few failures are normal while the other members join.
const FAILURES_PER_WARNING: u32 = 100;
/// Limits of the objects that are in flight together.
const PAGE_KEYS: usize = 128;
const PAGE_BYTES: usize = 1 << 20;

/// A closed store, and the layout that describes its buckets.
struct FormerStore {
    storage: TakenStore,
    layout: Layout,
}

/// The stores that this process has yet to merge. They outlast a further rejoin. Clones share state.
#[derive(Clone, Default)]
pub(super) struct FormerStores(Arc<Mutex<VecDeque<Arc<FormerStore>>>>);

impl FormerStores {
    pub(super) fn add(&self, storage: TakenStore, layout: Layout) {
        self.0.lock().push_back(Arc::new(FormerStore { storage, layout }));
    }

    /// Merges the stores into the fleet that `node` joins.
    pub(super) async fn merge_into(self, node: Arc<NodeState>, locks: LockSupport) {
        let mut failures = 0_u32;
        loop {
            let Some(store) = self.0.lock().front().cloned() else { return };
            let Some(joined) = closed_layout(&node) else {
                node.env.clock.sleep(POLL_INTERVAL).await;
                continue;
            };

            // The same fleet has the data already, and may have deleted some of it since.
            if joined.cluster() == store.layout.cluster() {
                self.0.lock().pop_front();
                continue;
            }
            match store.merge_page(&node, &locks).await {
                Ok(true) => {}
                Ok(false) => {
                    info!("merged the data of this node's former fleet into the one that it has joined");
                    self.0.lock().pop_front();
                }
                Err(error) => {
                    failures = failures.wrapping_add(1);
                    if failures.is_multiple_of(FAILURES_PER_WARNING) {
                        warn!(%error, "cannot merge the data of this node's former fleet now; will retry");
                    }
                    node.env.clock.sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Waits for the merges before a stop, for at most half of its `timeout`. The node needs the rest to leave.
    pub(super) async fn finish(&self, env: &Env, timeout: Duration) -> Result<(), HandOverError> {
        let is_done = || self.0.lock().is_empty();
        if !is_done() {
            env.deadline_in(timeout / 2).wait_until(POLL_INTERVAL, is_done).await;
        }
        if is_done() {
            return Ok(());
        }
        let cause = "it has not merged all data of its former fleet into the one that it has joined".to_owned();
        Err(HandOverError { timed_out_after: Some(timeout), cause })
    }
}

/// Returns the newest layout once the node has joined and has closed the stores, so that no client races with the merge.
fn closed_layout(node: &NodeState) -> Option<Layout> {
    let has_closed = node.join_state() == JoinState::Serving && !node.fleet.as_ref()?.carries_loss();
    node.layout_manager.newest().filter(|_| has_closed)
}

impl FormerStore {
    /// Merges the first objects and deletes them here, which frees their memory. Returns whether there were any.
    async fn merge_page(&self, node: &NodeState, locks: &LockSupport) -> Result<bool, ForeignMergeError> {
        // Only a marked bucket has its locks settled, and its hidden bucket swept and purged.
        for bucket in self.layout.buckets_with_transactions() {
            locks.allow_locks(bucket, node.env.clock.now() + MARK_TIMEOUT).await?;
        }

        let mut objects = Vec::new();
        let mut batch = Batch::new();
        let mut bytes = 0;
        for entry in self.storage.contents().scan(Keyspace::Objects, Unbounded, Unbounded).take(PAGE_KEYS) {
            let (stored, record) = entry.map_err(ReplicaError::from)?;
            bytes += record.len();
            let current = name_of(&stored).filter(|(id, own)| *own == self.layout.settings(&id.bucket).generation);
            objects.extend(current.map(|(id, _)| (id, record)));
            batch.delete(Keyspace::Objects, stored);
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        if batch.changes().is_empty() {
            return Ok(false);
        }

        let mut merges = Vec::new();
        for (id, record) in &objects {
            merges.push(node.coordinator.merge_foreign(id, self.layout.settings(&id.bucket).kind(), record.clone()));
        }
        join_all(merges).await.into_iter().collect::<Result<(), _>>()?;

        self.storage.contents().commit(batch, Durability::Os).map_err(ReplicaError::from)?;
        Ok(true)
    }
}
