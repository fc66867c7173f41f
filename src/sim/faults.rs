//! Generation of fault schedules (the nemesis).
//!
//! [`Schedule::generate`] is a pure function of a seed and a [`Profile`], so schedules can be printed, compared and
//! replayed. A schedule injects faults during the *safety phase* and then heals all of them. Each seed enables a random
//! half of the fault kinds, because a run with every kind explores none in depth.
//!
//! - At most [`Profile::max_down`] nodes are crashed, paused or unable to write at once.
//! - At most [`Profile::max_lossy`] nodes lose flushed data (wipe, rollback or corruption) in a whole run, because a
//!   write survives the loss of only W - 1 replicas.
//! - At most one directory is copied to a second machine.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::net::{CrashKind, Link};
use crate::platform::env::Entropy;

/// Age up to which restoring a backup may go undetected and cause stale quorum reads. A node records its progress every
/// two seconds, and peers learn it with the next heartbeat. See `docs/reference/limitations.md`.
const UNDETECTABLE_ROLLBACK_AGE: Duration = Duration::from_secs(3);

/// Kinds and limits of the faults in a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Profile {
    /// Number of nodes.
    pub nodes: usize,
    /// Duration of the safety phase.
    pub length: Duration,
    /// Maximum number of nodes down at once.
    pub max_down: usize,
    /// Maximum number of nodes that lose flushed data during the run.
    pub max_lossy: usize,
    /// Mean time between two faults.
    pub every: Duration,
    /// The kinds that may occur.
    pub kinds: BTreeSet<SimFaultKind>,
    /// Subset of `kinds` that is enabled for every seed.
    pub always: BTreeSet<SimFaultKind>,
}

impl Profile {
    /// Creates a profile with all fault kinds, one every 500 ms, limited to what quorum writes survive with `n`
    /// replicas.
    #[must_use]
    pub fn quorum(nodes: usize, n: usize, length: Duration) -> Self {
        let minority = n.saturating_sub(1) / 2;
        Self {
            nodes,
            length,
            max_down: minority,
            max_lossy: minority,
            every: Duration::from_millis(500),
            kinds: SimFaultKind::ALL.into(),
            always: BTreeSet::new(),
        }
    }
}

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SimFaultKind {
    /// A process crashes and restarts.
    Crash,
    /// A process shuts down cleanly and restarts.
    Stop,
    /// A process is suspended and resumed.
    Pause,
    /// The network splits into two sides.
    Partition,
    /// One direction of a link is cut.
    OneWay,
    /// Links lose frames.
    Loss,
    /// Links are slow.
    Delay,
    /// Frames are delivered twice.
    Duplicate,
    /// Frames are reordered, and old ones arrive after a heal.
    Reorder,
    /// A wall clock jumps.
    ClockJump,
    /// A wall clock runs fast or slow.
    ClockDrift,
    /// The disk fails a write.
    DiskError,
    /// The disk is full.
    DiskFull,
    /// Flushes are slow or hang.
    DiskSlow,
    /// A stored object is corrupted.
    DiskDamage,
    /// A node starts with an empty directory.
    Wipe,
    /// A node starts with an older copy of its directory.
    RollBack,
    /// Another process starts on a copy of a directory.
    Copy,
}

impl SimFaultKind {
    /// All fault kinds.
    pub const ALL: [Self; 18] = [
        Self::Crash,
        Self::Stop,
        Self::Pause,
        Self::Partition,
        Self::OneWay,
        Self::Loss,
        Self::Delay,
        Self::Duplicate,
        Self::Reorder,
        Self::ClockJump,
        Self::ClockDrift,
        Self::DiskError,
        Self::DiskFull,
        Self::DiskSlow,
        Self::DiskDamage,
        Self::Wipe,
        Self::RollBack,
        Self::Copy,
    ];
}

