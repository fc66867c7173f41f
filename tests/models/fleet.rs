//! The rules by which a fleet removes members, forces layouts, reports data loss and merges histories.
//!
//! Up to five processes store one key, which is written once. They crash, start empty, are cut into two sides, and may
//! wrongly consider a process on the other side gone. Consensus, probes and data transfer are atomic. Every timeout may
//! expire at any moment. The model calls no product code.
//!
//! In a *scoped* fleet, every removal loses other keys, and the mark closes this key only if its own owners are affected.
//!
//! - **No hidden loss.** The process that acknowledged a write never serves a store that lacks it, unless a loss was
//!   accepted after the write, or the process later adopts, as a member, a layout that counts a new loss.
//! - **No loss within a period.** No store lacks a write that was acknowledged in the same [`Period`].
//! - **A minority does no harm.** The first history stays open and absorbs all others, as long as the members that have
//!   crashed or forced a layout are a minority of its voters and of the key's owners. Accepting a forced layout,
//!   founding a second cluster, or a wrong verdict by the majority on the owners ends this guarantee.
//! - **A meeting leaves a majority.** After a member yields, some history has a majority.
//! - **Progress.** Once faults stop, every schedule ends with one layout whose members are the running processes.

use std::cmp::Reverse;

use super::explore::{Model, assert_finds_bug, assert_safe, quick_or_full};

/// A change to the rules, or to a property, that the search must refute.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// A layout that risks data leaves the stores open.
    NoMark,
    /// A member that does not answer counts as gone.
    SilenceIsGone,
    /// A member obeys its removal by another branch.
    AdoptsForeignRemoval,
    /// A member yields to a history that has no majority.
    WinnerNeedsNoMajority,
    /// The rank ignores the mark.
    ForcedRanksEqually,
    /// A member without a majority also yields to a forced history.
    MinorityYieldsToForced,
    /// A process that rejoins reports no loss.
    NoCarriedLoss,
    /// A process that rejoins compares only the cluster and the branch.
    IgnoresLossCount,
    /// A new process remembers the first period that it joins, even if the stores are closed.
    RemembersClosedPeriod,
    /// A second loss replaces the scope of the first.
    ScopeReplacesEarlier,
    /// A forced layout keeps a key open that has lost half of its owners.
    ForcedKeepsHalf,
    /// A process that rejoins takes any scoped mark for the loss that it carries.
    ScopeCoversCarriedLoss,
    /// A process remembers only the periods in which no key was closed.
    ForgetsScopedPeriod,
    /// Histories never merge.
    NoMeeting,
    /// The property claims that only an acceptance after the write excuses its loss.
    ClaimsLaterAcceptance,
    /// The property claims the same for all stores of the write's history.
    ClaimsWholeHistory,
}

const MAX_PROCESSES: usize = 5;
const MAX_FORKS: usize = 5;
/// The version that counts as endless change. Each protocol step adds a layout, or moves a process towards one, so
/// every endless schedule reaches it.
const MAX_VERSION: u8 = 24;

/// A set of processes, one bit for each address.
type Set = u8;

fn set_of(is_included: impl Fn(usize) -> bool) -> Set {
    (0..MAX_PROCESSES).filter(|at| is_included(*at)).fold(0, |set, at| set | 1 << at)
}

fn each(set: Set) -> impl Iterator<Item = usize> {
    (0..MAX_PROCESSES).filter(move |at| set & 1 << at != 0)
}

fn subsets(set: Set) -> impl Iterator<Item = Set> {
    (0..=set).filter(move |subset| subset & !set == 0)
}

fn lowest(set: Set) -> usize {
    set.trailing_zeros() as usize
}

fn is_majority(part: Set, whole: Set) -> bool {
    2 * (part & whole).count_ones() > whole.count_ones()
}

/// A forced layout, identified by its parent and the members that it removes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
struct Fork {
    parent: u8,
    removed: Set,
}

