//! Region-local consistency levels (I-OVERLAP). They refer to the region of the node that received the request,
//! whichever node coordinates.

use quorate::dynamo::replica::WriteBlockReason;
use quorate::kv::admin::WorkerCommand;
use quorate::kv::admin::layouts::{AbortRequest, CommitRequest, LabelsRequest, PlanRequest};
use quorate::kv::{Error, ErrorCode, Outcome, WriteAnswer, WriteOptions};
use quorate::node::Config;
use quorate::protocol::quorum::Level;
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::layouts::settled;
use quorate::sim::net::Link;
use quorate::sim::time::SimTime;

use crate::harness::{SECOND, id, kill_and_wait, owners_and_fallbacks, read, sim, start_cluster, values};
use crate::sweep::scenario_seeds;

/// Number of machines in region `eu`. The next three are in `us`.
const EU: usize = 6;

/// Assigns a machine's region and zone. Both regions use the zone names a, b and c.
fn place(machine: usize, config: &mut Config) {
    config.node.region = if machine < EU { "eu" } else { "us" }.into();
    config.node.zone = ["a", "b", "c"][machine % 3].into();
}

/// Returns a non-owner in `eu`, the owner in its zone, and the other two `eu` owners.
fn eu_roles(cluster: &Cluster) -> (usize, usize, Vec<usize>) {
    let (mut owners, _) = owners_and_fallbacks(cluster, "k");
    owners.retain(|at| *at < EU);
    let coordinator = (0..EU).find(|at| !owners.contains(at)).unwrap();
    let (near, rest): (Vec<usize>, Vec<usize>) = owners.into_iter().partition(|at| at % 3 == coordinator % 3);
    assert_eq!((near.len(), rest.len()), (1, 2), "an owner in each zone");
    (coordinator, near[0], rest)
}

async fn put(cluster: &Cluster, machine: usize, w: Level) -> Result<WriteAnswer, Error> {
    let options = WriteOptions { w, ..WriteOptions::default() };
    cluster.kv(machine).unwrap().put(id("k"), "v".into(), options).await
}

/// The owner in the receiving node's zone is down, and `us` has an owner in a zone of the same name.
#[test]
fn local_quorum_read_sees_local_quorum_write() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 9), place).await;
            let (coordinator, near, rest) = eu_roles(&cluster);
            kill_and_wait(&cluster, &[near]).await;
            // Keep writes coordinated in `us` from reaching the `eu` owners.
            let never = Link { delay_min: 3_600 * SECOND, delay_max: 3_600 * SECOND, reorder: 1.0, ..Link::default() };
            for (from, to) in (EU..9).flat_map(|from| rest.iter().map(move |to| (from, *to))) {
                cluster.net().set_link(&cluster.address(from), &cluster.address(to), Some(never.clone()));
            }
            put(&cluster, coordinator, Level::LocalQuorum).await.unwrap();
            for at in [rest[0], rest[1], coordinator] {
                let found = read(&cluster, at, "k", Level::LocalQuorum, false).await.unwrap();
                assert_eq!(values(&found), ["v"], "seed {seed}: n{at}");
            }
            cluster.end();
        });
    }
}

/// No `eu` owner can assign dots. Forwarding to `us` would count the quorum in the wrong region.
#[test]
fn local_level_is_rejected_without_local_coordinator() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 9), place).await;
            let (coordinator, near, rest) = eu_roles(&cluster);
            let owners = [near, rest[0], rest[1]];
            owners.iter().for_each(|at| cluster.clock(*at).jump(-5_000));
            let barred = |machine: &usize| cluster.node(*machine).unwrap().replica().identity().write_block_reason();
            let all = || owners.iter().all(|at| barred(at) == Some(WriteBlockReason::ClockDrift));
            assert!(cluster.until(10 * SECOND, all).await);
            for level in [Level::LocalOne, Level::LocalQuorum] {
                let refused = put(&cluster, coordinator, level).await.unwrap_err();
                assert_eq!((refused.code, refused.outcome), (ErrorCode::ClockDrift, Outcome::NotApplied), "{level}");
            }
            // `EachQuorum` does not depend on the coordinator's region.
            put(&cluster, coordinator, Level::EachQuorum).await.unwrap();
            cluster.end();
        });
    }
}

async fn put_once(cluster: &Cluster, machine: usize) -> WriteAnswer {
    let (w, idempotency_key) = (Level::LocalQuorum, Some("once".into()));
    let options = WriteOptions { w, idempotency_key, ..WriteOptions::default() };
    cluster.kv(machine).unwrap().put(id("k"), "v".into(), options).await.unwrap()
}

