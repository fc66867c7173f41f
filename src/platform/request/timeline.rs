//! The timed steps of one request, for `explain` and the slow request log.

use std::cmp::Reverse;
use std::sync::Arc;

use serde::Serialize;

use super::{OpenSpan, RequestContext};
use crate::protocol::quorum::{Explain, Recorder, ReplicaDescription, ReplicaResult};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId, TraceId};

const MAX_RECORDED_STEPS: usize = 512;
/// Number of steps in a report, which must fit in a header. It has the longest.
const MAX_REPORTED_STEPS: usize = 24;

#[derive(Clone, Default)]
pub(crate) struct Timeline(Arc<Mutex<Recorded>>);

#[derive(Default)]
struct Recorded {
    steps: Vec<RecordedStep>,
    /// The replicas of a quorum operation, as its state machine saw them.
    quorum: Option<Box<Explain>>,
    report: Option<Box<Report>>,
}

struct RecordedStep {
    name: &'static str,
    peer: Option<StoreId>,
    began: Mono,
    ended: Option<(Mono, ReplicaResult)>,
}

/// How a request spent its time.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    #[serde(flatten)]
    pub(crate) explain: Explain,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) steps: Vec<ExplainedStep>,
}

/// A call to another node, or a wait on this one. Times count from the start of the request.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ExplainedStep {
    step: &'static str,
    node: String,
    began_us: u64,
    /// `None` if the request did not wait for its end.
    ended_us: Option<u64>,
}

impl Timeline {
    pub(crate) fn set_quorum(&self, explain: &Explain) {
        self.0.lock().quorum = Some(Box::new(explain.clone()));
    }

    /// Leaves a report for the listener that asked for it.
    pub(crate) fn set_report(&self, report: Report) {
        self.0.lock().report = Some(Box::new(report));
    }

    #[cfg(feature = "http")]
    pub(crate) fn take_report(&self) -> Option<Report> {
        self.0.lock().report.take().map(|report| *report)
    }

    /// Describes a request that node `me` served from `began` to `ended`. One that failed has no decision.
    pub(crate) fn report(
        &self,
        me: StoreId,
        began: Mono,
        ended: Mono,
        has_failed: bool,
        describe: impl Fn(StoreId) -> ReplicaDescription,
    ) -> Report {
        let recorded = self.0.lock();
        let explain = match &recorded.quorum {
            Some(explain) => Explain::clone(explain),
            None => calls_by_node(&recorded.steps, me, began, (!has_failed).then_some(ended)).explain(&describe),
        };
        let mut steps: Vec<&RecordedStep> = recorded.steps.iter().collect();
        steps.sort_by_key(|step| Reverse(step.ended.map_or(ended, |(at, _)| at).since(step.began)));
        steps.truncate(MAX_REPORTED_STEPS);
        steps.sort_by_key(|step| step.began);
        let offset = |at: Mono| at.0.saturating_sub(began.0);
        let explained = |step: &RecordedStep| ExplainedStep {
            step: step.name,
            node: describe(step.peer.unwrap_or(me)).node,
            began_us: offset(step.began),
            ended_us: step.ended.map(|(at, _)| offset(at)),
        };
        Report { explain, steps: steps.into_iter().map(explained).collect() }
    }
}

/// Gives each node one row, from its first call to its last reply. A request that called none was served by `me`.
fn calls_by_node(steps: &[RecordedStep], me: StoreId, began: Mono, decided: Option<Mono>) -> Recorder {
    let mut recorder = Recorder::without_versions(began);
    let mut answered = Vec::new();
    for (peer, step) in steps.iter().filter_map(|step| Some((step.peer?, step))) {
        recorder.sent(step.began, peer, false);
        if let Some((at, result)) = step.ended {
            recorder.answered(at, peer, result, None);
            if result == ReplicaResult::Acked {
                answered.push(peer);
            }
        }
    }
    let Some(ended) = decided else { return recorder };
    if steps.iter().all(|step| step.peer.is_none()) {
        recorder.sent(began, me, false);
        recorder.answered(ended, me, ReplicaResult::Acked, None);
        answered.push(me);
    }
    recorder.decided(ended, |store| answered.contains(&store));
    recorder
}

/// A step in progress. It appears in the current request's timeline and, if that is sampled, in its trace.
pub(crate) struct Step {
    entry: Option<(Timeline, usize)>,
    pub(crate) span: Option<Box<OpenSpan>>,
}

impl Step {
    /// Starts a step on this node.
    pub(crate) fn start(name: &'static str, now: Mono) -> Self {
        Self::in_context(RequestContext::current_timeline(), RequestContext::current_trace(), name, None, now)
    }

    pub(crate) fn in_context(
        timeline: Option<Timeline>,
        trace: Option<TraceId>,
        name: &'static str,
        peer: Option<StoreId>,
        now: Mono,
    ) -> Self {
        let entry = timeline.and_then(|timeline| {
            let mut recorded = timeline.0.lock();
            let index = Some(recorded.steps.len()).filter(|index| *index < MAX_RECORDED_STEPS)?;
            recorded.steps.push(RecordedStep { name, peer, began: now, ended: None });
            drop(recorded);
            Some((timeline, index))
        });
        Self { entry, span: OpenSpan::of_step(name, trace).map(Box::new) }
    }

    /// Ends a step on this node.
    pub(crate) fn end(self, now: Mono) {
        self.end_with(now, ReplicaResult::Acked);
    }

    pub(crate) fn end_with(self, now: Mono, result: ReplicaResult) {
        if let Some((timeline, index)) = self.entry {
            timeline.0.lock().steps[index].ended = Some((now, result));
        }
        match (self.span, result) {
            (None, _) | (_, ReplicaResult::Acked) => {}
            (Some(span), ReplicaResult::Timeout) => span.fail("timeout"),
            (Some(span), ReplicaResult::Down) => span.fail("down"),
            (Some(span), _) => span.fail("refused"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::quorum::Role;

    #[test]
    fn report_has_a_row_per_node_and_the_longest_steps() {
        let timeline = Timeline::default();
        let call =
            |peer, at| Step::in_context(Some(timeline.clone()), None, "read", Some(StoreId::from_bits(peer)), at);
        (0..100).for_each(|at| call(2, Mono(at)).end(Mono(at + 1)));
        call(3, Mono(100)).end_with(Mono(900), ReplicaResult::Timeout);
        drop(call(4, Mono(101)));
        let describe = |store: StoreId| ReplicaDescription {
            node: format!("n{}", store.bits()),
            zone: "".into(),
            role: Role::Owner,
        };
        let Report { explain, steps } = timeline.report(StoreId::from_bits(1), Mono(0), Mono(1000), false, describe);
        let rows: Vec<_> = explain.replicas.iter().map(|row| (&*row.node, row.answered_us, row.counted)).collect();
        assert_eq!(rows, [("n2", Some(100), true), ("n3", Some(900), false), ("n4", None, false)]);
        assert_eq!(explain.late, ["n4"]);
        assert_eq!(steps.len(), MAX_REPORTED_STEPS);
        let last: Vec<_> = steps.iter().rev().take(2).map(|step| (&*step.node, step.ended_us)).collect();
        assert_eq!(last, [("n4", None), ("n3", Some(900))]);

        let failed = Timeline::default().report(StoreId::from_bits(1), Mono(0), Mono(10), true, describe).explain;
        assert_eq!((failed.replicas.len(), failed.decided_us), (0, None));
    }
}
