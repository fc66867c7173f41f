//! Asks a key's other owners whether a touch has extended it, before a replica frees it early (I-TOUCH).
//!
//! A key counts as expired if no owner reports a later horizon, and a majority in each region of each live layout confirms
//! that. Those majorities include a replica of every touch at a quorum level. No new touch can follow, because the value
//! has expired on every clock. `tests/sim/fleet/memory.rs` has the scenarios.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use crate::dynamo::cluster::{LayoutSnapshot, NodeContext};
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::{Place, name_of};
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::protocol::causality::horizon_of_record;
use crate::protocol::ring::live::RegionReplicaSet;
use crate::protocol::types::{Bucket, StoreId, Wall};

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, prost::Message)]
struct TouchCheck {
    /// Storage keys.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    keys: Vec<Bytes>,
    #[prost(uint64, tag = "2")]
    expired_by: u64,
}

/// One owner's findings. A key that it cannot read, or does not own, is in neither list.
#[derive(Clone, PartialEq, prost::Message)]
struct Findings {
    /// The keys that it lacks, or whose horizon has passed.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    expired: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    extended: Vec<Bytes>,
}

impl NamedRpc for TouchCheck {
    const NAME: &'static str = "expiry.touch_check";
    type Reply = Findings;
}

pub(super) fn serve(node: &NodeContext) {
    node.peers.register(node.clone(), |node, caller: Caller, check: TouchCheck| async move {
        // A sender that lacks a layout may not know all the owners.
        match node.layout_manager.snapshot().filter(|snapshot| snapshot.newest().version() == caller.newest_layout) {
            Some(snapshot) => check_locally(&node, &snapshot, check).await,
            None => Findings::default(),
        }
    });
}

/// Returns those of the storage keys that have expired by this time on their owners.
pub(super) async fn confirm_expired(node: &NodeContext, keys: Vec<Bytes>, Wall(expired_by): Wall) -> BTreeSet<Bytes> {
    let Some(snapshot) = node.layout_manager.snapshot() else { return BTreeSet::new() };
    let own = check_locally(node, &snapshot, TouchCheck { keys, expired_by }).await;

    // Ask only about the keys for which enough owners can answer.
    let up = node.peers.up();
    let is_up = |owner: StoreId| owner == snapshot.me || up.is_up(owner);
    let mut checks: BTreeMap<StoreId, TouchCheck> = BTreeMap::new();
    for key in own.expired.iter().filter(|key| has_majorities(&snapshot, key, is_up)) {
        let Some((bucket, place)) = locate(&snapshot, key) else { continue };
        let owners = snapshot.live_owners(place.partition, Some(&bucket));
        for owner in owners.into_iter().filter(|owner| *owner != snapshot.me && is_up(*owner)) {
            checks.entry(owner).or_insert_with(|| TouchCheck { keys: Vec::new(), expired_by }).keys.push(key.clone());
        }
    }
    let calls: Vec<_> = checks.iter().map(|(owner, check)| node.peers.call(*owner, check, TIMEOUT)).collect();
    let replies = join_all(calls).await;

    let mut confirmations = BTreeSet::new();
    let mut extended = BTreeSet::new();
    for (owner, reply) in checks.into_keys().zip(replies) {
        let findings = reply.unwrap_or_default();
        confirmations.extend(findings.expired.into_iter().map(|key| (owner, key)));
        extended.extend(findings.extended);
    }
    let is_confirmed = |key: &Bytes| {
        let has_confirmed = |owner| owner == snapshot.me || confirmations.contains(&(owner, key.clone()));
        !extended.contains(key) && has_majorities(&snapshot, key, has_confirmed)
    };
    own.expired.into_iter().filter(is_confirmed).collect()
}

async fn check_locally(node: &NodeContext, snapshot: &LayoutSnapshot, check: TouchCheck) -> Findings {
    let mut findings = Findings::default();
    for key in check.keys {
        let Some((bucket, place)) = locate(snapshot, &key) else { continue };
        if !snapshot.can_coordinate(place.partition, &bucket) {
            continue;
        }
        let Ok(record) = node.replica.read(place).await else { continue };

        let has_passed = |record: Bytes| {
            horizon_of_record(&record).is_some_and(|horizon| horizon.is_past(Wall(check.expired_by), Duration::ZERO))
        };
        if record.is_none_or(has_passed) { findings.expired.push(key) } else { findings.extended.push(key) }
    }
    findings
}

fn locate(snapshot: &LayoutSnapshot, key: &Bytes) -> Option<(Bucket, Place)> {
    let (id, generation) = name_of(key)?;
    let place = Place::of(snapshot.newest().grid(), &id, generation);
    Some((id.bucket, place))
}

/// Returns whether the owners that `counts` selects are a majority in each region of each live layout.
fn has_majorities(snapshot: &LayoutSnapshot, key: &Bytes, counts: impl Fn(StoreId) -> bool) -> bool {
    let is_majority = |region: RegionReplicaSet<'_>| {
        2 * region.owners.iter().filter(|owner| counts(**owner)).count() > region.owners.len()
    };
    locate(snapshot, key).is_some_and(|(bucket, place)| {
        let regions = snapshot.live_replicas(place.partition, Some(&bucket)).flat_map(|replicas| replicas.regions);
        regions.filter(|region| !region.owners.is_empty()).all(is_majority)
    })
}
