//! Checker support for clusters that run tombstone GC.
//!
//! GC removes deleted objects with their contexts, and prunes old version-vector entries. A later read can therefore
//! correctly return a context that covers less than was acknowledged.
//!
//! [`restore_collected_dots`] adds the dots that GC may have removed, so that the other checkers still apply. Every
//! context regains the dots superseded by the writes it covers. Responses also regain each delete or expiring write
//! that started at least `linger` earlier, and the dots it superseded, unless that would cover a value that was never
//! superseded. This hides resurrections from the other checkers, so [`check`] enforces one more rule:
//!
//! | Rule | Requirement |
//! |---|---|
//! | `returned` | With R + W > N, a read that starts after a write was acknowledged returns no value that the write superseded |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{IndexedHistory, Name, Violation, name, object_label};
use crate::protocol::causality::{Dot, VersionVector};
use crate::protocol::types::whole_micros;
use crate::sim::history::{Event, Line, Verb};

/// Per-object state accumulated while scanning the history.
#[derive(Default)]
struct Object {
    /// Dots superseded by writes that may have been applied.
    excused: VersionVector,
    /// Start time of each delete and the dots collected with it (`None` if unknown).
    deletes: Vec<(u64, Option<VersionVector>)>,
    /// Start times of deletes whose dot is unknown.
    open: Vec<u64>,
    /// Dots seen in responses but not attributed to a write, with the time first seen. Assumed to belong to those
    /// deletes.
    unknown: BTreeMap<Dot, u64>,
}

/// The "supersedes" relation between the writes to one object.
struct Supersedes<'a> {
    digested: &'a IndexedHistory<'a>,
    name: Name<'a>,
    /// Whether the bucket is last-write-wins.
    lww: bool,
    /// The writes that had begun.
    before: &'a BTreeSet<u64>,
}

impl Supersedes<'_> {
    /// Extends `context` with all dots that its writes superseded, transitively.
    fn add_superseded(&self, context: &mut VersionVector) {
        let Some(dots) = self.digested.dots.get(&self.name) else { return };
        let started = || dots.iter().filter(|(_, op)| self.before.contains(op));
        let mut open: Vec<(&Dot, &u64)> = started().collect();
        loop {
            let (covered, others): (Vec<_>, Vec<_>) = open.iter().copied().partition(|(dot, _)| context.covers(**dot));
            for (covered, op) in &covered {
                match self.digested.ops[op].superseded() {
                    Some(superseded) => context.join(&superseded),
                    // A dot's timestamp exceeds that of every dot its coordinator saw.
                    None => {
                        started().filter(|(dot, _)| dot.stamp < covered.stamp).for_each(|(dot, _)| context.add(*dot))
                    }
                }
            }
            if self.lww
                && let Some(last) = covered.iter().map(|(dot, _)| (dot.stamp, dot.actor)).max()
            {
                let lost = started().filter(|(dot, _)| (dot.stamp, dot.actor) < last);
                lost.for_each(|(dot, _)| context.add(*dot));
            }
            if covered.is_empty() {
                return;
            }
            open = others;
        }
    }
}

impl Object {
    fn record_unattributed_dots<'a>(
        &mut self,
        at: u64,
        vectors: impl Iterator<Item = &'a VersionVector>,
        known: Option<&BTreeMap<Dot, u64>>,
    ) {
        let minted = |dot: &Dot| known.is_some_and(|known| known.contains_key(dot));
        for dot in vectors.flat_map(VersionVector::iter).filter(|dot| !minted(dot)) {
            self.unknown.entry(dot).or_insert(at);
        }
    }

    /// Adds the dots that GC may have removed by time `at`. `before` lists the writes started by then.
    fn add_collected_dots(
        &self,
        context: &mut VersionVector,
        at: u64,
        linger: u64,
        digested: &IndexedHistory<'_>,
        name: Name<'_>,
        before: &BTreeSet<u64>,
    ) {
        let dots = digested.dots.get(&name);
        let values = || dots.into_iter().flatten().filter(|(_, op)| digested.ops[op].invoke.verb == Verb::Put);
        let lingered = |started_at: &u64| started_at.saturating_add(linger) <= at;
        for (_, gone) in self.deletes.iter().filter(|(started_at, _)| lingered(started_at)) {
            match gone {
                Some(gone) => {
                    let kept = |dot: &Dot| gone.covers(*dot) && !context.covers(*dot) && !self.excused.covers(*dot);
                    if !values().any(|(dot, _)| kept(dot)) {
                        context.join(gone);
                    }
                }
                None => {
                    let all = dots.into_iter().flatten().filter(|(_, id)| before.contains(id));
                    all.for_each(|(dot, _)| context.add(*dot));
                }
            }
        }
        let any = self.open.iter().any(lingered);
        for (unknown, _) in self.unknown.iter().filter(|(_, acked_at)| any || lingered(acked_at)) {
            let below = |dot: &Dot| dot.actor == unknown.actor && dot.stamp <= unknown.stamp;
            let kept = |dot: &Dot| below(dot) && !context.covers(*dot) && !self.excused.covers(*dot);
            if !values().any(|(dot, _)| kept(dot)) {
                context.add(*unknown);
            }
        }
    }
}