/// Injection or removal of one fault. Nodes are numbered from 0.
#[derive(Clone, PartialEq, Debug)]
pub enum SimFault {
    /// The process crashes. After a power cut, only a random prefix of its unflushed writes survives.
    Crash {
        /// Index of the affected node.
        node: usize,
        /// Kind of crash.
        death: CrashKind,
    },
    /// The node's process stops cleanly.
    Stop {
        /// Index of the affected node.
        node: usize,
    },
    /// The node restarts on its current disk.
    Restart {
        /// Index of the affected node.
        node: usize,
    },
    /// The process is suspended.
    Pause {
        /// Index of the affected node.
        node: usize,
    },
    /// The process resumes.
    Resume {
        /// Index of the affected node.
        node: usize,
    },
    /// Traffic between `side` and all other nodes is cut.
    Partition {
        /// Non-empty proper subset of the nodes.
        side: Vec<usize>,
    },
    /// Traffic from `from` to `to` is cut.
    OneWay {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
    },
    /// All cut links are restored.
    Heal,
    /// The default behaviour of all links changes.
    Links(Link),
    /// The wall clock jumps.
    ClockJump {
        /// Index of the affected node.
        node: usize,
        /// Offset in milliseconds.
        millis: i64,
    },
    /// The wall clock gains this many microseconds a second from now on.
    ClockDrift {
        /// Index of the affected node.
        node: usize,
        /// Parts per million.
        ppm: i64,
    },
    /// The wall clock is reset to the true time.
    ClockCorrect {
        /// Index of the affected node.
        node: usize,
    },
    /// The next disk write fails, and the node rejects writes until it restarts.
    DiskError {
        /// Index of the affected node.
        node: usize,
    },
    /// This node's disk is full until it is restarted.
    DiskFull {
        /// Index of the affected node.
        node: usize,
    },
    /// The node's disk flushes become slow.
    DiskSlow {
        /// Index of the affected node.
        node: usize,
        /// Maximum delay per flush. Zero clears the fault.
        stall: Duration,
    },
    /// One stored object is corrupted, so that it fails its checksum.
    DiskDamage {
        /// Index of the affected node.
        node: usize,
        /// Random value that selects the object.
        pick: u64,
    },
    /// The stopped node's data directory is erased.
    Wipe {
        /// Index of the affected node.
        node: usize,
    },
    /// The node's data directory is backed up.
    KeepCopy {
        /// Index of the affected node.
        node: usize,
    },
    /// The stopped node's data directory is restored from its backup.
    RollBack {
        /// Index of the affected node.
        node: usize,
    },
    /// A copy of this node's directory is put on another machine, and a process started there.
    Copy {
        /// Index of the affected node.
        node: usize,
    },
}

impl SimFault {
    /// Returns the highest-numbered machine that the fault targets, or `None` for network-wide faults.
    #[must_use]
    pub fn machine(&self) -> Option<usize> {
        match *self {
            Self::Crash { node, .. }
            | Self::Stop { node }
            | Self::Restart { node }
            | Self::Pause { node }
            | Self::Resume { node }
            | Self::ClockJump { node, .. }
            | Self::ClockDrift { node, .. }
            | Self::ClockCorrect { node }
            | Self::DiskError { node }
            | Self::DiskFull { node }
            | Self::DiskSlow { node, .. }
            | Self::DiskDamage { node, .. }
            | Self::Wipe { node }
            | Self::KeepCopy { node }
            | Self::RollBack { node }
            | Self::Copy { node } => Some(node),
            Self::OneWay { from, to } => Some(from.max(to)),
            Self::Partition { .. } | Self::Heal | Self::Links(_) => None,
        }
    }
}

/// A fault and when it happens.
#[derive(Clone, PartialEq, Debug)]
pub struct Event {
    /// Time since the start of the run.
    pub at: Duration,
    /// Fault to apply.
    pub fault: SimFault,
}

/// Fault parameters derived from a seed, printed at the start of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// The seed.
    pub seed: u64,
    /// The kinds that occur.
    pub kinds: BTreeSet<SimFaultKind>,
    /// Mean time between two faults.
    pub every: Duration,
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: a fault every {:?} of {:?}", self.seed, self.every, self.kinds)
    }
}

/// Time-ordered faults of one run.
#[derive(Clone, PartialEq, Debug)]
pub struct Schedule {
    /// Parameters derived from the seed.
    pub options: Options,
    /// Fault events. All faults are healed at [`Profile::length`].
    pub events: Vec<Event>,
}

