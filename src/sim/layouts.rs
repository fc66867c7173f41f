//! Layout churn: randomly joins, decommissions, replaces and removes nodes, changes weights and replication factors,
//! and aborts changes, while clients and other faults run.
//!
//! It acts like an operator, proposing layouts through any serving node. Proposals may overlap, be rejected or lose to
//! others. Its one restriction is that it destroys replica data (wipe, corruption, unflushed writes) only after earlier
//! losses have been repaired, because no guarantee survives losing two of three replicas. For the same reason it never
//! sets N below 2. In half of the runs, a member stays down across several changes.

mod absence;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Unbounded;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::cluster::Cluster;
use super::net::CrashKind;
use super::rollbacks::RollbackLog;
use crate::dynamo::cluster::{JoinState, LayoutSnapshot, ProposalOutcome};
use crate::dynamo::replica::name_of;
use crate::kv::ReadOptions;
use crate::node::Node;
use crate::platform::env::Entropy;
use crate::platform::storage::{Durability, Keyspace};
use crate::protocol::quorum::Level;
use crate::protocol::ring::change;
use crate::protocol::ring::hold::hold_positions;
use crate::protocol::ring::risk::data_loss_risks;
use crate::protocol::ring::{BucketSettings, buckets};
use crate::protocol::ring::{Layout, Member, planner};
use crate::protocol::types::{Bucket, PartitionId, StoreId, whole_micros};

/// Maximum number of machines, including empty and failed ones.
pub(crate) const MACHINES: usize = 9;
/// Minimum number of members: N + 1, so that one can always leave.
const MIN_MEMBERS: usize = 4;
/// Time without a layout change after which the cluster counts as stable.
const QUIET_PERIOD: Duration = Duration::from_secs(10);
/// Minimum age of a backup for it to be restored.
const BACKUP_AGE: Duration = Duration::from_secs(10);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ChurnAction {
    Join,
    Leave,
    Remove,
    Replace,
    Weight,
    Replicas,
    Abort,
    DieJoining,
    Damage,
    PowerCut,
    RollBack,
    BackUp,
    Restore,
}

/// Action mix dominated by membership and replication changes. Repeats act as weights.
const LAYOUT_ACTIONS: [ChurnAction; 13] = [
    ChurnAction::Join,
    ChurnAction::Join,
    ChurnAction::Leave,
    ChurnAction::Remove,
    ChurnAction::Replace,
    ChurnAction::Weight,
    ChurnAction::Replicas,
    ChurnAction::Replicas,
    ChurnAction::Abort,
    ChurnAction::DieJoining,
    ChurnAction::Damage,
    ChurnAction::PowerCut,
    ChurnAction::RollBack,
];

/// Action mix with as many wipes and restored backups as the guarantees allow.
const DATA_LOSS_ACTIONS: [ChurnAction; 16] = [
    ChurnAction::Join,
    ChurnAction::Leave,
    ChurnAction::Remove,
    ChurnAction::Replace,
    ChurnAction::Replace,
    ChurnAction::Weight,
    ChurnAction::Replicas,
    ChurnAction::Abort,
    ChurnAction::DieJoining,
    ChurnAction::Damage,
    ChurnAction::RollBack,
    ChurnAction::BackUp,
    ChurnAction::BackUp,
    ChurnAction::Restore,
    ChurnAction::Restore,
    ChurnAction::Restore,
];

/// Kind of action that layout churn favours.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChurnFocus {
    /// Layout changes.
    Layouts,
    /// Loss of replica data.
    Copies,
}

/// Counts of the actions that layout churn performed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ChurnStats {
    /// Layout proposals that were committed.
    pub layouts: u64,
    /// Committed changes of a bucket's replication factor.
    pub replicas: u64,
    /// Records damaged.
    pub damaged: u64,
    /// Power cuts on machines with unflushed writes.
    pub unflushed: u64,
    /// Data directory rollbacks.
    pub rolled_back: u64,
    /// Rollbacks that restored an old backup.
    pub restored: u64,
    /// Member disks wiped.
    pub wiped: u64,
}

