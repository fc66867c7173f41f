//! The layout admin API: plans, commits and tracks layout changes.
//!
//! `ring::operations` computes changes and their risks, and `kv` defines the response bodies. This module supplies
//! local facts (liveness, join requests, partition sizes), stores plans, and records each layout's outcome and the
//! members it is waiting for. It keeps at most [`PlanCache::MOST`] plans, [`MAX_HISTORY`] layouts and one wait per member.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tracing::{info, warn};

use crate::dynamo::cluster::{JoinState, LayoutManager, LayoutSnapshot, ProposalOutcome, ProposeError, prepare_layout};
use crate::kv::admin::ChangeView;
use crate::kv::admin::layouts::{
    AbortRequest, CommitRequest, ForceRequest, LayoutChangeStarted, LayoutSummary, LayoutView, OperationView,
    PlanRequest, PlanView, SkipRequest,
};
use crate::kv::admin::plans::{
    PlanCache, change_started, committable, conflict, operation_id, parse_operation, plan_view, quoted, refused,
    summary, undecided,
};
use crate::kv::admin::progress::{LocalObservations, layout_view, operation_stage, operation_view};
use crate::kv::wire::date;
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome};
use crate::node::Node;
use crate::node::buckets::stranded;
use crate::node::state::NodeState;
use crate::platform::env::{BoxFuture, Env};
use crate::protocol::ring::auto::idle_members;
use crate::protocol::ring::change::{SuccessorError, SuccessorKind, classify_successor};
use crate::protocol::ring::holders::partition_owners;
use crate::protocol::ring::live::PendingStep;
use crate::protocol::ring::movers::Movers;
use crate::protocol::ring::operations::progress::{LayoutChangeStage, stage};
use crate::protocol::ring::operations::{self, Consent, MemberTransition, Plan, PlanInputs};
use crate::protocol::ring::risk::{Pledge, ReplicaShortfall};
use crate::protocol::ring::{Chain, ChainView, Layout, Member};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId, Wall};

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of layouts whose outcome is kept.
const MAX_HISTORY: usize = 64;

/// In-memory plans, waits and layout history for the admin API.
#[derive(Debug, Default)]
pub(super) struct LayoutAdminState {
    plans: PlanCache,
    /// The members that the newest layout is waiting for: layout version, awaited step and start of the wait.
    waiting: BTreeMap<StoreId, (u64, PendingStep, Wall)>,
    history: VecDeque<ObservedLayout>,
    /// The layout history at the previous observation.
    previous_chain: Option<Chain>,
}

/// A layout, the time at which this node first saw it, and its outcome.
#[derive(Debug)]
struct ObservedLayout {
    layout: Layout,
    summary: LayoutSummary,
    /// Names of the members that start or finish leaving in this layout.
    decommissioned: Vec<String>,
    at: Mono,
    /// The final stage, or `None` while the change is in progress.
    final_stage: Option<LayoutChangeStage>,
}

/// Time within which a change in a peer's heartbeat flags reaches this node.
const FLAG_PROPAGATION_TIME: Duration = Duration::from_secs(3);

impl LayoutAdminState {
    /// Creates the state, and updates it with each new layout history of `manager`. Polling could miss an abort, which
    /// the history shows only until the aborting layout completes.
    fn subscribe(manager: &LayoutManager, env: &Env) -> Arc<Mutex<Self>> {
        let state = Arc::<Mutex<Self>>::default();
        let shared = Arc::clone(&state);
        let clock = env.clock.clone();
        manager.observe_history(move |snapshot| {
            shared.lock().observe(snapshot.view(), clock.now(), clock.wall());
        });
        state
    }

