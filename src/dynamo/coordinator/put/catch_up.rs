//! The read with which an owner brings its copy up to date before it coordinates a write. It is best effort: what it
//! looks for may be only on unreachable replicas.

use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::operation::WritePlan;
use crate::dynamo::coordinator::state::{Coordinator, time_left};
use crate::dynamo::replica::{MergeCause, MergeRequest};
use crate::kv::{ReadOptions, RepairMode};
use crate::platform::env::bugs;
use crate::protocol::causality::mergeable::LONG_AGO;
use crate::protocol::causality::{decode_head, encode_object};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Mono, Trace};

/// The state of the local copy of a counter, set or map.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LocalCopy {
    Live,
    Expired,
    /// Never written, or deleted.
    Absent,
}

impl Coordinator {
    /// Fetches an earlier attempt of a write with an idempotency key, and the expiry of a counter, set or map.
    pub(super) async fn catch_up(&self, located: &ObjectRoute, plan: &WritePlan, deadline: Mono) {
        let needs_expiry =
            located.kind().data_type().is_some() && !self.inner.env.buggify.breaks(bugs::UPDATE_TRUSTS_LOCAL_EXPIRY);
        let is_missing = needs_expiry && self.local_copy(located).await != LocalCopy::Live;
        if is_missing || plan.request.is_some() {
            self.fetch_other_copies(located, self.deduplication_read_level(located, plan.w), deadline).await;
        }
        // The update would remove the expired entries permanently, so ask every owner that may have extended the key.
        if is_missing && self.local_copy(located).await == LocalCopy::Expired {
            let owners = u8::try_from(located.stores().count()).unwrap_or(u8::MAX);
            if let Some(r) = (2..=owners).rev().map(Level::Count).find(|r| self.can_read_at(located, *r)) {
                self.fetch_other_copies(located, r, deadline).await;
            }
        }
    }

    async fn local_copy(&self, located: &ObjectRoute) -> LocalCopy {
        let record = self.inner.replica.read(located.place.clone()).await.ok().flatten();
        let siblings = record.and_then(|record| decode_head(&record).ok()).map(|head| head.siblings);
        let (siblings, now) = (siblings.unwrap_or_default(), self.inner.env.clock.wall());
        if siblings.iter().any(|sibling| sibling.is_live(now)) {
            LocalCopy::Live
        } else if siblings.iter().any(|sibling| sibling.expires_at > Some(LONG_AGO)) {
            LocalCopy::Expired
        } else {
            LocalCopy::Absent
        }
    }

    fn can_read_at(&self, located: &ObjectRoute, r: Level) -> bool {
        let up = self.inner.peers.up();
        self.read_requirement(located, r).is_ok_and(|votes| votes.feasible(|store| up.is_up(store)).is_ok())
    }

    /// Merges the result of a read at level `r` into the local copy, if that read succeeds in half the remaining time.
    async fn fetch_other_copies(&self, located: &ObjectRoute, r: Level, deadline: Mono) {
        let half = time_left(deadline, self.inner.env.clock.now()) / 2;
        let Ok(again) = self.locate(&located.id).map(|again| again.with_trace(located.trace)) else { return };
        let options = ReadOptions {
            r,
            timeout: half,
            repair: Some(RepairMode::Off),
            hedge: false,
            trace: located.trace.map(Trace::from),
            ..ReadOptions::default()
        };
        let now = self.inner.env.clock.now();
        let Ok(found) = self.coordinate_read(again, &options, None, now, now + half).await else { return };
        let Some(object) = found.object else { return };
        let record = encode_object(&object);
        if matches!(self.inner.replica.read_cached(&located.place), Some(Ok(Some(local))) if local == record) {
            // The merge would change nothing, but would wait for a whole commit.
            return;
        }
        let merge = MergeRequest {
            place: located.place.clone(),
            record,
            rules: located.rules,
            class: located.class,
            flush: false,
            cause: MergeCause::Repair,
            epoch: found.epoch,
        };
        // A failed merge leaves the local copy unchanged. The write then fails for the same reason or proceeds without
        // it.
        let _ = self.inner.replica.merge(merge).await;
    }

    /// Chooses the read level for detecting a duplicate request. A quorum finds more duplicates than a smaller W, but W
    /// is used if no quorum is up. Single-replica and region-local writes keep their level.
    fn deduplication_read_level(&self, located: &ObjectRoute, w: Level) -> Level {
        match w {
            Level::Count(1) | Level::One | Level::LocalOne | Level::Any => Level::One,
            Level::LocalQuorum => w,
            w if w.number().is_some() && !self.can_read_at(located, Level::Quorum) => w,
            _ => Level::Quorum,
        }
    }
}