/// Randomly changes the layout and the replication factor of `buckets` for `length` of simulated time.
pub async fn churn(
    cluster: &Cluster,
    (seed, after): (u64, ChurnFocus),
    length: Duration,
    buckets: &[Bucket],
    rollback_log: &RollbackLog,
) -> ChurnStats {
    let entropy = Entropy::seeded(seed ^ 0x006c_6179_6f75_7473);
    let moves: &[ChurnAction] = match after {
        ChurnFocus::Layouts => &LAYOUT_ACTIONS,
        ChurnFocus::Copies => &DATA_LOSS_ACTIONS,
    };
    let mut churn = Churn {
        cluster: cluster.clone(),
        entropy,
        buckets: buckets.to_vec(),
        rollback_log: rollback_log.clone(),
        damaged: Vec::new(),
        backups: BTreeMap::new(),
        absent: BTreeSet::new(),
        done: ChurnStats::default(),
    };
    let time = churn.cluster.time();
    let end = time.now() + whole_micros(length);
    let mut has_absence = churn.entropy.chance(0.5);
    loop {
        let pause = Duration::from_millis(500 + churn.entropy.below(5000));
        time.sleep(pause).await;
        if time.now() >= end {
            return churn.done;
        }
        for machine in outdated_members(cluster) {
            rollback_log.record_discard(machine);
            start_empty(cluster, machine).await;
        }
        if has_absence && churn.entropy.chance(0.5) {
            has_absence = false;
            Box::pin(churn.change_without_a_member(end)).await;
            continue;
        }
        let what = moves[churn.pick(moves.len())];
        let decided = churn.perform(what).await;
        churn.done.layouts += u64::from(decided);
    }
}

/// Waits until no layout change is running or pending and unowned data is cleaned up. Returns the non-member machines.
///
/// # Errors
/// Describes the state of each node if a change is stuck.
pub async fn settled(cluster: &Cluster, timeout: Duration) -> Result<BTreeSet<usize>, String> {
    // A later proposer may still commit an earlier proposal, so require a quiet period.
    let version = || newest(cluster).map(|layout| layout.version());
    let mut quiet = false;
    for _ in 0..5 {
        let is_asked = || !outdated_members(cluster).is_empty() || !replaced_stores(cluster).is_empty();
        if !cluster.until(timeout, || instability_reason(cluster).is_none() || is_asked()).await {
            break;
        }
        for machine in outdated_members(cluster) {
            start_empty(cluster, machine).await;
        }
        let gone = replaced_stores(cluster);
        if !gone.is_empty() {
            skip_stores(cluster, &gone).await;
        }
        let before = version();
        cluster.time().sleep(QUIET_PERIOD).await;
        quiet = instability_reason(cluster).is_none() && version() == before;
        if quiet {
            break;
        }
    }
    if quiet {
        Ok(non_members(cluster))
    } else {
        let each = (0..cluster.len()).map(|machine| format!("\n    n{machine}: {}", describe(cluster, machine)));
        Err(format!("{}{}", instability_reason(cluster).unwrap_or_default(), each.collect::<String>()))
    }
}

/// Formats a node's layout state for failure reports.
fn describe(cluster: &Cluster, machine: usize) -> String {
    let Some(node) = cluster.node(machine) else { return "no process".into() };
    let store = node.replica().identity().store();
    let join_state = node.join_state();
    let Some(snapshot) = node.layouts().snapshot() else { return format!("{store}: {join_state:?}, knows no layout") };
    let own = snapshot.view().own();
    format!(
        "{store}: {join_state:?}, layouts {:?}, tracker {own:?}, in flight {:?}, read-only {}, unsynced {}, to merge \
            from {:?}",
        snapshot.live(),
        node.layouts().in_flight().oldest(),
        node.replica().health().is_read_only(),
        node.replica().health().unsynced().len(),
        node.transfers().map(|transfers| transfers.missing().into_keys().collect::<Vec<_>>())
    )
}