    /// Records new layouts, their outcomes and the members that the newest is waiting for.
    fn observe(&mut self, view: ChainView<'_>, now: Mono, wall: Wall) {
        // Ignore a snapshot that is older than the last one observed.
        let position = |chain: &Chain| (chain.newest().version(), chain.live_from());
        if self.previous_chain.as_ref().is_some_and(|previous| position(previous) > position(view.chain)) {
            return;
        }

        let is_first = self.history.is_empty();
        let last = self.history.back().map_or(0, |seen| seen.layout.version());
        for layout in view.chain.layouts().iter().filter(|layout| layout.version() > last) {
            // Layouts that predate startup have no known start time.
            let since = (!is_first).then(|| date::rfc3339(wall));
            let parent = view.chain.get(layout.version() - 1);
            let summary = summary(parent, layout, since);
            let decommissioned = parent
                .into_iter()
                .flat_map(|parent| operations::member_changes(parent, layout))
                .filter(|(_, change)| matches!(change, MemberTransition::Leaves | MemberTransition::LeftOut))
                .map(|(name, _)| name)
                .collect();
            self.history.push_back(ObservedLayout {
                layout: layout.clone(),
                summary,
                decommissioned,
                at: now,
                final_stage: None,
            });
        }
        while self.history.len() > MAX_HISTORY {
            self.history.pop_front();
        }

        let aborted = self.aborted_version(view.chain);
        for seen in self.history.iter_mut().filter(|seen| seen.final_stage.is_none()) {
            let version = seen.layout.version();
            let current_stage = match stage(view, version, Some(seen.layout.hash())) {
                _ if aborted == Some(version) => LayoutChangeStage::Superseded(version + 1),
                // It was in progress at the previous observation and was not aborted.
                LayoutChangeStage::Forgotten if version <= last => LayoutChangeStage::Done,
                current_stage => current_stage,
            };
            seen.final_stage = (!matches!(current_stage, LayoutChangeStage::Unheard | LayoutChangeStage::Running))
                .then_some(current_stage);
        }
        self.previous_chain = Some(view.chain.clone());

        let version = view.chain.newest().version();
        let waits = view.pending_steps().into_iter().map(|(store, awaited)| {
            let since = match self.waiting.get(&store) {
                Some((candidate, _, since)) if *candidate == version => *since,
                _ => wall,
            };
            (store, (version, awaited, since))
        });
        self.waiting = waits.collect();
    }

    /// Returns the version that was newest at the previous observation if it has since been aborted. The current
    /// history alone does not show this once the abort has completed.
    fn aborted_version(&self, chain: &Chain) -> Option<u64> {
        let before = self.previous_chain.as_ref()?;
        let version = before.newest().version();
        let next = chain.get(version + 1)?;
        (classify_successor(before, false, next) == Ok(SuccessorKind::Abort)).then_some(version)
    }

    /// Returns an operation's stage and when it was first seen. Refines `at`, the stage according to the current
    /// history, with observations of layouts that have since been dropped.
    fn stage_of(&self, id: &str, at: LayoutChangeStage) -> (LayoutChangeStage, Option<Mono>) {
        let version = parse_operation(id).map(|(version, _)| version);
        match self.history.iter().find(|seen| Some(seen.layout.version()) == version) {
            Some(seen) if operation_id(&seen.layout) == id => (seen.final_stage.unwrap_or(at), Some(seen.at)),
            Some(_) => (LayoutChangeStage::Lost, None),
            None => (at, None),
        }
    }

    /// Returns when the newest layout started waiting for `store`.
    pub(super) fn blocking_since(&self, store: StoreId) -> Option<Wall> {
        self.waiting.get(&store).map(|(.., since)| *since)
    }

    /// Returns the summary of the last layout that changed anything, and whether it has finished.
    fn last_change(&self) -> Option<(LayoutSummary, bool)> {
        let changed = self.history.iter().rev().find(|seen| !seen.summary.changes.is_empty())?;
        Some((changed.summary.clone(), changed.final_stage.is_some()))
    }

    fn known_since(&self, version: u64) -> Option<String> {
        self.history.iter().find(|seen| seen.summary.version == version)?.summary.since.clone()
    }
}

