//! Proposes the layout changes that need no operator (`ring::auto`).
//!
//! Every member runs this task, with a delay staggered by store id to avoid competing proposals. If two still compete,
//! Paxos picks one and the other node finds nothing left to do. A change is proposed only after a short delay, so nodes
//! that start together join in one layout.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};

use super::{JoinState, Joiners, LayoutManager, ProposalOutcome, ProposeError};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::platform::env::Env;
use crate::protocol::ring::auto::{AutoChangeInputs, AutoChangeReason, JoinDeclined, next_auto_change};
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
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Handle to the task that proposes automatic layout changes. Clones share state.
#[derive(Clone)]
pub struct AutoLayout {
    inner: Arc<Inner>,
}

struct Inner {
    env: Env,
    manager: LayoutManager,
    replica: Replica,
    peers: Peers,
    joiners: Joiners,
    auto_join: Setting<bool>,
    declined: Mutex<Vec<JoinDeclined>>,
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
        let replica = manager.inner.replica.clone();
        let inner = Inner { env: env.clone(), manager, replica, peers, joiners, auto_join, declined: Mutex::default() };
        let this = Self { inner: Arc::new(inner) };
        env.tasks.spawn(this.clone().run());
        this
    }

    /// Returns the nodes that cannot be admitted automatically, with reasons.
    #[must_use]
    pub fn declined_joins(&self) -> Vec<JoinDeclined> {
        self.inner.declined.lock().clone()
    }

    async fn run(self) {
        let clock = Arc::clone(&self.inner.env.clock);
        let mut pending: Option<(AutoChangeReason, Mono)> = None;
        let mut down: BTreeMap<StoreId, Mono> = BTreeMap::new();
        loop {
            clock.sleep(POLL_INTERVAL).await;
            let now = clock.now();
            let Some((reason, layout)) = self.needed_change(now, &mut down) else {
                pending = None;
                self.propose_new_addresses().await;
                continue;
            };
            let since =
                pending.as_ref().filter(|(what, _)| kind(what) == kind(&reason)).map_or(now, |(_, since)| *since);
            pending = Some((reason.clone(), since));
            // The original proposer may be about to finish.
            let hold = if reason == AutoChangeReason::Undecided { UNDECIDED_GRACE } else { DEBOUNCE };
            if now.since(since) < hold + self.stagger_delay() {
                continue;
            }
            pending = None;
            if let AutoChangeReason::Skip(_, names) | AutoChangeReason::GiveUp(names) = &reason
                && !self.can_remove_without_data_loss(&reason, &layout).await
            {
                let mut declined = self.inner.declined.lock();
                declined.retain(|declined| !matches!(declined, JoinDeclined::MayLose(name) if names.contains(name)));
                declined.extend(names.iter().cloned().map(JoinDeclined::MayLose));
                continue;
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

    /// Returns `None` unless a member has moved and all are up, so that the change can complete.
    fn layout_with_new_addresses(&self) -> Option<Layout> {
        let Inner { manager, peers, .. } = &*self.inner;
        let snapshot = manager.snapshot().filter(|snapshot| snapshot.is_member() && snapshot.view().is_complete())?;
        let has_moved = |member: &Member| peers.address_of(member) != member.peer_address;
        if !snapshot.newest().members().iter().any(has_moved) || !self.stagger_delay().is_zero() {
            return None;
        }
        let (up, mut members) = (peers.up(), snapshot.newest().members().to_vec());
        for member in &mut members {
            let hello = up.get(member.store).filter(|peer| peer.up)?.hello.as_ref()?;
            if hello.peer_address != peers.address_of(member) {
                return None;
            }
            if has_moved(member) {
                member.name.clone_from(&hello.name);
                member.peer_address.clone_from(&hello.peer_address);
                member.client_address.clone_from(&hello.client_address);
            }
        }
        change::readdress(snapshot.newest(), members).ok()
    }

    /// Returns the automatic change needed now, if any. Updates `down` and the list of declined joiners.
    fn needed_change(&self, now: Mono, down: &mut BTreeMap<StoreId, Mono>) -> Option<(AutoChangeReason, Layout)> {
        let Inner { manager, peers, joiners, auto_join, declined, .. } = &*self.inner;
        let snapshot =
            manager.snapshot().filter(|snapshot| snapshot.is_member() && manager.join_state() == JoinState::Serving)?;
        let up = peers.up();
        let members: Vec<StoreId> = snapshot.newest().members().iter().map(|member| member.store).collect();
        down.retain(|store, _| members.contains(store));
        let deciders = snapshot.chain.voters();
        let reached = deciders.iter().filter(|(_, store)| *store == snapshot.me || up.is_up(*store)).count();
        if reached <= deciders.len() / 2 {
            // This node may be the isolated one, so its measurements of peer downtime are meaningless.
            down.clear();
        }
        for store in members.into_iter().filter(|store| *store != snapshot.me) {
            if up.is_up(store) {
                down.remove(&store);
            } else {
                down.entry(store).or_insert(now);
            }
        }
        let applicants = joiners.now().into_iter().filter(|joiner| !joiner.by_plan);
        let applicants: Vec<Member> = applicants.map(|joiner| joiner.member).collect();
        let down_for = |store| down.get(&store).map(|since| now.since(*since));
        let recovering = self.members_needing_recovery();
        let (joiners, auto_join, pledged) = (&applicants[..], auto_join.get(), manager.sync_ack_fence());
        let seen = AutoChangeInputs { joiners, auto_join, in_doubt: &recovering, pledged, down_for: &down_for };
        let (proposal, mut rejected) = next_auto_change(snapshot.view(), &seen);
        if let Some((AutoChangeReason::Skip(_, names) | AutoChangeReason::GiveUp(names), _)) = &proposal {
            let reported = declined.lock();
            let still =
                |declined: &&JoinDeclined| matches!(declined, JoinDeclined::MayLose(name) if names.contains(name));
            rejected.extend(reported.iter().filter(still).cloned());
        }
        *declined.lock() = rejected;
        proposal
    }

    /// Returns whether the members missing from `next` can be removed without losing acknowledged writes. Promises not
    /// to advance this node's `sync_ack` in the existing layouts, so that the result stays valid.
    async fn can_remove_without_data_loss(&self, reason: &AutoChangeReason, next: &Layout) -> bool {
        let (recovering, none_skipped) = (self.members_needing_recovery(), BTreeSet::new());
        let snapshot = self.inner.manager.snapshot();
        let allowed = |pledge| {
            snapshot.as_ref().is_some_and(|snapshot| {
                let members = snapshot.newest().members().iter().map(|member| member.store);
                let gone: BTreeSet<StoreId> = members.filter(|store| next.member_by_store(*store).is_none()).collect();
                let lost = |gone, in_doubt| data_loss_risks(&snapshot.chain, gone, in_doubt, &[pledge]);
                match reason {
                    // Recovering replicas may be waiting for this joiner, so only require that removing it adds no
                    // risk.
                    AutoChangeReason::GiveUp(_) => lost(&gone, &none_skipped) == lost(&none_skipped, &none_skipped),
                    _ => lost(&gone, &recovering).is_empty(),
                }
            })
        };
        // The fence stops the newest layout from completing, so only set it if the removal would be allowed.
        let sync_ack = snapshot.as_ref().map_or(u64::MAX, |snapshot| snapshot.view().own().sync_ack);
        if !allowed((self.inner.replica.identity().store(), sync_ack)) {
            return false;
        }
        let pledge = match self.inner.manager.fence_sync_acks().await {
            Ok(pledge) => pledge,
            Err(error) => {
                warn!(fault = %error, "failed to store this node's layout progress; postponing the automatic member removal");
                return false;
            }
        };
        allowed(pledge)
    }

    /// Returns the members that report partitions needing recovery.
    fn members_needing_recovery(&self) -> BTreeSet<StoreId> {
        let Inner { manager, peers, replica, .. } = &*self.inner;
        let (me, up) = (replica.identity().store(), peers.up());
        let doubtful = |store: StoreId| match store == me {
            true => !replica.health().unsynced().is_empty(),
            false => up.get(store).is_some_and(|peer| peer.mood.in_doubt),
        };
        let newest = manager.newest();
        let members = newest.iter().flat_map(|layout| layout.members()).map(|member| member.store);
        members.filter(|store| doubtful(*store)).collect()
    }

    /// Returns the delay that lets live members with lower store ids propose first.
    fn stagger_delay(&self) -> Duration {
        let Some(snapshot) = self.inner.manager.snapshot() else { return Duration::ZERO };
        let up = self.inner.peers.up();
        let before =
            snapshot.newest().members().iter().filter(|member| member.store < snapshot.me && up.is_up(member.store));
        STAGGER * u32::try_from(before.count().min(10)).unwrap_or(10)
    }
}

/// Returns the kind of change without its node names, so that further joiners do not restart the delay.
fn kind(reason: &AutoChangeReason) -> std::mem::Discriminant<AutoChangeReason> {
    std::mem::discriminant(reason)
}
