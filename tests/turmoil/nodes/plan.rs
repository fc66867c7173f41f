//! Derives the cluster size, client request rate and fault schedule from a seed.

use std::time::Duration;

use quorate::platform::env::Entropy;
use quorate::platform::storage::Durability;
use quorate::sim::drive::confine_data_loss_to_first_node;
use quorate::sim::faults::{Profile, Schedule, SimFault, SimFaultKind};
use quorate::sim::net::CrashKind;

use super::cluster::derive_seed;
use super::injected_bugs::InjectedBug;

/// Faults that every schedule must contain.
const ALWAYS: &[fn(&SimFault) -> bool] = &[
    |fault| matches!(fault, SimFault::Crash { death: CrashKind::Killed, .. }),
    |fault| matches!(fault, SimFault::Crash { death: CrashKind::PowerCut, .. }),
    |fault| matches!(fault, SimFault::Partition { .. }),
    |fault| matches!(fault, SimFault::Pause { .. }),
];

/// Parameters of a run, printed on failure.
#[derive(Clone, Debug)]
pub(super) struct Options {
    pub(super) seed: u64,
    pub(super) nodes: usize,
    pub(super) length: Duration,
    pub(super) durability: Durability,
    /// The allowed faults. `always` lists the required ones.
    pub(super) profile: Profile,
    pub(super) always: &'static [fn(&SimFault) -> bool],
    /// Mean time between two steps of a client.
    pub(super) think: Duration,
    pub(super) lag: f64,
    /// Probability of a short socket read or write.
    pub(super) short: f64,
    pub(super) bug: Option<InjectedBug>,
}

impl Options {
    /// Derives the options from a seed. Wipes, rollbacks and clones do not involve sockets and are left to
    /// `quorate::sim`.
    pub(super) fn of(seed: u64) -> Self {
        let entropy = Entropy::seeded(derive_seed(seed, "options", 0));
        let nodes = if entropy.chance(0.5) { 5 } else { 3 };
        let length = Duration::from_secs(20);
        let durability = if entropy.chance(0.25) { Durability::Os } else { Durability::Flush };
        let mut profile = Profile::quorum(nodes, 3, length);
        profile.kinds.retain(|kind| !matches!(kind, SimFaultKind::Wipe | SimFaultKind::RollBack | SimFaultKind::Copy));
        profile.every = Duration::from_millis(150 + entropy.below(300));
        let think = Duration::from_millis(60 + entropy.below(240));
        let lag = if entropy.chance(0.3) { 0.5 } else { 0.05 };
        let short = [0.0, 0.05, 0.5][entropy.below(3) as usize];
        Self { seed, nodes, length, durability, profile, always: ALWAYS, think, lag, short, bug: None }
    }

    /// Returns the seed's first schedule that contains all required faults.
    pub(super) fn schedule(&self) -> Schedule {
        let drawn = |number| {
            let mut schedule = Schedule::generate(derive_seed(self.seed, "schedule", number), &self.profile);
            if self.durability == Durability::Os {
                confine_data_loss_to_first_node(&mut schedule);
            }
            schedule
        };
        let has = |schedule: &Schedule| {
            self.always.iter().all(|wanted| schedule.events.iter().any(|event| wanted(&event.fault)))
        };
        (0..).map(drawn).find(has).expect("the schedule iterator is infinite")
    }
}
