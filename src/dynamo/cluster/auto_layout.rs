//! Proposes the layout changes that need no operator (`ring::auto`).
//!
//! Every member runs this task, with a delay staggered by store id to avoid competing proposals. If two still compete,
//! Paxos picks one and the other node finds nothing left to do. A change is proposed only after a short delay, so nodes
//! that start together join in one layout.
//!
//! A node's own observations only make it ask the others. It proposes what follows from their agreed view, if anything.

use std::collections::BTreeSet;
use std::fmt;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};

use super::join_wait::{JoinWait, MissingMajority};
use super::member_watch::MemberWatch;
use super::{JoinState, Joiners, LayoutManager, LayoutSnapshot, ProposalOutcome, ProposeError, prepare_layout};
use crate::dynamo::peers::Peers;
use crate::platform::env::{Bug, Env};
use crate::platform::transport::Hello;
use crate::platform::transport::messages::membership::{QueryReachability, Reachability};
use crate::protocol::ring::auto::agreement::Observations;
use crate::protocol::ring::auto::rescue::{self, Rescue};
use crate::protocol::ring::auto::{
    AutoChange, AutoChangeInputs, AutoChangeReason, GIVE_UP_AFTER, JoinDeclined, next_auto_change,
};
use crate::protocol::ring::live::PendingStep;
use crate::protocol::ring::risk::data_loss_risks;
use crate::protocol::ring::{Layout, Member, change};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, Setting, StoreId};

/// Interval between checks for a needed layout change.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time for which a change must remain needed before it is proposed.
const DEBOUNCE: Duration = Duration::from_secs(1);
/// Time the original proposer gets to finish an open Paxos instance.
const UNDECIDED_GRACE: Duration = Duration::from_secs(15);
/// Extra delay for each live member with a lower store id.
const STAGGER: Duration = Duration::from_millis(500);
const MAX_STAGGERS: usize = 10;
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason for a layout that this task proposes.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Reason {
    Routine(AutoChangeReason),
    Rescue(Rescue),
}

impl Reason {
    /// Compares without the node names, so that further joiners do not restart the delay.
    fn is_same_kind(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Routine(one), Self::Routine(other)) => discriminant(one) == discriminant(other),
            (Self::Rescue(one), Self::Rescue(other)) => discriminant(one) == discriminant(other),
            _ => false,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Routine(reason) => reason.fmt(f),
            Self::Rescue(reason) => reason.fmt(f),
        }
    }
}

/// The change that follows from a situation. Planning is too slow to repeat at every poll.
struct Plan {
    situation: Situation,
    change: Option<(Reason, Layout)>,
    declined: Vec<JoinDeclined>,
    /// The unavailable members for which joiners wait.
    needed: BTreeSet<StoreId>,
}

/// Everything on which the needed change depends.
#[derive(PartialEq, Debug)]
struct Situation {
    newest: u64,
    live_from: u64,
    is_complete: bool,
    is_synced: bool,
    applicants: Vec<Member>,
    auto_join: bool,
    recovering: BTreeSet<StoreId>,
    pledged: u64,
    /// The unavailable members, and how many of the rules' time limits each has passed.
    down: Vec<(StoreId, usize)>,
    stalled: BTreeSet<StoreId>,
    /// The members that cannot take part in evening out the load. Only the first available member plans that.
    unsteady: Option<BTreeSet<StoreId>>,
    /// The members that the running change waits for. Empty unless some member is unavailable.
    awaited: Vec<(StoreId, PendingStep)>,
}

impl Plan {
    fn new(snapshot: &LayoutSnapshot, situation: Situation, down_for: &dyn Fn(StoreId) -> Option<Duration>) -> Self {
        let view = snapshot.view();
        let seen = AutoChangeInputs {
            joiners: &situation.applicants,
            auto_join: situation.auto_join,
            in_doubt: &situation.recovering,
            pledged: situation.pledged,
            down_for,
        };
        let AutoChange { proposal, declined, postponed } = next_auto_change(view, &seen);

        let rescue = || {
            if !situation.is_complete {
                return rescue::replan(view, &seen);
            }
            if !situation.auto_join {
                return None;
            }
            let unsteady = situation.unsteady.as_ref()?;
            let down_for = |store| unsteady.contains(&store).then_some(Duration::ZERO);
            rescue::rebalance(view, &AutoChangeInputs { down_for: &down_for, ..seen })
        };

        let as_rescue = |(reason, layout)| (Reason::Rescue(reason), layout);
        let change = rescue::abort_if_harmful(view, &seen, &situation.stalled)
            .map(as_rescue)
            .or(proposal.map(|(reason, layout)| (Reason::Routine(reason), layout)))
            .or_else(|| rescue().map(as_rescue));
        Self { situation, change, declined, needed: postponed.map(|needs| needs.0).unwrap_or_default() }
    }
}

