//! A bucket change that excludes a region: see [`crate::protocol::ring::exclusion`].

use std::collections::BTreeSet;
use std::time::Duration;

use super::names;
use super::releases::{self, check_members_support};
use crate::kv::admin::BucketSpec;
use crate::kv::{Error, ErrorCode};
use crate::node::state::NodeState;
use crate::protocol::ring::Layout;
use crate::protocol::ring::buckets::set_with_kind;
use crate::protocol::ring::change::has_same_owners;
use crate::protocol::ring::exclusion::{mark_empty, only_excludes};
use crate::protocol::types::{Bucket, Mono};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longest wait for a member's bucket names. A member that is slower counts as down.
const SCAN_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for the members to stop writing to an excluded region.
const MAX_WAIT: Duration = Duration::from_secs(10);

pub(super) struct Exclusion<'a> {
    node: &'a NodeState,
    bucket: &'a Bucket,
    /// The layout in which the bucket was found empty.
    empty_in: Option<Layout>,
}

impl<'a> Exclusion<'a> {
    /// Looks for the bucket's data, if `spec` excludes a region and the change could do without copying.
    pub(super) async fn prepare(node: &'a NodeState, bucket: &'a Bucket, spec: &BucketSpec, deadline: Mono) -> Self {
        let this = Self { node, bucket, empty_in: None };
        let left = || deadline.since(node.env.clock.now());
        let Some(layout) = node.newest_layout().ok().filter(|layout| this.may_skip_copying(layout, spec)) else {
            return this;
        };
        // An earlier change, or the gossip of a cluster that has just formed, may need a moment.
        let is_possible =
            || this.is_stable() && check_members_support(node, "", releases::EXCLUDED_REGIONS, &layout).is_ok();
        let wait_until = node.env.clock.now() + (left() / 4).min(SCAN_TIMEOUT);
        while !is_possible() {
            if node.env.clock.now() >= wait_until {
                return this;
            }
            node.env.clock.sleep(POLL_INTERVAL).await;
        }
        let replies = names::of_members(node, &layout, (left() / 2).min(SCAN_TIMEOUT)).await;
        let silent = layout.members().iter().zip(&replies).filter(|(_, reply)| !reply.complete);
        let silent: BTreeSet<_> = silent.map(|(member, _)| member.store).collect();
        let is_empty = layout.check_bucket_without(bucket, &silent).is_ok()
            && !replies.iter().flat_map(|reply| &reply.names).any(|name| name == bucket.as_str());
        Self { empty_in: is_empty.then_some(layout), ..this }
    }

    fn may_skip_copying(&self, layout: &Layout, spec: &BucketSpec) -> bool {
        let current = layout.settings(self.bucket);
        let (Ok(kind), Ok(wanted)) = (spec.kind(current), spec.layout_settings(current, &layout.spec().default_bucket))
        else {
            return false;
        };
        // A read that missed a racing write would break a linearizable bucket. A new one starts a generation, so has none.
        let tolerates_race = kind.special_mode().is_none() || !current.is_configured();
        let next = set_with_kind(layout, self.bucket, &wanted, kind, spec.changes);
        !kind.is_cache()
            && tolerates_race
            && matches!(next, Ok(Some(next)) if only_excludes(layout, &next, self.bucket))
    }

    /// Returns whether no data of the bucket is moving.
    fn is_stable(&self) -> bool {
        self.node.layout_manager.snapshot().is_some_and(|snapshot| {
            let mut partitions = snapshot.newest().grid().partitions();
            partitions.all(|partition| snapshot.chain.keeps_replicas(partition, Some(self.bucket)))
        })
    }

    /// Checks the successor of `newest`, and marks the bucket if it was found empty.
    pub(super) fn finish(&self, newest: &Layout, next: Layout) -> Result<Layout, Error> {
        let (before, after) = (newest.settings(self.bucket), next.settings(self.bucket));
        if after.has_only_listed_regions() && !before.has_only_listed_regions() {
            check_members_support(self.node, "only_listed_regions=true", releases::EXCLUDED_REGIONS, newest)?;
        }
        let still_applies = |checked: &Layout| {
            checked.settings(self.bucket) == before
                && checked.members() == newest.members()
                && has_same_owners(checked, newest)
        };
        if !self.empty_in.as_ref().is_some_and(still_applies) {
            return Ok(next);
        }
        mark_empty(&next, self.bucket).map_err(|error| Error::refused(ErrorCode::Internal, error.to_string()))
    }

    /// If the bucket excludes a region and no data has to move, waits until no member writes there. Returns the members
    /// that are up and still would at the deadline.
    pub(super) async fn wait_until_in_effect(&self, layout: &Layout, deadline: Mono) -> Vec<String> {
        let node = self.node;
        if layout.regions().all(|region| layout.settings(self.bucket).n_in(region) > 0) {
            return Vec::new();
        }
        let deadline = deadline.min(node.env.clock.now() + MAX_WAIT);
        loop {
            let Some(snapshot) = node.layout_manager.snapshot() else { return Vec::new() };
            let (view, up) = (snapshot.view(), node.peers.up());
            // That can take hours. The bucket's placement lists the regions that are written meanwhile.
            if !view.movers(layout).all.is_empty() {
                return Vec::new();
            }
            let is_behind = |store| match view.confirmations_of(store) {
                _ if store == snapshot.me => snapshot.chain.live_from() < layout.version(),
                Some(member) => up.has_working_disk(store) && !member.is_legacy && member.live_from < layout.version(),
                None => false,
            };
            let behind = layout.members().iter().filter(|member| is_behind(member.store));
            let behind: Vec<_> = behind.map(|member| member.name.clone()).collect();
            if behind.is_empty() || node.env.clock.now() >= deadline {
                return behind;
            }
            node.env.clock.sleep(POLL_INTERVAL).await;
        }
    }
}
