//! History checkers, used for both simulated and real clusters. They are linear in the length of a history.
//!
//! - [`lost`]: no acknowledged write is lost, and no deleted or unwritten value appears (I-ACK, I-DELETE).
//! - [`overlap`]: reads see acknowledged writes (I-OVERLAP), siblings vanish only when superseded (I-CONCUR), and
//!   contexts cover only versions that the client saw.
//! - [`mono`]: quorum reads are monotonic (I-MONO).
//! - [`session`]: per-client session guarantees hold (I-SESSION).
//! - [`converge`]: all replicas store the same bytes (I-CONVERGE).
//! - `exemptions`: exempts stale reads caused by an undetected rollback, the only injected fault that read guarantees do
//!   not survive.
//! - [`collected`]: adjusts histories for tombstone GC and detects resurrected values.
//!
//! Each rule is tested on both valid and invalid histories, to show that it can fail.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use super::history::{Answered, Event, Invoke, Line, Shown, Verb};
use crate::protocol::causality::{Dot, VersionVector, decode_object};
use crate::protocol::types::Stamp;

pub mod collected;
pub(crate) mod exemptions;
pub mod lost;
pub mod mono;
pub mod overlap;
pub mod session;

/// Violation of a guarantee, found by a checker.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Violation {
    /// Short, fixed name of the violated rule.
    pub rule: &'static str,
    /// Subject of the violation, usually `bucket/key`.
    pub about: String,
    /// Operation that revealed the violation, if any.
    pub op: Option<u64>,
    /// Human-readable description.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.about)?;
        if let Some(op) = self.op {
            write!(f, ", operation {op}")?;
        }
        write!(f, ": {}", self.detail)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum OpOutcome {
    Ok(Answered),
    Failed,
    /// Indeterminate: the operation ended with `info` or never completed.
    Open,
}

/// An operation's invocation paired with its outcome.
struct Op<'a> {
    id: u64,
    invoke: &'a Invoke,
    end: OpOutcome,
    /// The write's dot, taken from its response or from another response that returned its value.
    dot: Option<Dot>,
}

impl Op<'_> {
    fn is_write(&self) -> bool {
        self.invoke.verb != Verb::Get
    }

    /// Returns whether the operation may have been applied.
    fn attempted(&self) -> bool {
        self.end != OpOutcome::Failed
    }

    fn answered(&self) -> Option<&Answered> {
        if let OpOutcome::Ok(answered) = &self.end { Some(answered) } else { None }
    }

    /// Returns whether this is a blind delete or overwrite, which supersedes all siblings that its coordinator sees.
    fn supersedes_seen(&self) -> bool {
        self.invoke.context.is_none() && (self.invoke.verb == Verb::Delete || self.invoke.overwrite)
    }

    /// Returns the dots this write superseded (its context, or its coordinator's view), or `None` if unknown.
    fn superseded(&self) -> Option<VersionVector> {
        if let Some(context) = &self.invoke.context {
            return Some(context.clone());
        }
        if !self.supersedes_seen() {
            return Some(VersionVector::new());
        }
        let dot = self.dot?;
        let seen = self.answered()?.seen.as_ref()?;
        Some(without(seen, dot))
    }
}

/// Removes `dot` from `vector`. An entry covers all earlier timestamps, so the entry is decremented.
fn without(vector: &VersionVector, dot: Dot) -> VersionVector {
    let step_back = |entry: Dot| if entry == dot { Dot::new(dot.actor, Stamp(dot.stamp.0 - 1)) } else { entry };
    vector.iter().filter(|entry| *entry != dot || dot.stamp.0 > 0).map(step_back).collect()
}

/// The name of an object in a history.
type Name<'a> = (&'a str, &'a str);

fn name(invoke: &Invoke) -> Name<'_> {
    (&invoke.bucket, &invoke.key)
}

fn object_label(invoke: &Invoke) -> String {
    format!("{}/{}", invoke.bucket, invoke.key)
}

/// History indexed by operation number, with each dot attributed to a write.
struct IndexedHistory<'a> {
    ops: BTreeMap<u64, Op<'a>>,
    /// Operation that created each dot, per object.
    dots: BTreeMap<Name<'a>, BTreeMap<Dot, u64>>,
    /// Deletes whose dot is unknown, per object.
    open_deletes: BTreeMap<Name<'a>, Vec<u64>>,
    violations: Vec<Violation>,
}

