//! Checks the clock lease: a restarted node never repeats a timestamp, however the wall clock moves. No dot is
//! therefore issued twice, even for keys that are no longer stored.

use quorate::protocol::causality::{NodeClock, TimestampLease};
use quorate::protocol::types::{Stamp, Wall};

use super::explore::{Model, assert_finds_bug, assert_safe};

struct Clocks {
    leased: bool,
}

#[derive(Clone, Hash)]
struct State {
    wall: u64,
    /// The latest timestamp issued. Lost in a crash.
    last: Stamp,
    /// The durable end of the lease.
    until: Stamp,
    used: Vec<Stamp>,
    twice: bool,
    crashes: u8,
}

#[derive(Clone, Debug)]
enum Action {
    Mint,
    Crash,
    /// Sets the wall clock.
    Wall(u64),
}

impl Model for Clocks {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        State { wall: 20_000, last: Stamp(0), until: Stamp(0), used: Vec::new(), twice: false, crashes: 0 }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let walls = [0, 10_000, 20_000, 31_000].into_iter().filter(|wall| *wall != state.wall);
        let mut actions: Vec<Action> = walls.map(Action::Wall).collect();
        if state.used.len() < 5 {
            actions.push(Action::Mint);
        }
        if state.crashes < 3 {
            actions.push(Action::Crash);
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Mint => {
                let reading = NodeClock::starting_after(state.last).next(Wall(state.wall));
                next.last = reading;
                if !(TimestampLease { until: state.until }).covers(reading) {
                    next.until = TimestampLease::next_mark(reading, Wall(state.wall));
                }
                next.twice |= state.used.contains(&reading);
                next.used.push(reading);
                next.used.sort();
            }
            Action::Crash => {
                next.crashes += 1;
                next.last = if self.leased { state.until } else { Stamp(0) };
            }
            Action::Wall(wall) => next.wall = wall,
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        let covered = !self.leased || state.used.iter().all(|used| *used <= state.until);
        if state.twice {
            Some("a timestamp was issued twice".to_owned())
        } else {
            (!covered).then(|| "a timestamp beyond the durable lease was issued".to_owned())
        }
    }
}

#[test]
fn restart_after_backward_clock_jump_never_reuses_a_dot() {
    assert!(assert_safe("clock lease", &Clocks { leased: true }) > 300);
    assert_finds_bug("clock without lease", &Clocks { leased: false });
}
