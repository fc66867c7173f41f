//! The end of a run. Without faults, the cluster must settle and serve again, and all ways to read a key must agree.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use quorate::options::{WriteOptions, WriteRequest};
use quorate::sim::layouts::settled;
use quorate::{Bucket, Error, Level};
use serde_json::json;

use super::clients::{self, Consistency, KEYS, Route};
use super::coverage::Event;
use super::items::{TERMS, adding, document_at, items_in, lasting_items_in, terms_of};
use super::plan::{BucketPlan, Feature, Kind, LENGTH};
use super::queries::{self, BUCKET_INDEX, Query};
use super::run::{BucketRun, Run};
use super::{faults, feed, operator};
use crate::harness::SECOND;
use crate::sweep::pick;

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn check(run: &Run<'_>, buckets: &[BucketRun<'_>]) -> Result<(), String> {
    let cluster = &run.cluster;
    cluster.disable_rare_paths();
    faults::set_distant_links(run, None);
    // Churn may have left a machine down. The others keep their processes, because a restart could hide a stuck state.
    cluster.start_all().await;
    let outside = settled(cluster, RECOVERY_TIMEOUT).await?;
    let members: Vec<_> = (0..cluster.len()).filter(|machine| !outside.contains(machine)).collect();
    let any_member = || pick(run.entropy, &members);

    for bucket in buckets {
        eventually(run, "lift the limits", async || lift_limits(bucket, any_member()).await).await?;
    }
    let check_health = |allows_stranded_keys: bool| {
        let mut problems = cluster.health_problems_excluding(&outside);
        problems.retain(|problem| !(allows_stranded_keys && problem.contains("cannot read some keys")));
        let has_hints = |machine: &&usize| cluster.node(**machine).unwrap().replica().hints().total() != (0, 0);
        problems.extend(members.iter().filter(has_hints).map(|machine| format!("n{machine} has hints")));
        if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
    };
    eventually(run, "recover", async || check_health(true)).await?;
    let settings_plan = BucketPlan::plain(Kind::Siblings);
    let settings_bucket = run.plan.changes_settings_until.map(|_| BucketRun::new(run, &settings_plan));
    if let Some(bucket) = &settings_bucket {
        eventually(run, "export stranded keys", async || export_stranded_keys(bucket, any_member()).await).await?;
    }
    for bucket in buckets {
        eventually(run, "export stranded keys", async || export_stranded_keys(bucket, any_member()).await).await?;
    }
    eventually(run, "become healthy", async || check_health(false)).await?;

    let finish = async |bucket| {
        eventually(run, "read the same everywhere", async || compare_reads(bucket, any_member()).await).await?;
        for &machine in &members {
            eventually(run, "write", async || write(bucket, machine).await).await?;
        }
        Ok::<_, String>(())
    };
    try_join_all(buckets.iter().map(finish)).await?;
    let create = async || {
        let kv = cluster.kv(any_member()).unwrap();
        kv.ensure_bucket(Bucket::new("last").unwrap(), json!({"group_by": "/"})).await
    };
    eventually(run, "create a bucket", create).await
}

pub(super) async fn eventually<E: ToString>(
    run: &Run<'_>,
    goal: &str,
    attempt: impl AsyncFn() -> Result<(), E>,
) -> Result<(), String> {
    let time = run.cluster.time();
    let deadline = time.now() + RECOVERY_TIMEOUT.as_micros() as u64;
    loop {
        match Box::pin(attempt()).await {
            Ok(()) => return Ok(()),
            Err(error) if time.now() > deadline => return Err(format!("cannot {goal}: {}", error.to_string())),
            Err(_) => time.sleep(SECOND / 2).await,
        }
    }
}

async fn lift_limits(bucket: &BucketRun<'_>, machine: usize) -> Result<(), Error> {
    if !bucket.plan.has(Feature::Limits) || !bucket.is_visible() {
        return Ok(());
    }
    let mut settings = operator::fixed_settings(bucket);
    for limit in ["max_rate", "max_bytes", "max_siblings"] {
        settings[limit] = json!(null);
    }
    bucket.run.cluster.kv(machine).unwrap().ensure_bucket(bucket.plan.name.clone(), settings).await
}

