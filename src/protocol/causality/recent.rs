//! Recent request IDs, used to deduplicate writes retried with the same Idempotency-Key.
//!
//! The IDs are stored in the object and merged by union. Trimming depends only on the object, never on a clock, so
//! replicas stay identical. An idle object therefore keeps IDs beyond the window, and lookups filter by the current
//! time.
//!
//! A busy key soon forgets a first attempt, but it keeps its retries, which are rare. A first attempt that arrives after
//! its retry therefore finds it (I-LATE).

use std::time::Duration;

use super::Dot;
use crate::protocol::types::{ActorId, Stamp, Wall, whole_millis};

/// Number of latest requests that an object keeps.
pub(crate) const RECENT_MAX: usize = 64;
/// Number of latest retries that it keeps, however many other requests follow.
pub(crate) const RETRIES_MAX: usize = 256;

/// Returns the timestamp for a retry: the last of the millisecond. That marks it within the stored format. Another
/// request that gets such a timestamp is only remembered for longer.
#[must_use]
pub const fn stamp_of_retry(lowest: Stamp) -> Stamp {
    Stamp(lowest.0 | ((1 << Stamp::LOGICAL_BITS) - 1))
}

/// Hash of (Idempotency-Key, bucket, key).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestId(pub [u8; 16]);

impl RequestId {
    /// Returns the half by which the other logs of requests know it.
    pub(crate) const fn short(self) -> u64 {
        u128::from_le_bytes(self.0) as u64
    }
}

/// Hash of a request's method, body, content type, metadata, TTL and context.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Fingerprint(pub [u8; 16]);

/// A write that carried an Idempotency-Key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RecentRequest {
    /// Dot assigned to the write.
    pub dot: Dot,
    /// Hash that identifies the request.
    pub id: RequestId,
    /// Hash of the request's contents.
    pub fingerprint: Fingerprint,
}

/// Returns the key that sorts requests oldest first.
fn order(recent: &RecentRequest) -> (Stamp, ActorId, RequestId, Fingerprint) {
    (recent.dot.stamp, recent.dot.actor, recent.id, recent.fingerprint)
}

/// The recent requests of one object, newest last.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct RecentRequests(Vec<RecentRequest>);

impl RecentRequests {
    /// Creates an empty set.
    #[must_use]
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Returns the requests, sorted by timestamp, actor and ID.
    #[must_use]
    pub fn as_slice(&self) -> &[RecentRequest] {
        &self.0
    }

    /// Finds the request with this ID, if it is at most `window` older than `now`. If two nodes both applied it,
    /// returns the earlier write.
    #[must_use]
    pub fn find(&self, id: RequestId, now: Wall, window: Duration) -> Option<&RecentRequest> {
        self.0.iter().find(|recent| recent.id == id && recent.dot.stamp.wall() + window >= now)
    }

    pub(super) fn with_dot(&self, dot: Dot) -> Option<&RecentRequest> {
        self.0.iter().rev().find(|recent| recent.dot == dot)
    }

    /// Returns every attempt of a request that a coordinator has applied.
    pub(super) fn attempts_of(&self, request: &RecentRequest) -> impl Iterator<Item = &RecentRequest> {
        self.0.iter().filter(|recent| recent.id == request.id && recent.fingerprint == request.fingerprint)
    }

    /// Iterates over the requests that `other` lacks.
    pub(super) fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a RecentRequest> {
        self.0.iter().filter(|recent| other.0.binary_search_by_key(&order(recent), order).is_err())
    }

    /// Returns the time up to which requests may have been evicted to stay within [`RECENT_MAX`], unless none with a
    /// timestamp `above` can have been.
    pub(crate) fn evicted_until(&self, above: Stamp) -> Option<Wall> {
        let oldest = self.0.iter().rev().nth(RECENT_MAX - 1)?.dot.stamp;
        (oldest > above).then_some(oldest.wall())
    }

