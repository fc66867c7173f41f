//! Filters out the violations that an undetected data directory rollback explains.
//!
//! A silently restored replica answers "not found" for data it lost (`docs/decisions/0013`), so a quorum that includes
//! it can be stale. A read is exempt only if:
//!
//! - the rolled-back node owns the object;
//! - the read ran after the rollback and started before its detection; and
//! - everything it missed was acknowledged, or read at quorum, only between the backup and the rollback.
//!
//! Data loss is never exempt.

use std::collections::{BTreeMap, BTreeSet};

use super::{IndexedHistory, Violation, name};
use crate::protocol::causality::VersionVector;
use crate::sim::history::{Event, Line, Verb};

/// Rollback of a data directory. Times are on the history recorder's clock.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RollbackWindow {
    /// Time the backup was taken.
    pub copied: u64,
    /// Time the backup was restored.
    pub back: u64,
    /// Time the node detected the rollback. From then on it is excluded from quorums until it has resynced.
    pub noticed: Option<u64>,
    /// Keys owned by the rolled-back node.
    pub keys: BTreeSet<String>,
}

/// Read-freshness rules, the only ones that a rollback can exempt.
const READ_RULES: [&str; 5] = ["stale", "went-back", "own-write-missed", "session-went-back", "returned"];

/// Returns the `violations` that none of the rollbacks explains. `n` is the replication factor.
#[must_use]
pub(crate) fn unexplained(
    lines: &[Line],
    n: u8,
    violations: Vec<Violation>,
    rollbacks: &[RollbackWindow],
) -> Vec<Violation> {
    if rollbacks.is_empty() {
        return violations;
    }
    let digested = IndexedHistory::new(lines);
    let mut ends: BTreeMap<u64, (u64, Option<u64>)> = BTreeMap::new();
    for line in lines {
        match line.event {
            Event::Invoke(_) => drop(ends.insert(line.op, (line.at, None))),
            _ => drop(ends.entry(line.op).and_modify(|(_, end)| *end = Some(line.at))),
        }
    }
    let judge = RollbackFilter { digested: &digested, ends: &ends, n, rollbacks };
    violations.into_iter().filter(|violation| !judge.explains(violation)).collect()
}

struct RollbackFilter<'a> {
    digested: &'a IndexedHistory<'a>,
    /// Start and end time of each operation.
    ends: &'a BTreeMap<u64, (u64, Option<u64>)>,
    n: u8,
    rollbacks: &'a [RollbackWindow],
}

