//! A cluster of server processes, and the requests that these tests send to it.

use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::cpu;
use crate::support::embedded::PARTITIONS;
use crate::support::process::{quorate, stderr, stdout};
use crate::support::server::{Server, start_all};
use crate::support::wait::until;

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Server>,
    root: TempDir,
    _cpu: cpu::Guard,
}

/// The status, context and body of a response.
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) context: String,
    pub(crate) body: String,
}

fn configure(node: &mut Server, number: usize) {
    node.set("node.name", &format!("n{number}"));
    node.set("node.timeout", "10s");
    node.set("cluster.partitions", &PARTITIONS.to_string());
    node.flags.push("--enable-faults".into());
}

pub(crate) async fn send(request: RequestBuilder) -> Reply {
    let response = request.send().await.unwrap();
    let status = response.status().as_u16();
    let context = response.headers().get("quorate-context").map_or("", |token| token.to_str().unwrap()).to_owned();
    Reply { status, context, body: response.text().await.unwrap() }
}

impl Cluster {
    /// Starts the nodes n1, n2 and so on. Methods take a node's position, which begins at 0.
    pub(crate) async fn start(size: usize) -> Self {
        let _cpu = cpu::shared().await;
        let root = tempfile::tempdir().unwrap();
        let mut nodes = Server::cluster(size, root.path());
        for (index, node) in nodes.iter_mut().enumerate() {
            configure(node, index + 1);
        }

        start_all(&mut nodes).await;
        Self { nodes, root, _cpu }
    }

    /// Starts another node, whose only seed is n1, and waits until every node has finished the layout change.
    pub(crate) async fn add_node(&mut self) {
        let size = self.nodes.len() + 1;
        let mut node = Server::fresh(self.root.path(), &format!("n{size}"), &self.nodes[0].seeds[..1]);
        configure(&mut node, size);
        node.start();
        self.nodes.push(node);

        for node in &self.nodes {
            node.wait_until_up(size).await;
            let client = node.client();
            until("the join is complete", async || client.ring().await.is_ok_and(|ring| ring.live.len() == 1)).await;
        }
    }

    /// Builds a request for a path below `/v1/`.
    pub(crate) fn request(&self, node: usize, method: Method, path: &str) -> RequestBuilder {
        let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
        client.request(method, format!("http://{}/v1/{path}", self.nodes[node].client_address()))
    }

    pub(crate) async fn get(&self, node: usize, target: &str) -> Reply {
        send(self.request(node, Method::GET, &format!("kv/{target}"))).await
    }

    pub(crate) async fn put(&self, node: usize, target: &str, value: &str) -> Reply {
        send(self.request(node, Method::PUT, &format!("kv/{target}")).body(value.to_owned())).await
    }

    /// Runs a command against a node, and returns its output. Panics unless it succeeds.
    pub(crate) fn run(&self, node: usize, line: &str) -> String {
        let endpoint = format!("http://{}", self.nodes[node].client_address());
        let mut command = quorate(line.split(' '));
        command.env("QUORATE_ENDPOINTS", endpoint).env("QUORATE_ADMIN_ENDPOINTS", self.nodes[node].admin_address());

        let output = command.current_dir(&self.root).output().unwrap();
        assert!(output.status.success(), "{line}: {}", stderr(&output));
        stdout(&output)
    }

    /// Returns the names of the owners that store a value of `bucket/key`, as one node finds them. It repairs nothing.
    pub(crate) fn holders(&self, node: usize, target: &str) -> Vec<String> {
        let report: Value =
            serde_json::from_str(&self.run(node, &format!("where {target} --timeout 10s -o json"))).unwrap();
        let replicas = report["explain"]["replicas"].as_array().unwrap().iter();
        let mut names: Vec<String> = replicas
            .filter(|replica| replica["dots"].as_array().is_some_and(|dots| !dots.is_empty()))
            .map(|replica| replica["node"].as_str().unwrap().to_owned())
            .collect();
        names.sort();
        names
    }
}
