//! The history of a key, from which the lab decides whether a read is stale.
//!
//! Each value starts with its version number. A read includes a write if it returns that version or one that replaced it:
//!
//! - With contexts, the lab knows what each version replaced. Comparing only the highest version would overlook a
//!   missing sibling.
//! - Without them, either of two overlapping writes may win. A version is outdated once a write has begun after its end.
//! - A counter has no versions. Its value must be at least the number of increments.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::cli::lab::spec::Kind;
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

fn decode_count(sibling: &SiblingView) -> Option<usize> {
    str::from_utf8(&sibling.value.as_ref()?.bytes).ok()?.parse().ok()
}

/// The state of a write, as its client knows it.
#[derive(Clone, Copy)]
enum WriteState {
    Pending,
    Acknowledged(Mono),
    /// The write may have been applied, but no read has to return it.
    Failed(Mono),
}

struct Write {
    began: Mono,
    state: WriteState,
    /// The earlier versions that this write's context did not cover, ascending. Omits those that had already failed.
    concurrent: Vec<Version>,
}

/// The writes to one key, and the latest response about it.
pub(super) struct KeyHistory {
    kind: Kind,
    writes: Vec<Write>,
    /// The time of each acknowledgement, ascending.
    acknowledgements: Vec<Mono>,
    context: Option<ContextToken>,
    /// The siblings that came with `context`.
    siblings: Vec<Version>,
    versions_by_dot: BTreeMap<String, Version>,
}

impl KeyHistory {
    pub(super) const fn new(kind: Kind) -> Self {
        Self {
            kind,
            writes: Vec::new(),
            acknowledgements: Vec::new(),
            context: None,
            siblings: Vec::new(),
            versions_by_dot: BTreeMap::new(),
        }
    }

    /// Registers a write whose context covers the `superseded` siblings, and returns its version.
    pub(super) fn begin_write(&mut self, superseded: &[Version], now: Mono) -> Version {
        let concurrent = match self.kind {
            Kind::Siblings => self.not_covered_by(superseded).collect(),
            _ => Vec::new(),
        };
        self.writes.push(Write { began: now, state: WriteState::Pending, concurrent });
        self.writes.len() - 1
    }

    pub(super) fn end_write(&mut self, version: Version, succeeded: bool, now: Mono) {
        if succeeded {
            self.acknowledgements.push(now);
        }
        self.writes[version].state = if succeeded { WriteState::Acknowledged(now) } else { WriteState::Failed(now) };
    }

    /// Returns the context and the versions of the latest response.
    pub(super) fn latest_response(&self) -> (Option<ContextToken>, Vec<Version>) {
        (self.context.clone(), self.siblings.clone())
    }

    /// Records the latest response, and returns its versions.
    pub(super) fn observe(&mut self, context: ContextToken, siblings: &[SiblingView]) -> Vec<Version> {
        (self.context, self.siblings) = (Some(context), self.identify(siblings));
        self.siblings.clone()
    }

    /// Returns the siblings' versions, and remembers their dots. For a counter, returns its value.
    pub(super) fn identify(&mut self, siblings: &[SiblingView]) -> Vec<Version> {
        if self.kind == Kind::Counter {
            return siblings.iter().filter_map(decode_count).collect();
        }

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
        match self.kind {
            Kind::Siblings => self.not_covered_by(siblings).filter(due).count(),
            Kind::Overwrite | Kind::LastWriteWins => self.begun_after(siblings).filter(due).count(),
            Kind::Counter => {
                self.acknowledgements.partition_point(|at| *at < time).saturating_sub(siblings.iter().sum())
            }
        }
    }

    /// Returns when a write was last acknowledged.
    pub(super) fn last_acknowledged(&self) -> Option<Mono> {
        self.acknowledgements.last().copied()
    }

    /// Returns the writes that began after all of `siblings` had ended.
    fn begun_after(&self, siblings: &[Version]) -> Range<Version> {
        let first_after = |sibling: &Version| match self.writes[*sibling].state {
            WriteState::Pending => self.writes.len(),
            WriteState::Acknowledged(end) | WriteState::Failed(end) => {
                self.writes.partition_point(|write| write.began <= end)
            }
        };
        siblings.iter().map(first_after).max().unwrap_or(0)..self.writes.len()
    }

    fn not_covered_by(&self, siblings: &[Version]) -> impl Iterator<Item = Version> {
        let (older, first_newer) = match siblings.iter().max() {
            Some(&newest) => (&self.writes[newest].concurrent[..], newest + 1),
            None => (&[][..], 0),
        };
        older.iter().copied().chain(first_newer..self.writes.len()).filter(move |version| {
            let includes = |sibling: &Version| {
                version <= sibling && self.writes[*sibling].concurrent.binary_search(version).is_err()
            };
            !matches!(self.writes[*version].state, WriteState::Failed(_)) && !siblings.iter().any(includes)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::WriteState::{Acknowledged, Failed, Pending};
    use super::*;

    /// Builds a history from each write's start, superseded siblings and state.
    fn history(kind: Kind, writes: &[(u64, &[Version], WriteState)]) -> KeyHistory {
        let mut history = KeyHistory::new(kind);
        for (began, superseded, state) in writes {
            let version = history.begin_write(superseded, Mono(*began));
            if let Acknowledged(end) | Failed(end) = state {
                history.end_write(version, matches!(state, Acknowledged(_)), *end);
            }
        }
        history
    }

    #[test]
    fn a_read_must_include_every_concurrent_write() {
        let done = Acknowledged(Mono(1));
        let history = history(Kind::Siblings, &[(0, &[], done), (0, &[0], done), (0, &[0], done), (0, &[2], done)]);
        for (siblings, behind) in [(&[][..], 4), (&[0], 3), (&[1], 2), (&[3], 1), (&[1, 2], 1), (&[1, 3], 0)] {
            assert_eq!(history.versions_behind(siblings, Mono(2)), behind, "{siblings:?}");
        }
    }

    #[test]
    fn only_writes_acknowledged_before_the_read_count() {
        let history =
            history(Kind::Siblings, &[(0, &[], Acknowledged(Mono(5))), (1, &[0], Failed(Mono(2))), (3, &[0], Pending)]);
        assert_eq!(history.versions_behind(&[], Mono(4)), 0);
        assert_eq!(history.versions_behind(&[], Mono(6)), 1);
        assert_eq!(history.versions_behind(&[1], Mono(6)), 0, "a failed write can still supersede");
    }

    #[test]
    fn without_contexts_either_of_two_overlapping_writes_is_fresh() {
        let writes = [(0, 1), (2, 4), (3, 5)].map(|(began, end)| (began, &[][..], Acknowledged(Mono(end))));
        let history = history(Kind::LastWriteWins, &writes);
        for (siblings, behind) in [(&[][..], 3), (&[0], 2), (&[1], 0), (&[2], 0)] {
            assert_eq!(history.versions_behind(siblings, Mono(6)), behind, "{siblings:?}");
        }
    }

    #[test]
    fn a_counter_must_include_the_acknowledged_increments() {
        let history = history(Kind::Counter, &[1, 2, 7].map(|end| (0, &[][..], Acknowledged(Mono(end)))));
        assert_eq!([1, 2, 3].map(|value| history.versions_behind(&[value], Mono(6))), [1, 0, 0]);
    }
}
