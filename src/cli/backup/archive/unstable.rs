//! An archive in memory, for Quorate's own simulations. It is outside the compatibility promise.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use object_store::memory::InMemory;

use super::segment::Segment;
use super::{Catalog, FollowOptions, Follower, KeyState, Moment, Replay};
use crate::cli::backup::{Location, Meter, Repository};
use crate::kv::{Kv, Value};
use crate::platform::env::Env;
use crate::platform::storage::Storage;
use crate::protocol::types::{Bucket, Key, Wall};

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
}

fn entry(state: KeyState) -> (Key, Vec<Value>) {
    (state.key, state.values.into_iter().map(|(value, _)| value).collect())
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
        let keys = replay.contents(&point).await?.map(|state| state.map(entry)).collect::<Result<_, _>>()?;
        Ok(Archived { chain: point.chain.name.to_string(), covers: Some(point.covers), ends: point.ends, keys })
    }

    /// Returns all segments, in the order of their chains and sequence numbers.
    pub async fn segments(&self) -> Result<Vec<Archived>, Box<dyn Error>> {
        let mut all = Vec::new();
        for chain in Catalog::of_all_buckets(&self.repository).await?.chains {
            for name in chain.segments.keys() {
                let (_, rows) = Segment::download(&self.repository, chain.name.path_of(name)).await?.decode()?;
                let keys = rows.iter().filter_map(|(_, line)| KeyState::decode(line)).map(entry).collect();
                all.push(Archived { chain: chain.name.to_string(), covers: name.covers, ends: name.ends, keys });
            }
        }
        Ok(all)
    }
}

impl MemoryFollower {
    /// Reads a page for each chain that is due, and returns the time until the next step.
    pub async fn step(&mut self, kv: &dyn Kv) -> Result<Duration, Box<dyn Error>> {
        Ok(Box::pin(self.0.step(kv, &serde_json::Value::Null)).await?)
    }
}
