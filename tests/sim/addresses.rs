//! Members that move, copies that pose as them, and joins that must not disturb requests.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::dynamo::cluster::JoinState;
use quorate::dynamo::replica::WriteBlockReason;
use quorate::kv::{ReadOptions, WriteOptions};
use quorate::platform::storage::memory::DiskImage;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time;

use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);

fn simulate(nodes: usize, scenario: impl AsyncFn(&Cluster)) {
    for seed in scenario_seeds(10) {
        eprintln!("seed {seed}, {nodes} nodes");
        let scenario = &scenario;
        let run = |time| async move {
            let cluster = Cluster::new(time, Setup { lag: 0.0, ..Setup::new(seed, nodes) });
            cluster.start_all().await;
            await_members(&cluster, &Vec::from_iter(0..nodes)).await;
            scenario(&cluster).await;
            cluster.end();
        };
        time::run(seed, run).unwrap();
    }
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("b").unwrap(), Key::new(key.to_owned()).unwrap())
}

async fn put(cluster: &Cluster, machine: usize, key: &str) {
    cluster.kv(machine).unwrap().put(id(key), "v".into(), WriteOptions::default()).await.unwrap();
}

async fn assert_stored(cluster: &Cluster, machine: usize, key: &str) {
    assert_eq!(cluster.kv(machine).unwrap().get(id(key), ReadOptions::default()).await.unwrap().siblings.len(), 1);
}

/// Waits until each of `machines` is ready and sees exactly these machines up.
async fn await_members(cluster: &Cluster, machines: &[usize]) {
    let addresses: Vec<_> = machines.iter().map(|at| cluster.address(*at)).collect();
    let nodes: Vec<_> = machines.iter().map(|machine| cluster.node(*machine).unwrap()).collect();
    let connected = || {
        nodes.iter().all(|node| {
            let up: Vec<_> = node.status().members.into_iter().filter(|member| member.state == "up").collect();
            node.ready().is_ok()
                && up.len() == nodes.len()
                && up.iter().all(|member| addresses.contains(&member.addresses.peer))
        })
    };
    assert!(cluster.until(30 * SECOND, connected).await, "{:#?}", cluster.health_problems());
}

/// Starts the member `n{member}` from `image` on a new machine, with the machine `seed` as its only seed.
async fn start_elsewhere(cluster: &Cluster, member: usize, image: &DiskImage, seed: usize) -> usize {
    let machine = cluster.add_machine(Some(image));
    let seed = cluster.address(seed);
    cluster.configure(machine, move |config| {
        (config.node.name, config.node.seeds) = (format!("n{member}"), vec![seed.clone()])
    });
    cluster.start(machine).await.unwrap();
    machine
}

fn image(cluster: &Cluster, machine: usize) -> DiskImage {
    cluster.disk(machine, |disk| disk.snapshot())
}

async fn assert_stays_out(cluster: &Cluster, machine: usize, reason: &str) {
    cluster.time().sleep(10 * SECOND).await;
    let state = cluster.node(machine).unwrap().join_state();
    assert!(matches!(&state, JoinState::Refused(why) | JoinState::Waiting(why) if why.contains(reason)), "{state:?}");
}

#[test]
fn all_members_move_and_find_each_other_through_one_seed() {
    simulate(3, async |cluster| {
        put(cluster, 0, "k").await;
        (0..3).for_each(|machine| cluster.crash(machine, CrashKind::Killed));
        for member in 0..3 {
            start_elsewhere(cluster, member, &image(cluster, member), 3).await;
        }
        await_members(cluster, &[3, 4, 5]).await;
        // A wiped node can replace itself only if the layout has its new address.
        cluster.time().sleep(5 * SECOND).await;
        assert!(cluster.node(3).unwrap().status().change.unwrap().changes.contains(&"n2 moves to n5:7402".into()));
        cluster.crash(5, CrashKind::Killed);
        cluster.disk(5, |disk| disk.wipe());
        cluster.start(5).await.unwrap();
        await_members(cluster, &[3, 4, 5]).await;
        assert_stored(cluster, 5, "k").await;
    });
}

#[test]
fn member_moves_while_another_is_down_and_its_old_directory_stays_out() {
    simulate(3, async |cluster| {
        cluster.stop(2).await.unwrap();
        cluster.stop(0).await.unwrap();
        let moved = start_elsewhere(cluster, 0, &image(cluster, 0), 1).await;
        await_members(cluster, &[1, moved]).await;
        put(cluster, moved, "k").await;
        cluster.start(2).await.unwrap();
        await_members(cluster, &[1, 2, moved]).await;
        cluster.start(0).await.unwrap();
        assert_stays_out(cluster, 0, "is a copy").await;
        assert_stored(cluster, 2, "k").await;
    });
}

#[test]
fn copy_under_the_same_name_does_not_take_over_when_the_original_stops() {
    simulate(3, async |cluster| {
        let copy = start_elsewhere(cluster, 0, &image(cluster, 0), 1).await;
        assert_stays_out(cluster, copy, "still runs").await;
        cluster.stop(0).await.unwrap();
        assert_stays_out(cluster, copy, "still runs").await;
        cluster.start(0).await.unwrap();
        await_members(cluster, &[0, 1, 2]).await;
    });
}

