//! An archive in memory, for Quorate's own simulations. It is outside the compatibility promise.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use object_store::memory::InMemory;

use super::segment::Segment;
use super::{Catalog, FollowOptions, Follower, KeyState, Moment, Period, Replay, Timeline, Undo, Verdict};
use crate::cli::backup::{Location, Meter, Repository};
use crate::kv::{Change, ChangeOptions, Kv, ReadOptions, Value};
use crate::platform::env::Env;
use crate::platform::storage::Storage;
use crate::protocol::types::{Bucket, Key, ObjectId, Wall};

/// The archive of one bucket.
pub struct MemoryArchive {
    repository: Arc<Repository>,
    bucket: Bucket,
}

/// One run of `quorate backup follow`.
pub struct MemoryFollower(Follower);

/// The contents of a restore point, or the rows of one segment.
#[derive(Clone, Debug)]
pub struct Archived {
    /// The name of the chain.
    pub chain: String,
    /// The time before which it has all writes, if it is a point.
    pub covers: Option<Wall>,
    /// The time after which it has no write.
    pub ends: Wall,
    /// The values of each key. In a segment, a deleted key has none.
    pub keys: BTreeMap<Key, Vec<Value>>,
    /// The keys whose values expire.
    pub expiring: BTreeSet<Key>,
}

/// The arguments of [`MemoryArchive::undo`].
#[derive(Clone, Copy, Debug)]
pub struct UndoOptions {
    /// The start of the period.
    pub from: Wall,
    /// The end of the period.
    pub to: Wall,
    /// Whether only deleted keys are brought back.
    pub only_deleted: bool,
    /// The bucket's present generation.
    pub generation: u64,
}

fn entry(state: KeyState) -> (Key, Vec<Value>) {
    (state.key, state.values.into_iter().map(|(value, _)| value).collect())
}

impl Archived {
    fn new(chain: String, covers: Option<Wall>, ends: Wall, states: Vec<KeyState>) -> Self {
        let expiring = states.iter().filter(|state| state.values.iter().any(|(_, expires_at)| expires_at.is_some()));
        let expiring = expiring.map(|state| state.key.clone()).collect();
        Self { chain, covers, ends, keys: states.into_iter().map(entry).collect(), expiring }
    }
}

impl MemoryArchive {
    /// Creates an empty archive.
    pub fn new(bucket: Bucket) -> Self {
        let repository = Repository {
            location: Location::Directory("/".into()),
            store: Box::new(InMemory::new()),
            retry_for: Duration::ZERO,
        };
        Self { repository: Arc::new(repository), bucket }
    }

    /// Starts a follower.
    pub fn follower(&self, env: Env, interval: Duration, keep: Duration) -> MemoryFollower {
        let options = FollowOptions { bucket: self.bucket.clone(), prefix: String::new(), interval, keep };
        MemoryFollower(Follower::new(env, Arc::clone(&self.repository), options))
    }

    /// Returns what `restore --at` would write, using an empty `storage`. `None` stands for `latest`.
    pub async fn restore(&self, at: Option<Wall>, storage: &dyn Storage) -> Result<Archived, Box<dyn Error>> {
        let catalog = Catalog::of_bucket(&self.repository, &self.bucket, None).await?;
        let point = catalog.point_before(&self.bucket, at.map_or(Moment::Latest, Moment::At))?;
        let replay = Replay { repository: &self.repository, storage, prefix: "", meter: &Meter::default() };
        let states = replay.contents(&point).await?.collect::<Result<_, _>>()?;
        Ok(Archived::new(point.chain.name.to_string(), Some(point.covers), point.ends, states))
    }

    /// Returns what `undo` would write now, using an empty `storage`: the values for each key, or none for a delete.
    pub async fn undo(
        &self,
        kv: &dyn Kv,
        options: UndoOptions,
        storage: &dyn Storage,
        env: &Env,
    ) -> Result<BTreeMap<Key, Vec<Value>>, Box<dyn Error>> {
        let UndoOptions { from, to, only_deleted, generation } = options;
        let undo = Undo {
            period: Period { from, to },
            only_deleted,
            accepts_gaps: false,
            accepts_partial_transactions: false,
        };
        let catalog = Catalog::of_bucket(&self.repository, &self.bucket, None).await?;
        let meter = Meter::default();
        let mut timeline = Timeline::new(&self.repository, storage, b"", &meter);
        timeline.read_archive(&catalog, catalog.point_before(&self.bucket, Moment::At(from))?, to).await?;
        let read_page = async |options: ChangeOptions| kv.changes(self.bucket.clone(), options).await;
        timeline.read_feed(read_page, generation, &*env.clock).await?;
        undo.check(&timeline)?;

        let mut writes = BTreeMap::new();
        for history in timeline.histories() {
            let plan = undo.plan(&timeline, &history?, env.clock.wall())?;
            let Some(plan) = plan.filter(|plan| plan.verdict == Verdict::Revert) else { continue };
            let key = plan.target.key.clone();
            let read = kv.get(ObjectId::new(self.bucket.clone(), key.clone()), ReadOptions::default()).await?;
            if plan.is_current(&Change::of_siblings(key, read.siblings, read.etag, true).into()) {
                writes.extend([entry(plan.target)]);
            }
        }
        Ok(writes)
    }

    /// Returns all segments, in the order of their chains and sequence numbers.
    pub async fn segments(&self) -> Result<Vec<Archived>, Box<dyn Error>> {
        let mut all = Vec::new();
        for chain in Catalog::of_all_buckets(&self.repository).await?.chains {
            for name in chain.segments.keys() {
                let (_, rows) = Segment::download(&self.repository, chain.name.path_of(name)).await?.decode()?;
                let states = rows.iter().filter_map(|(_, line)| KeyState::decode(line)).collect();
                all.push(Archived::new(chain.name.to_string(), name.covers, name.ends, states));
            }
        }
        Ok(all)
    }
}

impl MemoryFollower {
    /// Reads a page for each chain that is due, and returns the time until the next step.
    pub async fn step(&mut self, kv: &dyn Kv) -> Result<Duration, Box<dyn Error>> {
        self.step_in_generation(kv, 0).await
    }

    /// Like [`Self::step`], for a bucket that may have been purged.
    pub async fn step_in_generation(&mut self, kv: &dyn Kv, generation: u64) -> Result<Duration, Box<dyn Error>> {
        let bucket = serde_json::json!({ "settings": { "generation": generation } });
        Ok(Box::pin(self.0.step(kv, &bucket)).await?)
    }
}