/// A cluster and a branch. The default is the history that the model starts with.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct History {
    /// Clusters are numbered in the order of their founding.
    cluster: u8,
    depth: u8,
    forks: [Fork; MAX_FORKS],
}

impl History {
    fn branch(&self) -> &[Fork] {
        &self.forks[..self.depth.into()]
    }
}

/// The part of a history between two losses.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Period {
    history: History,
    losses: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Mark {
    #[default]
    Open,
    Lost,
    Forced,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Layout {
    period: Period,
    version: u8,
    mark: Mark,
    is_key_closed: bool,
    /// The count of losses when the mark was last open.
    open_until: u8,
    /// The store at each address, identified by the version that added it. Zero means none.
    stores: [u8; MAX_PROCESSES],
    owners: Set,
}

impl Layout {
    fn members(&self) -> Set {
        set_of(|at| self.stores[at] != 0)
    }

    fn shares_history(&self, other: &Self) -> bool {
        self.period.history == other.period.history
    }

    fn descends_from(&self, older: &Self) -> bool {
        let history = &self.period.history;
        history.cluster == older.period.history.cluster
            && history.branch().strip_prefix(older.period.history.branch()).is_some_and(|forks| {
                forks.first().map_or(self.version > older.version, |fork| fork.parent >= older.version)
            })
    }

    /// Runs the data-loss check, which fails if a write quorum could be among the `removed`.
    fn can_spare(&self, removed: Set) -> bool {
        !is_majority(removed, self.owners)
    }
}

#[derive(Clone, Copy, Hash, Default)]
struct Process {
    is_running: bool,
    /// `None` while the process is empty.
    layout: Option<Layout>,
    has_write: bool,
    /// The period in which its stores were last open.
    remembered: Option<Period>,
    /// Whether it refuses store requests until it sees a marked layout.
    carries_loss: bool,
}

impl Process {
    fn install(&mut self, layout: Layout, bug: Bug) {
        self.layout = Some(layout);
        self.carries_loss &= !layout.is_key_closed;
        if self.is_serving() && (layout.mark == Mark::Open || bug != Bug::ForgetsScopedPeriod) {
            self.remembered = Some(layout.period);
        }
    }

    fn discard(&mut self) {
        *self = Self { is_running: true, remembered: self.remembered, ..Self::default() };
    }

    fn is_serving(&self) -> bool {
        !self.carries_loss && self.layout.is_some_and(|layout| !layout.is_key_closed)
    }
}

/// The acknowledged write, as the properties see it.
#[derive(Clone, Copy, Hash)]
struct Write {
    period: Period,
    /// The process that acknowledged it, until that crashes or the loss of the write is excused.
    witness: Option<usize>,
    precedes_acceptance: bool,
}

/// The number of faults and starts that may still happen.
#[derive(Clone, Copy, Hash, Debug)]
struct Budget {
    crashes: u8,
    starts: u8,
    cuts: u8,
    wrong_verdicts: u8,
}

#[derive(Clone, Hash)]
struct State {
    processes: [Process; MAX_PROCESSES],
    /// One side of the cut, or the empty set.
    cut: Set,
    clusters: u8,
    budget: Budget,
    write: Option<Write>,
    /// Whether the faults so far are ones that the first history must survive.
    must_stay_open: bool,
    has_yielded_to_minority: bool,
}

impl State {
    fn running(&self) -> Set {
        set_of(|at| self.processes[at].is_running)
    }

    fn joined(&self) -> Set {
        set_of(|at| self.processes[at].layout.is_some())
    }

    fn layout(&self, at: usize) -> &Layout {
        self.processes[at].layout.as_ref().unwrap()
    }

    fn reachable(&self, from: usize) -> Set {
        self.running() & if self.cut & 1 << from == 0 { !self.cut } else { self.cut }
    }

    /// Returns the members of `layout` that still run as the same store, in the same history.
    fn remaining(&self, layout: &Layout) -> Set {
        set_of(|at| {
            self.processes[at]
                .layout
                .is_some_and(|own| own.shares_history(layout) && own.stores[at] == layout.stores[at])
        })
    }

    /// Returns the members that `at` does not miss, including itself.
    fn answering(&self, at: usize) -> Set {
        self.remaining(self.layout(at)) & self.reachable(at)
    }

    /// Returns the answering members that have the same layout as `at`.
    fn agreeing(&self, at: usize) -> Set {
        self.reachable(at) & set_of(|other| self.processes[other].layout == self.processes[at].layout)
    }

    fn has_majority(&self, at: usize) -> bool {
        is_majority(self.answering(at), self.layout(at).members())
    }

    /// Returns whether `at` is the lowest of the answering members, and all of them have its layout.
    fn is_proposer(&self, at: usize) -> bool {
        let answering = self.answering(at);
        lowest(answering) == at && answering == self.agreeing(at)
    }

    fn holders(&self) -> Set {
        set_of(|at| self.processes[at].has_write)
    }

    fn release_witness(&mut self, at: usize) {
        if let Some(write) = &mut self.write {
            write.witness.take_if(|witness| *witness == at);
        }
    }

    /// Returns the newest layout of the first history.
    fn first_history(&self) -> Option<&Layout> {
        let layouts = each(self.joined()).map(|at| self.layout(at));
        layouts.filter(|layout| layout.period.history == History::default()).max_by_key(|layout| layout.version)
    }

    /// Returns whether a majority of the voters and of the owners of `layout` has neither left it nor agreed to force.
    fn supports(&self, layout: &Layout) -> bool {
        let forks = each(self.joined()).map(|at| self.layout(at)).filter(|fork| !fork.shares_history(layout));
        let mut loyal = self.remaining(layout);
        for fork in forks {
            loyal &= !set_of(|at| {
                self.processes[at]
                    .layout
                    .is_some_and(|own| fork.descends_from(&own) && fork.stores[at] == own.stores[at])
            });
        }
        is_majority(loyal, layout.members()) && is_majority(loyal, layout.owners)
    }
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Crash(usize),
    Start(usize),
    Cut(Set),
    Heal,
    Write { by: usize, quorum: Set },
    Accept(usize),
    Remove { by: usize, removed: Set, is_wrong: bool },
    Force { by: usize, is_wrong: bool },
    Found { by: usize, is_wrong: bool },
    Adopt { by: usize, from: usize },
    Join { by: usize, through: usize },
    ReportLoss(usize),
    Yield(usize),
}

impl Action {
    /// Returns whether the step assumes that a process behind the cut has stopped.
    fn is_wrong(&self) -> bool {
        match *self {
            Self::Remove { is_wrong, .. } | Self::Force { is_wrong, .. } | Self::Found { is_wrong, .. } => is_wrong,
            _ => false,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Fleet {
    founders: usize,
    addresses: usize,
    /// Whether the key has one owner, as in a region of one member. Otherwise every member owns it.
    has_one_owner: bool,
    is_scoped: bool,
    budget: Budget,
    bug: Bug,
}

impl Fleet {
    /// Returns the key by which histories compete. The greatest wins. A hash breaks ties in the product, so here the
    /// newer branch wins them, which is the worse outcome.
    fn rank(&self, layout: &Layout) -> impl Ord + use<> {
        let history = layout.period.history;
        let is_forced = layout.mark == Mark::Forced && self.bug != Bug::ForcedRanksEqually;
        (!is_forced, layout.members().count_ones(), Reverse(history.cluster), history.forks)
    }

    fn yields(&self, state: &State, by: usize, to: usize) -> bool {
        let own = state.layout(by);
        let other = state.layout(to);
        if self.bug == Bug::NoMeeting || own.shares_history(other) {
            return false;
        }
        if !state.has_majority(to) && self.bug != Bug::WinnerNeedsNoMajority {
            return false;
        }
        let attracts_minority = other.mark != Mark::Forced || self.bug == Bug::MinorityYieldsToForced;
        self.rank(other) > self.rank(own) || attracts_minority && !state.has_majority(by)
    }

    fn adopts(&self, state: &State, by: usize, from: usize) -> bool {
        let own = state.layout(by);
        let other = state.layout(from);
        let is_foreign_removal = !own.shares_history(other) && own.stores[by] != other.stores[by];
        other.descends_from(own) && (!is_foreign_removal || self.bug == Bug::AdoptsForeignRemoval)
    }

    /// Adds the steps of the empty process `by`. It joins the highest ranking history that it finds with a majority.
    fn empty_steps(&self, state: &State, by: usize, steps: &mut Vec<Action>) {
        let found = state.reachable(by) & state.joined();
        if found == 0 && lowest(state.reachable(by)) == by {
            steps.push(Action::Found { by, is_wrong: state.joined() != 0 });
        }
        let candidates = each(found).filter(|at| state.has_majority(*at));
        if let Some(through) = candidates.max_by_key(|at| (self.rank(state.layout(*at)), Reverse(*at)))
            && state.is_proposer(through)
            && state.layout(through).stores[by] == 0
        {
            steps.push(Action::Join { by, through });
        }
    }

    /// Adds the layout changes that `by` can propose.
    fn proposals(&self, state: &State, by: usize, steps: &mut Vec<Action>) {
        let layout = state.layout(by);
        let answering = state.answering(by);
        let missing = layout.members() & !answering;
        let silent = if self.bug == Bug::SilenceIsGone { 0 } else { missing & state.running() & !state.reachable(by) };
        if !state.has_majority(by) {
            steps.push(Action::Force { by, is_wrong: silent != 0 });
            return;
        }
        if each(answering).any(|at| state.processes[at].carries_loss) {
            steps.push(Action::ReportLoss(by));
        }
        if layout.can_spare(missing) {
            steps.extend((missing != 0).then_some(Action::Remove { by, removed: missing, is_wrong: false }));
            return;
        }
        for misjudged in subsets(silent) {
            let removed = missing & !silent | misjudged;
            steps.extend((removed != 0).then_some(Action::Remove { by, removed, is_wrong: misjudged != 0 }));
        }
    }

    /// Returns the steps that the processes take by themselves.
    fn protocol_steps(&self, state: &State) -> Vec<Action> {
        let mut steps = Vec::new();
        each(state.running() & !state.joined()).for_each(|by| self.empty_steps(state, by, &mut steps));
        for by in each(state.joined()) {
            let others = || each(state.reachable(by) & state.joined());
            steps.extend(others().filter(|from| self.adopts(state, by, *from)).map(|from| Action::Adopt { by, from }));
            steps.extend(others().any(|to| self.yields(state, by, to)).then_some(Action::Yield(by)));
            if state.is_proposer(by) {
                self.proposals(state, by, &mut steps);
            }
        }
        steps.retain(|step| state.budget.wrong_verdicts > 0 || !step.is_wrong());
        steps
    }

    /// Returns the layout after `parent`, with other members.
    fn successor(&self, parent: &Layout, added: Set, removed: Set) -> Layout {
        let mut layout = Layout { version: parent.version + 1, ..*parent };
        each(added).for_each(|at| layout.stores[at] = layout.version);
        each(removed).for_each(|at| layout.stores[at] = 0);
        if !self.has_one_owner {
            layout.owners = layout.members();
        } else if layout.owners & layout.members() == 0 {
            layout.owners = 1 << lowest(layout.members());
        }
        layout
    }

    fn count_loss(&self, layout: &mut Layout, mark: Mark, affects_key: bool) {
        if layout.mark == Mark::Open {
            layout.open_until = layout.period.losses;
        }
        layout.is_key_closed &= self.bug != Bug::ScopeReplacesEarlier;
        layout.is_key_closed |= (affects_key || !self.is_scoped) && self.bug != Bug::NoMark;
        layout.period.losses += 1;
        if layout.mark != Mark::Forced && self.bug != Bug::NoMark {
            layout.mark = mark;
        }
    }

    /// Gives `layout` to the `group`, whose owners exchange their data.
    fn commit(&self, state: &mut State, group: Set, layout: Layout) {
        let has_write = state.holders() & group != 0;
        for at in each(group) {
            state.processes[at].install(layout, self.bug);
            state.processes[at].has_write = has_write && layout.owners & 1 << at != 0;
        }
    }

    /// Prepares an empty process to enter `layout`.
    fn enter(&self, process: &mut Process, layout: &Layout) {
        if self.bug == Bug::RemembersClosedPeriod {
            process.remembered.get_or_insert(layout.period);
        }
        process.carries_loss = process.remembered.is_some_and(|period| match self.bug {
            Bug::NoCarriedLoss => false,
            Bug::IgnoresLossCount => period.history != layout.period.history,
            Bug::ScopeCoversCarriedLoss if layout.mark != Mark::Open => false,
            _ if layout.mark != Mark::Open => {
                period.history != layout.period.history || period.losses < layout.open_until
            }
            _ => period != layout.period,
        });
    }

    fn found(&self, state: &mut State, founders: Set) {
        let mut empty = Layout::default();
        empty.period.history.cluster = state.clusters;
        state.clusters += 1;
        let layout = self.successor(&empty, founders, 0);
        each(founders).for_each(|at| self.enter(&mut state.processes[at], &layout));
        self.commit(state, founders, layout);
    }

    /// Forces a layout. The other survivors adopt it in steps of their own.
    fn force(&self, state: &mut State, by: usize) {
        let parent = *state.layout(by);
        let removed = parent.members() & !state.answering(by);
        let mut layout = self.successor(&parent, 0, removed);
        let history = &mut layout.period.history;
        history.forks[usize::from(history.depth)] = Fork { parent: parent.version, removed };
        history.depth += 1;
        let keeps_key =
            is_majority(!removed, parent.owners) || self.bug == Bug::ForcedKeepsHalf && parent.can_spare(removed);
        self.count_loss(&mut layout, Mark::Forced, !keeps_key);
        state.processes[by].install(layout, self.bug);
    }

    fn adopt(&self, state: &mut State, by: usize, layout: Layout) {
        let own = *state.layout(by);
        if own.stores[by] != layout.stores[by] {
            return state.processes[by].discard();
        }
        state.processes[by].install(layout, self.bug);
        let accepted_losses = if layout.mark == Mark::Open { layout.period.losses } else { layout.open_until };
        let is_accepted = own.period.losses < accepted_losses && self.bug != Bug::NoMark;
        if is_accepted && self.bug != Bug::ClaimsLaterAcceptance {
            state.release_witness(by);
        }
    }

    /// Commits the layout that `by` proposes: its own without `removed`, and then changed by `change`.
    fn decide(&self, state: &mut State, by: usize, removed: Set, change: impl FnOnce(&mut Layout)) {
        let mut layout = self.successor(state.layout(by), 0, removed);
        change(&mut layout);
        self.commit(state, state.answering(by), layout);
    }

    fn hidden_loss(&self, state: &State) -> Option<&'static str> {
        let write = state.write?;
        each(state.joined()).filter(|at| state.processes[*at].is_serving()).find_map(|at| {
            let layout = state.layout(at);
            if !is_majority(state.agreeing(at) & !state.holders(), layout.owners) {
                return None;
            }
            if write.witness == Some(at) {
                return Some("a process serves a store that lacks the write that it acknowledged");
            }
            let is_claimed = self.bug == Bug::ClaimsWholeHistory && !write.precedes_acceptance;
            let is_later = write.period.history == layout.period.history && write.period.losses < layout.period.losses;
            (write.period == layout.period || is_claimed && is_later)
                .then_some("an open store lacks a write of its history")
        })
    }

    /// Checks that no two branches can both serve the key at quorum, unless a loss was accepted in one.
    fn split_brain(state: &State) -> Option<&'static str> {
        let has_quorum = |at: &usize| {
            state.processes[*at].is_serving() && is_majority(state.agreeing(*at), state.layout(*at).owners)
        };
        let is_first_fork = |layout: &&Layout| {
            layout.mark == Mark::Forced && layout.open_until == 0 && layout.period.history.cluster == 0
        };
        let forks = || each(state.joined()).filter(has_quorum).map(|at| state.layout(at)).filter(is_first_fork);
        forks()
            .any(|one| forks().any(|other| !one.shares_history(other)))
            .then_some("two forced branches serve the key")
    }

    fn harm_by_minority(state: &State) -> Option<&'static str> {
        if !state.must_stay_open {
            return None;
        }
        match state.first_history() {
            Some(layout) if layout.is_key_closed => Some("a minority's fault closed the stores"),
            Some(layout) if state.supports(layout) => None,
            _ => Some("the first history lost its majority to a minority's fault"),
        }
    }

    fn lack_of_progress(&self, state: &State) -> Option<&'static str> {
        if each(state.joined()).any(|at| state.layout(at).version >= MAX_VERSION) {
            return Some("the layouts never stop changing");
        }
        if state.cut != 0 || !self.protocol_steps(state).is_empty() {
            return None;
        }
        let is_settled = |at: usize| {
            let process = &state.processes[at];
            let has_everyone = process.layout.is_some_and(|layout| layout.members() == state.running());
            has_everyone && state.agreeing(at) == state.running() && !process.carries_loss
        };
        (!each(state.running()).all(is_settled)).then_some("the processes never agree on one layout")
    }
}

