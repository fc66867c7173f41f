//! The record, inherited from proposal to proposal, of which attempts and client requests led to a state.
//!
//! The object's own context and request IDs cannot serve, because merge also adds those of losing proposals.
//!
//! Encoding, version 1, in big-endian integers:
//!
//! ```text
//! format     u8
//! evicted    u128
//! attempts   count u8, then oldest first: proposer u64, attempt u64, version u128
//! requests   to the end, oldest first: id u64, fingerprint u32, route u16, time u64, version u128, rejection u8,
//!            flags u8 (1 exists, 2 expires), expiry u64 if flagged, output length u8, output
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, TryGetError};

use super::{Applied, Idempotency, Rejection, Version};
use crate::protocol::types::Wall;

const FORMAT: u8 = 1;
/// The time of a request whose proposer did not know it. The next proposer that does replaces it.
pub(super) const UNDATED: Wall = Wall(u64::MAX / 2);
const EXISTS: u8 = 1;
const EXPIRES: u8 = 2;

/// Number of proposers whose latest attempt is remembered.
pub(super) const MAX_PROPOSERS: usize = 8;
/// Number of results remembered per route. Traffic on other routes then cannot evict the requests whose responses were
/// lost with a failed node.
pub(super) const MAX_REQUESTS_PER_ROUTE: usize = 128;
/// Number of results remembered per key.
pub(super) const MAX_REQUESTS: usize = 1024;
/// The routes that retries take in turn, and no other request. A late first attempt must find its retry, so other traffic
/// cannot evict one, and they do not count toward [`MAX_REQUESTS`]. Any release that evicts by route detects their eviction.
const RETRY_ROUTES: [u16; 2] = [u16::MAX - 1, u16::MAX];

/// A proposal that changed the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct AttemptRecord {
    pub(super) proposer: u64,
    pub(super) attempt: u64,
    /// The key's version after the attempt.
    pub(super) version: Version,
}

/// The result of a request with an idempotency key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RequestRecord {
    pub(super) request: Idempotency,
    /// Hash of the node that received the request and the node that proposed it, or one of [`RETRY_ROUTES`].
    pub(super) route: u16,
    pub(super) at: Wall,
    pub(super) applied: Applied,
}

