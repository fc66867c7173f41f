//! One run of a seed, and the way in which its requests reach a node.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate::kv::admin::BucketView;
use quorate::platform::env::{Bug, Entropy};
use quorate::sim::cluster::Cluster;
use quorate::{Error, ErrorCode, Kv, Node, ObjectId, Outcome};

use super::check::{self, Violation};
use super::coverage::{Coverage, Event};
use super::feed::Mirror;
use super::history::{Call, History, Timing};
use super::plan::{BucketPlan, Kind, MS, Plan};
use super::{clients, faults, feed, late_copies, operator, queries, reshaping, rest, settings, undo};
use crate::harness::{SECOND, sim};
use crate::world::{World, id};

/// Time after which a client abandons a request to a node that has crashed or is paused.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(12);

pub(super) enum Failure {
    Violations(Vec<Violation>),
    /// The cluster did not make progress, or did not converge, after the faults had ended.
    NoRest(String),
    WrongUndo(String),
    LateCopy(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Violations(found) => found.iter().try_for_each(|violation| writeln!(f, "{violation}")),
            Self::NoRest(reason) => write!(f, "after the faults: {reason}"),
            Self::WrongUndo(problem) => write!(f, "wrong undo: {problem}"),
            Self::LateCopy(problem) => write!(f, "on a busy key: {problem}"),
        }
    }
}

pub(super) struct Run<'a> {
    pub(super) seed: u64,
    pub(super) plan: &'a Plan,
    pub(super) world: &'a World,
    pub(super) cluster: Cluster,
    pub(super) entropy: &'a Entropy,
    pub(super) coverage: &'a Coverage,
}

impl Run<'_> {
    /// Waits for a time whose order of magnitude is random, so that requests both overlap and spread out.
    pub(super) async fn pause(&self) {
        let longest = 1 << self.entropy.below(11);
        self.cluster.time().sleep(MS * self.entropy.below(longest) as u32).await;
    }

    /// Returns a machine whose node is running, if there is one.
    pub(super) fn any_machine(&self) -> usize {
        let random = std::iter::repeat_with(|| self.entropy.below(self.cluster.len() as u64) as usize);
        random.take(1000).find(|machine| self.cluster.node(*machine).is_some()).unwrap_or(0)
    }
}

/// One bucket in a run.
pub(super) struct BucketRun<'a> {
    pub(super) run: &'a Run<'a>,
    pub(super) plan: &'a BucketPlan,
    pub(super) history: RefCell<History>,
    pub(super) mirror: RefCell<Mirror>,
    pub(super) has_writers: Cell<bool>,
}

impl<'a> BucketRun<'a> {
    pub(super) fn new(run: &'a Run<'a>, plan: &'a BucketPlan) -> Self {
        Self { run, plan, history: RefCell::default(), mirror: RefCell::default(), has_writers: Cell::new(true) }
    }

    pub(super) fn id(&self, key: &str) -> ObjectId {
        id(self.plan.name.as_str(), key)
    }

    pub(super) fn view(&self, machine: usize) -> Option<BucketView> {
        self.run.cluster.node(machine)?.bucket(&self.plan.name).ok()
    }

    pub(super) fn is_visible(&self) -> bool {
        (0..self.run.cluster.len()).filter_map(|machine| self.view(machine)).any(|view| view.configured)
    }

    /// Returns the record of a request that begins now.
    pub(super) fn begin(&self, machine: usize) -> Call {
        let view = self.view(machine);
        let created = view.as_ref().filter(|view| view.configured);
        let timing = match created {
            Some(_) => Timing::Created,
            None if self.is_visible() => Timing::CreatedElsewhere,
            None => Timing::BeforeCreation,
        };
        // Gossip brings `blind_writes` after the layout.
        let has_kind = |view: &&BucketView| self.plan.kind != Kind::Overwrite || view.blind_writes == "overwrite";
        Call {
            machine,
            began: self.run.cluster.time().now(),
            ended: u64::MAX,
            outcome: Outcome::Unknown,
            timing,
            kind: created.filter(has_kind).map_or(Kind::Siblings, |_| self.plan.kind),
            generation: view.map_or(0, |view| view.generation),
        }
    }