/// Handle to the task that proposes automatic layout changes. Clones share state.
#[derive(Clone)]
pub struct AutoLayout {
    inner: Arc<Inner>,
}

struct Inner {
    env: Env,
    manager: LayoutManager,
    peers: Peers,
    joiners: Joiners,
    auto_join: Setting<bool>,
    members: MemberWatch,
    /// The plan for this node's own observations, which `status` reports.
    own_plan: Mutex<Option<Plan>>,
    /// The broken links that keep members from getting partitions, as of the last poll.
    broken_links: Mutex<Vec<(StoreId, StoreId)>>,
}

impl std::fmt::Debug for AutoLayout {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Steward").field("joiners", &self.inner.joiners).finish_non_exhaustive()
    }
}

impl AutoLayout {
    /// Starts the background task. Waiting nodes are admitted while `auto_join` is on.
    #[must_use]
    pub fn start(env: &Env, manager: LayoutManager, peers: Peers, joiners: Joiners, auto_join: Setting<bool>) -> Self {
        let inner = Inner {
            env: env.clone(),
            members: MemberWatch::start(&manager),
            manager,
            peers,
            joiners,
            auto_join,
            own_plan: Mutex::default(),
            broken_links: Mutex::default(),
        };
        let this = Self { inner: Arc::new(inner) };

        this.inner.peers.register(this.clone(), |this, caller, _: QueryReachability| async move {
            let waits_for = this.join_wait(&caller.hello).map(|wait| wait.to_string());
            Reachability { problem: this.inner.joiners.problem_of(caller.hello.store), waits_for }
        });
        env.tasks.spawn(this.clone().run());
        this
    }

    /// Returns the nodes that cannot be admitted automatically, with reasons.
    #[must_use]
    pub fn declined_joins(&self) -> Vec<JoinDeclined> {
        self.inner.own_plan.lock().iter().flat_map(|plan| plan.declined.clone()).collect()
    }

    /// Returns the unavailable members without which no waiting node can get its share.
    pub(crate) fn members_needed_for_join(&self) -> BTreeSet<StoreId> {
        self.inner.own_plan.lock().iter().flat_map(|plan| plan.needed.clone()).collect()
    }

    /// Returns the pairs of members of which the first cannot use the second, if that holds up a change.
    pub(crate) fn broken_links(&self) -> Vec<(StoreId, StoreId)> {
        self.inner.broken_links.lock().clone()
    }

    fn join_wait(&self, joiner: &Hello) -> Option<JoinWait> {
        let Inner { manager, peers, joiners, auto_join, .. } = &*self.inner;
        let snapshot = manager.snapshot()?;
        let needed: Vec<String> =
            self.members_needed_for_join().into_iter().map(|it| snapshot.chain.name(it)).collect();
        let declined = self.declined_joins().into_iter().find(|declined| declined.joiner() == joiner.name);

        Some(if let Some(missing) = MissingMajority::find(&snapshot, &peers.up()) {
            JoinWait::NoMajority(missing)
        } else if !auto_join.get() || joiners.waits_for_plan(joiner.store) {
            JoinWait::needs_plan(&snapshot, &joiner.name)
        } else if let Some(declined) = declined {
            JoinWait::Declined(declined)
        } else if !snapshot.view().is_complete() {
            JoinWait::ChangeInProgress(snapshot.newest().version())
        } else if !needed.is_empty() {
            JoinWait::NeedsMembers(needed.join(", "))
        } else {
            JoinWait::Nothing
        })
    }

    async fn run(self) {
        let clock = Arc::clone(&self.inner.env.clock);
        let mut pending: Option<(Reason, Mono)> = None;
        let mut agreed_plan = None;
        loop {
            clock.sleep(POLL_INTERVAL).await;
            let now = clock.now();
            let Some((snapshot, own, reason)) = self.change_needed_from_here() else {
                pending = None;
                self.inner.broken_links.lock().clear();
                self.propose_new_addresses().await;
                continue;
            };

            let since =
                pending.as_ref().filter(|(what, _)| what.is_same_kind(&reason)).map_or(now, |(_, since)| *since);
            pending = Some((reason.clone(), since));
            // The original proposer may be about to finish.
            let hold = if reason == Reason::Routine(AutoChangeReason::Undecided) { UNDECIDED_GRACE } else { DEBOUNCE };
            if now.since(since) < hold + self.stagger_delay() {
                continue;
            }

            pending = None;
            if let Some(agreed) = self.agreed_observations(&snapshot, own).await
                && let Some((reason, layout)) = self.plan(&snapshot, &agreed, &mut agreed_plan)
                && let Ok(layout) = prepare_layout(&self.inner.manager, &snapshot, layout)
                // The poll took time, in which the layout may have changed or completed.
                && self.inner.manager.snapshot().is_some_and(|current| current.routes_like(&snapshot))
            {
                self.propose(&reason, layout).await;
            }
        }
    }