impl RollbackFilter<'_> {
    fn explains(&self, violation: &Violation) -> bool {
        if !READ_RULES.contains(&violation.rule) {
            return false;
        }

        let Some(read) = violation.op else { return false };
        let (Some(op), Some(&(began, _))) = (self.digested.ops.get(&read), self.ends.get(&read)) else { return false };
        let Some(context) = op.answered().and_then(|answered| answered.context.as_ref()) else { return false };
        let ended = |window: &&RollbackWindow| window.noticed.is_none_or(|noticed| began < noticed);
        let windows: Vec<(u64, u64)> = self
            .rollbacks
            .iter()
            .filter(|window| {
                window.back <= self.ends[&read].1.unwrap_or(u64::MAX) && window.keys.contains(&op.invoke.key)
            })
            .filter(ended)
            .map(|window| (window.copied, window.back))
            .collect();
        // Every dot the read missed must be explained, including those not named in this violation.
        let established = self.digested.ops.values().filter(|other| name(other.invoke) == name(op.invoke));
        let mut missed = established.filter_map(|other| {
            let (from, to) = *self.ends.get(&other.id)?;
            let known = self.established_by(other.id)?;
            let meets = u16::from(other.invoke.level) + u16::from(op.invoke.level) > u16::from(self.n);
            let before = to.is_some_and(|to| to <= began);
            (before && meets && !context.covers_all(&known)).then_some((from, to.unwrap_or(u64::MAX)))
        });
        !windows.is_empty()
            && missed.all(|(from, to)| windows.iter().any(|(copied, back)| from <= *back && to >= *copied))
    }

    /// Returns the dots that a successful operation guarantees to be on at least its R or W replicas.
    fn established_by(&self, op: u64) -> Option<VersionVector> {
        let op = self.digested.ops.get(&op)?;
        let answered = op.answered()?;
        match op.invoke.verb {
            Verb::Get if 2 * u16::from(op.invoke.level) > u16::from(self.n) => answered.context.clone(),
            Verb::Get => None,
            Verb::Put | Verb::Delete => {
                let mut left = answered.seen.clone().unwrap_or_default();
                op.dot.into_iter().for_each(|dot| left.add(dot));
                Some(left)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::builder::HistoryBuilder;
    use super::super::{mono, overlap};
    use super::*;

    /// Returns a rollback at time 20 to a backup taken at time 10.
    fn rollback() -> RollbackWindow {
        RollbackWindow { copied: 10, back: 20, noticed: None, keys: BTreeSet::from(["k".to_owned()]) }
    }

    fn unexplained_rules(history: &HistoryBuilder, window: &RollbackWindow) -> Vec<&'static str> {
        let lines = history.lines();
        let mut violations = overlap::check(&lines, overlap::Rules { n: 3, lww: false });
        violations.extend(mono::check(&lines, 3));
        assert!(!violations.is_empty(), "the history must contain a violation");
        unexplained(&lines, 3, violations, std::slice::from_ref(window)).iter().map(|left| left.rule).collect()
    }

    /// Builds a history with a write that runs from `from` to `to`, and a read at `read` that misses it.
    fn stale_read_history(from: u64, to: u64, read: u64) -> HistoryBuilder {
        let h = HistoryBuilder::default();
        h.at(from);
        let x = h.put(1, "x", None);
        h.at(to);
        h.wrote(x, "a1", None, "a1");
        h.at(read);
        h.get(2, "", "");
        h
    }

    #[test]
    fn write_between_backup_and_rollback_may_be_missed() {
        assert_eq!(unexplained_rules(&stale_read_history(12, 15, 30), &rollback()), [""; 0]);
        assert_eq!(
            unexplained_rules(&stale_read_history(5, 12, 30), &rollback()),
            [""; 0],
            "acknowledged after the copy"
        );
    }

    #[test]
    fn stale_read_outside_rollback_window_is_not_exempt() {
        assert_eq!(
            unexplained_rules(&stale_read_history(5, 9, 30), &rollback()),
            ["stale"],
            "it was acknowledged before the copy was made"
        );
        assert_eq!(
            unexplained_rules(&stale_read_history(21, 25, 30), &rollback()),
            ["stale"],
            "it was written after the copy was put back"
        );
        assert_eq!(
            unexplained_rules(&stale_read_history(12, 15, 18), &rollback()),
            ["stale"],
            "the read preceded the rollback"
        );
    }

    #[test]
    fn no_exemption_after_detection_or_for_unowned_keys() {
        assert_eq!(
            unexplained_rules(&stale_read_history(12, 15, 30), &RollbackWindow { noticed: Some(25), ..rollback() }),
            ["stale"]
        );
        assert_eq!(
            unexplained_rules(&stale_read_history(12, 15, 24), &RollbackWindow { noticed: Some(25), ..rollback() }),
            [""; 0]
        );
        assert_eq!(
            unexplained_rules(&stale_read_history(12, 15, 30), &RollbackWindow { keys: BTreeSet::new(), ..rollback() }),
            ["stale"]
        );
    }

    #[test]
    fn value_read_at_quorum_after_rollback_must_not_be_missed() {
        let h = stale_read_history(12, 15, 30);
        h.at(40);
        h.get(3, "a1", "a1=x");
        h.at(50);
        h.get(3, "", "");
        assert_eq!(
            unexplained_rules(&h, &rollback()),
            ["stale", "went-back"],
            "the first is explained, the second is not"
        );
    }

    #[test]
    fn one_unexplained_dot_voids_the_exemption() {
        let h = stale_read_history(5, 9, 12);
        h.at(13);
        let y = h.put(1, "y", None);
        h.at(15);
        h.wrote(y, "b2", None, "a1 b2");
        h.at(30);
        h.get(2, "", "");
        assert_eq!(unexplained_rules(&h, &rollback()), ["stale"; 3], "a1 was in the copy");
    }
}
