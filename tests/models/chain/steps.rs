//! Effects of each action, and the tracker updates that follow automatically.

use super::bug::Bug;
use super::state::{Action, Held, NO_OP, NODES, Node, Op, Read, Set, State, Track, has, set_bits};
use super::world::World;

impl World {
    /// The newest layout known to the oldest write this node has in flight.
    fn in_flight_on(state: &State, index: usize) -> Option<u8> {
        let queued = (state.nodes[index].queued != 0).then_some(state.nodes[index].queued_on);
        let coordinates = (usize::from(state.op.coordinator) == index).then_some(state.op.head);
        [queued, coordinates].into_iter().flatten().min()
    }

    fn raise(&self, node: &mut Node, tracker: Track) {
        if self.is(Bug::AdvertisesBeforeFlush) {
            let raised = Track {
                ack: node.own.ack.max(tracker.ack),
                synced: node.own.synced | tracker.synced,
                sync_ack: node.own.sync_ack.max(tracker.sync_ack),
                ..node.own
            };
            (node.own, node.advertised) = (raised, raised);
        } else {
            self.rules.raise(node, tracker);
        }
    }

    /// Flushes and advertises a node's decisions.
    fn record_decisions(node: &mut Node, confirmed: Set, declined: Set) {
        for track in [&mut node.own, &mut node.advertised, &mut node.disk] {
            track.confirmed |= confirmed;
            track.declined |= declined;
        }
    }

    /// Advances the node's `ack` and `synced` as far as the rules allow, declines layouts and confirms the last.
    fn advance_tracker(&self, state: &mut State, index: usize) {
        if !Self::is_active(&state.nodes[index]) {
            return;
        }
        let drained = if self.is(Bug::AcksBeforeDrain) { None } else { Self::in_flight_on(state, index) };
        if let Some(ack) = self.rules.may_ack(&state.nodes[index], index, drained) {
            self.raise(&mut state.nodes[index], Track { ack, ..Track::default() });
        }
        let allowed = self.rules.allowed_actions(&state.nodes, index);
        let last = 1 << self.rules.layouts.len();
        Self::record_decisions(&mut state.nodes[index], allowed.confirm & last, allowed.decline);
        // Merge order is irrelevant once the node stores the write.
        if state.nodes[index].held != Held::Nothing {
            for from in (0..NODES).filter(|from| self.merges(state, index, *from)).collect::<Vec<_>>() {
                self.merge(state, index, from);
            }
        }
        let mut claim = self.rules.allowed_actions(&state.nodes, index).claim;
        if self.is(Bug::KeepsThoughFewer) {
            let owns = |version: u8| has(self.rules.owners[usize::from(version)], index);
            let retains = (2..=state.nodes[index].own.ack).filter(|version| owns(*version) && owns(*version - 1));
            claim |= retains.fold(0, |set, version| set | 1 << version) & !state.nodes[index].own.synced;
        }
        if claim != 0 {
            let synced = if self.is(Bug::SyncedIsMaximum) { (claim << 1).next_power_of_two() - 1 } else { claim };
            let node = &mut state.nodes[index];
            if node.held == Held::Unflushed && !self.is(Bug::AdvertisesBeforeFlush) {
                node.held = Held::Flushed;
            }
            self.raise(node, Track { synced, ..Track::default() });
        }
        if self.drops_at_once
            && let Some(base) = self.may_drop(state, index)
        {
            state.nodes[index].base = base;
        }
    }

    /// Sorts symmetric nodes, so that equivalent states have the same fingerprint.
    fn canonicalize(&self, state: &mut State) {
        for (a, b) in self.symmetric {
            if state.nodes[*a].sort_key(*a) > state.nodes[*b].sort_key(*b) {
                state.swap(*a, *b);
            }
        }
    }

    fn learn(&self, state: &mut State, index: usize, version: u8) {
        let min = || {
            let others = state.nodes.iter().filter(|node| Self::is_active(node)).map(|node| node.base);
            others.min().unwrap_or(1)
        };
        let (known, base) = match state.nodes[index] {
            Node { head: 0, .. } => (0, min()),
            Node { head, base, .. } => (head, base),
        };
        let node = &mut state.nodes[index];
        (node.head, node.base) = (version, base);
        let deletes = if self.is(Bug::DeletesThoughOwner) {
            has(self.rules.owners[usize::from(version)], index)
        } else {
            self.rules.clears_partition(node, index, known)
        };
        if deletes {
            (node.held, node.merged) = (Held::Nothing, [0; NODES]);
        }
        if self.is(Bug::KeepsOutdatedTransfer) {
            node.merged.iter_mut().filter(|acked| **acked > 0).for_each(|acked| *acked = version);
        }
    }

