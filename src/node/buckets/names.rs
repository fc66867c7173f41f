//! Lists all buckets. A bucket without settings is recorded nowhere, so every member scans its index for names.
//!
//! Such a bucket has the default replicas and `r`. The list is complete if that many owners of each partition have finished.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::dynamo::cluster::{LayoutSnapshot, NodeContext};
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::Replica;
use crate::node::state::NodeState;
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::buckets::{BucketNamesReply, BucketNamesRequest};
use crate::protocol::quorum::{Level, OwnersIn, RegionOwners, requirement};
use crate::protocol::ring::live::{RegionReplicaSet, replicas_of};
use crate::protocol::ring::{Layout, Member};
use crate::protocol::types::{PartitionId, StoreId};

/// Number of names at which a member stops scanning.
const MAX_NAMES: usize = 10_000;

/// Answers other members' requests for this node's bucket names.
pub(crate) fn serve(context: &NodeContext) {
    let state = (context.env.clone(), context.replica.clone(), context.layout_manager.clone());
    context.peers.register(state, |(env, replica, layouts), caller: Caller, _: BucketNamesRequest| async move {
        match layouts.newest() {
            Some(layout) => local_names(&env, &replica, &layout, caller.budget).await,
            None => BucketNamesReply::default(),
        }
    });
}

async fn local_names(env: &Env, replica: &Replica, layout: &Layout, timeout: Duration) -> BucketNamesReply {
    // Leave time for the reply to arrive.
    let deadline = env.clock.now() + timeout / 4 * 3;
    let mut names = BTreeSet::new();
    let mut next = Some(Vec::new());
    let is_synced = replica.identity().may_vote() && replica.health().unsynced().is_empty();

    while names.len() < MAX_NAMES
        && env.clock.now() < deadline
        && let Some(from) = next.clone()
        && let Ok(scan) = replica.scan_buckets(from).await
    {
        let current =
            scan.found.iter().filter(|(bucket, generation)| *generation >= layout.settings(bucket).generation);
        names.extend(current.filter(|(bucket, _)| bucket.parent().is_none()).map(|(bucket, _)| bucket.to_string()));
        next = scan.next;
    }
    BucketNamesReply { names: names.into_iter().collect(), complete: is_synced && next.is_none() }
}

/// The names of the buckets in which the members store values.
pub(super) struct StoredNames {
    pub(super) names: BTreeSet<String>,
    /// The members that did not finish, if some partition has too few owners without them.
    pub(super) incomplete: Vec<String>,
}

/// Queries the members of the layout that reads use.
pub(super) async fn of_members(
    node: &NodeState,
    snapshot: &LayoutSnapshot,
    r: Level,
    timeout: Duration,
) -> StoredNames {
    let layout = snapshot.chain.get(snapshot.read_version()).unwrap_or_else(|| snapshot.newest());
    let members = layout.members();
    let replies = join_all(members.iter().map(|member| of_member(node, member, snapshot.newest(), timeout))).await;

    let mut names = BTreeSet::new();
    let mut unfinished = Vec::new();
    for (member, reply) in members.iter().zip(replies) {
        names.extend(reply.names);
        if !reply.complete {
            unfinished.push(member);
        }
    }

    let has_finished = |store: StoreId| unfinished.iter().all(|member| member.store != store);
    let is_covered = |partition| {
        let needed = requirement(r, &[default_owners(layout, partition)], snapshot.region());
        needed.is_ok_and(|needed| needed.feasible(has_finished).is_ok())
    };
    if layout.grid().partitions().all(is_covered) {
        unfinished.clear();
    }
    StoredNames { names, incomplete: unfinished.iter().map(|member| member.name.clone()).collect() }
}

fn default_owners(layout: &Layout, partition: PartitionId) -> OwnersIn {
    let convert = |RegionReplicaSet { region, n, owners }| RegionOwners { region: region.into(), n: n.into(), owners };
    let regions = replicas_of(layout, partition, None).regions.into_iter().map(convert).collect();
    OwnersIn { layout: layout.version(), regions }
}

async fn of_member(node: &NodeState, member: &Member, layout: &Layout, timeout: Duration) -> BucketNamesReply {
    if member.store == node.store() {
        local_names(&node.env, &node.replica, layout, timeout).await
    } else if node.peers.up().is_up(member.store) {
        node.peers.call(member.store, &BucketNamesRequest {}, timeout).await.unwrap_or_default()
    } else {
        BucketNamesReply::default()
    }
}
