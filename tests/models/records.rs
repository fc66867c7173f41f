//! Model of the record cache (`storage::records`), interleaving commits, two readers and evictions on one key. A read
//! must return nothing older than a value committed or read before it began.
//!
//! Four rules are each shown to be necessary: a commit marks the key so that readers bypass the cache; it then removes
//! the entry; the removal also cancels readers' placeholders; and the mark is cleared last.

use super::explore::{Model, assert_finds_bug, assert_safe};

/// The rules that are enabled.
#[derive(Clone, Copy)]
struct Rules {
    marks: bool,
    removes: bool,
    cancels: bool,
    unmarks_last: bool,
}

const KEPT: Rules = Rules { marks: true, removes: true, cancels: true, unmarks_last: true };
const READERS: usize = 2;
const COMMITS: u8 = 2;

/// The cache entry for the key.
#[derive(Clone, Copy, PartialEq, Hash, Debug)]
enum Slot {
    Empty,
    /// A placeholder reserved by this reader.
    Place(usize),
    Kept(u8),
}

#[derive(Clone, Copy, PartialEq, Hash, Debug)]
enum Reader {
    Idle,
    /// Started, with the newest version committed or read at that time.
    Begun(u8),
    /// Saw no commit in progress.
    Unmarked(u8),
    /// Reading from storage. The flag is set if the reader has a placeholder to fill.
    Asking(u8, bool),
    /// The storage read has returned. Fields: the newest version at the start, the version read, and the placeholder flag.
    Found(u8, u8, bool),
    /// Finished, with the newest version at the start and the version returned.
    Done(u8, u8),
}

/// Steps of a commit.
#[derive(Clone, Copy, PartialEq, Hash, Debug)]
enum Commit {
    None,
    Marked,
    /// Readable in the store; the commit has not returned.
    Visible,
    /// One of removal and unmarking is done.
    Between,
}

#[derive(Clone, Hash)]
struct State {
    store: u8,
    known: u8,
    slot: Slot,
    marked: bool,
    commit: Commit,
    readers: [Reader; READERS],
}

#[derive(Clone, Debug)]
enum Action {
    Read(usize),
    Commit,
    Evict,
}

impl Rules {
    fn remove(self, state: &mut State) {
        if self.cancels || matches!(state.slot, Slot::Kept(_)) {
            state.slot = Slot::Empty;
        }
    }

    fn read(self, state: &mut State, index: usize) {
        state.readers[index] = match state.readers[index] {
            Reader::Idle => Reader::Begun(state.known),
            Reader::Begun(since) if state.marked && self.marks => Reader::Asking(since, false),
            Reader::Begun(since) => Reader::Unmarked(since),
            Reader::Unmarked(since) => match state.slot {
                Slot::Kept(value) => Reader::Done(since, value),
                Slot::Place(_) => Reader::Asking(since, false),
                Slot::Empty => {
                    state.slot = Slot::Place(index);
                    Reader::Asking(since, true)
                }
            },
            Reader::Asking(since, place) => Reader::Found(since, state.store, place),
            Reader::Found(since, value, place) => {
                if place && (state.slot == Slot::Place(index) || !self.cancels) {
                    state.slot = Slot::Kept(value);
                }
                Reader::Done(since, value)
            }
            Reader::Done(..) => Reader::Idle,
        };
        if let Reader::Done(_, value) = state.readers[index] {
            state.known = state.known.max(value);
        }
    }

    fn commit(self, state: &mut State) {
        state.commit = match state.commit {
            Commit::None => {
                state.marked = true;
                Commit::Marked
            }
            Commit::Marked => {
                state.store += 1;
                Commit::Visible
            }
            Commit::Visible => {
                if self.unmarks_last {
                    if self.removes {
                        self.remove(state);
                    }
                } else {
                    state.marked = false;
                }
                Commit::Between
            }
            Commit::Between => {
                if self.unmarks_last {
                    state.marked = false;
                } else {
                    self.remove(state);
                }
                state.known = state.known.max(state.store);
                Commit::None
            }
        };
    }
}

impl Model for Rules {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        let readers = [Reader::Idle; READERS];
        State { store: 0, known: 0, slot: Slot::Kept(0), marked: false, commit: Commit::None, readers }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions: Vec<Action> = (0..READERS).map(Action::Read).collect();
        if state.commit != Commit::None || state.store < COMMITS {
            actions.push(Action::Commit);
        }
        if matches!(state.slot, Slot::Kept(_)) {
            actions.push(Action::Evict);
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match action {
            Action::Read(at) => self.read(&mut next, *at),
            Action::Commit => self.commit(&mut next),
            Action::Evict => next.slot = Slot::Empty,
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        state.readers.iter().find_map(|reader| match *reader {
            Reader::Done(since, value) if value < since => {
                Some(format!("a read returned version {value} although {since} was visible before it began"))
            }
            _ => None,
        })
    }
}

#[test]
fn cache_never_returns_a_stale_record() {
    assert_safe("records", &KEPT);
}

#[test]
fn every_step_is_needed() {
    assert_finds_bug("records: no mark", &Rules { marks: false, ..KEPT });
    assert_finds_bug("records: no removal", &Rules { removes: false, ..KEPT });
    assert_finds_bug("records: removal keeps placeholders", &Rules { cancels: false, ..KEPT });
    assert_finds_bug("records: unmarked before the removal", &Rules { unmarks_last: false, ..KEPT });
}