impl<'a> IndexedHistory<'a> {
    /// Pairs invocations with outcomes and attributes the dots. Records the violations found on the way: `dot-reused`
    /// (dots must be unique per key), `from-nowhere` (a value that was never written, or whose write definitely failed)
    /// and `value-reused` (the workload's values are not unique).
    fn new(lines: &'a [Line]) -> Self {
        let mut this =
            Self { ops: BTreeMap::new(), dots: BTreeMap::new(), open_deletes: BTreeMap::new(), violations: Vec::new() };
        let mut values: BTreeMap<(Name<'a>, &'a str), u64> = BTreeMap::new();
        for line in lines {
            match &line.event {
                Event::Invoke(invoke) => {
                    this.ops.insert(line.op, Op { id: line.op, invoke, end: OpOutcome::Open, dot: None });
                    if let Some(value) = &invoke.value
                        && let Some(other) = values.insert((name(invoke), value), line.op)
                    {
                        let detail = format!(
                            "{value:?} was also written by operation {other}; the checker requires unique \
                             values"
                        );
                        this.violation("value-reused", invoke, line.op, detail);
                    }
                }
                Event::Ok(answered) => this.end(line.op, OpOutcome::Ok(answered.clone())),
                Event::Fail { .. } => this.end(line.op, OpOutcome::Failed),
                Event::Info { .. } => this.end(line.op, OpOutcome::Open),
            }
        }
        this.attribute_dots(&values);
        this
    }

    fn end(&mut self, op: u64, end: OpOutcome) {
        if let Some(op) = self.ops.get_mut(&op) {
            op.end = end;
        }
    }

    fn violation(&mut self, rule: &'static str, invoke: &Invoke, op: u64, detail: String) {
        self.violations.push(Violation { rule, about: object_label(invoke), op: Some(op), detail });
    }

    fn attribute_dots(&mut self, values: &BTreeMap<(Name<'a>, &'a str), u64>) {
        let reported: Vec<(u64, Dot)> =
            self.ops.values().filter(|op| op.is_write()).filter_map(|op| Some((op.id, op.answered()?.dot?))).collect();
        reported.into_iter().for_each(|(op, dot)| self.attribute_dot(op, dot, op));
        for op in self.ops.values() {
            if op.invoke.verb == Verb::Delete && op.attempted() && op.dot.is_none() {
                self.open_deletes.entry(name(op.invoke)).or_default().push(op.id);
            }
        }
        let shown: Vec<(u64, Shown)> = self
            .ops
            .values()
            .flat_map(|op| op.answered().into_iter().flat_map(|a| a.shown.iter().map(|shown| (op.id, shown.clone()))))
            .collect();
        for (by, Shown { dot, value }) in shown {
            let invoke = self.ops[&by].invoke;
            match value {
                Some(value) => match values.get(&(name(invoke), value.as_str())).copied() {
                    Some(writer) if self.ops[&writer].attempted() => self.attribute_dot(writer, dot, by),
                    Some(writer) => {
                        let detail = format!(
                            "{value:?} at {dot} was returned, but its write (operation {writer}) definitely failed"
                        );
                        self.violation("from-nowhere", invoke, by, detail);
                    }
                    None => self.violation(
                        "from-nowhere",
                        invoke,
                        by,
                        format!("{value:?} at {dot} was returned but never written"),
                    ),
                },
                None => self.attribute_tombstone(dot, by),
            }
        }
    }

    /// Attributes `dot` to `writer`, based on the response to operation `by`.
    fn attribute_dot(&mut self, writer: u64, dot: Dot, by: u64) {
        let invoke = self.ops[&writer].invoke;
        let owner = *self.dots.entry(name(invoke)).or_default().entry(dot).or_insert(writer);
        let known = self.ops.get_mut(&writer).map(|op| *op.dot.get_or_insert(dot));
        if owner != writer {
            let detail = format!("{dot} was assigned to both operation {owner} and operation {writer}");
            self.violation("dot-reused", invoke, by, detail);
        } else if known != Some(dot) {
            self.violation(
                "dot-reused",
                invoke,
                by,
                format!("operation {writer} was assigned two dots: {known:?} and {dot}"),
            );
        }
    }