/// Returns the members that refuse to join because they were restored from a backup older than every live layout.
fn outdated_members(cluster: &Cluster) -> Vec<usize> {
    let Some(newest) = newest(cluster) else { return Vec::new() };
    let refused = |machine: &usize| {
        let node = cluster.node(*machine);
        node.is_some_and(|node| {
            is_member(&newest, *machine, &node) && matches!(node.join_state(), JoinState::Refused(_))
        })
    };
    (0..cluster.len()).filter(refused).collect()
}

/// Restarts an outdated member on an empty directory. A running layout change would wait for the old store, so that
/// store is first skipped, as by `quorate layout skip`. If that fails, the directory is kept.
async fn start_empty(cluster: &Cluster, machine: usize) {
    let Some(node) = cluster.node(machine) else { return };
    let gone = BTreeSet::from([node.replica().identity().store()]);
    cluster.crash(machine, CrashKind::Killed);
    if skip_stores(cluster, &gone).await {
        cluster.disk(machine, |disk| disk.wipe());
    }
    drop(cluster.start(machine).await);
}

/// Removes permanently lost stores from the layout and returns whether it is safe to discard them. This is needed even
/// with no change running, because an earlier proposal to remove another node may still be committed.
async fn skip_stores(cluster: &Cluster, gone: &BTreeSet<StoreId>) -> bool {
    let Some((node, snapshot)) = serving(cluster) else { return false };
    match change::skip(&snapshot.chain, gone) {
        Ok(next) if data_loss_risks(&snapshot.chain, gone, &BTreeSet::new(), &[]).is_empty() => {
            matches!(node.layouts().propose(next, PROPOSAL_TIMEOUT).await, Ok(ProposalOutcome::Won { .. }))
        }
        _ => snapshot.chain.live().len() == 1,
    }
}

/// Returns a serving node and its layout state.
fn serving(cluster: &Cluster) -> Option<(Node, Arc<LayoutSnapshot>)> {
    let is_serving = |machine| cluster.node(machine).filter(|node| node.join_state() == JoinState::Serving);
    (0..cluster.len())
        .filter_map(is_serving)
        .find_map(|node| node.layouts().snapshot().map(|snapshot| (node, snapshot)))
}

/// Returns the stores in a running layout change whose machines were wiped just as it started.
fn replaced_stores(cluster: &Cluster) -> BTreeSet<StoreId> {
    let Some((_, snapshot)) = serving(cluster).filter(|(_, snapshot)| snapshot.chain.live().len() > 1) else {
        return BTreeSet::new();
    };
    let other = |member: &Member| {
        let node = Churn::machine_of(member).and_then(|machine| cluster.node(machine));
        node.is_some_and(|node| node.replica().identity().store() != member.store)
    };
    snapshot.newest().members().iter().filter(|member| other(member)).map(|member| member.store).collect()
}

/// Returns the machines that do not run a member.
fn non_members(cluster: &Cluster) -> BTreeSet<usize> {
    let Some(newest) = newest(cluster) else { return BTreeSet::new() };
    let inside = |machine: &usize| cluster.node(*machine).is_some_and(|node| is_member(&newest, *machine, &node));
    (0..cluster.len()).filter(|machine| !inside(machine)).collect()
}

/// Returns whether the machine's node is a member. A node on a copied directory is not, despite its store ID.
fn is_member(layout: &Layout, machine: usize, node: &Node) -> bool {
    let member = layout.member_with(node.replica().identity().store());
    member.is_some_and(|member| Churn::machine_of(member) == Some(machine))
}

/// Returns the newest layout known to any node.
fn newest(cluster: &Cluster) -> Option<Layout> {
    let layouts = (0..cluster.len()).filter_map(|machine| cluster.node(machine)?.layouts().newest());
    layouts.max_by_key(Layout::version)
}

