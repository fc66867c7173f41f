//! A consumer that mirrors a bucket's change feed. Each event counts as a quorum read of its key.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::Error;
use quorate::kv::{ChangeCursor, ChangeOptions, ErrorReason};

use super::clients::{KEYS, record};
use super::history::{Reach, Source};
use super::items::lasting_items_in;
use super::plan::Feature;
use super::run::BucketRun;
use crate::harness::SECOND;
use crate::sweep::pick;

#[derive(Default)]
pub(super) struct Mirror {
    pub(super) copy: BTreeMap<&'static str, Vec<usize>>,
    cursor: Option<ChangeCursor>,
}

pub(super) async fn follow(bucket: &BucketRun<'_>) {
    while bucket.plan.has(Feature::Feed) && bucket.has_writers.get() {
        bucket.run.cluster.time().sleep(SECOND / 20).await;
        bucket.run.pause().await;
        // The feed fails during faults, and while it is disabled.
        let _ = step(bucket, bucket.run.any_machine(), SECOND / 4).await;
    }
}

/// Applies one page, and returns whether more may be ready.
pub(super) async fn step(bucket: &BucketRun<'_>, machine: usize, wait: Duration) -> Result<bool, Error> {
    let cursor = bucket.mirror.borrow().cursor.clone();
    let limit = pick(bucket.run.entropy, &[2, 100]);
    let options = ChangeOptions::default().with_cursor(cursor).with_limit(limit).with_wait(wait).with_values();
    let mut call = bucket.begin(machine);
    let page = match bucket.send(&mut call, async |kv, _| kv.changes(bucket.plan.name.clone(), options).await).await {
        Err(error) if error.reason() == Some(ErrorReason::CursorExpired) => {
            bucket.mirror.take();
            return Ok(true);
        }
        page => page?,
    };
    let mut mirror = bucket.mirror.borrow_mut();
    for change in page.changes {
        let key = KEYS.into_iter().find(|key| change.key.as_bytes() == key).unwrap();
        let siblings = change.values.unwrap_or_default();
        record(bucket, key, call, Reach::Majority, Source::Feed, &siblings);
        mirror.copy.insert(key, lasting_items_in(&siblings));
    }
    mirror.cursor = Some(page.cursor);
    Ok(page.more)
}
