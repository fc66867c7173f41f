//! Writes the data set into a stopped node's store, in storage order and in the rows of release 0.5.0.
//!
//! The library keeps the formats of index entries and Merkle leaves private, so they are repeated here. The part `scrub`
//! fails if the node disagrees with them.

use std::path::Path;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use quorate::dynamo::replica::Place;
use quorate::platform::storage::rocks::{RocksOptions, RocksStorage};
use quorate::platform::storage::{Batch, Durability, Keyspace, Maintenance, Storage};
use quorate::protocol::causality::{
    MergeRules, Object, Payload, Supersedes, Write, digest_of_record, encode_object, write,
};
use quorate::protocol::merkle::{LEAVES, NO_EXPIRY_HOUR, leaf_element};
use quorate::protocol::ring::Grid;
use quorate::protocol::types::{ActorId, Bucket, Key, ObjectId, Stamp, Wall};
use tokio::sync::mpsc;

use super::records::{self, BUCKET, Random};
use crate::Result;

pub(super) const PARTITIONS: u32 = 4;
const BATCH_ROWS: usize = 4096;
/// The records were written at random times within this period.
const MAX_AGE_MS: u64 = 30 * 86_400_000;
const INDEX_VERSION: &[u8] = &[2];
/// The end of an index entry: the flags of one value that never expires, and an infinite maximum expiry time.
const ONE_LASTING_VALUE: &[u8] = b"\x20\0\0\x01\xff\xff\xff\xff\xff\xff\xff\xff";
const DEFAULT_CLASS: &[u8] = &[0, 0];
/// Without this key, a node rebuilds its bucket sizes and its index of due keys.
const CENSUS_RUN: &str = "census/run";

pub(super) async fn fill(data_dir: &Path, keys: u64) -> Result<()> {
    let store = RocksStorage::open(data_dir, &RocksOptions::default())?;
    let (sender, mut batches) = mpsc::channel(4);
    let generator = tokio::task::spawn_blocking(move || generate(keys, &sender).map_err(|error| error.to_string()));
    while let Some(batch) = batches.recv().await {
        store.commit(batch, Durability::Os)?;
    }
    generator.await??;
    Ok(store.flush_buffers()?)
}

fn generate(keys: u64, batches: &mpsc::Sender<Batch>) -> Result<()> {
    let grid = Grid::new(PARTITIONS)?;
    let bucket = Bucket::new(BUCKET)?;
    let now_ms = UNIX_EPOCH.elapsed()?.as_secs() * 1000;
    let mut random = Random(u64::MAX / 2);
    let mut batch = Batch::new();
    batch.delete(Keyspace::Meta, CENSUS_RUN);
    for partition in grid.partitions() {
        let actor = ActorId(random.below(u64::MAX));
        let mut sums = [0_u128; LEAVES];
        for index in 0..keys {
            let id = ObjectId::new(bucket.clone(), Key::new(records::key(index, keys))?);
            if grid.partition(id.token()) != partition {
                continue;
            }
            let place = Place::of(grid, &id, 0);
            let record = record(index, actor, Wall(now_ms - random.below(MAX_AGE_MS)));
            let digest = digest_of_record(&record);
            let sum = &mut sums[usize::from(place.leaf)];
            *sum = sum.wrapping_add(leaf_element(&place.stored, &digest));
            batch.put(Keyspace::Index, place.stored.clone(), [INDEX_VERSION, &digest.0, ONE_LASTING_VALUE].concat());
            batch.put(Keyspace::Objects, place.stored, record);
            if batch.changes().len() >= BATCH_ROWS {
                batches.blocking_send(std::mem::take(&mut batch))?;
            }
        }
        for (leaf, sum) in (0..=u8::MAX).zip(sums) {
            let key = [&partition.0.to_be_bytes(), DEFAULT_CLASS, &NO_EXPIRY_HOUR.to_be_bytes(), &[leaf]].concat();
            batch.add(Keyspace::Merkle, key, sum);
        }
    }
    Ok(batches.blocking_send(batch)?)
}

fn record(index: u64, actor: ActorId, written_at: Wall) -> Bytes {
    let payload = Payload {
        value: Some(records::value(index).into()),
        content_type: Some("application/json".into()),
        written_at,
        ..Payload::default()
    };
    let put = Write { payload, supersedes: Supersedes::Tombstones, request: None };
    encode_object(&write(&Object::new(), put, actor, Stamp::at(written_at), Stamp(0), &MergeRules::default()).object)
}