#[test]
fn outdated_copy_is_refused_while_the_original_is_down() {
    simulate(3, async |cluster| {
        let outdated = image(cluster, 0);
        put(cluster, 0, "k").await;
        cluster.time().sleep(SECOND).await;
        cluster.stop(0).await.unwrap();
        let copy = start_elsewhere(cluster, 0, &outdated, 1).await;
        for _restart in 0..3 {
            assert_stays_out(cluster, copy, "outdated").await;
            cluster.stop(copy).await.unwrap();
            cluster.start(copy).await.unwrap();
        }
        cluster.start(0).await.unwrap();
        await_members(cluster, &[0, 1, 2]).await;
    });
}

#[test]
fn copy_does_not_displace_a_stalled_member() {
    simulate(3, async |cluster| {
        cluster.pause(0);
        let copy = start_elsewhere(cluster, 0, &image(cluster, 0), 1).await;
        cluster.time().sleep(7 * SECOND).await;
        cluster.resume(0);
        assert_stays_out(cluster, copy, "still runs").await;
        await_members(cluster, &[0, 1, 2]).await;
    });
}

#[test]
fn member_moves_away_from_an_address_that_drops_packets() {
    simulate(3, async |cluster| {
        put(cluster, 0, "k").await;
        cluster.net().partition(&[&cluster.address(0)], &[&cluster.address(1), &cluster.address(2)]);
        cluster.crash(0, CrashKind::Killed);
        let moved = start_elsewhere(cluster, 0, &image(cluster, 0), 1).await;
        await_members(cluster, &[1, 2, moved]).await;
        assert_stored(cluster, moved, "k").await;
    });
}

#[test]
fn recent_copy_does_not_hide_an_acknowledged_write() {
    simulate(3, async |cluster| {
        cluster.stop(2).await.unwrap();
        put(cluster, 1, "earlier").await;
        let recent = image(cluster, 0);
        put(cluster, 1, "k").await;
        (0..2).for_each(|machine| cluster.crash(machine, CrashKind::Killed));
        cluster.start(2).await.unwrap();
        let copy = start_elsewhere(cluster, 0, &recent, 2).await;
        cluster.time().sleep(10 * SECOND).await;
        let read = cluster.kv(2).unwrap().get(id("k"), ReadOptions::default()).await;
        assert!(read.is_err(), "only n1 has the write: {read:?}");
        cluster.start(1).await.unwrap();
        assert!(cluster.until(60 * SECOND, || cluster.node(copy).unwrap().replica().health().is_healthy()).await);
        cluster.stop(1).await.unwrap();
        await_members(cluster, &[2, copy]).await;
        assert_stored(cluster, 2, "k").await;
    });
}

#[test]
fn write_block_of_a_detected_copy_cannot_be_lifted() {
    simulate(3, async |cluster| {
        let copy = start_elsewhere(cluster, 0, &image(cluster, 0), 1).await;
        assert_stays_out(cluster, copy, "still runs").await;
        let node = cluster.node(copy).unwrap();
        node.replica().identity().unblock_writes(WriteBlockReason::Impostor);
        assert_eq!(node.replica().identity().write_block_reason(), Some(WriteBlockReason::Impostor));
    });
}

#[test]
fn copy_with_a_default_name_does_not_pass_for_a_named_member() {
    simulate(3, async |cluster| {
        cluster.stop(0).await.unwrap();
        let copy = cluster.add_machine(Some(&image(cluster, 0)));
        cluster.configure(copy, |config| config.node.name = "host-7402".into());
        cluster.start(copy).await.unwrap();
        assert_stays_out(cluster, copy, "is a copy").await;
    });
}

#[test]
fn joiner_waits_until_every_member_can_reach_it() {
    simulate(3, async |cluster| {
        let joiner = cluster.add_machine(None);
        cluster.net().partition(&[&cluster.address(2)], &[&cluster.address(joiner)]);
        cluster.start(joiner).await.unwrap();
        assert_stays_out(cluster, joiner, "member n2 cannot reach it").await;
        cluster.net().heal();
        await_members(cluster, &[0, 1, 2, joiner]).await;
    });
}

#[test]
fn healthy_join_refuses_no_request_at_any_size() {
    for (before, after) in [(1, 2), (1, 3), (2, 4), (3, 5), (4, 8)] {
        simulate(before, async |cluster| {
            for _ in before..after {
                cluster.start(cluster.add_machine(None)).await.unwrap();
            }
            let client = async |machine: usize| {
                for step in 0..200 {
                    let node = cluster.node(machine).unwrap();
                    // A joiner accepts requests before it is ready.
                    if node.status().members.iter().filter(|member| member.state == "up").count()
                        > usize::from(machine >= before)
                    {
                        let key = format!("{machine}-{step}");
                        put(cluster, machine, &key).await;
                        assert_stored(cluster, machine, &key).await;
                    }
                    cluster.time().sleep(Duration::from_millis(20)).await;
                }
            };
            join_all((0..after).map(client)).await;
            let status = cluster.node(0).unwrap().status();
            assert!(status.members.len() == after && status.layout > 2, "the load must outlast the join: {status:?}");
        });
    }
}
