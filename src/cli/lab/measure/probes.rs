//! Measures the probability of a fresh read at fixed times after a write (t-visibility).
//!
//! Each probe writes a new key and reads it at each time. Read repair is off, so that a read does not affect later
//! ones, and so is hedging, so that a read uses exactly R replicas.

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};

use super::driver::{Driver, MAX_IN_FLIGHT, Target};
use super::history::encode_value;
use crate::cli::lab::load::due_at;
use crate::cli::lab::results::FreshnessPoint;
use crate::cli::lab::stats::from_ms;
use crate::kv::{ReadOptions, RepairMode};

pub(super) async fn run(driver: &Driver<'_, impl Target>) -> Vec<FreshnessPoint> {
    let plan = driver.plan;
    let start = driver.now();
    if plan.probes == 0 {
        return Vec::new();
    }
    let when_due = async |index: usize| {
        driver.sleep_until(start + due_at(index as u64, plan.probe_rate)).await;
        index
    };
    let probes = stream::iter(0..plan.probes).then(when_due).map(|index| probe(driver, index));
    let probes: Vec<_> = probes.buffer_unordered(MAX_IN_FLIGHT / plan.probe_times_ms.len()).collect().await;
    let point = |(step, &t_ms): (usize, &f64)| FreshnessPoint {
        t_ms,
        fresh: probes.iter().flatten().filter_map(|reads| reads[step]).collect(),
        predicted: None,
    };
    plan.probe_times_ms.iter().enumerate().map(point).collect()
}

/// Returns whether each read was fresh. A failed request gives `None`.
async fn probe(driver: &Driver<'_, impl Target>, index: usize) -> Option<Vec<Option<bool>>> {
    // Cycling through all pairs of writer and reader has less variance than choosing them at random.
    let key = driver.keys.len() + index;
    let writer = index;
    let first_reader = index / driver.plan.clients.count();
    driver.put(writer, key, &encode_value(0, 0), &driver.write_options()).await.ok()?;
    let acknowledged = driver.now();
    let options = ReadOptions { repair: Some(RepairMode::Off), hedge: false, ..driver.read_options() };
    let read = async |(step, t_ms): (usize, f64)| {
        driver.sleep_until(acknowledged + from_ms(t_ms)).await;
        Some(!driver.get(first_reader + step, key, &options).await.ok()?.siblings.is_empty())
    };
    Some(join_all(driver.plan.probe_times_ms.iter().copied().enumerate().map(read)).await)
}
