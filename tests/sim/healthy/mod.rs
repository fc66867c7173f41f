//! Without a fault, no valid request fails, even if all clients use one key at the same moment.

mod clients;
mod clock_steps;
mod distant;
mod routine;

use quorate::Level;
use quorate::platform::env::Entropy;
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::Setup;
use serde_json::{Value, json};

use self::clients::Clients;
use crate::harness::sim;
use crate::sweep::quick_or_full;
use crate::world::{World, is_message};

const ROUNDS: usize = 30;

fn assert_no_request_fails(settings: &Value) {
    run_rounds(settings, quick_or_full(3, 200), |_| false);
}

/// Panics if a request fails or leaves an earlier value. `loses` selects the messages of a rule to remove.
fn run_rounds(settings: &Value, seeds: u64, loses: fn(&RequestBody) -> bool) {
    for seed in 1..=seeds {
        sim(seed, |time| async move {
            let entropy = &Entropy::seeded(seed);
            let nodes = 3 + seed as usize % 3;
            let n = if nodes == 5 { 5 } else { 3 };
            let world = &World::of(time, Setup { n, lag: 0.0, ..Setup::new(seed, nodes) }).await;
            world.configure("b", settings.clone()).await;
            world.lose(move |_, _, body| loses(body));
            let levels = &[Level::Quorum, Level::All];
            let clients = Clients { world, entropy, bucket: "b", settings, levels, has_retries: false };
            for round in 0..ROUNDS {
                clients.round(round).await.unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
            }
        });
    }
}

#[test]
fn no_request_fails_in_a_bucket_with_siblings() {
    assert_no_request_fails(&json!({}));
    assert_no_request_fails(&json!({"blind_writes": "overwrite"}));
}

#[test]
#[should_panic(expected = "an earlier value may remain")]
fn without_the_conflict_log_a_concurrent_overwrite_fails() {
    run_rounds(&json!({"blind_writes": "overwrite"}), 50, |body| is_message(body, "write.predecessors"));
}

#[test]
fn no_request_fails_in_a_cache() {
    assert_no_request_fails(&json!({"role": "cache"}));
    assert_no_request_fails(&json!({"role": "cache", "backing": "store"}));
}

#[test]
fn no_request_fails_in_any_other_mode() {
    for mode in ["lww", "counter", "set", "map", "linearizable"] {
        assert_no_request_fails(&json!({ "mode": mode }));
    }
}