impl RequestRecord {
    fn is_retry(&self) -> bool {
        RETRY_ROUTES.contains(&self.route)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct History {
    /// The latest attempt of each proposer, oldest first.
    attempts: Vec<AttemptRecord>,
    /// The highest version among the evicted attempts.
    pub(super) evicted: Version,
    requests: Vec<RequestRecord>,
}

/// Error for a history that is damaged or was written by a newer release.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the stored object's history is damaged or was written by a newer release")]
pub(crate) struct UnreadableHistory;

impl From<TryGetError> for UnreadableHistory {
    fn from(_: TryGetError) -> Self {
        Self
    }
}

impl History {
    pub(super) fn latest_attempt_of(&self, proposer: u64) -> Option<u64> {
        self.attempts.iter().find(|known| known.proposer == proposer).map(|known| known.attempt)
    }

    /// Returns whether an attempt that left the key with `version` may have been evicted.
    pub(super) fn may_have_evicted(&self, version: Version) -> bool {
        self.attempts.len() >= MAX_PROPOSERS && version <= self.evicted
    }

    pub(super) fn add_attempt(&mut self, attempt: AttemptRecord) {
        self.attempts.retain(|known| known.proposer != attempt.proposer);
        self.attempts.push(attempt);
        if self.attempts.len() > MAX_PROPOSERS {
            self.evicted = self.evicted.max(self.attempts.remove(0).version);
        }
    }

    pub(super) fn request(&self, id: u64) -> Option<&RequestRecord> {
        self.requests.iter().find(|known| known.request.id == id)
    }

    /// Returns the time up to which requests may have been evicted to stay within the limits. Retries count toward
    /// the total here, because a proposer of release 0.8.0 evicts by that.
    pub(super) fn evicted_until(&self) -> Option<Wall> {
        let mut counts = BTreeMap::<u16, usize>::new();
        let mut newest_first = self.requests.iter().rev().zip(1..);
        let last_that_fits = newest_first.find(|(known, in_all)| {
            let on_route = counts.entry(known.route).or_default();
            *on_route += 1;
            *on_route == MAX_REQUESTS_PER_ROUTE || *in_all == MAX_REQUESTS
        });
        last_that_fits.map(|(known, _)| known.at)
    }

    pub(super) fn add_request(&mut self, request: RequestRecord) {
        self.requests.push(RequestRecord { route: request.route.min(RETRY_ROUTES[0] - 1), ..request });
    }

    /// Adds a request that ran as a retry, and whose first attempt may yet arrive.
    pub(super) fn add_retry(&mut self, request: RequestRecord) {
        let last = self.requests.iter().rfind(|known| known.is_retry()).map(|known| known.route);
        let route = RETRY_ROUTES[usize::from(last == Some(RETRY_ROUTES[0]))];
        self.requests.push(RequestRecord { route, ..request });
    }

    /// Forgets the requests that are older than `window` or exceed the limits. `now` is `None` if the time is unknown.
    pub(super) fn trim(&mut self, now: Option<Wall>, window: Duration) {
        if let Some(now) = now {
            // This dates the undated requests, and those that a fast clock has dated in the future.
            self.requests.iter_mut().for_each(|known| known.at = known.at.min(now));
            self.requests.retain(|known| known.at + window >= now);
        }
        if self.requests.len() <= MAX_REQUESTS_PER_ROUTE {
            return;
        }
        let mut remaining = BTreeMap::<u16, usize>::new();
        self.requests.iter().for_each(|known| *remaining.entry(known.route).or_default() += 1);
        self.requests.retain(|known| {
            let on_route = remaining.entry(known.route).or_default();
            *on_route -= 1;
            *on_route < MAX_REQUESTS_PER_ROUTE
        });

        let mut first_attempts = self.requests.iter().filter(|known| !known.is_retry()).count();
        self.requests.retain(|known| {
            let is_evicted = !known.is_retry() && first_attempts > MAX_REQUESTS;
            first_attempts -= usize::from(is_evicted);
            !is_evicted
        });
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(18 + 32 * self.attempts.len() + 48 * self.requests.len());
        out.put_u8(FORMAT);
        out.put_u128(self.evicted.0);
        out.put_u8(u8::try_from(self.attempts.len()).unwrap_or(u8::MAX));
        for AttemptRecord { proposer, attempt, version } in &self.attempts {
            out.put_u64(*proposer);
            out.put_u64(*attempt);
            out.put_u128(version.0);
        }
        for RequestRecord { request, route, at, applied } in &self.requests {
            let output = applied.output.as_deref().unwrap_or_default();
            // Only puts, deletes and increments take an idempotency key, and their outputs are short.
            let Ok(output_len) = u8::try_from(output.len()) else { continue };
            out.put_u64(request.id);
            out.put_u32(request.fingerprint);
            out.put_u16(*route);
            out.put_u64(at.0);
            out.put_u128(applied.version.0);
            out.put_u8(applied.output.as_ref().err().map_or(0, |rejection| rejection.code()));
            out.put_u8(if applied.exists { EXISTS } else { 0 } | applied.expires_at.map_or(0, |_| EXPIRES));
            applied.expires_at.iter().for_each(|at| out.put_u64(at.0));
            out.put_u8(output_len);
            out.put_slice(output);
        }
        out
    }

    pub(super) fn decode(mut from: Bytes) -> Result<Self, UnreadableHistory> {
        if from.try_get_u8()? != FORMAT {
            return Err(UnreadableHistory);
        }
        let mut history = Self { evicted: Version(from.try_get_u128()?), ..Self::default() };
        for _ in 0..from.try_get_u8()? {
            let proposer = from.try_get_u64()?;
            let attempt = from.try_get_u64()?;
            history.attempts.push(AttemptRecord { proposer, attempt, version: Version(from.try_get_u128()?) });
        }
        while from.has_remaining() {
            history.requests.push(decode_request(&mut from)?);
        }
        Ok(history)
    }
}

fn decode_request(from: &mut Bytes) -> Result<RequestRecord, UnreadableHistory> {
    let request = Idempotency { id: from.try_get_u64()?, fingerprint: from.try_get_u32()? };
    let route = from.try_get_u16()?;
    let at = Wall(from.try_get_u64()?);
    let version = Version(from.try_get_u128()?);
    let rejection = from.try_get_u8()?;
    let flags = from.try_get_u8()?;
    let expires_at = if flags & EXPIRES != 0 { Some(Wall(from.try_get_u64()?)) } else { None };
    let output_len = usize::from(from.try_get_u8()?);
    if output_len > from.remaining() {
        return Err(UnreadableHistory);
    }
    let output = from.split_to(output_len);
    let output =
        if rejection == 0 { Ok(output) } else { Err(Rejection::from_code(rejection).ok_or(UnreadableHistory)?) };
    let applied = Applied { exists: flags & EXISTS != 0, expires_at, ..Applied::new(output, version, None) };
    Ok(RequestRecord { request, route, at, applied })
}