impl Model for Fleet {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        let mut state = State {
            processes: Default::default(),
            cut: 0,
            clusters: 0,
            budget: self.budget,
            write: None,
            must_stay_open: true,
            has_yielded_to_minority: false,
        };
        let founders = set_of(|at| at < self.founders);
        each(founders).for_each(|at| state.processes[at].is_running = true);
        self.found(&mut state, founders);
        state
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = self.protocol_steps(state);
        let addresses = set_of(|at| at < self.addresses);
        if state.budget.crashes > 0 {
            actions.extend(each(state.running()).map(Action::Crash));
        }
        if state.budget.starts > 0 {
            actions.extend(each(addresses & !state.running()).map(Action::Start));
        }
        if state.budget.cuts > 0 {
            actions.extend(subsets(addresses & !1).filter(|side| ![0, state.cut].contains(side)).map(Action::Cut));
        }
        actions.extend((state.cut != 0).then_some(Action::Heal));
        for by in each(state.joined()) {
            let layout = state.layout(by);
            if layout.mark != Mark::Open && state.is_proposer(by) && state.has_majority(by) {
                actions.push(Action::Accept(by));
            }
            if state.write.is_none() && state.processes[by].is_serving() {
                let size = layout.owners.count_ones() / 2 + 1;
                let quorums = subsets(state.agreeing(by) & layout.owners).filter(|quorum| quorum.count_ones() == size);
                actions.extend(quorums.map(|quorum| Action::Write { by, quorum }));
            }
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        next.budget.wrong_verdicts -= u8::from(action.is_wrong());
        match *action {
            Action::Crash(at) => {
                next.budget.crashes -= 1;
                next.processes[at] = Process::default();
                next.release_witness(at);
            }
            Action::Start(at) => {
                next.budget.starts -= 1;
                next.processes[at].is_running = true;
            }
            Action::Cut(side) => {
                next.budget.cuts -= 1;
                next.cut = side;
            }
            Action::Heal => next.cut = 0,
            Action::Write { by, quorum } => {
                each(quorum).for_each(|at| next.processes[at].has_write = true);
                next.write =
                    Some(Write { period: state.layout(by).period, witness: Some(by), precedes_acceptance: false });
            }
            Action::Accept(by) => {
                self.decide(&mut next, by, 0, |layout| {
                    *layout = Layout { mark: Mark::Open, is_key_closed: false, open_until: 0, ..*layout }
                });
                next.write = state.write.map(|write| Write { witness: None, precedes_acceptance: true, ..write });
            }
            Action::Remove { by, removed, .. } => self.decide(&mut next, by, removed, |layout| {
                let affects_key = !state.layout(by).can_spare(removed);
                if affects_key || self.is_scoped {
                    self.count_loss(layout, Mark::Lost, affects_key);
                }
            }),
            Action::Force { by, .. } => self.force(&mut next, by),
            Action::Found { by, .. } => self.found(&mut next, state.reachable(by)),
            Action::Adopt { by, from } => self.adopt(&mut next, by, *state.layout(from)),
            Action::Join { by, through } => {
                let layout = self.successor(state.layout(through), 1 << by, 0);
                self.enter(&mut next.processes[by], &layout);
                self.commit(&mut next, state.answering(through) | 1 << by, layout);
            }
            Action::ReportLoss(by) => self.decide(&mut next, by, 0, |layout| self.count_loss(layout, Mark::Lost, true)),
            Action::Yield(by) => {
                next.processes[by].discard();
                next.has_yielded_to_minority = !each(next.joined()).any(|at| next.has_majority(at));
            }
        }
        next.must_stay_open &= match action {
            Action::Crash(_) | Action::Force { is_wrong: true, .. } => {
                state.first_history().is_some_and(|layout| next.supports(layout))
            }
            Action::Accept(_) | Action::Found { .. } => false,
            Action::Remove { by, removed, is_wrong: true } => state.layout(*by).can_spare(*removed),
            _ => true,
        };
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        self.hidden_loss(state)
            .or_else(|| Self::split_brain(state))
            .or_else(|| Self::harm_by_minority(state))
            .or_else(|| state.has_yielded_to_minority.then_some("a meeting left no history with a majority"))
            .or_else(|| self.lack_of_progress(state))
            .map(String::from)
    }

