//! Runs the shared request cases against three real nodes and checks what each node stores.

use std::sync::Arc;

use quorate::client::{Client, ClientConfig};
use quorate::kv::{Kv, ReadOptions};
use quorate::node::Node;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::ObjectId;
use quorate::server::http::{Api, Connections, RequestLimits, ServeLimits, TcpSocket, client_router, serve};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::raw_http;
use crate::raw_http::cases::{self, Listeners};
use crate::support::embedded;
use crate::support::wait::until;

struct Cluster {
    nodes: Vec<Node>,
    listeners: Listeners,
    stop: CancellationToken,
}

async fn three_nodes() -> Cluster {
    let (nodes, stop, mut addresses) = (embedded::cluster(3).await, CancellationToken::new(), Vec::new());
    for node in &nodes {
        let (env, metrics) = (node.env().clone(), node.metrics());
        let api = Arc::new(Api::new(node, env.clone(), RequestLimits::default()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        addresses.push(listener.local_addr().unwrap());
        let socket = TcpSocket::new(listener, env.clone());
        let served = serve(
            socket,
            client_router(api),
            Connections::new(),
            ServeLimits::default(),
            env.clone(),
            metrics,
            stop.clone(),
        );
        env.tasks.spawn(served);
    }
    Cluster { nodes, listeners: Listeners(addresses), stop }
}

impl Cluster {
    /// Returns a key's sibling count at R=all, asserting that all coordinators agree.
    async fn siblings(&self, id: &ObjectId) -> usize {
        let mut counts = Vec::new();
        for node in &self.nodes {
            let options = ReadOptions { r: Level::All, ..ReadOptions::default() };
            counts.push(node.get(id.clone(), options).await.unwrap().siblings.len());
        }
        assert!(counts.iter().all(|count| *count == counts[0]), "{id}: {counts:?}");
        counts[0]
    }

    /// Audits each node's storage and returns its object count.
    fn objects(&self) -> Vec<usize> {
        let objects = |node: &Node| embedded::audit(node, embedded::PARTITIONS).records.len();
        self.nodes.iter().map(objects).collect()
    }

    async fn end(self) {
        self.stop.cancel();
        embedded::stop(self.nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_key_is_addressable_and_replicated_unchanged() {
    let cluster = three_nodes().await;
    let stored = async |id: &ObjectId| cluster.siblings(id).await;
    let objects = cases::every_key_is_addressable(&cluster.listeners, stored).await;
    assert_eq!(cluster.objects(), [objects; 3]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_store_nothing_on_any_node() {
    let cluster = three_nodes().await;
    cases::invalid_requests_are_rejected(&cluster.listeners).await;
    assert_eq!(cluster.objects(), [0; 3]);
    cases::sloppy_writes_are_accepted(&cluster.listeners).await;
    until("every replica has the object", async || cluster.objects() == [1; 3]).await;
    // A sloppy read cannot guarantee that the owners are repaired.
    let target = "/v1/kv/b/sloppy?sloppy=on&repair=sync";
    let both = raw_http::send(cluster.listeners.round_robin(1), "GET", target, &[], b"").await;
    assert_eq!((both.status, both.problem()), (400, "bad_parameter".to_owned()), "{both:?}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contexts_are_checked_by_any_node() {
    let cluster = three_nodes().await;
    let stored = async |id: &ObjectId| cluster.siblings(id).await;
    cases::contexts_are_checked(&cluster.listeners, stored).await;
    assert_eq!(cluster.objects(), [1; 3]);
    cluster.end().await;
}

/// Writes through one node at W=1 and immediately reads through the next at R=1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_reads_its_writes_on_another_node_with_session_floors() {
    let cluster = three_nodes().await;
    for round in 0..12 {
        let results = async |index: usize, ops: Vec<Value>| {
            let body = json!({ "ops": ops }).to_string();
            let answer =
                raw_http::send(cluster.listeners.round_robin(index), "POST", "/v1/batch", &[], body.as_bytes()).await;
            assert_eq!(answer.status, 200, "{answer:?}");
            answer.json()["results"].as_array().unwrap().clone()
        };
        let put = |at| json!({"op": "put", "bucket": "b", "key": format!("{round}/{at}"), "value": "v", "w": "one"});
        let wrote = results(round, (0..20).map(put).collect()).await;
        assert!(wrote.iter().all(|result| result["status"] == 204 && result["outcome"] == "applied"), "{wrote:?}");
        let get = |(at, result): (usize, &Value)| {
            let key = format!("{round}/{at}");
            json!({"op": "get", "bucket": "b", "key": key, "r": "one", "floor": result["floor"]})
        };
        let read = results(round + 1, wrote.iter().enumerate().map(get).collect()).await;
        let missed = read.iter().filter(|result| result["value_b64"] != "dg").count();
        assert_eq!(missed, 0, "{read:?}");
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handle_reads_and_replaces_many_keys_with_a_result_for_each() {
    const MAX_VALUE: usize = 1 << 20;
    let cluster = three_nodes().await;
    let config = ClientConfig::new([format!("http://{}", cluster.listeners.round_robin(0))]);
    let client = Client::new(config, quorate::platform::env::Env::real()).unwrap();
    for handle in [client.open_bucket("remote"), cluster.nodes[0].open_bucket("embedded")] {
        let handle = handle.unwrap().timeout(std::time::Duration::from_secs(30));
        let check = async move {
            let keys = || (0..150).map(|number| number.to_string());
            handle.put_many(Vec::from_iter(keys().map(|key| (key, "old")))).await.into_iter().for_each(Result::unwrap);

            // The ten largest values exceed the limits of one request and of one response.
            let value_of = |key: &str| key.repeat(if key.len() == 1 { MAX_VALUE } else { 1 });
            let mut entries = vec![(String::new(), "no key".to_owned()), ("big".to_owned(), "v".repeat(MAX_VALUE + 1))];
            entries.push(("149".to_owned(), "repeated".to_owned()));
            entries.extend(keys().rev().map(|key| (key.clone(), value_of(&key))));
            let results = handle.put_many(entries).await;
            assert!(results[..2].iter().all(Result::is_err) && results[2..].iter().all(Result::is_ok), "{results:?}");

            let mut results = handle
                .get_many(Vec::from_iter([String::new(), "big".to_owned()].into_iter().chain(keys())))
                .await
                .into_iter();
            assert!(results.next().unwrap().is_err());
            assert_eq!(results.next().unwrap().unwrap(), None);
            assert!(results.map(|result| result.unwrap().unwrap()).eq(keys().map(|key| value_of(&key))));
        };
        tokio::spawn(check).await.unwrap();
    }
    cluster.end().await;
}