impl Schedule {
    /// Generates a schedule deterministically from `seed` and `profile`.
    #[must_use]
    pub fn generate(seed: u64, profile: &Profile) -> Self {
        let entropy = Entropy::seeded(seed);
        let chosen = |kind: &SimFaultKind| entropy.chance(0.5) || profile.always.contains(kind);
        let kinds: BTreeSet<SimFaultKind> = profile.kinds.iter().copied().filter(chosen).collect();
        let every = profile.every.mul_f64(0.5 + entropy.below(1_000) as f64 / 500.0);
        let mut nemesis = Nemesis {
            profile,
            entropy,
            timeline: BTreeMap::new(),
            busy: vec![Duration::ZERO; profile.nodes],
            lossy: BTreeSet::new(),
            copied: false,
        };
        let mut at = Duration::ZERO;
        let choices: Vec<SimFaultKind> = kinds.iter().copied().collect();
        while !choices.is_empty() {
            at += nemesis.random_duration(every * 2);
            if at >= profile.length {
                break;
            }
            let kind = choices[nemesis.random_index(choices.len())];
            nemesis.inject(kind, at);
        }
        nemesis.heal();
        let events = nemesis.timeline.into_iter().map(|((at, _), fault)| Event { at, fault }).collect();
        Self { options: Options { seed, kinds, every }, events }
    }
}

struct Nemesis<'a> {
    profile: &'a Profile,
    entropy: Entropy,
    /// Faults ordered by time, then by insertion.
    timeline: BTreeMap<(Duration, usize), SimFault>,
    /// Time until which each node is down.
    busy: Vec<Duration>,
    lossy: BTreeSet<usize>,
    copied: bool,
}

