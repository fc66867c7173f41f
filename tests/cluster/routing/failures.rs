//! Nodes that die, freeze or are replaced by a node of another cluster.

use serde_json::json;

use super::*;
use crate::support::{cpu, embedded::stop};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_outlives_its_only_endpoint() {
    let _cpu = cpu::exclusive().await;
    let mut nodes = cluster(3).await;
    let client = Client::connect([address(&nodes[0])]).unwrap();
    // Placement depends on random store IDs, so a few fixed keys could miss a node.
    let first_owner = |id: &_| nodes[0].owners(id).unwrap().owners.remove(0).node;
    let key_of = |name: &str| (0..1000).map(|number| id("other", number)).find(|id| first_owner(id) == name).unwrap();
    let keys = ["n0", "n1", "n2"].map(key_of);
    until("requests have led to discovery", async || {
        for key in &keys {
            client.delete(key.clone(), write_options()).await.unwrap();
        }
        nodes.iter().all(|node| writes(node) > 0)
    })
    .await;
    nodes.remove(0).crash().await;
    write_and_read(&client, "b", 0..30).await;
    // A new handle fetches the bucket's settings, which no owner is responsible for.
    assert_eq!(client.open_bucket("b").unwrap().timeout(TIMEOUT).get("k0").await.unwrap(), Some("v".into()));
    assert!(client.without_routing().get(id("b", 0), read_options()).await.is_err());
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_of_another_cluster_at_a_confirmed_address_gets_no_write() {
    let _cpu = cpu::exclusive().await;
    let mut nodes = cluster(3).await;
    let client = Client::connect([address(&nodes[0])]).unwrap();
    discover(&client, 3).await;
    let (gone, peer) = (nodes.pop().unwrap(), free_addresses(1));
    let taken = address(&gone);
    gone.shutdown().await.unwrap();
    let foreign = builder("n2", &peer[0], &taken, &[]).start().await.unwrap();
    foreign.wait_until_ready().await.unwrap();
    write_and_read(&client, "b", 0..30).await;
    assert!(sum(&foreign.metrics_text(), "quorate_http_requests_total", "PUT") > 0, "the address was in use");
    assert_eq!(writes(&foreign), 0);
    nodes.push(foreign);
    stop(nodes).await;
}

#[cfg(feature = "rocksdb")]
#[tokio::test]
async fn frozen_node_is_avoided_and_drops_the_write_that_waited_for_it() {
    use crate::support::server::{Server, start_all};

    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    servers.iter_mut().for_each(|server| server.set("cluster.partitions", "16"));
    start_all(&mut servers).await;
    let (frozen, connect) = (&servers[0], || Client::connect([servers[0].client_address()]).unwrap());
    let (reader, writer) = (connect(), connect());
    for (name, settings) in [("cache", json!({"role": "cache"})), ("latest", json!({"mode": "lww"}))] {
        reader.open_bucket(name).unwrap().configure(settings).await.unwrap();
    }
    let first_owned = async |bucket| {
        for id in (0..).map(|number| id(bucket, number)) {
            if reader.owners(&id).await.unwrap().owners[0].client == frozen.client_address() {
                return id;
            }
        }
        unreachable!()
    };
    let (cached, stored) = (first_owned("cache").await, first_owned("latest").await);
    reader.put(cached.clone(), "v".into(), write_options()).await.unwrap();
    discover(&reader, 3).await;
    discover(&writer, 3).await;
    let puts = async || sum(&frozen.client().metrics().await.unwrap(), "quorate_http_requests_total", "PUT");
    let puts_before = puts().await;
    frozen.signal("STOP");
    until("the node is frozen", async || frozen.is_suspended()).await;

    // By their timeouts alone, these reads would wait 30 s for the frozen node.
    let patient = ReadOptions { timeout: Duration::from_secs(60), ..ReadOptions::default() };
    let undiscovered = Client::connect([frozen.client_address(), servers[1].client_address()]).unwrap();
    let read = async |client: &Client| {
        let began = std::time::Instant::now();
        let read = tokio::time::timeout(TIMEOUT, client.get(cached.clone(), patient.clone())).await;
        println!("the cached read took {:?}", began.elapsed());
        assert_eq!(read.expect("the read waits for the frozen node").unwrap().siblings.len(), 1);
    };
    let hasty = WriteOptions { timeout: Duration::from_secs(6), ..WriteOptions::default() };
    let (_, _, written) =
        tokio::join!(read(&reader), read(&undiscovered), writer.put(stored.clone(), "old".into(), hasty));
    written.unwrap();
    // An object remembers 64 idempotency keys, so the replicas would no longer recognise the first attempt.
    for _ in 0..70 {
        writer.put(stored.clone(), "new".into(), write_options()).await.unwrap();
    }
    frozen.signal("CONT");
    until("the first attempt is answered", async || puts().await > puts_before).await;
    assert_eq!(puts().await, puts_before + 1, "later writes avoided the node");
    discover(&writer, 3).await;
    frozen.wait_until_up(3).await;
    let found = writer.get(stored, read_options()).await.unwrap();
    assert_eq!(found.siblings[0].value.as_ref().unwrap().bytes, "new");
}
