//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::sim::rollbacks as backs;
pub(super) mod rollbacks_aliases {
    #[doc(hidden)]
    pub use crate::sim::rollbacks::RollbackLog as Backs;
}

pub(super) mod check_collected_aliases {
    #[doc(hidden)]
    pub use crate::sim::check::collected::restore_collected_dots as covered;
}

pub(super) mod check_exemptions_aliases {
    #[doc(hidden)]
    pub use crate::sim::check::exemptions::RollbackWindow as WentBack;
}

pub(super) mod cluster_aliases {
    #[doc(hidden)]
    pub use crate::sim::cluster::{NodeWrappers as Wraps, TokenDecoder as Keys};
}

pub(super) mod drive_aliases {
    #[doc(hidden)]
    pub use crate::sim::drive::{
        RunScenario as Variety, confine_data_loss_to_first_node as spare_power, loses_flushed_data as forgets,
    };
}

pub(super) mod faults_aliases {
    #[doc(hidden)]
    pub use crate::sim::faults::{SimFault as Fault, SimFaultKind as Kind};
}

pub(super) mod layouts_aliases {
    #[doc(hidden)]
    pub use crate::sim::layouts::{ChurnFocus as After, ChurnStats as Churned};
}

pub(super) mod net_aliases {
    #[doc(hidden)]
    pub use crate::sim::net::CrashKind as Death;
}

pub(super) mod tally_aliases {
    #[doc(hidden)]
    pub use crate::sim::tally::SimStats as Tally;
}

#[doc(hidden)]
impl crate::sim::rollbacks::RollbackLog {
    pub fn all_noticed(&self) -> bool {
        self.all_detected()
    }
    pub fn went_back(&self, machine: usize) {
        self.record_rollback(machine)
    }
    pub fn gave_up(&self, machine: usize) {
        self.record_discard(machine)
    }
    pub fn account(&self, runner: &crate::sim::workload::Runner) -> Vec<crate::sim::check::exemptions::RollbackWindow> {
        self.rollbacks(runner)
    }
}

#[doc(hidden)]
impl crate::sim::cluster::Cluster {
    pub async fn founded(time: crate::sim::time::SimTime, setup: crate::sim::cluster::Setup) -> Self {
        Self::bootstrapped(time, setup).await
    }
    pub fn tell(&self, machine: usize, told: impl Fn(&mut crate::Config) + Send + 'static) {
        self.configure(machine, told)
    }
    pub fn calm(&self) {
        self.disable_rare_paths()
    }
    pub fn ills(&self) -> Vec<String> {
        self.health_problems()
    }
    pub fn ills_without(&self, out: &std::collections::BTreeSet<usize>) -> Vec<String> {
        self.health_problems_excluding(out)
    }
    pub async fn until_well(&self, most: std::time::Duration) -> bool {
        self.wait_until_healthy(most).await
    }
}

#[doc(hidden)]
impl crate::sim::tally::SimStats {
    pub fn add_life(&mut self, metrics: &crate::platform::metrics::Metrics) {
        self.add_process(metrics)
    }
    pub fn never_moved(&self, seeds: u64) -> Vec<&'static str> {
        self.missing_churn_events(seeds)
    }
    pub fn never_at_once(&self) -> Vec<&'static str> {
        self.missing_combined_events()
    }
    pub fn never_sloppy(&self) -> Vec<&'static str> {
        self.missing_sloppy_events()
    }
    pub fn never_in_sessions(&self) -> Vec<&'static str> {
        self.missing_session_events()
    }
    pub fn never(&self) -> Vec<&'static str> {
        self.missing_events()
    }
}

pub(super) mod check_aliases {
    #[doc(hidden)]
    pub use crate::sim::check::exemptions as excuse;
}