/// The client retries at an `eu` owner that has not received the write, while no global quorum is up.
#[test]
fn local_quorum_retry_is_idempotent_with_other_region_down() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 9), place).await;
            let (_, first, rest) = eu_roles(&cluster);
            kill_and_wait(&cluster, &[6, 7, 8]).await;
            let (from, to) = (cluster.address(first), cluster.address(rest[0]));
            let never = Link { delay_min: 3_600 * SECOND, delay_max: 3_600 * SECOND, reorder: 1.0, ..Link::default() };
            cluster.net().set_link(&from, &to, Some(never));
            assert!(!put_once(&cluster, first).await.replayed);
            cluster.net().set_link(&from, &to, None);
            let again = put_once(&cluster, rest[0]).await;
            assert_eq!((again.replayed, again.sibling_count), (true, 1), "seed {seed}");
            cluster.end();
        });
    }
}

#[test]
fn idempotent_local_quorum_write_does_not_wait_for_other_region() {
    sim(1, |time| async move {
        let cluster = start_cluster(time, Setup::new(1, 9), place).await;
        let (_, near, _) = eu_roles(&cluster);
        let ocean = Link { delay_min: SECOND / 10, delay_max: SECOND / 8, ..Link::default() };
        for (eu, us) in (0..EU).flat_map(|eu| (EU..9).map(move |us| (eu, us))) {
            let (eu, us) = (cluster.address(eu), cluster.address(us));
            cluster.net().set_link(&eu, &us, Some(ocean.clone()));
            cluster.net().set_link(&us, &eu, Some(ocean.clone()));
        }
        let requested_at = time.now();
        put_once(&cluster, near).await;
        assert!(time.now() - requested_at < 100_000, "{} us", time.now() - requested_at);
        cluster.end();
    });
}

/// Returns the region that a node reports as its own.
fn region(cluster: &Cluster, machine: usize) -> String {
    cluster.node(machine).unwrap().regions_view().region
}

