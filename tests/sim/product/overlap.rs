//! Schedules in which one wrong clock overlaps with crashes, cuts, pauses and starts.

use std::time::Duration;

use quorate::platform::env::Entropy;
use quorate::sim::faults::{Event, SimFault};
use quorate::sim::net::CrashKind;

use super::plan::{LENGTH, MS};
use crate::harness::SECOND;
use crate::sweep::{pick, up_to};

const CLOCK_ERRORS_MS: [i64; 6] = [-7_200_000, -7_200_000, -5_000, 5_000, 7_200_000, 7_200_000];

/// Returns the faults in order. All have ended by [`LENGTH`].
pub(super) fn events(entropy: &Entropy, nodes: usize) -> Vec<Event> {
    let any_node = || entropy.below(nodes as u64) as usize;
    let mut events = Vec::new();
    let mut add = |at: Duration, fault| events.push(Event { at, fault });
    let skewed = any_node();
    add(up_to(entropy, LENGTH / 2), SimFault::ClockJump { node: skewed, millis: pick(entropy, &CLOCK_ERRORS_MS) });
    add(LENGTH - up_to(entropy, LENGTH / 4), SimFault::ClockCorrect { node: skewed });
    let has_cuts = entropy.chance(0.7);
    for (from, to) in periods(entropy).into_iter().filter(|_| has_cuts) {
        let first = if entropy.chance(0.4) { skewed } else { any_node() };
        add(from, SimFault::Partition { side: (first..first + nodes / 2).map(|node| node % nodes).collect() });
        add(to, SimFault::Heal);
    }
    for (from, to) in periods(entropy).into_iter().filter(|_| !has_cuts || entropy.chance(0.4)) {
        let node = any_node();
        if entropy.chance(0.2) {
            add(from, SimFault::Pause { node });
            add(to, SimFault::Resume { node });
        } else {
            add(from, SimFault::Crash { node, death: pick(entropy, &[CrashKind::Killed, CrashKind::PowerCut]) });
            add(to, SimFault::Restart { node });
        }
    }
    events.sort_by_key(|event| event.at);
    events
}

/// Returns the starts and ends of successive faults.
fn periods(entropy: &Entropy) -> Vec<(Duration, Duration)> {
    let mut periods = Vec::new();
    let mut from = SECOND + up_to(entropy, 3 * SECOND);
    while from < LENGTH - SECOND {
        let to = LENGTH.min(from + MS * pick(entropy, &[200, 2000, 5000, 7000, 9000]));
        periods.push((from, to));
        from = to + MS + up_to(entropy, 3 * SECOND);
    }
    periods
}

/// Returns the times between which a cut keeps the machine from a majority.
pub(super) fn cuts_of(events: &[Event], machine: usize) -> Vec<(Duration, Duration)> {
    let period = |(index, event): (usize, &Event)| {
        let is_cut = matches!(&event.fault, SimFault::Partition { side } if side.contains(&machine));
        let heal = events[index..].iter().find(|later| is_cut && matches!(later.fault, SimFault::Heal))?;
        Some((event.at, heal.at))
    };
    events.iter().enumerate().filter_map(period).collect()
}
