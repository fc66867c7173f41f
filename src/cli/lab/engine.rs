//! Measures one setting in the simulator, on real nodes started for it, or on an existing cluster.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio_util::sync::CancellationToken;

use super::cluster::LabCluster;
use super::error::LabError;
use super::measure::{Clients, Plan, Target, measure};
use super::model::{DEFAULT_TRIALS, Model, predict};
use super::platform::{Platform, Real, Simulated, precise_env};
use super::results::{Engine, Measurement};
use super::spec::{MAX_ROUND_TRIP, Overlap, QuorumLevel, QuorumSetting, RegionName, Spec};
use super::stats::{Sorted, round_up, rounded, to_ms};
use crate::kv::Kv;
use crate::platform::env::Env;
use crate::protocol::types::{Bucket, Mono};
use crate::sim::time::run_ordered;

/// One-way delay between a simulated client and its node.
const SIMULATED_CLIENT_DELAY: Duration = Duration::from_micros(100);
/// Default number of probes where stale reads are expected and virtual time makes probes cheap.
const MANY_PROBES: usize = 15_000;
/// Default number where stale reads are expected in several regions. The fixed round trips leave little variance.
const REGIONAL_PROBES: usize = 1000;
const FEW_PROBES: usize = 200;
const SIMULATED_PROBES_PER_SECOND: f64 = 200.0;
/// The times of a probe's reads, as shares of its window.
const PROBE_READS: [f64; 10] = [0.0, 0.02, 0.05, 0.1, 0.15, 0.2, 0.3, 0.4, 0.6, 1.0];
/// Default probe window for an existing cluster, whose delays are unknown.
const ENDPOINT_WINDOW_MS: f64 = 20.0;
/// Model trials per probe, enough to make the prediction's sampling error negligible beside the measurement's.
const TRIALS_PER_PROBE: u32 = 25;

/// Measures a setting in virtual time, on its own thread. The spec and setting determine the result.
pub(crate) async fn simulate(
    spec: &Spec,
    setting: QuorumSetting,
    stop: &CancellationToken,
) -> Result<Measurement, LabError> {
    let spec = spec.clone();
    let stop = stop.clone();
    let simulation = move || {
        let plan = plan(Engine::Sim, &spec, setting);
        run_ordered(|time| run_cluster(Simulated::new(time, spec.seed, spec.node_count()), &plan, &stop))
    };
    tokio::task::spawn_blocking(simulation).await?
}

/// Measures a setting on new nodes that store their data under `directory`.
pub(crate) async fn run_real(
    spec: &Spec,
    setting: QuorumSetting,
    directory: &Path,
    stop: &CancellationToken,
) -> Result<Measurement, LabError> {
    run_cluster(Real::new(directory, spec.node_count()), &plan(Engine::Real, spec, setting), stop).await
}

/// A node of an existing cluster.
pub(crate) struct Endpoint {
    pub(crate) kv: Arc<dyn Kv>,
    /// `None` in a cluster of one region.
    pub(crate) region: Option<RegionName>,
}

/// Measures a setting on an existing cluster. `bucket` must have the setting's replicas, and each client region an endpoint.
pub(crate) async fn run_on_endpoints(
    spec: &Spec,
    setting: QuorumSetting,
    endpoints: &[Endpoint],
    bucket: Bucket,
    stop: &CancellationToken,
) -> Result<Measurement, LabError> {
    let endpoints_in = |region: Option<&RegionName>| {
        (0..endpoints.len()).filter(|index| endpoints[*index].region.as_ref() == region).collect()
    };
    let clients = Clients::new(
        spec,
        match spec.regions {
            Some(_) => spec.client_regions().map(|region| endpoints_in(Some(&region.name))).collect(),
            None => vec![endpoints_in(None)],
        },
    );
    let plan = Plan { clients, bucket, key_prefix: format!("{setting}/"), ..plan(Engine::Endpoint, spec, setting) };
    let target = Endpoints { nodes: endpoints, env: precise_env() };
    stop.run_until_cancelled(Box::pin(measure(&target, &plan))).await.ok_or(LabError::Interrupted)?
}

