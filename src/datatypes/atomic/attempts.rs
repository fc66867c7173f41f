//! The rule that lets a proposer retry a batch without applying it twice.
//!
//! A proposal that missed its majority may still be adopted by a rival. The proposer therefore looks for its own
//! attempts in the history of the state that it adopts next.

use super::history::AttemptRecord;
use super::{Applied, Moment, Operation, Register, Version};
use crate::datatypes::btree::Pages;

/// A proposal that executed the batch and changed the key or its lock.
struct Attempt {
    id: u64,
    version: Version,
    gc_epoch: u64,
    results: Vec<Applied>,
}

/// A proposer's attempts at one batch of operations.
pub(crate) struct Attempts {
    /// Identifies the node, which has one batch in flight per key.
    proposer: u64,
    made: Vec<Attempt>,
}

impl Attempts {
    pub(crate) const fn new(proposer: u64) -> Self {
        Self { proposer, made: Vec::new() }
    }

    /// Returns whether some proposal may have applied the batch.
    pub(crate) const fn may_have_applied(&self) -> bool {
        !self.made.is_empty()
    }

    /// Forgets the attempt `id`, which was never stored or sent.
    pub(crate) fn withdraw(&mut self, id: u64) {
        self.made.retain(|attempt| attempt.id != id);
    }

    /// Returns the state to propose on top of `adopted`, and the results once it is chosen. `id` is a random ID for a new
    /// attempt. Returns `None` if an earlier attempt may be part of `adopted`, but the evidence is gone.
    pub(crate) fn next<'a>(
        &mut self,
        mut adopted: Register,
        operations: impl IntoIterator<Item = (&'a Operation, u16)>,
        id: u64,
        moment: Moment,
        pages: &Pages,
    ) -> Option<(Register, Vec<Applied>)> {
        let latest = adopted.history.latest_attempt_of(self.proposer);
        if let Some(earlier) = self.made.iter().find(|attempt| Some(attempt.id) == latest) {
            return Some((adopted, earlier.results.clone()));
        }
        // GC removes a deleted key's history, but only after every owner has raised its epoch.
        let is_untraceable =
            |attempt: &Attempt| adopted.history.may_have_evicted(attempt.version) || attempt.gc_epoch < moment.gc_epoch;
        if self.made.iter().any(is_untraceable) {
            return None;
        }
        let before = (adopted.version, adopted.lock);
        let results = adopted.execute_all(operations, moment, pages);
        let version = adopted.version;
        if (version, adopted.lock) != before {
            adopted.history.add_attempt(AttemptRecord { proposer: self.proposer, attempt: id, version });
            self.made.push(Attempt { id, version, gc_epoch: moment.gc_epoch, results: results.clone() });
        }
        Some((adopted, results))
    }
}
