//! Enabled actions and invariants of the layout change model.
//!
//! These reductions hide no violations:
//! - There is one write. Writes merge as sets here, so they are independent.
//! - Trackers propagate instantly. An enabled action stays enabled, so learning late equals acting late. Nodes also
//!   report `ack` and `synced`, decline layouts and confirm the last one immediately, because that only enables
//!   actions on other nodes.
//! - Requests are not delayed across layouts. A replica that accepts the newer request also accepts the older one,
//!   which counts in fewer layouts.
//! - A node that already stores the write merges from its sources immediately.
//! - States that differ only by swapping symmetric nodes are treated as equal.

use quorate::protocol::ring::change::{SuccessorKind, classify_successor};
use quorate::protocol::ring::risk::data_loss_risks;

use super::super::explore::Model;
use super::bug::Bug;
use super::rules::{Rules, store};
use super::state::{Action, Held, NO_NODE, NO_OP, NODES, Node, Op, Read, Set, State, Track, has, set_bits};

/// Precondition for deciding the next layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Step {
    /// Nodes that must have died first.
    pub(super) after_death_of: Set,
}

/// One scenario.
pub(super) struct World {
    pub(super) rules: Rules,
    /// One precondition for each layout after the first.
    pub(super) steps: Vec<Step>,
    /// Nodes that may coordinate the write.
    pub(super) coordinators: Set,
    /// Nodes that may fail permanently. At most `deaths` of them do.
    pub(super) may_fail: Set,
    pub(super) deaths: u8,
    pub(super) crashes: u8,
    /// Nodes that may stop at any time. The change must complete without them.
    pub(super) bystanders: Set,
    /// Whether a replica may delay between validating and committing a write.
    pub(super) queues: bool,
    /// Whether a read may find and return an unacknowledged write.
    pub(super) writes_back: bool,
    /// Whether nodes drop old layouts as early as allowed, instead of at any later time.
    pub(super) drops_at_once: bool,
    /// Actions applied before the search starts.
    pub(super) before: Vec<Action>,
    /// Pairs of nodes that have the same role in every layout.
    pub(super) symmetric: &'static [(usize, usize)],
    pub(super) max_states: usize,
    /// Whether the search may stop at the state limit.
    pub(super) partial: bool,
    /// The liveness check runs on one in this many states.
    pub(super) settle_one_in: u64,
}

impl World {
    /// Creates a scenario that applies the layouts in order, without faults.
    pub(super) fn of(rules: Rules) -> Self {
        let steps = vec![Step { after_death_of: 0 }; rules.layouts.len() - 1];
        Self {
            rules,
            steps,
            coordinators: 0b11111,
            may_fail: 0,
            deaths: 0,
            crashes: 0,
            bystanders: 0,
            queues: false,
            writes_back: false,
            drops_at_once: false,
            before: Vec::new(),
            symmetric: &[],
            max_states: 5_000_000,
            partial: false,
            settle_one_in: 256,
        }
    }

    pub(super) fn is(&self, bug: Bug) -> bool {
        self.rules.bug == Some(bug)
    }

    pub(super) fn is_active(node: &Node) -> bool {
        !node.dead && node.head > 0
    }

    /// Returns the layouts in which `to` would acknowledge the write. Empty if the write is rejected or changes
    /// nothing.
    pub(super) fn accepts(&self, state: &State, to: usize) -> Set {
        let (op, node) = (&state.op, &state.nodes[to]);
        if op.coordinator == NO_NODE || !Self::is_active(node) || node.queued != 0 {
            return 0;
        }
        let counted = (op.base..=op.head).fold(0, |set, version| set | 1 << version);
        // With this bug, the replica assumes that the coordinator knows and counts its newest layout.
        let (newest, named) = match self.is(Bug::ServesOutdatedSender) {
            true => (node.head.max(op.head), counted | 1 << node.head),
            false => (op.head, counted),
        };
        let counts = self.rules.validate_write(node, to, op.coordinator, newest, named) & counted;
        if counts & !op.acks[to] == 0 && node.held == Held::Flushed { 0 } else { counts }
    }