    fn merge(&self, state: &mut State, index: usize, from: usize) {
        let source = state.nodes[from];
        let node = &mut state.nodes[index];
        let acked = if self.is(Bug::StreamsBeforeAck) { node.head } else { source.own.ack };
        node.merged[from] = acked.max(node.merged[from]);
        if self.is(Bug::OneSource) || self.is(Bug::CopiesFromBystander) {
            node.merged = [node.head; NODES];
        }
        if source.held != Held::Nothing && node.held == Held::Nothing {
            node.held = Held::Unflushed;
        }
    }

    fn deliver(&self, state: &mut State, to: usize, counts: Set) {
        if self.queues {
            let node = &mut state.nodes[to];
            (node.queued, node.queued_on, node.queued_counts) = (counts, node.head, true);
        } else {
            state.nodes[to].held = Held::Flushed;
            state.op.acks[to] |= counts;
        }
    }

    fn end_of_op(state: &mut State) {
        state.op = NO_OP;
        state.nodes.iter_mut().for_each(|node| node.queued_counts = false);
    }

    fn decide(&self, state: &mut State, acceptors: Set) {
        state.decided += 1;
        let skips = self.rules.members(state.decided - 1) & !self.rules.members(state.decided) != 0;
        if skips && !self.is(Bug::BreaksPledge) {
            for index in set_bits(acceptors) {
                state.nodes[index].pledged = state.decided;
            }
        }
    }

    fn crash(&self, state: &mut State, index: usize) {
        if usize::from(state.op.coordinator) == index {
            Self::end_of_op(state);
        }
        let node = &mut state.nodes[index];
        node.own = node.disk;
        node.merged = [0; NODES];
        (node.queued, node.queued_on, node.queued_counts) = (0, 0, false);
        if node.held == Held::Unflushed {
            node.held = Held::Nothing;
        }
    }

    fn die(&self, state: &mut State, index: usize) {
        self.crash(state, index);
        let node = &mut state.nodes[index];
        node.held = Held::Nothing;
        node.dead = !self.is(Bug::WipedVotes);
        if node.dead {
            // Only a dead node's advertised tracker still matters.
            *node = Node {
                dead: true,
                advertised: node.advertised,
                own: node.advertised,
                disk: node.advertised,
                ..Node::default()
            };
        }
    }

    pub(super) fn step_in_place(&self, next: &mut State, action: &Action) {
        match *action {
            Action::Decide { acceptors } => self.decide(next, acceptors),
            Action::Learn { node, version } => self.learn(next, node, version),
            Action::Merge { node, from } => self.merge(next, node, from),
            Action::Confirm { node } => {
                let confirmed = self.rules.allowed_actions(&next.nodes, node).confirm;
                Self::record_decisions(&mut next.nodes[node], confirmed, 0);
            }
            Action::SyncAck { node } => {
                if let Some(sync_ack) = self.rules.allowed_actions(&next.nodes, node).sync_ack {
                    self.raise(&mut next.nodes[node], Track { sync_ack, ..Track::default() });
                }
            }
            Action::Drop { node } => {
                if let Some(base) = self.may_drop(next, node) {
                    next.nodes[node].base = base;
                }
            }
            Action::Delete { node } => next.nodes[node].held = Held::Nothing,
            Action::WriteBack { .. } if self.is(Bug::NoWriteBack) => next.acknowledged = true,
            Action::Write { node } | Action::WriteBack { node } => {
                next.started = true;
                let Node { base, head, .. } = next.nodes[node];
                next.op = Op { coordinator: node as u8, base, head, acks: [0; NODES] };
            }
            Action::Deliver { to } => {
                let counts = self.accepts(next, to);
                self.deliver(next, to, counts);
            }
            Action::Commit { node } => {
                let at = &mut next.nodes[node];
                at.held = Held::Flushed;
                if at.queued_counts {
                    next.op.acks[node] |= at.queued;
                }
                (at.queued, at.queued_on, at.queued_counts) = (0, 0, false);
            }
            Action::Retry => {
                let coordinator = next.nodes[usize::from(next.op.coordinator)];
                (next.op.base, next.op.head) = (coordinator.base, coordinator.head);
            }
            Action::Answer => {
                next.acknowledged = true;
                Self::end_of_op(next);
            }
            Action::GiveUp => Self::end_of_op(next),
            Action::Read { coordinator, layout, from } => {
                let head = next.nodes[coordinator].head;
                next.read = Read { head, layout, without: 1 << from };
            }
            Action::ReadOn { from } => next.read.without |= 1 << from,
            Action::Crash { node } => {
                next.crashes += 1;
                self.crash(next, node);
            }
            Action::Die { node } => {
                next.deaths += 1;
                self.die(next, node);
            }
            Action::Flush { node } => {
                let node = &mut next.nodes[node];
                node.disk = node.own;
                if node.held == Held::Unflushed {
                    node.held = Held::Flushed;
                }
            }
        }
        if next.read.head > 0 && self.rules.is_read_quorum(next.read.layout, next.read.without) {
            next.stale = true;
        }
        for at in (0..NODES).cycle().take(3 * NODES) {
            self.advance_tracker(next, at);
        }
        self.canonicalize(next);
    }
}
