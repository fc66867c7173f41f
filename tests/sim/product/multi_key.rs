//! Batches and transactions. Each of their operations is recorded like a single request.

use futures_util::future::join_all;
use quorate::sim::Batcher;
use quorate::sim::time::SimClock;

use super::clients::{self, Consistency, KEYS, Route};
use super::coverage::Event;
use super::history::Write;
use super::items::{MAX_ITEMS, document};
use super::plan::{Feature, Kind};
use super::run::BucketRun;
use crate::harness::{SECOND, short_transaction};
use crate::sweep::{pick, up_to};

const BATCH_ITEMS: usize = 12;

pub(super) async fn run(bucket: &BucketRun<'_>) {
    let BucketRun { run, plan, .. } = bucket;
    let batches = async {
        for _ in (0..2).filter(|_| plan.has(Feature::Batches)) {
            run.cluster.time().sleep(up_to(run.entropy, SECOND)).await;
            send_batch(bucket).await;
        }
    };
    let transactions = async {
        for _ in (0..8).filter(|_| plan.has(Feature::Transactions)) {
            run.pause().await;
            transact(bucket).await;
        }
    };
    tokio::join!(batches, transactions);
}

/// Sends reads and blind writes, and then a second batch with the contexts of some reads.
async fn send_batch(bucket: &BucketRun<'_>) {
    let run = bucket.run;
    let machine = run.any_machine();
    let batcher = Batcher::new(run.cluster.nodes(), machine as u32, SimClock::new(run.cluster.time()));
    let route = Route { machine, batcher: Some(&batcher) };
    let operation = async |_| {
        let key = pick(run.entropy, &KEYS);
        if run.entropy.chance(0.5) {
            return clients::write(bucket, route, key, None).await;
        }
        let read = clients::get(bucket, route, key, Consistency::for_read(bucket, machine)).await;
        if let Some((read, answer)) = read.ok().filter(|_| run.entropy.chance(0.3)) {
            clients::write(bucket, route, key, Some((read, answer.context))).await;
        }
    };
    join_all((0..BATCH_ITEMS).map(operation)).await;
    run.coverage.add(Event::WideBatch, (batcher.largest_batch() == BATCH_ITEMS).into());
}

/// Puts a key of each group.
async fn transact(bucket: &BucketRun<'_>) {
    let BucketRun { run, plan, history, .. } = bucket;
    let mut call = bucket.begin(run.any_machine());
    let keys = [pick(run.entropy, &KEYS[..3]), pick(run.entropy, &KEYS[3..])];
    let puts = keys.map(|key| (key, history.borrow_mut().key(key).writes.len()));
    if call.kind != Kind::Linearizable || puts.iter().any(|(_, item)| *item == MAX_ITEMS) {
        return;
    }
    let mut request = short_transaction(plan.name.clone());
    for (key, item) in puts {
        history.borrow_mut().key(key).writes.push(Write::quorum_put(call));
        request = request.put(bucket.id(key).key, document(item));
    }
    if bucket.send(&mut call, async |kv, _| kv.transact(request).await).await.is_ok() {
        run.coverage.count(Event::Committed);
    }
    for (key, item) in puts {
        history.borrow_mut().key(key).writes[item].call = call;
    }
}