fn instability_reason(cluster: &Cluster) -> Option<String> {
    let newest = newest(cluster)?;
    for machine in 0..cluster.len() {
        let Some(node) = cluster.node(machine) else { return Some(format!("n{machine} is not running")) };
        if !is_member(&newest, machine, &node) {
            if newest.has_store(node.replica().identity().store()) {
                // The node runs on a copied directory. The final checks verify that it was not admitted.
                continue;
            }
            match node.join_state() {
                JoinState::Refused(_) => continue,
                other => return Some(format!("n{machine} is neither a member nor refused: {other:?}")),
            }
        }
        let Some(snapshot) = node.layouts().snapshot() else { return Some(format!("n{machine} knows no layout")) };
        if snapshot.newest() != &newest || snapshot.chain.live().len() != 1 {
            let waits = snapshot.view().pending_steps();
            return Some(format!(
                "n{machine} knows layout {} of {}, live {:?}, waits for {waits:?}",
                snapshot.newest().version(),
                newest.version(),
                snapshot.live()
            ));
        }
        if snapshot.chain.has_non_voters() || newest.leaving().next().is_some() {
            return Some(format!("layout {} still needs a follow-up change", newest.version()));
        }
        if node.layouts().sync_ack_fence() > newest.version() {
            return Some(format!("n{machine} accepted a successor of layout {} that is not decided", newest.version()));
        }
        if let Some(key) = find_unowned_key(&node, &snapshot) {
            return Some(format!("n{machine} still stores {key}, which it does not own"));
        }
    }
    None
}

/// Finds a key that the node stores but does not own.
fn find_unowned_key(node: &Node, snapshot: &LayoutSnapshot) -> Option<String> {
    let storage = node.replica().storage().clone();
    let keys = storage.scan(Keyspace::Index, Unbounded, Unbounded).filter_map(|entry| Some(entry.ok()?.0));
    keys.into_iter().find(|stored| !is_owned(snapshot, stored)).map(|stored| stored.escape_ascii().to_string())
}

/// Returns whether the node owns this stored key in any live layout.
fn is_owned(snapshot: &LayoutSnapshot, stored: &Bytes) -> bool {
    let partition = stored.get(..4).and_then(|bytes| bytes.try_into().ok()).map(u32::from_be_bytes);
    let bucket = name_of(stored).map(|(id, _)| id.bucket);
    !partition.is_some_and(|partition| snapshot.view().may_delete(PartitionId(partition), bucket.as_ref()))
}

/// Location of a deliberately corrupted record.
struct Damaged {
    machine: usize,
    store: StoreId,
    stored: Bytes,
}

struct Churn {
    cluster: Cluster,
    entropy: Entropy,
    /// Buckets whose replication factor may be changed.
    buckets: Vec<Bucket>,
    rollback_log: RollbackLog,
    /// Corrupted records not yet seen to be repaired.
    damaged: Vec<Damaged>,
    /// Time and store ID of each machine's latest backup.
    backups: BTreeMap<usize, (u64, StoreId)>,
    /// The member that stays down, if any.
    absent: BTreeSet<StoreId>,
    done: ChurnStats,
}

impl Churn {
    fn pick(&self, bound: usize) -> usize {
        usize::try_from(self.entropy.below(bound.max(1) as u64)).unwrap_or(0)
    }

    fn choose<T>(&self, mut items: Vec<T>) -> Option<T> {
        if items.is_empty() { None } else { Some(items.swap_remove(self.pick(items.len()))) }
    }

    /// Picks a random serving node other than `except`.
    fn random_serving_node(&self, except: Option<usize>) -> Option<Node> {
        let serving = (0..self.cluster.len())
            .filter(|machine| Some(*machine) != except)
            .filter_map(|machine| self.cluster.node(machine).filter(|node| node.join_state() == JoinState::Serving));
        self.choose(serving.collect())
    }

    /// Derives a member's machine index from its name.
    fn machine_of(member: &Member) -> Option<usize> {
        member.name.strip_prefix('n')?.parse().ok()
    }

    /// Returns the members of the newest layout that are neither leaving nor kept down, with their machines.
    fn members(&self) -> Vec<(usize, Member)> {
        let Some(newest) = newest(&self.cluster) else { return Vec::new() };
        let members =
            newest.members().iter().filter(|member| member.weight > 0 && !self.absent.contains(&member.store));
        members.filter_map(|member| Some((Self::machine_of(member)?, member.clone()))).collect()
    }