impl Nemesis<'_> {
    fn random_index(&self, bound: usize) -> usize {
        self.entropy.below(bound.max(1) as u64) as usize
    }

    /// Returns a random duration between one microsecond and `max`.
    fn random_duration(&self, max: Duration) -> Duration {
        Duration::from_micros(1 + self.entropy.below(max.as_micros().max(1) as u64))
    }

    fn add(&mut self, at: Duration, fault: SimFault) {
        let number = self.timeline.len();
        self.timeline.insert((at.min(self.profile.length), number), fault);
    }

    fn random_offset(&self, max: i64) -> i64 {
        self.entropy.below(2 * max as u64 + 1) as i64 - max
    }

    /// Picks a node to take down at `at` for `time`, if the profile's limits allow one.
    fn pick_victim(&mut self, at: Duration, time: Duration, lossy: bool) -> Option<usize> {
        let down = self.busy.iter().filter(|until| **until > at).count();
        if down >= self.profile.max_down {
            return None;
        }
        let may_lose = |node: &usize| self.lossy.contains(node) || self.lossy.len() < self.profile.max_lossy;
        let up: Vec<usize> = (0..self.profile.nodes)
            .filter(|node| self.busy[*node] <= at)
            .filter(|node| !lossy || may_lose(node))
            .collect();
        if up.is_empty() {
            return None;
        }
        let node = up[self.random_index(up.len())];
        self.busy[node] = at + time;
        if lossy {
            self.lossy.insert(node);
        }
        Some(node)
    }

    fn inject(&mut self, kind: SimFaultKind, at: Duration) {
        let time = self.random_duration(Duration::from_secs(8));
        let end = at + time;
        match kind {
            SimFaultKind::RollBack if self.entropy.chance(0.5) => self.roll_back_to_previous_run(at, time),
            SimFaultKind::Crash | SimFaultKind::Wipe | SimFaultKind::RollBack => self.crash(kind, at, time),
            SimFaultKind::Stop => {
                if let Some(node) = self.pick_victim(at, time, false) {
                    self.add(at, SimFault::Stop { node });
                    self.add(end, SimFault::Restart { node });
                }
            }
            SimFaultKind::Copy if self.copied => {}
            SimFaultKind::Copy if self.entropy.chance(0.5) => {
                let node = self.random_index(self.profile.nodes);
                self.copied = true;
                self.add(at, SimFault::Copy { node });
            }
            SimFaultKind::Copy => {
                // Copy after a clean stop, so that the copy also has the clean-shutdown marker and looks legitimate.
                if let Some(node) = self.pick_victim(at, time, false) {
                    self.copied = true;
                    self.add(at, SimFault::Stop { node });
                    self.add(at, SimFault::Copy { node });
                    self.add(end, SimFault::Restart { node });
                }
            }
            SimFaultKind::Pause => {
                if let Some(node) = self.pick_victim(at, time, false) {
                    self.add(at, SimFault::Pause { node });
                    self.add(end, SimFault::Resume { node });
                }
            }
            SimFaultKind::DiskError | SimFaultKind::DiskFull => {
                let again = self.random_duration(Duration::from_millis(500));
                if let Some(node) = self.pick_victim(at, time + again, false) {
                    self.add(
                        at,
                        if kind == SimFaultKind::DiskError {
                            SimFault::DiskError { node }
                        } else {
                            SimFault::DiskFull { node }
                        },
                    );
                    self.add(end, SimFault::Crash { node, death: CrashKind::Killed });
                    self.add(end + again, SimFault::Restart { node });
                }
            }
            SimFaultKind::DiskDamage => {
                let lossy = |node: &usize| self.lossy.contains(node) || self.lossy.len() < self.profile.max_lossy;
                let nodes: Vec<usize> = (0..self.profile.nodes).filter(lossy).collect();
                if !nodes.is_empty() {
                    let node = nodes[self.random_index(nodes.len())];
                    self.lossy.insert(node);
                    let pick = self.entropy.u64();
                    self.add(at, SimFault::DiskDamage { node, pick });
                }
            }
            SimFaultKind::DiskSlow => {
                let node = self.random_index(self.profile.nodes);
                let stall = self.random_duration(Duration::from_millis(800));
                // One in four is a hung disk. A flush takes at least half of `stall`, so none ends during the fault.
                let stall = if stall.subsec_micros().is_multiple_of(4) { 2 * time } else { stall };
                self.add(at, SimFault::DiskSlow { node, stall });
                self.add(end, SimFault::DiskSlow { node, stall: Duration::ZERO });
            }
            SimFaultKind::Partition => {
                let mut side: Vec<usize> = (0..self.profile.nodes).filter(|_| self.entropy.chance(0.5)).collect();
                if side.is_empty() || side.len() == self.profile.nodes {
                    side = vec![self.random_index(self.profile.nodes)];
                }
                self.add(at, SimFault::Partition { side });
                self.add(end, SimFault::Heal);
            }
            SimFaultKind::OneWay => {
                let from = self.random_index(self.profile.nodes);
                let to = (from + 1 + self.random_index(self.profile.nodes.saturating_sub(1))) % self.profile.nodes;
                self.add(at, SimFault::OneWay { from, to });
                self.add(end, SimFault::Heal);
            }
            SimFaultKind::Loss | SimFaultKind::Delay | SimFaultKind::Duplicate | SimFaultKind::Reorder => {
                let link = self.bad_link(kind);
                self.add(at, SimFault::Links(link));
                self.add(end, SimFault::Links(Link::default()));
            }
            SimFaultKind::ClockJump | SimFaultKind::ClockDrift => {
                let node = self.random_index(self.profile.nodes);
                let small = self.entropy.chance(0.5);
                let fault = if kind == SimFaultKind::ClockJump {
                    SimFault::ClockJump { node, millis: self.random_offset(if small { 300 } else { 3_600_000 }) }
                } else {
                    SimFault::ClockDrift { node, ppm: self.random_offset(if small { 500 } else { 200_000 }) }
                };
                self.add(at, fault);
                self.add(end, SimFault::ClockCorrect { node });
            }
        }
    }

    fn crash(&mut self, kind: SimFaultKind, at: Duration, time: Duration) {
        let Some(node) = self.pick_victim(at, time, kind != SimFaultKind::Crash) else { return };
        let death = if self.entropy.chance(0.5) { CrashKind::Killed } else { CrashKind::PowerCut };
        if kind == SimFaultKind::RollBack {
            let copied =
                at.saturating_sub(UNDETECTABLE_ROLLBACK_AGE).mul_f64(self.entropy.below(1_000) as f64 / 1_000.0);
            self.add(copied, SimFault::KeepCopy { node });
        }
        self.add(at, SimFault::Crash { node, death });
        match kind {
            SimFaultKind::Wipe => self.add(at + time / 2, SimFault::Wipe { node }),
            SimFaultKind::RollBack => self.add(at + time / 2, SimFault::RollBack { node }),
            _ => {}
        }
        self.add(at + time, SimFault::Restart { node });
        if kind == SimFaultKind::Wipe {
            // A wiped node is excluded from quorums until a layout change readmits it, so treat it as down from now on.
            self.busy[node] = Duration::MAX;
        }
    }

    /// Rolls a node back to a backup from its previous clean stop. A peer that has been away since then cannot detect
    /// this.
    fn roll_back_to_previous_run(&mut self, at: Duration, time: Duration) {
        let stopped = self.random_duration(Duration::from_secs(1));
        let dead = self.random_duration(Duration::from_secs(2));
        let Some(node) = self.pick_victim(at, stopped + time + dead, true) else { return };
        let death = if self.entropy.chance(0.5) { CrashKind::Killed } else { CrashKind::PowerCut };
        self.add(at, SimFault::Stop { node });
        self.add(at, SimFault::KeepCopy { node });
        self.add(at + stopped, SimFault::Restart { node });
        self.add(at + stopped + time, SimFault::Crash { node, death });
        self.add(at + stopped + time, SimFault::RollBack { node });
        self.add(at + stopped + time + dead, SimFault::Restart { node });
    }

    fn bad_link(&self, kind: SimFaultKind) -> Link {
        let share = |max: u64| (1 + self.entropy.below(max * 10)) as f64 / 1_000.0;
        let mut link = Link { hold: 0.5, ..Link::default() };
        match kind {
            SimFaultKind::Loss => link.loss = share(30),
            SimFaultKind::Duplicate => link.duplicate = share(50),
            SimFaultKind::Delay => {
                link.delay_max = self.random_duration(Duration::from_millis(400));
                link.late_max = Duration::from_secs(2);
            }
            _ => {
                link.reorder = share(60);
                link.late_max = self.random_duration(Duration::from_secs(5));
            }
        }
        link
    }

    /// Clears network, clock and slow-disk faults at the end of the safety phase. Lost data stays lost.
    fn heal(&mut self) {
        let end = self.profile.length;
        self.add(end, SimFault::Heal);
        self.add(end, SimFault::Links(Link::default()));
        for node in 0..self.profile.nodes {
            self.add(end, SimFault::ClockCorrect { node });
            self.add(end, SimFault::DiskSlow { node, stall: Duration::ZERO });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile() -> Profile {
        Profile::quorum(5, 3, Duration::from_secs(60))
    }

    fn kind_of(fault: &SimFault) -> Option<SimFaultKind> {
        let changed = |link: &Link| *link != Link::default();
        Some(match fault {
            SimFault::Crash { .. } => SimFaultKind::Crash,
            SimFault::Stop { .. } => SimFaultKind::Stop,
            SimFault::Pause { .. } => SimFaultKind::Pause,
            SimFault::Partition { .. } => SimFaultKind::Partition,
            SimFault::OneWay { .. } => SimFaultKind::OneWay,
            SimFault::Links(link) if link.loss > 0.0 => SimFaultKind::Loss,
            SimFault::Links(link) if link.duplicate > 0.0 => SimFaultKind::Duplicate,
            SimFault::Links(link) if link.reorder > 0.0 => SimFaultKind::Reorder,
            SimFault::Links(link) if changed(link) => SimFaultKind::Delay,
            SimFault::ClockJump { .. } => SimFaultKind::ClockJump,
            SimFault::ClockDrift { .. } => SimFaultKind::ClockDrift,
            SimFault::DiskError { .. } => SimFaultKind::DiskError,
            SimFault::DiskFull { .. } => SimFaultKind::DiskFull,
            SimFault::DiskSlow { stall, .. } if !stall.is_zero() => SimFaultKind::DiskSlow,
            SimFault::DiskDamage { .. } => SimFaultKind::DiskDamage,
            SimFault::Wipe { .. } => SimFaultKind::Wipe,
            SimFault::RollBack { .. } => SimFaultKind::RollBack,
            SimFault::Copy { .. } => SimFaultKind::Copy,
            _ => return None,
        })
    }

    /// Replays a schedule and lists the events that are inconsistent or exceed the profile's limits.
    fn schedule_errors(events: &[Event], profile: &Profile) -> Vec<String> {
        let mut dead = BTreeSet::new();
        let mut stopped = BTreeSet::new();
        let mut faulty = BTreeSet::new();
        let mut wiped = BTreeSet::new();
        let mut lossy = BTreeSet::new();
        let mut problems = Vec::new();
        let mut check = |fine: bool, event: &Event| {
            if !fine {
                problems.push(format!("{event:?}"));
            }
        };
        let mut before = Duration::ZERO;
        for event in events {
            check(before <= event.at && event.at <= profile.length, event);
            before = event.at;
            match event.fault {
                SimFault::Crash { node, .. } | SimFault::Stop { node } => {
                    check(dead.insert(node) && !stopped.contains(&node), event)
                }
                SimFault::Restart { node } => {
                    faulty.remove(&node);
                    check(dead.remove(&node), event);
                }
                SimFault::Pause { node } => check(stopped.insert(node) && !dead.contains(&node), event),
                SimFault::Resume { node } => check(stopped.remove(&node), event),
                SimFault::DiskError { node } | SimFault::DiskFull { node } => check(faulty.insert(node), event),
                SimFault::DiskDamage { node, .. } => drop(lossy.insert(node)),
                SimFault::RollBack { node } => check(lossy.insert(node) | dead.contains(&node), event),
                SimFault::Wipe { node } => {
                    lossy.insert(node);
                    check(wiped.insert(node) && dead.contains(&node), event);
                }
                _ => {}
            }
            let down: BTreeSet<usize> = dead.iter().chain(&stopped).chain(&faulty).chain(&wiped).copied().collect();
            check(down.len() <= profile.max_down && lossy.len() <= profile.max_lossy, event);
        }
        if !(dead.is_empty() && stopped.is_empty() && faulty.is_empty()) {
            problems.push("not everything was healed".to_owned());
        }
        problems
    }

    #[test]
    fn schedule_is_determined_by_seed() {
        assert_eq!(Schedule::generate(7, &profile()), Schedule::generate(7, &profile()));
        assert_ne!(Schedule::generate(7, &profile()).events, Schedule::generate(8, &profile()).events);
    }

    #[test]
    fn every_kind_occurs_within_forty_seeds_and_only_kinds_that_were_chosen() {
        let mut seen = BTreeSet::new();
        for seed in 0..40 {
            let Schedule { options, events } = Schedule::generate(seed, &profile());
            let kinds: BTreeSet<SimFaultKind> = events.iter().filter_map(|event| kind_of(&event.fault)).collect();
            // Other fault kinds include a crash or stop as one of their steps.
            let incidental = [SimFaultKind::Crash, SimFaultKind::Stop];
            assert!(
                kinds.iter().all(|kind| incidental.contains(kind) || options.kinds.contains(kind)),
                "{options}: {kinds:?}"
            );
            seen.extend(kinds);
        }
        assert_eq!(seen, SimFaultKind::ALL.into());
    }

    #[test]
    fn schedules_respect_limits_and_heal() {
        for seed in 0..200 {
            let schedule = Schedule::generate(seed, &profile());
            assert_eq!(schedule_errors(&schedule.events, &profile()), [""; 0], "{}", schedule.options);
        }
    }

    #[test]
    fn forced_fault_kind_is_enabled_for_every_seed() {
        let profile = Profile { always: [SimFaultKind::Wipe].into(), ..profile() };
        assert!((0..40).all(|seed| Schedule::generate(seed, &profile).options.kinds.contains(&SimFaultKind::Wipe)));
    }

    #[test]
    fn schedule_validation_detects_exceeded_limits() {
        let event = |fault| Event { at: Duration::from_secs(1), fault };
        let crash = |node| event(SimFault::Crash { node, death: CrashKind::Killed });
        assert_eq!(schedule_errors(&[crash(0), crash(1)], &profile()).len(), 2, "two nodes are down and never restart");
        let damage = |node| event(SimFault::DiskDamage { node, pick: 0 });
        assert_eq!(schedule_errors(&[damage(0), damage(1)], &profile()).len(), 1, "two disks lose data");
    }
}
