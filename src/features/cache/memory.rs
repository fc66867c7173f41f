//! The byte-bounded map of entries, and the estimate of their memory use.

use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use prost::Message;
use quick_cache::{DefaultHashBuilder, Equivalent, Lifecycle, OptionsBuilder, Weighter};

use super::entry::Entry;
use super::messages::CacheRecord;

/// Bytes per entry for the map's slot and index, both of which grow by doubling, the digest and reference counts.
const ENTRY_OVERHEAD: usize = 192;
/// Bytes of a `BTreeMap` node, which holds at least five metadata fields.
const META_NODE: usize = 640;
/// An entry must fit in one shard, so a shard is made larger than the largest value.
const MIN_SHARD_BYTES: usize = 32 << 20;
/// Share of memory for entries that have been reused. The rest gives new entries time to be read.
const HOT_SHARE: f64 = 0.8;

pub(super) type Memory = quick_cache::sync::Cache<OwnedKey, Arc<Entry>, HeapSize, DefaultHashBuilder, CountEvictions>;

/// A bucket namespace and a key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct OwnedKey(pub(super) u64, pub(super) Box<[u8]>);

/// The borrowed form of [`OwnedKey`].
#[derive(Hash)]
pub(super) struct KeyRef<'a>(pub(super) u64, pub(super) &'a [u8]);

impl Equivalent<OwnedKey> for KeyRef<'_> {
    fn equivalent(&self, key: &OwnedKey) -> bool {
        self.0 == key.0 && *self.1 == *key.1
    }
}

fn shards(bytes: usize) -> usize {
    1 << (bytes / MIN_SHARD_BYTES).clamp(1, 256).ilog2()
}

/// Returns the size of the largest entry that a map of this capacity keeps.
pub(super) fn max_entry_size(bytes: usize) -> u64 {
    ((bytes / shards(bytes)) as f64 * HOT_SHARE) as u64
}

pub(super) fn with_capacity(bytes: usize, evictions: Counter) -> Memory {
    let options = OptionsBuilder::new()
        .shards(shards(bytes))
        .estimated_items_capacity(bytes / 4096)
        .weight_capacity(bytes as u64)
        .hot_allocation(HOT_SHARE)
        .build()
        .expect("both capacities are set");
    Memory::with_options(options, HeapSize, DefaultHashBuilder::default(), CountEvictions(evictions))
}

#[derive(Clone)]
pub(super) struct HeapSize;

impl Weighter<OwnedKey, Arc<Entry>> for HeapSize {
    fn weight(&self, key: &OwnedKey, entry: &Arc<Entry>) -> u64 {
        entry_size(&key.1, &entry.record)
    }
}

/// Estimates the heap bytes of an entry.
pub(super) fn entry_size(key: &[u8], record: &CacheRecord) -> u64 {
    let parts = [
        size_of::<Entry>(),
        key.len(),
        record.value.as_ref().map_or(0, |value| value.len()),
        record.content_type.as_ref().map_or(0, String::capacity),
        record.meta.len().div_ceil(5) * META_NODE,
        record.validators.as_deref().map_or(0, boxed_size),
        record.backing.as_deref().map_or(0, boxed_size),
        record.requests.capacity() * size_of::<u64>(),
    ];
    let meta = record.meta.iter().flat_map(|(name, value)| [name.capacity(), value.capacity()]);
    (ENTRY_OVERHEAD + parts.into_iter().chain(meta).map(allocated).sum::<usize>()) as u64
}

fn boxed_size(message: &impl Message) -> usize {
    size_of_val(message) + message.encoded_len()
}

/// Rounds up to an allocator size class. mimalloc and jemalloc have four classes per doubling.
fn allocated(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

#[derive(Clone)]
pub(super) struct CountEvictions(Counter);

impl Lifecycle<OwnedKey, Arc<Entry>> for CountEvictions {
    type RequestState = ();

    // Unlike `on_evict`, this is not called when an entry is overwritten.
    fn before_evict(&self, (): &mut (), _: &OwnedKey, _: &mut Arc<Entry>) {
        self.0.inc();
    }
}