async fn run_cluster(
    platform: impl Platform,
    plan: &Plan<'_>,
    stop: &CancellationToken,
) -> Result<Measurement, LabError> {
    let cluster = LabCluster::new(platform, plan.spec, plan.setting.replicas)?;
    let run = Box::pin(async {
        cluster.start(&plan.bucket).await?;
        measure(&cluster, plan).await
    });
    let measured = stop.run_until_cancelled(run).await;
    cluster.stop().await;
    let mut measurement = measured.ok_or(LabError::Interrupted)??;
    measurement.set_prediction(predicted_freshness(plan));
    Ok(measurement)
}

fn predicted_freshness(plan: &Plan<'_>) -> impl Iterator<Item = f64> {
    // The write also propagates while its acknowledgement and the read travel between client and node.
    let times: Vec<f64> = plan.probe_times_ms.iter().map(|time| time + 2.0 * to_ms(plan.client_delay)).collect();
    let trials = (plan.probes as u32 * TRIALS_PER_PROBE).min(2 * DEFAULT_TRIALS);
    predict(Model::Quorate, plan.spec, plan.setting, trials, &times)
        .overall
        .p_consistent
        .into_iter()
        .map(|(_, fresh)| fresh)
}

/// Returns about how many requests the simulator serves for these settings, probes included.
pub(crate) fn simulated_requests(spec: &Spec, settings: &[QuorumSetting]) -> f64 {
    let workload = f64::from(spec.workload.rate) * spec.workload.duration.0.as_secs_f64();
    let probes = |setting| plan(Engine::Sim, spec, setting).probes * (PROBE_READS.len() + 1);
    settings.iter().map(|setting| workload + probes(*setting) as f64).sum()
}

fn plan(engine: Engine, spec: &Spec, setting: QuorumSetting) -> Plan<'_> {
    let simulated = engine == Engine::Sim;
    let window_ms = match spec.probes.window {
        Some(window) => to_ms(window.0),
        None if engine == Engine::Endpoint && setting.replicas.regions() > 1 => to_ms(MAX_ROUND_TRIP / 2),
        None if engine == Engine::Endpoint => ENDPOINT_WINDOW_MS,
        None => propagation_window_ms(spec),
    };
    // On real nodes, the probes send as many requests per second as the workload.
    let real_probe_rate = f64::from(spec.workload.rate) / (PROBE_READS.len() + 1) as f64;
    let real_probes = FEW_PROBES.min((real_probe_rate * spec.workload.duration.0.as_secs_f64()).ceil() as usize);
    let simulated_probes = match (setting.r, setting.w) {
        _ if setting.overlap(&spec.homes()) == Overlap::AllRegions => FEW_PROBES,
        _ if setting.replicas.regions() > 1 => REGIONAL_PROBES,
        // This curve has the most variance, and the cheapest reads.
        (QuorumLevel::Count(1), QuorumLevel::Count(1)) => 2 * MANY_PROBES,
        _ => MANY_PROBES,
    };
    Plan {
        spec,
        setting,
        clients: Clients::of(spec),
        bucket: Bucket::new("lab").expect("the name is valid"),
        key_prefix: String::new(),
        client_delay: if simulated { SIMULATED_CLIENT_DELAY } else { Duration::ZERO },
        probes: spec.probes.count.unwrap_or(if simulated { simulated_probes } else { real_probes }),
        probe_rate: if simulated { SIMULATED_PROBES_PER_SECOND } else { real_probe_rate },
        probe_times_ms: PROBE_READS.iter().map(|share| rounded(share * window_ms)).collect(),
    }
}

/// Returns a round time within which about 99 % of replicated writes arrive.
fn propagation_window_ms(spec: &Spec) -> f64 {
    let mut rng = StdRng::seed_from_u64(0);
    let delays = Sorted::new((0..5000).map(|_| spec.network.write_delay().sample(&mut rng)));
    let farthest_ms = to_ms(spec.longest_round_trip() / 2);
    round_up((farthest_ms + delays.map_or(0.0, |delays| delays.quantile(0.99))).clamp(1.0, 10_000.0))
}

/// An existing cluster, into which the lab injects no delays or faults.
struct Endpoints<'a> {
    nodes: &'a [Endpoint],
    env: Env,
}

impl Target for Endpoints<'_> {
    fn env(&self) -> &Env {
        &self.env
    }

    async fn connect(&self, node: usize) -> Option<Arc<dyn Kv>> {
        Some(Arc::clone(&self.nodes.get(node)?.kv))
    }

    async fn run_faults(&self, _: Mono) -> Result<(), LabError> {
        Ok(())
    }
}