    /// Picks a machine that no node considers a member, adding one if necessary and allowed.
    fn spare_machine(&self) -> Option<usize> {
        let mut used: BTreeSet<usize> = BTreeSet::new();
        for machine in 0..self.cluster.len() {
            let Some(node) = self.cluster.node(machine) else { continue };
            if let Some(snapshot) = node.layouts().snapshot() {
                let live = snapshot.chain.live().iter().flat_map(Layout::members);
                used.extend(live.filter_map(Self::machine_of));
            }
            let refused = matches!(node.join_state(), JoinState::Refused(_));
            if !refused {
                used.insert(machine);
            }
        }
        let free: Vec<usize> = (0..self.cluster.len()).filter(|machine| !used.contains(machine)).collect();
        match self.choose(free) {
            Some(machine) => Some(machine),
            None if self.cluster.len() < MACHINES => Some(self.cluster.add_machine(None)),
            None => None,
        }
    }

    /// Returns whether all earlier data loss appears to have been repaired.
    fn is_fully_repaired(&mut self) -> bool {
        let Some(newest) = newest(&self.cluster) else { return false };
        let cluster = &self.cluster;
        self.damaged.retain(|damaged| {
            let abandoned = !newest.has_store(damaged.store);
            let readable = cluster.node(damaged.machine).is_some_and(|node| {
                let replica = node.replica();
                replica.identity().store() == damaged.store
                    && replica.storage().get(Keyspace::Objects, &damaged.stored).is_ok()
                    && !replica.health().is_quarantined(&damaged.stored)
            });
            !abandoned && !readable
        });
        self.damaged.is_empty()
            && self.rollback_log.all_detected()
            && newest.members().iter().all(|member| {
                let node = Self::machine_of(member).and_then(|machine| self.cluster.node(machine));
                node.is_some_and(|node| {
                    let snapshot = node.layouts().snapshot();
                    node.replica().identity().store() == member.store
                    && node.join_state() == JoinState::Serving
                    && node.replica().health().unsynced().is_empty()
                    && !node.replica().health().is_read_only()
                    // A pending removal may still be committed, which would discard another replica.
                    && node.layouts().sync_ack_fence() <= newest.version()
                    && snapshot.is_some_and(|snapshot| *snapshot.newest() == newest && snapshot.chain.live().len() == 1)
                })
            })
    }

    async fn perform(&mut self, what: ChurnAction) -> bool {
        match what {
            ChurnAction::Join => self.join().await.is_some(),
            ChurnAction::DieJoining => {
                let Some(machine) = self.join().await else { return false };
                self.sleep_below_ms(4000).await;
                // The node may already be a full owner, so it must not lose unflushed writes.
                let unflushed_acks = self.cluster.setup().durability == Durability::Os;
                self.cluster.crash(machine, if unflushed_acks { CrashKind::Killed } else { CrashKind::PowerCut });
                self.sleep_below_ms(6000).await;
                // Restart it now, or leave it down until the final phase.
                if self.entropy.chance(0.5) {
                    drop(self.cluster.start(machine).await);
                }
                false
            }
            ChurnAction::Leave => {
                let members = self.members();
                if members.len() <= MIN_MEMBERS {
                    return false;
                }
                let Some((_, member)) = self.choose(members) else { return false };
                self.propose(None, |snapshot| change::leave(&snapshot.chain, &[member.store].into()).ok()).await
            }
            ChurnAction::Weight => {
                let Some((_, chosen)) = self.choose(self.members()) else { return false };
                let weight = 50 + 50 * u32::try_from(self.entropy.below(4)).unwrap_or(0);
                self.propose(None, |snapshot| {
                    let mut members = snapshot.newest().members().to_vec();
                    members
                        .iter_mut()
                        .filter(|member| member.store == chosen.store)
                        .for_each(|member| member.weight = weight);
                    planner::plan(snapshot.newest(), members).ok()
                })
                .await
            }
            ChurnAction::Replicas => self.change_replication_factor().await,
            ChurnAction::Damage => {
                self.damage().await;
                false
            }
            ChurnAction::PowerCut => {
                self.power_cut().await;
                false
            }
            ChurnAction::RollBack => {
                self.roll_back().await;
                false
            }
            ChurnAction::BackUp => {
                if let Some((machine, member)) = self.choose(self.members()) {
                    self.back_up(machine, member.store).await;
                }
                false
            }
            ChurnAction::Restore => {
                self.restore().await;
                false
            }
            ChurnAction::Abort => {
                self.propose(None, |snapshot| change::abort(&snapshot.chain, &BTreeSet::new()).ok()).await
            }
            ChurnAction::Remove => self.remove().await,
            ChurnAction::Replace => self.replace().await,
        }
    }

