//! The checker fails without each rule of a query. Three rules matter only in states that need a script.

use quorate::kv::admin::WorkerCommand;
use quorate::options::WriteOptions;
use quorate::platform::env::{Bug, Entropy};
use quorate::sim::cluster::{NodeWrappers, Setup};
use serde_json::json;

use super::check::{self, Assumptions, Rule};
use super::clients::{Consistency, KEYS};
use super::coverage::Coverage;
use super::history::{Timing, Write};
use super::items::{KIND, document, name_of, terms_of};
use super::operator;
use super::plan::{BucketPlan, Kind, Plan};
use super::queries::{self, BUCKET_INDEX, Query};
use super::run::{BucketRun, Failure, Run, simulate};
use crate::down_members::{admit, complete};
use crate::harness::{SECOND, sim};
use crate::sweep::search_seeds;
use crate::world::World;

/// Searches for a random run in which `bug` makes a query wrong.
fn search(first: u64, bug: Bug) {
    for seed in search_seeds(first, 200) {
        let plan = Plan::for_queries(seed).without_outages();
        if let Err(Failure::Violations(found)) = simulate(seed, &plan, Some(bug), &Coverage::default())
            && let Some(violation) = found.iter().find(|violation| violation.is_in_query)
        {
            eprintln!("{bug:?} is detected with seed {seed}: {violation}");
            assert!(simulate(seed, &plan, None, &Coverage::default()).is_ok(), "seed {seed} fails without the bug");
            return;
        }
    }
    panic!("{bug:?} is not detected");
}

#[test]
fn query_needs_a_quorum() {
    search(1, Bug::QueryAsksOneReplica);
}

#[test]
fn query_needs_built_indexes() {
    search(4, Bug::QueryUsesUnbuiltIndex);
}

#[test]
fn query_needs_every_partition() {
    search(1, Bug::QueryHidesGaps);
}

#[test]
fn row_that_a_reply_lacks_must_be_read() {
    search(3, Bug::QueryIgnoresSilence);
}

#[test]
fn row_whose_digests_differ_must_be_read() {
    search(5, Bug::RangeTrustsOneReply);
}

#[test]
fn row_that_was_read_must_match_again() {
    search(2, Bug::QuerySkipsSecondMatch);
}

#[test]
fn cursor_must_follow_the_last_settled_row() {
    search(4, Bug::QueryCursorSkipsRows);
}

/// Runs a script on three nodes and an indexed bucket whose keys have one item each. Returns the first rule broken.
fn run_script(broken: Option<Bug>, script: impl AsyncFnOnce(&BucketRun<'_>)) -> Option<Rule> {
    let seed = 1;
    sim(seed, |time| async move {
        let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
        let world = &World::of(time, Setup { wraps, hints: false, ..Setup::new(seed, 3) }).await;
        let coverage = &Coverage::default();
        let entropy = &Entropy::seeded(seed);
        let run = Run { seed, plan: &Plan::basic(seed), world, cluster: world.cluster.clone(), entropy, coverage };
        let plan = BucketPlan::plain(Kind::Overwrite);
        let bucket = BucketRun::new(&run, &plan);
        world.configure(plan.name.as_str(), operator::fixed_settings(&bucket)).await;
        queries::create(&bucket, 0, BUCKET_INDEX).await.unwrap();
        put(&bucket, &KEYS, 0).await;
        Box::pin(script(&bucket)).await;
        let violations = check::violations(&plan, &bucket.history.borrow(), Assumptions::ALL, coverage);
        violations.first().map(|violation| violation.rule)
    })
}

async fn put(bucket: &BucketRun<'_>, keys: &[&'static str], item: usize) {
    for &key in keys {
        let id = bucket.id(key);
        // An owner does not forward the write, so the newest node gets it only as a replica.
        let mut call = bucket.begin(bucket.run.world.owners(&id).into_iter().min().unwrap());
        let value = document(item).into();
        bucket.send(&mut call, async |kv, _| kv.put(id, value, WriteOptions::default()).await).await.unwrap();
        bucket.history.borrow_mut().key(key).writes.push(Write::quorum_put(call));
    }
    bucket.run.cluster.time().sleep(SECOND / 100).await;
}

/// Before the first match come more entries of other keys than one reply passes over. A lagging replica has
/// neither, so its reply reaches further.
#[test]
fn round_must_end_at_the_last_entry_that_all_replicas_have_scanned() {
    let script = async |bucket: &BucketRun<'_>| {
        bucket.run.world.lose_writes_to(2);
        put(bucket, &KEYS[..1], 1).await;
        let kv = bucket.run.cluster.kv(0).unwrap();
        let parts = Vec::from_iter((0..1000).map(|step| json!({"name": format!("{}{step}", name_of(2))})));
        let value = json!({"kind": KIND, "parts": parts}).to_string();
        for number in 0..17 {
            kv.put(bucket.id(&format!("other/{number}")), value.clone().into(), WriteOptions::default()).await.unwrap();
        }
        let query = Query { prefix: "a/", is_reversed: true, limit: 1, ..Query::ALL };
        query.send(bucket, 2, Consistency::QUORUM).await.unwrap();
    };
    assert_eq!(run_script(None, script), None);
    for bug in [Bug::QueryEndsAtLastMatch, Bug::QueryPassesShortReply] {
        assert_eq!(run_script(Some(bug), script), Some(Rule::Lost(Timing::Created)), "{bug:?}");
    }
}

/// A former owner's leftover copy agrees with that of a new owner, which has missed a write.
#[test]
fn reply_must_leave_out_other_partitions() {
    let script = async |bucket: &BucketRun<'_>| {
        let world = bucket.run.world;
        for machine in 0..3 {
            world.cluster.node(machine).unwrap().steer("leftovers", WorkerCommand::Pause).unwrap();
        }
        let joiner = admit(world).await;
        complete(world, 4).await;
        world.lose_writes_to(joiner);
        put(bucket, &KEYS, 1).await;
        let [_, old_term] = terms_of(0);
        Query { terms: old_term..old_term + 1, ..Query::ALL }.send(bucket, joiner, Consistency::QUORUM).await.unwrap();
    };
    assert_eq!(run_script(None, script), None);
    assert_eq!(run_script(Some(Bug::QueryListsUnaskedPartitions), script), Some(Rule::SurvivedBlindWrite));
}
