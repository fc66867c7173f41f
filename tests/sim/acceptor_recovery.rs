//! Recovery of Paxos acceptors that lost their promises in a rollback. They vote on layouts again only
//! after every member has aborted its running proposals.

use std::time::Duration;

use quorate::kv::ErrorCode;
use quorate::kv::admin::layouts::{CommitRequest, ForceRequest, PlanRequest};
use quorate::platform::env::Bug;
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::disk::SimDisk;
use quorate::sim::net::CrashKind;
use quorate::sim::time::{self, SimTime};

use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);

fn sim<F: Future<Output = ()>>(seed: u64, body: impl FnOnce(SimTime) -> F) {
    time::run(seed, body).unwrap();
}

/// Starts four acceptors and rolls two back. The third detects the rollbacks, and the fourth is unreachable.
async fn roll_back_two_of_four(time: SimTime, seed: u64, broken: Option<Bug>) -> Cluster {
    let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
    let cluster = Cluster::bootstrapped(time, Setup { wraps, ..Setup::new(seed, 4) }).await;
    for machine in [0, 1] {
        cluster.stop(machine).await.unwrap();
        cluster.disk(machine, SimDisk::keep_copy);
        cluster.start(machine).await.unwrap();
        assert!(cluster.wait_until_healthy(60 * SECOND).await, "seed {seed}: {:?}", cluster.health_problems());
    }
    let names: Vec<String> = (0..4).map(|machine| cluster.address(machine)).collect();
    let rest: Vec<&str> = names[..3].iter().map(String::as_str).collect();
    cluster.net().partition(&[&names[3][..]], &rest);
    for machine in [0, 1] {
        cluster.crash(machine, CrashKind::Killed);
        cluster.disk(machine, |disk| disk.roll_back());
        cluster.start(machine).await.unwrap();
    }
    let proven =
        || [0, 1].iter().all(|machine| cluster.node(*machine).unwrap().metrics().replica.rollback_proofs.get() > 0);
    assert!(cluster.until(30 * SECOND, proven).await, "seed {seed}: the rollbacks were not detected");
    cluster
}

/// Commits a weight change through node `machine`. Returns whether consensus is reached in time.
async fn commit_weight(cluster: &Cluster, machine: usize, weight: u32) -> bool {
    let node = cluster.node(machine).unwrap();
    let weights = [("n2".to_owned(), weight)].into();
    let plan = node.plan(PlanRequest { weights, ..PlanRequest::default() }).await.unwrap();
    let commit = CommitRequest { version: plan.version, force: true, accept_data_loss: true };
    match node.commit(plan.id, commit).await {
        Ok(_) => true,
        Err(error) => {
            assert_eq!(error.code, ErrorCode::Undecided, "{error}");
            false
        }
    }
}

fn has_warning(cluster: &Cluster, machine: usize, code: &str) -> bool {
    cluster.node(machine).unwrap().status().attention.iter().any(|warning| warning.code == code)
}

fn acceptor_recoveries(cluster: &Cluster, machine: usize) -> u64 {
    cluster.node(machine).unwrap().metrics().layout.voices_regained.get()
}

#[test]
fn rolled_back_acceptors_vote_again_after_all_members_abort_proposals() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let cluster = roll_back_two_of_four(time, seed, None).await;
            assert!(cluster.until(10 * SECOND, || has_warning(&cluster, 2, "no_voice")).await, "seed {seed}");
            assert!(!commit_weight(&cluster, 2, 150).await, "seed {seed}: acceptors voted despite lost promises");
            assert_eq!(
                acceptor_recoveries(&cluster, 0) + acceptor_recoveries(&cluster, 1),
                0,
                "seed {seed}: an acceptor recovered without reaching every member"
            );
            cluster.net().heal();
            assert!(
                cluster.until(30 * SECOND, || (0..2).all(|at| acceptor_recoveries(&cluster, at) == 1)).await,
                "seed {seed}"
            );
            assert!(cluster.until(30 * SECOND, || !has_warning(&cluster, 2, "no_voice")).await, "seed {seed}");
            let pledged = (0..2).all(|machine| cluster.node(machine).unwrap().layouts().sync_ack_fence() >= 1);
            assert!(pledged, "seed {seed}: recovered acceptors must restore their pledged layout version");
            let started = commit_weight(&cluster, 0, 200).await || cluster.node(0).unwrap().layout().reads_in > 1;
            assert!(started, "seed {seed}: still undecided");
            let complete = || {
                let layouts = (0..4).map(|machine| cluster.node(machine).unwrap().layout());
                layouts.into_iter().all(|layout| layout.reads_in > 1 && layout.complete)
            };
            assert!(
                cluster.until(120 * SECOND, complete).await,
                "seed {seed}: {:?}",
                cluster.node(0).unwrap().layout()
            );
            cluster.end();
        });
    }
}

#[test]
fn forced_layout_unblocks_acceptor_recovery_after_member_loss() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let cluster = roll_back_two_of_four(time, seed, None).await;
            cluster.crash(3, CrashKind::PowerCut);
            let down = || cluster.node(2).unwrap().status().members.iter().any(|member| member.state == "down");
            assert!(cluster.until(60 * SECOND, || down() && has_warning(&cluster, 2, "no_voice")).await, "seed {seed}");
            let force = ForceRequest { gone: vec!["n3".into()], accept_data_loss: true };
            cluster.node(2).unwrap().force(force).await.unwrap();
            let complete = || {
                let layouts = (0..3).map(|machine| cluster.node(machine).unwrap().layout());
                layouts.into_iter().all(|layout| layout.reads_in > 1 && layout.complete)
            };
            assert!(
                cluster.until(120 * SECOND, complete).await,
                "seed {seed}: {:?}",
                cluster.node(0).unwrap().layout()
            );
            assert!(
                cluster.until(30 * SECOND, || (0..2).all(|at| acceptor_recoveries(&cluster, at) == 1)).await,
                "seed {seed}"
            );
            assert!(commit_weight(&cluster, 0, 200).await, "seed {seed}: the remaining members cannot reach consensus");
            cluster.end();
        });
    }
}

#[test]
fn voting_immediately_after_rollback_is_caught() {
    sim(1, |time| async move {
        let rule = Bug::SkipAcceptorRecovery;
        let cluster = roll_back_two_of_four(time, 1, Some(rule)).await;
        assert!(commit_weight(&cluster, 2, 150).await, "injected bug not caught");
        cluster.end();
    });
}
