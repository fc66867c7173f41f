//! Records when data directories were rolled back and when their nodes detected it, as input for
//! `exemptions`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use super::check::exemptions::RollbackWindow;
use super::cluster::Cluster;
use super::time::SimClock;
use super::workload::Runner;
use crate::dynamo::replica::Place;
use crate::node::Node;
use crate::platform::env::{Clock as _, Tasks};
use crate::protocol::ring::Layout;
use crate::protocol::ring::live::replicas_of;
use crate::protocol::types::StoreId;
use crate::protocol::types::sync::Mutex;

/// Interval between checks for whether a node has detected its rollback.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Log of data directory rollbacks. Clones share the same log.
#[derive(Clone)]
pub struct RollbackLog {
    cluster: Cluster,
    clock: Arc<SimClock>,
    tasks: Tasks,
    state: Arc<Mutex<RollbackLogState>>,
}

#[derive(Default)]
struct RollbackLogState {
    /// Time of each machine's latest backup.
    copies: BTreeMap<usize, u64>,
    entries: Vec<Entry>,
}

struct Entry {
    machine: usize,
    store: Option<StoreId>,
    rollback: RollbackWindow,
    /// Layouts that were live at the rollback and at its detection.
    live: Vec<Layout>,
}

impl std::fmt::Debug for RollbackLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backs").field("entries", &self.state().entries.len()).finish_non_exhaustive()
    }
}

/// Returns the live layouts of the node with the newest layout.
fn live(cluster: &Cluster) -> Vec<Layout> {
    let snapshot = (0..cluster.len()).filter_map(|machine| cluster.node(machine)?.layouts().snapshot());
    let newest = snapshot.max_by_key(|snapshot| snapshot.newest().version());
    newest.map(|snapshot| snapshot.chain.live().to_vec()).unwrap_or_default()
}

impl RollbackLog {
    /// Creates an empty log that spawns its polling tasks on `tasks`.
    #[must_use]
    pub fn new(cluster: &Cluster, tasks: &Tasks) -> Self {
        let clock = SimClock::new(cluster.time());
        Self { cluster: cluster.clone(), clock, tasks: tasks.clone(), state: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, RollbackLogState> {
        self.state.lock()
    }

    /// Records that a backup of the machine's directory was just taken.
    pub fn copied(&self, machine: usize) {
        let now = self.clock.now().0;
        self.state().copies.insert(machine, now);
    }

    /// Records that the machine's directory was just restored from its backup, and polls until the node detects it.
    pub(crate) fn record_rollback(&self, machine: usize) {
        let back = self.clock.now().0;
        let live_now = live(&self.cluster);
        let name = format!("n{machine}");
        let store = live_now
            .iter()
            .rev()
            .find_map(|layout| layout.members().iter().find(|member| member.name == name).map(|member| member.store));
        let mut state = self.state();
        let Some(&made) = state.copies.get(&machine) else { return };
        // A backup taken during an undetected rollback also lacks the data which that rollback lost.
        let unnoticed = |entry: &&Entry| {
            let RollbackWindow { back, noticed, .. } = entry.rollback;
            entry.machine == machine && back <= made && noticed.is_none_or(|noticed| noticed > made)
        };
        let copied = state.entries.iter().filter(unnoticed).map(|entry| entry.rollback.copied).fold(made, u64::min);
        let number = state.entries.len();
        let window = RollbackWindow { copied, back, ..RollbackWindow::default() };
        state.entries.push(Entry { machine, store, rollback: window, live: live_now });
        drop(state);
        let this = self.clone();
        self.tasks.spawn(async move {
            loop {
                this.clock.sleep(POLL_INTERVAL).await;
                let proofs = |node: Node| node.metrics().replica.rollback_proofs.get() > 0;
                if this.cluster.node(machine).is_some_and(proofs) {
                    let entry = &mut this.state().entries[number];
                    entry.rollback.noticed = Some(this.clock.now().0);
                    entry.live.extend(live(&this.cluster));
                    return;
                }
            }
        });
    }

    /// Closes the machine's undetected rollbacks, because its directory is being discarded.
    pub(crate) fn record_discard(&self, machine: usize) {
        let now = self.clock.now().0;
        let mut state = self.state();
        let unnoticed =
            state.entries.iter_mut().filter(|entry| entry.machine == machine && entry.rollback.noticed.is_none());
        unnoticed.for_each(|entry| entry.rollback.noticed = Some(now));
    }

    /// Returns whether every rollback has been detected.
    #[must_use]
    pub(crate) fn all_detected(&self) -> bool {
        self.state().entries.iter().all(|entry| entry.rollback.noticed.is_some())
    }

    /// Returns all rollbacks, each with the keys that its node owned then or owns now.
    #[must_use]
    pub fn rollbacks(&self, runner: &Runner) -> Vec<RollbackWindow> {
        let now = live(&self.cluster);
        let keys = runner.keys();
        let account = |entry: &Entry| {
            let owned = |key: &&String| {
                let id = runner.id(key);
                entry.live.iter().chain(&now).any(|layout| {
                    let partition = Place::of(layout.grid(), &id, 0).partition;
                    let owners = replicas_of(layout, partition, Some(&id.bucket));
                    entry.store.is_some_and(|store| owners.contains(store))
                })
            };
            let keys: BTreeSet<String> = keys.iter().filter(owned).cloned().collect();
            RollbackWindow { keys, ..entry.rollback.clone() }
        };
        self.state().entries.iter().map(account).collect()
    }
}
