//! The proposer's steps. They follow `src/features/atomic/batch.rs` and `src/dynamo/replica/requests/register.rs`.

use super::bug::Bug;
use super::history::Outcome;
use super::register::{Moment, Register};
use super::scenario::{Change, Scenario};
use super::state::{
    Action, BallotBox, Batch, GcStage, INITIAL_BALLOT, NODES, Nodes, Phase, ProposerStep, Rank, Sent, State, View,
    update,
};
use crate::explore::Shared;

impl Scenario {
    pub(super) fn proposer_steps(&self, state: &State, actions: &mut Vec<Action>) {
        for node in 0..NODES {
            let mut add = |step| actions.push(Action::Proposer(node, step));
            let Some(batch) = &state.nodes[node].batch else {
                if self.batches.get(usize::from(state.batches_started)).is_some_and(|next| next.proposer == node) {
                    self.first_steps(state, node, &mut add);
                }
                continue;
            };
            if batch.rounds < self.batches[usize::from(batch.index)].max_rounds {
                self.first_steps(state, node, &mut add);
            }
            self.next_steps(state, node, batch, &mut add);
            // An unknown outcome differs from a long pause only if it frees the node for another batch.
            let has_next = self.batches[usize::from(state.batches_started)..].iter().any(|next| next.proposer == node);
            if has_next || self.gives_up_as_not_applied(batch) {
                add(ProposerStep::GiveUp);
            }
            if batch.blocks_recovery || self.moves() && state.blocks_transfer(node) {
                add(ProposerStep::EndRound);
            }
            if self.bug == Bug::VotesOutlastLayouts && batch.view == View::Both && state.is_old_layout_superseded {
                add(ProposerStep::DropOldLayout);
            }
        }
    }

    /// Lists the ways to begin a round. Clocks are arbitrary, so a promise may take any ballot above the local ones.
    fn first_steps(&self, state: &State, node: usize, add: &mut impl FnMut(ProposerStep)) {
        let local = &state.nodes[node];
        let views = self.views(state, node).iter().copied().filter(|view| *view != View::BothSynced);
        for view in views.filter(|view| local.sources.is_empty() && self.owners(*view).contains(node)) {
            let highest = local.objects[self.generation(view)].highest;
            let holds_ballot = !highest.is_promise() && local.ballots & 1 << highest.ballot() != 0;
            if holds_ballot || self.bug == Bug::NewKeySkipsPrepare && node == 0 && highest == Rank::NONE {
                add(ProposerStep::Begin { ballot: None, view });
            }
            // A node that holds its ballot prepares only after a rival has outranked it.
            if holds_ballot && state.sent.last().is_some_and(|last| last.rank.ballot() == highest.ballot()) {
                continue;
            }
            let has_watermark = local.gc >= GcStage::Sealed && self.bug != Bug::DropKeepsWatermark;
            let floor = if has_watermark { highest.max(state.listed.highest) } else { highest };
            let is_free = |ballot: &u8| *ballot > floor.ballot() && !state.was_sent(Rank::promise(*ballot));
            let ballots = (INITIAL_BALLOT + 1..=INITIAL_BALLOT + self.prepares).chain(self.collects.then_some(1));
            ballots.filter(is_free).for_each(|ballot| add(ProposerStep::Begin { ballot: Some(ballot), view }));
        }
    }

    fn next_steps(&self, state: &State, node: usize, batch: &Batch, add: &mut impl FnMut(ProposerStep)) {
        let local = &state.nodes[node];
        match &batch.phase {
            Phase::BetweenRounds => {}
            Phase::Preparing { ballot_box, .. } | Phase::Accepting { ballot_box, .. } => {
                self.voters(state, *ballot_box, batch.view).for_each(|voter| add(ProposerStep::VoteOf(voter)));
            }
            Phase::Adopted { basis, adopted } => {
                if local.knows_new_layout == (batch.view != View::Old) || self.bug == Bug::UsesEpochOfNewerLayout {
                    add(ProposerStep::Execute);
                }
                let is_sealed = state.nodes.iter().any(|node| node.gc >= GcStage::Sealed);
                if is_sealed && basis.is_promise() && *adopted == state.listed.proposal {
                    add(ProposerStep::ExecuteStripped);
                }
            }
            Phase::Executed { basis, epoch, .. } => {
                let highest = local.objects[self.generation(batch.view)].highest;
                if (highest == *basis || self.bug == Bug::AcceptSkipsRecheck)
                    && (*epoch == local.epoch() || self.bug == Bug::AcceptIgnoresEpoch)
                {
                    add(ProposerStep::Store);
                    if state.crashes < self.crashes {
                        add(ProposerStep::SendAndCrash);
                    }
                }
            }
        }
    }

