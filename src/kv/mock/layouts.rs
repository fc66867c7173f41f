//! A mock [`LayoutAdmin`] with the real planner and scripted consensus results.

use std::collections::BTreeSet;
use std::sync::MutexGuard;

use crate::kv::admin::LayoutAdmin;
use crate::kv::admin::layouts::{
    AbortRequest, CommitRequest, ForceRequest, LayoutChangeStarted, LayoutView, OperationView, PlanRequest, PlanView,
    SkipRequest,
};
use crate::kv::admin::plans::{PlanCache, change_started, committable, conflict, plan_view, refused, undecided};
use crate::kv::admin::progress::{LocalObservations, layout_view, operation_stage, operation_view};
use crate::kv::{Error, ErrorCode};
use crate::platform::env::BoxFuture;
use crate::protocol::ring::change::{follow_up, repeat_newest};
use crate::protocol::ring::operations::{self, Plan, PlanInputs};
use crate::protocol::ring::{
    BucketSettings, Chain, ChainView, Grid, Layout, LayoutError, Member, Tracker, Trackers, planner,
};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, NodeId, StoreId};

/// A cluster's layouts in memory, as one of its members sees them.
#[derive(Debug)]
pub struct MockLayouts(Mutex<MockLayoutState>);

#[derive(Debug)]
struct MockLayoutState {
    chain: Chain,
    trackers: Trackers,
    me: StoreId,
    down: BTreeSet<String>,
    candidates: Vec<Member>,
    plans: PlanCache,
    now: Mono,
    next: MockDecision,
}

/// Scripted result of the next layout proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum MockDecision {
    /// The proposal is committed.
    #[default]
    Mine,
    /// A competing layout is committed.
    Another,
    /// Consensus times out.
    Late,
}

/// Creates a mock member whose IDs derive from `number`.
#[must_use]
pub fn member(name: &str, number: u128) -> Member {
    Member {
        node: NodeId::from_bits(number),
        store: StoreId::from_bits(1000 + number),
        name: name.to_owned(),
        region: "r".to_owned(),
        zone: "z".to_owned(),
        weight: 1,
        peer_address: format!("{name}:7402"),
        client_address: format!("{name}:7400"),
    }
}

