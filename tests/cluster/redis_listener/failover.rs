//! The signs by which clients and load balancers leave a node: a failing `PING`, and closed connections.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::{Connection, cluster, configure, connect};
use crate::support::cpu;
use crate::support::embedded::stop;

/// Ways to increment `KEY` once, each with its number of replies.
const INCREMENTS: [(&str, usize); 3] = [
    ("INCR KEY\r\n", 1),
    ("MULTI\r\nINCR KEY\r\nEXEC\r\n", 3),
    ("EVAL \"return redis.call('INCR', KEYS[1])\" 1 KEY\r\n", 1),
];
const BUSY_CLIENTS: usize = 7;
const DEADLINE: Duration = Duration::from_secs(60);

async fn wait_until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(tokio::time::timeout(DEADLINE, waiting).await.is_ok(), "timed out waiting until {what}");
}

/// The increments that a client was told about.
#[derive(Default, Debug)]
struct Replies {
    applied: usize,
    unknown: usize,
}

/// Sends pipelines of increments until the node closes the connection.
async fn increment(mut client: Connection, number: usize) -> Replies {
    let (text, replies_each) = INCREMENTS[number % INCREMENTS.len()];
    // The last client is still sending when the node stops, and reads only afterwards.
    let count = if number == BUSY_CLIENTS - 1 { 2_000_000 } else { 20 };
    let (pipeline, mut replies) = (text.replace("KEY\r", &format!("k{number}\r")).repeat(count), Replies::default());
    loop {
        client.send(&pipeline).await.expect("the node must not reset the connection");
        for _ in 0..count * replies_each {
            match client.reply().await {
                Ok(reply) if reply.trim_matches(['[', ']']).parse::<usize>().is_ok() => replies.applied += 1,
                Ok(reply) if reply.starts_with("-UNKNOWN") => replies.unknown += 1,
                // Not `TRYAGAIN`, after which a client may repeat the pipeline's earlier increments.
                Ok(reply)
                    if reply.starts_with("-ERR this command was not applied") || reply.starts_with("-EXECABORT") => {}
                Ok(reply) => assert!(reply == "OK" || reply == "QUEUED", "{reply}"),
                Err(error) => {
                    assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
                    return replies;
                }
            }
        }
    }
}

/// Starts the busy clients, and waits until each has had an effect.
async fn start_clients(address: SocketAddr) -> Vec<JoinHandle<Replies>> {
    let (mut observer, mut clients) = (Connection::open(address).await.unwrap(), Vec::new());
    for number in 0..BUSY_CLIENTS {
        clients.push(tokio::spawn(increment(Connection::open(address).await.unwrap(), number)));
        let get = format!("GET k{number}");
        wait_until("the client has incremented", async || observer.call(&get).await.parse::<usize>().is_ok()).await;
    }
    clients
}

async fn join_clients(clients: Vec<JoinHandle<Replies>>) -> Vec<Replies> {
    let joined = tokio::time::timeout(DEADLINE, futures_util::future::try_join_all(clients)).await;
    joined.expect("the node must close busy connections").unwrap()
}

async fn assert_counts_match(address: SocketAddr, all_replies: &[Replies]) {
    let mut client = Connection::open(address).await.unwrap();
    for (number, replies) in all_replies.iter().enumerate() {
        let count: usize = client.call(&format!("GET k{number}")).await.parse().unwrap();
        let possible = replies.applied..=replies.applied + replies.unknown;
        assert!(possible.contains(&count), "k{number} is {count} after {replies:?}");
    }
}

/// The process also has an HTTP listener, which has no connections and so stops first.
#[cfg(all(feature = "cli", feature = "rocksdb"))]
#[tokio::test(flavor = "multi_thread")]
async fn sigterm_replies_to_every_applied_command() {
    let _cpu = cpu::shared().await;
    let dir = tempfile::tempdir().unwrap();
    let (mut server, address) = super::limits::start(dir.path(), &[]).await;
    let address: SocketAddr = address.parse().unwrap();
    let clients = start_clients(address).await;
    assert!(server.terminate().success());
    let replies = join_clients(clients).await;
    server.start();
    server.wait_until_ready().await;
    assert_counts_match(address, &replies).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_closes_connections_and_the_port_until_it_is_undone() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |_| {}).await;
    let (address, mut idle) = (nodes[0].redis_addr().unwrap(), connect(&nodes[0]).await);
    assert_eq!(idle.call("PING").await, "PONG");
    let clients = start_clients(address).await;

    nodes[0].drain();
    let replies = join_clients(clients).await;
    assert!(tokio::time::timeout(DEADLINE, idle.reply()).await.unwrap().is_err());
    drop(idle);
    wait_until("the port is closed", async || Connection::open(address).await.is_err()).await;

    nodes[0].set_draining(false);
    wait_until("the port is open", async || Connection::open(address).await.is_ok()).await;
    let mut client = connect(&nodes[0]).await;
    wait_until("PING succeeds", async || client.call("PING").await == "PONG").await;
    drop(client);
    assert_counts_match(address, &replies).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ping_fails_only_for_databases_that_need_the_lost_quorum() {
    let _cpu = cpu::shared().await;
    let mut nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis1", serde_json::json!({"role": "cache"})).await;
    configure(&nodes, "redis2", serde_json::json!({"mode": "lww"})).await;
    let mut client = connect(&nodes[0]).await;
    assert_eq!(client.call("SET k 1").await, "OK");

    stop(nodes.split_off(2)).await;
    let is_one_down = || nodes[0].status().members.iter().any(|node| node.state == "down");
    wait_until("a node is down", async || is_one_down()).await;
    assert_eq!(client.call("PING").await, "PONG");

    stop(nodes.split_off(1)).await;
    wait_until("PING fails", async || client.call("PING").await.starts_with("-LOADING")).await;
    let steps = [
        ("PING hello", "-LOADING this node reaches too few replicas of bucket redis0"),
        ("SELECT 1", "OK"),
        ("PING", "PONG"),
        ("SELECT 2", "OK"),
        ("PING", "-LOADING"),
        ("CONSISTENCY READ one WRITE one", "OK"),
        ("PING", "PONG"),
        ("SET k 1", "OK"),
    ];
    client.expect(&steps).await;
    drop(client);
    stop(nodes).await;
}
