//! The record of one bucket's requests. Times are simulated microseconds.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::Outcome;

use super::plan::Kind;

/// The replicas that a successful request has reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reach {
    /// Possibly one replica, or only fallbacks.
    Few,
    /// A majority in one region.
    Region {
        is_remote: bool,
    },
    Majority,
    All,
    /// All replicas, after the faults have ended and all hints are delivered.
    AllAtRest,
}

/// The progress of a bucket's creation when a request began.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Timing {
    /// No node showed the bucket.
    BeforeCreation,
    /// Only nodes other than the request's showed it.
    CreatedElsewhere,
    Created,
}

/// A request, and what its node knew of the bucket when it began.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) machine: usize,
    pub(super) began: u64,
    pub(super) ended: u64,
    pub(super) outcome: Outcome,
    pub(super) timing: Timing,
    pub(super) kind: Kind,
    pub(super) generation: u64,
}

impl Call {
    pub(super) fn succeeded_before(&self, later: &Self) -> bool {
        self.outcome == Outcome::Applied && self.ended < later.began
    }

    /// Returns whether the request can have taken effect before `other` ended.
    pub(super) fn may_precede(&self, other: &Self) -> bool {
        self.outcome != Outcome::NotApplied && (self.began <= other.ended || other.outcome == Outcome::Unknown)
    }
}

/// A write. Unless it is a delete, it adds the **item** whose number is its position among the key's writes.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) call: Call,
    pub(super) reach: Reach,
    pub(super) is_delete: bool,
    /// The read whose context it sent.
    pub(super) context: Option<Read>,
    pub(super) ttl: Option<Duration>,
    /// Whether the bucket was a cache when the write ended.
    pub(super) is_cached: bool,
    /// The write's order, in a bucket with steps. A delete has the highest.
    pub(super) step: Option<u64>,
    /// Whether the response said that the write had lost.
    pub(super) is_superseded: bool,
}

impl Write {
    pub(super) fn quorum_put(call: Call) -> Self {
        Self {
            call,
            reach: Reach::Majority,
            is_delete: false,
            context: None,
            ttl: None,
            is_cached: false,
            step: None,
            is_superseded: false,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Source {
    Get,
    Listing,
    /// A range within one group.
    Range,
    Feed,
    /// A GET in a batch.
    Batch,
    Query,
    /// A query of an index with the scope of a group.
    GroupQuery,
}

/// One key's state in a successful response.
#[derive(Clone, Debug)]
pub(super) struct Read {
    pub(super) call: Call,
    pub(super) reach: Reach,
    pub(super) source: Source,
    /// In order. An item that was applied twice appears twice.
    pub(super) items: Vec<usize>,
    /// The terms at which a query had no row for the key. That says nothing about items without these terms.
    pub(super) only_terms: Option<std::ops::Range<usize>>,
}

#[derive(Default, Debug)]
pub(super) struct KeyHistory {
    pub(super) writes: Vec<Write>,
    pub(super) reads: Vec<Read>,
    /// The items in the export of stranded keys.
    pub(super) stranded: Vec<usize>,
}

#[derive(Debug)]
pub(super) struct Purge {
    pub(super) call: Call,
    /// The bucket's generation in the response.
    pub(super) generation: Option<u64>,
}

#[derive(Default, Debug)]
pub(super) struct History {
    pub(super) keys: BTreeMap<&'static str, KeyHistory>,
    pub(super) purges: Vec<Purge>,
    /// The rows of queries that were repeated, were out of order or did not match.
    pub(super) stray_rows: Vec<String>,
}

impl History {
    pub(super) fn key(&mut self, key: &'static str) -> &mut KeyHistory {
        self.keys.entry(key).or_default()
    }
}
