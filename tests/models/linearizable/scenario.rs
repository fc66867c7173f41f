//! The bounds of one model, and the acceptor's rules that all steps share.

use super::bug::Bug;
use super::history::{History, INITIAL_VALUE, Op};
use super::register::Register;
use super::state::{
    Action, BallotBox, GcStage, INITIAL_BALLOT, JOINER, NEW_OWNERS, Node, Nodes, OLD_OWNERS, Object, Rank, Sent, State,
    View, update,
};
use crate::explore::{Model, Shared};

/// Requests that share a proposal.
#[derive(Clone, Copy)]
pub(super) struct Requests {
    pub(super) proposer: usize,
    pub(super) ops: &'static [Op],
    pub(super) max_rounds: u8,
}

/// The difference between the first layout and the second.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    None,
    /// Node 3 takes over from node 0.
    Move,
    /// Node 3 replaces node 0, which is not copied from. It keeps running, and never learns of its removal.
    Replace,
    /// The bucket gets a new generation.
    Purge,
}

#[derive(Clone)]
pub(super) struct Scenario {
    pub(super) bug: Bug,
    /// Whether the key starts with a value, under a ballot that node 0 holds.
    pub(super) exists: bool,
    /// The batches start in this order, and overlap freely.
    pub(super) batches: Vec<Requests>,
    pub(super) prepares: u8,
    /// Number of reads without a proposer. They run one after another, each at any of the `readers`.
    pub(super) reads: u8,
    pub(super) readers: &'static [usize],
    pub(super) crashes: u8,
    /// The node that may lose its record once.
    pub(super) loses_data: Option<usize>,
    pub(super) change: Change,
    /// Whether one GC round may run.
    pub(super) collects: bool,
    /// Whether the initial value expires. Each clock reaches that time independently.
    pub(super) expires: bool,
    /// Number of proposers that a history holds.
    pub(super) history_capacity: usize,
}

impl Scenario {
    pub(super) fn initial_value(&self) -> u32 {
        if self.exists { INITIAL_VALUE } else { 0 }
    }

    /// Returns the position in the history of a batch's first request. The reads follow the last batch.
    pub(super) fn first_call(&self, batch: usize) -> usize {
        self.batches[..batch].iter().map(|requests| requests.ops.len()).sum()
    }

    pub(super) fn moves(&self) -> bool {
        matches!(self.change, Change::Move | Change::Replace)
    }

    pub(super) fn generation(&self, view: View) -> usize {
        usize::from(self.change == Change::Purge && view != View::Old)
    }

