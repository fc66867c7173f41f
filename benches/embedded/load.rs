//! Loads keys directly into replicas, bypassing the coordinator.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate::Node;
use quorate::dynamo::replica::{MergeCause, MergeRequest, Place};
use quorate::protocol::causality::{MergeRules, Object, Payload, Supersedes, Write, encode_object, write};
use quorate::protocol::types::{ActorId, ObjectId, Stamp, StoreId, Wall};

use crate::Result;

const CONCURRENCY: usize = 512;

/// Writes each key directly to its replicas among `nodes`. A higher `round` supersedes a lower one. Returns the keys
/// and bytes written to the first node, by replica count.
pub(crate) async fn load(
    nodes: &[Node],
    keys: impl Iterator<Item = usize>,
    id_of: impl Fn(usize) -> Result<ObjectId>,
    value_size: usize,
    round: u64,
) -> Result<BTreeMap<usize, (u64, u64)>> {
    let layout = nodes[0].layouts().newest().ok_or("no layout")?;
    let body = Bytes::from(value(value_size));
    let rules = MergeRules { last_write_wins: false, idempotency_window: Duration::ZERO };
    let mut taken = BTreeMap::<usize, (u64, u64)>::new();
    let mut merges = Vec::new();
    let mut refused = 0_u64;
    for number in keys {
        let id = id_of(number)?;
        let settings = layout.settings(&id.bucket);
        let place = Place::of(layout.grid(), &id, settings.generation);
        let owners: Vec<StoreId> = layout
            .owners(place.partition, settings)
            .flat_map(|(_, owners)| owners.iter().map(|owner| layout.member(*owner).store))
            .collect();
        let mut object = Object::new();
        for round in 1..=round {
            let payload = Payload {
                value: Some(body.clone()),
                content_type: None,
                meta: BTreeMap::new(),
                written_at: Wall(round),
                expires_at: None,
            };
            let write_op = Write { payload, supersedes: Supersedes::Seen, request: None };
            let stamp = Stamp::at(Wall(1_700_000_000_000 + round));
            object = write(&object, write_op, ActorId(number as u64), stamp, Stamp::at(Wall(0)), &rules).object;
        }
        let record = encode_object(&object);
        for (index, node) in nodes.iter().enumerate() {
            let me = node.replica().identity().store();
            if !owners.contains(&me) {
                continue;
            }
            if index == 0 {
                let (keys, bytes) = taken.entry(owners.len()).or_default();
                *keys += 1;
                *bytes += record.len() as u64;
            }
            let place = place.clone();
            let record = record.clone();
            let class = layout.class_of(settings);
            let epoch = node.replica().gc().epoch(place.partition);
            let request = MergeRequest { place, record, rules, class, flush: false, cause: MergeCause::Repair, epoch };
            let replica = node.replica();
            merges.push(async move { replica.merge(request).await });
        }
        if merges.len() >= CONCURRENCY {
            refused += count_failures(std::mem::take(&mut merges)).await;
        }
    }
    refused += count_failures(merges).await;
    if refused > 0 { Err(format!("replicas rejected {refused} writes during loading").into()) } else { Ok(taken) }
}

async fn count_failures<T, E>(merges: Vec<impl Future<Output = Result<T, E>>>) -> u64 {
    let merged = futures_util::stream::iter(merges).buffer_unordered(CONCURRENCY);
    merged.fold(0, |refused, merged| async move { refused + u64::from(merged.is_err()) }).await
}

/// Generates deterministic pseudo-random printable bytes that compress poorly.
pub(crate) fn value(size: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        33 + (state % 94) as u8
    };
    (0..size).map(|_| next()).collect()
}
