//! The check that a bucket has no keys, before a layout hides them or moves the bucket without copying (I-CREATE).
//!
//! The check holds for one successor of one layout. If another is decided, the change checks again.

use std::collections::BTreeSet;

use super::changes::busy_error;
use super::exclusion;
use super::survey::{self, Finding, Survey};
use crate::dynamo::cluster::{LayoutSnapshot, NodeContext};
use crate::kv::{Error, ErrorCode};
use crate::node::state::NodeState;
use crate::protocol::ring::exclusion::mark_empty;
use crate::protocol::ring::{BucketSettings, Layout};
use crate::protocol::types::{Bucket, Mono, StoreId};

/// The result of a check that has not refused the change.
pub(super) enum Checked {
    /// This layout must be proposed next.
    Passed(Layout),
    Again,
}

/// The checks of one request to change a bucket.
pub(super) struct EmptinessCheck<'a> {
    node: &'a NodeState,
    bucket: &'a Bucket,
    ignores_unreachable: bool,
    /// The end of the wait for a member that is starting, or for an earlier change.
    retry_until: Mono,
    deadline: Mono,
}

impl<'a> EmptinessCheck<'a> {
    pub(super) fn new(node: &'a NodeState, bucket: &'a Bucket, ignores_unreachable: bool, deadline: Mono) -> Self {
        let now = node.env.clock.now();
        let retry_until = now + (deadline.since(now) / 4).min(survey::MAX_WAIT);
        Self { node, bucket, ignores_unreachable, retry_until, deadline }
    }

    pub(super) fn is_needed(&self, newest: &Layout, next: &Layout) -> bool {
        self.hides_keys(newest, next) || exclusion::may_skip_copying(newest, next, self.bucket)
    }

    fn hides_keys(&self, newest: &Layout, next: &Layout) -> bool {
        next.settings(self.bucket).hides(newest.settings(self.bucket))
    }

    /// Fails if `next` would hide keys, or if too few members respond to rule that out.
    pub(super) async fn run(&self, snapshot: &LayoutSnapshot, next: Layout) -> Result<Checked, Error> {
        let Self { node, bucket, .. } = *self;
        let newest = snapshot.newest();
        let may_retry = || node.env.clock.now() < self.retry_until;
        let hides_keys = self.hides_keys(newest, &next);
        let excludes = exclusion::may_skip_copying(newest, &next, bucket);
        let can_mark = excludes && exclusion::can_mark(node, snapshot, bucket);
        if excludes && !can_mark && may_retry() {
            return Ok(Checked::Again);
        }
        if !hides_keys && !can_mark {
            return Ok(Checked::Passed(next));
        }
        let needs_quorums = hides_keys && !self.ignores_unreachable;
        let unchecked_region =
            |absent: &BTreeSet<StoreId>| snapshot.chain.region_with_quorum_of(absent, bucket).filter(|_| needs_quorums);
        let timeout = (self.deadline.since(node.env.clock.now()) / 2).min(survey::MAX_WAIT);
        let survey = Survey::new(NodeContext::of(&node.layout_manager), snapshot, bucket);
        let absent = match survey.run(timeout, |absent| unchecked_region(absent).is_none()).await {
            Finding::EmptyExcept(absent) => absent,
            Finding::Outdated => return Ok(Checked::Again),
            Finding::ValuesOn(store) if hides_keys => {
                return Err(has_keys_error(bucket, next.settings(bucket), &snapshot.chain.name(store)));
            }
            Finding::ValuesOn(_) => return Ok(Checked::Passed(next)),
        };
        if let Some(region) = unchecked_region(&absent) {
            if may_retry() {
                return Ok(Checked::Again);
            }
            let was_hurried =
                timeout < survey::MAX_WAIT && absent.iter().all(|store| node.peers.up().has_working_disk(*store));
            return Err(if was_hurried { busy_error() } else { unchecked_error(snapshot, bucket, region, &absent) });
        }
        let next = match can_mark && newest.check_bucket_without(bucket, &absent).is_ok() {
            true => {
                mark_empty(&next, bucket).map_err(|error| Error::refused(ErrorCode::Internal, error.to_string()))?
            }
            false => next,
        };
        survey.keep_fences();
        Ok(Checked::Passed(next))
    }
}

fn has_keys_error(bucket: &Bucket, wanted: &BucketSettings, member: &str) -> Error {
    let detail = match wanted.kind().special_mode() {
        Some(mode) => {
            format!(
                "{bucket} has stored data (found on {member}), and only an empty bucket can get mode={mode}; create \
                 another bucket, or purge this one first"
            )
        }
        None if wanted.kind().is_cache() => format!(
            "{bucket} has stored data (found on {member}), which a cache of that name would hide; purge it first, or give the \
             cache another name and backing={bucket}"
        ),
        None => format!(
            "{bucket} has keys (found on {member}), which group_by would hide; create another bucket, or \
             purge this one first"
        ),
    };
    Error::refused(ErrorCode::BadParameter, format!("{detail}; if its keys were just deleted, retry after repair"))
}

fn unchecked_error(snapshot: &LayoutSnapshot, bucket: &Bucket, region: &str, absent: &BTreeSet<StoreId>) -> Error {
    let members = absent.iter().filter_map(|store| snapshot.chain.member(*store));
    let mut names: Vec<&str> = members.filter(|member| member.region == region).map(|member| &*member.name).collect();
    names.sort_unstable();
    let detail = format!(
        "cannot check that {bucket} has no stored data: {} in region {region:?} did not confirm that, and could have \
         acknowledged writes alone; retry when `quorate status` shows no problem there, or add the setting \
         ignore_unreachable=true to strand any such writes",
        names.join(", ")
    );
    Error::refused(ErrorCode::QuorumUnavailable, detail)
}