/// Exports the stranded keys whenever a leaving member has some, because it waits for that. Never returns.
pub(super) async fn release_leaving_members(run: &Run<'_>, buckets: &[BucketRun<'_>]) -> Infallible {
    run.cluster.time().sleep(2 * LENGTH).await;
    loop {
        for (machine, node) in (0..run.cluster.len()).filter_map(|machine| Some((machine, run.cluster.node(machine)?)))
        {
            let store = node.replica().identity().store();
            let is_leaving = node.layouts().newest().is_some_and(|it| it.leaving().any(|member| member.store == store));
            if is_leaving && node.status().attention.iter().any(|warning| warning.code == "stranded_keys") {
                // The next round repeats a failed export.
                let _ = join_all(buckets.iter().map(|bucket| export_stranded_keys(bucket, machine))).await;
            }
        }
        run.cluster.time().sleep(10 * SECOND).await;
    }
}

/// Records the bucket's stranded keys, and discards them.
async fn export_stranded_keys(bucket: &BucketRun<'_>, machine: usize) -> Result<(), Error> {
    let node = bucket.run.cluster.node(machine).unwrap();
    let name = &bucket.plan.name;
    let mut cursor = None;
    loop {
        let page = node.stranded_keys(name.clone(), cursor, 5 * SECOND).await?;
        for view in page.keys.into_iter().map(|key| key.view().unwrap()) {
            let key = KEYS.into_iter().find(|key| view.key.as_bytes() == key).unwrap();
            bucket.history.borrow_mut().key(key).stranded.extend(items_in(view.values.iter().flatten()));
            bucket.run.coverage.count(Event::Stranded);
        }
        cursor = page.cursor;
        if cursor.is_none() {
            // An empty export can leave a warning, if its keys have expired.
            return node.discard_stranded_keys(name.clone(), 5 * SECOND).await;
        }
    }
}

/// Compares GETs with the listings, a query and the mirror. The history gets the reads of every attempt.
async fn compare_reads(bucket: &BucketRun<'_>, machine: usize) -> Result<(), String> {
    let BucketRun { run, plan, .. } = bucket;
    let failed = |error: Error| format!("{plan:?}: {error}");
    let mut values = Vec::new();
    for key in KEYS {
        let (_, answer) = clients::get(bucket, Route::to(machine), key, Consistency::AT_REST).await.map_err(failed)?;
        values.push(lasting_items_in(&answer.siblings));
    }
    let compare = |name: &str, other: Vec<Vec<usize>>| match values.starts_with(&other) {
        true => Ok(()),
        false => Err(format!("{plan:?}: GETs have {values:?}, but {name} has {other:?}")),
    };
    if bucket.begin(machine).kind == Kind::Cache {
        return Ok(());
    }
    for listed in clients::list_all_and_group(bucket, machine).await.map_err(failed)? {
        compare("a listing", listed.iter().map(|siblings| lasting_items_in(siblings)).collect())?;
    }
    if plan.has(Feature::Indexes) {
        queries::create(bucket, machine, BUCKET_INDEX).await.map_err(failed)?;
        let rows = Query::ALL.send(bucket, machine, Consistency::AT_REST).await.map_err(failed)?;
        for (term, rows) in TERMS.zip(rows.chunks(KEYS.len())) {
            for (siblings, items) in rows.iter().zip(&values) {
                let needs_row = items.iter().any(|item| terms_of(*item).contains(&term));
                if (needs_row || !siblings.is_empty()) && lasting_items_in(siblings) != *items {
                    return Err(format!("{plan:?}: a GET has {items:?}, but the row at {term} has {siblings:?}"));
                }
            }
        }
    }
    if run.cluster.node(machine).unwrap().bucket_details(&plan.name).is_ok_and(|details| details.changes) {
        let mut pages = 0..100;
        while feed::step(bucket, machine, Duration::ZERO).await.map_err(failed)? {
            pages.next().ok_or_else(|| format!("{plan:?}: the feed does not end"))?;
        }
        let mirror = bucket.mirror.borrow();
        compare("the mirror", KEYS.iter().map(|key| mirror.copy.get(key).cloned().unwrap_or_default()).collect())?;
        run.coverage.count(Event::MirrorCompared);
    }
    Ok(())
}

async fn write(bucket: &BucketRun<'_>, machine: usize) -> Result<(), Error> {
    let id = bucket.id(&format!("last/{machine}"));
    let request = match bucket.plan.has(Feature::Steps) {
        true => WriteRequest::put(id, document_at(0, 0)),
        false => adding(bucket.begin(machine).kind, id, 0),
    };
    let options = WriteOptions { w: Level::All, ..WriteOptions::default() };
    bucket.run.cluster.kv(machine).unwrap().submit(request.with_options(options)).await.map(drop)
}
