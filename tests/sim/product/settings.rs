//! Checks that an acknowledged setting is in force (I-IN-FORCE).
//!
//! An operator at each node keeps giving one bucket a new `ttl`, or deletes it. Each write's expiry shows which of
//! their changes its node has used.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::admin::{Precondition, PurgeOptions};
use quorate::options::WriteOptions;
use quorate::sim::faults::SimFault;
use quorate::sim::time::START;
use quorate::{Level, Outcome};
use serde_json::json;

use super::check::{Rule, Violation};
use super::clients::KEYS;
use super::coverage::Event;
use super::history::Call;
use super::overlap::cuts_of;
use super::plan::{BucketPlan, Kind, LENGTH, MS};
use super::run::{BucketRun, Run};
use crate::harness::SECOND;
use crate::sweep::{pick, up_to};

const DAY_MS: u64 = 86_400_000;

#[derive(Debug)]
struct Change {
    call: Call,
    /// The new `ttl`, or `None` for a delete.
    days: Option<u64>,
    waits_for: Vec<String>,
}

#[derive(Debug)]
struct Probe {
    call: Call,
    days: Option<u64>,
    /// The time at which the node started, if that was just now and it could reach a majority.
    started: Option<u64>,
}

struct Workload<'a> {
    bucket: BucketRun<'a>,
    start: u64,
    changes: RefCell<Vec<Change>>,
    probes: RefCell<Vec<Probe>>,
}

/// Runs beside the faults, and returns the first violation.
pub(super) async fn run(run: &Run<'_>) -> Option<Violation> {
    let until = run.plan.changes_settings_until?;
    let plan = BucketPlan::plain(Kind::Siblings);
    let workload = Workload {
        bucket: BucketRun::new(run, &plan),
        start: run.cluster.time().now(),
        changes: RefCell::default(),
        probes: RefCell::default(),
    };
    let operators = join_all((0..run.plan.nodes).map(|machine| workload.change_repeatedly(machine, until)));
    tokio::join!(operators, workload.probe_repeatedly(), workload.probe_starting_nodes());
    workload.probes.borrow().iter().find_map(|probe| workload.check(probe))
}

impl Workload<'_> {
    fn micros(&self, since_start: Duration) -> u64 {
        self.start + since_start.as_micros() as u64
    }

    fn is_before(&self, since_start: Duration) -> bool {
        self.bucket.run.cluster.time().now() < self.micros(since_start)
    }

    async fn change_repeatedly(&self, machine: usize, until: Duration) {
        let BucketRun { run, plan, .. } = &self.bucket;
        while self.is_before(until) {
            run.cluster.time().sleep(up_to(run.entropy, 2 * SECOND)).await;
            let mut call = self.bucket.begin(machine);
            let exists = self.bucket.view(call.machine).is_some_and(|view| view.configured);
            let index = self.changes.borrow().len();
            let days = (!exists || run.entropy.chance(0.7)).then_some(index as u64 + 1);
            self.changes.borrow_mut().push(Change { call, days, waits_for: Vec::new() });
            let guard = Precondition { matches: exists.then(|| "*".into()), absent: false };
            let delete = PurgeOptions::default().delete_settings(true).ignore_unreachable(true);
            let sent = self.bucket.send(&mut call, async |_, node| {
                let Some(days) = days else {
                    return node.purge_bucket_with(plan.name.clone(), delete, guard, 10 * SECOND).await;
                };
                let spec = serde_json::from_value(json!({"ttl": format!("{days}d")})).unwrap();
                node.set_bucket(plan.name.clone(), spec, guard, 10 * SECOND).await.map(|(details, _)| details)
            });
            let waits_for = sent.await.map(|details| details.view.waits_for).unwrap_or_default();
            self.changes.borrow_mut()[index] = Change { call, days, waits_for };
            self.probe((machine + 1) % run.plan.nodes, None).await;
        }
    }

    async fn probe_repeatedly(&self) {
        let run = self.bucket.run;
        while self.is_before(LENGTH + SECOND) {
            run.pause().await;
            self.probe(run.any_machine(), None).await;
        }
    }

    async fn probe_starting_nodes(&self) {
        let Run { cluster, plan, .. } = self.bucket.run;
        for event in &plan.schedule.events {
            let SimFault::Restart { node } = event.fault else { continue };
            cluster.time().until(self.micros(event.at)).await;
            let until = event.at + 3 * SECOND;
            let cuts = cuts_of(&plan.schedule.events, node);
            let is_cut = cuts.iter().any(|(from, to)| *from < until && event.at <= *to);
            let has_next_fault = plan.schedule.events.iter().any(|next| next.at > event.at && next.at < until);
            let started = (!is_cut && !has_next_fault).then(|| self.micros(event.at));
            while self.is_before(until) && self.probe(node, started).await == Outcome::NotApplied {
                cluster.time().sleep(MS).await;
            }
        }
    }

    async fn probe(&self, machine: usize, started: Option<u64>) -> Outcome {
        let mut call = self.bucket.begin(machine);
        let id = self.bucket.id(pick(self.bucket.run.entropy, &KEYS));
        let options = WriteOptions { w: Level::One, ..WriteOptions::default() };
        if let Ok(answer) = self.bucket.send(&mut call, async |kv, _| kv.put(id, "[]".into(), options).await).await {
            let days = answer.expires_at.map(|at| (at.0 + DAY_MS / 2 - START.0) / DAY_MS);
            self.probes.borrow_mut().push(Probe { call, days, started });
        }
        call.outcome
    }

    /// Returns the earliest time at which a change can have read from a majority.
    fn start_of(&self, call: &Call) -> u64 {
        let cuts = cuts_of(&self.bucket.run.plan.schedule.events, call.machine);
        let begun = cuts.into_iter().filter(|(from, _)| self.micros(*from) < call.began);
        begun.map(|(_, to)| self.micros(to)).fold(call.began, u64::max)
    }

    fn check(&self, probe: &Probe) -> Option<Violation> {
        let changes = self.changes.borrow();
        for change in changes.iter().filter(|change| change.call.succeeded_before(&probe.call)) {
            let was_awaited = change.waits_for.contains(&format!("n{}", probe.call.machine));
            if was_awaited && probe.started.is_none_or(|started| started < change.call.ended) {
                continue;
            }
            let may_follow = |other: &Change| {
                other.call.may_precede(&probe.call)
                    && (other.call.outcome == Outcome::Unknown || other.call.ended >= self.start_of(&change.call))
            };
            if !changes.iter().any(|other| other.days == probe.days && may_follow(other)) {
                let rule = if was_awaited { Rule::StartedWithOldSettings } else { Rule::SettingWithoutEffect };
                let all: String =
                    changes.iter().flat_map(|change| ["\n  ".to_owned(), format!("{change:?}")]).collect();
                return Some(Violation {
                    rule,
                    is_in_query: false,
                    detail: format!("{probe:?} after {change:?}{all}"),
                });
            }
            self.bucket.run.coverage.count(if was_awaited { Event::InForceAtStart } else { Event::InForce });
        }
        None
    }
}
