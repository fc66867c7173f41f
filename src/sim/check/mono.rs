//! Checker for monotonic quorum reads (I-MONO). Requires strict quorums and blocking read repair.
//!
//! | Rule | Requirement |
//! |---|---|
//! | `went-back` | A majority read covers every dot covered by majority reads of the object that completed before it started |
//!
//! It runs in linear time by keeping one version vector per object: the join of all quorum read results so far.

use std::collections::BTreeMap;

use super::{IndexedHistory, Name, Violation, name, object_label};
use crate::protocol::causality::VersionVector;
use crate::sim::history::{Event, Line, Verb};

/// Returns the monotonic-read violations in a history of buckets with `n` replicas.
#[must_use]
pub fn check(lines: &[Line], n: u8) -> Vec<Violation> {
    let digested = IndexedHistory::new(lines);
    let mut seen: BTreeMap<Name<'_>, VersionVector> = BTreeMap::new();
    let mut required: BTreeMap<u64, VersionVector> = BTreeMap::new();
    let mut violations = Vec::new();
    for line in lines {
        let Some(op) = digested.ops.get(&line.op) else { continue };
        if op.invoke.verb != Verb::Get || 2 * u16::from(op.invoke.level) <= u16::from(n) {
            continue;
        }
        match &line.event {
            Event::Invoke(_) => {
                required.insert(line.op, seen.get(&name(op.invoke)).cloned().unwrap_or_default());
            }
            Event::Ok(answered) => {
                let Some(context) = &answered.context else { continue };
                let required = required.remove(&line.op).unwrap_or_default();
                for missing in required.iter().filter(|dot| !context.covers(*dot)) {
                    let detail = format!("an earlier quorum read covered {missing}, and this one does not");
                    violations.push(Violation {
                        rule: "went-back",
                        about: object_label(op.invoke),
                        op: Some(op.id),
                        detail,
                    });
                }
                seen.entry(name(op.invoke)).or_default().join(context);
            }
            Event::Fail { .. } | Event::Info { .. } => {}
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::builder::HistoryBuilder;
    use super::*;

    fn violated_rules(history: &HistoryBuilder) -> Vec<&'static str> {
        check(&history.lines(), 3).iter().map(|violation| violation.rule).collect()
    }

    #[test]
    fn rejects_non_monotonic_quorum_read() {
        let h = HistoryBuilder::default();
        h.info(h.put(1, "x", None));
        h.get(1, "a1", "a1=x");
        h.get(2, "", "");
        assert_eq!(violated_rules(&h), ["went-back"]);
    }

    #[test]
    fn accepts_stale_concurrent_and_single_replica_reads() {
        let h = HistoryBuilder::default();
        h.info(h.put(1, "x", None));
        let early = h.get_at(2, 2);
        h.get(1, "a1", "a1=x");
        h.read(early, "", "");
        h.read(h.get_at(3, 1), "", "");
        assert_eq!(violated_rules(&h), [""; 0]);
    }
}
