//! Keeps a fleet's layout in step with its instances, and closes its stores when they cannot be trusted.
//!
//! This is the I/O for `ring::fleet`. `survey` queries the other instances, and a second task proposes the layouts that
//! follow, so that a slow proposal cannot fence this member.
//!
//! `protocol::ring::changes::fleet` has the rules. An instance leaves, rejoins or serves as a guest in
//! `node::lifecycle`, and `node::requests::fleet_gate` checks its requests.

mod discovery;
mod evacuation;
mod options;
mod survey;
mod wire;
mod written_names;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tracing::{debug, error, info, warn};

pub(super) use self::discovery::Discovery;
pub(crate) use self::evacuation::Evacuation;
pub use self::options::{FleetOptions, OnDataLoss};
use self::survey::Survey;
use self::written_names::WrittenNames;
use super::seed_lookup::SeedLookup;
use super::{ClusterService, JoinState, Joiners, LayoutSnapshot, NodeContext, ProposalOutcome, ProposeError};
use crate::kv::{Error, ErrorCode, ErrorReason};
use crate::platform::env::Bug;
use crate::platform::transport::messages::fleet::{ConfirmCopy, QueryFleet};
use crate::protocol::ring::Layout;
use crate::protocol::ring::fleet::rules::{RemovalInputs, URGENT_IF_SILENT, next_removal};
use crate::protocol::ring::fleet::{self, FleetState, History, RegionalCopy, Removal, RemovalKind};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{ClusterId, Mono, Setting};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The state that a process keeps when it discards its store and rejoins.
#[derive(Clone, Debug, Default)]
pub(crate) struct FleetMemory {
    /// The history in which this process could last serve store requests.
    served_in: Option<History>,
    /// The addresses of the members that it last knew.
    pub(crate) contacts: Vec<String>,
    /// A cache version up to which values may have been replaced by writes that this process never reported, or zero.
    pub(crate) cache_watermark: u64,
    rejoins: u64,
}

/// The reason that a member of a fleet refuses a store request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum StoresClosed {
    #[error(
        "this fleet has lost members that may have had the only copies of acknowledged writes, so the affected \
         partitions of its store buckets are closed; to reopen them with the data that is left, run \
         `quorate layout accept-data-loss` or call Node::accept_data_loss"
    )]
    DataLost,
    #[error(
        "this node has not heard from a majority of its fleet for {}s and may be removed, so it refuses store requests \
         that are sloppy or weaker than local_quorum; use another node or a stronger level",
        .0.as_secs()
    )]
    Fenced(Duration),
}

impl From<StoresClosed> for Error {
    fn from(closed: StoresClosed) -> Self {
        let error = Self::refused(ErrorCode::QuorumUnavailable, closed.to_string());
        if closed == StoresClosed::DataLost { error.with_reason(ErrorReason::DataLost) } else { error }
    }
}

/// The refusal of a cache write by a member that the others may remove. They would never learn of the write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this node has not heard from a majority of its fleet for {}s and may be removed, so it refuses to write to a cache; \
     use another node",
    .0.as_secs()
)]
pub(crate) struct CachesFenced(Duration);

impl From<CachesFenced> for Error {
    fn from(fenced: CachesFenced) -> Self {
        Self::refused(ErrorCode::QuorumUnavailable, fenced.to_string())
    }
}

/// This node's part in its fleet. Clones share state.
#[derive(Clone)]
pub(crate) struct Fleet {
    inner: Arc<Inner>,
}

struct Inner {
    node: NodeContext,
    options: FleetOptions,
    seeds: SeedLookup,
    joiners: Joiners,
    is_leaving: Setting<bool>,
    survey: Mutex<Survey>,
    /// The start of the last round of queries that a majority answered.
    majority_at: AtomicU64,
    /// Whether this member is cut off together with so many others that the rest cannot safely remove them.
    is_needed: AtomicBool,
    /// Whether the last round of queries has found no majority, and no other side of a cut that could go on without this one.
    is_irremovable: AtomicBool,
    memory: Mutex<FleetMemory>,
    /// Whether this process has served writes that its new history may lack, and has yet to see the stores closed.
    must_mark_loss: AtomicBool,
    /// Whether this member has seen a fleet that was founded separately, and so has none of its data.
    has_met_other_fleet: AtomicBool,
    /// The history as of the last poll.
    followed: Mutex<Option<History>>,
    /// The cluster, if this store has joined it in its first layout.
    founded: OnceLock<ClusterId>,
    written_names: WrittenNames,
}