#[doc(hidden)]
impl Node {
    /// Returns the known layouts and each member's progress.
    pub fn layout(&self) -> LayoutView {
        self.services().layouts.layout()
    }

    /// Plans a change without applying it.
    pub fn plan(&self, request: PlanRequest) -> BoxFuture<'_, Result<PlanView, Error>> {
        self.with_services(move |services| Box::pin(services.layouts.plan(request)))
    }

    /// Commits a plan's layout through consensus. Only the node that created the plan has it, and only briefly.
    pub fn commit(&self, plan: String, request: CommitRequest) -> BoxFuture<'_, Result<LayoutChangeStarted, Error>> {
        self.with_services(move |services| Box::pin(services.layouts.commit(plan, request)))
    }

    /// Removes permanently dead members without a separate planning step.
    pub fn skip(&self, request: SkipRequest) -> BoxFuture<'_, Result<LayoutChangeStarted, Error>> {
        self.with_services(move |services| Box::pin(services.layouts.skip(request)))
    }

    /// Aborts the layout change in progress.
    pub fn abort(&self, request: AbortRequest) -> BoxFuture<'_, Result<LayoutChangeStarted, Error>> {
        self.with_services(move |services| Box::pin(services.layouts.abort(request)))
    }

    /// Removes lost members without consensus. For a cluster that has lost a majority of its Paxos acceptors.
    pub fn force(&self, request: ForceRequest) -> BoxFuture<'_, Result<LayoutChangeStarted, Error>> {
        self.with_services(move |services| Box::pin(services.layouts.append_forced(request)))
    }

    /// Returns the progress of a long-running operation.
    pub fn operation(&self, id: &str) -> Result<OperationView, Error> {
        self.services().layouts.operation(id)
    }
}

/// The service that plans, commits and tracks an operator's layout changes.
pub(crate) struct LayoutOperations {
    node: Arc<NodeState>,
    state: Arc<Mutex<LayoutAdminState>>,
}

impl LayoutOperations {
    pub(crate) fn new(node: &Arc<NodeState>) -> Self {
        Self { node: Arc::clone(node), state: LayoutAdminState::subscribe(&node.layout_manager, &node.env) }
    }

    fn layout(&self) -> LayoutView {
        let Some(snapshot) = self.node.layout_manager.snapshot() else { return LayoutView::default() };
        self.observe_layouts();
        let candidates = self.candidates(&snapshot);
        let mut view = self.with_progress(&snapshot, |view, observations| layout_view(view, observations, &candidates));
        view.history = self.state().history.iter().rev().map(|seen| seen.summary.clone()).collect();
        view
    }

    async fn plan(&self, request: PlanRequest) -> Result<PlanView, Error> {
        let plan = self.make_plan(request)?;
        let view = plan_view(&plan);
        self.state().plans.keep(self.node.env.clock.now(), plan);
        Ok(view)
    }

    async fn commit(&self, plan: String, request: CommitRequest) -> Result<LayoutChangeStarted, Error> {
        let plan = self.state().plans.get(self.node.env.clock.now(), &plan)?.clone();
        self.propose(plan, request).await
    }

    async fn skip(&self, request: SkipRequest) -> Result<LayoutChangeStarted, Error> {
        let SkipRequest { members, force, accept_data_loss } = request;
        let plan = self.make_plan(PlanRequest { remove: members, ..PlanRequest::default() })?;
        let version = plan.next.version();
        self.propose(plan, CommitRequest { version, force, accept_data_loss }).await
    }

