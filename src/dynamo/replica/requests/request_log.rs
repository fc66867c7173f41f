//! Remembers the requests that this node has stored, for longer than a busy key does (I-LATE).
//!
//! Nothing shows that a request is a proxy's repeat, or a retry that is older than it claims. A key that has forgotten
//! the other attempt would apply it again. With the time from this log, the key treats it as a retry, and refuses it.
//! `coordinator::other_attempts` completes the log of a node that may have missed writes.

use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use crate::dynamo::replica::place::{Place, generation_and_key_of};
use crate::dynamo::replica::{Replica, ReplicaOptions};
use crate::platform::env::{Bug, Env};
use crate::protocol::causality::Object;
use crate::protocol::ring::grouping::Delimiter;
use crate::protocol::types::retry::{FirstAttempt, MAX_REPEAT_DELAY};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, Stamp, Wall};

/// Number of requests in each half of the log. A full half takes 4.25 MiB.
const HALF: usize = 229_000;
/// The bits of an ID that are inverted for an outcome. The [`KeyMemory`] and the delimiter change others.
const REJECTED: u64 = 1 << 4;
const SUCCEEDED: u64 = 1 << 5;

#[expect(clippy::disallowed_types, reason = "the hasher has fixed keys, and nothing iterates over the map")]
type Half = std::collections::HashMap<u64, Sighting, BuildHasherDefault<DefaultHasher>>;

/// The structure in which a key remembers its own requests.
#[derive(Clone, Copy)]
pub(crate) enum KeyMemory {
    Object = 0,
    Ledger = 1,
    History = 2,
    Cache = 3,
}

/// A request to one generation of a bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LoggedRequest {
    pub(crate) id: u64,
    generation: u32,
}

impl LoggedRequest {
    /// The creation of a bucket can hide a write, which must then be applied again. It changes the key's memory or the
    /// delimiter, so both are part of the ID.
    pub(crate) fn new(id: u64, memory: KeyMemory, generation: u64) -> Self {
        let delimiter = Delimiter::of(generation).map_or(0, Delimiter::byte);
        Self {
            id: id ^ (u64::from(delimiter) << 8) ^ memory as u64,
            generation: (generation ^ (generation >> 32)) as u32,
        }
    }

    /// Returns the entry which shows that the key's state has rejected the request.
    pub(crate) const fn rejection(self) -> u64 {
        self.id ^ REJECTED
    }

    /// Returns the entry which shows that one of the request's several attempts has succeeded.
    pub(crate) const fn success(self) -> u64 {
        self.id ^ SUCCEEDED
    }

    pub(crate) fn at(id: u64, memory: KeyMemory, place: &Place) -> Self {
        Self::new(id, memory, generation_and_key_of(&place.stored).map_or(0, |(generation, _)| generation))
    }
}

/// The time and the bucket generation in which an attempt of a request was stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Sighting {
    /// Whole seconds since the Unix epoch.
    pub(crate) seconds: u32,
    pub(crate) generation: u32,
}

impl Sighting {
    fn time(self) -> Wall {
        Wall(u64::from(self.seconds) * 1000)
    }
}

/// The latest requests with an idempotency key that a node has stored, as a coordinator or as a replica.
#[derive(Clone)]
pub(crate) struct RequestLog(Arc<Inner>);

struct Inner {
    /// The newer half comes first.
    halves: Mutex<[Half; 2]>,
    /// Keeps a client from choosing IDs that collide in the maps.
    salt: u64,
    started: Mono,
    has_restarted: bool,
    window: Duration,
    drift: Duration,
    env: Env,
}

impl RequestLog {
    pub(in crate::dynamo::replica) fn new(env: &Env, options: &ReplicaOptions, salt: u64, has_restarted: bool) -> Self {
        Self(Arc::new(Inner {
            halves: Mutex::default(),
            salt,
            started: env.clock.now(),
            has_restarted,
            window: options.idempotency_window,
            drift: options.max_clock_drift,
            env: env.clone(),
        }))
    }