    fn has_write_quorum(&self, state: &State) -> bool {
        let Op { base, head, acks, coordinator } = state.op;
        if coordinator == NO_NODE {
            return false;
        }
        let mut acks = acks;
        if self.is(Bug::CountsLaterLayout) {
            acks.iter_mut().filter(|acks| **acks != 0).for_each(|acks| *acks = 0b1_1110);
        }
        let synced = |node: usize, version: u64| has(state.nodes[node].advertised.synced, version as usize);
        let oldest_n = self.rules.layouts[usize::from(base) - 1].spec().default_bucket.n;
        let retains = !matches!(
            self.rules.bug,
            Some(Bug::ForgetsPendingOwner | Bug::IgnoresLiveLayout | Bug::WrongN | Bug::CountsExOwner)
        );
        let alter_owners = |lists: &mut Vec<quorate::protocol::ring::live::LayoutReplicaSet<'_>>| match self.rules.bug {
            Some(Bug::IgnoresLiveLayout) => lists.truncate(1),
            Some(Bug::ForgetsPendingOwner) => {
                for list in lists.iter_mut() {
                    let version = list.version;
                    let pending = |owner: &quorate::protocol::types::StoreId| {
                        version > u64::from(base) && !(0..NODES).any(|n| store(n) == *owner && synced(n, version))
                    };
                    list.regions.iter_mut().for_each(|region| region.owners.retain(|owner| !pending(owner)));
                }
                lists.retain(|list| list.stores().next().is_some());
            }
            Some(Bug::WrongN) => {
                lists.iter_mut().flat_map(|list| &mut list.regions).for_each(|region| {
                    region.n = oldest_n;
                });
            }
            _ => {}
        };
        if self.is(Bug::CountsExOwner) {
            // Count every ack toward every layout's quorum, regardless of ownership.
            let ack_count = acks.iter().filter(|acks| **acks != 0).count();
            return (base..=head).all(|version| {
                let owners = self.rules.owners[usize::from(version)];
                let some = set_bits(owners).take(ack_count).fold(0, |set, node| set | 1 << node);
                self.rules.is_read_quorum(version, some)
            });
        }
        self.rules.is_write_quorum(base, head, &acks, alter_owners, retains)
    }

    /// Returns whether `from` serves a read in this layout and replies "not found".
    fn replies_not_found(&self, state: &State, from: usize, head: u8, layout: u8) -> bool {
        let node = &state.nodes[from];
        let own = if self.is(Bug::ServesOlderReads) { Track { sync_ack: 0, ..node.own } } else { node.own };
        let newest = if self.is(Bug::ServesOutdatedSender) { node.head.max(head) } else { head };
        Self::is_active(node)
            && node.held == Held::Nothing
            && self.rules.validate_read(&state.nodes, from, newest, layout, own)
    }

    /// Returns the majorities that could accept the next layout. Empty unless an up-to-date node may propose it.
    fn accepting_majorities(&self, state: &State) -> Vec<Set> {
        let next = usize::from(state.decided) + 1;
        if next > self.rules.layouts.len() {
            return Vec::new();
        }
        let dead = (0..NODES).filter(|index| state.nodes[*index].dead).fold(0, |set, at| set | 1 << at);
        if self.steps[next - 2].after_death_of & !dead != 0 {
            return Vec::new();
        }
        let layout = &self.rules.layouts[next - 1];
        let skipped = self.rules.members(state.decided) & !self.rules.members(state.decided + 1);
        let knowing: Vec<usize> =
            (0..NODES).filter(|index| !state.nodes[*index].dead && state.nodes[*index].head == state.decided).collect();
        let proposes = |index: &usize| {
            let node = &state.nodes[*index];
            let complete = node.base == node.head
                || self.rules.allowed_actions(&state.nodes, *index).drop_before == Some(node.head);
            match classify_successor(self.rules.chain(node.base, node.head), complete, layout) {
                // Operators skip only nodes that have stopped.
                Ok(SuccessorKind::Skip) => skipped & !dead == 0,
                Ok(_) => true,
                Err(_) => false,
            }
        };
        let Some(proposer) = knowing.iter().copied().find(proposes) else { return Vec::new() };
        let deciders = self.rules.chain(1, state.decided).voters();
        let living: Set = (0..NODES)
            .filter(|index| !state.nodes[*index].dead && deciders.iter().any(|(_, decider)| *decider == store(*index)))
            .fold(0, |set, at| set | 1 << at);
        // The choice of acceptors matters only if the layout skips a node.
        let majority = deciders.len() / 2 + 1;
        let mut sets: Vec<Set> =
            (1..=living).filter(|set| set & !living == 0 && set.count_ones() as usize == majority).collect();
        if skipped == 0 {
            sets.truncate(1);
        }
        sets.retain(|acceptors| self.nothing_lost(state, proposer, *acceptors, skipped));
        sets
    }

    fn nothing_lost(&self, state: &State, proposer: usize, acceptors: Set, skipped: Set) -> bool {
        let node = &state.nodes[proposer];
        let chain = self.rules.chain(node.base, node.head);
        let stores = |set: Set| set_bits(set).map(store).collect();
        let pledges: Vec<_> =
            set_bits(acceptors).map(|index| (store(index), u64::from(state.nodes[index].own.sync_ack))).collect();
        if self.is(Bug::SkipsByOldOwners) {
            return true;
        }
        if self.is(Bug::TrustsBystanderPledge) && pledges.iter().any(|(_, sync_ack)| *sync_ack < state.decided.into()) {
            return true;
        }
        // In this model, every node is synced to the last complete layout.
        data_loss_risks(chain, &stores(skipped), &Default::default(), &pledges).is_empty()
    }

    /// Returns whether another owner in the newest layout stores the write, so that this node may delete it.
    fn covered(&self, state: &State, index: usize) -> bool {
        let newest = self.rules.owners[usize::from(state.nodes[index].head)];
        set_bits(newest).any(|owner| owner != index && state.nodes[owner].held != Held::Nothing)
    }

    pub(super) fn may_drop(&self, state: &State, index: usize) -> Option<u8> {
        if self.is(Bug::DropsEarly) {
            let node = &state.nodes[index];
            let read = self.rules.allowed_actions(&state.nodes, index).read_in;
            return set_bits(read).max().map(|version| version as u8).filter(|version| *version > node.base);
        }
        let mut nodes = state.nodes;
        if self.is(Bug::DropsWithoutSources) {
            let stays = self.rules.owners[1..].iter().fold(Set::MAX, |set, owners| set & owners);
            for source in set_bits(stays).filter(|source| *source != index) {
                nodes[source].advertised.sync_ack = 7;
            }
        }
        self.rules.allowed_actions(&nodes, index).drop_before
    }

    fn may_delete(&self, state: &State, index: usize) -> bool {
        let node = &state.nodes[index];
        if self.is(Bug::DeletesWhileLive) {
            return !has(self.rules.owners[usize::from(node.head)], index);
        }
        self.rules.allowed_actions(&state.nodes, index).delete
    }

    /// Returns whether node `index` may merge from node `from` now.
    pub(super) fn merges(&self, state: &State, index: usize, from: usize) -> bool {
        let (node, source) = (&state.nodes[index], &state.nodes[from]);
        let acked = source.own.ack >= node.head || self.is(Bug::StreamsBeforeAck);
        let mut sources = self.rules.allowed_actions(&state.nodes, index).merge;
        if sources != 0 && self.is(Bug::CopiesFromBystander) {
            sources = self.rules.owners[1] & !sources;
        }
        Self::is_active(source) && acked && has(sources, from)
    }

    fn actions_of(&self, state: &State, index: usize, actions: &mut Vec<Action>) {
        let node = &state.nodes[index];
        if node.dead {
            return;
        }
        let last = self.rules.layouts.len() as u8;
        // The node may learn any layout that it has missed. A joiner gets a history from some member.
        let oldest = state.nodes.iter().filter(|node| Self::is_active(node)).map(|node| node.base).min().unwrap_or(1);
        let first = if node.head == 0 { oldest } else { node.head + 1 };
        actions.extend((first..=state.decided.min(last)).map(|version| Action::Learn { node: index, version }));
        if node.head == 0 {
            return;
        }
        let allowed = self.rules.allowed_actions(&state.nodes, index);
        let from = (0..NODES).filter(|from| self.merges(state, index, *from));
        actions.extend(from.map(|from| Action::Merge { node: index, from }));
        if allowed.confirm != 0 {
            actions.push(Action::Confirm { node: index });
        }
        let in_order = !self.is(Bug::SyncAcksInOrder) || allowed.sync_ack == Some(node.own.sync_ack.max(node.base) + 1);
        if allowed.sync_ack.is_some() && in_order {
            actions.push(Action::SyncAck { node: index });
        }
        if self.may_drop(state, index).is_some() {
            actions.push(Action::Drop { node: index });
        }
        if node.held != Held::Nothing && self.may_delete(state, index) && self.covered(state, index) {
            actions.push(Action::Delete { node: index });
        }
        if self.accepts(state, index) != 0 {
            actions.push(Action::Deliver { to: index });
        }
        if node.queued != 0 {
            actions.push(Action::Commit { node: index });
        }
        if has(self.coordinators, index) && allowed.holds != 0 && state.op == NO_OP {
            if !state.started {
                actions.push(Action::Write { node: index });
            } else if self.writes_back && !state.acknowledged && state.nodes.iter().any(|n| n.held != Held::Nothing) {
                actions.push(Action::WriteBack { node: index });
            }
        }
        if state.crashes < self.crashes {
            actions.push(Action::Crash { node: index });
        }
        if state.deaths < self.deaths && has(self.may_fail, index) {
            actions.push(Action::Die { node: index });
        }
        if node.disk != node.own {
            actions.push(Action::Flush { node: index });
        }
    }

    fn reads(&self, state: &State, actions: &mut Vec<Action>) {
        if !state.acknowledged {
            return;
        }
        if state.read.head > 0 {
            let Read { head, layout, without } = state.read;
            let from = (0..NODES).filter(|from| !has(without, *from));
            let from = from.filter(|from| self.replies_not_found(state, *from, head, layout));
            actions.extend(from.map(|from| Action::ReadOn { from }));
            return;
        }
        let mut started: Vec<(u8, usize)> = Vec::new();
        for coordinator in (0..NODES).filter(|index| Self::is_active(&state.nodes[*index])) {
            let head = state.nodes[coordinator].head;
            for layout in set_bits(self.rules.allowed_actions(&state.nodes, coordinator).read_in) {
                // Coordinators that know the same layouts are equivalent.
                if started.contains(&(head, layout)) {
                    continue;
                }
                started.push((head, layout));
                let layout = layout as u8;
                let from = (0..NODES).filter(|from| self.replies_not_found(state, *from, head, layout));
                actions.extend(from.map(|from| Action::Read { coordinator, layout, from }));
            }
        }
    }
}

