//! Rolling restarts that wait only for readiness (I-READY), and nodes that must become ready although members are gone.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::dynamo::cluster::JoinState;
use quorate::kv::{ReadOptions, WriteOptions};
use quorate::platform::env::Bug;
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::net::{CrashKind, Link};

use crate::harness::{SECOND, id, owners_and_fallbacks, sim};
use crate::sweep::{scenario_seeds, search_seeds};

/// What happens to each node between its stop and its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Restart {
    Intact,
    /// For two seconds, the node cannot reach the member that will keep running.
    BrieflyCut,
    RolledBack,
    Wiped,
}

fn is_ready(cluster: &Cluster, machine: usize) -> bool {
    cluster.node(machine).is_some_and(|node| node.ready().is_ok())
}

async fn await_ready(cluster: &Cluster, machine: usize) -> Result<(), String> {
    let is_ready = cluster.until(60 * SECOND, || is_ready(cluster, machine)).await;
    is_ready
        .then_some(())
        .ok_or_else(|| format!("n{machine} is not ready: {:?}", cluster.node(machine).unwrap().ready()))
}

async fn ready_cluster(time: quorate::sim::time::SimTime, setup: Setup) -> Cluster {
    let cluster = Cluster::bootstrapped(time, Setup { lag: 0.0, ..setup }).await;
    for machine in 0..cluster.len() {
        await_ready(&cluster, machine).await.unwrap();
    }
    let (delay_min, delay_max) = (Duration::from_millis(10), Duration::from_millis(20));
    cluster.net().set_base(Link { delay_min, delay_max, ..Link::default() });
    cluster
}

async fn put(cluster: &Cluster, machine: usize, key: &str) -> Result<(), String> {
    let written = cluster.kv(machine).unwrap().put(id(key), "v".into(), WriteOptions::default()).await;
    written.map(drop).map_err(|error| format!("write at n{machine}: {error}"))
}

async fn check_stored(cluster: &Cluster, machine: usize, key: &str) -> Result<(), String> {
    match cluster.kv(machine).ok_or("the node has stopped")?.get(id(key), ReadOptions::default()).await {
        Ok(found) if found.siblings.is_empty() => Err(format!("{key} is lost")),
        Ok(_) => Ok(()),
        Err(error) => Err(format!("read at n{machine}: {error}")),
    }
}

async fn restart_each(cluster: &Cluster, restart: Restart) -> Result<(), String> {
    (0..cluster.len()).for_each(|machine| cluster.disk(machine, |disk| disk.keep_copy()));
    cluster.time().sleep(if restart == Restart::RolledBack { 5 * SECOND } else { SECOND }).await;
    for machine in 0..cluster.len() {
        cluster.stop(machine).await.unwrap();
        cluster.time().sleep(SECOND).await;
        match restart {
            Restart::Intact => {}
            Restart::BrieflyCut => {
                let survivor = cluster.address((machine + 2) % cluster.len());
                cluster.net().partition(&[&cluster.address(machine)], &[&survivor]);
            }
            Restart::RolledBack => cluster.disk(machine, |disk| disk.roll_back()),
            Restart::Wiped => cluster.disk(machine, |disk| disk.wipe()),
        }
        cluster.start(machine).await.unwrap();
        let is_early = restart == Restart::BrieflyCut && cluster.until(2 * SECOND, || is_ready(cluster, machine)).await;
        if !is_early {
            cluster.net().heal();
        }
        await_ready(cluster, machine).await?;
    }
    // Each replacement takes two layouts. More mean that a node was wiped during a change and had to be skipped.
    let expected = if restart == Restart::Wiped { 1 + 2 * cluster.len() as u64 } else { 1 };
    let layout = cluster.node(0).unwrap().status().layout;
    if layout > expected { Err(format!("layout {layout} instead of {expected}")) } else { Ok(()) }
}

