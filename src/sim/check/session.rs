//! Checker for session guarantees, which hold whichever node a client uses (I-SESSION).
//!
//! A session is one client's sequence of operations on one object. Without floor tokens the guarantees require R + W >
//! N and blocking read repair. With [`Rules::floors`] they hold at every consistency level.
//!
//! | Rule | Requirement |
//! |---|---|
//! | `own-write-missed` | Read your writes: a read covers the results of the client's acknowledged writes |
//! | `session-went-back` | Monotonic reads: a read covers everything that the client's earlier reads covered |
//! | `write-before-read` | Writes follow reads: a write is newer than its context, and its result and any read returning it cover that context. With floors, the result covers everything the client had seen |
//!
//! It runs in linear time, keeping one version vector per client, object and consistency level.

use std::collections::BTreeMap;

use super::{IndexedHistory, Name, Op, Violation, name, object_label};
use crate::protocol::causality::VersionVector;
use crate::sim::history::{Answered, Event, Line, Verb};

/// Bucket and client settings that the checker needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    /// Replication factor.
    pub n: u8,
    /// Whether every operation carries its session's floor token.
    pub floors: bool,
}

/// Dots that one client has written and read for one object, keyed by the operation's W or R.
#[derive(Default)]
struct Session {
    wrote: BTreeMap<u8, VersionVector>,
    read: BTreeMap<u8, VersionVector>,
}

/// Dots that an in-flight operation's result must cover.
struct Required {
    wrote: VersionVector,
    read: VersionVector,
}

