//! Faults, recovery, layout changes, clocks and tombstone GC. Other models check these protocols in detail; here they
//! are reduced to their effect on one key.

use super::bug::Bug;
use super::history::{MAX_CALLS, Op, Outcome, Reply};
use super::scenario::{Change, Scenario};
use super::state::{Action, BackgroundStep, GcStage, JOINER, NODES, Nodes, OLD_OWNERS, Object, Phase, State, update};

/// Position in the history of the expiry or purge. No scenario has both.
const EVENT: usize = MAX_CALLS - 1;

impl Scenario {
    pub(super) fn background_steps(&self, state: &State, actions: &mut Vec<Action>) {
        let mut add = |step| actions.push(Action::Background(step));
        for node in OLD_OWNERS.iter() {
            let local = &state.nodes[node];
            let has_memory = local.batch.is_some() || local.ballots != 0 || self.bug == Bug::CrashLosesPromise;
            if state.crashes < self.crashes && has_memory {
                add(BackgroundStep::Crash(node));
            }
            if self.loses_data == Some(node) && !state.has_lost_data {
                add(BackgroundStep::LoseData(node));
            }
            if self.change != Change::None && !local.knows_new_layout && (self.change, node) != (Change::Replace, 0) {
                add(BackgroundStep::LearnLayout(node));
            }
            if self.expires && !local.is_late {
                add(BackgroundStep::ReachExpiry(node));
            }
            if self.collects {
                self.gc_steps(state, node, &mut add);
            }
        }
        for to in 0..NODES {
            let sources = state.nodes[to].sources.iter().filter(|from| Self::may_copy(state, *from, to));
            sources.for_each(|from| add(BackgroundStep::Copy { from, to }));
        }
        if self.moves() && state.nodes[JOINER].sources.is_empty() && !state.is_old_layout_superseded {
            add(BackgroundStep::SupersedeOldLayout);
        }
    }

    /// A transfer waits for its source to acknowledge the layout, and recovery for the barrier.
    fn may_copy(state: &State, from: usize, to: usize) -> bool {
        if to == JOINER {
            return state.nodes[from].knows_new_layout && !state.blocks_transfer(from);
        }
        let mut batches = state.nodes.iter().filter_map(|node| node.batch.as_ref());
        !batches.any(|batch| batch.blocks_recovery) && !state.read.is_some_and(|read| read.blocks_recovery)
    }

    fn gc_steps(&self, state: &State, node: usize, add: &mut impl FnMut(BackgroundStep)) {
        let (local, object) = (&state.nodes[node], state.nodes[node].objects[0]);
        let slowest = OLD_OWNERS.iter().map(|node| state.nodes[node].gc).min().unwrap();
        match local.gc {
            GcStage::Idle | GcStage::Marked if !local.sources.is_empty() => {}
            GcStage::Idle if state.listed == object || state.listed == Object::default() => {
                let register = state.register(object.proposal);
                if object != Object::default()
                    && (register.value == 0 || register.is_expired(local.is_late))
                    && (!object.highest.is_promise() || self.bug == Bug::CollectsPromises)
                {
                    add(BackgroundStep::Mark(node));
                }
            }
            GcStage::Marked if slowest == GcStage::Marked => add(BackgroundStep::Seal(node)),
            GcStage::Sealed if slowest == GcStage::Sealed => add(BackgroundStep::Drop(node)),
            _ => {}
        }
    }

    pub(super) fn background_step(&self, state: &mut State, step: BackgroundStep) {
        match step {
            BackgroundStep::Crash(node) => {
                state.crashes += 1;
                self.restart(state, node);
            }
            BackgroundStep::LoseData(node) => self.lose_data(state, node),
            BackgroundStep::Copy { from, to } => {
                let Object { highest, proposal } = state.nodes[from].objects[0];
                self.store(state, to, 0, proposal);
                state.nodes[to].sources = state.nodes[to].sources.without(from);
                self.store(state, to, 0, highest);
            }
            BackgroundStep::LearnLayout(node) => self.learn_layout(state, node),
            BackgroundStep::SupersedeOldLayout => state.is_old_layout_superseded = true,
            BackgroundStep::ReachExpiry(node) => {
                state.nodes[node].is_late = true;
                if !state.history.has_started(EVENT) {
                    update(&mut state.history, |history| history.start(EVENT, Op::Expire));
                }
            }
            BackgroundStep::Mark(node) => {
                (state.listed, state.nodes[node].gc) = (state.nodes[node].objects[0], GcStage::Marked);
            }
            BackgroundStep::Seal(node) => state.nodes[node].gc = GcStage::Sealed,
            BackgroundStep::Drop(node) => {
                let Object { highest, proposal } = state.nodes[node].objects[0];
                let kept = [highest, proposal].into_iter().filter(|sibling| !state.listed.holds(*sibling));
                state.nodes[node].objects[0] = kept.map(Object::of).fold(Object::default(), Object::merged);
                state.nodes[node].gc = GcStage::Dropped;
            }
        }
    }

    /// Restarts a node under a new actor. The outcome of its batch stays unknown.
    pub(super) fn restart(&self, state: &mut State, node: usize) {
        let node = &mut state.nodes[node];
        node.batch = None;
        if self.bug != Bug::NewActorResumesBallot {
            node.ballots = 0;
        }
        if self.bug == Bug::CrashLosesPromise {
            node.objects[0].highest = node.objects[0].proposal;
        }
    }

    fn lose_data(&self, state: &mut State, node: usize) {
        self.restart(state, node);
        state.has_lost_data = true;
        state.nodes[node].objects[0] = Object::default();
        state.nodes[node].sources = OLD_OWNERS.without(node);
        for batch in state.nodes.iter_mut().filter_map(|node| node.batch.as_mut()) {
            let blocks = self.bug != Bug::RecoverySkipsRounds && !matches!(batch.phase, Phase::BetweenRounds);
            update(batch, |batch| batch.blocks_recovery = blocks);
        }
        if let Some(read) = &mut state.read {
            read.blocks_recovery = self.bug != Bug::RecoverySkipsReads;
        }
    }

    /// A purge starts when the first owner learns of it, and has returned once a majority has.
    fn learn_layout(&self, state: &mut State, node: usize) {
        state.nodes[node].knows_new_layout = true;
        if self.change != Change::Purge {
            return;
        }
        let informed = OLD_OWNERS.iter().filter(|node| state.nodes[*node].knows_new_layout);
        match informed.fold(Nodes::default(), Nodes::with).is_majority_of(OLD_OWNERS) {
            true => state.respond(EVENT, Outcome::Returned(Reply::default()), self.initial_value()),
            false => update(&mut state.history, |history| history.start(EVENT, Op::Purge)),
        }
    }
}