#[test]
fn node_with_another_configured_region_follows_the_layout() {
    sim(1, |time| async move {
        let cluster = start_cluster(time, Setup::new(1, 9), place).await;
        let (coordinator, near, rest) = eu_roles(&cluster);
        cluster.stop(near).await.unwrap();
        cluster.configure(near, move |config| {
            place(near, config);
            config.node.region = "us".into();
        });
        cluster.start(near).await.unwrap();
        assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
        assert_eq!(region(&cluster, near), "eu");
        for machine in [near, coordinator] {
            let warnings = cluster.node(machine).unwrap().status().attention;
            let warning = warnings.iter().find(|warning| warning.code == "labels_differ").unwrap();
            assert!(warning.text.contains(r#"set node.region = "eu""#), "{warning:?}");
        }
        kill_and_wait(&cluster, &[rest[0], rest[1], 6, 7, 8]).await;
        put(&cluster, coordinator, Level::LocalOne).await.unwrap();
        cluster.end();
    });
}

/// The machine that moves from `eu` to `us`.
const MOVED: usize = 0;

/// Checks that the moved node and `neighbour` see each other's `local_quorum` writes, while the other region is too far
/// away to have received them.
async fn assert_shares_region_with(cluster: &Cluster, neighbour: usize, stage: &str) {
    assert_eq!(region(cluster, MOVED), region(cluster, neighbour), "{stage}");
    for (writer, reader) in [(neighbour, MOVED), (MOVED, neighbour)] {
        for number in 0..8 {
            let key = format!("{stage} {writer} {number}");
            let options = WriteOptions { w: Level::LocalQuorum, ..WriteOptions::default() };
            cluster.kv(writer).unwrap().put(id(&key), "v".into(), options).await.unwrap();
            let found = read(cluster, reader, &key, Level::LocalQuorum, false).await.unwrap();
            assert_eq!(values(&found), ["v"], "{key}");
        }
    }
}

/// Starts to move a node to `us`. Paused transfers keep the change from completing.
async fn start_move(time: SimTime, seed: u64) -> Cluster {
    let cluster = start_cluster(time, Setup::new(seed, 9), place).await;
    cluster.disable_rare_paths();
    let ocean = Link { delay_min: SECOND / 10, delay_max: SECOND / 8, ..Link::default() };
    for (eu, us) in (MOVED + 1..EU).flat_map(|eu| (EU..9).map(move |us| (eu, us))) {
        cluster.net().set_link(&cluster.address(eu), &cluster.address(us), Some(ocean.clone()));
        cluster.net().set_link(&cluster.address(us), &cluster.address(eu), Some(ocean.clone()));
    }
    control_transfers(&cluster, WorkerCommand::Pause);
    let node = cluster.node(1).unwrap();
    let labels = LabelsRequest { region: Some("us".into()), zone: None };
    let request = PlanRequest { labels: [(format!("n{MOVED}"), labels)].into(), ..PlanRequest::default() };
    let plan = node.plan(request).await.unwrap();
    node.commit(plan.id, CommitRequest { version: plan.version, ..CommitRequest::default() }).await.unwrap();
    await_layout_of(&cluster, 1).await;
    cluster
}

fn control_transfers(cluster: &Cluster, command: WorkerCommand) {
    for machine in 0..cluster.len() {
        cluster.node(machine).unwrap().steer("transfers", command).unwrap();
    }
}

/// Waits until every node has the newest layout of `machine`.
async fn await_layout_of(cluster: &Cluster, machine: usize) {
    let version = |at| cluster.node(at).unwrap().layouts().newest().unwrap().version();
    assert!(cluster.until(30 * SECOND, || (0..cluster.len()).all(|at| version(at) >= version(machine))).await);
}

/// Restarts the moved node with its old configuration, and waits only until it and its peers are in contact.
async fn restart_moved_node(cluster: &Cluster) {
    cluster.stop(MOVED).await.unwrap();
    cluster.start(MOVED).await.unwrap();
    let node = cluster.node(MOVED).unwrap();
    let is_ready = || {
        assert!(node.layouts().newest().is_none() || region(cluster, MOVED) == "us");
        node.ready().is_ok()
    };
    assert!(cluster.until(60 * SECOND, is_ready).await);
}

#[test]
fn moved_node_uses_its_new_region_during_the_change_and_after_restarts() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let cluster = start_move(time, seed).await;
            assert_shares_region_with(&cluster, EU, "moving").await;
            restart_moved_node(&cluster).await;
            assert_shares_region_with(&cluster, EU, "restarted while moving").await;
            assert!(cluster.node(EU).unwrap().layouts().snapshot().unwrap().live().len() > 1, "seed {seed}");
            control_transfers(&cluster, WorkerCommand::Resume);
            settled(&cluster, 600 * SECOND).await.unwrap();
            assert_shares_region_with(&cluster, EU, "moved").await;
            restart_moved_node(&cluster).await;
            assert_shares_region_with(&cluster, EU, "restarted").await;
            cluster.end();
        });
    }
}

#[test]
fn abort_returns_a_moving_node_to_its_region() {
    sim(1, |time| async move {
        let cluster = start_move(time, 1).await;
        let routes_to_moved_node = || {
            let table = cluster.node(1).unwrap().routing_table().unwrap();
            table.members.iter().any(|member| member.name == format!("n{MOVED}"))
        };
        assert!(!routes_to_moved_node(), "the clients of eu must not use a node that counts in us");
        cluster.node(1).unwrap().abort(AbortRequest::default()).await.unwrap();
        await_layout_of(&cluster, 1).await;
        assert_shares_region_with(&cluster, 1, "aborted").await;
        assert!(routes_to_moved_node());
        cluster.end();
    });
}

#[test]
fn linearizable_bucket_warns_if_one_cut_stops_it_on_both_sides() {
    crate::harness::sim(1, |time| async move {
        let setup = quorate::sim::cluster::Setup::new(1, 5);
        let cluster = crate::harness::start_cluster(time, setup, |machine, config| {
            config.node.region = ["eu", "eu", "us", "us", "ap"][machine].into();
        })
        .await;
        let node = cluster.node(0).unwrap();
        for (name, mode, [eu, us, ap], warns) in [
            ("even", "linearizable", [2, 2, 0], true),
            ("half", "linearizable", [2, 1, 1], true),
            ("majority", "linearizable", [2, 1, 0], false),
            ("home", "linearizable", [2, 0, 0], false),
            ("three", "linearizable", [1, 1, 1], false),
            ("available", "lww", [2, 2, 0], false),
        ] {
            let settings = serde_json::json!({"mode": mode, "regions": {"eu": eu, "us": us, "ap": ap}});
            node.open_bucket(name).unwrap().ensure(settings).await.unwrap();
            let warning = node.placement(&quorate::Bucket::new(name).unwrap()).unwrap().warning;
            assert_eq!(warning.is_some_and(|text| text.contains("stops it on both sides")), warns, "{name}");
        }
        cluster.end();
    });
}