impl Fleet {
    /// Starts answering queries. An instance that has not joined yet thereby shows that its address has a new store.
    pub(crate) fn new(
        node: &NodeContext,
        cluster: &ClusterService,
        options: FleetOptions,
        is_leaving: Setting<bool>,
        memory: FleetMemory,
    ) -> Self {
        node.metrics.fleet.rejoins.inc_by(memory.rejoins);
        node.replica.identity().clock().confirm_without_majority();
        let inner = Inner {
            node: node.clone(),
            options,
            seeds: cluster.seed_lookup().clone(),
            joiners: cluster.joiners().clone(),
            is_leaving,
            survey: Mutex::default(),
            majority_at: AtomicU64::new(0),
            is_needed: AtomicBool::new(false),
            is_irremovable: AtomicBool::new(false),
            memory: Mutex::new(memory),
            must_mark_loss: AtomicBool::new(false),
            has_met_other_fleet: AtomicBool::new(false),
            followed: Mutex::default(),
            founded: OnceLock::new(),
            written_names: WrittenNames::default(),
        };

        let this = Self { inner: Arc::new(inner) };
        node.peers.register(this.clone(), |this, caller, query: QueryFleet| async move {
            this.answer(&caller.hello, &query)
        });
        node.peers.register(this.clone(), |this, caller, ConfirmCopy { until_layout }| async move {
            let holder = this.inner.node.replica.identity().store();
            let newest = this.inner.node.layout_manager.newest();
            let mut survey = this.inner.survey.lock();
            survey.copies.push(RegionalCopy { holder, source: caller.hello.store, until_layout });
            newest.iter().for_each(|newest| survey.extend_copies(newest));
        });
        this
    }

    /// Starts the tasks of a member or guest. Must be called before it serves requests.
    pub(crate) fn begin(&self) {
        let Inner { node, memory, must_mark_loss, majority_at, followed, .. } = &*self.inner;
        let Some(joined) = node.layout_manager.newest() else { return };
        let served_in = memory.lock().served_in;
        let is_carried = served_in.is_some_and(|earlier| joined.may_hide_writes_of(&earlier))
            && !node.env.buggify.injects(Bug::ForgetLoss);
        must_mark_loss.store(is_carried, Ordering::Release);

        majority_at.store(node.env.clock.now().0, Ordering::Release);
        *followed.lock() = joined.fleet_history();
        if joined.version() == 1 && joined.member_by_store(node.replica.identity().store()).is_some() {
            self.inner.founded.get_or_init(|| joined.cluster());
        }

        self.follow_layout();
        node.env.tasks.spawn(self.clone().run_surveys());
        node.env.tasks.spawn(self.clone().run_proposals());
    }

    /// Returns the cluster, if this member is one of its first.
    pub(crate) fn founded(&self) -> Option<ClusterId> {
        self.inner.founded.get().copied()
    }

    pub(crate) fn written_names(&self) -> &WrittenNames {
        &self.inner.written_names
    }

    pub(crate) fn has_met_other_fleet(&self) -> bool {
        self.inner.has_met_other_fleet.load(Ordering::Acquire)
    }

    /// Returns whether this process has served writes that the fleet may lack, and has yet to see the stores closed.
    pub(crate) fn carries_loss(&self) -> bool {
        self.inner.must_mark_loss.load(Ordering::Acquire)
    }

