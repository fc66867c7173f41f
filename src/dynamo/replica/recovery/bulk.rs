//! Merges the pages of a transfer or resync. Each object gets the checks of a single merge, but neighbours share one scan
//! of the local copy, one commit, and their changes to the Merkle leaves.

use std::collections::BTreeMap;
use std::ops::Bound::Included;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::dynamo::replica::secondary::job_len;
use crate::dynamo::replica::shard::{Loaded, Op, Shard};
use crate::dynamo::replica::upkeep::scan::Limit;
use crate::dynamo::replica::{MergeRequest, Recovery, ReplicaError};
use crate::platform::env::Deadline;
use crate::platform::storage::Keyspace;

pub(in crate::dynamo::replica) const KEYS_PER_JOB: usize = 1024;
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Longest wait before one page. Pages must keep arriving, or the other members would abort the join.
const MAX_COMPACTION_WAIT: Duration = Duration::from_secs(5);

/// The number of objects that were not merged, because their keys are quarantined.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Quarantined(pub(crate) usize);

pub(in crate::dynamo::replica) type BulkResult = Result<Quarantined, ReplicaError>;

impl Recovery<'_> {
    /// Lets compaction catch up before the next page. Bulk merges can outrun it, and the store would then stop all writes.
    pub(crate) async fn wait_for_compaction(self) {
        let inner = &self.replica.inner;
        let has_caught_up = || !inner.storage.maintenance().is_some_and(|store| store.is_compaction_behind());
        Deadline::after(&*inner.clock, MAX_COMPACTION_WAIT).wait_until(COMPACTION_POLL_INTERVAL, has_caught_up).await;
    }

    /// Merges objects, which should be in the order of their storage keys. Waits while the storage queue is full. After an
    /// error, some of them may have been merged.
    pub(crate) async fn merge_many(self, requests: &[MergeRequest]) -> BulkResult {
        let mut quarantined = 0;
        let partitions = requests.chunk_by(|one, next| one.place.partition == next.place.partition);
        let indexes = self.replica.inner.indexes.load_full();
        let entries = |request: &MergeRequest| indexes.estimate_entries(&request.place.stored, &request.record);
        let mut jobs = Vec::new();
        for mut rest in partitions.flat_map(|requests| requests.chunks(KEYS_PER_JOB)) {
            while let Some(job) = rest.split_off(..job_len(rest, entries)).filter(|job| !job.is_empty()) {
                jobs.push(job);
            }
        }

        for requests in jobs {
            let job = || async {
                self.replica.inject_overload()?;
                let (outcome, merged) = oneshot::channel();
                let (answer, committed) = oneshot::channel();
                self.replica.send(
                    requests[0].place.partition,
                    Op::MergeMany { requests: requests.to_vec(), outcome, answer },
                )?;
                committed.await.unwrap_or(Err(ReplicaError::Stopping))?;
                merged.await.unwrap_or(Err(ReplicaError::Stopping))
            };
            quarantined += self.replica.retry_if_overloaded(job).await?.0;
        }
        Ok(Quarantined(quarantined))
    }
}

impl Shard {
    pub(in crate::dynamo::replica) fn merge_many(
        &self,
        loaded: &mut BTreeMap<Bytes, Loaded>,
        requests: &[MergeRequest],
    ) -> BulkResult {
        // The job is alone in its batch, so nothing is loaded yet.
        *loaded = self.load_neighbours(requests).unwrap_or_default();

        let mut quarantined = 0;
        for request in requests {
            match self.merge(loaded, request) {
                Ok(_) => {}
                Err(ReplicaError::Damaged) => quarantined += 1,
                Err(error) => return Err(error),
            }
        }
        Ok(Quarantined(quarantined))
    }

    /// Loads the keys that one short scan reaches. The merge looks up the others, and handles any damage.
    pub(super) fn load_neighbours(&self, requests: &[MergeRequest]) -> Option<BTreeMap<Bytes, Loaded>> {
        let keys = || requests.iter().map(|request| &request.place.stored);
        let scan = self.storage.scan(Keyspace::Objects, Included(keys().min()?), Included(keys().max()?));
        let local = Limit::keys(2 * requests.len()).collect(scan, Bytes::len).ok()?;
        let load = |stored: &Bytes| match local.items.binary_search_by(|(key, _)| key.cmp(stored)) {
            Ok(at) => Loaded::decode(stored, local.items[at].1.clone()).ok(),
            Err(_) => local.next.as_ref().is_none_or(|last| stored < last).then(Loaded::default),
        };
        let healthy = keys().filter(|stored| !self.health.is_quarantined(stored));
        Some(healthy.filter_map(|stored| Some((stored.clone(), load(stored)?))).collect())
    }
}
