//! Lists all buckets. A bucket without settings is recorded nowhere, so every member scans its index for names.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::dynamo::cluster::NodeContext;
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::Replica;
use crate::node::state::NodeState;
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::bucket_names::{BucketNamesReply, BucketNamesRequest};
use crate::protocol::ring::{Layout, Member};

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
    BucketNamesReply { names: names.into_iter().collect(), complete: next.is_none() }
}

/// Returns a reply for each member, in the layout's order.
pub(super) async fn of_members(node: &NodeState, layout: &Layout, timeout: Duration) -> Vec<BucketNamesReply> {
    join_all(layout.members().iter().map(|member| of_member(node, member, layout, timeout))).await
}

async fn of_member(node: &NodeState, member: &Member, layout: &Layout, timeout: Duration) -> BucketNamesReply {
    if member.store == node.store() {
        local_names(&node.env, &node.replica, layout, timeout).await
    } else if node.peers.up().is_up(member.store) {
        node.peers.send(member.store, &BucketNamesRequest {}, timeout).await.unwrap_or_default()
    } else {
        BucketNamesReply::default()
    }
}