    /// Returns the views that a node may have. It may learn of progress arbitrarily late.
    pub(super) fn views(&self, state: &State, node: usize) -> &'static [View] {
        match state.nodes[node].knows_new_layout {
            false => &[View::Old],
            true if !self.moves() => &[View::New],
            true if state.is_old_layout_superseded => &[View::Both, View::BothSynced, View::New],
            true if state.nodes[JOINER].sources.is_empty() => &[View::Both, View::BothSynced],
            true => &[View::Both],
        }
    }

    pub(super) fn owners(&self, view: View) -> Nodes {
        match view {
            View::Both | View::BothSynced => OLD_OWNERS.with(JOINER),
            View::New if self.moves() => NEW_OWNERS,
            View::Old | View::New => OLD_OWNERS,
        }
    }

    pub(super) fn is_majority(&self, votes: Nodes, view: View) -> bool {
        match view {
            View::Old | View::New => votes.is_majority_of(self.owners(view)),
            View::Both | View::BothSynced => {
                (votes.is_majority_of(OLD_OWNERS) || self.bug == Bug::IgnoresOldLayout)
                    && (votes.is_majority_of(NEW_OWNERS) || self.bug == Bug::IgnoresNewLayout)
            }
        }
    }

    /// Returns whether a node answers requests under `view`. A joiner does so even before its transfer.
    pub(super) fn answers(&self, state: &State, node: usize, view: View) -> bool {
        let Node { knows_new_layout, sources, .. } = state.nodes[node];
        let is_removed = self.change == Change::Replace && node == 0;
        let accepts_view = match view {
            View::Old => !knows_new_layout || self.bug == Bug::VotesForOutdatedSender,
            _ => knows_new_layout && !is_removed,
        };
        accepts_view
            && self.owners(view).contains(node)
            && (sources.is_empty() || node == JOINER || self.bug == Bug::UnsyncedOwnerVotes)
    }

    /// Returns a node's object after it has merged a sibling that was read in `epoch`, or `None` if it rejects that.
    fn merged(&self, state: &State, node: usize, generation: usize, sibling: Rank, epoch: u8) -> Option<Object> {
        let node = &state.nodes[node];
        let is_late = epoch < node.sealed_epoch() && self.bug != Bug::SealAcceptsLateMessages;
        let is_stripped = node.gc >= GcStage::Sealed && state.listed.holds(sibling);
        let incoming = if is_stripped { Object::default() } else { Object::of(sibling) };
        (!is_late).then(|| node.objects[generation].merged(incoming))
    }

    /// Merges a sibling into a node's object. A synced node may pass it on in its own GC epoch.
    pub(super) fn store(&self, state: &mut State, node: usize, generation: usize, sibling: Rank) {
        let epoch = state.nodes[node].epoch();
        let object = self.merged(state, node, generation, sibling, epoch).unwrap();
        state.nodes[node].objects[generation] = object;
        let passes_on = self.collects && state.nodes[node].sources.is_empty();
        let is_older = |sent: &Sent| object.holds(sent.rank) && sent.epoch < epoch;
        while let Some(at) = state.sent.iter().position(is_older).filter(|_| passes_on) {
            update(&mut state.sent, |sent| sent[at].epoch = epoch);
        }
    }

    /// Returns the nodes that would add a vote. A refusal has the same effect as a delivery whose reply is lost.
    pub(super) fn voters(&self, state: &State, ballot_box: BallotBox, view: View) -> impl Iterator<Item = usize> {
        let BallotBox { candidate, epoch, votes } = ballot_box;
        let is_highest = move |object: Object| object.highest == candidate || self.bug == Bug::VoteIgnoresRank;
        self.owners(view).iter().filter(move |node| {
            !votes.contains(*node)
                && self.answers(state, *node, view)
                && self.merged(state, *node, self.generation(view), candidate, epoch).is_some_and(is_highest)
        })
    }

    fn deliveries(&self, state: &State, actions: &mut Vec<Action>) {
        // A promise that arrives without a vote can only prevent steps, unless GC collects it.
        for sent in state.sent.iter().filter(|sent| !sent.rank.is_promise() || self.bug == Bug::CollectsPromises) {
            for to in self.owners(if self.moves() { View::Both } else { View::Old }).iter() {
                let merged = self.merged(state, to, sent.generation, sent.rank, sent.epoch);
                if merged.is_some_and(|merged| merged != state.nodes[to].objects[sent.generation]) {
                    actions.push(Action::Deliver { sibling: sent.rank, to });
                }
            }
        }
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        let mut state = State {
            nodes: Default::default(),
            sent: Shared::new(Vec::new()),
            read: None,
            batches_started: 0,
            reads_returned: 0,
            crashes: 0,
            has_lost_data: false,
            is_old_layout_superseded: false,
            listed: Object::default(),
            history: Shared::new(History::default()),
            is_linearizable: true,
        };
        if self.exists {
            let rank = Rank::promise(INITIAL_BALLOT).next();
            state.send(Sent { rank, generation: 0, epoch: 0, register: Register::initial(INITIAL_VALUE) });
            OLD_OWNERS.iter().for_each(|node| self.store(&mut state, node, 0, rank));
            state.nodes[0].ballots = 1 << INITIAL_BALLOT;
        }
        if self.moves() {
            let sources = if self.change == Change::Replace { OLD_OWNERS.without(0) } else { OLD_OWNERS };
            state.nodes[JOINER] = Node { sources, knows_new_layout: true, ..Node::default() };
        }
        state
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::with_capacity(16);
        let has_batches = state.nodes.iter().any(|node| node.batch.is_some());
        // Once every request has ended, nothing can change the history.
        if has_batches || usize::from(state.batches_started) < self.batches.len() || state.reads_returned < self.reads {
            self.proposer_steps(state, &mut actions);
            self.reader_steps(state, &mut actions);
            self.deliveries(state, &mut actions);
            self.background_steps(state, &mut actions);
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Proposer(node, step) => self.proposer_step(&mut next, node, step),
            Action::Reader(step) => self.reader_step(&mut next, step),
            Action::Deliver { sibling, to } => {
                let generation = state.sent.iter().find(|sent| sent.rank == sibling).unwrap().generation;
                self.store(&mut next, to, generation, sibling);
            }
            Action::Background(step) => self.background_step(&mut next, step),
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        (!state.is_linearizable).then(|| format!("no order explains {}", state.history.describe()))
    }

    fn max_states(&self) -> usize {
        30_000_000
    }
}