    fn max_states(&self) -> usize {
        20_000_000
    }
}

const NO_FAULTS: Budget = Budget { crashes: 0, starts: 0, cuts: 0, wrong_verdicts: 0 };
const ONE_CRASH: Budget = Budget { crashes: 1, ..NO_FAULTS };
const ONE_CUT: Budget = Budget { cuts: 1, ..NO_FAULTS };
const WRONG_VERDICT: Budget = Budget { wrong_verdicts: 1, ..ONE_CUT };
const MOVING_CUT: Budget = Budget { cuts: 2, ..WRONG_VERDICT };
const TWO_VERDICTS: Budget = Budget { wrong_verdicts: 2, ..ONE_CUT };
const START_IN_CUT: Budget = Budget { starts: 1, ..WRONG_VERDICT };
const ONE_OF_EACH: Budget = Budget { crashes: 1, ..START_IN_CUT };

impl Fleet {
    fn new(founders: usize, budget: Budget) -> Self {
        Self { founders, addresses: founders, has_one_owner: false, is_scoped: false, budget, bug: Bug::None }
    }

    fn with_spare_address(self) -> Self {
        Self { addresses: self.founders + 1, ..self }
    }

    fn with_one_owner(self) -> Self {
        Self { has_one_owner: true, ..self }
    }