/// Returns the session guarantee violations in a history.
#[must_use]
pub fn check(lines: &[Line], rules: Rules) -> Vec<Violation> {
    let digested = IndexedHistory::new(lines);
    let mut sessions: BTreeMap<(u32, Name<'_>), Session> = BTreeMap::new();
    let mut in_flight: BTreeMap<u64, Required> = BTreeMap::new();
    let mut violations = Vec::new();
    for line in lines {
        let Some(op) = digested.ops.get(&line.op) else { continue };
        let session = sessions.entry((op.invoke.client, name(op.invoke))).or_default();
        match &line.event {
            Event::Invoke(_) => drop(in_flight.insert(op.id, session.required(op, rules))),
            Event::Ok(answered) => {
                let Some(required) = in_flight.remove(&op.id) else { continue };
                let mut judge = SessionChecker { op, violations: &mut violations };
                if op.is_write() {
                    judge.write(answered, &required, rules);
                    session.record_write(op, answered);
                } else if let Some(context) = &answered.context {
                    judge.covers("own-write-missed", context, &required.wrote, "the client's earlier write covered");
                    judge.covers("session-went-back", context, &required.read, "the client's earlier read covered");
                    judge.check_writes_follow_reads(&digested, answered, context);
                    session.read(op, context, rules);
                }
            }
            Event::Fail { .. } | Event::Info { .. } => {}
        }
    }
    violations
}

impl Session {
    fn required(&self, op: &Op<'_>, rules: Rules) -> Required {
        let meets = |level: u8| rules.floors || u16::from(level) + u16::from(op.invoke.level) > u16::from(rules.n);
        let join = |known: &BTreeMap<u8, VersionVector>| {
            let mut all = VersionVector::new();
            known.iter().filter(|(level, _)| meets(**level)).for_each(|(_, vector)| all.join(vector));
            all
        };
        Required { wrote: join(&self.wrote), read: join(&self.read) }
    }

    /// Records a write. The whole object is replicated, so W replicas store its full version vector.
    fn record_write(&mut self, op: &Op<'_>, answered: &Answered) {
        let left = self.wrote.entry(op.invoke.level).or_default();
        op.dot.into_iter().for_each(|dot| left.add(dot));
        answered.seen.iter().for_each(|seen| left.join(seen));
    }

    /// Records a read if later ones must cover it. Without floors that needs a majority read, which waits for repair.
    fn read(&mut self, op: &Op<'_>, context: &VersionVector, rules: Rules) {
        if rules.floors || 2 * u16::from(op.invoke.level) > u16::from(rules.n) {
            self.read.entry(op.invoke.level).or_default().join(context);
        }
    }
}

struct SessionChecker<'a, 'h> {
    op: &'a Op<'h>,
    violations: &'a mut Vec<Violation>,
}

impl SessionChecker<'_, '_> {
    fn violation(&mut self, rule: &'static str, detail: String) {
        self.violations.push(Violation { rule, about: object_label(self.op.invoke), op: Some(self.op.id), detail });
    }

    fn covers(&mut self, rule: &'static str, context: &VersionVector, required: &VersionVector, source: &str) {
        for dot in required.iter().filter(|dot| !context.covers(*dot)) {
            self.violation(rule, format!("{source} {dot}, but this operation's result does not"));
        }
    }

    fn write(&mut self, answered: &Answered, required: &Required, rules: Rules) {
        let rule = "write-before-read";
        if let (Some(context), Some(seen)) = (&self.op.invoke.context, &answered.seen) {
            self.covers(rule, seen, context, "the write's context covers");
            if self.op.dot.is_some_and(|dot| context.iter().any(|named| named.stamp >= dot.stamp)) {
                self.violation(rule, "the write's timestamp is not greater than all those in its context".to_owned());
            }
        }
        if let (true, Some(seen)) = (rules.floors, &answered.seen) {
            self.covers(rule, seen, &required.wrote, "the client's earlier write covered");
            self.covers(rule, seen, &required.read, "the client's earlier read covered");
        }
    }

    /// Checks that a read covers the context of every write it returns.
    fn check_writes_follow_reads(
        &mut self,
        digested: &IndexedHistory<'_>,
        answered: &Answered,
        context: &VersionVector,
    ) {
        let Some(dots) = digested.dots.get(&name(self.op.invoke)) else { return };
        for shown in &answered.shown {
            let writer = dots.get(&shown.dot).and_then(|writer| digested.ops.get(writer));
            if let Some(known) =
                writer.filter(|op| op.invoke.verb != Verb::Get).and_then(|op| op.invoke.context.as_ref())
            {
                self.covers("write-before-read", context, known, "the context of a returned write covered");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::builder::HistoryBuilder;
    use super::*;

    const STRICT: Rules = Rules { n: 3, floors: false };
    const FLOORS: Rules = Rules { n: 3, floors: true };

    fn violated_rules(history: &HistoryBuilder, rules: Rules) -> Vec<&'static str> {
        check(&history.lines(), rules).iter().map(|violation| violation.rule).collect()
    }

    #[test]
    fn accepts_client_that_switches_nodes() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        h.get(1, "a1", "a1=x");
        let y = h.put(1, "y", Some("a1"));
        h.wrote(y, "b2", Some("a1 b2"), "a1 b2");
        h.get(1, "a1 b2", "b2=y");
        h.get(2, "a1 b2", "b2=y");
        assert_eq!((violated_rules(&h, STRICT), violated_rules(&h, FLOORS)), (vec![], vec![]));
    }

    #[test]
    fn rejects_read_missing_own_write() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", None, "a1");
        h.get(1, "", "");
        assert_eq!(violated_rules(&h, STRICT), ["own-write-missed"]);
    }

    #[test]
    fn rejects_read_missing_base_state_of_own_write() {
        let h = HistoryBuilder::default();
        h.info(h.put(2, "x", None));
        let y = h.put(1, "y", None);
        h.wrote(y, "b2", None, "a1 b2");
        h.get(1, "b2", "b2=y");
        assert_eq!(violated_rules(&h, STRICT), ["own-write-missed"], "the whole object is replicated");
    }

    #[test]
    fn non_overlapping_quorums_may_miss_own_write_only_without_floors() {
        let h = HistoryBuilder::default();
        let x = h.put_at(1, "x", None, 1);
        h.wrote(x, "a1", None, "a1");
        h.info(h.put(1, "y", None));
        h.get(1, "", "");
        h.get(2, "", "");
        assert_eq!(violated_rules(&h, STRICT), [""; 0]);
        assert_eq!(
            violated_rules(&h, FLOORS),
            ["own-write-missed"],
            "floors guarantee read-your-writes at every level"
        );
    }

    #[test]
    fn rejects_non_monotonic_session_read() {
        let h = HistoryBuilder::default();
        h.info(h.put(2, "x", None));
        h.get(1, "a1", "a1=x");
        h.get(2, "", "");
        h.get(1, "", "");
        assert_eq!(violated_rules(&h, STRICT), ["session-went-back"], "the other client's read is another session's");
    }

    #[test]
    fn single_replica_read_binds_session_only_with_floors() {
        let h = HistoryBuilder::default();
        h.info(h.put(2, "x", None));
        h.read(h.get_at(1, 1), "a1", "a1=x");
        h.get(1, "", "");
        assert_eq!(violated_rules(&h, STRICT), [""; 0], "R = 1 does not wait for read repair");
        assert_eq!(violated_rules(&h, FLOORS), ["session-went-back"]);
        h.read(h.get_at(1, 3), "a1", "a1=x");
        h.read(h.get_at(1, 1), "", "");
        assert_eq!(
            violated_rules(&h, STRICT),
            ["session-went-back"],
            "after R = 3, every replica must return the value"
        );
    }

    #[test]
    fn rejects_write_result_missing_its_context() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        let y = h.put(1, "y", Some("a1"));
        h.wrote(y, "b2", None, "b2");
        assert_eq!(violated_rules(&h, STRICT), ["write-before-read"]);
    }

    #[test]
    fn rejects_write_older_than_its_context() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a5", Some("a5"), "a5");
        let y = h.put(1, "y", Some("a5"));
        h.wrote(y, "b4", None, "a5 b4");
        assert_eq!(violated_rules(&h, STRICT), ["write-before-read"]);
    }

    #[test]
    fn rejects_read_missing_causal_predecessor() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        h.info(h.put(1, "y", Some("a1")));
        h.read(h.get_at(2, 1), "b2", "b2=y");
        assert_eq!(violated_rules(&h, STRICT), ["write-before-read"]);
    }

    #[test]
    fn rejects_write_that_ignores_session_floor() {
        let h = HistoryBuilder::default();
        h.info(h.put(2, "x", None));
        h.get(1, "a1", "a1=x");
        let y = h.put(1, "y", None);
        h.wrote(y, "b2", None, "b2");
        assert_eq!(violated_rules(&h, STRICT), [""; 0], "a blind write promises nothing without a floor");
        assert_eq!(violated_rules(&h, FLOORS), ["write-before-read"]);
    }
}
