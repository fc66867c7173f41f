//! A member rejects a starting node, and then stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate::dynamo::cluster::JoinState;
use quorate::platform::transport::handshake::HandshakeError;
use quorate::platform::transport::{CallError, Rejection};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::net::CrashKind;

use crate::harness::{SECOND, sim};
use crate::intercept::intercepting;

const READY: &str = "no reason to be unready";

fn readiness(cluster: &Cluster, machine: usize) -> String {
    cluster.node(machine).unwrap().ready().err().unwrap_or_else(|| READY.to_owned())
}

async fn assert_comes_to(cluster: &Cluster, machine: usize, expected: &str) {
    let has_come = cluster.until(30 * SECOND, || readiness(cluster, machine).contains(expected)).await;
    assert!(has_come, "expected {expected:?}, got {:?}", readiness(cluster, machine));
}

/// Fails every call with `error` while `is_on` is set. The simulated handshake checks no secrets or settings.
fn rejecting(error: &HandshakeError, is_on: &Arc<AtomicBool>) -> NodeWrappers {
    let text = error.to_string();
    let is_on = Arc::clone(is_on);
    intercepting(None, move |call| {
        if is_on.load(Ordering::Relaxed) {
            return Box::pin(std::future::ready(Err(CallError::Rejected(Rejection::decode(&text)))));
        }
        call.send()
    })
}

#[test]
fn rejection_for_a_setting_ends_with_the_member_that_made_it() {
    let other_settings = HandshakeError::OtherSettings { mine: 1, theirs: 2, name: "n1".into() };
    for error in [HandshakeError::WrongSecret, HandshakeError::PeerTooOld("n1".into()), other_settings] {
        for death in [CrashKind::Killed, CrashKind::PowerCut] {
            let error = error.clone();
            sim(1, |time| async move {
                let is_rejecting = Arc::default();
                let setup = Setup { wraps: rejecting(&error, &is_rejecting), ..Setup::new(1, 2) };
                let cluster = Cluster::bootstrapped(time, setup).await;
                cluster.stop(0).await.unwrap();
                is_rejecting.store(true, Ordering::Relaxed);
                cluster.start(0).await.unwrap();
                time.sleep(30 * SECOND).await;
                assert!(readiness(&cluster, 0).contains(&error.to_string()), "{}", readiness(&cluster, 0));

                cluster.crash(1, death);
                is_rejecting.store(false, Ordering::Relaxed);
                assert_comes_to(&cluster, 0, READY).await;
                cluster.end();
            });
        }
    }
}

/// As with a rejected certificate, the node has already begun to serve.
#[test]
fn failed_authentication_ends_with_the_member_that_reported_it() {
    sim(1, |time| async move {
        let is_rejecting = Arc::default();
        let setup = Setup { wraps: rejecting(&HandshakeError::WrongSecret, &is_rejecting), ..Setup::new(1, 2) };
        let cluster = Cluster::bootstrapped(time, setup).await;
        cluster.stop(0).await.unwrap();
        cluster.stop(1).await.unwrap();
        cluster.start(0).await.unwrap();
        cluster.node(0).unwrap().wait_until_serving().await;
        is_rejecting.store(true, Ordering::Relaxed);
        time.sleep(30 * SECOND).await;
        assert!(readiness(&cluster, 0).contains("authentication with one has failed"), "{}", readiness(&cluster, 0));

        is_rejecting.store(false, Ordering::Relaxed);
        assert_comes_to(&cluster, 0, READY).await;
        cluster.end();
    });
}

#[test]
fn rejection_for_the_previous_process_ends_with_the_member_that_made_it() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(1, 2)).await;
        cluster.crash(0, CrashKind::PowerCut);
        cluster.start(0).await.unwrap();
        assert_comes_to(&cluster, 0, "another process is already running").await;

        cluster.crash(1, CrashKind::Killed);
        assert_comes_to(&cluster, 0, READY).await;
        cluster.end();
    });
}

#[test]
fn rejected_copy_reports_that_no_member_answers_and_stays_out() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(1, 2)).await;
        let copy = cluster.add_machine(Some(&cluster.disk(0, |disk| disk.snapshot())));
        cluster.start(copy).await.unwrap();
        assert_comes_to(&cluster, copy, "is a copy").await;

        cluster.stop(0).await.unwrap();
        cluster.stop(1).await.unwrap();
        time.sleep(60 * SECOND).await;
        let state = cluster.node(copy).unwrap().join_state();
        let is_explained = |why: &str| why.contains("no member answers") && why.contains("is a copy");
        assert!(matches!(&state, JoinState::Waiting(why) if is_explained(why)), "{state:?}");
        cluster.end();
    });
}