    /// Starts a node on an empty disk, so that it requests to join.
    async fn join(&self) -> Option<usize> {
        let machine = self.spare_machine()?;
        self.cluster.crash(machine, CrashKind::Killed);
        self.cluster.disk(machine, |disk| disk.wipe());
        self.cluster.start(machine).await.ok().map(|()| machine)
    }

    /// Fails a member's machine and removes it from the layout.
    async fn remove(&mut self) -> bool {
        let members = self.members();
        if members.len() <= MIN_MEMBERS || !self.is_fully_repaired() {
            return false;
        }
        let Some((machine, member)) = self.choose(members) else { return false };
        self.cluster.crash(machine, CrashKind::PowerCut);
        self.sleep_below_ms(3000).await;
        let gone = BTreeSet::from([member.store]);
        let removed = self.propose(Some(machine), |snapshot| {
            let lost = data_loss_risks(&snapshot.chain, &gone, &BTreeSet::new(), &[]);
            if lost.is_empty() { change::skip(&snapshot.chain, &gone).ok() } else { None }
        });
        let removed = removed.await;
        // Restart the node if removal failed, and sometimes even if it succeeded. The node must discover which.
        if !removed || self.entropy.chance(0.3) {
            drop(self.cluster.start(machine).await);
        }
        removed
    }

    /// Restarts a member on an empty disk, so that it replaces its old store.
    async fn replace(&mut self) -> bool {
        if !self.is_fully_repaired() {
            return false;
        }
        let Some((machine, _)) = self.choose(self.members()) else { return false };
        self.cluster.crash(machine, CrashKind::PowerCut);
        self.cluster.disk(machine, |disk| disk.wipe());
        self.done.wiped += 1;
        self.sleep_below_ms(2000).await;
        self.cluster.start(machine).await.is_ok()
    }

    /// Sets a random bucket's replication factor to between two and five.
    async fn change_replication_factor(&mut self) -> bool {
        let Some(bucket) = self.choose(self.buckets.clone()) else { return false };
        let n = 2 + u8::try_from(self.entropy.below(4)).unwrap_or(0);
        let decided = self.propose(None, |snapshot| {
            let now = snapshot.newest().settings(&bucket);
            let wanted = BucketSettings { n, n_in_region: Vec::new(), ..now.clone() };
            buckets::set(snapshot.newest(), &bucket, &wanted).ok().flatten()
        });
        let decided = decided.await;
        self.done.replicas += u64::from(decided);
        decided
    }

    /// Corrupts a record owned by a random member, and later reads it to trigger repair.
    async fn damage(&mut self) {
        if !self.is_fully_repaired() {
            return;
        }
        let Some((machine, member)) = self.choose(self.members()) else { return };
        let Some(node) = self.cluster.node(machine) else { return };
        let Some(snapshot) = node.layouts().snapshot() else { return };
        let storage = node.replica().storage().clone();
        let all = storage.scan(Keyspace::Objects, Unbounded, Unbounded).filter_map(|entry| Some(entry.ok()?.0));
        let owned = all.enumerate().filter(|(_, stored)| is_owned(&snapshot, stored));
        let Some((at, _)) = self.choose(owned.collect()) else { return };
        let Some(stored) = self.cluster.damage(machine, at as u64) else { return };
        let Some((id, _)) = name_of(&stored) else { return };
        self.damaged.push(Damaged { machine, store: member.store, stored });
        self.done.damaged += 1;
        self.sleep_below_ms(2000).await;
        for _ in 0..3 {
            if let Some(kv) = self.cluster.kv(machine) {
                drop(kv.get(id.clone(), ReadOptions { r: Level::Quorum, ..ReadOptions::default() }).await);
            }
            self.cluster.time().sleep(Duration::from_millis(200)).await;
        }
    }

