//! Durability checker: the final state contains every acknowledged write and nothing spurious (I-ACK, I-DELETE). It
//! applies to every fault profile.
//!
//! A value is a comma-separated list of *elements*. A blind PUT writes one, and a GET-union-PUT adds one to those it
//! read. After healing and restarting the cluster, the workload reads every object at R = all through every node and
//! marks those reads `last`. Each must satisfy:
//!
//! | Rule | Requirement |
//! |---|---|
//! | `lost` | An acknowledged element is present, unless possibly applied writes superseded every acknowledged write containing it, and one of them omitted it |
//! | `resurrected` | No returned dot was superseded by an acknowledged write |
//! | `not-read` | Every written object has final reads, and all succeeded |
//! | `from-nowhere`, `dot-reused` | As in [`super::overlap`] |

use std::collections::{BTreeMap, BTreeSet};

use super::{IndexedHistory, Name, Op, Violation, name, object_label};
use crate::protocol::causality::VersionVector;
use crate::sim::history::{Answered, Line, Verb};

/// Writes and final reads of one object.
#[derive(Default)]
struct ObjectHistory<'a> {
    /// Writes that may have been applied.
    writes: Vec<&'a Op<'a>>,
    /// Final reads.
    last: Vec<&'a Op<'a>>,
    /// Writes whose value contains each element.
    carriers: BTreeMap<&'a str, Vec<&'a Op<'a>>>,
    /// Dots superseded by writes that may have been applied.
    maybe_superseded: VersionVector,
    superseded_unknown: bool,
    /// Dots superseded by acknowledged writes.
    superseded: VersionVector,
}

/// Returns the durability violations in a history that ends with final reads.
#[must_use]
pub fn check(lines: &[Line]) -> Vec<Violation> {
    let mut digested = IndexedHistory::new(lines);
    let mut violations = std::mem::take(&mut digested.violations);
    let mut histories: BTreeMap<Name<'_>, ObjectHistory<'_>> = BTreeMap::new();
    for op in digested.ops.values().filter(|op| op.attempted() || op.invoke.last) {
        let key_history = histories.entry(name(op.invoke)).or_default();
        match op.invoke.verb {
            Verb::Get if op.invoke.last => key_history.last.push(op),
            Verb::Get => {}
            Verb::Put | Verb::Delete => key_history.add(op),
        }
    }
    for key_history in histories.values() {
        key_history.check(&mut violations);
    }
    violations
}

fn elements(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').filter(|element| !element.is_empty())
}

fn writes_element(op: &Op<'_>, element: &str) -> bool {
    op.invoke.value.as_deref().is_some_and(|value| elements(value).any(|other| other == element))
}

impl<'a> ObjectHistory<'a> {
    fn add(&mut self, op: &'a Op<'a>) {
        self.writes.push(op);
        for element in op.invoke.value.as_deref().into_iter().flat_map(elements) {
            self.carriers.entry(element).or_default().push(op);
        }
        match op.superseded() {
            Some(superseded) => {
                self.maybe_superseded.join(&superseded);
                if op.answered().is_some() {
                    self.superseded.join(&superseded);
                }
            }
            None => self.superseded_unknown = true,
        }
    }

    fn check(&self, violations: &mut Vec<Violation>) {
        if let (Some(write), []) = (self.writes.first(), self.last.as_slice()) {
            let detail = "the object was written but has no final read".to_owned();
            violations.push(Violation { rule: "not-read", about: object_label(write.invoke), op: None, detail });
        }
        // Whether an element must survive is the same for every read, so compute it lazily and cache it.
        let mut required: BTreeMap<&str, bool> = BTreeMap::new();
        for read in &self.last {
            let mut violation = |rule, detail| {
                violations.push(Violation { rule, about: object_label(read.invoke), op: Some(read.id), detail });
            };
            let Some(Answered { shown, .. }) = read.answered() else {
                violation("not-read", "a final read did not succeed".to_owned());
                continue;
            };
            let found: BTreeSet<&str> = shown.iter().filter_map(|s| s.value.as_deref()).flat_map(elements).collect();
            for (element, carriers) in &self.carriers {
                if found.contains(element)
                    || !*required.entry(element).or_insert_with(|| self.must_survive(element, carriers))
                {
                    continue;
                }
                let by: Vec<u64> = carriers.iter().filter(|op| op.answered().is_some()).map(|op| op.id).collect();
                violation(
                    "lost",
                    format!("element {element:?} is missing, although operations {by:?} were acknowledged"),
                );
            }
            for shown in shown.iter().filter(|shown| self.superseded.covers(shown.dot)) {
                violation(
                    "resurrected",
                    format!(
                        "final read returned {} = {:?}, which an acknowledged write superseded",
                        shown.dot, shown.value
                    ),
                );
            }
        }
    }