/// Restarts every node while clients use the ready ones. Returns the first failed request, lost write or stuck node.
fn rolling_restart(seed: u64, nodes: usize, restart: Restart, bug: Option<Bug>) -> Result<(), String> {
    sim(seed, |time| async move {
        let mut setup = Setup::new(seed, nodes);
        setup.wraps.broken = bug;
        let cluster = ready_cluster(time, setup).await;
        if (nodes, restart) == (3, Restart::Intact) {
            // On fast links, a node reaches its peers long before their next heartbeat.
            cluster.net().set_base(Link::default());
        }
        let (is_done, written) = (Cell::new(false), RefCell::new(Vec::new()));
        let client = async |machine: usize| {
            for key in (0..).map(|step| format!("{machine}-{step}")).take_while(|_| !is_done.get()) {
                if is_ready(&cluster, machine) {
                    let requests = async {
                        put(&cluster, machine, &key).await?;
                        written.borrow_mut().push(key.clone());
                        check_stored(&cluster, machine, &key).await
                    };
                    // A request may arrive just after its node has been stopped.
                    requests
                        .await
                        .or_else(|error| if cluster.node(machine).is_some() { Err(error) } else { Ok(()) })?;
                }
                cluster.time().sleep(Duration::from_millis(10)).await;
            }
            Ok::<_, String>(())
        };
        let operator = async {
            let result = restart_each(&cluster, restart).await;
            is_done.set(true);
            result
        };
        let (requests, restarts) = tokio::join!(biased; join_all((0..nodes).map(client)), operator);
        let mut result = requests.into_iter().chain([restarts]).collect::<Result<(), _>>();
        let written = written.into_inner();
        for key in &written {
            if result.is_ok() {
                result = check_stored(&cluster, 0, key).await;
            }
        }
        assert!(result.is_err() || written.len() > 50, "only {} writes", written.len());
        cluster.end();
        result
    })
}

#[test]
fn rolling_restart_fails_no_request_and_loses_no_write() {
    use Restart::{BrieflyCut, Intact, RolledBack, Wiped};
    for seed in scenario_seeds(8) {
        for (nodes, restart) in [(3, Intact), (3, BrieflyCut), (3, RolledBack), (3, Wiped), (5, Intact)] {
            assert_eq!(rolling_restart(seed, nodes, restart, None), Ok(()), "seed {seed}, {nodes} nodes, {restart:?}");
        }
    }
}

#[test]
fn rolling_restart_needs_every_rule() {
    for (bug, nodes, restart, first_seed) in [
        (Bug::ReadyBeforeCounted, 3, Restart::Intact, 25),
        (Bug::ReadyWithoutContactGrace, 3, Restart::BrieflyCut, 1),
        (Bug::ReadyWhileUnsynced, 3, Restart::RolledBack, 1),
        (Bug::ReadyWhileRebuilding, 3, Restart::Wiped, 1),
        (Bug::ReadyBeforeVoting, 3, Restart::Wiped, 1),
        (Bug::StopWithoutNotice, 5, Restart::Intact, 1),
    ] {
        let caught = search_seeds(first_seed, 100)
            .find_map(|seed| Some((seed, rolling_restart(seed, nodes, restart, Some(bug)).err()?)));
        let (seed, failure) = caught.unwrap_or_else(|| panic!("no seed fails with the bug {bug:?}"));
        eprintln!("{bug:?}: seed {seed}: {failure}");
    }
}

#[test]
fn restarted_node_waits_for_its_first_heartbeats_before_it_refuses_a_request() {
    let mut early_requests = 0;
    for seed in scenario_seeds(4) {
        early_requests += sim(seed, |time| async move {
            let cluster = ready_cluster(time, Setup::new(seed, 3)).await;
            put(&cluster, 0, "old").await.unwrap();
            cluster.stop(2).await.unwrap();
            cluster.start(2).await.unwrap();
            let node = cluster.node(2).unwrap();
            while node.join_state() != JoinState::Serving {
                cluster.time().sleep(Duration::from_millis(1)).await;
            }

            let is_alone = node.status().members.iter().filter(|member| member.state == "up").count() == 1;
            let results = tokio::join!(biased; put(&cluster, 2, "new"), check_stored(&cluster, 2, "old"));
            assert_eq!(results, (Ok(()), Ok(())), "seed {seed}");
            cluster.end();
            usize::from(is_alone)
        });
    }
    assert!(early_requests > 0, "no request came before the first heartbeat reply");
}