    pub(super) fn proposer_step(&self, state: &mut State, node: usize, step: ProposerStep) {
        let mut batch = match state.nodes[node].batch.take() {
            Some(batch) => Batch::clone(&batch),
            None => self.start_batch(state),
        };
        let mut continues = true;
        match step {
            ProposerStep::Begin { ballot, view } => self.begin_round(state, node, &mut batch, ballot, view),
            ProposerStep::VoteOf(voter) => {
                self.add_vote(state, &mut batch, voter);
                continues = self.tally(state, &mut batch);
            }
            ProposerStep::Execute => continues = self.execute(state, node, &mut batch),
            ProposerStep::ExecuteStripped => {
                if let Phase::Adopted { adopted, .. } = &mut batch.phase {
                    *adopted = Rank::NONE;
                }
                continues = self.execute(state, node, &mut batch);
            }
            ProposerStep::Store => {
                let proposal = self.send_proposal(state, node, &mut batch);
                self.store(state, node, self.generation(batch.view), proposal);
                state.nodes[node].ballots |= 1 << proposal.ballot();
            }
            ProposerStep::SendAndCrash => {
                self.send_proposal(state, node, &mut batch);
                state.crashes += 1;
                self.restart(state, node);
                continues = false;
            }
            ProposerStep::EndRound => (batch.phase, batch.blocks_recovery) = (Phase::BetweenRounds, false),
            ProposerStep::GiveUp => {
                if self.gives_up_as_not_applied(&batch) {
                    self.reply(state, &batch, |_| Outcome::NotApplied);
                }
                continues = false;
            }
            ProposerStep::DropOldLayout => {
                batch.view = View::New;
                continues = self.tally(state, &mut batch);
            }
        }
        // The time of the execution matters only if clocks or epochs can change.
        let is_timeless = !(self.collects || self.expires || self.change != Change::None);
        if continues && is_timeless && matches!(batch.phase, Phase::Adopted { .. }) {
            continues = self.execute(state, node, &mut batch);
        }
        state.nodes[node].batch = continues.then(|| Shared::new(batch));
    }

    fn gives_up_as_not_applied(&self, batch: &Batch) -> bool {
        batch.made.is_empty() || self.bug == Bug::DefeatMeansNotApplied
    }

    fn start_batch(&self, state: &mut State) -> Batch {
        let index = state.batches_started;
        state.batches_started += 1;
        for (id, op) in (self.first_call(index.into())..).zip(self.batches[usize::from(index)].ops) {
            update(&mut state.history, |history| history.start(id, *op));
        }
        let phase = Phase::BetweenRounds;
        Batch { index, rounds: 0, made: Vec::new(), view: View::Old, blocks_recovery: false, phase }
    }

    fn begin_round(&self, state: &mut State, node: usize, batch: &mut Batch, ballot: Option<u8>, view: View) {
        (batch.rounds, batch.view, batch.blocks_recovery) = (batch.rounds + 1, view, false);
        let (generation, epoch) = (self.generation(view), state.nodes[node].epoch());
        let adopted = state.nodes[node].objects[generation].proposal;
        let Some(promise) = ballot.map(Rank::promise) else {
            batch.phase = Phase::Adopted { basis: adopted, adopted };
            return;
        };
        state.send(Sent { rank: promise, generation, epoch, register: Register::default() });
        self.store(state, node, generation, promise);
        let ballot_box = BallotBox { candidate: promise, epoch, votes: Nodes::default().with(node) };
        batch.phase = Phase::Preparing { ballot_box, adopted };
    }