    fn scoped(self) -> Self {
        Self { is_scoped: true, ..self }
    }

    fn check(self) {
        assert!(assert_safe(&format!("{self:?}"), &self) > 1_000);
    }

    fn refute(self, bug: Bug) {
        assert_finds_bug(&format!("fleet, {bug:?}"), &Self { bug, ..self });
    }
}

#[test]
fn fleet_recovers_from_crashes_and_hides_no_loss() {
    Fleet::new(3, Budget { crashes: 3, starts: 3, ..NO_FAULTS }).check();
    Fleet::new(3, Budget { crashes: 2, starts: 1, ..ONE_CUT }).check();
    Fleet::new(4, Budget { crashes: 1, ..ONE_CUT }).check();
}

#[test]
fn fleet_recovers_from_wrong_verdicts_and_hides_no_loss() {
    let two_verdicts = Budget { wrong_verdicts: 2, ..MOVING_CUT };
    for fleet in
        [Fleet::new(2, ONE_OF_EACH).with_spare_address(), Fleet::new(3, ONE_OF_EACH), Fleet::new(3, two_verdicts)]
    {
        fleet.check();
        fleet.with_one_owner().check();
    }
    Fleet::new(5, WRONG_VERDICT).with_one_owner().check();
    if quick_or_full(false, true) {
        for fleet in [Fleet::new(3, START_IN_CUT).with_spare_address(), Fleet::new(4, WRONG_VERDICT)] {
            fleet.check();
            fleet.with_one_owner().check();
        }
    }
}

