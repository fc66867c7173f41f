//! The check that a bucket has no keys, before a layout hides them or moves the bucket without copying (I-CREATE).
//!
//! The check holds for one successor of one layout. If another is decided, the change checks again.

use std::collections::BTreeSet;

use super::changes::busy_error;
use super::exclusion::Shortcut;
use super::survey::{self, Finding, Survey};
use crate::dynamo::cluster::{LayoutSnapshot, NodeContext};
use crate::kv::{Error, ErrorCode};
use crate::node::state::NodeState;
use crate::protocol::ring::exclusion::{mark_empty, only_excludes};
use crate::protocol::ring::{BucketSettings, Layout, LayoutError};
use crate::protocol::types::{Bucket, Mono, StoreId};

/// The result of a check that has not refused the change.
pub(super) enum Checked {
    /// This layout must be proposed next.
    Passed(Layout),
    /// The check must be repeated. The request fails with this error if it has no time left.
    Again(Error),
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

    pub(super) fn is_needed(&self, snapshot: &LayoutSnapshot, next: &Layout) -> bool {
        self.hides_keys(snapshot.newest(), next)
            || self.can_open(snapshot.newest(), next)
            || !matches!(Shortcut::of(self.node, snapshot, next, self.bucket), Shortcut::None)
    }

    fn hides_keys(&self, newest: &Layout, next: &Layout) -> bool {
        next.settings(self.bucket).hides(newest.settings(self.bucket))
    }

    /// Returns whether `next` creates a store under a name that a fleet's loss has closed, and that no client is known to have
    /// written to. If it has no keys, it is new.
    fn can_open(&self, newest: &Layout, next: &Layout) -> bool {
        let settings = next.settings(self.bucket);
        let is_created = settings.is_configured() && !newest.settings(self.bucket).is_configured();
        is_created
            && !settings.kind().is_cache()
            && next.closed_partitions(Some(self.bucket)) > 0
            && self.node.fleet.as_ref().is_some_and(|fleet| !fleet.written_names().may_contain(self.bucket))
    }

    /// Fails if `next` would hide keys, or if too few members respond to rule that out.
    pub(super) async fn run(&self, snapshot: &LayoutSnapshot, next: Layout) -> Result<Checked, Error> {
        let Self { node, bucket, .. } = *self;
        let newest = snapshot.newest();
        let may_retry = || node.env.clock.now() < self.retry_until;

        let hides_keys = self.hides_keys(newest, &next);
        let can_mark = match Shortcut::of(node, snapshot, &next, bucket) {
            Shortcut::Blocked(error) => return Ok(Checked::Again(error)),
            Shortcut::MarkLater if may_retry() => return Ok(Checked::Again(busy_error())),
            Shortcut::None | Shortcut::MarkLater => false,
            Shortcut::Mark => true,
        };
        let can_open = self.can_open(newest, &next);

        if !hides_keys && !can_mark && !can_open {
            return Ok(Checked::Passed(next));
        }
        let is_deleted = !next.settings(bucket).is_configured();
        if is_deleted {
            return self.marked(&next).map(Checked::Passed);
        }

        let excludes = only_excludes(newest, &next, bucket);
        let is_created = !newest.settings(bucket).is_configured();
        let needs_quorums = (hides_keys || is_created && !excludes) && !self.ignores_unreachable;
        let unchecked_region = |absent: &BTreeSet<StoreId>| {
            if needs_quorums { snapshot.chain.region_with_quorum_of(absent, bucket) } else { None }
        };

        let timeout = (self.deadline.since(node.env.clock.now()) / 2).min(survey::MAX_WAIT);
        let survey = Survey::new(NodeContext::of(&node.layout_manager), snapshot, bucket, !hides_keys);
        let absent = match survey.run(timeout, |absent| unchecked_region(absent).is_none()).await {
            Finding::EmptyExcept(absent) => absent,
            Finding::Outdated => return Ok(Checked::Again(busy_error())),
            Finding::ValuesOn(store) if hides_keys => {
                return Err(has_keys_error(bucket, next.settings(bucket), &snapshot.chain.name(store)));
            }
            Finding::ValuesOn(_) => return Ok(Checked::Passed(next)),
        };

        if let Some(region) = unchecked_region(&absent) {
            if may_retry() {
                return Ok(Checked::Again(busy_error()));
            }
            let was_hurried =
                timeout < survey::MAX_WAIT && absent.iter().all(|store| node.peers.up().has_working_disk(*store));
            return Err(if was_hurried { busy_error() } else { unchecked_error(snapshot, bucket, region, &absent) });
        }

        let is_empty = if hides_keys {
            true
        } else if excludes {
            newest.check_bucket_without(bucket, &absent).is_ok()
        } else {
            self.ignores_unreachable || snapshot.chain.region_with_quorum_of(&absent, bucket).is_none()
        };

        let next = if can_mark && is_empty { self.marked(&next)? } else { next };
        let next = if can_open && is_empty { next.with_open_bucket(bucket).map_err(internal_error)? } else { next };
        survey.keep_fences();
        Ok(Checked::Passed(next))
    }

    fn marked(&self, next: &Layout) -> Result<Layout, Error> {
        mark_empty(next, self.bucket).map_err(internal_error)
    }
}

fn internal_error(error: LayoutError) -> Error {
    Error::refused(ErrorCode::Internal, error.to_string())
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
            "{bucket} has keys (found on {member}), which {} would hide; create another bucket, or purge this one first",
            if wanted.order_by.is_some() { "order_by" } else { "group_by" }
        ),
    };
    Error::bad_parameter(format!("{detail}; if its keys were just deleted, retry after repair"))
}

pub(super) fn names_in_region(snapshot: &LayoutSnapshot, stores: &BTreeSet<StoreId>, region: &str) -> String {
    let members = stores.iter().filter_map(|store| snapshot.chain.member(*store));
    let mut names: Vec<&str> = members.filter(|member| member.region == region).map(|member| &*member.name).collect();
    names.sort_unstable();
    names.join(", ")
}

fn unchecked_error(snapshot: &LayoutSnapshot, bucket: &Bucket, region: &str, absent: &BTreeSet<StoreId>) -> Error {
    let detail = format!(
        "cannot check that {bucket} has no stored data: {} in region {region:?} did not confirm that, and could have \
         acknowledged writes alone; retry when `quorate status` shows no problem there, or add the setting \
         ignore_unreachable=true to create it without any such writes",
        names_in_region(snapshot, absent, region)
    );
    Error::refused(ErrorCode::QuorumUnavailable, detail)
}
