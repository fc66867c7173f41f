//! The simulation with which `advise` and `tune` answer a question. Its defaults suit a real cluster.

use std::path::PathBuf;
use std::time::Duration;

use super::runner::{Nodes, measure_and_save};
use super::spec_args::{CommonArgs, Preset};
use super::workload_args::WorkloadArgs;
use crate::cli::lab::results::Results;
use crate::cli::lab::spec::{QuorumSetting, Share, Spec, Time, Workload};
use crate::cli::support::output::Failure;

/// The heading of the simulation's flags in the help.
pub(super) const HEADING: &str = "Simulation";

/// Reads that a run needs, times its limit on stale reads. A setting then passes with up to two stale reads.
const READS_PER_ALLOWED_STALE_READ: f64 = 8.0;
const MIN_REQUESTS: f64 = 4000.0;
const MAX_REQUESTS: f64 = 100_000.0;
const MAX_SECONDS: f64 = 600.0;
/// Time that the workload continues after its last fault.
const RECOVERY_TIME: Duration = Duration::from_secs(2);

/// Returns a spec with the links of a LAN and no freshness probes.
pub(super) fn base_spec() -> Spec {
    let mut spec = Spec { workload: Workload::default(), name: "advice".into(), ..Preset::Lan.spec() };
    spec.probes.count = Some(0);
    spec
}

/// Checks a spec that has no file, and names the flag behind an invalid key.
pub(super) fn check(spec: &Spec) -> Result<(), Failure> {
    spec.check().map_err(|error| {
        let flag = match error.key.rsplit('.').next().unwrap_or_default() {
            _ if error.key.starts_with("faults") => "--fault".to_owned(),
            "sweep" => "-n, -r and -w".to_owned(),
            letter @ ("n" | "r" | "w") => format!("-{letter}"),
            name => format!("--{}", name.replace('_', "-")),
        };
        Failure::usage(format!("{flag}: {}", error.problem), "--help lists the flags")
    })
}

/// The flags of such a simulation.
pub(super) struct Question {
    pub(super) common: CommonArgs,
    pub(super) workload: WorkloadArgs,
    pub(super) stale: Option<Share>,
    pub(super) out: PathBuf,
}

impl Question {
    /// Overrides a spec with the flags, and checks it.
    pub(super) fn apply(&self, spec: &mut Spec) -> Result<(), Failure> {
        self.common.apply(spec);
        self.workload.apply(spec);
        if self.workload.duration.is_none() {
            spec.workload.duration = self.duration_for(spec);
        }
        check(spec)
    }

    fn duration_for(&self, spec: &Spec) -> Time {
        let allowed = self.stale.map_or(0.0, Share::fraction) * spec.workload.reads.fraction();
        // No number of reads can confirm a limit of zero.
        let requests = if allowed > 0.0 { READS_PER_ALLOWED_STALE_READ / allowed } else { 0.0 };
        let seconds = requests.clamp(MIN_REQUESTS, MAX_REQUESTS) / f64::from(spec.workload.rate.max(1));

        let recoveries = spec.faults.iter().map(|fault| fault.period().end.saturating_add(RECOVERY_TIME));
        Time(recoveries.fold(Duration::from_secs_f64(seconds.ceil().min(MAX_SECONDS)), Duration::max))
    }

    /// Measures settings of a checked spec, and saves the results after `amend` has added to them.
    pub(super) async fn simulate(
        &self,
        spec: Spec,
        settings: &[QuorumSetting],
        amend: impl FnOnce(&mut Results),
    ) -> Result<Results, Failure> {
        let (results, ended) = Box::pin(measure_and_save(spec, settings, &Nodes::Simulated, &self.out, amend)).await;
        ended?;
        Ok(results)
    }
}