    /// Sleeps for a random time of less than `limit` milliseconds.
    async fn sleep_below_ms(&self, limit: u64) {
        self.cluster.time().sleep(Duration::from_millis(self.entropy.below(limit))).await;
    }

    /// Briefly cuts a member's power. With `durability = os`, this can lose unflushed writes.
    async fn power_cut(&mut self) {
        if !self.is_fully_repaired() {
            return;
        }
        let Some((machine, _)) = self.choose(self.members()) else { return };
        let unflushed_acks = self.cluster.setup().durability == Durability::Os;
        self.done.unflushed += u64::from(unflushed_acks && self.cluster.disk(machine, |disk| disk.unsynced()) > 0);
        self.cluster.crash(machine, CrashKind::PowerCut);
        self.sleep_below_ms(3000).await;
        drop(self.cluster.start(machine).await);
    }

    /// Stops a member, backs up its directory and restarts it. Returns whether the backup was taken.
    async fn back_up(&mut self, machine: usize, store: StoreId) -> bool {
        let cluster = self.cluster.clone();
        let time = self.cluster.time();
        let stopped = cluster.stop(machine).await.is_ok();
        if stopped {
            self.rollback_log.copied(machine);
            cluster.disk(machine, |disk| disk.keep_copy());
            self.backups.insert(machine, (time.now(), store));
            time.sleep(Duration::from_millis(self.entropy.below(1000))).await;
        }
        drop(cluster.start(machine).await);
        stopped
    }

    /// Kills a node and restarts it from its backup.
    async fn restart_from_backup(&mut self, machine: usize) {
        let cluster = self.cluster.clone();
        let time = self.cluster.time();
        cluster.crash(machine, CrashKind::Killed);
        self.rollback_log.record_rollback(machine);
        cluster.disk(machine, |disk| disk.roll_back());
        self.done.rolled_back += 1;
        time.sleep(Duration::from_millis(self.entropy.below(2000))).await;
        drop(cluster.start(machine).await);
    }

    /// Rolls a member back to a backup from its previous clean stop. No other data is destroyed until it detects this.
    async fn roll_back(&mut self) {
        if !self.is_fully_repaired() {
            return;
        }
        let Some((machine, member)) = self.choose(self.members()) else { return };
        if self.back_up(machine, member.store).await {
            self.sleep_below_ms(6000).await;
            // This replica may be needed to repair data lost elsewhere in the meantime.
            if self.is_fully_repaired() {
                self.restart_from_backup(machine).await;
            }
        }
    }

    /// Restores a member from an old backup, which may predate many restarts and deletions.
    async fn restore(&mut self) {
        if !self.is_fully_repaired() {
            return;
        }
        let old = self.cluster.time().now().saturating_sub(whole_micros(BACKUP_AGE));
        let theirs = |(machine, member): &(usize, Member)| {
            self.backups.get(machine).is_some_and(|(made, store)| *made <= old && *store == member.store)
        };
        if let Some((machine, _)) = self.choose(self.members().into_iter().filter(theirs).collect()) {
            self.restart_from_backup(machine).await;
            self.done.restored += 1;
        }
    }

    /// Has a random node propose the layout that `next` derives from its state. Returns whether the proposal won.
    async fn propose(&self, except: Option<usize>, next: impl Fn(&LayoutSnapshot) -> Option<Layout>) -> bool {
        let Some(node) = self.random_serving_node(except) else { return false };
        let planned = |snapshot: Arc<LayoutSnapshot>| {
            hold_positions(snapshot.view().last_complete(), next(&snapshot)?, &self.absent).ok()
        };
        let Some(layout) = node.layouts().snapshot().and_then(planned) else { return false };
        matches!(node.layouts().propose(layout, PROPOSAL_TIMEOUT).await, Ok(ProposalOutcome::Won { .. }))
    }
}
