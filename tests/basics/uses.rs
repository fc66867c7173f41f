//! One test for each of Quorate's three uses.

use std::convert::Infallible;
use std::time::Duration;

use quorate::Node;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::support::embedded;
use crate::support::ports::free_addresses;
use crate::support::wait::until;

#[tokio::test]
async fn each_http_request_chooses_its_consistency_level() {
    let mut cluster = Cluster::start(3).await;
    assert_eq!(cluster.put(0, "b/old?w=all", "on every replica").await.status, 204);
    cluster.nodes[2].kill();
    cluster.nodes[0].wait_until_up(2).await;

    for (level, is_available) in [("one", true), ("2", true), ("quorum", true), ("3", false), ("all", false)] {
        let write = cluster.put(0, &format!("b/{level}?w={level}"), "v").await;
        let read = cluster.get(0, &format!("b/old?r={level}")).await;
        if is_available {
            assert_eq!((write.status, read.body.as_str()), (204, "on every replica"), "{level}");
        } else {
            assert_eq!((write.status, read.status), (503, 503), "{level}");
            assert!(write.body.contains("not_applied"), "{}", write.body);
            assert_eq!(cluster.get(0, &format!("b/{level}")).await.status, 404);
        }
    }
}

#[tokio::test]
async fn an_experiment_finds_stale_reads_only_where_quorums_do_not_overlap() {
    let cluster = Cluster::start(3).await;
    cluster.run(0, "fault slow n3 --by 100ms --timeout 10s");
    let endpoints: Vec<String> = cluster.nodes.iter().map(|node| format!("http://{}", node.client_address())).collect();

    let workload = "--duration 2s --rate 50 --keys 2 --reads 50% --probes 0 --timeout 10s";
    let line = format!("lab run -r 1,3 -w 1 {workload} --endpoint {} -o json", endpoints.join(","));
    let results: Value = serde_json::from_str(&cluster.run(0, &line)).unwrap();

    let stale = |setting: usize| results["settings"][setting]["stale"]["count"].as_u64();
    assert!(stale(0).unwrap() > 0, "{results}");
    assert_eq!(stale(1), Some(0), "{results}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_embedded_node_caches_and_stores_for_its_region() {
    let cluster = Cluster::start(3).await;
    let mut config = embedded::config("service", &free_addresses(1)[0], cluster.nodes[0].seeds.clone());
    config.node.region = "edge".into();
    let node = Node::builder().config(config).start().await.unwrap();
    tokio::time::timeout(Duration::from_secs(120), node.wait_until_ready()).await.expect("the node joins").unwrap();
    let open = |name| node.open_bucket(name).unwrap().timeout(Duration::from_secs(10));

    let pages = open("pages");
    pages.ensure(json!({"role": "cache", "ttl": "1h"})).await.unwrap();
    let load = async |text: &'static str| Ok::<_, Infallible>(Some(text.into()));
    assert_eq!(pages.get_or_load("home", load("first")).await.unwrap().unwrap(), "first");
    until("the cache answers", async || pages.get("home").await.is_ok_and(|hit| hit.is_some())).await;
    assert_eq!(pages.get_or_load("home", load("second")).await.unwrap().unwrap(), "first");
    assert_eq!(cluster.get(0, "pages/home").await.status, 404, "each region has its own cache");

    open("orders").put("17", "paid").await.unwrap();
    assert_eq!(cluster.get(1, "orders/17").await.body, "paid");
    node.shutdown().await.unwrap();
}
