//! Checker for quorum overlap and sibling preservation (I-OVERLAP, I-CONCUR). Requires strict quorums.
//!
//! | Rule | Requirement |
//! |---|---|
//! | `stale` | With R + W > N, a read's context covers every write acknowledged before the read started |
//! | `dropped` | A dot that a read covers but omits has expired, lost an `lww` merge, or was superseded by a write's context, a blind DELETE or an `overwrite` PUT |
//! | `not-shown` | A write's context covers only dots that its client received, or that those superseded |
//! | `no-context` | A read returns a context that covers all returned siblings |
//! | `dot-reused`, `from-nowhere` | Dots are unique per key, and every returned value comes from a write that may have been applied |
//!
//! It runs in linear time: each read examines only values not yet superseded, and each client's contexts are checked
//! incrementally. It is unaware of tombstone GC; see [`super::collected`] for such histories.

use std::collections::{BTreeMap, BTreeSet};

use super::{IndexedHistory, Name, Op, Violation, name, object_label};
use crate::protocol::causality::{Dot, VersionVector};
use crate::protocol::types::Stamp;
use crate::sim::history::{Answered, Event, Line, Verb};

/// Bucket settings that the checker needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    /// Replication factor.
    pub n: u8,
    /// Whether the bucket is last-write-wins.
    pub lww: bool,
}

/// Dots of one object that a client's contexts may legitimately cover.
#[derive(Default)]
struct ClientKnowledge {
    /// Dots returned to the client.
    shown: BTreeSet<Dot>,
    /// Dots superseded by those in `shown`.
    closed: VersionVector,
    /// Join of the client's write contexts that have been checked.
    checked: VersionVector,
    /// Join of the received contexts already searched for invisible dots (tombstones and expiring values).
    searched: VersionVector,
}

#[derive(Default)]
struct ObjectState {
    /// Acknowledged dots, by W.
    acked: BTreeMap<u8, VersionVector>,
    /// Dots that the writes so far may have superseded.
    excused: VersionVector,
    /// Whether a blind delete or overwrite was indeterminate, so that any dot may have been superseded.
    superseded_unknown: bool,
    /// Values that may have been written and cannot have been superseded.
    live: BTreeMap<Dot, u64>,
    /// Join of the contexts of indeterminate deletes whose dot is unknown.
    hidden: VersionVector,
    clients: BTreeMap<u32, ClientKnowledge>,
}

/// Returns the overlap and sibling violations in a history.
#[must_use]
pub fn check(lines: &[Line], rules: Rules) -> Vec<Violation> {
    let mut digested = IndexedHistory::new(lines);
    let mut violations = std::mem::take(&mut digested.violations);
    let mut run = OverlapChecker {
        digested: &digested,
        rules,
        objects: BTreeMap::new(),
        required: BTreeMap::new(),
        found: Vec::new(),
    };
    for line in lines {
        let Some(op) = digested.ops.get(&line.op) else { continue };
        match &line.event {
            Event::Invoke(_) if op.is_write() => run.write_begins(op),
            Event::Invoke(_) => run.read_begins(op),
            Event::Ok(answered) if op.is_write() => run.write_completes(op, answered),
            Event::Ok(answered) => run.read_completes(op, answered),
            Event::Fail { .. } | Event::Info { .. } => {}
        }
    }
    violations.append(&mut run.found);
    violations
}

struct OverlapChecker<'a> {
    digested: &'a IndexedHistory<'a>,
    rules: Rules,
    objects: BTreeMap<Name<'a>, ObjectState>,
    /// Dots that each in-flight read must cover.
    required: BTreeMap<u64, VersionVector>,
    found: Vec<Violation>,
}

impl<'a> OverlapChecker<'a> {
    fn violation(&mut self, rule: &'static str, op: &Op<'a>, detail: String) {
        self.found.push(Violation { rule, about: object_label(op.invoke), op: Some(op.id), detail });
    }

    fn write_begins(&mut self, op: &Op<'a>) {
        if !op.attempted() {
            return;
        }
        self.check_context(op);
        let object = self.objects.entry(name(op.invoke)).or_default();
        match op.superseded() {
            Some(superseded) => object.excused.join(&superseded),
            None => object.superseded_unknown = true,
        }
        if let (Verb::Delete, None, Some(context)) = (op.invoke.verb, op.dot, &op.invoke.context) {
            object.hidden.join(context);
        }
        if let (Verb::Put, Some(dot), false) = (op.invoke.verb, op.dot, op.invoke.expires) {
            object.live.insert(dot, op.id);
        }
        let ObjectState { live, excused, .. } = object;
        live.retain(|dot, _| !excused.covers(*dot));
    }

