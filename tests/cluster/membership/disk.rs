//! Inspects the data directories of stopped nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound::Unbounded;

use bytes::Bytes;
use quorate::dynamo::replica::name_of;
use quorate::platform::storage::rocks::{RocksOptions, RocksStorage};
use quorate::platform::storage::{Keyspace, Storage};

use crate::support::server::Server;

/// Replica statistics for one bucket across all nodes.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// Number of distinct objects.
    pub(crate) objects: usize,
    /// Number of objects per replica count.
    pub(crate) held_by: BTreeMap<usize, usize>,
    /// Number of objects whose replicas differ.
    pub(crate) differ: usize,
    /// Bytes of keys and records, over all nodes.
    pub(crate) bytes: usize,
}

impl fmt::Display for Copies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { objects, held_by, differ, bytes } = self;
        write!(f, "on disk: {objects} objects, {bytes} bytes with all copies; {differ} differ; held by nodes: ")?;
        f.debug_map().entries(held_by).finish()
    }
}

/// Counts the replicas of a bucket's objects on the given nodes.
pub(crate) fn copies<'a>(nodes: impl Iterator<Item = &'a Server>, bucket: &str) -> Copies {
    let mut local: BTreeMap<Bytes, Vec<Bytes>> = BTreeMap::new();
    let mut copies = Copies::default();
    for node in nodes {
        let storage = RocksStorage::open(&node.directory, &RocksOptions::default()).unwrap();
        for entry in storage.scan(Keyspace::Objects, Unbounded, Unbounded) {
            let (stored, record) = entry.unwrap();
            if name_of(&stored).unwrap().0.bucket.as_str() == bucket {
                copies.bytes += stored.len() + record.len();
                local.entry(stored).or_default().push(record);
            }
        }
    }
    copies.objects = local.len();
    for records in local.into_values() {
        copies.differ += usize::from(records.iter().any(|record| *record != records[0]));
        *copies.held_by.entry(records.len()).or_default() += 1;
    }
    copies
}