    /// Commits the layout in which these members hand over their partitions.
    pub(crate) async fn decommission(&self, stores: Vec<StoreId>) -> Result<LayoutChangeStarted, Error> {
        let snapshot = self.serving_layouts()?;
        let leave = stores.iter().map(ToString::to_string).collect();
        let plan = self.make_plan(PlanRequest { leave, ..PlanRequest::default() })?;
        let version = plan.next.version();

        // A region that is cut off must not keep the members of the others from leaving.
        let before = self.with_facts(&snapshot, |view, facts| operations::risks(view, facts, snapshot.newest())).thin;
        let is_elsewhere = |short: &ReplicaShortfall| {
            let is_home = |region: &str| stores.iter().any(|store| snapshot.newest().region_of(*store) == Some(region));
            let is_old = |old: &ReplicaShortfall| old.region == short.region && old.bucket == short.bucket;
            before.iter().any(is_old) && !short.region.as_deref().is_some_and(is_home)
        };
        let force = plan.risks.thin.iter().all(is_elsewhere);

        self.propose(plan, CommitRequest { version, force, accept_data_loss: false }).await
    }

    /// Reopens the store buckets of a fleet that may have lost writes. Returns the layout in which they are open.
    pub(crate) async fn accept_loss(&self) -> Result<LayoutChangeStarted, Error> {
        let fleet = self.node.fleet.as_ref().ok_or_else(not_a_fleet_error)?;
        self.serving_layouts()?;
        super::fleet::check_loss_is_acceptable(&self.node, fleet).await?;

        match fleet.accept_loss().await {
            Ok(layout) => {
                super::fleet::wait_until_complete(&self.node, layout.version()).await;
                Ok(change_started(&layout))
            }
            Err(reason @ ProposeError::NotServing) => Err(Error::not_serving(reason.to_string())),
            Err(reason) => Err(Error::new(ErrorCode::Undecided, Outcome::Unknown, reason.to_string())),
        }
    }

    async fn abort(&self, request: AbortRequest) -> Result<LayoutChangeStarted, Error> {
        let AbortRequest { remove, force, accept_data_loss } = request;
        let plan = self.make_plan(PlanRequest { remove, abort: true, ..PlanRequest::default() })?;
        let version = plan.next.version();
        let idle = idle_members(&plan.next);
        let mut started = self.propose(plan, CommitRequest { version, force, accept_data_loss }).await?;

        if !idle.is_empty() && self.node.auto_join.get() {
            let named: Vec<String> = idle.iter().map(|name| quoted(name)).collect();
            started.warnings.push(format!(
                "these nodes own no partitions but are still members: {}. With node.membership.auto_join \
                     on, they get partitions again after the abort; to prevent that, stop them and run `quorate \
                     layout skip {}`",
                idle.join(", "),
                named.join(" ")
            ));
        }
        Ok(started)
    }

    fn operation(&self, id: &str) -> Result<OperationView, Error> {
        self.observe_layouts();
        let snapshot = self.serving_layouts().map_err(|error| {
            if self.has_left_since(id) { error.with_reason(ErrorReason::Decommissioned) } else { error }
        })?;
        let (at, began) = self.state().stage_of(id, operation_stage(snapshot.view(), id)?);
        let running_for = began.map(|began| self.node.env.clock.now().since(began));
        Ok(self.with_progress(&snapshot, |view, observations| operation_view(view, observations, id, at, running_for)))
    }