    /// Attributes a returned tombstone to an acknowledged or indeterminate delete.
    fn attribute_tombstone(&mut self, dot: Dot, by: u64) {
        let invoke = self.ops[&by].invoke;
        let known = self.dots.get(&name(invoke)).and_then(|dots| dots.get(&dot)).copied();
        match known.map(|op| self.ops[&op].invoke.verb) {
            Some(Verb::Delete) => {}
            Some(_) => self.violation("dot-reused", invoke, by, format!("{dot} is a value and a tombstone")),
            None => {
                let open = self.open_deletes.get(&name(invoke)).into_iter().flatten().copied();
                let mut open = open.filter(|op| self.ops[op].dot.is_none());
                match (open.next(), open.next()) {
                    (None, _) => {
                        self.violation("from-nowhere", invoke, by, format!("tombstone {dot} matches no delete"))
                    }
                    (Some(only), None) => self.attribute_dot(only, dot, by),
                    // Several deletes could have created it, so leave it unattributed.
                    (Some(_), Some(_)) => {}
                }
            }
        }
    }
}

/// Checks that all replicas of each key store identical bytes (I-CONVERGE). `dumps` has each node's records, and
/// `owners` returns the expected number of copies of a key.
#[must_use]
pub fn converge(
    dumps: &BTreeMap<String, BTreeMap<Vec<u8>, Vec<u8>>>,
    owners: impl Fn(&[u8]) -> usize,
) -> Vec<Violation> {
    let mut copies: BTreeMap<&[u8], Vec<(&str, &[u8])>> = BTreeMap::new();
    for (node, dump) in dumps {
        for (key, record) in dump {
            copies.entry(key).or_default().push((node, record));
        }
    }
    let mut violations = Vec::new();
    for (key, copies) in copies {
        let violation = |rule, detail| Violation { rule, about: key.escape_ascii().to_string(), op: None, detail };
        let (first, record) = copies[0];
        if let Some((other, bytes)) = copies.iter().find(|(_, bytes)| *bytes != record) {
            let show = |bytes: &[u8]| match decode_object(Bytes::copy_from_slice(bytes)) {
                Ok(object) => format!("{object:?}"),
                Err(error) => error.to_string(),
            };
            let one = show(record);
            let two = show(bytes);
            violations
                .push(violation("diverged", format!("{first} and {other} store different objects: {one}, {two}")));
        }
        let owners = owners(key);
        if copies.len() != owners {
            violations
                .push(violation("copies", format!("key is stored on {} replicas, expected {owners}", copies.len())));
        }
    }
    violations
}

/// Builder for test histories. `a1` is the dot of actor 0xa at timestamp 1, `"a1 b2"` is a version vector, and `"a1=x
/// b2=-"` lists returned siblings (`-` is a tombstone).
#[cfg(test)]
pub(super) mod builder {
    use super::super::history::{Answered, Event, Invoke, Line, Recorder, Shown, Verb, parse_dot};
    use crate::protocol::causality::{Dot, VersionVector};

    pub(crate) fn dot(text: &str) -> Dot {
        let (actor, stamp) = text.split_at(1);
        parse_dot(&format!("{actor}@{stamp}")).unwrap()
    }

    pub(crate) fn vector(text: &str) -> VersionVector {
        text.split_whitespace().map(dot).collect()
    }

    #[derive(Default)]
    pub(crate) struct HistoryBuilder(Recorder, std::cell::Cell<u64>);

    impl HistoryBuilder {
        /// Sets the time of subsequent events.
        pub(crate) fn at(&self, time: u64) {
            self.1.set(time);
        }

        fn invoke(&self, client: u32, verb: Verb, level: u8, context: Option<&str>) -> Invoke {
            let bucket = "b".to_owned();
            let key = "k".to_owned();
            let context = context.map(vector);
            Invoke {
                client,
                node: 0,
                bucket,
                key,
                verb,
                level,
                value: None,
                context,
                overwrite: false,
                expires: false,
                last: false,
            }
        }