    /// Returns the state with which this process rejoins.
    pub(crate) fn memory_for_rejoin(&self) -> FleetMemory {
        self.follow_layout();
        let mut memory = self.inner.memory.lock().clone();
        if let Some(snapshot) = self.inner.node.layout_manager.snapshot() {
            memory.contacts = snapshot.other_members().map(|member| member.peer_address.clone()).collect();
        }
        FleetMemory { rejoins: memory.rejoins + 1, ..memory }
    }

    /// Checks that this node may serve a store request. `is_affected` returns whether a loss has closed a part that the request
    /// needs, and `is_weak` whether the request could succeed without a quorum.
    pub(crate) fn check_stores(
        &self,
        is_affected: impl FnOnce(&Layout) -> bool,
        is_weak: impl FnOnce(&Layout) -> bool,
    ) -> Result<(), StoresClosed> {
        let Inner { node, options, must_mark_loss, is_needed, .. } = &*self.inner;
        let snapshot = node.layout_manager.borrow_snapshot();
        let Some(snapshot) = snapshot.as_ref() else { return Ok(()) };
        let newest = snapshot.newest();
        if newest.fleet().is_some_and(FleetState::is_lost) && is_affected(newest)
            || must_mark_loss.load(Ordering::Acquire)
        {
            return Err(StoresClosed::DataLost);
        }

        let isolated_for = self.time_without_majority();
        let is_fenced = isolated_for >= options.fence_after()
            || isolated_for >= URGENT_IF_SILENT / 2 && !is_needed.load(Ordering::Acquire)
            || snapshot.is_guest() && !self.own_report().has_majority;
        if is_fenced && is_weak(newest) && !node.env.buggify.injects(Bug::NoFence) {
            return Err(StoresClosed::Fenced(isolated_for));
        }
        Ok(())
    }

    /// Checks that this node may acknowledge a write to a cache without a backing bucket.
    pub(crate) fn check_cache_writes(&self) -> Result<(), CachesFenced> {
        let isolated_for = self.time_without_majority();
        let fence_after = self.inner.options.fence_after().min(URGENT_IF_SILENT / 2);
        if isolated_for >= fence_after && !self.inner.is_irremovable.load(Ordering::Acquire) {
            return Err(CachesFenced(isolated_for));
        }
        Ok(())
    }

    pub(crate) fn time_without_majority(&self) -> Duration {
        self.inner.node.env.clock.now().since(Mono(self.inner.majority_at.load(Ordering::Acquire)))
    }