    /// Checks that a write's context covers only dots its client has seen (rule `not-shown`).
    fn check_context(&mut self, op: &Op<'a>) {
        let Some(context) = &op.invoke.context else { return };
        let object = self.objects.entry(name(op.invoke)).or_default();
        let entitled = object.clients.entry(op.invoke.client).or_default();
        let hidden = |dot: &Dot| object.superseded_unknown || object.hidden.covers(*dot);
        let mut unseen = Vec::new();
        for top in context.iter() {
            let known = entitled.checked.get(top.actor).max(entitled.closed.get(top.actor));
            for (&dot, &writer) in self.digested.dots_between(op, known, top) {
                let exempt = self.digested.ops[&writer].invoke.expires || hidden(&dot);
                if !exempt && !entitled.shown.contains(&dot) {
                    unseen.push((dot, writer));
                }
            }
        }
        entitled.checked.join(context);
        for (dot, writer) in unseen {
            let text =
                format!("the write's context covers {dot} of operation {writer}, which this client never received");
            self.violation("not-shown", op, text);
        }
    }

    fn read_begins(&mut self, op: &Op<'a>) {
        let Some(object) = self.objects.get(&name(op.invoke)) else { return };
        let meets = |w: u8| u16::from(w) + u16::from(op.invoke.level) > u16::from(self.rules.n);
        let mut required = VersionVector::new();
        object.acked.iter().filter(|(w, _)| meets(**w)).for_each(|(_, acked)| required.join(acked));
        self.required.insert(op.id, required);
    }

    fn write_completes(&mut self, op: &Op<'a>, answered: &Answered) {
        let object = self.objects.entry(name(op.invoke)).or_default();
        if let Some(dot) = op.dot {
            if !op.invoke.expires {
                object.acked.entry(op.invoke.level).or_default().add(dot);
            }
            if answered.context.is_some() {
                let entitled = object.clients.entry(op.invoke.client).or_default();
                entitled.shown.insert(dot);
                if let Some(superseded) = op.superseded() {
                    entitled.closed.join(&superseded);
                }
            }
        }
        self.record_client_knowledge(op, answered);
    }

    fn read_completes(&mut self, op: &Op<'a>, answered: &Answered) {
        let required = self.required.remove(&op.id).unwrap_or_default();
        let Some(context) = &answered.context else {
            return self.violation("no-context", op, "the read returned no context".to_owned());
        };
        for dot in required.iter().filter(|dot| !context.covers(*dot)) {
            let text = format!(
                "the read's context lacks {dot} of {}, which was acknowledged before the read started",
                self.writer(op, dot)
            );
            self.violation("stale", op, text);
        }
        let shown: BTreeSet<Dot> = answered.shown.iter().map(|shown| shown.dot).collect();
        for dot in shown.iter().filter(|dot| !context.covers(**dot)) {
            self.violation("no-context", op, format!("the read returned {dot}, which its context does not cover"));
        }
        let object = self.objects.entry(name(op.invoke)).or_default();
        if !object.superseded_unknown {
            let last = shown.iter().map(|dot| (dot.stamp, dot.actor)).max();
            let excused = |dot: &Dot| self.rules.lww && last > Some((dot.stamp, dot.actor));
            let gone = |dot: &Dot| context.covers(*dot) && !shown.contains(dot) && !excused(dot);
            let dropped: Vec<(Dot, u64)> = object.live.iter().map(|(&d, &w)| (d, w)).filter(|(d, _)| gone(d)).collect();
            for (dot, writer) in dropped {
                object.live.remove(&dot);
                let text = format!(
                    "the read covers {dot} of operation {writer} but omits its value, which no write superseded"
                );
                self.found.push(Violation {
                    rule: "dropped",
                    about: object_label(op.invoke),
                    op: Some(op.id),
                    detail: text,
                });
            }
        }
        self.record_client_knowledge(op, answered);
    }

    /// Records the siblings and context that a client received.
    fn record_client_knowledge(&mut self, op: &Op<'a>, answered: &Answered) {
        let Some(context) = &answered.context else { return };
        let object = self.objects.entry(name(op.invoke)).or_default();
        let entitled = object.clients.entry(op.invoke.client).or_default();
        if self.rules.lww || object.superseded_unknown {
            entitled.closed.join(context);
        }
        let writers = self.digested.dots.get(&name(op.invoke));
        for shown in &answered.shown {
            if !entitled.shown.insert(shown.dot) {
                continue;
            }
            match writers
                .and_then(|dots| dots.get(&shown.dot))
                .and_then(|writer| self.digested.ops[writer].superseded())
            {
                Some(superseded) => entitled.closed.join(&superseded),
                None => entitled.closed.join(context),
            }
        }
        for top in context.iter() {
            let known = entitled.searched.get(top.actor);
            for (&dot, writer) in self.digested.dots_between(op, known, top) {
                let writer = &self.digested.ops[writer];
                if writer.invoke.verb == Verb::Delete || writer.invoke.expires {
                    entitled.shown.insert(dot);
                    entitled.closed.join(&writer.superseded().unwrap_or_else(|| context.clone()));
                }
            }
        }
        entitled.searched.join(context);
    }

