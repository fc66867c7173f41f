//! Loads the records that a listing left out while it merged the partitions.
//!
//! The merge needs a chunk of every partition before it yields the first key. With large values, the records of those
//! chunks would take hundreds of times the memory of a page. A listing therefore reads only the index once it has a
//! page's worth of records or has used a quarter of its time. It loads the missing ones here, in key order, until the
//! page is full or the time is over.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{JobBudget, Listing, LocalListEntry, READ_COSTS, RangeQuery, RecordScan, SCANNED, query_prefix};
use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{Replica, ReplicaError};
use crate::platform::storage::Keyspace;
use crate::protocol::types::{Mono, PartitionId};

/// A listed key and its partition.
pub(super) type Merged = (PartitionId, Bytes, LocalListEntry);
/// A key's current entry, or `None` if the query no longer includes the key.
type Loaded = Result<Option<LocalListEntry>, ReplicaError>;

impl Replica {
    /// Returns the leading `keys` that fit in a page, all with their records. Updates the bound and the failed
    /// partitions of `listing`.
    pub(super) async fn load_deferred_records(
        &self,
        keys: Vec<Merged>,
        wanted: &RangeQuery,
        deadline: Mono,
        listing: &mut Listing,
    ) -> Result<Vec<Merged>, ReplicaError> {
        let thread_of = |partition: PartitionId| partition.0 as usize % self.inner.queues.len();
        let mut loaded_by_thread = vec![VecDeque::new(); self.inner.queues.len()];
        let mut page = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        let mut jobs = 0;

        for (index, (partition, key, entry)) in keys.iter().enumerate() {
            let loaded = &mut loaded_by_thread[thread_of(*partition)];
            if wanted.lacks_record(entry) && loaded.is_empty() {
                if jobs > 0 && self.inner.clock.now() >= deadline {
                    listing.whole = Some(keys[index - 1].1.clone());
                    break;
                }
                let deferred = keys[index..].iter().filter(|(other, _, entry)| {
                    wanted.lacks_record(entry) && thread_of(*other) == thread_of(*partition)
                });
                let next = deferred.take(SCANNED / READ_COSTS).map(|(partition, key, _)| (*partition, key.clone()));
                let next = next.collect();
                let wanted = wanted.clone();
                *loaded = self.run(*partition, move |shard| shard.load_list_entries(next, &wanted)).await?;
                jobs += 1;
            }

            let deferred = if wanted.lacks_record(entry) { loaded.pop_front() } else { None };
            match deferred.unwrap_or_else(|| Ok(Some(entry.clone()))) {
                Ok(Some(entry)) => {
                    bytes += key.len() + entry.record_bytes();
                    page.push((*partition, key.clone(), entry));
                }
                Err(error) if !listing.has_failed(*partition) => listing.unable.push((*partition, error)),
                Ok(None) | Err(_) => {}
            }
            if bytes >= wanted.bytes {
                listing.whole = Some(key.clone());
                break;
            }
        }
        Ok(page)
    }
}

impl Shard {
    /// Loads the entries of the first keys, and at least one.
    fn load_list_entries(&self, keys: Vec<(PartitionId, Bytes)>, wanted: &RangeQuery) -> VecDeque<Loaded> {
        let mut budget = JobBudget::start(&*self.env.clock);
        let mut loaded = VecDeque::new();
        for (partition, key) in keys {
            let stored = Bytes::from(wanted.stored_key(&query_prefix(partition, wanted), &wanted.range.key_at(key)));
            loaded.push_back(match self.storage.get(Keyspace::Index, &stored) {
                Ok(Some(entry)) => {
                    self.list_entry(partition, &stored, &entry, wanted, &mut RecordScan::default(), &mut budget)
                }
                Ok(None) => Ok(None),
                Err(error) => Err(error.into()),
            });
            if budget.is_spent() {
                break;
            }
        }
        loaded
    }
}
