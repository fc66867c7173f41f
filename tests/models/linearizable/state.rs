//! The state of one key on four nodes, and the steps that change it.

use super::history::{History, Outcome};
use super::register::{Attempt, Execution, Register, Replies};
use crate::explore::Shared;

pub(super) const NODES: usize = 4;
/// The owners before and after a layout change.
pub(super) const OLD_OWNERS: Nodes = Nodes(0b0111);
pub(super) const NEW_OWNERS: Nodes = Nodes(0b1110);
pub(super) const JOINER: usize = 3;
/// The ballot under which node 0 proposed the initial value. One ballot is lower, for a node with a slow clock.
pub(super) const INITIAL_BALLOT: u8 = 2;
/// The first GC epoch of the second layout. The GC round of the first layout has epoch 1.
pub(super) const NEW_LAYOUT_EPOCH: u8 = 10;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct Nodes(u8);

impl Nodes {
    pub(super) fn with(self, node: usize) -> Self {
        Self(self.0 | 1 << node)
    }

    pub(super) fn without(self, node: usize) -> Self {
        Self(self.0 & !(1 << node))
    }

    pub(super) fn contains(self, node: usize) -> bool {
        self.0 & 1 << node != 0
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) fn is_majority_of(self, owners: Self) -> bool {
        2 * (self.0 & owners.0).count_ones() > owners.0.count_ones()
    }

    pub(super) fn iter(self) -> impl Iterator<Item = usize> {
        (0..NODES).filter(move |node| self.contains(*node))
    }
}

/// Identifies and orders siblings: the ballot in the tens, then 0 for its promise and 1, 2, ... for its proposals. The
/// default stands for no sibling.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub(super) struct Rank(u8);

impl Rank {
    pub(super) const NONE: Self = Self(0);

    pub(super) fn promise(ballot: u8) -> Self {
        Self(10 * ballot)
    }

    pub(super) fn next(self) -> Self {
        Self(self.0 + 1)
    }

    pub(super) fn ballot(self) -> u8 {
        self.0 / 10
    }

    pub(super) fn is_promise(self) -> bool {
        self != Self::NONE && self.0.is_multiple_of(10)
    }
}

/// An acceptor's record. `merge.rs` checks that real objects behave like this.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Object {
    pub(super) highest: Rank,
    pub(super) proposal: Rank,
}

impl Object {
    pub(super) fn of(sibling: Rank) -> Self {
        Self { highest: sibling, proposal: if sibling.is_promise() { Rank::NONE } else { sibling } }
    }

    pub(super) fn merged(self, other: Self) -> Self {
        Self { highest: self.highest.max(other.highest), proposal: self.proposal.max(other.proposal) }
    }

    pub(super) fn holds(self, sibling: Rank) -> bool {
        self.highest == sibling || self.proposal == sibling
    }
}

/// A promise or proposal that some node has sent. It can arrive anywhere, at any time and repeatedly.
#[derive(Clone, Hash)]
pub(super) struct Sent {
    pub(super) rank: Rank,
    pub(super) generation: usize,
    /// The highest GC epoch in which a node may have sent it.
    pub(super) epoch: u8,
    pub(super) register: Register,
}

/// The live layouts, as a round or read sees them.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum View {
    Old,
    /// Both layouts, with reads in the old one.
    Both,
    /// Both layouts, with reads in the new one.
    BothSynced,
    New,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(super) enum GcStage {
    #[default]
    Idle,
    Marked,
    Sealed,
    Dropped,
}

#[derive(Clone, Hash, Default)]
pub(super) struct Node {
    /// The key's record in each bucket generation.
    pub(super) objects: [Object; 2],
    /// Bit set of the ballots of the current actor.
    pub(super) ballots: u8,
    /// The owners from which a recovering node or a joiner has yet to copy.
    pub(super) sources: Nodes,
    pub(super) knows_new_layout: bool,
    /// Whether the clock has reached the initial value's expiry time.
    pub(super) is_late: bool,
    pub(super) gc: GcStage,
    pub(super) batch: Option<Shared<Batch>>,
}

impl Node {
    pub(super) fn epoch(&self) -> u8 {
        if self.knows_new_layout { NEW_LAYOUT_EPOCH } else { u8::from(self.gc >= GcStage::Marked) }
    }

    pub(super) fn sealed_epoch(&self) -> u8 {
        u8::from(self.gc >= GcStage::Sealed)
    }
}

