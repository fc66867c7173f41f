//! Lists all buckets. A bucket without settings is recorded nowhere, so every member scans its index for names.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;

use super::Node;
use crate::dynamo::cluster::LayoutManager;
use crate::dynamo::peers::{Caller, Peers};
use crate::dynamo::replica::Replica;
use crate::kv::Error;
use crate::kv::admin::{BucketAdmin, BucketList};
use crate::platform::env::Env;
use crate::platform::transport::messages::bucket_names::{BucketNamesReply, BucketNamesRequest};
use crate::protocol::ring::{Layout, Member};
use crate::protocol::types::Bucket;

/// Number of names at which a member stops scanning.
const MAX_NAMES: usize = 10_000;

/// Answers other members' requests for this node's bucket names.
pub(super) fn serve(peers: &Peers, env: &Env, replica: &Replica, layouts: &LayoutManager) {
    let state = (env.clone(), replica.clone(), layouts.clone());
    peers.register(state, |(env, replica, layouts), caller: Caller, _: BucketNamesRequest| async move {
        match layouts.newest() {
            Some(layout) => local_names(&env, &replica, &layout, caller.budget).await,
            None => BucketNamesReply::default(),
        }
    });
}

async fn local_names(env: &Env, replica: &Replica, layout: &Layout, timeout: Duration) -> BucketNamesReply {
    // Leave time for the reply to arrive.
    let deadline = env.clock.now() + timeout / 4 * 3;
    let (mut names, mut next) = (BTreeSet::new(), Some(Vec::new()));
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

impl Node {
    pub(super) async fn list_all_buckets(&self, layout: &Layout, timeout: Duration) -> Result<BucketList, Error> {
        let replies = self.bucket_names_of_members(layout, timeout).await;
        let mut names: BTreeSet<String> = self.buckets()?.buckets.into_iter().map(|view| view.bucket).collect();
        let mut incomplete = Vec::new();
        for (member, reply) in layout.members().iter().zip(replies) {
            names.extend(reply.names);
            if !reply.complete {
                incomplete.push(member.name.clone());
            }
        }
        let buckets = names.iter().filter_map(|name| Bucket::new(name).ok()).map(|bucket| self.bucket(&bucket));
        Ok(BucketList { buckets: buckets.collect::<Result<_, _>>()?, incomplete, ..BucketList::default() })
    }

    /// Returns a reply for each member, in the layout's order.
    pub(super) async fn bucket_names_of_members(&self, layout: &Layout, timeout: Duration) -> Vec<BucketNamesReply> {
        join_all(layout.members().iter().map(|member| self.bucket_names_of(member, layout, timeout))).await
    }

    async fn bucket_names_of(&self, member: &Member, layout: &Layout, timeout: Duration) -> BucketNamesReply {
        let inner = &self.inner;
        if member.store == inner.replica.identity().store() {
            local_names(&inner.env, &inner.replica, layout, timeout).await
        } else if inner.peers.up().is_up(member.store) {
            inner.peers.send(member.store, &BucketNamesRequest {}, timeout).await.unwrap_or_default()
        } else {
            BucketNamesReply::default()
        }
    }
}