impl Model for World {
    type State = State;
    type Action = Action;
    const LARGE: bool = true;

    fn start(&self) -> State {
        let first = self.rules.members(1);
        let started = Track { ack: 1, synced: 1 << 1, sync_ack: 1, ..Track::default() };
        let member = Node { head: 1, base: 1, own: started, advertised: started, disk: started, ..Node::default() };
        let nodes = std::array::from_fn(|at| if has(first, at) { member } else { Node::default() });
        let mut start = State {
            nodes,
            decided: 1,
            started: false,
            acknowledged: false,
            op: NO_OP,
            read: Read::default(),
            stale: false,
            crashes: 0,
            deaths: 0,
        };
        for action in &self.before {
            self.step_in_place(&mut start, action);
        }
        start
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::new();
        let members = self.rules.members(1) | self.rules.members(state.decided);
        for index in (0..NODES).filter(|index| has(members, *index) || state.nodes[*index].head > 0) {
            self.actions_of(state, index, &mut actions);
        }
        if state.op.coordinator != NO_NODE {
            let coordinator = &state.nodes[usize::from(state.op.coordinator)];
            if (state.op.base, state.op.head) != (coordinator.base, coordinator.head) {
                actions.push(Action::Retry);
            }
            if self.has_write_quorum(state) {
                actions.push(Action::Answer);
            }
            actions.push(Action::GiveUp);
        }
        actions.extend(self.accepting_majorities(state).into_iter().map(|acceptors| Action::Decide { acceptors }));
        self.reads(state, &mut actions);
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = *state;
        self.step_in_place(&mut next, action);
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        if state.stale {
            return Some("a quorum read misses the acknowledged write".to_owned());
        }
        let held = state.nodes.iter().any(|node| !node.dead && node.held != Held::Nothing);
        // Losing a quorum of disks may lose the write. The dead nodes must then not be skipped without confirmation.
        let excused = state.deaths >= 2 && usize::from(state.decided) < self.rules.layouts.len();
        if state.acknowledged && !held && !excused {
            return Some("the acknowledged write is gone".to_owned());
        }
        self.check_liveness(state)
    }

    fn max_states(&self) -> usize {
        self.max_states
    }

    fn allows_partial_search(&self) -> bool {
        self.partial
    }
}