    /// Returns whether the element was acknowledged and no write can have removed it.
    fn must_survive(&self, element: &str, carriers: &[&Op<'a>]) -> bool {
        let acked: Vec<_> = carriers.iter().filter(|op| op.answered().is_some()).filter_map(|op| op.dot).collect();
        if acked.is_empty() || self.superseded_unknown {
            return false;
        }
        let all_superseded = acked.iter().all(|dot| self.maybe_superseded.covers(*dot));
        let dots: Vec<_> = carriers.iter().filter_map(|op| op.dot).collect();
        let drops = |op: &&&Op<'_>| {
            !writes_element(op, element) && op.superseded().is_some_and(|gone| dots.iter().any(|dot| gone.covers(*dot)))
        };
        !(all_superseded && self.writes.iter().find(drops).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::super::builder::HistoryBuilder;
    use super::*;

    fn rules_broken(history: &HistoryBuilder) -> Vec<&'static str> {
        check(&history.lines()).iter().map(|violation| violation.rule).collect()
    }

    #[test]
    fn accepts_final_state_with_all_acknowledged_writes() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        let y = h.put(2, "y", None);
        h.wrote(x, "a1", None, "a1");
        h.wrote(y, "b1", None, "b1");
        h.info(h.put(1, "maybe", None));
        h.fail(h.put(1, "never", None));
        h.last("a1 b1", "a1=x b1=y");
        h.last("a1 b1 c1", "a1=x b1=y c1=maybe");
        assert_eq!(rules_broken(&h), [""; 0]);
    }

    #[test]
    fn rejects_acknowledged_element_missing_on_one_node() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        let y = h.put(2, "y", None);
        h.wrote(x, "a1", None, "a1");
        h.wrote(y, "b1", None, "b1");
        h.last("a1 b1", "a1=x b1=y");
        h.last("a1", "a1=x");
        assert_eq!(rules_broken(&h), ["lost"]);
    }

    #[test]
    fn accepts_elements_preserved_by_union() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", None, "a1");
        h.get(2, "a1", "a1=x");
        let union = h.put(2, "x,y", Some("a1"));
        h.wrote(union, "b2", None, "a1 b2");
        h.last("a1 b2", "b2=x,y");
        assert_eq!(rules_broken(&h), [""; 0]);
    }

    #[test]
    fn rejects_loss_of_acknowledged_union() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", None, "a1");
        let union = h.put(2, "x,y", Some("a1"));
        h.wrote(union, "b2", None, "a1 b2");
        h.last("a1 b2", "");
        assert_eq!(rules_broken(&h), ["lost", "lost"], "the write that superseded x also contained it");
    }

    #[test]
    fn rejects_element_lost_with_indeterminate_union() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", None, "a1");
        h.info(h.put(2, "x,y", Some("a1")));
        h.last("a1", "");
        assert_eq!(rules_broken(&h), ["lost"]);
    }

    #[test]
    fn accepts_delete_that_keeps_concurrent_write() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        let y = h.put(2, "y", None);
        let gone = h.delete(1, Some("a1"));
        h.wrote(gone, "a2", None, "a2");
        h.wrote(y, "b1", None, "a1 b1");
        h.last("a2 b1", "b1=y a2=-");
        assert_eq!(rules_broken(&h), [""; 0]);
    }

    #[test]
    fn rejects_resurrected_element() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        let gone = h.delete(1, Some("a1"));
        h.wrote(gone, "a2", Some("a2"), "a2");
        h.last("a1", "a1=x");
        assert_eq!(rules_broken(&h), ["resurrected"]);
    }

    #[test]
    fn accepts_either_outcome_of_indeterminate_delete() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        h.info(h.delete(1, Some("a1")));
        h.last("a1", "a1=x");
        h.last("a1 b2", "");
        assert_eq!(rules_broken(&h), [""; 0]);
    }

    #[test]
    fn rejects_loss_after_failed_delete() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        h.fail(h.delete(1, Some("a1")));
        h.last("a1 b2", "");
        assert_eq!(rules_broken(&h), ["lost"]);
    }

    #[test]
    fn blind_delete_removes_only_observed_siblings() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        let y = h.put(1, "y", None);
        h.wrote(x, "a1", None, "a1");
        h.wrote(y, "b1", None, "b1");
        let seen_x_only = h.delete(2, None);
        h.wrote(seen_x_only, "a2", Some("a2"), "a2");
        h.last("a2 b1", "b1=y a2=-");
        assert_eq!(rules_broken(&h), [""; 0]);
        h.last("a2 b1", "");
        assert_eq!(rules_broken(&h), ["lost"], "the delete never saw y");
    }

    #[test]
    fn rejects_value_that_was_never_written() {
        let h = HistoryBuilder::default();
        h.fail(h.put(1, "x", None));
        h.last("a1 b1", "a1=x b1=y");
        assert_eq!(rules_broken(&h), ["from-nowhere", "from-nowhere"]);
    }

    #[test]
    fn rejects_history_without_successful_final_read() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", None, "a1");
        assert_eq!(rules_broken(&h), ["not-read"]);
        h.info(h.start_final_read());
        assert_eq!(rules_broken(&h), ["not-read"]);
    }
}
