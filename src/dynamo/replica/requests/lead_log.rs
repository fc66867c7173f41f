//! Remembers the recent changes of keys whose timestamps lead the clock (I-RETRY).
//!
//! A key that was written by a fast clock keeps its future timestamps after the correction, because each version exceeds
//! the last. It forgets requests by those timestamps, so by time alone it may have forgotten any attempt. This log gives a
//! better bound: an actor's timestamps for a key only rise, so an attempt's exceeds those that the replica had before it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::dynamo::replica::ClockPair;
use crate::platform::env::Clock;
use crate::protocol::causality::{Dot, Object, VersionVector};
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Stamp, Wall};

/// Memory for about 12,000 changes of short keys.
const MAX_BYTES: usize = 2 << 20;

/// The latest changes that have brought a future timestamp to a key of one storage thread.
pub(in crate::dynamo::replica) struct LeadLog {
    clock: Arc<dyn Clock>,
    /// The lead that clock drift explains.
    drift: Duration,
    entries: Mutex<Entries>,
}

struct Entries {
    /// Oldest first.
    changes: VecDeque<Change>,
    bytes: usize,
    /// The time after which no change is missing, and the wall clock has not stepped.
    complete_since: Wall,
    last_reading: ClockPair,
}

struct Change {
    key: Box<[u8]>,
    context_before: VersionVector,
    at: Wall,
}

impl Change {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.context_before.len() * size_of::<Dot>()
    }
}

impl Entries {
    fn starting_at(now: ClockPair) -> Self {
        Self { changes: VecDeque::new(), bytes: 0, complete_since: now.wall, last_reading: now }
    }
}

impl LeadLog {
    pub(in crate::dynamo::replica) fn new(clock: &Arc<dyn Clock>, drift: Duration) -> Self {
        Self { clock: Arc::clone(clock), drift, entries: Mutex::new(Entries::starting_at(ClockPair::read(&**clock))) }
    }

    /// Forgets everything, because keys change without a record.
    pub(in crate::dynamo::replica) fn restart(&self) {
        *self.entries.lock() = Entries::starting_at(ClockPair::read(&*self.clock));
    }

    /// Reads the wall clock, and restarts the log if that has stepped.
    fn read_clock(&self, entries: &mut Entries) -> Wall {
        let now = ClockPair::read(&*self.clock);
        if now.gain_since(entries.last_reading, self.drift / 2).is_none() {
            *entries = Entries::starting_at(now);
        }
        entries.last_reading = now;
        now.wall
    }

    fn leads(&self, stamp: Stamp, now: Wall) -> bool {
        stamp.wall() > now + self.drift
    }

    /// Records that `incoming` is about to be merged into `stored`, if that brings a future timestamp.
    pub(in crate::dynamo::replica) fn record(&self, key: &[u8], stored: &Object, incoming: &Object) {
        let mut entries = self.entries.lock();
        let now = self.read_clock(&mut entries);
        let is_new_and_leads = |dot: Dot| self.leads(dot.stamp, now) && !stored.context().covers(dot);
        if !incoming.context().iter().any(is_new_and_leads) || incoming.is_register() {
            return;
        }

        let change = Change { key: key.into(), context_before: stored.context().clone(), at: now };
        entries.bytes += change.bytes();
        entries.changes.push_back(change);
        while entries.bytes > MAX_BYTES
            && let Some(oldest) = entries.changes.pop_front()
        {
            entries.bytes -= oldest.bytes();
            entries.complete_since = oldest.at;
        }
    }

    /// Returns a timestamp below that of any attempt since `first` that the `stored` object has seen.
    pub(in crate::dynamo::replica) fn below_attempts(&self, key: &[u8], stored: &Object, first: FirstAttempt) -> Stamp {
        let mut entries = self.entries.lock();
        let now = self.read_clock(&mut entries);
        if first.0 <= entries.complete_since || !stored.greatest_stamp().is_some_and(|stamp| self.leads(stamp, now)) {
            return Stamp::default();
        }

        let earliest = entries.changes.iter().find(|change| change.at >= first.0 && *change.key == *key);
        let before = earliest.map_or(stored.context(), |change| &change.context_before);
        let bound_of = |latest: Dot| match before.get(latest.actor) {
            // Other timestamps arrive without a record, so only a future one is known to be older than the attempt.
            Some(stamp) if self.leads(stamp, now) => Some(stamp).filter(|stamp| *stamp < latest.stamp),
            _ => Some(Stamp::default()),
        };
        let candidates = stored.context().iter().filter(|latest| latest.stamp.wall() >= first.0);
        candidates.filter_map(bound_of).min().unwrap_or(Stamp(u64::MAX))
    }
}
