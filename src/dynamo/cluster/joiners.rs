//! Register of empty nodes waiting to join. They probe members until a layout lists them.
//!
//! An entry expires a few seconds after the node's last probe, because the node has then joined or stopped. At most
//! `MAX_JOINERS` are kept. A joiner can be admitted only while the members can connect to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::platform::env::{Clock, Env};
use crate::platform::transport::Hello;
use crate::platform::transport::messages::Probe;
use crate::protocol::ring::Member;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId};

/// Time after its last probe at which a joiner's entry expires.
const FORGET_AFTER: Duration = Duration::from_secs(5);
const MAX_JOINERS: usize = 1000;
/// Interval between reachability checks of a joiner that passed the last one.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// The nodes waiting to join the cluster. Clones share state.
#[derive(Clone)]
pub struct Joiners {
    clock: Arc<dyn Clock>,
    entries: Arc<Mutex<BTreeMap<StoreId, Joiner>>>,
    is_suspended: Arc<AtomicBool>,
}

/// A node waiting to join the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Joiner {
    /// The node's member entry for the layout.
    pub member: Member,
    /// Whether the node waits for an operator's layout plan instead of joining automatically.
    pub by_plan: bool,
    last_probe: Mono,
    check: Check,
}

/// The state of a joiner's reachability check.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Check {
    running: bool,
    /// Time of the last check, if it succeeded.
    passed_at: Option<Mono>,
    problem: Option<String>,
}

impl std::fmt::Debug for Joiners {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Joiners").field(&self.entries.lock().len()).finish()
    }
}

/// Returns the entry that a node gets in a layout.
pub(super) fn member_entry(hello: &Hello, weight: u32) -> Member {
    let Hello { node, store, name, region, zone, peer_address, client_address, .. } = hello.clone();
    Member { node, store, name, region, zone, weight, peer_address, client_address }
}

impl Joiners {
    pub(super) fn new(env: &Env) -> Self {
        Self { clock: Arc::clone(&env.clock), entries: Arc::default(), is_suspended: Arc::default() }
    }

    /// Hides the waiting nodes, so that none is admitted.
    pub(super) fn set_suspended(&self, is_suspended: bool) {
        self.is_suspended.store(is_suspended, Ordering::Release);
    }

    /// Registers the sender of a probe if it is eligible to join. Returns whether the caller must check its
    /// reachability and call [`Self::record_check`].
    pub(super) fn record_probe(&self, from: &Hello, probe: &Probe) -> bool {
        let Probe { weight, by_plan } = *probe;
        let now = self.clock.now();
        let mut applicants = self.entries.lock();
        applicants.retain(|_, joiner| now.since(joiner.last_probe) < FORGET_AFTER);
        if weight == 0 || applicants.len() >= MAX_JOINERS && !applicants.contains_key(&from.store) {
            return false;
        }

        let member = member_entry(from, weight);
        let before = applicants.remove(&from.store).filter(|before| before.member == member);
        let mut check = before.map(|before| before.check).unwrap_or_default();
        let is_due = !check.running && check.passed_at.is_none_or(|at| now.since(at) >= RECHECK_AFTER);
        check.running |= is_due;
        applicants.insert(from.store, Joiner { member, by_plan, last_probe: now, check });
        is_due
    }

    pub(super) fn record_check(&self, hello: &Hello, problem: Option<String>) {
        let mut entries = self.entries.lock();
        if let Some(joiner) =
            entries.get_mut(&hello.store).filter(|joiner| joiner.member.peer_address == hello.peer_address)
        {
            joiner.check = Check { running: false, passed_at: problem.is_none().then(|| self.clock.now()), problem };
        }
    }

    /// Returns the problem that the joiner's last reachability check has found.
    pub(super) fn problem_of(&self, store: StoreId) -> Option<String> {
        self.entries.lock().get(&store)?.check.problem.clone()
    }

    /// Returns whether the joiner waits for an operator's plan.
    pub(super) fn waits_for_plan(&self, store: StoreId) -> bool {
        self.entries.lock().get(&store).is_some_and(|joiner| joiner.by_plan)
    }

    /// Removes the entry of a node that has been admitted or has stopped.
    pub(super) fn forget(&self, store: StoreId) {
        self.entries.lock().remove(&store);
    }

    /// Returns the waiting nodes that some member cannot connect to, with the reason.
    pub(crate) fn unreachable(&self) -> Vec<(Member, String)> {
        self.waiting().into_iter().filter_map(|joiner| Some((joiner.member, joiner.check.problem?))).collect()
    }

    /// Returns the reachable nodes currently waiting to join, ordered by store id.
    #[must_use]
    pub fn now(&self) -> Vec<Joiner> {
        self.waiting().into_iter().filter(|joiner| joiner.check.passed_at.is_some()).collect()
    }

    fn waiting(&self) -> Vec<Joiner> {
        if self.is_suspended.load(Ordering::Acquire) {
            return Vec::new();
        }
        let now = self.clock.now();
        self.entries.lock().values().filter(|joiner| now.since(joiner.last_probe) < FORGET_AFTER).cloned().collect()
    }
}