/// Returns the history with the dots that GC may have removed added back to its contexts. `lww` names the
/// last-write-wins bucket, if any.
#[must_use]
pub fn restore_collected_dots(lines: &[Line], linger: Duration, lww: Option<&str>) -> Vec<Line> {
    let digested = IndexedHistory::new(lines);
    let linger = whole_micros(linger);
    let mut objects: BTreeMap<Name<'_>, Object> = BTreeMap::new();
    let mut started: BTreeMap<Name<'_>, Vec<u64>> = BTreeMap::new();
    let mut lines = lines.to_vec();
    for line in &mut lines {
        let Some(op) = digested.ops.get(&line.op) else { continue };
        let name = name(op.invoke);
        let object = objects.entry(name).or_default();
        // The state that a write built on may also have been garbage-collected.
        let before: BTreeSet<u64> = started.get(&name).into_iter().flatten().copied().collect();
        let past = Supersedes { digested: &digested, name, lww: lww == Some(name.0), before: &before };
        match &mut line.event {
            Event::Invoke(invoke) if op.is_write() && op.attempted() => {
                invoke.context.iter_mut().for_each(|context| past.add_superseded(context));
                started.entry(name).or_default().push(op.id);
                let superseded = op.superseded();
                object.excused.join(superseded.as_ref().unwrap_or(&VersionVector::new()));
                if op.invoke.verb == Verb::Delete || op.invoke.expires {
                    let including_own = superseded.map(|mut all| {
                        op.dot.into_iter().for_each(|dot| all.add(dot));
                        all
                    });
                    object.deletes.push((line.at, including_own));
                    if op.dot.is_none() {
                        object.open.push(line.at);
                    }
                }
            }
            Event::Ok(answered) => {
                let seen = if op.is_write() { answered.seen.as_mut() } else { None };
                let reported: Vec<VersionVector> = answered.context.iter().chain(seen.as_deref()).cloned().collect();
                for vector in answered.context.iter_mut().chain(seen) {
                    past.add_superseded(vector);
                    object.add_collected_dots(vector, line.at, linger, &digested, name, &before);
                    past.add_superseded(vector);
                }
                object.record_unattributed_dots(line.at, reported.iter(), digested.dots.get(&name));
            }
            _ => {}
        }
    }
    lines
}