    /// Sends a request that has just begun, and completes its record.
    pub(super) async fn send<T>(
        &self,
        call: &mut Call,
        request: impl AsyncFnOnce(Arc<dyn Kv>, Node) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let cluster = &self.run.cluster;
        let time = cluster.time();
        let no_response = |outcome| Err(Error::new(ErrorCode::Unreachable, outcome, "the node did not respond"));
        let result = match cluster.kv(call.machine).zip(cluster.node(call.machine)) {
            None => no_response(Outcome::NotApplied),
            Some((kv, node)) => {
                let result = tokio::select! {
                    biased;
                    result = Box::pin(request(kv, node.clone())) => result,
                    () = time.sleep(CLIENT_TIMEOUT) => no_response(Outcome::Unknown),
                };
                // A request that outlives its process has no client.
                let is_running =
                    cluster.node(call.machine).is_some_and(|now| Arc::ptr_eq(&now.metrics(), &node.metrics()));
                if is_running { result } else { no_response(Outcome::Unknown) }
            }
        };
        call.ended = time.now();
        call.outcome = result.as_ref().map_or_else(|error| error.outcome, |_| Outcome::Applied);
        result
    }

    async fn exercise(&self) {
        self.run.cluster.time().sleep(self.plan.created_after).await;
        let readers = join(Box::pin(feed::follow(self)), Box::pin(queries::run(self)));
        tokio::join!(Box::pin(operator::manage(self)), Box::pin(clients::run(self)), readers);
    }
}

pub(super) fn simulate(seed: u64, plan: &Plan, bug: Option<Bug>, coverage: &Coverage) -> Result<(), Failure> {
    let entropy = &Entropy::seeded(!seed);
    sim(seed, |time| async move {
        let world = &Box::pin(faults::start(time, seed, plan, bug)).await;
        time.sleep(SECOND).await;
        let run = Run { seed, plan, world, cluster: world.cluster.clone(), entropy, coverage };
        Box::pin(reshaping::prepare(&run)).await.map_err(Failure::NoRest)?;
        let buckets: Vec<_> = plan.buckets.iter().map(|bucket| BucketRun::new(&run, bucket)).collect();
        let workload = join(join_all(buckets.iter().map(BucketRun::exercise)), queries::delay_builds(&run));
        let phases = async {
            let undos = async { if plan.has_archive { Box::pin(undo::run(&run)).await } else { None } };
            let copies = join_all(plan.busy_keys.iter().map(|kind| Box::pin(late_copies::run(&run, *kind))));
            let (assumed, reshaped, _, wrong_setting, wrong_undo, copies) = tokio::join!(
                Box::pin(faults::inject(&run)),
                Box::pin(reshaping::perform(&run)),
                workload,
                Box::pin(settings::run(&run)),
                undos,
                copies
            );
            let at_rest = match reshaped {
                Ok(()) => Box::pin(rest::check(&run, &buckets)).await,
                Err(reason) => Err(reason),
            };
            (assumed, at_rest, wrong_setting, wrong_undo, copies)
        };
        let (assumed, at_rest, wrong_setting, wrong_undo, copies) = tokio::select! {
            biased;
            ended = Box::pin(phases) => ended,
            never = Box::pin(rest::release_leaving_members(&run, &buckets)) => match never {},
        };

        let tally = run.cluster.tally();
        coverage.add(Event::HintOnFallback, tally.stand_ins);
        coverage.add(Event::TombstoneCollected, tally.collected);
        coverage.add(Event::DiskWiped, tally.wipes);
        run.cluster.end();
        if let Some(problem) = wrong_undo {
            return Err(Failure::WrongUndo(problem));
        }
        copies.into_iter().collect::<Result<(), _>>().map_err(Failure::LateCopy)?;
        let check =
            |bucket: &BucketRun<'_>| check::violations(bucket.plan, &bucket.history.borrow(), assumed, coverage);
        let violations: Vec<_> = buckets.iter().flat_map(check).chain(wrong_setting).collect();
        if violations.is_empty() { at_rest.map_err(Failure::NoRest) } else { Err(Failure::Violations(violations)) }
    })
}
