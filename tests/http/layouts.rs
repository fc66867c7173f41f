//! The layout admin API, on the first node of a simulated cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate::Node;
use quorate::kv::admin::WorkerCommand;
use quorate::kv::admin::layouts::{CommitRequest, PlanRequest};
use quorate::protocol::ring::Layout;
use quorate::server::http::{Accept, Api, Connections, RequestLimits, ServeLimits, admin_router, serve};
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time;
use serde_json::{Value, json};
use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::raw_http;
use crate::raw_http::Response;

/// A listener without a socket.
struct Pipes(mpsc::UnboundedReceiver<DuplexStream>);

impl Accept for Pipes {
    type Io = DuplexStream;

    async fn accept(&mut self) -> (DuplexStream, Option<SocketAddr>) {
        match self.0.recv().await {
            Some(pipe) => (pipe, None),
            None => std::future::pending().await,
        }
    }

    fn local_address(&self, _: &DuplexStream) -> Option<SocketAddr> {
        None
    }
}

/// The admin listener of `n0`.
struct Server {
    cluster: Cluster,
    node: Node,
    pipes: mpsc::UnboundedSender<DuplexStream>,
}

/// Runs `test` on a cluster of `members` nodes, which one more node is waiting to join.
fn with_cluster(members: usize, test: impl AsyncFnOnce(&Server)) {
    let run = |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup { auto_join: false, ..Setup::new(1, members) }).await;
        cluster.start(cluster.add_machine(None)).await.unwrap();
        let server = Server::start(cluster);
        server.wait_for_candidate().await;

        Box::pin(test(&server)).await;
        server.cluster.end();
    };
    time::run(1, run).unwrap();
}

impl Server {
    fn start(cluster: Cluster) -> Self {
        let node = cluster.node(0).unwrap();
        let env = node.env();
        let routes = admin_router(Arc::new(Api::new(&node, env.clone(), RequestLimits::default())), None);
        let (pipes, accepted) = mpsc::unbounded_channel();
        let (limits, stop) = (ServeLimits::default(), CancellationToken::new());
        env.tasks.spawn(serve(Pipes(accepted), routes, Connections::new(), limits, env.clone(), node.metrics(), stop));
        Self { cluster, node, pipes }
    }

    fn newest(&self) -> Layout {
        self.node.layouts().newest().unwrap()
    }

    async fn until(&self, what: &str, condition: impl Fn() -> bool) {
        assert!(self.cluster.until(Duration::from_secs(60), condition).await, "{what}: {:?}", self.node.layout());
    }

    async fn wait_for_candidate(&self) {
        self.until("a node asks to join", || !self.node.layout().candidates.is_empty()).await;
    }

    async fn wait_for_state(&self, name: &str, state: &str) {
        let has_state = || self.node.status().members.iter().any(|it| it.name == name && it.state == state);
        self.until(&format!("{name} is {state}"), has_state).await;
    }

    /// Crashes these members, and waits until `n0` considers them down.
    async fn crash(&self, names: &[&str]) {
        names.iter().for_each(|name| self.cluster.crash(name[1..].parse().unwrap(), CrashKind::Killed));
        for name in names {
            self.wait_for_state(name, "down").await;
        }
    }

    /// Pauses or resumes the transfers of `n0`. A pause holds up a change in which it gains partitions.
    fn steer_transfers(&self, command: WorkerCommand) {
        self.node.steer("transfers", command).unwrap();
    }

    async fn send(&self, verb: &str, path: &str, body: &[u8]) -> Response {
        let request = raw_http::request(verb, path.as_bytes(), &[], body);
        let (mut client, served) = tokio::io::duplex(64 << 10);
        client.write_all(&request).await.unwrap();
        self.pipes.send(served).unwrap();

        let response = raw_http::receive(&mut client, false).await.expect("an answer");
        raw_http::contract::check(&request, &response);
        response
    }

    async fn get(&self, path: &str) -> Response {
        self.send("GET", path, b"").await
    }