    /// Reopens the stores if they are closed, and returns the layout in which they are open.
    pub(crate) async fn accept_loss(&self) -> Result<Layout, ProposeError> {
        let Inner { node, must_mark_loss, .. } = &*self.inner;
        let deadline = node.env.deadline_in(PROPOSAL_TIMEOUT);
        loop {
            self.follow_layout();
            let snapshot = node.layout_manager.snapshot().ok_or(ProposeError::NotServing)?;
            let left = deadline.left();
            let is_marked = snapshot.newest().fleet().is_some_and(FleetState::is_lost);
            if !is_marked && !must_mark_loss.load(Ordering::Acquire) {
                return Ok(snapshot.newest().clone());
            }

            if left.is_zero() {
                let voters = snapshot.chain.voters().len();
                return Err(ProposeError::Unknown(voters / 2 + 1, voters));
            }
            if is_marked {
                match node.layout_manager.propose(fleet::accept_loss(&snapshot.chain)?, left).await {
                    Ok(_) => continue,
                    // Another layout has come first.
                    Err(ProposeError::NotNow(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            node.env.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Reports a change of the loss mark, and records the history in which this member serves.
    fn follow_layout(&self) {
        let Inner { node, memory, must_mark_loss, followed, .. } = &*self.inner;
        let mut followed = followed.lock();
        let Some(snapshot) =
            node.layout_manager.snapshot().filter(|snapshot| snapshot.is_member() || snapshot.is_guest())
        else {
            return;
        };
        let Some((before, history)) = followed.zip(snapshot.newest().fleet_history()) else { return };
        *followed = Some(history);

        let has_new_loss = history.state.losses > before.state.losses;
        if has_new_loss {
            error!(
                losses = history.state.losses,
                "this fleet may have lost acknowledged writes, and closes the affected partitions of its stores"
            );
        }
        if !history.state.is_lost() && (has_new_loss || before.state.is_lost()) {
            warn!("the loss was accepted; the stores are open, with the data that is left");
        }

        let is_all_closed = snapshot.newest().closes_all_stores();
        if is_all_closed || has_new_loss && !history.state.is_lost() {
            must_mark_loss.store(false, Ordering::Release);
        }
        let carries_loss = must_mark_loss.load(Ordering::Acquire);
        if !is_all_closed && !carries_loss {
            memory.lock().served_in = Some(history);
        }

        let metrics = &node.metrics.fleet;
        metrics.data_lost.set(i64::from(history.state.is_lost() || carries_loss));
        metrics.data_losses.inc_by(u64::from(history.state.losses).saturating_sub(metrics.data_losses.get()));
    }

    async fn run_proposals(self) {
        let node = &self.inner.node;
        loop {
            node.env.clock.sleep(POLL_INTERVAL).await;
            self.follow_layout();
            let Some(snapshot) = node.layout_manager.snapshot() else { continue };
            if snapshot.is_guest() || matches!(node.layout_manager.join_state(), JoinState::Refused(_)) {
                continue;
            }
            match self.take_next_step(&snapshot).await {
                Ok(()) => {}
                Err(error @ (ProposeError::NotNow(_) | ProposeError::NotServing)) => {
                    debug!(%error, "postponing a change of the fleet's layout");
                }
                Err(error) => warn!(%error, "failed to change the fleet's layout; retrying"),
            }
            node.peers.forget_removed_stores().await;
        }
    }

    async fn take_next_step(&self, snapshot: &LayoutSnapshot) -> Result<(), ProposeError> {
        let Inner { node, options, must_mark_loss, .. } = &*self.inner;
        let is_marked = snapshot.newest().fleet().is_some_and(FleetState::is_lost);
        if let Some(removal) = self.due_removal(snapshot) {
            self.remove(snapshot, &removal).await?;
        } else if must_mark_loss.load(Ordering::Acquire) && !snapshot.newest().closes_all_stores() {
            warn!("this process has served writes that the fleet that it has rejoined may lack");
            node.layout_manager.propose(fleet::mark_loss(&snapshot.chain)?, PROPOSAL_TIMEOUT).await?;
        } else if is_marked && options.on_data_loss == OnDataLoss::Continue {
            self.accept_loss().await?;
        }
        Ok(())
    }

    fn due_removal(&self, snapshot: &LayoutSnapshot) -> Option<Removal> {
        let node = &self.inner.node;
        let reports = self.inner.survey.lock().reports_for_removal()?;
        let unsynced = node.layout_manager.members_needing_recovery(snapshot);
        let seen = RemovalInputs {
            reports: &reports,
            remove_after: self.inner.options.remove_after,
            unsynced: &unsynced,
            is_urgent: self.has_stopping_member(),
        };

        let mut removal = next_removal(snapshot.view(), &seen)?;
        if removal.kind == RemovalKind::Lossy && node.env.buggify.injects(Bug::RemoveDespiteRisk) {
            removal.kind = RemovalKind::Safe;
        }
        Some(removal)
    }

    async fn remove(&self, snapshot: &LayoutSnapshot, removal: &Removal) -> Result<(), ProposeError> {
        let manager = &self.inner.node.layout_manager;
        let next = removal.layout(snapshot.view()).map_err(|error| ProposeError::Untaken(error.to_string()))?;
        let version = next.version();
        let members: Vec<String> = removal.stores.iter().map(|store| snapshot.chain.name(*store)).collect();

        if removal.kind == RemovalKind::Forced {
            warn!(version, ?members, "forcing a layout without consensus, because most voters are gone");
            return manager.append(next).await;
        }
        if let ProposalOutcome::Won { .. } = manager.propose(next, PROPOSAL_TIMEOUT).await? {
            info!(version, ?members, "removed members that do not answer");
        }
        Ok(())
    }
}