    /// Proposes a change, unless it removes members that may have the only copies of acknowledged writes.
    async fn propose(&self, reason: &Reason, layout: Layout) {
        let names = self.removed_names(&layout);
        let is_checked = !matches!(reason, Reason::Routine(AutoChangeReason::Replace(_) | AutoChangeReason::Leave(_)));
        if is_checked && !names.is_empty() && !self.can_remove_without_data_loss(reason, &layout).await {
            if let Some(Plan { declined, .. }) = &mut *self.inner.own_plan.lock() {
                declined.retain(|declined| !matches!(declined, JoinDeclined::MayLose(name) if names.contains(name)));
                declined.extend(names.into_iter().map(JoinDeclined::MayLose));
            }
            return;
        }

        match self.inner.manager.propose(layout, PROPOSAL_TIMEOUT).await {
            Ok(ProposalOutcome::Won { layout, .. }) => {
                info!(version = layout.version(), why = %reason, "committed an automatic layout change")
            }
            // Another change may have come first; re-evaluate at the next poll.
            Ok(ProposalOutcome::Conflict { .. }) | Err(ProposeError::NotNow(_) | ProposeError::NotServing) => {}
            Err(error) => {
                warn!(why = %reason, failed = %error, "automatic layout change failed; it will be retried")
            }
        }
    }

    /// Writes the addresses of members that have moved into the layout, where joiners and replacements look them up.
    async fn propose_new_addresses(&self) {
        let Some(layout) = self.layout_with_new_addresses() else { return };
        match self.inner.manager.propose(layout, PROPOSAL_TIMEOUT).await {
            Ok(ProposalOutcome::Won { layout, .. }) => {
                info!(version = layout.version(), "recorded new member addresses")
            }
            Ok(ProposalOutcome::Conflict { .. }) => {}
            Err(error) => warn!(failed = %error, "failed to record new member addresses in the layout; retrying"),
        }
    }

    /// Returns `None` unless a member has moved, and is up at its new address.
    fn layout_with_new_addresses(&self) -> Option<Layout> {
        let Inner { manager, peers, .. } = &*self.inner;
        let snapshot = manager.snapshot().filter(|snapshot| snapshot.is_member() && snapshot.view().is_complete())?;
        let has_moved = |member: &Member| peers.address_of(member) != member.peer_address;
        if !snapshot.newest().members().iter().any(has_moved) || !self.stagger_delay().is_zero() {
            return None;
        }

        let up = peers.up();
        let mut members = snapshot.newest().members().to_vec();
        for member in members.iter_mut().filter(|member| has_moved(member)) {
            let hello = up.get(member.store).filter(|peer| peer.up)?.hello.as_ref()?;
            if hello.peer_address != peers.address_of(member) {
                return None;
            }
            member.name.clone_from(&hello.name);
            member.peer_address.clone_from(&hello.peer_address);
            member.client_address.clone_from(&hello.client_address);
        }

        change::readdress(snapshot.newest(), members).ok()
    }

    /// Returns this node's observations, and the reason for the change that follows from them, if any does.
    fn change_needed_from_here(&self) -> Option<(Arc<LayoutSnapshot>, Observations, Reason)> {
        let Inner { manager, members, own_plan, .. } = &*self.inner;
        let snapshot =
            manager.snapshot().filter(|snapshot| snapshot.is_member() && manager.join_state() == JoinState::Serving)?;

        // A joiner must not give itself partitions against the members' settings.
        let own = match members.observe(&snapshot) {
            Some(own) if !snapshot.newest().awaits_partitions(snapshot.me) => own,
            _ => {
                *own_plan.lock() = None;
                return None;
            }
        };

        let (reason, _) = self.plan(&snapshot, &own, &mut own_plan.lock())?;
        Some((snapshot, own, reason))
    }

    /// Asks the members what they see. Returns `None` if no majority of voters answers.
    async fn agreed_observations(&self, snapshot: &LayoutSnapshot, own: Observations) -> Option<Observations> {
        let buggify = &self.inner.env.buggify;
        if buggify.injects(Bug::DecideOnOwnView) {
            return Some(own);
        }

        let reports = self.inner.members.poll(snapshot, &own).await;
        let majority = Observations::of_majority(&snapshot.chain, &reports)?;
        *self.inner.broken_links.lock() = majority.broken_links(&reports).collect();
        if buggify.injects(Bug::GiveDespiteBrokenLink) {
            return Some(majority);
        }
        Some(majority.with_vetoes(&snapshot.chain, &reports))
    }