    fn writer(&self, op: &Op<'a>, dot: Dot) -> String {
        let writer = self.digested.dots.get(&name(op.invoke)).and_then(|dots| dots.get(&dot));
        writer.map_or_else(|| "an unknown operation".to_owned(), |op| format!("operation {op}"))
    }
}

impl<'a> IndexedHistory<'a> {
    /// Returns the dots of `op`'s object from `top`'s actor with timestamps in `(known, top]`.
    fn dots_between<'s>(
        &'s self,
        op: &Op<'a>,
        known: Option<Stamp>,
        top: Dot,
    ) -> impl Iterator<Item = (&'s Dot, &'s u64)> + use<'s, 'a> {
        let first = known.map_or(Stamp(0), Stamp::next);
        let range = (first <= top.stamp).then(|| Dot::new(top.actor, first)..=top);
        let dots: Option<&'s BTreeMap<Dot, u64>> = self.dots.get(&name(op.invoke));
        range.and_then(|range| dots.map(|dots| dots.range(range))).into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::super::builder::HistoryBuilder;
    use super::*;

    fn rules_broken(history: &HistoryBuilder) -> Vec<&'static str> {
        check(&history.lines(), Rules { n: 3, lww: false }).iter().map(|violation| violation.rule).collect()
    }

    #[test]
    fn accepts_sibling_creation_resolution_and_deletion() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        let y = h.put(2, "y", None);
        h.wrote(y, "b2", None, "a1 b2");
        h.get(1, "a1 b2", "a1=x b2=y");
        let z = h.put(1, "z", Some("a1 b2"));
        h.wrote(z, "a3", Some("a3 b2"), "a3 b2");
        let gone = h.delete(1, Some("a3 b2"));
        h.wrote(gone, "c4", Some("a3 b2 c4"), "a3 b2 c4");
        h.get(2, "a3 b2 c4", "");
        // A blind PUT supersedes the tombstone and inherits the dots it covered.
        let again = h.put(3, "again", None);
        h.wrote(again, "c5", Some("a3 b2 c5"), "a3 b2 c5");
        let more = h.put(3, "more", Some("a3 b2 c5"));
        h.wrote(more, "c6", Some("a3 b2 c6"), "a3 b2 c6");
        h.get(1, "a3 b2 c6", "c6=more");
        assert_eq!(rules_broken(&h), [""; 0]);
    }

    #[test]
    fn accepts_indeterminate_write_applied_late_or_never() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.info(x);
        h.get(1, "", "");
        h.get(1, "a1", "a1=x");
        let y = h.put(1, "y", Some("a1"));
        h.info(y);
        h.get(1, "a1", "a1=x");
        h.get(2, "a1 b2", "b2=y");
        assert_eq!(rules_broken(&h), [""; 0]);
    }

    #[test]
    fn rejects_read_that_misses_acknowledged_write() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", None, "a1");
        h.get(2, "", "");
        assert_eq!(rules_broken(&h), ["stale"]);
    }

    #[test]
    fn accepts_stale_concurrent_and_non_overlapping_reads() {
        let h = HistoryBuilder::default();
        let x = h.put_at(1, "x", None, 1);
        let early = h.get_at(2, 3);
        h.wrote(x, "a1", None, "a1");
        h.get(2, "", "");
        h.read(early, "", "");
        assert_eq!(rules_broken(&h), [""; 0], "W = 1 and R = 2 do not overlap; R = 3 began before");
    }

    #[test]
    fn rejects_silently_dropped_sibling() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        let y = h.put(2, "y", None);
        h.wrote(x, "a1", None, "a1");
        h.wrote(y, "b1", None, "a1 b1");
        h.get(3, "a1 b1", "b1=y");
        assert_eq!(rules_broken(&h), ["dropped"]);
    }

    #[test]
    fn rejects_dropping_observed_indeterminate_write() {
        let h = HistoryBuilder::default();
        h.info(h.put(1, "x", None));
        h.get(2, "a1", "a1=x");
        h.get(2, "a1", "");
        assert_eq!(rules_broken(&h), ["dropped"]);
    }

    #[test]
    fn rejects_value_dropped_after_failed_delete() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        h.fail(h.delete(1, Some("a1")));
        h.get(2, "a1", "");
        assert_eq!(rules_broken(&h), ["dropped"]);
    }

    /// If a PUT returns the object's full context, the client's next write supersedes a sibling it never saw.
    #[test]
    fn rejects_context_covering_unseen_sibling() {
        let h = HistoryBuilder::default();
        let y = h.put(2, "y", None);
        h.wrote(y, "a1", Some("a1"), "a1");
        let x = h.put(1, "x", None);
        h.wrote(x, "a2", Some("a2"), "a2");
        let z = h.put(1, "z", Some("a2"));
        h.wrote(z, "a3", Some("a3"), "a3");
        h.get(2, "a3", "a3=z");
        assert_eq!(rules_broken(&h), ["not-shown"], "seeing a2 must not imply having seen a1 from the same actor");
    }

    #[test]
    fn rejects_context_issued_to_another_client() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        let y = h.put(2, "y", Some("a1"));
        h.wrote(y, "b2", Some("a1 b2"), "a1 b2");
        assert_eq!(rules_broken(&h), ["not-shown"]);
    }

    #[test]
    fn blind_delete_removes_only_observed_siblings() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        let y = h.put(1, "y", None);
        h.wrote(x, "a1", None, "a1");
        h.wrote(y, "b1", None, "b1");
        let seen_x_only = h.delete(2, None);
        h.wrote(seen_x_only, "a2", None, "a2");
        h.get(3, "a2 b1", "b1=y a2=-");
        assert_eq!(rules_broken(&h), [""; 0]);
        h.get(3, "a2 b1", "");
        assert_eq!(rules_broken(&h), ["dropped"], "the delete never saw y");
    }

    #[test]
    fn overwrite_supersedes_earlier_values_but_not_itself() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", None, "a1");
        let overwritten = h.overwrite(2, "over");
        h.wrote(overwritten, "a2", Some("a2"), "a2");
        h.get(3, "a2", "a2=over");
        assert_eq!(rules_broken(&h), [""; 0]);
        h.get(3, "a2", "");
        assert_eq!(rules_broken(&h), ["dropped"], "it does not supersede itself");
    }

    #[test]
    fn accepts_absence_of_expired_value_and_its_predecessors() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        let soon = h.expiring(1, "soon", Some("a1"));
        h.wrote(soon, "a2", Some("a2"), "a2");
        h.get(2, "a2", "");
        let next = h.put(2, "next", Some("a2"));
        h.wrote(next, "a3", Some("a3"), "a3");
        assert_eq!(rules_broken(&h), [""; 0]);
    }

    #[test]
    fn lww_may_drop_only_the_older_write() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        let y = h.put(2, "y", None);
        h.wrote(x, "a1", None, "a1");
        h.wrote(y, "b2", None, "a1 b2");
        h.get(3, "a1 b2", "b2=y");
        let lww = Rules { n: 3, lww: true };
        assert_eq!(check(&h.lines(), lww), []);
        h.get(3, "a1 b2", "a1=x");
        assert_eq!(
            check(&h.lines(), lww).iter().map(|v| v.rule).collect::<Vec<_>>(),
            ["dropped"],
            "the older write won"
        );
    }

    #[test]
    fn rejects_reused_or_duplicate_dots() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        let y = h.put(2, "y", None);
        h.wrote(x, "a1", None, "a1");
        h.wrote(y, "a1", None, "a1");
        assert!(rules_broken(&h).contains(&"dot-reused"));
        let h = HistoryBuilder::default();
        h.info(h.put(1, "x", None));
        h.get(1, "a1", "a1=x");
        h.get(1, "a1 b1", "a1=x b1=x");
        assert_eq!(rules_broken(&h), ["dot-reused"], "one write was assigned two dots");
    }

    #[test]
    fn rejects_values_that_were_never_written() {
        let h = HistoryBuilder::default();
        h.fail(h.put(1, "x", None));
        h.get(1, "a1", "a1=x");
        h.get(1, "a1 b1", "a1=x b1=y");
        h.get(1, "b2", "b2=-");
        let broken = rules_broken(&h);
        assert_eq!(broken.iter().filter(|rule| **rule == "from-nowhere").count(), 4, "{broken:?}");
    }

    #[test]
    fn rejects_context_missing_a_returned_sibling() {
        let h = HistoryBuilder::default();
        h.info(h.put(1, "x", None));
        h.get(1, "", "a1=x");
        assert_eq!(rules_broken(&h), ["no-context"]);
    }
}
