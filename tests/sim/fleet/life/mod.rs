//! A fleet's life in two regions: deploys, scaling and faults in a seeded order, beside clients that never pause.
//!
//! Each step ends when the fleet has settled. No step may give a wrong result or lose data. One without a fault must also
//! fail no request, and keep the caches warm.

mod application;
mod controller;

use std::time::Duration;

use quorate::platform::env::Bug;
use quorate::sim::net::CrashKind;

use self::application::Application;
use self::controller::Deployment;
use super::checks::check_unmarked;
use super::harness::{Fleet, HOME, Setup};
use super::{Checked, assert_fails, run};
use crate::harness::SECOND;
use crate::options::seeds;
use crate::sweep::{is_full, pick, quick_or_full};

const REGIONS: [&str; 2] = [HOME, "us"];
const REMOVE_AFTER: Duration = Duration::from_secs(20);
/// The GC grace period and idempotency window of a long run, in which a deploy follows another at once.
const LINGER: Duration = Duration::from_secs(60);
const SMALL: usize = 3;
const LARGE: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Deploy,
    Rollback,
    /// From three pods to six, or back.
    Scale,
    Crash(CrashKind),
    SlowPod,
    CutOffPod,
    DeployDuringRegionCut,
}

const STEPS: [Step; 8] = [
    Step::Deploy,
    Step::Rollback,
    Step::Scale,
    Step::Crash(CrashKind::Killed),
    Step::Crash(CrashKind::PowerCut),
    Step::SlowPod,
    Step::CutOffPod,
    Step::DeployDuringRegionCut,
];

impl Step {
    const fn has_fault(self) -> bool {
        !matches!(self, Self::Deploy | Self::Rollback | Self::Scale)
    }

    async fn run(self, fleet: &Fleet, deployment: &Deployment<'_>) -> Checked {
        let pods = deployment.pods();
        let victim = &pods[fleet.entropy.below(pods.len() as u64) as usize..][..1];
        match self {
            Self::Deploy => deployment.replace(&pods).await,
            Self::Rollback => {
                deployment.replace(&pods[..2]).await?;
                let mut new = deployment.pods();
                new.retain(|pod| pods.iter().all(|old| old.id != pod.id));
                deployment.replace(&new).await
            }
            Self::Scale => deployment.scale(if pods.len() == SMALL { LARGE } else { SMALL }).await,
            Self::Crash(kind) => {
                fleet.crash(victim, kind).await;
                deployment.scale(pods.len()).await
            }
            Self::SlowPod => {
                for _ in 0..20 {
                    fleet.pause(&victim[0]);
                    fleet.time.sleep(SECOND * 2 / 5).await;
                    fleet.heal();
                    fleet.time.sleep(SECOND / 10).await;
                }
                Ok(())
            }
            Self::CutOffPod => {
                fleet.isolate(victim);
                fleet.time.sleep(pick(&fleet.entropy, &[REMOVE_AFTER / 4, 2 * REMOVE_AFTER])).await;
                fleet.heal();
                Ok(())
            }
            Self::DeployDuringRegionCut => {
                let mut remote = fleet.instances();
                remote.retain(|instance| pods.iter().all(|pod| pod.id != instance.id));
                let cut = async {
                    // Each new pod must be cut off too.
                    for _ in 0..300 {
                        fleet.isolate(&remote);
                        fleet.time.sleep(SECOND / 10).await;
                    }
                    fleet.heal();
                };
                tokio::join!(Box::pin(cut), Box::pin(deployment.replace(&pods))).1
            }
        }
    }
}

/// Runs the steps, and returns the bytes that all pods store after each.
async fn live(fleet: &Fleet, steps: impl Iterator<Item = Step>) -> Checked<Vec<usize>> {
    fleet.found_regions(&REGIONS.map(|region| (region, SMALL))).await?;
    let application = Application::start(fleet).await?;

    let mut sizes = Vec::new();
    for (number, step) in steps.enumerate() {
        let deployment = Deployment { fleet, region: pick(&fleet.entropy, &REGIONS) };
        let checked_step = async {
            application.begin_step(step.has_fault());
            step.run(fleet, &deployment).await?;
            fleet.settle().await?;
            fleet.time.sleep(5 * SECOND).await;

            check_unmarked(fleet)?;
            application.end_step().await
        };
        let result = Box::pin(checked_step).await;
        result.map_err(|failure| format!("step {number}, {step:?} in {}: {failure}", deployment.region))?;
        sizes.push(fleet.instances().iter().map(|pod| pod.stored_bytes()).sum());
    }
    Ok(sizes)
}

fn setup(seed: u64) -> Setup {
    Setup { seed, remove_after: REMOVE_AFTER, ..Setup::default() }
}

#[test]
fn each_step_keeps_the_guarantees() {
    run(setup(1), async |fleet| live(fleet, STEPS.into_iter()).await).unwrap();
}

#[test]
fn deploy_fails_the_checks_without_the_hand_over() {
    let setup = Setup { bug: Some(Bug::StopWithoutLeaving), ..setup(1) };
    assert_fails(setup, "step 0, Deploy", async |fleet| live(fleet, [Step::Deploy].into_iter()).await.map(drop));
}

#[test]
fn no_seed_breaks_a_guarantee() {
    let mut failed = Vec::new();
    for seed in seeds(quick_or_full(2, 100)) {
        let life = async |fleet: &Fleet| live(fleet, (0..6).map(|_| pick(&fleet.entropy, &STEPS))).await;
        if let Err(failure) = run(setup(seed), life) {
            eprintln!("replay with QUORATE_SEED={seed} QUORATE_SEEDS=1: {failure}");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "seeds {failed:?} failed");
}

#[test]
fn many_deploys_keep_the_guarantees() {
    let deploys = std::iter::repeat_n(Step::Deploy, if is_full() { 200 } else { 3 });
    let setup = Setup { linger: Some(LINGER), ..setup(1) };
    let sizes = run(setup, async |fleet| live(fleet, deploys).await).unwrap();

    // The counters' logs take about sixty deploys to fill.
    if let Some((early, late)) = sizes.split_at_checked(100) {
        let [early, late] = [early, late].map(|sizes| sizes.iter().max().unwrap());
        eprintln!("the pods store up to {early} bytes in the first 100 deploys, and {late} in the others");
        assert!(4 * late <= 5 * early, "the objects grow");
    }
}
