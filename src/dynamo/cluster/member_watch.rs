//! Follows how long each member has been unable to take part in a layout change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::LayoutSnapshot;
use crate::protocol::ring::auto::{GIVE_UP_AFTER, without_partitions};
use crate::protocol::types::{Mono, StoreId};

/// Time after which a member whose disk is slow, and that copies nothing, counts as unavailable.
const HUNG_AFTER: Duration = Duration::from_secs(2);
/// Time after which a joiner that copies nothing counts as stalled. It outlasts the replanning around a down source.
const STALLED_AFTER: Duration = Duration::from_secs(120);
/// Time for which a failed joiner must be available before it gets partitions again. It doubles with each failure.
const FIRST_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(3600);

/// What this node sees of a member now.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberStatus {
    /// Whether the member is up and accepts new values.
    pub(super) is_writable: bool,
    pub(super) has_slow_disk: bool,
    /// The member's count of copied pages, unless its operator holds the transfers back.
    pub(super) pages: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Record {
    unavailable_since: Option<Mono>,
    /// The count of pages, and since when it has been the same.
    pages: (Option<u64>, Mono),
    /// Whether the member is copying its first partitions.
    is_joining: bool,
    is_idle: bool,
    /// Number of its joins that were aborted after it had become unavailable or stalled.
    failures: u32,
    /// Whether it has been unavailable ever since its join was aborted.
    has_failed_join: bool,
    last_trouble: Option<Mono>,
    first_seen: Mono,
}

/// This node's observations of the members of the newest layout.
#[derive(Debug, Default)]
pub(super) struct MemberWatch {
    layout: u64,
    members: BTreeMap<StoreId, Record>,
}

impl MemberWatch {
    pub(super) fn observe(
        &mut self,
        snapshot: &LayoutSnapshot,
        now: Mono,
        status_of: impl Fn(StoreId) -> MemberStatus,
    ) {
        let newest = snapshot.newest();
        let base = &snapshot.chain.live()[0];
        let idle_now: BTreeSet<StoreId> = without_partitions(newest).map(|member| member.store).collect();
        let idle_before: BTreeSet<StoreId> = without_partitions(base).map(|member| member.store).collect();
        // Bucket changes must not hide a stall, but another placement brings other transfers.
        let layout = snapshot.chain.distinct_live().last().map_or(0, |layout| layout.version());
        let has_new_work = std::mem::replace(&mut self.layout, layout) != layout;
        self.members.retain(|store, _| newest.member_by_store(*store).is_some());
        for store in newest.members().iter().map(|member| member.store) {
            let status = status_of(store);
            let record = self.members.entry(store).or_insert(Record {
                unavailable_since: None,
                pages: (None, now),
                is_joining: false,
                is_idle: false,
                failures: 0,
                has_failed_join: false,
                last_trouble: None,
                first_seen: now,
            });
            let is_idle = idle_now.contains(&store);
            let has_failed = is_idle && !record.is_idle && record.last_trouble.is_some();
            record.failures += u32::from(has_failed);
            record.has_failed_join = (has_failed || record.has_failed_join) && !status.is_writable;
            record.is_idle = is_idle;
            let is_new = base.member_by_store(store).is_none() || idle_before.contains(&store);
            let is_synced = snapshot.trackers.of(store).synced.contains(&newest.version());
            record.is_joining = is_new && !is_idle && !is_synced;
            if has_new_work || status.pages != record.pages.0 {
                record.pages = (status.pages, now);
            }
            let is_hung = status.has_slow_disk && now.since(record.pages.1) >= HUNG_AFTER;
            let is_available = status.is_writable && !is_hung;
            record.unavailable_since = (!is_available).then(|| record.unavailable_since.unwrap_or(now));
            if !is_available || record.is_stalled(now) {
                record.last_trouble = Some(now);
            }
        }
    }

    /// Forgets how long members have been unavailable, because this node may be the isolated one.
    pub(super) fn restart_timers(&mut self) {
        for record in self.members.values_mut() {
            record.unavailable_since = None;
            record.pages.0 = None;
        }
    }

    /// Returns how long a member has been unavailable. A failed joiner counts as unavailable during its backoff.
    pub(super) fn down_for(&self, store: StoreId, now: Mono) -> Option<Duration> {
        let record = self.members.get(&store)?;
        let backoff = FIRST_BACKOFF.saturating_mul(1 << record.failures.saturating_sub(1).min(16)).min(MAX_BACKOFF);
        let backs_off = record.is_idle && record.last_trouble.is_some_and(|at| now.since(at) < backoff);
        let down_for = record.unavailable_since.map(|since| now.since(since));
        // A member without partitions may store hints. It is removed only if this node has seen its join fail.
        let is_kept = record.is_idle && !record.has_failed_join;
        down_for
            .map(|time| if is_kept { time.min(GIVE_UP_AFTER / 2) } else { time })
            .or(backs_off.then_some(Duration::ZERO))
    }

    /// Returns the joiners that are available, but have copied nothing for long.
    pub(super) fn stalled(&self, now: Mono) -> BTreeSet<StoreId> {
        self.members.iter().filter(|(_, record)| record.is_stalled(now)).map(|(store, _)| *store).collect()
    }

    /// Returns the members that this node has seen available for at least `time`.
    pub(super) fn steady(&self, time: Duration, now: Mono) -> BTreeSet<StoreId> {
        let is_steady = |record: &Record| now.since(record.last_trouble.unwrap_or(record.first_seen)) >= time;
        self.members.iter().filter(|(_, record)| is_steady(record)).map(|(store, _)| *store).collect()
    }
}

impl Record {
    fn is_stalled(&self, now: Mono) -> bool {
        let (pages, since) = self.pages;
        self.is_joining && self.unavailable_since.is_none() && pages.is_some() && now.since(since) >= STALLED_AFTER
    }
}
