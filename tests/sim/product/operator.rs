//! Creates, changes and purges a bucket through random nodes.

use std::time::Duration;

use quorate::kv::admin::{Precondition, PurgeOptions};
use quorate::sim::faults::SimFaultKind;
use quorate::{Error, ErrorCode};
use serde_json::{Value, json};

use super::coverage::Event;
use super::history::Purge;
use super::plan::{Feature, Kind, REMOTE_REGION};
use super::run::BucketRun;
use crate::harness::SECOND;
use crate::sweep::pick;

pub(super) const BUCKET_TTL: Duration = Duration::from_secs(4);
const STEPS: usize = 5;

/// Returns the settings that the bucket always has.
pub(super) fn fixed_settings(bucket: &BucketRun<'_>) -> Value {
    let mut settings = match bucket.plan.kind {
        Kind::Siblings => json!({}),
        Kind::Overwrite => json!({"blind_writes": "overwrite"}),
        Kind::Lww => json!({"mode": "lww"}),
        Kind::Counter => json!({"mode": "counter"}),
        Kind::Set => json!({"mode": "set"}),
        Kind::Map => json!({"mode": "map"}),
        Kind::Linearizable => json!({"mode": "linearizable"}),
        Kind::Cache => json!({"role": "cache", "ttl": "1h"}),
    };
    if bucket.plan.has(Feature::Groups) {
        settings["group_by"] = json!("/");
    }
    if bucket.plan.has(Feature::OrderBy) {
        settings["order_by"] = json!("/step");
    }
    settings
}

fn random_settings(bucket: &BucketRun<'_>) -> Value {
    let BucketRun { run, plan, .. } = bucket;
    let sometimes = |feature| plan.has(feature) && run.entropy.chance(0.5);
    let mut settings = fixed_settings(bucket);
    if plan.has(Feature::Feed) {
        settings["changes"] = json!(run.entropy.chance(0.9));
    }
    if sometimes(Feature::BucketTtl) {
        settings["ttl"] = json!(format!("{}s", BUCKET_TTL.as_secs()));
    }
    // A former owner keeps a damaged record that no owner has in the same version, so the cluster would never settle.
    let may_move_data = !run.plan.has_fault(&[SimFaultKind::DiskDamage]);
    if may_move_data && sometimes(Feature::ReplicaCounts) {
        settings["n"] = json!(pick(run.entropy, &[2, 4]));
    }
    if may_move_data && run.plan.has_regions && sometimes(Feature::LocalLevels) && run.entropy.chance(0.5) {
        settings["regions"] = json!({REMOTE_REGION: 0});
    }
    if plan.has(Feature::Limits) {
        settings["max_siblings"] = json!(pick(run.entropy, &[2, 64]));
        settings["max_rate"] = json!(pick(run.entropy, &[0, 10]));
        if plan.kind != Kind::Cache {
            settings["max_bytes"] = json!(pick(run.entropy, &[0, 20]));
        }
    }
    settings
}

async fn configure(bucket: &BucketRun<'_>) -> Result<(), Error> {
    let name = bucket.plan.name.clone();
    let settings = random_settings(bucket);
    let ensures = bucket.run.entropy.chance(0.3);
    let mut call = bucket.begin(bucket.run.any_machine());
    let sent = bucket.send(&mut call, async |kv, _| match ensures {
        true => kv.ensure_bucket(name, settings).await,
        false => kv.configure_bucket(name, settings).await,
    });
    sent.await
}

async fn purge(bucket: &BucketRun<'_>) {
    let mut call = bucket.begin(bucket.run.any_machine());
    let options =
        PurgeOptions::default().ignore_unreachable(bucket.run.plan.has_overlaps && bucket.run.entropy.chance(0.5));
    let name = bucket.plan.name.clone();
    let purged = bucket
        .send(&mut call, async |_, node| {
            node.purge_bucket_with(name, options, Precondition::default(), 4 * SECOND).await
        })
        .await;
    bucket
        .history
        .borrow_mut()
        .purges
        .push(Purge { call, generation: purged.ok().map(|details| details.view.generation) });
}

pub(super) async fn manage(bucket: &BucketRun<'_>) {
    let BucketRun { run, plan, .. } = bucket;
    let mut is_created = false;
    for step in 0..STEPS {
        if step > 0 && plan.has(Feature::Purges) && run.entropy.chance(if run.plan.has_overlaps { 0.5 } else { 0.3 }) {
            purge(bucket).await;
        } else if !is_created || run.entropy.chance(0.4) {
            match configure(bucket).await {
                Ok(()) if is_created => run.coverage.count(Event::SettingsChanged),
                Ok(()) => {
                    is_created = true;
                    run.coverage.count(Event::Created);
                }
                Err(error) if error.detail.contains("(found on") => run.coverage.count(Event::CreationRefused),
                Err(error) => assert_ne!(error.code, ErrorCode::Internal, "{error}"),
            }
        }
        run.cluster.time().sleep(if run.plan.has_overlaps { SECOND } else { SECOND / 4 }).await;
        run.pause().await;
        // A further purge would excuse every loss.
        let has_purged =
            run.plan.has_overlaps && bucket.history.borrow().purges.iter().any(|it| it.generation.is_some());
        if has_purged || !bucket.has_writers.get() && is_created {
            return;
        }
    }
}
