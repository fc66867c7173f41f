//! The causal history of a key, from which the lab decides whether a read is stale.
//!
//! Each value starts with its version number. A read includes a write if it returns that version or one that superseded
//! it. The lab chose every write's context, so it knows what each version superseded. Comparing only the highest
//! version would overlook a missing sibling.

use std::collections::BTreeMap;

use crate::kv::{ContextToken, SiblingView, Value};
use crate::protocol::types::Mono;

/// The position of a write among all writes to its key.
pub(super) type Version = usize;

/// Builds a value of at least eight bytes that identifies its version.
pub(super) fn encode_value(version: Version, size: usize) -> Value {
    let mut bytes = (version as u64).to_be_bytes().to_vec();
    bytes.resize(size.max(bytes.len()), b'.');
    bytes.into()
}

fn decode_version(sibling: &SiblingView) -> Option<Version> {
    u64::from_be_bytes(*sibling.value.as_ref()?.bytes.first_chunk()?).try_into().ok()
}

/// The state of a write, as its client knows it.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum WriteState {
    Pending,
    Acknowledged(Mono),
    /// The write may have been applied, but no read has to return it.
    Failed,
}

struct Write {
    state: WriteState,
    /// The earlier versions that this write did not supersede, ascending. Omits those that had already failed.
    concurrent: Vec<Version>,
}

/// The writes to one key, and the latest response about it.
#[derive(Default)]
pub(super) struct KeyHistory {
    writes: Vec<Write>,
    context: Option<ContextToken>,
    /// The siblings that came with `context`.
    siblings: Vec<Version>,
    versions_by_dot: BTreeMap<String, Version>,
}

impl KeyHistory {
    /// Registers a write that supersedes the latest response. Returns its version and the context to send.
    pub(super) fn begin_write(&mut self) -> (Version, Option<ContextToken>) {
        let concurrent = self.not_included_in(&self.siblings).collect();
        self.writes.push(Write { state: WriteState::Pending, concurrent });
        (self.writes.len() - 1, self.context.clone())
    }

    pub(super) fn end_write(&mut self, version: Version, state: WriteState) {
        self.writes[version].state = state;
    }

    /// Makes a response the basis of the next write, and returns its versions.
    pub(super) fn observe(&mut self, context: ContextToken, siblings: &[SiblingView]) -> Vec<Version> {
        (self.context, self.siblings) = (Some(context), self.identify(siblings));
        self.siblings.clone()
    }

    /// Returns the siblings' versions, and remembers their dots.
    pub(super) fn identify(&mut self, siblings: &[SiblingView]) -> Vec<Version> {
        let identify = |sibling: &SiblingView| {
            let version = decode_version(sibling).filter(|version| *version < self.writes.len())?;
            self.versions_by_dot.insert(sibling.dot.to_string(), version);
            Some(version)
        };
        siblings.iter().filter_map(identify).collect()
    }

    /// Returns the versions of those dots that have appeared in a response.
    pub(super) fn versions_of(&self, dots: &[String]) -> Vec<Version> {
        dots.iter().filter_map(|dot| self.versions_by_dot.get(dot).copied()).collect()
    }

    /// Counts the writes acknowledged before `time` that `siblings` do not include.
    pub(super) fn versions_behind(&self, siblings: &[Version], time: Mono) -> usize {
        let due = |version: &Version| matches!(self.writes[*version].state, WriteState::Acknowledged(at) if at < time);
        self.not_included_in(siblings).filter(due).count()
    }

    /// Returns when the newest successful write was acknowledged.
    pub(super) fn last_acknowledged(&self) -> Option<Mono> {
        self.writes.iter().rev().find_map(|write| match write.state {
            WriteState::Acknowledged(at) => Some(at),
            WriteState::Pending | WriteState::Failed => None,
        })
    }

    fn not_included_in(&self, siblings: &[Version]) -> impl Iterator<Item = Version> {
        let (older, first_newer) = match siblings.iter().max() {
            Some(&newest) => (&self.writes[newest].concurrent[..], newest + 1),
            None => (&[][..], 0),
        };
        older.iter().copied().chain(first_newer..self.writes.len()).filter(move |version| {
            let includes = |sibling: &Version| {
                version <= sibling && self.writes[*sibling].concurrent.binary_search(version).is_err()
            };
            self.writes[*version].state != WriteState::Failed && !siblings.iter().any(includes)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::WriteState::{Acknowledged, Failed, Pending};
    use super::*;

    /// Builds a history from each write's superseded siblings and state.
    fn history(writes: &[(&[Version], WriteState)]) -> KeyHistory {
        let mut history = KeyHistory::default();
        for (seen, state) in writes {
            history.siblings = seen.to_vec();
            let (version, _) = history.begin_write();
            history.end_write(version, *state);
        }
        history
    }

    #[test]
    fn a_read_must_include_every_concurrent_write() {
        let done = Acknowledged(Mono(1));
        let history = history(&[(&[], done), (&[0], done), (&[0], done), (&[2], done)]);
        for (siblings, behind) in [(&[][..], 4), (&[0], 3), (&[1], 2), (&[3], 1), (&[1, 2], 1), (&[1, 3], 0)] {
            assert_eq!(history.versions_behind(siblings, Mono(2)), behind, "{siblings:?}");
        }
    }

    #[test]
    fn only_writes_acknowledged_before_the_read_count() {
        let history = history(&[(&[], Acknowledged(Mono(5))), (&[0], Failed), (&[0], Pending)]);
        assert_eq!(history.versions_behind(&[], Mono(4)), 0);
        assert_eq!(history.versions_behind(&[], Mono(6)), 1);
        assert_eq!(history.versions_behind(&[1], Mono(6)), 0, "a failed write can still supersede");
    }
}
