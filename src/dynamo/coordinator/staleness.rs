//! Checks whether a read that has been answered missed a newer version, and how soon it followed a write.
//!
//! The check compares versions and only reads. Repairing here would change the staleness that it measures.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::object_route::ObjectRoute;
use super::operation::CoordinatedRead;
use super::replies::reply_of_call;
use super::state::Coordinator;
use crate::platform::metrics::ReadSample;
use crate::platform::transport::messages::Read;
use crate::protocol::causality::{Dot, MergeRules, Object};
use crate::protocol::quorum::{Level, ReplicaReply, Requirement};
use crate::protocol::types::{ObjectId, StoreId, Wall};

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

impl Coordinator {
    /// Returns whether a read at `r` can miss a write at `w`, or at its own level: whether R + min(R, W) <= N.
    pub(crate) fn is_weak_read(&self, id: &ObjectId, r: Level, w: Level) -> bool {
        let Ok(located) = self.locate(id) else { return false };
        let size = |requirement: Requirement| -> usize {
            requirement.groups().iter().filter(|group| group.layout == located.version()).map(|group| group.need).sum()
        };
        let [r, w] = [r, w].map(|level| self.write_requirement(&located, level).map_or(1, size));
        r + r.min(w) <= located.regions().iter().map(|region| region.owners.len()).sum()
    }

    /// Counts a read that cannot have missed an acknowledged write.
    pub(crate) fn sample_fresh_read(&self, id: &ObjectId, read: &CoordinatedRead) {
        let age = age_of(read.object.as_deref(), self.inner.peers.clock().now().estimate());
        self.inner.metrics.buckets.add_sample(
            id.bucket.as_str(),
            ReadSample { age, is_stale: None },
            self.inner.env.clock.now(),
        );
    }

    /// Compares a read's result with the other replicas in the background, and counts the outcome under `level`.
    pub(crate) fn check_staleness(&self, id: &ObjectId, level: Level, read: &CoordinatedRead) {
        let Some(located) = self.locate(id).ok().filter(|located| located.generation == read.generation) else {
            return;
        };

        let this = self.clone();
        let answer = read.object.clone();
        let bucket = id.bucket.clone();
        let answered_at = self.inner.peers.clock().now().estimate();
        self.inner.env.tasks.spawn(async move {
            let have = answer.as_ref().map(|object| Bytes::copy_from_slice(&object.digest().0));
            let others = located.stores().filter(|store| *store != this.inner.me && located.route.reads_from(*store));
            let replies = join_all(others.map(|store| this.query_copy(&located, store, have.clone()))).await;

            let nothing = Object::new();
            let now = this.inner.env.clock.wall();
            let answer = answer.as_deref().unwrap_or(&nothing);
            let copies = || replies.iter().filter_map(copy_in);
            let is_stale = copies().any(|copy| changes_answer(answer, copy, &located.rules, now));
            let silent = replies.iter().filter(|reply| matches!(reply, ReplicaReply::NoVote(_))).count();
            this.inner.metrics.staleness.record(level, is_stale, silent > 0);

            // Without most replies, the read would count as fresh and late only because its write went unnoticed.
            if !is_stale && 2 * silent > replies.len() {
                return;
            }
            let sample = ReadSample { age: age_of(copies().chain([answer]), answered_at), is_stale: Some(is_stale) };
            this.inner.metrics.buckets.add_sample(bucket.as_str(), sample, this.inner.env.clock.now());
        });
    }

    async fn query_copy(&self, located: &ObjectRoute, store: StoreId, have: Option<Bytes>) -> ReplicaReply {
        let (read, version) = (Read::new(located.target(), have), located.snapshot.read_version());
        reply_of_call(self.inner.peers.call_in(store, read, version, Vec::new(), QUERY_TIMEOUT).await)
    }
}

fn copy_in(reply: &ReplicaReply) -> Option<&Object> {
    if let ReplicaReply::Record(copy, _) = reply { Some(copy) } else { None }
}

/// Returns the time since the latest write that any of a key's copies has.
fn age_of<'a>(copies: impl IntoIterator<Item = &'a Object>, now: Wall) -> Option<Duration> {
    let latest = copies.into_iter().filter_map(Object::greatest_stamp).max()?;
    Some(Duration::from_millis(now.0.saturating_sub(latest.wall().0)))
}

/// Returns whether the client would have seen other values had the read included `copy`.
fn changes_answer(answer: &Object, copy: &Object, rules: &MergeRules, now: Wall) -> bool {
    let visible = |object: &Object| -> Vec<Dot> {
        object.siblings().iter().filter(|sibling| sibling.is_live(now)).map(|sibling| sibling.dot).collect()
    };
    let mut merged = answer.clone();
    merged.merge(copy, rules);
    visible(&merged) != visible(answer)
}
