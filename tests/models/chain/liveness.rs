//! Liveness check: once faults stop, a layout change completes or reports the dead member that blocks it. A layout that
//! skips that member must then be valid and must complete. Bystanders stop in any state, and must block nothing.

use std::collections::BTreeSet;

use quorate::protocol::ring::ChainView;
use quorate::protocol::ring::change::{classify_successor, skip};
use quorate::protocol::ring::risk::data_loss_risks;

use super::super::explore::{Model, fingerprint};
use super::bug::Bug;
use super::rules::{Rules, store};
use super::state::{Action, Held, NO_NODE, NODES, Read, Set, State, has, set_bits};
use super::world::World;

impl World {
    /// Runs a sample of states to completion without further faults, and describes any violation.
    pub(super) fn check_liveness(&self, state: &State) -> Option<String> {
        let rules_hold = self.rules.bug.is_none_or(|bug| {
            matches!(bug, Bug::SyncAcksInOrder | Bug::WaitsForBystanders | Bug::NeverFenced | Bug::ConfirmsEarly)
        });
        if !rules_hold || !fingerprint(state).is_multiple_of(self.settle_one_in) {
            return None;
        }
        if let Some(what) = self.check_progress_without_bystanders(state) {
            return Some(what);
        }
        let mut settled = *state;
        self.settle(&mut settled, 0);
        if let Some(what) = self.misses(&settled) {
            return Some(what);
        }
        let waits = self.unfinished(&settled, 0);
        if waits.is_empty() {
            return None;
        }
        let dead: Set = (0..NODES).filter(|index| settled.nodes[*index].dead).fold(0, |set, at| set | 1 << at);
        if waits.iter().all(|store_waited| !set_bits(dead).any(|at| store(at) == *store_waited)) {
            return Some(format!("the layout change is stuck waiting for live members: {waits:?}"));
        }
        self.skip_dead_nodes(settled, dead)
    }

    /// Checks that the last layout completes while the bystanders are frozen.
    fn check_progress_without_bystanders(&self, state: &State) -> Option<String> {
        // An owner that dies after it has synced may have writes of its own. That is a second fault.
        let has_lost_owner = state.nodes.iter().any(|node| node.dead && has(node.advertised.synced, 2));
        if self.bystanders == 0 || usize::from(state.decided) < self.rules.layouts.len() || has_lost_owner {
            return None;
        }
        let mut settled = *state;
        self.settle(&mut settled, self.bystanders);
        let waits = self.unfinished(&settled, self.bystanders);
        (!waits.is_empty()).then(|| format!("with a bystander frozen, the change waits for {waits:?}"))
    }

    /// Applies the background actions of the nodes that are not `frozen` until the state stops changing.
    fn settle(&self, state: &mut State, frozen: Set) {
        if state.op.coordinator != NO_NODE {
            self.step_in_place(state, &Action::GiveUp);
        }
        state.read = Read::default();
        loop {
            let before = *state;
            for node in (0..NODES).filter(|node| !has(frozen, *node)) {
                for action in self.actions(state) {
                    let of_node = match action {
                        Action::Learn { node: at, version } => at == node && version == state.decided,
                        Action::Merge { node: at, .. }
                        | Action::Confirm { node: at }
                        | Action::SyncAck { node: at }
                        | Action::Drop { node: at }
                        | Action::Delete { node: at }
                        | Action::Commit { node: at } => at == node && !state.nodes[node].dead,
                        _ => false,
                    };
                    if of_node {
                        self.step_in_place(state, &action);
                        break;
                    }
                }
            }
            if *state == before {
                return;
            }
        }
    }

    /// Returns the live members that have not completed the change, and the stores that they are waiting for.
    fn unfinished(&self, state: &State, frozen: Set) -> BTreeSet<quorate::protocol::types::StoreId> {
        let members = self.rules.members(state.decided) & !frozen;
        let mut waits = BTreeSet::new();
        for index in set_bits(members).filter(|index| !state.nodes[*index].dead) {
            let node = &state.nodes[index];
            if node.base < state.decided {
                let trackers = self.rules.table(&state.nodes.map(|node| node.advertised), index);
                let view =
                    ChainView { chain: self.rules.chain(node.base, node.head), trackers: &trackers, me: store(index) };
                waits.extend(view.pending_steps().into_iter().map(|(store, _)| store));
                waits.insert(store(index));
            }
        }
        waits
    }

    /// Checks whether a quorum read in the newest layout could miss the write after the change completes.
    fn misses(&self, state: &State) -> Option<String> {
        let complete = self.unfinished(state, 0).is_empty();
        let owners = self.rules.owners[usize::from(state.decided)];
        let without =
            set_bits(owners).filter(|index| !state.nodes[*index].dead && state.nodes[*index].held == Held::Nothing);
        let without = without.fold(0, |set, at| set | 1 << at);
        let misses = state.acknowledged && complete && self.rules.is_read_quorum(state.decided, without);
        misses.then(|| {
            "the change completed, but a read quorum of the newest layout lacks the acknowledged write".to_owned()
        })
    }

    fn skip_dead_nodes(&self, settled: State, dead: Set) -> Option<String> {
        let knowing =
            (0..NODES).find(|index| !settled.nodes[*index].dead && settled.nodes[*index].head == settled.decided)?;
        let node = &settled.nodes[knowing];
        let chain = self.rules.chain(node.base, node.head);
        let gone: BTreeSet<_> = set_bits(dead & self.rules.members(settled.decided)).map(store).collect();
        let next = match skip(chain, &gone) {
            Ok(next) => next,
            Err(reason) => return Some(format!("cannot build a layout that skips the dead nodes: {reason}")),
        };
        if let Err(reason) = classify_successor(chain, false, &next) {
            return Some(format!("the layout that skips the dead nodes was rejected: {reason}"));
        }
        let mut layouts = self.rules.layouts[..usize::from(settled.decided)].to_vec();
        layouts.push(next);
        let on = World::of(Rules::new(layouts, self.rules.write, self.rules.read));
        let mut settled = State { decided: settled.decided + 1, ..settled };
        on.settle(&mut settled, 0);
        let waits = on.unfinished(&settled, 0);
        if !waits.is_empty() {
            return Some(format!("the change still waits for {waits:?} after skipping the dead nodes"));
        }
        let pledges: Vec<_> =
            (0..NODES).map(|index| (store(index), u64::from(settled.nodes[index].advertised.sync_ack))).collect();
        // If too many nodes died, skipping them requires the operator to accept data loss.
        if data_loss_risks(chain, &gone, &BTreeSet::new(), &pledges).is_empty() { on.misses(&settled) } else { None }
    }
}
