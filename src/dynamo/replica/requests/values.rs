//! Searches the local objects and value hints for data of one bucket.

use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;

use crate::dynamo::replica::hints::hint_key;
use crate::dynamo::replica::index::{ListVisibility, index_visibility};
use crate::dynamo::replica::upkeep::class::bucket_prefix;
use crate::dynamo::replica::{Hint, Replica, ReplicaError};
use crate::platform::storage::{Keyspace, Storage};
use crate::protocol::causality::decode_head;
use crate::protocol::ring::Layout;
use crate::protocol::types::{Bucket, PartitionId, Wall, prefix_end};

/// Maximum seeks and entries per storage job.
const STEPS_PER_JOB: usize = 512;

/// Storage keys that are still to be searched.
struct Range {
    keyspace: Keyspace,
    from: Bytes,
    to: Vec<u8>,
}

impl Range {
    fn of_prefix(keyspace: Keyspace, from: Bytes) -> Option<Self> {
        Some(Self { keyspace, to: prefix_end(&from)?, from })
    }
}

enum Search {
    Found,
    Remaining(Vec<Range>),
}

impl Replica {
    /// Returns whether this node stores a value of the bucket that is neither deleted nor expired at `live_at`. Without
    /// that time, deleted and expired values count too.
    pub(crate) async fn has_values(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        live_at: Option<Wall>,
    ) -> Result<bool, ReplicaError> {
        self.wait_for_prepared_commits().await?;
        let generation = layout.settings(bucket).generation.to_be_bytes();
        let hint_targets = self.hints().known_owners();
        let mut ranges = Vec::new();
        for partition in layout.grid().partitions() {
            let prefix = [&bucket_prefix(partition, bucket)[..], &generation].concat();
            let hints = hint_targets.iter().map(|target| hint_key(*target, &prefix));
            ranges.extend(hints.filter_map(|hints| Range::of_prefix(Keyspace::Hints, hints)));
            ranges.extend(Range::of_prefix(Keyspace::Index, prefix.into()));
        }

        while !ranges.is_empty() {
            match self.run_read(PartitionId(0), move |storage| search(storage, ranges, live_at)).await?? {
                Search::Found => return Ok(true),
                Search::Remaining(remaining) => ranges = remaining,
            }
        }
        Ok(false)
    }
}

fn search(storage: &dyn Storage, mut ranges: Vec<Range>, live_at: Option<Wall>) -> Result<Search, ReplicaError> {
    let mut steps = 0;
    while steps < STEPS_PER_JOB
        && let Some(Range { keyspace, from, to }) = ranges.pop()
    {
        steps += 1;
        for entry in storage.scan(keyspace, Included(&from[..]), Excluded(&to[..])) {
            let (key, entry) = entry?;
            if steps >= STEPS_PER_JOB {
                ranges.push(Range { keyspace, from: key, to: to.clone() });
                break;
            }
            steps += 1;

            let record = match keyspace {
                Keyspace::Hints => {
                    Hint::decode(&entry).ok_or(ReplicaError::HintUnreadable)?.kept.map(|kept| kept.record)
                }
                _ if live_at.is_none() => return Ok(Search::Found),
                _ if matches!(index_visibility(&entry), Some((_, ListVisibility::Dead))) => None,
                _ => storage.get(Keyspace::Objects, &key)?,
            };
            let Some(record) = record else { continue };
            let head = decode_head(&record).map_err(|_| ReplicaError::Damaged)?;
            if live_at.is_none_or(|now| head.siblings.iter().any(|sibling| sibling.is_live(now))) {
                return Ok(Search::Found);
            }
        }
    }
    Ok(Search::Remaining(ranges))
}
