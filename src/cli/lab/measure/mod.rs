//! Measures one setting on running nodes: freshness probes first, then the workload with its faults.
//!
//! All requests run in one task and are timed by one clock, so no result depends on the nodes' clocks.

mod clients;
mod convergence;
mod driver;
mod history;
mod probes;
mod summary;
mod workload;
mod write;

use futures_util::FutureExt;
use futures_util::future::{join_all, try_join3};

pub(super) use clients::Clients;
use driver::Driver;
pub(super) use driver::{Plan, Target, sleep_until};

use super::error::LabError;
use super::results::Measurement;
use super::spec::MAX_ROUND_TRIP;

pub(super) async fn measure(target: &impl Target, plan: &Plan<'_>) -> Result<Measurement, LabError> {
    let driver = Driver::new(target, plan);
    workload::preload(&driver).await.map_err(LabError::Preload)?;
    if plan.setting.replicas.regions() > 1 {
        // Otherwise the first reads would miss preloaded keys that are still on their way to another region.
        driver.sleep_until(driver.now() + MAX_ROUND_TRIP).await;
    }
    let freshness = probes::run(&driver).await;

    let start = driver.now();
    let load = async {
        let samples = workload::run(&driver, start).await;
        Ok((samples, convergence::time_from(&driver, driver.now()).await))
    };
    let recoveries = plan.spec.faults.iter().map(|fault| convergence::time_from(&driver, start + fault.period().end));
    let ((), (samples, final_convergence), recoveries) =
        try_join3(target.run_faults(start), load, join_all(recoveries).map(Ok)).await?;
    Ok(summary::summarize(plan, samples, freshness, &recoveries, final_convergence))
}
