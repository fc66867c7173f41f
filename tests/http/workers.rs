//! Listing, pausing, resuming and triggering background workers on real nodes, and the related status warnings.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate::client::{Client, ClientConfig};
use quorate::kv::ErrorCode;
use quorate::kv::admin::layouts::{CommitRequest, PlanRequest};
use quorate::kv::admin::{HealthWarning, RepairRequest, WorkerCommand};
use quorate::node::Node;
use quorate::platform::env::Env;
use quorate::server::http::{Api, Connections, RequestLimits, ServeLimits, TcpSocket, admin_router, serve};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::raw_http;
use crate::support::embedded;

const WORKERS: [&str; 10] = [
    "mending",
    "transfers",
    "leftovers",
    "purging",
    "expiry",
    "collection",
    "anti-entropy",
    "hints",
    "scrub",
    "indexes",
];

async fn admin_of(node: &Node, stop: &CancellationToken) -> SocketAddr {
    let (env, metrics) = (node.env().clone(), node.metrics());
    let api = Arc::new(Api::new(node, env.clone(), RequestLimits::default()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let socket = TcpSocket::new(listener, env.clone());
    let served = serve(
        socket,
        admin_router(api, None),
        Connections::new(),
        ServeLimits::default(),
        env.clone(),
        metrics,
        stop.clone(),
    );
    env.tasks.spawn(served);
    address
}

fn client_of(admin: SocketAddr) -> Client {
    let mut config = ClientConfig::new(["http://127.0.0.1:1"]);
    config.admin_endpoints = vec![format!("http://{admin}")];
    Client::new(config, Env::real()).unwrap()
}

fn paused(node: &Node) -> Vec<HealthWarning> {
    node.status().attention.into_iter().filter(|warning| warning.code == "paused").collect()
}

async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..2000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting until {what}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_are_listed_paused_resumed_and_run() {
    let (nodes, stop) = (embedded::cluster(1).await, CancellationToken::new());
    let admin = admin_of(&nodes[0], &stop).await;
    let client = client_of(admin);
    let view = client.workers().await.unwrap();
    assert_eq!(view.node, "n1");
    assert_eq!(view.workers.iter().map(|worker| worker.name.as_str()).collect::<Vec<_>>(), WORKERS);
    assert!(view.workers.iter().all(|worker| !worker.about.is_empty() && worker.state != "paused"), "{view:?}");
    let rate = view.workers.iter().find(|worker| worker.name == "anti-entropy").unwrap().rate;
    assert_eq!(rate, Some(16 << 20), "{view:?}");

    let worker = client.control_worker("anti-entropy", WorkerCommand::Pause).await.unwrap();
    assert_eq!((worker.name.as_str(), worker.state.as_str()), ("anti-entropy", "paused"));
    let warnings = paused(&nodes[0]);
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert_eq!(warnings[0].command, "quorate workers resume anti-entropy");
    assert_ne!(client.control_worker("anti-entropy", WorkerCommand::Resume).await.unwrap().state, "paused");
    assert_eq!(paused(&nodes[0]), []);

    for (command, status) in [("resume?for=1s", 400), ("pause?for=2h", 400), ("pause?for=1h", 200)] {
        let response = raw_http::send(admin, "POST", &format!("/admin/workers/hints/{command}"), &[], b"").await;
        assert_eq!((response.status, paused(&nodes[0]).len()), (status, usize::from(status == 200)), "{command}");
    }
    nodes[0].pause_for("hints", Duration::from_millis(1)).unwrap();
    until("the pause ends by itself", || paused(&nodes[0]).is_empty()).await;

    // The first scheduled run is at least 30 seconds after startup, so this run is the triggered one.
    client.control_worker("expiry", WorkerCommand::Run).await.unwrap();
    let expiry = || nodes[0].workers_view().workers.into_iter().find(|worker| worker.name == "expiry").unwrap();
    until("it runs", || expiry().runs == 1 && expiry().ended.is_some()).await;

    let refused = client.control_worker("nobody", WorkerCommand::Run).await.unwrap_err();
    assert!(refused.code == ErrorCode::NotKnown && refused.detail.contains("anti-entropy, hints"), "{refused:?}");
    let post = async |path: &str| raw_http::send(admin, "POST", path, &[], b"").await;
    let response = post("/admin/workers/hints/stop").await;
    assert_eq!((response.status, response.problem().as_str()), (404, "not_known"));
    assert!(response.json()["detail"].as_str().unwrap().contains("pause, resume or run"), "{:?}", response.json());
    assert_eq!(post("/admin/workers").await.problem(), "method_not_allowed");
    assert_eq!(post("/admin/workers/hints").await.problem(), "no_such_route");
    assert_eq!(post("/admin/workers/hints/run?now=1").await.problem(), "bad_parameter");
    stop.cancel();
    embedded::stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repair_is_started_and_tracked_over_http() {
    let (nodes, stop) = (embedded::cluster(3).await, CancellationToken::new());
    let admin = admin_of(&nodes[1], &stop).await;
    let client = client_of(admin);
    let started = client.begin_repair(&RepairRequest { dry_run: true, ..RepairRequest::default() }).await.unwrap();
    assert!(started.node == "n2" && started.id.starts_with("repair-"), "{started:?}");
    let operation = loop {
        let operation = client.operation(&started.id).await.unwrap();
        if operation.state != "running" {
            break operation;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    let repair = operation.repair.clone().unwrap();
    assert_eq!((operation.state.as_str(), operation.total), ("done", 2 * u64::from(embedded::PARTITIONS)));
    assert_eq!((repair.compared, repair.keys, repair.dry_run), (operation.total, 0, true), "{repair:?}");
    let post = async |body: &str| raw_http::send(admin, "POST", "/admin/repairs", &[], body.as_bytes()).await;
    assert_eq!(post(r#"{"partition":3}"#).await.status, 202);
    for (body, expected_text) in [
        (r#"{"partition":64}"#, "0 to 63, got 64"),
        (r#"{"bucket":""}"#, "bucket"),
        (r#"{"partitions":3}"#, "unknown field"),
        (r#"{"accept_data_loss":true}"#, "requires a partition"),
    ] {
        let refused = post(body).await;
        assert_eq!((refused.status, refused.problem().as_str()), (400, "bad_parameter"), "{body}");
        assert!(refused.json()["detail"].as_str().unwrap().contains(expected_text), "{body}: {:?}", refused.json());
    }
    let get = async |path: &str| raw_http::send(admin, "GET", path, &[], b"").await;
    assert_eq!(get("/admin/repairs").await.problem(), "method_not_allowed");
    assert_eq!(get("/admin/operations/repair-1").await.problem(), "not_known");
    stop.cancel();
    embedded::stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_transfers_stall_a_layout_change_until_resumed() {
    let nodes = embedded::cluster(4).await;
    nodes[0].steer("transfers", WorkerCommand::Pause).unwrap();
    let leave = PlanRequest { leave: vec!["n4".into()], ..PlanRequest::default() };
    let plan = nodes[1].plan(leave).await.unwrap();
    let version = plan.version;
    nodes[1].commit(plan.id, CommitRequest { version, ..CommitRequest::default() }).await.unwrap();
    until("n1 has the new layout", || nodes[0].layout().head.is_some_and(|head| head.version == version)).await;
    let merges = |node: &Node| node.layout().waits_for.iter().map(|wait| wait.member.clone()).collect::<Vec<_>>();
    until("n1 is waited for", || merges(&nodes[1]).contains(&"n1".to_owned())).await;
    let warnings = paused(&nodes[0]);
    let text = format!("layout {version} is waiting for it");
    assert!(warnings.len() == 1 && warnings[0].text.contains(&text), "{warnings:?}");
    assert_eq!(warnings[0].command, "quorate workers resume transfers");
    until("n2 reports that n1 is paused", || paused(&nodes[1]).iter().any(|one| one.text.contains("n1"))).await;
    assert!(!nodes[1].layout().complete);
    nodes[0].steer("transfers", WorkerCommand::Resume).unwrap();
    until("it is complete", || nodes[..3].iter().all(|node| node.layout().complete)).await;
    assert_eq!(paused(&nodes[0]), []);
    embedded::stop(nodes).await;
}