    /// Wraps a list of requests, or returns `None` unless it is strictly sorted, oldest first.
    pub(super) fn from_sorted(sorted: Vec<RecentRequest>) -> Option<Self> {
        sorted.is_sorted_by(|a, b| order(a) < order(b)).then_some(Self(sorted))
    }

    /// Adds a request. Call [`RecentRequests::trim`] afterwards.
    pub fn add(&mut self, recent: RecentRequest) {
        if let Err(at) = self.0.binary_search_by_key(&order(&recent), order) {
            self.0.insert(at, recent);
        }
    }

    /// Adds all requests from `other`. Call [`RecentRequests::trim`] afterwards.
    pub fn join(&mut self, other: &Self) {
        other.0.iter().for_each(|recent| self.add(*recent));
    }

    /// Removes requests more than `window` older than the object's `greatest` timestamp. Their IDs may be used again.
    pub(super) fn expire(&mut self, greatest: Stamp, window: Duration) {
        let oldest = greatest.wall().0.saturating_sub(whole_millis(window));
        self.0.retain(|recent| recent.dot.stamp.wall().0 >= oldest);
    }

    /// Removes the expired requests, and keeps only the newest [`RECENT_MAX`] requests and [`RETRIES_MAX`] retries.
    pub fn trim(&mut self, greatest: Stamp, window: Duration) {
        self.expire(greatest, window);
        if self.0.len() <= RECENT_MAX {
            return;
        }

        let is_retry = |recent: &RecentRequest| recent.dot.stamp == stamp_of_retry(recent.dot.stamp);
        let mut later = self.0.len();
        let mut later_retries = self.0.iter().filter(|recent| is_retry(recent)).count();
        self.0.retain(|recent| {
            later -= 1;
            later_retries -= usize::from(is_retry(recent));
            later < RECENT_MAX || is_retry(recent) && later_retries < RETRIES_MAX
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::causality::{MergeRules, Object, Payload, Supersedes, Write, write};

    const WINDOW: Duration = Duration::from_secs(600);

    fn id(number: u64) -> RequestId {
        RequestId(u128::from(number).to_le_bytes())
    }

    #[test]
    fn only_later_retries_evict_a_retry() {
        let mut recent = RecentRequests::new();
        for number in 0..3000 {
            let stamp = Stamp::at(Wall(number));
            let stamp = if number % 10 == 0 { stamp_of_retry(stamp) } else { stamp };
            recent.add(RecentRequest {
                dot: Dot::new(ActorId(1), stamp),
                id: id(number),
                fingerprint: Fingerprint([0; 16]),
            });
            recent.trim(stamp, WINDOW);
        }

        let kept: Vec<u64> = recent.as_slice().iter().map(|recent| recent.id.short()).collect();
        let is_kept = |number: &u64| {
            *number >= 3000 - RECENT_MAX as u64
                || number.is_multiple_of(10) && *number >= 3000 - 10 * RETRIES_MAX as u64
        };
        assert_eq!(kept, (0..3000).filter(is_kept).collect::<Vec<_>>());
    }

    #[test]
    fn id_that_is_used_again_after_the_window_is_a_new_write() {
        let rules = MergeRules::default();
        let put = |base: &Object, number, supersedes, time| {
            let payload = Payload { value: Some("v".into()), ..Payload::default() };
            let change = Write { payload, supersedes, request: Some((id(number), Fingerprint([0; 16]))) };
            write(base, change, ActorId(1), Stamp::at(time), Stamp(0), &rules).object
        };
        let first = put(&Object::new(), 1, Supersedes::Seen, Wall(1));
        let mut replica = put(&first, 2, Supersedes::Seen, Wall(2));

        let again = put(&replica, 1, Supersedes::Tombstones, Wall(2) + 2 * WINDOW);
        replica.merge(&again, &rules);
        assert_eq!(replica, again);
    }
}
