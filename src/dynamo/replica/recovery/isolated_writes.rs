//! Records the buckets that this node writes to while it may have missed their purge (I-PURGE).
//!
//! A purge that has not reached every member waits for [`ISOLATED_AFTER`] before it responds. By then, such a member
//! counts as isolated, and stores a mark before its first write to each generation of a bucket. If that generation
//! turns out to have ended, the values written since the mark become stranded keys, and the mark keeps the node from leaving
//! until they are discarded. Otherwise the node deletes the mark when its isolation ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{Place, Replica, ReplicaError, name_of};
use crate::platform::env::Bug;
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::ring::Layout;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono, PartitionId, Wall};

/// Time without a majority's heartbeat replies after which a node is isolated.
pub(crate) const ISOLATED_AFTER: Duration = Duration::from_millis(1500);
/// The marks take at most 16 MiB of memory.
const MAX_MARKS: usize = 65_536;

type BucketGeneration = (Bucket, u64);

#[derive(Clone, Copy)]
struct Mark {
    since: Wall,
    /// Whether this process has copied the generation's objects to the stranded keys.
    is_kept: bool,
}

/// A replica's marks. Clones share state.
#[derive(Clone)]
pub(crate) struct IsolatedWrites(Arc<State>);

#[derive(Default)]
struct State {
    /// The [`Mono`] time from which the node is isolated.
    isolated_from: AtomicU64,
    newest: Mutex<Option<Layout>>,
    marks: Mutex<BTreeMap<BucketGeneration, Mark>>,
    /// Held while a storage thread changes marks, so that `marks` is never locked during I/O.
    changing: Mutex<()>,
}

fn key_of((bucket, generation): &BucketGeneration) -> Vec<u8> {
    [meta_keys::ISOLATED_WRITES, bucket.as_str().as_bytes(), &generation.to_be_bytes()].concat()
}

fn decode(key: &[u8], value: &[u8]) -> Option<(BucketGeneration, Mark)> {
    let (name, generation) = key[meta_keys::ISOLATED_WRITES.len()..].split_last_chunk()?;
    let bucket = Bucket::new(std::str::from_utf8(name).ok()?).ok()?;
    let since = Wall(u64::from_be_bytes(*value.first_chunk()?));
    Some(((bucket, u64::from_be_bytes(*generation)), Mark { since, is_kept: false }))
}

impl IsolatedWrites {
    pub(in crate::dynamo::replica) fn load(storage: &dyn Storage) -> Result<Self, StorageError> {
        let state = State::default();
        for entry in meta_keys::scan(storage, meta_keys::ISOLATED_WRITES) {
            let (key, value) = entry?;
            state.marks.lock().extend(decode(&key, &value));
        }
        Ok(Self(Arc::new(state)))
    }

    /// Sets the last time at which a majority had no layout that this node lacks.
    pub(crate) fn set_last_contact(&self, at: Option<Mono>) {
        let from = at.map_or(0, |at| at.0.saturating_add(ISOLATED_AFTER.as_micros() as u64));
        self.0.isolated_from.store(from, Ordering::Release);
    }

    /// Sets the newest layout. Call it before any contact that relies on that layout.
    pub(crate) fn follow_layout(&self, newest: &Layout) {
        *self.0.newest.lock() = Some(newest.clone());
    }

    fn has_ended(&self, (bucket, generation): &BucketGeneration) -> bool {
        self.0.newest.lock().as_ref().is_some_and(|layout| *generation < layout.settings(bucket).generation)
    }

    fn is_isolated(&self, now: Mono) -> bool {
        now.0 >= self.0.isolated_from.load(Ordering::Acquire)
    }

    /// Marks the generation of a write whose timestamp is at least `wall`, if the node is isolated. The mark needs no
    /// flush, because the log has it before the write.
    pub(in crate::dynamo::replica) fn mark(
        &self,
        shard: &Shard,
        place: &Place,
        wall: Wall,
    ) -> Result<(), ReplicaError> {
        if !self.is_isolated(shard.env.clock.now()) || shard.env.buggify.injects(Bug::PurgeDespiteCut) {
            return Ok(());
        }
        // A replica outside any cluster has no purge to miss.
        if self.0.newest.lock().is_none() {
            return Ok(());
        }

        let name = name_of(&place.stored).map(|(id, generation)| (id.bucket, generation));
        let Some(name) = name.filter(|(bucket, _)| bucket.parent().is_none()) else { return Ok(()) };
        let _changing = self.0.changing.lock();
        let since = self.0.marks.lock().get(&name).map(|mark| mark.since);
        match since {
            Some(since) if since <= wall => return Ok(()),
            None if self.0.marks.lock().len() >= MAX_MARKS => return Err(ReplicaError::Overloaded),
            _ => {}
        }

        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, key_of(&name), wall.0.to_be_bytes().to_vec());
        shard.commit_now(batch, Durability::Os)?;
        self.0.marks.lock().insert(name, Mark { since: wall, is_kept: false });
        Ok(())
    }

    /// Returns the marked generations of a bucket before `current`, each with the time of its earliest write.
    pub(super) fn ended_generations(&self, bucket: &Bucket, current: u64) -> Vec<(u64, Wall)> {
        let marks = self.0.marks.lock();
        let ended = marks.range((bucket.clone(), 0)..(bucket.clone(), current));
        ended.map(|((_, generation), mark)| (*generation, mark.since)).collect()
    }

    /// Returns whether this node has written to a generation whose end it missed, and may have the only copies.
    pub(crate) fn has_missed_purge(&self) -> bool {
        self.0.marks.lock().keys().any(|name| self.has_ended(name))
    }

    /// Returns the buckets whose values have yet to be copied to the stranded keys.
    pub(crate) fn pending_buckets(&self) -> BTreeSet<Bucket> {
        let marks = self.0.marks.lock();
        let pending = marks.iter().filter(|(name, mark)| !mark.is_kept && self.has_ended(name));
        pending.map(|((bucket, _), _)| bucket.clone()).collect()
    }

    /// Records that the objects of the bucket's generations before `current` have been copied.
    pub(super) fn set_kept(&self, bucket: &Bucket, current: u64) {
        let mut marks = self.0.marks.lock();
        marks.range_mut((bucket.clone(), 0)..(bucket.clone(), current)).for_each(|(_, mark)| mark.is_kept = true);
    }

    fn is_obsolete(&self, replica: &Replica, name: &BucketGeneration, mark: Mark) -> bool {
        if mark.is_kept {
            // The values of hints are stranded only when their delivery is due.
            return replica.hints().quorum_counted() == 0 && !replica.inner.stranded.lock().contains_key(&name.0);
        }
        !self.is_isolated(replica.inner.clock.now()) && !self.has_ended(name)
    }

    /// Deletes the marks of generations that have outlasted the isolation, or whose stranded keys are gone.
    pub(crate) async fn delete_obsolete(&self, replica: &Replica) -> Result<(), ReplicaError> {
        if !self.0.marks.lock().iter().any(|(name, mark)| self.is_obsolete(replica, name, *mark)) {
            return Ok(());
        }

        let owner = replica.clone();
        let delete = move |shard: &Shard| {
            let this = owner.isolated_writes();
            let _changing = this.0.changing.lock();
            let mut batch = Batch::new();
            for (name, _) in this.0.marks.lock().extract_if(.., |name, mark| this.is_obsolete(&owner, name, *mark)) {
                batch.delete(Keyspace::Meta, key_of(&name));
            }
            shard.commit_now(batch, Durability::Os)
        };
        replica.run(PartitionId(0), delete).await?
    }
}