    /// Returns the change that follows from `seen`. It plans only if the situation differs from that of `last`.
    fn plan(
        &self,
        snapshot: &LayoutSnapshot,
        seen: &Observations,
        last: &mut Option<Plan>,
    ) -> Option<(Reason, Layout)> {
        let Inner { manager, joiners, auto_join, .. } = &*self.inner;
        let view = snapshot.view();
        let down_for = |store| seen.down_for(&snapshot.chain, store);
        let limits_passed =
            |time| [rescue::ABORT_AFTER, GIVE_UP_AFTER].into_iter().filter(|limit| time >= *limit).count();
        let down: Vec<_> =
            snapshot.member_stores().filter_map(|store| Some((store, limits_passed(down_for(store)?)))).collect();
        let applicants = joiners.now().into_iter().filter(|joiner| !joiner.by_plan);

        let situation = Situation {
            newest: snapshot.newest().version(),
            live_from: snapshot.chain.live_from(),
            is_complete: view.is_complete(),
            is_synced: view.all_synced(snapshot.newest()),
            applicants: applicants.map(|joiner| joiner.member).collect(),
            auto_join: auto_join.get(),
            recovering: manager.members_needing_recovery(snapshot),
            pledged: manager.sync_ack_fence(),
            awaited: if down.is_empty() { Vec::new() } else { view.pending_steps() },
            down,
            stalled: seen.stalled.clone(),
            unsteady: self.stagger_delay().is_zero().then(|| seen.unsteady.clone()),
        };

        if last.as_ref().is_none_or(|last| last.situation != situation) {
            let mut plan = Plan::new(snapshot, situation, &down_for);
            let removed = plan.change.as_ref().map(|(_, layout)| self.removed_names(layout)).unwrap_or_default();
            let still_holds =
                |declined: &JoinDeclined| matches!(declined, JoinDeclined::MayLose(name) if removed.contains(name));
            plan.declined.extend(last.take().into_iter().flat_map(|last| last.declined).filter(still_holds));
            *last = Some(plan);
        }
        last.as_ref()?.change.clone()
    }

    /// Returns the names of the members that `next` removes.
    fn removed_names(&self, next: &Layout) -> Vec<String> {
        let newest = self.inner.manager.newest();
        let members = newest.iter().flat_map(Layout::members);
        members
            .filter(|member| next.member_by_store(member.store).is_none())
            .map(|member| member.name.clone())
            .collect()
    }

    /// Returns whether the members missing from `next` can be removed without losing acknowledged writes. Promises not
    /// to advance this node's `sync_ack` in the existing layouts, so that the result stays valid.
    async fn can_remove_without_data_loss(&self, reason: &Reason, next: &Layout) -> bool {
        let manager = &self.inner.manager;
        let Some(snapshot) = manager.snapshot() else { return false };
        let recovering = manager.members_needing_recovery(&snapshot);
        let gone: BTreeSet<_> =
            snapshot.member_stores().filter(|store| next.member_by_store(*store).is_none()).collect();
        let nobody = BTreeSet::new();
        let allowed = |pledge| {
            let lost = |gone, in_doubt| data_loss_risks(&snapshot.chain, gone, in_doubt, &[pledge]);
            match reason {
                Reason::Routine(AutoChangeReason::Skip(..)) => lost(&gone, &recovering).is_empty(),
                // Recovering replicas may be waiting for this joiner, so only require that removing it adds no risk.
                _ => lost(&gone, &nobody) == lost(&nobody, &nobody),
            }
        };

        // The fence stops the newest layout from completing, so only set it if the removal would be allowed.
        if !allowed((snapshot.me, snapshot.view().own().sync_ack)) {
            return false;
        }

        match manager.fence_sync_acks().await {
            Ok(pledge) => allowed(pledge),
            Err(error) => {
                warn!(fault = %error, "failed to store this node's layout progress; postponing the automatic member removal");
                false
            }
        }
    }

    /// Returns the delay that lets live members with lower store ids propose first.
    fn stagger_delay(&self) -> Duration {
        let Some(snapshot) = self.inner.manager.snapshot() else { return Duration::ZERO };
        let up = self.inner.peers.up();
        let before = snapshot
            .newest()
            .active_members()
            .filter(|member| member.store < snapshot.me && up.is_up(member.store) && !up.lacks_layout(member.store));
        STAGGER * u32::try_from(before.count().min(MAX_STAGGERS)).unwrap_or(0)
    }
}