    /// Do not update the layout manager while holding the guard: publishing takes the same lock.
    pub(super) fn state(&self) -> MutexGuard<'_, LayoutAdminState> {
        self.state.lock()
    }

    /// Records layout progress so that `status` can report start times.
    pub(crate) fn observe_layouts(&self) {
        if let Some(snapshot) = self.node.layout_manager.snapshot() {
            let clock = &self.node.env.clock;
            self.state().observe(snapshot.view(), clock.now(), clock.wall());
        }
    }

    /// Returns the most recent layout change and its progress.
    pub(super) fn last_change(&self) -> Option<ChangeView> {
        let snapshot = self.node.layout_manager.snapshot()?;
        self.observe_layouts();
        let (LayoutSummary { version, changes, since, .. }, complete) = self.state().last_change()?;
        let progress = self.with_progress(&snapshot, |view, observations| layout_view(view, observations, &[]));
        let done = progress.done;
        let total = progress.total;
        let waits_for = progress.waits_for;
        Some(ChangeView { layout: version, changes, since, complete, done, total, waits_for })
    }

    /// Returns whether the layout operation `id`, or a later one, has decommissioned this node.
    fn has_left_since(&self, id: &str) -> bool {
        let Some((version, _)) = parse_operation(id) else { return false };
        let name = &self.node.config.node.name;
        let has_left = |seen: &ObservedLayout| seen.layout.version() >= version && seen.decommissioned.contains(name);
        matches!(self.node.join_state(), JoinState::Refused(_)) && self.state().history.iter().any(has_left)
    }

    fn serving_layouts(&self) -> Result<Arc<LayoutSnapshot>, Error> {
        let not_serving = |reason: &str| Error::not_serving(format!("this node cannot change the layout: {reason}"));
        match self.node.join_state() {
            JoinState::Serving => self.node.layout_manager.snapshot().ok_or_else(|| not_serving("it is starting")),
            JoinState::Starting => Err(not_serving("it is starting")),
            JoinState::Waiting(reason) | JoinState::Refused(reason) => Err(not_serving(&reason)),
        }
    }

    /// Returns the non-members that have sent this node a join request.
    fn candidates(&self, snapshot: &LayoutSnapshot) -> Vec<Member> {
        let is_unknown = |member: &Member| {
            snapshot.newest().member_by_store(member.store).is_none()
                && !snapshot.chain.removed_stores().contains(&member.store)
        };
        self.node.cluster_service.joiners().now().into_iter().map(|joiner| joiner.member).filter(is_unknown).collect()
    }

    /// Calls `operation` with the layout view and the local facts needed for planning.
    fn with_facts<T>(
        &self,
        snapshot: &LayoutSnapshot,
        operation: impl FnOnce(ChainView<'_>, &PlanInputs<'_>) -> T,
    ) -> T {
        let candidates = self.candidates(snapshot);
        let up = self.node.peers.up();
        let gossip = self.node.gossiper.snapshot();
        let bytes = self.partition_bytes(snapshot);
        let is_informed = |store: StoreId| {
            let node = snapshot.newest().member_by_store(store).map(|index| snapshot.newest().member(index).node);
            let metadata = node.and_then(|node| gossip.of(node)).and_then(|metadata| metadata.head.as_ref());
            metadata.map_or(0, |head| head.version)
        };

        let doubtful = |store: StoreId| {
            if store == snapshot.me {
                !self.node.replica.health().unsynced().is_empty()
            } else {
                up.get(store).is_some_and(|peer| peer.flags.needs_recovery)
            }
        };
        let members = snapshot.newest().members().iter().map(|member| member.store);
        let unsynced: BTreeSet<StoreId> = members.filter(|store| doubtful(*store)).collect();
        let silent = self.ineligible_voters(snapshot);

        let facts = PlanInputs {
            candidates: &candidates,
            up: &|store| up.is_up(store),
            knows: &is_informed,
            bytes: &|_| bytes,
            unsynced: &unsynced,
            silent: &silent,
        };
        operation(snapshot.view(), &facts)
    }

    /// Returns the members that report being ineligible to vote on the next layout. Returns none just after a member
    /// goes down: its last reply may have restored a peer's eligibility, and that takes time to propagate.
    pub(super) fn ineligible_voters(&self, snapshot: &LayoutSnapshot) -> BTreeSet<StoreId> {
        let up = self.node.peers.up();
        let now = self.node.env.clock.now();
        let just_gone =
            |store| up.get(store).is_some_and(|peer| !peer.up && now.since(peer.since) < FLAG_PROPAGATION_TIME);
        if snapshot.newest().members().iter().any(|member| just_gone(member.store)) {
            return BTreeSet::new();
        }

        let is_silent = |store: &StoreId| {
            if *store == snapshot.me {
                self.node.layout_manager.is_voting_suspended()
            } else {
                up.get(*store).is_some_and(|peer| peer.flags.cannot_vote)
            }
        };
        snapshot.newest().members().iter().map(|member| member.store).filter(is_silent).collect()
    }

    fn with_progress<T>(
        &self,
        snapshot: &LayoutSnapshot,
        operation: impl FnOnce(ChainView<'_>, LocalObservations<'_>) -> T,
    ) -> T {
        let since = |store| self.state().blocking_since(store).map(date::rfc3339);
        // Only local transfer progress is known. Other members report when they have finished.
        let copied = self.node.transfers().map(|transfers| transfers.now());
        let copied = copied.filter(|progress| progress.layout == snapshot.newest().version());
        let observations = LocalObservations {
            state: &|member| self.node.inspector.member_state(member, None),
            waiting_since: &since,
            known_since: &|version| self.state().known_since(version),
            transferred: copied.map(|progress| (progress.done, progress.total)),
        };
        operation(snapshot.view(), observations)
    }

    fn make_plan(&self, request: PlanRequest) -> Result<Plan, Error> {
        let snapshot = self.serving_layouts()?;
        let changes = request.into();
        let plan = self.with_facts(&snapshot, |view, facts| operations::plan(view, facts, &changes));
        let mut plan = plan.map_err(|reason| refused(&reason))?;
        plan.next = prepare_layout(&self.node.layout_manager, &snapshot, plan.next)
            .map_err(|reason| refused(&reason.into()))?;

        stranded::check_none_leave(&self.node, snapshot.newest(), &plan.next)?;
        Ok(plan)
    }

    async fn propose(&self, plan: Plan, request: CommitRequest) -> Result<LayoutChangeStarted, Error> {
        let snapshot = self.serving_layouts()?;

        // This may be a retry of a commit whose response was lost, and automatic layouts may have followed it.
        let is_decided = snapshot.chain.get(plan.next.version()) == Some(&plan.next)
            || self.state().history.iter().any(|seen| seen.layout == plan.next);
        if is_decided && request.version == plan.next.version() {
            return Ok(change_started(&plan.next));
        }

        self.with_facts(&snapshot, |view, facts| committable(view, facts, &plan, request))?;
        let next = plan.next;
        match self.node.layout_manager.propose(next.clone(), PROPOSAL_TIMEOUT).await {
            Ok(ProposalOutcome::Won { layout, pledges }) => {
                let mut warnings = self.late_data_loss_warnings(&snapshot, &layout, &pledges, request.into());
                warnings.extend(down_mover_warnings(&snapshot, &layout, |store| self.node.peers.up().is_up(store)));
                Ok(LayoutChangeStarted { warnings, ..change_started(&layout) })
            }
            Ok(ProposalOutcome::Conflict { winner }) => Err(conflict(&winner, &next)),
            Err(ProposeError::NotNow(SuccessorError::Chain(_))) => {
                let newest = self.node.layout_manager.newest().unwrap_or_else(|| snapshot.newest().clone());
                Err(conflict(&newest, &next))
            }
            Err(ProposeError::NotNow(reason)) => Err(refused(&reason.into())),
            Err(reason @ ProposeError::NotServing) => Err(Error::not_serving(reason.to_string())),
            Err(reason) => Err(undecided(&next, &reason.to_string())),
        }
    }

    /// Returns warnings for data loss risks that only the acceptors' replies revealed. The layout is already decided,
    /// so it is too late to ask for consent.
    fn late_data_loss_warnings(
        &self,
        snapshot: &LayoutSnapshot,
        next: &Layout,
        pledges: &[Pledge],
        consent: Consent,
    ) -> Vec<String> {
        let pledges = [pledges, &[(snapshot.me, snapshot.view().own().sync_ack)]].concat();
        let loses = operations::data_loss_of_successor(snapshot.view(), &BTreeSet::new(), next, &pledges);
        if loses.is_empty() || consent.accept_data_loss {
            return Vec::new();
        }

        let text = |short: &ReplicaShortfall| {
            format!(
                "acknowledged writes may be lost: {short}; the previous change had progressed further than this \
             node knew"
            )
        };
        let warnings: Vec<String> = loses.iter().map(text).collect();
        warnings.iter().for_each(|warning| warn!(version = next.version(), "{warning}"));
        warnings
    }

    async fn append_forced(&self, request: ForceRequest) -> Result<LayoutChangeStarted, Error> {
        let snapshot = self.serving_layouts()?;
        let consent = Consent { accept_data_loss: request.accept_data_loss, ..Consent::default() };
        let plan = self.with_facts(&snapshot, |view, facts| {
            operations::force(view, facts, &request.gone)
                .and_then(|plan| plan.risks.allow_force(consent).map(|()| plan))
        });
        let next = plan.map_err(|reason| refused(&reason))?.next;

        if snapshot.chain.voters().iter().all(|(_, store)| next.member_by_store(*store).is_none()) {
            let detail = "cannot force a layout without any voting member: this node has not finished joining, and \
                          may only be cut off from them; check the network, or restore a backup if all are lost";
            return Err(Error::refused(ErrorCode::LayoutRefused, detail));
        }

        warn!(
            version = next.version(), hash = %next.hash(), gone = ?request.gone,
            "layout FORCED without consensus; data stored only on the removed members is lost"
        );

        let mut chain = (*snapshot.chain).clone();
        let conflicts = |reason: String| Error::refused(ErrorCode::LayoutConflict, reason);
        chain.push(next.clone()).map_err(|reason| conflicts(reason.to_string()))?;
        self.node.layout_manager.merge_chain(&chain).await.map_err(|reason| conflicts(reason.to_string()))?;
        info!(version = next.version(), "applied the forced layout; it will propagate to the other members");
        Ok(change_started(&next))
    }

    /// Returns the mean bytes of keys and values in this node's partitions, or `None` if it has counted none.
    fn partition_bytes(&self, snapshot: &LayoutSnapshot) -> Option<u64> {
        let bytes_of = |partition| {
            let mut bytes = 0;
            let is_counted = self.node.replica.upkeep().visit_sizes(partition, |_, size| bytes += size.bytes);
            is_counted.then_some(bytes)
        };

        let newest = snapshot.newest();
        let owned = newest.grid().partitions().filter(|at| partition_owners(newest, *at).contains(&snapshot.me));
        let sizes: Vec<u64> = owned.filter_map(bytes_of).collect();
        sizes.iter().sum::<u64>().checked_div(sizes.len() as u64)
    }
}

/// Names the members that are down, and without which the change to `next` cannot finish.
fn down_mover_warnings(snapshot: &LayoutSnapshot, next: &Layout, is_up: impl Fn(StoreId) -> bool) -> Vec<String> {
    let movers = Movers::between(snapshot.view().last_complete(), next, snapshot.chain.removed_stores()).all;
    let is_awaited = |member: &&Member| {
        let is_peer = member.store != snapshot.me && snapshot.newest().member_by_store(member.store).is_some();
        is_peer && movers.contains(&member.store) && !is_up(member.store)
    };
    let warning =
        |member: &Member| format!("{} is down, and this change waits for it, because it must move data", member.name);
    next.members().iter().filter(is_awaited).map(warning).collect()
}

fn not_a_fleet_error() -> Error {
    let detail = "this cluster is not a fleet (cluster.ephemeral), so it never closes its stores; to remove lost \
        members, run `quorate layout skip`";
    Error::refused(ErrorCode::LayoutRefused, detail)
}

#[cfg(test)]
mod tests;