        /// Starts a PUT at W = 2.
        pub(crate) fn put(&self, client: u32, value: &str, context: Option<&str>) -> u64 {
            self.put_at(client, value, context, 2)
        }

        pub(crate) fn put_at(&self, client: u32, value: &str, context: Option<&str>, w: u8) -> u64 {
            let invoke = self.invoke(client, Verb::Put, w, context);
            self.0.invoke(self.1.get(), Invoke { value: Some(value.to_owned()), ..invoke })
        }

        pub(crate) fn overwrite(&self, client: u32, value: &str) -> u64 {
            let invoke = self.invoke(client, Verb::Put, 2, None);
            self.0.invoke(self.1.get(), Invoke { value: Some(value.to_owned()), overwrite: true, ..invoke })
        }

        pub(crate) fn expiring(&self, client: u32, value: &str, context: Option<&str>) -> u64 {
            let invoke = self.invoke(client, Verb::Put, 2, context);
            self.0.invoke(self.1.get(), Invoke { value: Some(value.to_owned()), expires: true, ..invoke })
        }

        pub(crate) fn delete(&self, client: u32, context: Option<&str>) -> u64 {
            self.0.invoke(self.1.get(), self.invoke(client, Verb::Delete, 2, context))
        }

        /// Completes a write with its dot, the context returned to the client and the object's full version vector.
        pub(crate) fn wrote(&self, op: u64, dot_text: &str, context: Option<&str>, seen: &str) {
            let context = context.map(vector);
            let seen = Some(vector(seen));
            self.0.end(
                self.1.get(),
                op,
                Event::Ok(Answered { dot: Some(dot(dot_text)), context, seen, shown: Vec::new() }),
            );
        }

        pub(crate) fn fail(&self, op: u64) {
            self.0.end(self.1.get(), op, Event::Fail { error: "refused".to_owned() });
        }

        pub(crate) fn info(&self, op: u64) {
            self.0.end(self.1.get(), op, Event::Info { error: "no answer in time".to_owned() });
        }

        pub(crate) fn get_at(&self, client: u32, r: u8) -> u64 {
            self.0.invoke(self.1.get(), self.invoke(client, Verb::Get, r, None))
        }

        /// Records a completed GET at R = 2.
        pub(crate) fn get(&self, client: u32, context: &str, shown: &str) {
            self.read(self.get_at(client, 2), context, shown);
        }

        /// Records a completed final read.
        pub(crate) fn last(&self, context: &str, shown: &str) {
            let op = self.0.invoke(self.1.get(), Invoke { last: true, ..self.invoke(99, Verb::Get, 3, None) });
            self.read(op, context, shown);
        }

        /// Starts a final read.
        pub(crate) fn start_final_read(&self) -> u64 {
            self.0.invoke(self.1.get(), Invoke { last: true, ..self.invoke(99, Verb::Get, 3, None) })
        }

        pub(crate) fn read(&self, op: u64, context: &str, shown: &str) {
            let shown = shown.split_whitespace().map(|pair| pair.split_once('=').unwrap());
            let value = |value: &str| (value != "-").then(|| value.to_owned());
            let shown = shown.map(|(dot_text, v)| Shown { dot: dot(dot_text), value: value(v) }).collect();
            let seen = Some(vector(context));
            let context = Some(vector(context));
            self.0.end(self.1.get(), op, Event::Ok(Answered { dot: None, context, seen, shown }));
        }

        pub(crate) fn lines(&self) -> Vec<Line> {
            self.0.lines()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_converge_when_all_hold_the_same_bytes() {
        let dump = |value: &str| BTreeMap::from([(b"k".to_vec(), value.as_bytes().to_vec())]);
        let mut dumps = BTreeMap::from([("a".to_owned(), dump("v")), ("b".to_owned(), dump("v"))]);
        assert_eq!(converge(&dumps, |_| 2), []);
        dumps.insert("b".to_owned(), dump("w"));
        assert_eq!(converge(&dumps, |_| 2)[0].rule, "diverged");
        dumps.insert("b".to_owned(), BTreeMap::new());
        assert_eq!(converge(&dumps, |_| 2)[0].rule, "copies");
    }
}