    async fn post(&self, path: &str, body: Value) -> Response {
        self.send("POST", path, body.to_string().as_bytes()).await
    }

    /// Creates a plan and returns its ID and version.
    async fn plan(&self, body: Value) -> (String, u64) {
        let answer = self.post("/admin/layout/plans", body).await;
        assert_eq!(answer.status, 200, "{:?}", answer.json());
        let plan = answer.json();
        (plan["id"].as_str().unwrap().to_owned(), plan["version"].as_u64().unwrap())
    }

    async fn commit(&self, plan: &str, body: Value) -> Response {
        self.post(&format!("/admin/layout/plans/{plan}/commit"), body).await
    }

    /// Asserts that a POST fails with this status and code, and a detail containing `reason`.
    async fn assert_rejected(&self, path: &str, body: Value, status: u16, code: &str, reason: &str) {
        let answer = self.post(path, body).await;
        assert_eq!((answer.status, answer.problem().as_str()), (status, code), "{}", answer.json());
        let detail = answer.json()["detail"].as_str().unwrap().to_owned();
        assert!(detail.contains(reason), "{detail:?} does not say {reason:?}");
    }
}

#[test]
fn layout_change_is_planned_committed_and_tracked() {
    with_cluster(4, async |server| {
        let answer = server.post("/admin/layout/plans", json!({"add": ["n4"], "weights": {"n0": 200}})).await;
        let plan = answer.json();
        assert_eq!(
            (answer.status, &plan["kind"], &plan["parent"], &plan["version"]),
            (200, &json!("change"), &json!(1), &json!(2))
        );
        let members = plan["members"].as_array().unwrap();
        let changes: Vec<&Value> = members.iter().map(|member| &member["changes"]).collect();
        assert_eq!(changes, [&json!(["weight 100 to 200"]), &json!([]), &json!([]), &json!([]), &json!(["joins"])]);
        assert!(plan["copied"].as_u64().unwrap() > 0, "{plan}");
        assert_eq!(server.newest().version(), 1, "a plan changes nothing");
        let id = plan["id"].as_str().unwrap();
        assert_eq!(plan["command"], format!("quorate layout commit {id} --version 2"));

        server.steer_transfers(WorkerCommand::Pause);
        let started = server.commit(id, json!({"version": 2})).await;
        assert_eq!((started.status, started.json()["hash"] == plan["hash"]), (202, true));
        let operation = format!("/admin/operations/{}", started.json()["id"].as_str().unwrap());
        let running = server.get(&operation).await.json();
        assert!(running["state"] == "running" && running["done"].as_u64() < running["total"].as_u64(), "{running}");
        let awaited: Vec<&Value> = running["waits_for"].as_array().unwrap().iter().map(|it| &it["member"]).collect();
        assert!(awaited.contains(&&json!("n0")) && awaited.contains(&&json!("n4")), "{running}");
        let view = server.get("/admin/layout").await.json();
        assert_eq!(json!([view["complete"], view["head"]["version"], view["reads_in"]]), json!([false, 2, 1]));
        assert_eq!(view["live"].as_array().unwrap().len(), 2);
        assert_eq!(view["head"]["changes"], json!(["n0 weight 100 to 200", "n4 joins"]));
        assert_eq!(view["deciders"], json!(["n0", "n1", "n2", "n3"]), "a joining node must not vote yet");

        server.steer_transfers(WorkerCommand::Resume);
        let is_done = || server.node.operation(started.json()["id"].as_str().unwrap()).unwrap().state == "done";
        server.until("the change completes", || is_done() && server.node.layout().complete).await;
        let done = server.get(&operation).await.json();
        assert_eq!((&done["state"], &done["done"], &done["error"]), (&json!("done"), &done["total"], &Value::Null));
        assert_eq!(server.get("/admin/layout").await.json()["complete"], true);
    });
}

