//! A renewal that a crashed proposer sent must not bring back a value that GC is collecting.

use std::sync::{Arc, Mutex};

use quorate::options::{Lifetime, WriteOptions, WriteRequest};
use quorate::platform::env::Bug;
use quorate::platform::transport::CallError;
use quorate::platform::transport::messages::RequestBody;
use quorate::platform::transport::messages::gc::GcRequestStep;
use quorate::sim::cluster::Setup;
use quorate::sim::net::CrashKind;
use quorate::sim::time::SimTime;
use serde_json::json;

use super::{BUCKET, id};
use crate::harness::{SECOND, sim};
use crate::intercept::{Call, intercepting};
use crate::world::World;

#[derive(Default)]
struct Script {
    holds_votes: bool,
    held: Vec<Call>,
    /// A request to seal, which shows that every owner has marked the key.
    seal: Option<Call>,
    allows_seal: bool,
}

async fn late_renewal_is_ignored(time: SimTime, bug: Option<Bug>) -> bool {
    let script = Arc::<Mutex<Script>>::default();
    let shared = Arc::clone(&script);
    let wraps = intercepting(bug, move |call| {
        let mut script = shared.lock().unwrap();
        let is_seal = matches!(&call.request.ask, Some(RequestBody::Collect(gc)) if gc.step() == GcRequestStep::Seal);
        if script.holds_votes && call.is_message("atomic.vote") {
            script.held.push(call);
        } else if is_seal && !script.allows_seal {
            script.seal = Some(call);
        } else {
            return call.send();
        }
        Box::pin(async { Err(CallError::TimedOut) })
    });
    let setup = Setup { wraps, lag: 0.0, partitions: 8, linger: Some(30 * SECOND), ..Setup::new(1, 4) };
    let world = World::of(time, setup).await;
    world.cluster.disable_rare_paths();
    world.configure(BUCKET, json!({"mode": "linearizable"})).await;
    let [first, second, third, _] = world.by_ownership(BUCKET);
    let put = async |ttl| {
        let options = WriteOptions { ttl: Lifetime::For(ttl), timeout: SECOND / 10, ..WriteOptions::default() };
        world.cluster.kv(first).unwrap().submit(WriteRequest::put(id("k"), "held").with_options(options)).await
    };
    put(5 * SECOND).await.unwrap();
    time.sleep(SECOND).await;

    // The proposer sends its renewal, and crashes before its own copy is on the disk.
    world.cluster.disk(first, |disk| disk.fail());
    script.lock().unwrap().holds_votes = true;
    put(3600 * SECOND).await.unwrap_err();
    world.cluster.crash(first, CrashKind::PowerCut);
    script.lock().unwrap().holds_votes = false;
    world.cluster.disk(first, |disk| disk.heal());
    world.revive(first).await;
    assert!(world.cluster.until(600 * SECOND, || script.lock().unwrap().seal.is_some()).await);

    let renewal = {
        let script = script.lock().unwrap();
        let mut renewal = script.held.iter().find(|call| call.address == world.cluster.address(third)).unwrap().clone();
        // The crashed process can no longer send.
        renewal.transport = Arc::clone(&script.seal.as_ref().unwrap().transport);
        renewal
    };
    renewal.send().await.unwrap();
    script.lock().unwrap().allows_seal = true;
    time.sleep(120 * SECOND).await;
    world.read(second, id("k")).await.unwrap().is_empty()
}

#[test]
fn renewal_that_arrives_after_the_gc_grace_period_does_not_bring_the_value_back() {
    assert!(sim(1, |time| Box::pin(late_renewal_is_ignored(time, None))));
    assert!(!sim(1, |time| Box::pin(late_renewal_is_ignored(time, Some(Bug::AcceptLateRenewal)))));
}