    pub(crate) fn of(replica: &Replica) -> &Self {
        &replica.inner.requests
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.0.env.clock.now().since(self.0.started)
    }

    /// Returns whether the log lacks requests whose copies can still arrive.
    pub(crate) fn has_just_restarted(&self) -> bool {
        self.0.has_restarted && self.uptime() < MAX_REPEAT_DELAY
    }

    /// Records that a request is being stored.
    pub(crate) fn record(&self, request: LoggedRequest) {
        self.record_at(request, self.0.env.clock.wall());
    }

    /// Records a request's [rejection](LoggedRequest::rejection) or [success](LoggedRequest::success).
    pub(crate) fn record_outcome(&self, entry: u64) {
        self.record(LoggedRequest { id: entry, generation: 0 });
    }

    /// Returns whether an attempt was rejected. Its client relies on that, so a copy must not apply to a later state.
    pub(crate) fn was_rejected(&self, request: LoggedRequest) -> bool {
        self.find(request.rejection()).is_some()
    }

    /// Records the requests that the merge of `incoming` brings to the `stored` object.
    pub(in crate::dynamo::replica) fn record_merge(&self, place: &Place, stored: &Object, incoming: &Object) {
        let record = |memory, id, stamp: Stamp| self.record_at(LoggedRequest::at(id, memory, place), stamp.wall());
        if incoming.is_mergeable() {
            incoming.visit_updates_unknown_to(stored, |id, stamp| record(KeyMemory::Ledger, id, stamp));
        } else {
            incoming.visit_requests_unknown_to(stored, |id, stamp| record(KeyMemory::Object, id, stamp));
        }
    }

    fn record_at(&self, LoggedRequest { id, generation }: LoggedRequest, time: Wall) {
        // A timestamp can lead the clock.
        let seconds = time.min(self.0.env.clock.wall()).0 / 1000;
        self.insert(id, Sighting { seconds: u32::try_from(seconds).unwrap_or(u32::MAX), generation });
    }

    /// Adds a sighting, unless it is older than the idempotency window or the log has an earlier one within it.
    pub(crate) fn insert(&self, id: u64, sighting: Sighting) {
        if !self.is_current(sighting) {
            return;
        }

        let halves = &mut *self.0.halves.lock();
        if self.find_in(halves, id).is_some_and(|known| known.seconds <= sighting.seconds) {
            return;
        }
        if halves[0].len() >= HALF {
            halves.swap(0, 1);
            halves[0].clear();
        }
        halves[0].insert(id ^ self.0.salt, sighting);
    }

    /// Returns the earliest sighting of a request within the idempotency window.
    pub(crate) fn find(&self, id: u64) -> Option<Sighting> {
        let is_ignored = self.0.env.buggify.injects(Bug::IgnoreRetryAge);
        self.find_in(&self.0.halves.lock(), id).filter(|_| !is_ignored)
    }

    fn find_in(&self, halves: &[Half; 2], id: u64) -> Option<Sighting> {
        let sighting = halves.iter().find_map(|half| half.get(&(id ^ self.0.salt)))?;
        Some(*sighting).filter(|sighting| self.is_current(*sighting))
    }

    fn is_current(&self, sighting: Sighting) -> bool {
        sighting.time() + self.0.window >= self.0.env.clock.wall()
    }

    /// Returns the bound on the other attempts of a request: the earlier of the `claimed` one and that from the log.
    pub(crate) fn first_attempt(&self, request: LoggedRequest, claimed: Option<FirstAttempt>) -> Option<FirstAttempt> {
        let logged = self.find(request.id).map(|sighting| {
            // A purge takes the key's memory along, as if the window had passed.
            let is_purged = sighting.generation != request.generation;
            FirstAttempt::of_age(Duration::ZERO, if is_purged { Wall(0) } else { sighting.time() }, self.0.drift)
        });
        logged.into_iter().chain(claimed).min()
    }
}