#[test]
fn invalid_layout_requests_are_rejected_without_effect() {
    with_cluster(4, async |server| {
        let plans = "/admin/layout/plans";
        server.assert_rejected(plans, json!({"leave": ["n33"]}), 400, "bad_parameter", "did you mean n3?").await;
        server.assert_rejected(plans, json!({"leaves": ["n3"]}), 400, "bad_parameter", "unknown field `leaves`").await;
        server
            .assert_rejected(
                plans,
                json!({"labels": {"n0": {"rack": "a"}}}),
                400,
                "bad_parameter",
                "unknown field `rack`",
            )
            .await;
        server.assert_rejected(plans, json!({}), 400, "bad_parameter", "nothing would change").await;
        server.assert_rejected(plans, json!([1]), 400, "bad_parameter", "request body").await;
        server
            .assert_rejected("/admin/layout/plans/abc/commit", json!({"version": 2}), 404, "not_known", "plan again")
            .await;
        server.assert_rejected("/admin/layout/plans/abc/commit", json!({}), 400, "bad_parameter", "version").await;
        server.assert_rejected("/admin/layout/abort", json!({}), 409, "layout_refused", "nothing to abort").await;
        server
            .assert_rejected("/admin/layout/skip", json!({"members": ["n2"]}), 409, "layout_refused", "n2 is up")
            .await;
        for (verb, path) in [
            ("GET", plans),
            ("PUT", "/admin/layout/skip"),
            ("POST", "/admin/layout"),
            ("DELETE", "/admin/operations/x"),
        ] {
            let answer = server.send(verb, path, b"").await;
            assert_eq!((answer.status, answer.problem().as_str()), (405, "method_not_allowed"), "{verb} {path}");
        }
        for path in ["/admin/layout/plans/a/b/commit", "/admin/layout/plan", "/admin/operations/"] {
            assert_eq!(server.get(path).await.status, 404, "{path}");
        }
        let answer = server.get("/admin/operations/layout-2-xyz").await;
        assert_eq!((answer.status, answer.problem().as_str()), (404, "not_known"));
        assert_eq!(server.newest().version(), 1);
    });
}

#[test]
fn node_without_a_cluster_has_no_layout() {
    let run = |time| async move {
        let cluster = Cluster::new(time, Setup::new(1, 3));
        cluster.start(0).await.unwrap();
        let server = Server::start(cluster);

        let (plans, add) = ("/admin/layout/plans", json!({"add": ["n1"]}));
        server.assert_rejected(plans, add, 503, "not_serving", "cannot change the layout").await;
        assert_eq!(server.get("/admin/layout").await.json()["head"], Value::Null);
        server.cluster.end();
    };
    time::run(1, run).unwrap();
}

#[test]
fn losing_commit_reports_the_winning_layout() {
    with_cluster(4, async |server| {
        let (mine, version) = server.plan(json!({"weights": {"n0": 2}})).await;
        let (other, _) = server.plan(json!({"add": ["n4"]})).await;
        let commit = format!("/admin/layout/plans/{mine}/commit");
        server.assert_rejected(&commit, json!({"version": 9}), 400, "bad_parameter", "creates layout 2").await;
        assert_eq!(server.commit(&other, json!({"version": version})).await.status, 202);
        server
            .assert_rejected(
                &commit,
                json!({"version": version}),
                409,
                "layout_conflict",
                "layout 2 was committed first",
            )
            .await;
        let late = server.commit(&mine, json!({"version": version})).await.json();
        assert_eq!((&late["layout"], &late["outcome"]), (&json!(2), &json!("not_applied")));
        assert!(late["detail"].as_str().unwrap().contains(&server.newest().hash().to_string()), "names the winner");
    });
}

