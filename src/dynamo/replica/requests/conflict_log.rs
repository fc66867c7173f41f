//! Remembers what a key had seen just before each recent conflict (I-REPLACE).
//!
//! An object does not show whether a sibling came before a replaced write or has replaced it. This log does: the last
//! context that lacks the write covers every sibling that the replica had stored earlier, and no successor of the write.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::dynamo::replica::Replica;
use crate::protocol::causality::{Dot, Object, Sibling, VersionVector};
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

/// Memory for about 25,000 conflicts of short keys. An entry is needed only while its write is in flight.
const MAX_BYTES: usize = 4 << 20;

/// A node's latest conflicts. A change is a conflict if it brings a new version and leaves an existing sibling.
#[derive(Clone, Default)]
pub(crate) struct ConflictLog(Arc<Mutex<Entries>>);

#[derive(Default)]
struct Entries {
    /// Oldest first.
    conflicts: VecDeque<Conflict>,
    bytes: usize,
    /// The time after which no conflict is missing.
    complete_since: Mono,
}

struct Conflict {
    key: Box<[u8]>,
    context_before: VersionVector,
    at: Mono,
}

impl Conflict {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.context_before.len() * size_of::<Dot>()
    }
}

/// The versions that a replica had before it received a write.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Predecessors {
    /// This context covers those that are left, and no successor of the write.
    CoveredBy(VersionVector),
    /// None is left, provided that the write began less than this time ago.
    NoneWithin(Duration),
}

impl ConflictLog {
    pub(in crate::dynamo::replica) fn new(now: Mono) -> Self {
        Self(Arc::new(Mutex::new(Entries { complete_since: now, ..Entries::default() })))
    }

    pub(crate) fn of(replica: &Replica) -> Self {
        replica.inner.conflicts.clone()
    }

    /// Records that `incoming` is about to be merged into `stored`, if that is a conflict.
    pub(in crate::dynamo::replica) fn record(
        &self,
        key: &[u8],
        stored: &Object,
        incoming: &Object,
        now: impl FnOnce() -> Mono,
    ) {
        let survives = |sibling: &Sibling| !incoming.has_replaced(sibling.dot);
        let is_conflict = stored.siblings().iter().any(survives) && !stored.context().covers_all(incoming.context());
        if !is_conflict || stored.is_register() || stored.is_mergeable() {
            return;
        }

        let mut entries = self.0.lock();
        let conflict = Conflict { key: key.into(), context_before: stored.context().clone(), at: now() };
        entries.bytes += conflict.bytes();
        entries.conflicts.push_back(conflict);
        while entries.bytes > MAX_BYTES
            && let Some(oldest) = entries.conflicts.pop_front()
        {
            entries.bytes -= oldest.bytes();
            entries.complete_since = oldest.at;
        }
    }

    /// Returns the predecessors of a write that this replica has acknowledged.
    pub(crate) fn predecessors(&self, key: &[u8], write: Dot, now: Mono) -> Predecessors {
        let entries = self.0.lock();
        match entries.conflicts.iter().rfind(|conflict| *conflict.key == *key && !conflict.context_before.covers(write))
        {
            Some(conflict) => Predecessors::CoveredBy(conflict.context_before.clone()),
            None => Predecessors::NoneWithin(now.since(entries.complete_since)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::causality::{self, MergeRules, MintedWrite, Payload, Supersedes, Write};
    use crate::protocol::types::{ActorId, Stamp};

    fn overwrite(base: &Object, actor: u64) -> MintedWrite {
        let write = Write { payload: Payload::default(), supersedes: Supersedes::Seen, request: None };
        causality::write(base, write, ActorId(actor), Stamp(1), Stamp(0), &MergeRules::default())
    }

    #[test]
    fn predecessors_are_exact_in_every_order_of_arrival() {
        let earlier = overwrite(&Object::new(), 1);
        let write = overwrite(&Object::new(), 2);
        let arrivals = [write.object.clone(), overwrite(&write.object, 3).object, overwrite(&write.object, 4).object];
        for order in [[0, 1, 2], [1, 0, 2], [1, 2, 0]] {
            let log = ConflictLog::default();
            let mut stored = earlier.object.clone();
            for index in order {
                log.record(b"k", &stored, &arrivals[index], Mono::default);
                stored.merge(&arrivals[index], &MergeRules::default());
            }
            let expected = Predecessors::CoveredBy(earlier.object.context().clone());
            assert_eq!(log.predecessors(b"k", write.dot, Mono(0)), expected, "{order:?}");
        }
    }

    #[test]
    fn log_claims_nothing_about_the_time_before_its_start_or_an_eviction() {
        let earlier = overwrite(&Object::new(), 1).object;
        let write = overwrite(&Object::new(), 2);
        let log = ConflictLog::new(Mono(10));
        let none_within = |micros| Predecessors::NoneWithin(Duration::from_micros(micros));
        assert_eq!(log.predecessors(b"k", write.dot, Mono(15)), none_within(5));

        log.record(b"k", &earlier, &write.object, || Mono(20));
        for _ in 0..MAX_BYTES / 1024 {
            log.record(&[0; 1024], &earlier, &write.object, || Mono(30));
        }
        assert_eq!(log.predecessors(b"k", write.dot, Mono(33)), none_within(3));
    }
}