/// Peers forward writes to a restarted node before it is ready.
#[test]
fn forwarded_write_passes_over_an_owner_that_sees_no_other_owner_yet() {
    for restarted in 0..3 {
        sim(1, |time| async move {
            let cluster = ready_cluster(time, Setup::new(1, 4)).await;
            let (mut owners, others) = owners_and_fallbacks(&cluster, "k");
            let restarted = owners.remove(restarted);
            cluster.stop(restarted).await.unwrap();
            for owner in owners {
                cluster.net().partition(&[&cluster.address(restarted)], &[&cluster.address(owner)]);
            }
            // A fast link makes the restarted node the preferred owner.
            let (from, to) = (cluster.address(others[0]), cluster.address(restarted));
            cluster.net().set_link(&from, &to, Some(Link::default()));
            cluster.net().set_link(&to, &from, Some(Link::default()));
            cluster.start(restarted).await.unwrap();
            for _ in 0..30 {
                put(&cluster, others[0], "k").await.unwrap();
                cluster.time().sleep(SECOND / 10).await;
            }
            cluster.end();
        });
    }
}

#[test]
fn cut_off_node_becomes_ready_and_names_the_members_it_lacks() {
    sim(1, |time| async move {
        let cluster = ready_cluster(time, Setup::new(1, 3)).await;
        cluster.stop(0).await.unwrap();
        cluster.net().partition(&[&cluster.address(0)], &[&cluster.address(1), &cluster.address(2)]);
        cluster.start(0).await.unwrap();
        let node = cluster.node(0).unwrap();
        assert!(!cluster.until(10 * SECOND, || is_ready(&cluster, 0)).await);
        assert!(node.ready().unwrap_err().contains("reached no other member"));
        assert!(is_ready(&cluster, 1), "a later fault takes no node out of service");
        node.wait_until_ready().await.unwrap();
        let mut gaps = node.readiness_gaps();
        gaps.sort();
        assert!(gaps.pop().unwrap().contains("no majority has confirmed its clock"));
        assert_eq!(gaps, ["n1 is down", "n2 is down"]);
        cluster.net().heal();
        assert!(cluster.until(5 * SECOND, || node.ready().is_err() || node.readiness_gaps().is_empty()).await);
        assert_eq!(node.ready(), Ok(()));
        cluster.end();
    });
}

#[test]
fn joiner_is_ready_only_while_a_missing_member_stalls_its_rebuild() {
    sim(1, |time| async move {
        let cluster = ready_cluster(time, Setup::new(1, 3)).await;
        let joiner = cluster.add_machine(None);
        cluster.start(joiner).await.unwrap();
        assert!(cluster.until(30 * SECOND, || cluster.node(0).unwrap().status().layout == 2).await);
        cluster.crash(2, CrashKind::Killed);
        await_ready(&cluster, joiner).await.unwrap();
        let node = cluster.node(joiner).unwrap();
        let gaps = node.readiness_gaps();
        assert!(gaps.len() == 2 && gaps[0] == "n2 is down" && gaps[1].contains("until layout 2"), "{gaps:?}");
        put(&cluster, joiner, "k").await.unwrap();
        check_stored(&cluster, joiner, "k").await.unwrap();
        cluster.start(2).await.unwrap();
        assert!(cluster.until(5 * SECOND, || !is_ready(&cluster, joiner)).await);
        await_ready(&cluster, joiner).await.unwrap();
        assert_eq!(node.readiness_gaps(), [""; 0]);
        cluster.end();
    });
}

#[test]
fn joiner_becomes_ready_with_its_data_beside_a_down_bystander() {
    sim(1, |time| async move {
        let cluster = ready_cluster(time, Setup::new(1, 3)).await;
        time.sleep(3 * SECOND).await;
        cluster.crash(2, CrashKind::Killed);
        let joiner = cluster.add_machine(None);
        cluster.start(joiner).await.unwrap();
        await_ready(&cluster, joiner).await.unwrap();
        assert_eq!(cluster.node(joiner).unwrap().readiness_gaps(), ["n2 is down"]);
        cluster.end();
    });
}

#[test]
fn unsynced_node_without_a_quorum_is_not_ready_and_says_why() {
    sim(1, |time| async move {
        let cluster = ready_cluster(time, Setup::new(1, 3)).await;
        cluster.stop(0).await.unwrap();
        cluster.disk(0, |disk| disk.keep_copy());
        cluster.start(0).await.unwrap();
        await_ready(&cluster, 0).await.unwrap();
        cluster.stop(0).await.unwrap();
        cluster.disk(0, |disk| disk.roll_back());
        cluster.crash(2, CrashKind::Killed);
        cluster.start(0).await.unwrap();
        let reason = await_ready(&cluster, 0).await.unwrap_err();
        assert!(reason.contains("cannot finish without n2"), "{reason}");
        cluster.start(2).await.unwrap();
        await_ready(&cluster, 0).await.unwrap();
        cluster.end();
    });
}