#[test]
fn commit_without_a_majority_is_undecided_and_can_still_lose() {
    with_cluster(4, async |server| {
        let (mine, version) = server.plan(json!({"weights": {"n0": 3}})).await;
        let commit = format!("/admin/layout/plans/{mine}/commit");
        let addresses = [0, 1, 2, 3].map(|machine| server.cluster.address(machine));
        let addresses = addresses.each_ref().map(String::as_str);
        server.cluster.net().partition(&addresses[..1], &addresses[1..]);
        server.assert_rejected(&commit, json!({"version": version}), 504, "undecided", "may still be").await;

        let other = server.cluster.node(1).unwrap();
        let request = PlanRequest { weights: [("n1".to_owned(), 2)].into(), ..PlanRequest::default() };
        let plan = other.plan(request).await.unwrap();
        other.commit(plan.id, CommitRequest { version, force: true, accept_data_loss: false }).await.unwrap();
        server.cluster.net().heal();
        server.until("n0 learns of the other layout", || server.newest().version() >= version).await;
        server.assert_rejected(&commit, json!({"version": version}), 409, "layout_conflict", "plan again").await;
    });
}

#[test]
fn risky_plans_need_explicit_acceptance() {
    with_cluster(5, async |server| {
        // A partition loses two of its three owners, and a majority of the members is left.
        let owners = server.node.ring().partitions.remove(0).owners;
        let dead: Vec<&str> = owners.iter().take(3).map(String::as_str).filter(|name| *name != "n0").take(2).collect();
        server.crash(&dead).await;

        let answer = server.post("/admin/layout/plans", json!({"remove": dead})).await.json();
        assert_eq!(
            (&answer["risks"][0]["code"], &answer["risks"][0]["needs"]),
            (&json!("may_lose_data"), &json!("accept_data_loss"))
        );
        assert!(answer["command"].as_str().unwrap().ends_with(" --accept-data-loss"), "{answer}");
        let commit = format!("/admin/layout/plans/{}/commit", answer["id"].as_str().unwrap());
        server.assert_rejected(&commit, json!({"version": 2}), 409, "layout_refused", "may be lost").await;
        server
            .assert_rejected(&commit, json!({"version": 2, "force": true}), 409, "layout_refused", "may be lost")
            .await;

        server.wait_for_candidate().await;
        server.steer_transfers(WorkerCommand::Pause);
        let (thin, _) = server.plan(json!({"add": ["n5"], "weights": {"n0": 2}})).await;
        let grow = format!("/admin/layout/plans/{thin}/commit");
        server.assert_rejected(&grow, json!({"version": 2}), 409, "layout_refused", "too few live replicas").await;
        assert_eq!(server.post(&grow, json!({"version": 2, "force": true})).await.status, 202);
        server.wait_for_state("n5", "up").await;

        // A change in progress can skip dead nodes or be aborted.
        let skip = "/admin/layout/skip";
        server.assert_rejected(skip, json!({"members": dead}), 409, "layout_refused", "may be lost").await;
        let reverted = server.post("/admin/layout/abort", json!({"force": true})).await;
        assert_eq!((reverted.status, reverted.json()["version"].as_u64()), (202, Some(3)));
        assert_eq!(server.newest().members().len(), 6, "a live joining node stays a member");
    });
}

#[test]
fn forced_layout_needs_all_lost_nodes_and_accepted_data_loss() {
    with_cluster(4, async |server| {
        let force = "/admin/layout/force";
        server.crash(&["n2"]).await;
        let all = |gone: &[&str]| json!({"gone": gone, "accept_data_loss": true});
        server.assert_rejected(force, all(&["n2"]), 409, "layout_refused", "with an ordinary plan").await;

        server.crash(&["n1", "n3"]).await;
        server.assert_rejected(force, all(&["n2", "n3"]), 409, "layout_refused", "while n1 is down").await;
        let gone = ["n1", "n2", "n3"];
        server.assert_rejected(force, json!({"gone": gone}), 409, "layout_refused", "accepting data loss").await;
        let problem = server.post(force, json!({"gone": gone})).await.json();
        assert_eq!((&problem["reason"], problem.get("replicas")), (&json!("data_loss_not_accepted"), None));
        let started = server.post(force, all(&gone)).await;
        assert_eq!((started.status, started.json()["version"].as_u64()), (202, Some(2)));
        assert_eq!(server.newest().members().len(), 1);
    });
}