/// Checks the `returned` rule for buckets with `n` replicas.
#[must_use]
pub fn check(lines: &[Line], n: u8) -> Vec<Violation> {
    let digested = IndexedHistory::new(lines);
    // `gone`: dots superseded by acknowledged writes, per W. `forbidden`: dots that each read must not return.
    let mut gone: BTreeMap<Name<'_>, BTreeMap<u8, VersionVector>> = BTreeMap::new();
    let mut forbidden: BTreeMap<u64, VersionVector> = BTreeMap::new();
    let mut violations = Vec::new();
    for line in lines {
        let Some(op) = digested.ops.get(&line.op) else { continue };
        match &line.event {
            Event::Invoke(_) if !op.is_write() => {
                let mut all = VersionVector::new();
                let meets = |w: u8| u16::from(w) + u16::from(op.invoke.level) > u16::from(n);
                let met = gone.get(&name(op.invoke)).into_iter().flatten().filter(|(w, _)| meets(**w));
                met.for_each(|(_, superseded)| all.join(superseded));
                forbidden.insert(op.id, all);
            }
            Event::Ok(_) if op.is_write() => {
                if let Some(superseded) = op.superseded() {
                    gone.entry(name(op.invoke)).or_default().entry(op.invoke.level).or_default().join(&superseded);
                }
            }
            Event::Ok(answered) if !op.is_write() => {
                let forbidden = forbidden.remove(&op.id).unwrap_or_default();
                let live = answered.shown.iter().filter(|shown| shown.value.is_some());
                for shown in live.filter(|shown| forbidden.covers(shown.dot)) {
                    let detail = format!(
                        "read returned {} = {:?}, which an earlier acknowledged write superseded",
                        shown.dot, shown.value
                    );
                    violations.push(Violation {
                        rule: "returned",
                        about: object_label(op.invoke),
                        op: Some(op.id),
                        detail,
                    });
                }
            }
            _ => {}
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::builder::HistoryBuilder;
    use super::super::{mono, overlap};
    use super::*;

    fn violated_rules(history: &HistoryBuilder, linger: Duration) -> Vec<&'static str> {
        let lines = history.lines();
        let covered = restore_collected_dots(&lines, linger, None);
        let mut found = check(&lines, 3);
        found.extend(overlap::check(&covered, overlap::Rules { n: 3, lww: false }));
        found.extend(mono::check(&covered, 3));
        found.into_iter().map(|violation| violation.rule).collect()
    }

    /// Builds a history that writes, reads, deletes and rereads one value.
    fn deleted() -> HistoryBuilder {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        h.get(1, "a1", "a1=x");
        let gone = h.delete(1, Some("a1"));
        h.wrote(gone, "a2", Some("a2"), "a2");
        h.get(1, "a2", "");
        h
    }

    #[test]
    fn accepts_gc_after_grace_period() {
        let h = deleted();
        h.get(2, "", "");
        let again = h.put(2, "y", None);
        h.wrote(again, "b3", Some("b3"), "b3");
        h.get(1, "b3", "b3=y");
        assert_eq!(violated_rules(&h, Duration::ZERO), [""; 0]);
    }

    #[test]
    fn accepts_write_to_collected_key() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        h.get(2, "a1", "a1=x");
        let gone = h.delete(2, Some("a1"));
        h.wrote(gone, "b2", Some("a1 b2"), "a1 b2");
        let again = h.put(3, "y", None);
        h.wrote(again, "a3", Some("a3"), "a3");
        let more = h.put(3, "z", Some("a3"));
        h.wrote(more, "a4", Some("a4"), "a4");
        assert_eq!(violated_rules(&h, Duration::ZERO), [""; 0]);
        assert_eq!(violated_rules(&h, Duration::from_secs(3600)), ["not-shown"]);
    }

    #[test]
    fn accepts_gc_of_observed_indeterminate_delete() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        h.info(h.delete(1, Some("a1")));
        h.get(2, "a2", "");
        h.get(2, "", "");
        assert_eq!(violated_rules(&h, Duration::ZERO), [""; 0]);
        assert_eq!(violated_rules(&h, Duration::from_secs(3600)), ["stale", "went-back"]);
    }

    #[test]
    fn accepts_pruning_of_superseded_entries() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        let y = h.put(1, "y", Some("a1"));
        h.wrote(y, "b2", Some("a1 b2"), "a1 b2");
        let z = h.put(1, "z", Some("a1 b2"));
        h.wrote(z, "c3", Some("a1 b2 c3"), "a1 b2 c3");
        h.get(2, "c3", "c3=z");
        assert_eq!(violated_rules(&h, Duration::from_secs(3600)), [""; 0], "z implies all pruned dots");
    }

    #[test]
    fn rejects_pruning_of_live_entry() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        let y = h.put(2, "y", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        h.wrote(y, "b2", None, "a1 b2");
        h.get(2, "b2", "b2=y");
        assert_eq!(violated_rules(&h, Duration::ZERO), ["stale"], "x was never superseded");
    }

    #[test]
    fn accepts_pruning_of_lww_loser() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        let y = h.put(2, "y", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        h.wrote(y, "b2", None, "a1 b2");
        h.get(2, "b2", "b2=y");
        let verdict_for = |lww| {
            overlap::check(&restore_collected_dots(&h.lines(), Duration::ZERO, lww), overlap::Rules { n: 3, lww: true })
        };
        assert_eq!((verdict_for(Some("b")).len(), verdict_for(None).len()), (0, 1));
    }

    #[test]
    fn rejects_live_value_collected_with_indeterminate_delete() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        h.info(h.delete(2, Some("b1")));
        h.get(2, "a2 b1", "a1=x");
        h.get(2, "", "");
        assert_eq!(
            violated_rules(&h, Duration::ZERO),
            ["stale", "went-back"],
            "x was never superseded, though a2 is above it"
        );
    }

    #[test]
    fn rejects_gc_before_grace_period() {
        let h = deleted();
        h.get(2, "", "");
        assert_eq!(violated_rules(&h, Duration::from_secs(3600)), ["stale", "went-back"]);
    }

    #[test]
    fn rejects_resurrected_deleted_value() {
        let h = deleted();
        h.get(2, "a1", "a1=x");
        assert_eq!(violated_rules(&h, Duration::ZERO), ["returned"]);
    }

    #[test]
    fn rejects_resurrected_overwritten_value() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        let y = h.put(1, "y", Some("a1"));
        h.wrote(y, "b2", Some("a1 b2"), "a1 b2");
        h.get(2, "a1 b2", "a1=x b2=y");
        assert_eq!(violated_rules(&h, Duration::ZERO), ["returned"]);
    }

    #[test]
    fn rejects_live_sibling_collected_with_tombstone() {
        let h = HistoryBuilder::default();
        let x = h.put(1, "x", None);
        let y = h.put(2, "y", None);
        h.wrote(x, "a1", Some("a1"), "a1");
        h.wrote(y, "b1", None, "a1 b1");
        let gone = h.delete(1, Some("a1"));
        h.wrote(gone, "a2", None, "a2 b1");
        h.get(2, "", "");
        assert_eq!(violated_rules(&h, Duration::ZERO), ["stale"], "y was never superseded");
    }
}
