//! Layout changes on in-process nodes over real TCP: agreement, conflicting commits and membership changes.

use std::time::Duration;

use quorate::dynamo::cluster::JoinState;
use quorate::kv::admin::layouts::{CommitRequest, LabelsRequest, OperationView, PlanRequest, PlanView};
use quorate::kv::{Error, ErrorCode, ErrorReason, Kv, Outcome, ReadOptions, WriteOptions};
use quorate::node::Node;
use quorate::platform::env::Env;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};

use crate::support::cpu;
use crate::support::embedded;

/// Builds a plan that changes a zone label and moves no data.
fn zone(member: &str, zone: &str) -> PlanRequest {
    let labels = LabelsRequest { zone: Some(zone.into()), region: None };
    PlanRequest { labels: [(member.to_owned(), labels)].into(), ..PlanRequest::default() }
}

async fn wait_for_operation(node: &Node, id: &str) -> OperationView {
    loop {
        let operation = node.operation(id).unwrap();
        if !["running", "unheard"].contains(&operation.state.as_str()) {
            return operation;
        }
        Env::real().clock.sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_layout_takes_effect_on_all_nodes() {
    let _cpu = cpu::shared().await;
    let nodes = embedded::cluster(3).await;
    let plan = nodes[0].plan(zone("n2", "b")).await.unwrap();
    assert_eq!((plan.version, plan.copied, plan.bytes, plan.risks.len()), (2, 0, Some(0), 0));
    let elsewhere = nodes[1].commit(plan.id.clone(), CommitRequest { version: 2, ..CommitRequest::default() }).await;
    assert_eq!(elsewhere.unwrap_err().code, ErrorCode::NotKnown, "only the node that created a plan knows it");
    let started = nodes[0].commit(plan.id.clone(), CommitRequest { version: 2, ..CommitRequest::default() }).await;
    let started = started.unwrap();
    assert_eq!((started.version, &started.hash, started.warnings.len()), (2, &plan.hash, 0));
    for node in &nodes {
        let operation = wait_for_operation(node, &started.id).await;
        assert_eq!((operation.state.as_str(), operation.done, operation.total), ("done", 9, 9), "at any node");
        let view = node.layout();
        assert!(view.complete && view.waits_for.is_empty(), "{view:?}");
        assert_eq!((view.head.unwrap().hash, view.reads_in), (plan.hash.clone(), 2));
        assert_eq!(view.history[0].changes, ["n2 zone default to b"]);
        until("older layouts are dropped", || node.ring().live == [2]).await;
        assert_eq!((node.ring().version, node.ring().older.len()), (2, 0));
    }
    let again = nodes[0].commit(plan.id, CommitRequest { version: 2, ..CommitRequest::default() }).await.unwrap();
    assert_eq!(again, started, "committing the same plan again must succeed");
    embedded::stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_concurrent_commits_wins() {
    let _cpu = cpu::shared().await;
    let nodes = embedded::cluster(3).await;
    let first = nodes[0].plan(zone("n1", "a")).await.unwrap();
    let second = nodes[1].plan(zone("n1", "b")).await.unwrap();
    let commit = CommitRequest { version: 2, ..CommitRequest::default() };
    let (one, two) = tokio::join!(nodes[0].commit(first.id, commit), nodes[1].commit(second.id, commit));
    let lost = |error: &Error| (error.code, error.outcome, error.layout);
    let conflict = (ErrorCode::LayoutConflict, Outcome::NotApplied, Some(2));
    let (winner, loser) = match (one, two) {
        (Ok(won), Err(error)) | (Err(error), Ok(won)) => (won, error),
        both => panic!("one wins: {both:?}"),
    };
    assert_eq!(lost(&loser), conflict);
    assert!(loser.detail.contains(&winner.hash), "{}", loser.detail);
    for node in &nodes {
        assert_eq!(wait_for_operation(node, &winner.id).await.state, "done");
        assert_eq!(node.layout().head.unwrap().hash, winner.hash);
    }
    let stale = nodes[2].plan(zone("n3", "c")).await.unwrap();
    let next = nodes[0].plan(zone("n2", "c")).await.unwrap();
    let started = nodes[0].commit(next.id, CommitRequest { version: 3, ..CommitRequest::default() }).await.unwrap();
    wait_for_operation(&nodes[2], &started.id).await;
    let refused = nodes[2].commit(stale.id, CommitRequest { version: 3, ..CommitRequest::default() }).await;
    assert_eq!(lost(&refused.unwrap_err()), (ErrorCode::LayoutConflict, Outcome::NotApplied, Some(3)));
    embedded::stop(nodes).await;
}

fn id(number: usize) -> ObjectId {
    ObjectId::new(Bucket::new("b").unwrap(), Key::new(format!("k{number}").into_bytes()).unwrap())
}

const KEYS: usize = 40;

/// Asserts that every key is readable at R=all, rotating over the nodes. Retries while a coordinator still requires
/// dead owners from an older layout.
async fn assert_all_keys_readable(nodes: &[&Node]) {
    for (number, node) in (0..KEYS).zip(nodes.iter().cycle()) {
        let options = ReadOptions { r: Level::All, timeout: Duration::from_secs(10), ..ReadOptions::default() };
        let mut tries = 2000;
        let read = loop {
            match node.get(id(number), options.clone()).await {
                Err(error) if error.code == ErrorCode::QuorumUnavailable && tries > 0 => {
                    tries -= 1;
                    Env::real().clock.sleep(Duration::from_millis(5)).await;
                }
                read => break read.unwrap(),
            }
        };
        assert_eq!(read.siblings.len(), 1, "{}", id(number));
    }
}

/// Plans and commits a change and waits for it. Replans if an automatic change intervenes.
async fn change(node: &Node, request: PlanRequest) -> PlanView {
    loop {
        let planned = match node.plan(request.clone()).await {
            Ok(plan) => {
                let commit = CommitRequest { version: plan.version, ..CommitRequest::default() };
                node.commit(plan.id.clone(), commit).await.map(|started| (plan, started))
            }
            Err(error) => Err(error),
        };
        match planned {
            Ok((plan, started)) => {
                let operation = wait_for_operation(node, &started.id).await;
                assert_eq!((operation.state.as_str(), operation.done), ("done", operation.total), "{operation:?}");
                return plan;
            }
            Err(error) => {
                let passing = error.code == ErrorCode::LayoutConflict || error.detail.contains("is not complete yet");
                assert!(passing, "{error}");
                Env::real().clock.sleep(Duration::from_millis(5)).await;
            }
        }
    }
}

/// Waits until every node sees the change as complete. Stopping a node earlier would block the next change.
async fn complete(nodes: &[Node]) {
    until("the change is complete", || {
        nodes.iter().all(|node| node.layouts().snapshot().is_some_and(|snapshot| snapshot.view().is_complete()))
    })
    .await;
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    println!("waits until {what}");
    while !condition() {
        Env::real().clock.sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_added_leave_are_removed_and_replaced_and_no_key_is_lost() {
    let _cpu = cpu::shared().await;
    let mut nodes = embedded::cluster_with(3, |config| config.node.auto_join = false).await;
    for number in 0..KEYS {
        let options = WriteOptions { timeout: Duration::from_secs(10), ..WriteOptions::default() };
        nodes[0].put(id(number), format!("v{number}").into(), options).await.unwrap();
    }
    let names = |node: &Node| -> Vec<String> {
        let mut names: Vec<_> = node.status().members.into_iter().map(|member| member.name).collect();
        names.sort();
        names
    };
    let is_candidate =
        |node: &Node, name: &str| node.layout().candidates.iter().any(|candidate| candidate.name == name);
    let one = |name: &str| vec![name.to_owned()];

    nodes.push(embedded::joiner("n4", &nodes).await);
    until("n4 is a join candidate", || is_candidate(&nodes[0], "n4")).await;
    let rejected = nodes[0].plan(PlanRequest { add: one("n5"), ..PlanRequest::default() }).await.unwrap_err();
    assert!(rejected.detail.contains("did you mean n4?"), "{rejected}");
    let plan = change(&nodes[0], PlanRequest { add: one("n4"), ..PlanRequest::default() }).await;
    assert!(plan.copied > 0 && plan.bytes.is_some_and(|bytes| bytes > 0), "{plan:?}");
    let commit = CommitRequest { version: plan.version, ..CommitRequest::default() };
    let again = nodes[0].commit(plan.id.clone(), commit).await.unwrap();
    assert_eq!(
        (again.version, &again.hash),
        (plan.version, &plan.hash),
        "a commit stays idempotent after a later automatic change"
    );
    assert_eq!(nodes[3].wait_until_serving().await, JoinState::Serving);
    assert_eq!(names(&nodes[3]), ["n1", "n2", "n3", "n4"]);
    assert_all_keys_readable(&nodes.iter().collect::<Vec<_>>()).await;

    let left = change(&nodes[2], PlanRequest { leave: one("n2"), ..PlanRequest::default() }).await;
    assert_eq!(names(&nodes[2]), ["n1", "n3", "n4"], "the change completes only after n2 is removed");
    until("n2 knows that it has left", || matches!(nodes[1].join_state(), JoinState::Refused(_))).await;
    let commit = CommitRequest { version: left.version, ..CommitRequest::default() };
    let operation = nodes[2].commit(left.id, commit).await.unwrap().id;
    assert_eq!(nodes[1].operation(&operation).unwrap_err().reason(), Some(ErrorReason::Decommissioned));
    nodes.remove(1).shutdown().await.unwrap();
    assert_all_keys_readable(&nodes.iter().collect::<Vec<_>>()).await;
    complete(&nodes).await;

    // n3 dies and n5 replaces it.
    nodes.remove(1).shutdown().await.unwrap();
    let down = |node: &Node, name: &str| node.status().members.iter().any(|m| m.name == name && m.state == "down");
    until("n3 is down", || down(&nodes[0], "n3")).await;
    let leaves = nodes[0].plan(PlanRequest { leave: one("n3"), ..PlanRequest::default() }).await.unwrap_err();
    assert!(leaves.detail.contains("n3 cannot leave while it is down"), "{leaves}");
    nodes.push(embedded::joiner("n5", &nodes).await);
    until("n5 is a join candidate", || is_candidate(&nodes[0], "n5")).await;
    let replace = vec![quorate::kv::admin::layouts::Replacement { old: "n3".into(), new: "n5".into() }];
    let plan = change(&nodes[0], PlanRequest { replace, ..PlanRequest::default() }).await;
    let row_for = |name: &str| plan.members.iter().find(|member| member.name == name).unwrap().changes.clone();
    assert_eq!((row_for("n3"), row_for("n5")), (one("replaced by n5"), one("replaces n3")));
    assert_eq!(nodes[2].wait_until_serving().await, JoinState::Serving);
    assert_eq!(names(&nodes[2]), ["n1", "n4", "n5"]);
    assert_all_keys_readable(&nodes.iter().collect::<Vec<_>>()).await;
    complete(&nodes).await;

    // n4 dies and is removed.
    nodes.remove(1).shutdown().await.unwrap();
    until("n4 is down", || down(&nodes[0], "n4")).await;
    change(&nodes[0], PlanRequest { remove: one("n4"), ..PlanRequest::default() }).await;
    assert_eq!(names(&nodes[1]), ["n1", "n5"]);
    assert_all_keys_readable(&nodes.iter().collect::<Vec<_>>()).await;
    embedded::stop(nodes).await;
}

/// Status names a node that died while joining and suggests an abort, which restores the previous membership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_stalled_by_a_dead_node_is_reported_and_aborted() {
    let _cpu = cpu::shared().await;
    let nodes = embedded::cluster_with(3, |config| config.node.auto_join = false).await;
    let joiner = embedded::joiner("n4", &nodes).await;
    let is_candidate = || nodes[0].layout().candidates.iter().any(|candidate| candidate.name == "n4");
    until("n4 is a join candidate", is_candidate).await;
    let plan = nodes[0].plan(PlanRequest { add: vec!["n4".into()], ..PlanRequest::default() }).await.unwrap();
    joiner.shutdown().await.unwrap();
    let commit = CommitRequest { version: plan.version, ..CommitRequest::default() };
    let started = nodes[0].commit(plan.id, commit).await.unwrap();
    let waiting = || {
        let warnings = nodes[1].status().attention;
        warnings.into_iter().find(|item| item.code == "change_waits")
    };
    until("status names n4", || waiting().is_some()).await;
    let item = waiting().unwrap();
    assert!(item.text.contains("waiting for n4, which is down (waiting since 2"), "{}", item.text);
    assert_eq!(item.command, "quorate layout abort");
    until("n3 waits for n4", || nodes[2].layout().waits_for.iter().any(|wait| wait.member == "n4")).await;
    until("n2 knows that n4 is down", || {
        nodes[1].status().members.iter().any(|member| member.name == "n4" && member.state == "down")
    })
    .await;
    let other = nodes[1].plan(zone("n1", "b")).await.unwrap_err();
    assert_eq!((other.code, other.outcome), (ErrorCode::LayoutRefused, Outcome::NotApplied), "{other}");
    let reverted = nodes[1].abort(quorate::kv::admin::layouts::AbortRequest::default()).await.unwrap();
    assert_eq!(wait_for_operation(&nodes[1], &reverted.id).await.state, "done");
    let aborted = wait_for_operation(&nodes[0], &started.id).await;
    assert_eq!((aborted.state.as_str(), aborted.error.is_some()), ("superseded", true), "{aborted:?}");
    assert_eq!(nodes[0].layout().trackers.len(), 3);
    embedded::stop(nodes).await;
}