#[derive(Clone, Hash)]
pub(super) struct Batch {
    /// Position in the scenario.
    pub(super) index: u8,
    pub(super) rounds: u8,
    pub(super) made: Vec<Attempt>,
    pub(super) view: View,
    /// Whether recovery waits for the current round.
    pub(super) blocks_recovery: bool,
    pub(super) phase: Phase,
}

#[derive(Clone, Hash)]
pub(super) enum Phase {
    BetweenRounds,
    Preparing {
        ballot_box: BallotBox,
        adopted: Rank,
    },
    /// `basis` is the node's own promise, or its proposal if it resumes a ballot.
    Adopted {
        basis: Rank,
        adopted: Rank,
    },
    Executed {
        basis: Rank,
        execution: Execution,
        epoch: u8,
    },
    Accepting {
        ballot_box: BallotBox,
        replies: Replies,
    },
}

#[derive(Clone, Copy, Hash)]
pub(super) struct BallotBox {
    pub(super) candidate: Rank,
    /// The GC epoch in which the candidate was read.
    pub(super) epoch: u8,
    pub(super) votes: Nodes,
}

#[derive(Clone, Copy, Hash)]
pub(super) struct Read {
    pub(super) view: View,
    pub(super) blocks_recovery: bool,
    pub(super) phase: ReadPhase,
}

#[derive(Clone, Copy, Hash)]
pub(super) enum ReadPhase {
    /// The reader has loaded its own copy.
    Comparing {
        node: usize,
        object: Object,
        epoch: u8,
        sealed: u8,
    },
    Voting(BallotBox),
}

#[derive(Clone, Hash)]
pub(super) struct State {
    pub(super) nodes: [Node; NODES],
    /// Sorted by rank.
    pub(super) sent: Shared<Vec<Sent>>,
    pub(super) read: Option<Read>,
    pub(super) batches_started: u8,
    pub(super) reads_returned: u8,
    pub(super) crashes: u8,
    pub(super) has_lost_data: bool,
    /// Whether every node has stopped reading in the old layout, so that any may drop it.
    pub(super) is_old_layout_superseded: bool,
    /// The object in the GC round.
    pub(super) listed: Object,
    pub(super) history: Shared<History>,
    pub(super) is_linearizable: bool,
}

impl State {
    pub(super) fn register(&self, proposal: Rank) -> Register {
        let found = self.sent.iter().find(|sent| sent.rank == proposal);
        found.map(|sent| sent.register.clone()).unwrap_or_default()
    }

    pub(super) fn was_sent(&self, rank: Rank) -> bool {
        self.sent.iter().any(|sent| sent.rank == rank)
    }

    pub(super) fn send(&mut self, sibling: Sent) {
        let at = self.sent.partition_point(|sent| sent.rank < sibling.rank);
        update(&mut self.sent, |sent| sent.insert(at, sibling));
    }

    /// Records a response and checks the history. `initial` is the key's initial value.
    pub(super) fn respond(&mut self, id: usize, outcome: Outcome, initial: u32) {
        update(&mut self.history, |history| history.finish(id, outcome));
        self.is_linearizable &= self.history.is_linearizable(initial);
    }
}

pub(super) fn update<T: Clone + std::hash::Hash>(shared: &mut Shared<T>, change: impl FnOnce(&mut T)) {
    let mut value = T::clone(shared);
    change(&mut value);
    *shared = Shared::new(value);
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Proposer(usize, ProposerStep),
    Reader(ReaderStep),
    /// Repair, a hint or a late request delivers a sibling, and no vote is counted.
    Deliver {
        sibling: Rank,
        to: usize,
    },
    Background(BackgroundStep),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ProposerStep {
    /// Starts a round, and the next batch if the node has none. Without a ballot, the node resumes its own.
    Begin {
        ballot: Option<u8>,
        view: View,
    },
    VoteOf(usize),
    Execute,
    /// Executes on an absent key, because a sealed owner has stripped the listed proposal from the promise's object.
    ExecuteStripped,
    Store,
    /// Sends the proposal, and crashes before the local commit.
    SendAndCrash,
    EndRound,
    GiveUp,
    /// Only with [`super::bug::Bug::VotesOutlastLayouts`].
    DropOldLayout,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ReaderStep {
    Begin { node: usize, view: View },
    ReplyOf(usize),
    VoteOf(usize),
    GiveUp,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum BackgroundStep {
    Crash(usize),
    LoseData(usize),
    Copy { from: usize, to: usize },
    LearnLayout(usize),
    SupersedeOldLayout,
    ReachExpiry(usize),
    Mark(usize),
    Seal(usize),
    Drop(usize),
}
