//! The steps of a read without a proposer. They follow `src/features/atomic/read.rs`.

use super::bug::Bug;
use super::history::{Op, Outcome, Reply};
use super::register::Register;
use super::scenario::Scenario;
use super::state::{Action, BallotBox, NODES, Nodes, Rank, Read, ReadPhase, ReaderStep, State, View, update};

impl Scenario {
    pub(super) fn reader_steps(&self, state: &State, actions: &mut Vec<Action>) {
        let mut add = |step| actions.push(Action::Reader(step));
        let Some(Read { view, blocks_recovery, phase }) = state.read else {
            for &node in self.readers.iter().filter(|_| state.reads_returned < self.reads) {
                let views = self.views(state, node).iter().filter(|view| self.serves_read(state, node, **view));
                views.for_each(|view| add(ReaderStep::Begin { node, view: *view }));
            }
            return;
        };
        match phase {
            ReadPhase::Comparing { node, .. } => {
                let others = (0..NODES).filter(|other| *other != node && self.serves_read(state, *other, view));
                others.for_each(|other| add(ReaderStep::ReplyOf(other)));
            }
            ReadPhase::Voting(ballot_box) => {
                self.voters(state, ballot_box, view).for_each(|voter| add(ReaderStep::VoteOf(voter)));
            }
        }
        if blocks_recovery {
            add(ReaderStep::GiveUp);
        }
    }

    fn serves_read(&self, state: &State, node: usize, view: View) -> bool {
        let layout = if matches!(view, View::Old | View::Both) { View::Old } else { View::New };
        let is_superseded = view == View::Both && state.is_old_layout_superseded;
        self.answers(state, node, view)
            && self.owners(layout).contains(node)
            && (!is_superseded || self.bug == Bug::ReadsSupersededLayout)
    }

    pub(super) fn reader_step(&self, state: &mut State, step: ReaderStep) {
        let id = self.first_call(self.batches.len()) + usize::from(state.reads_returned);
        let result = match step {
            ReaderStep::Begin { node, view } => {
                update(&mut state.history, |history| history.start(id, Op::Read));
                let local = &state.nodes[node];
                let (object, epoch, sealed) =
                    (local.objects[self.generation(view)], local.epoch(), local.sealed_epoch());
                let phase = ReadPhase::Comparing { node, object, epoch, sealed };
                state.read = Some(Read { view, blocks_recovery: false, phase });
                return;
            }
            ReaderStep::ReplyOf(other) => self.compare(state, other),
            ReaderStep::VoteOf(voter) => self.count_read_vote(state, voter),
            ReaderStep::GiveUp => Progress::NeedsProposer,
        };
        match result {
            Progress::Voting(ballot_box) => state.read.as_mut().unwrap().phase = ReadPhase::Voting(ballot_box),
            Progress::Returns(Register { value, version, .. }) => {
                (state.read, state.reads_returned) = (None, state.reads_returned + 1);
                state.respond(id, Outcome::Returned(Reply { value, version, changed: false }), self.initial_value());
            }
            // A batch with `Op::Read` covers the rest of such a read.
            Progress::NeedsProposer => {
                state.read = None;
                update(&mut state.history, |history| history.cancel(id));
            }
        }
    }

    fn compare(&self, state: &State, other: usize) -> Progress {
        let Some(Read { view, phase: ReadPhase::Comparing { node, object: own, epoch, sealed }, .. }) = state.read
        else {
            unreachable!("only this phase takes replies");
        };
        let other = &state.nodes[other];
        let (theirs, epoch) = (other.objects[self.generation(view)], epoch.min(other.epoch()));
        let merged = own.merged(theirs);
        let spans_seal = epoch < sealed.max(other.sealed_epoch());
        if spans_seal || merged.highest.is_promise() && self.bug != Bug::ReadIgnoresPromise {
            return Progress::NeedsProposer;
        }
        let register = state.register(merged.proposal);
        if register.is_expired(state.nodes[node].is_late) {
            let hides = self.bug == Bug::ReadHidesExpired;
            return if hides { Progress::Returns(Register::default()) } else { Progress::NeedsProposer };
        }
        let has_two_layouts = matches!(view, View::Both | View::BothSynced) && self.bug != Bug::ReadCountsOneLayout;
        if merged.highest == Rank::NONE || own == theirs && !has_two_layouts || self.bug == Bug::ReadSkipsVotes {
            return Progress::Returns(register);
        }
        Progress::Voting(BallotBox { candidate: merged.proposal, epoch, votes: Nodes::default() })
    }

    fn count_read_vote(&self, state: &mut State, voter: usize) -> Progress {
        let Some(Read { view, phase: ReadPhase::Voting(mut ballot_box), .. }) = state.read else {
            unreachable!("only this phase has voters");
        };
        self.store(state, voter, self.generation(view), ballot_box.candidate);
        ballot_box.votes = ballot_box.votes.with(voter);
        match self.is_majority(ballot_box.votes, view) {
            true => Progress::Returns(state.register(ballot_box.candidate)),
            false => Progress::Voting(ballot_box),
        }
    }
}

enum Progress {
    Voting(BallotBox),
    Returns(Register),
    NeedsProposer,
}