    fn add_vote(&self, state: &mut State, batch: &mut Batch, voter: usize) {
        let generation = self.generation(batch.view);
        if let Phase::Preparing { ballot_box, .. } | Phase::Accepting { ballot_box, .. } = &mut batch.phase {
            self.store(state, voter, generation, ballot_box.candidate);
            ballot_box.votes = ballot_box.votes.with(voter);
        }
        if let Phase::Preparing { adopted, .. } = &mut batch.phase
            && self.bug != Bug::PrepareIgnoresReplies
        {
            *adopted = state.nodes[voter].objects[generation].proposal.max(*adopted);
        }
    }

    /// Ends the phase if it has enough votes, and returns whether the batch continues.
    fn tally(&self, state: &mut State, batch: &mut Batch) -> bool {
        match batch.phase {
            Phase::Preparing { ballot_box, adopted } if self.is_majority(ballot_box.votes, batch.view) => {
                batch.phase = Phase::Adopted { basis: ballot_box.candidate, adopted };
                true
            }
            Phase::Accepting { ballot_box, replies } if self.is_majority(ballot_box.votes, batch.view) => {
                self.reply(state, batch, |index| Outcome::Returned(replies[index]));
                false
            }
            _ => true,
        }
    }

    /// Applies the batch to the adopted state in memory, and returns whether the batch continues.
    fn execute(&self, state: &mut State, node: usize, batch: &mut Batch) -> bool {
        let Phase::Adopted { basis, adopted } = batch.phase else { unreachable!("only this phase executes") };
        let moment = Moment {
            proposer: node,
            attempt: (batch.index, batch.rounds),
            epoch: state.nodes[node].epoch(),
            is_late: state.nodes[node].is_late,
            capacity: self.history_capacity,
            bug: self.bug,
        };
        let ops = self.batches[usize::from(batch.index)].ops;
        let Some(execution) = state.register(adopted).next(ops, &batch.made, moment) else { return false };
        if self.bug == Bug::RejectionSkipsVotes && execution.attempt.is_none() {
            self.reply(state, batch, |index| Outcome::Returned(execution.replies[index]));
            return false;
        }
        batch.phase = Phase::Executed { basis, execution, epoch: moment.epoch };
        true
    }

    fn send_proposal(&self, state: &mut State, node: usize, batch: &mut Batch) -> Rank {
        let Phase::Executed { basis, execution, .. } = batch.phase.clone() else { unreachable!("nothing to propose") };
        let ballot = basis.ballot() + u8::from(self.bug == Bug::ProposalRanksByTimestamp);
        let mut rank = Rank::promise(ballot).next();
        while state.was_sent(rank) {
            rank = rank.next();
        }
        let epoch = state.nodes[node].epoch();
        state.send(Sent { rank, generation: self.generation(batch.view), epoch, register: execution.register });
        batch.made.extend(execution.attempt);
        let ballot_box = BallotBox { candidate: rank, epoch, votes: Nodes::default().with(node) };
        batch.phase = Phase::Accepting { ballot_box, replies: execution.replies };
        rank
    }

    fn reply(&self, state: &mut State, batch: &Batch, outcome: impl Fn(usize) -> Outcome) {
        for index in 0..self.batches[usize::from(batch.index)].ops.len() {
            state.respond(self.first_call(batch.index.into()) + index, outcome(index), self.initial_value());
        }
    }
}

impl State {
    /// Returns whether a node has not acknowledged the new layout, although it knows it, because of a round in flight.
    pub(super) fn blocks_transfer(&self, node: usize) -> bool {
        let is_outdated =
            |batch: &Shared<Batch>| batch.view == View::Old && !matches!(batch.phase, Phase::BetweenRounds);
        self.nodes[node].knows_new_layout && self.nodes[node].batch.as_ref().is_some_and(is_outdated)
    }
}