#[test]
fn loss_that_closes_only_the_affected_keys_hides_nothing() {
    let crashes = Budget { crashes: 2, starts: 1, ..ONE_CUT };
    for fleet in [Fleet::new(3, crashes), Fleet::new(2, TWO_VERDICTS), Fleet::new(3, TWO_VERDICTS)] {
        for fleet in [fleet.scoped(), fleet.scoped().with_one_owner()] {
            assert!(assert_safe(&format!("{fleet:?}"), &fleet) > 100);
        }
    }
}

#[test]
fn scoped_loss_needs_each_of_its_rules() {
    Fleet::new(4, Budget { crashes: 2, ..NO_FAULTS }).scoped().with_one_owner().refute(Bug::ScopeReplacesEarlier);
    Fleet::new(2, TWO_VERDICTS).scoped().refute(Bug::ForcedKeepsHalf);
    Fleet::new(3, WRONG_VERDICT).scoped().refute(Bug::ScopeCoversCarriedLoss);
    Fleet::new(3, START_IN_CUT).with_spare_address().scoped().with_one_owner().refute(Bug::ForgetsScopedPeriod);
}

#[test]
fn layout_that_risks_data_must_close_the_stores() {
    Fleet::new(3, Budget { crashes: 2, ..NO_FAULTS }).refute(Bug::NoMark);
    Fleet::new(3, ONE_CRASH).with_one_owner().refute(Bug::NoMark);
}