impl MockLayouts {
    /// Creates a stable cluster of `members`, as seen by the first of them.
    pub fn of(members: Vec<Member>) -> Result<Self, LayoutError> {
        let me = members.first().map_or(StoreId::from_bits(0), |member| member.store);
        let first = planner::initial_layout("mock", Grid::new(8)?, 5, BucketSettings::default(), members)?;
        Ok(Self(Mutex::new(MockLayoutState {
            chain: Chain::bootstrapped(first),
            trackers: Trackers::default(),
            me,
            down: BTreeSet::new(),
            candidates: Vec::new(),
            plans: PlanCache::default(),
            now: Mono(0),
            next: MockDecision::Mine,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, MockLayoutState> {
        self.0.lock()
    }

    /// Marks the named members as down and all others as up.
    pub fn set_down(&self, names: &[&str]) {
        self.lock().down = names.iter().map(|name| (*name).to_owned()).collect();
    }

    /// Sets the nodes that are waiting to join.
    pub fn set_candidates(&self, members: Vec<Member>) {
        self.lock().candidates = members;
    }

    /// Scripts the result of the next layout proposal.
    pub fn decide(&self, next: MockDecision) {
        self.lock().next = next;
    }

    /// Completes the current change and its automatic follow-up layouts on all members.
    pub fn complete(&self) {
        let mut known = self.lock();
        loop {
            let version = known.chain.newest().version();
            let done = Tracker { ack: version, synced: [version].into(), sync_ack: version };
            let members: Vec<StoreId> = known.chain.newest().members().iter().map(|member| member.store).collect();
            members.into_iter().for_each(|store| known.trackers.set_own(store, &done));
            known.chain.drop_before(version);
            let Ok(Some(next)) = follow_up(&known.chain) else { return };
            if known.chain.push(next).is_err() {
                return;
            }
        }
    }

    /// Returns the newest layout.
    #[must_use]
    pub fn newest(&self) -> Layout {
        self.lock().chain.newest().clone()
    }
}

impl MockLayoutState {
    fn view(&self) -> ChainView<'_> {
        ChainView { chain: &self.chain, trackers: &self.trackers, me: self.me }
    }

    fn is_down(&self, store: StoreId) -> bool {
        let newest = self.chain.newest();
        newest.member_by_store(store).is_some_and(|index| self.down.contains(&newest.member(index).name))
    }

    fn with_facts<T>(&self, operation: impl FnOnce(ChainView<'_>, &PlanInputs<'_>) -> T) -> T {
        let facts = PlanInputs {
            candidates: &self.candidates,
            up: &|store| !self.is_down(store),
            knows: &|_| self.chain.newest().version(),
            bytes: &|_| Some(1024),
            unsynced: &BTreeSet::new(),
            silent: &BTreeSet::new(),
        };
        operation(self.view(), &facts)
    }

    fn with_observations<T>(&self, operation: impl FnOnce(ChainView<'_>, LocalObservations<'_>) -> T) -> T {
        let state = |member: &Member| if self.down.contains(&member.name) { "down" } else { "up" }.to_owned();
        let observations = LocalObservations {
            state: &state,
            waiting_since: &|_| None,
            known_since: &|_| None,
            transferred: Some((0, 0)),
        };
        operation(self.view(), observations)
    }

    fn plan(&self, request: PlanRequest) -> Result<Plan, Error> {
        self.with_facts(|view, facts| operations::plan(view, facts, &request.into())).map_err(|reason| refused(&reason))
    }

    fn plan_and_propose(
        &mut self,
        request: PlanRequest,
        force: bool,
        accept_data_loss: bool,
    ) -> Result<LayoutChangeStarted, Error> {
        let plan = self.plan(request)?;
        self.propose(&plan, CommitRequest { version: plan.next.version(), force, accept_data_loss })
    }

    fn propose(&mut self, plan: &Plan, request: CommitRequest) -> Result<LayoutChangeStarted, Error> {
        self.with_facts(|view, facts| committable(view, facts, plan, request))?;
        let next = match std::mem::take(&mut self.next) {
            MockDecision::Mine => plan.next.clone(),
            MockDecision::Late => return Err(undecided(&plan.next, "1 of 3 answered")),
            MockDecision::Another => {
                let again = repeat_newest(&self.chain);
                let other = again.map_err(|reason| refused(&reason.into()))?;
                let error = conflict(&other, &plan.next);
                self.push(other)?;
                return Err(error);
            }
        };
        self.push(next)
    }

    fn push(&mut self, next: Layout) -> Result<LayoutChangeStarted, Error> {
        let started = change_started(&next);
        self.chain.push(next).map_err(|reason| Error::refused(ErrorCode::LayoutConflict, reason.to_string()))?;
        Ok(started)
    }
}

impl LayoutAdmin for MockLayouts {
    fn layout(&self) -> LayoutView {
        let known = self.lock();
        known.with_observations(|view, observations| layout_view(view, observations, &known.candidates))
    }

    fn plan(&self, request: PlanRequest) -> BoxFuture<'_, Result<PlanView, Error>> {
        let mut known = self.lock();
        let plan = known.plan(request);
        let view = plan.map(|plan| {
            let view = plan_view(&plan);
            let now = known.now;
            known.plans.keep(now, plan);
            view
        });
        Box::pin(std::future::ready(view))
    }

    fn commit(&self, plan: String, request: CommitRequest) -> BoxFuture<'_, Result<LayoutChangeStarted, Error>> {
        let mut known = self.lock();
        let plan = known.plans.get(known.now, &plan).cloned();
        Box::pin(std::future::ready(plan.and_then(|plan| known.propose(&plan, request))))
    }

    fn skip(&self, request: SkipRequest) -> BoxFuture<'_, Result<LayoutChangeStarted, Error>> {
        let SkipRequest { members, force, accept_data_loss } = request;
        let plan = PlanRequest { remove: members, ..PlanRequest::default() };
        Box::pin(std::future::ready(self.lock().plan_and_propose(plan, force, accept_data_loss)))
    }

    fn abort(&self, request: AbortRequest) -> BoxFuture<'_, Result<LayoutChangeStarted, Error>> {
        let AbortRequest { remove, force, accept_data_loss } = request;
        let plan = PlanRequest { remove, abort: true, ..PlanRequest::default() };
        Box::pin(std::future::ready(self.lock().plan_and_propose(plan, force, accept_data_loss)))
    }

    fn force(&self, request: ForceRequest) -> BoxFuture<'_, Result<LayoutChangeStarted, Error>> {
        let mut known = self.lock();
        let plan = known.with_facts(|view, facts| operations::force(view, facts, &request.gone));
        let consent = operations::Consent { accept_data_loss: request.accept_data_loss, ..Default::default() };
        let plan =
            plan.and_then(|plan| plan.risks.allow_force(consent).map(|()| plan)).map_err(|reason| refused(&reason));
        Box::pin(std::future::ready(plan.and_then(|plan| known.push(plan.next))))
    }

    fn operation(&self, id: &str) -> Result<OperationView, Error> {
        let known = self.lock();
        known.with_observations(|view, observations| {
            let at = operation_stage(view, id)?;
            Ok(operation_view(view, observations, id, at, None))
        })
    }
}
