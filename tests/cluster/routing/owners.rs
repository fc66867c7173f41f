//! The choice of a node in a healthy cluster.

use quorate::kv::batch::{BatchResult, Operation};
use quorate::{ErrorCode, Level};
use serde_json::json;

use super::*;
use crate::support::{cpu, embedded::stop, is_full_run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn under_one_percent_is_forwarded_on_twelve_nodes() {
    let _cpu = cpu::exclusive().await;
    let nodes = cluster(12).await;
    let client = Client::connect([address(&nodes[0])]).unwrap();
    discover(&client, 12).await;
    let keys = if is_full_run() { 5000 } else { 250 };
    write_and_read(&client, "b", 0..keys).await;
    let routed = forwarded(&nodes);
    println!("{routed} of {} requests were forwarded", 2 * keys);
    assert!(100 * routed < 2 * keys as u64);

    let before = writes(&nodes[0]);
    write_and_read(&client.without_routing(), "other", 0..20).await;
    assert_eq!(writes(&nodes[0]) - before, 20);
    assert!(forwarded(&nodes) - routed > 10, "a node owns a quarter of the keys");
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_bucket_and_batches_go_to_the_first_owner() {
    let _cpu = cpu::exclusive().await;
    let nodes = cluster(4).await;
    let buckets =
        [("strict", json!({"mode": "linearizable"})), ("cache", json!({"role": "cache"})), ("single", json!({"n": 1}))];
    for (name, settings) in &buckets {
        nodes[0].open_bucket(name).unwrap().configure(settings.clone()).await.unwrap();
    }
    settle(&nodes).await;
    let client = Client::connect([address(&nodes[0])]).unwrap();
    discover(&client, 4).await;
    for (bucket, _) in buckets {
        for number in 0..20 {
            let first = nodes[0].owners(&id(bucket, number)).unwrap().owners.remove(0).node;
            let owner = nodes.iter().find(|node| node.config().node.name == first).unwrap();
            let before = writes(owner);
            write_and_read(&client, bucket, number..number + 1).await;
            assert_eq!(writes(owner), before + 1, "{bucket}/k{number}");
        }
    }

    let puts =
        (100..200).map(|number| Operation::Put(id("single", number), number.to_string().into(), write_options()));
    let results = client.batch(puts.collect()).await.unwrap();
    assert!(results.iter().all(|result| matches!(result, BatchResult::Wrote(Ok(_)))), "{results:?}");
    let gets = (100..200).map(|number| Operation::Get(id("single", number), read_options()));
    let values = client.batch(gets.collect()).await.unwrap().into_iter().map(|result| match result {
        BatchResult::Read(Ok(read)) => read.siblings[0].value.clone().unwrap().bytes,
        other => panic!("{other:?}"),
    });
    assert_eq!(values.collect::<Vec<_>>(), (100..200).map(|number| number.to_string()).collect::<Vec<_>>());
    assert_eq!(forwarded(&nodes), 0);

    // A failed operation keeps its position.
    let invalid = WriteOptions { w: Level::Count(9), ..write_options() };
    let mut operations: Vec<_> = (0..20).map(|number| Operation::Get(id("single", number), read_options())).collect();
    operations.push(Operation::Put(id("single", 0), "v".into(), invalid));
    let last = client.batch(operations).await.unwrap().pop().unwrap();
    assert!(matches!(&last, BatchResult::Wrote(Err(error)) if error.code == ErrorCode::BadParameter), "{last:?}");
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_follows_a_layout_change() {
    let _cpu = cpu::exclusive().await;
    let mut nodes = cluster(3).await;
    let client = Client::connect([address(&nodes[0])]).unwrap();
    discover(&client, 3).await;
    let (new, seed) = (free_addresses(2), nodes[0].config().node.peer_address.clone());
    nodes.push(builder("n3", &new[0], &new[1], &[seed]).start().await.unwrap());
    let next = std::cell::Cell::new(0);
    let round = async || write_and_read(&client, "b", next.get()..next.replace(next.get() + 40) + 40).await;
    until("the new member receives writes", async || {
        round().await;
        writes(&nodes[3]) > 0
    })
    .await;
    settle(&nodes).await;
    until("nothing is forwarded", async || {
        let before = forwarded(&nodes);
        round().await;
        forwarded(&nodes) == before
    })
    .await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_stays_in_its_region_while_a_member_there_is_up() {
    let _cpu = cpu::exclusive().await;
    let mut nodes = cluster_with(5, |index, builder| builder.region(if index < 2 { "us" } else { "eu" })).await;
    nodes[0].open_bucket("remote").unwrap().configure(json!({"regions": {"eu": 0}})).await.unwrap();
    settle(&nodes).await;
    let client = Client::connect([address(&nodes[4]), address(&nodes[0])]).unwrap();
    discover(&client, 3).await;
    write_and_read(&client, "b", 0..30).await;
    assert_eq!(forwarded(&nodes), 0);
    write_and_read(&client, "remote", 0..10).await;

    nodes.pop().unwrap().crash().await;
    write_and_read(&client, "b", 30..60).await;
    assert_eq!(client.discover().await, ["n2", "n3"]);
    assert_eq!((writes(&nodes[0]), writes(&nodes[1])), (0, 0));

    for node in nodes.split_off(2) {
        node.crash().await;
    }
    write_and_read(&client, "remote", 10..20).await;
    until("the client moves to the other region", async || client.discover().await == ["n0", "n1"]).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_a_group_go_to_its_owners_and_any_node_serves_them() {
    let _cpu = cpu::exclusive().await;
    let nodes = cluster(5).await;
    // All keys start with the delimiter, so they are one group.
    nodes[0].open_bucket("chat").unwrap().ensure(json!({"group_by": "k"})).await.unwrap();
    settle(&nodes).await;
    let client = Client::connect([address(&nodes[0])]).unwrap();
    discover(&client, 5).await;
    write_and_read(&client, "chat", 0..30).await;
    assert_eq!(forwarded(&nodes), 0);

    // A client that does not know the delimiter can choose any node.
    for (number, node) in (30..).zip(&nodes) {
        let client = Client::connect([address(node)]).unwrap().without_routing();
        write_and_read(&client, "chat", number..number + 1).await;
    }
    assert_eq!(forwarded(&nodes), 4, "two nodes are no owners");
    assert_eq!(client.open_bucket("chat").unwrap().scan("k").keys().await.unwrap().len(), 35);
    stop(nodes).await;
}