#[test]
fn silent_member_must_not_count_as_gone() {
    Fleet::new(3, ONE_CUT).with_one_owner().refute(Bug::SilenceIsGone);
    Fleet::new(2, ONE_CUT).refute(Bug::SilenceIsGone);
}

#[test]
fn member_must_ignore_its_removal_by_another_branch() {
    Fleet::new(3, WRONG_VERDICT).refute(Bug::AdoptsForeignRemoval);
}

#[test]
fn winner_must_have_a_majority() {
    Fleet::new(3, MOVING_CUT).refute(Bug::WinnerNeedsNoMajority);
}

#[test]
fn forced_history_must_rank_last() {
    Fleet::new(3, START_IN_CUT).with_spare_address().refute(Bug::ForcedRanksEqually);
}

#[test]
fn lack_of_a_majority_is_no_reason_to_yield_to_a_forced_history() {
    Fleet::new(3, MOVING_CUT).refute(Bug::MinorityYieldsToForced);
}

#[test]
fn process_must_carry_its_loss_into_another_period() {
    Fleet::new(3, WRONG_VERDICT).refute(Bug::NoCarriedLoss);
    Fleet::new(3, WRONG_VERDICT).with_one_owner().refute(Bug::IgnoresLossCount);
}

#[test]
fn process_that_never_served_must_carry_no_loss() {
    Fleet::new(3, START_IN_CUT).with_spare_address().refute(Bug::RemembersClosedPeriod);
}

#[test]
fn histories_must_merge() {
    Fleet::new(3, WRONG_VERDICT).refute(Bug::NoMeeting);
}

/// Shows why the properties are not stronger: an owner that was wrongly removed keeps acknowledging writes.
#[test]
fn acceptance_also_covers_later_writes_of_a_removed_owner() {
    Fleet::new(3, WRONG_VERDICT).with_one_owner().refute(Bug::ClaimsWholeHistory);
    Fleet::new(5, WRONG_VERDICT).with_one_owner().refute(Bug::ClaimsLaterAcceptance);
}
