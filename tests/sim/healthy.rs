//! Without a fault, no valid request fails, even if all clients use one key at the same moment.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::env::Entropy;
use quorate::kv::Update;
use quorate::sim::cluster::Setup;
use quorate::transport::messages::RequestBody;
use quorate::{Error, Level, ListOptions, ReadOptions, WriteOptions, WriteRequest};
use serde_json::{Value, json};

use crate::sloppy::sim;
use crate::sweep::{pick, quick_or_full, up_to};
use crate::world::{World, id, is_message};

const ROUNDS: usize = 30;

/// One client's part in a round.
struct Client<'a> {
    world: &'a World,
    entropy: &'a Entropy,
    settings: &'a Value,
    machine: usize,
    /// Identifies the round and the client. It is also the value that the client writes.
    name: String,
}

impl Client<'_> {
    fn adding(&self) -> WriteRequest {
        let update = match self.settings["mode"].as_str() {
            Some("counter") => Update::new().increment(1),
            Some("set") => Update::new().insert(self.name.clone()),
            Some("map") => Update::new().set("field", &self.name).unwrap(),
            _ => return WriteRequest::put(id("b", "k"), self.name.clone()),
        };
        WriteRequest::update(id("b", "k"), update)
    }

    /// Writes with random options, sometimes after a read. Returns whether the write must replace all earlier values.
    async fn write(self) -> Result<bool, Error> {
        let Self { world, entropy, settings, .. } = self;
        let kv = world.cluster.kv(self.machine).unwrap();
        let has_siblings =
            settings["mode"].is_null() && (settings["role"].is_null() || settings["backing"].is_string());
        world.time.sleep(up_to(entropy, Duration::from_millis(pick(entropy, &[1, 10])))).await;
        let mut options = WriteOptions { w: pick(entropy, &[Level::Quorum, Level::All]), ..WriteOptions::default() };
        options.idempotency_key = entropy.chance(0.2).then(|| self.name.clone().into());
        if entropy.chance(0.2) {
            let read = kv.get(id("b", "k"), ReadOptions::default()).await?;
            options.context = has_siblings.then_some(read.context);
        } else if entropy.chance(0.05) && settings["role"].is_null() {
            assert!(kv.list(id("b", "k").bucket, ListOptions::default()).await?.gaps.is_empty());
        }
        let is_delete = entropy.chance(0.25);
        let replaces = has_siblings && options.context.is_none() && (is_delete || *settings != json!({}));
        let request = if is_delete { WriteRequest::delete(id("b", "k")) } else { self.adding() };
        kv.submit(request.with_options(options)).await.map(|_| replaces)
    }
}

fn assert_no_request_fails(settings: &Value) {
    run_rounds(settings, |_| false);
}

/// Panics if a request fails or leaves an earlier value. `loses` selects the messages of a rule to remove.
fn run_rounds(settings: &Value, loses: fn(&RequestBody) -> bool) {
    for seed in 1..=quick_or_full(3, 200) {
        sim(seed, |time| async move {
            let entropy = &Entropy::seeded(seed);
            let nodes = 3 + seed as usize % 3;
            let n = if nodes == 5 { 5 } else { 3 };
            let world = &World::of(time, Setup { n, lag: 0.0, ..Setup::new(seed, nodes) }).await;
            world.configure("b", settings.clone()).await;
            world.lose(move |_, _, body| loses(body));
            for round in 0..ROUNDS {
                let names: BTreeSet<_> =
                    (0..pick(entropy, &[3, 8])).map(|client| format!("{round}.{client}")).collect();
                let clients = (0..nodes).cycle().zip(names.clone());
                let writes = clients.map(|(machine, name)| Client { world, entropy, settings, machine, name }.write());
                let results: Result<Vec<_>, _> = join_all(writes).await.into_iter().collect();
                if results.unwrap_or_else(|error| panic!("{settings}, seed {seed}: {error}")).contains(&true) {
                    let store = settings["backing"].as_str().unwrap_or("b");
                    let values = world.read(round % nodes, id(store, "k")).await.unwrap();
                    let are_new = values.split_terminator('+').all(|value| names.contains(value));
                    assert!(are_new, "{settings}, seed {seed}: round {round} left {values} (I-REPLACE)");
                }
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
    run_rounds(&json!({"blind_writes": "overwrite"}), |body| is_message(body, "write.predecessors"));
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
