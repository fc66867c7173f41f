//! The limits that the Redis listener shares with HTTP.

use super::Connection;
use crate::support::cpu;
use crate::support::ports::free_addresses;
use crate::support::server::{Server, start_all};

const SMALL_BUDGET: &[(&str, &str)] =
    &[("node.limits.responses", "4MiB"), ("node.redis.timeout", "1s"), ("node.redis.error_replies", "true")];

pub(super) async fn start(root: &std::path::Path, settings: &[(&str, &str)]) -> (Server, String) {
    let (mut servers, address) = (Server::cluster(1, root), free_addresses(1).remove(0));
    for (key, value) in [("node.redis_listen", address.as_str()), ("cluster.partitions", "16")].iter().chain(settings) {
        servers[0].set(key, value);
    }
    // Otherwise the peak of resident memory includes a varying amount that the node has freed.
    servers[0].runner = vec!["env".into(), "MIMALLOC_PURGE_DELAY=0".into()];
    start_all(&mut servers).await;
    servers[0].wait_until_ready().await;
    (servers.remove(0), address)
}

#[tokio::test]
async fn http_client_evicts_an_idle_redis_connection_at_the_shared_limit() {
    let _cpu = cpu::shared().await;
    let dir = tempfile::tempdir().unwrap();
    let (server, address) = start(dir.path(), &[("node.limits.connections", "1")]).await;
    let mut idle = Connection::open(&address).await.unwrap();
    assert_eq!(idle.call("PING").await, "PONG");
    while reqwest::get(format!("http://{}/v1/kv/b/k", server.client_address())).await.unwrap().status() == 503 {}
    assert!(idle.try_call("PING").await.is_err());
}

#[tokio::test]
async fn unfinished_commands_are_bounded_in_memory_and_time() {
    let _cpu = cpu::shared().await;
    let dir = tempfile::tempdir().unwrap();
    let settings = [("node.limits.bodies", "1MiB"), ("node.limits.body_timeout", "2s")];
    let (_server, address) = start(dir.path(), &settings).await;
    let mut clients = Vec::new();
    for _ in 0..3 {
        clients.push(Connection::open(&address).await.unwrap());
    }
    clients[0].expect(&[("MULTI", "OK")]).await;
    assert_eq!(clients[0].set_long("k", 900 << 10).await, "QUEUED");
    assert!(clients[1].set_long("k", 900 << 10).await.contains("node.limits.bodies"));
    clients[0].expect(&[("EXEC", "[OK]"), ("MULTI", "OK")]).await;
    assert_eq!(clients[0].set_long("k", 900 << 10).await, "QUEUED");
    clients[2].send("*2\r\n$3\r\nGET").await.unwrap();
    assert!(clients[2].reply().await.is_err());
    assert!(clients[0].reply().await.is_err(), "an idle transaction must not keep its share of the budget");
}

#[tokio::test]
async fn unread_replies_delay_only_large_reads_of_other_clients() {
    let _cpu = cpu::shared().await;
    let dir = tempfile::tempdir().unwrap();
    let (_server, address) = start(dir.path(), SMALL_BUDGET).await;
    let (mut slow, mut other) = (Connection::open(&address).await.unwrap(), Connection::open(&address).await.unwrap());
    assert_eq!(other.set_long("big", 1 << 20).await, "OK");
    slow.send(&"GET big\r\n".repeat(32)).await.unwrap();
    while !other.call("GET big").await.contains("node.limits.responses") {}
    other.expect(&[("SET small 1", "OK"), ("GET small", "1")]).await;
    for _ in 0..32 {
        assert_eq!(slow.reply().await.unwrap().len(), 1 << 20);
    }
    assert_eq!(other.call("GET big").await.len(), 1 << 20);
}

#[tokio::test]
async fn replies_of_transactions_and_scripts_wait_for_the_budget_and_change_nothing_without_it() {
    let _cpu = cpu::shared().await;
    let dir = tempfile::tempdir().unwrap();
    // The replies of `big` exceed a transaction's limit, so that block runs in parts.
    let settings = [SMALL_BUDGET, &[("node.redis.refuse_cross_key", "false")]].concat();
    let (_server, address) = start(dir.path(), &settings).await;
    let (mut slow, mut other) = (Connection::open(&address).await.unwrap(), Connection::open(&address).await.unwrap());
    for (key, bytes) in [("big", 1 << 20), ("medium", 60 << 10)] {
        assert_eq!(other.set_long(key, bytes).await, "OK");
    }
    slow.send(&"GET big\r\n".repeat(40)).await.unwrap();
    while !other.call("GET big").await.contains("node.limits.responses") {}
    for get in ["GET big", "GET medium"] {
        let steps = [("MULTI", "OK"), ("GET small", "QUEUED")].into_iter().chain([(get, "QUEUED"); 60]);
        other.expect(&steps.chain([("EXEC", "-TRYAGAIN")]).collect::<Vec<_>>()).await;
    }
    other
        .expect(&[
            ("EVAL \"return ('x'):rep(2e6)\" 0", "-TRYAGAIN"),
            ("EVAL \"redis.call('SET', KEYS[1], 1) return ('x'):rep(2e6)\" 1 small", "-TRYAGAIN"),
            ("GETDEL big", "-TRYAGAIN"),
            (&format!("MGET small{}", " medium".repeat(40)), "-TRYAGAIN"),
            ("EXISTS small", "0"),
        ])
        .await;
    drop(slow);
    while other.call("EXISTS big").await != "1" {}
    while other.call("GETDEL big").await.starts_with("-TRYAGAIN") {}
    other.expect(&[("EXISTS big", "0")]).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn transactions_share_one_budget_for_the_values_that_they_load() {
    let _cpu = cpu::shared().await;
    let dir = tempfile::tempdir().unwrap();
    let (server, address) =
        start(dir.path(), &[("node.limits.responses", "16MiB"), ("node.redis.timeout", "120s")]).await;
    let mut writer = Connection::open(&address).await.unwrap();
    for key in 0..60 {
        assert_eq!(writer.set_long(&key.to_string(), 1_000_000).await, "OK");
    }
    let mebibytes = |name: &str| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
        status.split_whitespace().skip_while(|word| *word != name).nth(1).unwrap().parse::<u64>().unwrap() >> 10
    };
    let before = mebibytes("VmRSS:");
    let gets: Vec<_> = (0..60).map(|key| format!("GET {key}")).collect();
    let transact = async |_| {
        let mut client = Connection::open(&address).await.unwrap();
        client.expect(&[("MULTI", "OK")]).await;
        client.expect(&Vec::from_iter(gets.iter().map(|get| (get.as_str(), "QUEUED")))).await;
        assert!(client.call("EXEC").await.len() > 60_000_000);
    };
    futures_util::future::join_all((0..12).map(transact)).await;
    let growth = mebibytes("VmHWM:") - before;
    assert!(growth < 270, "the node grew by {growth} MiB");
}

/// With one runtime thread, a script that kept it would delay the other connection's reply until after its own.
#[tokio::test]
async fn other_clients_are_served_while_a_script_runs() {
    let _cpu = cpu::shared().await;
    let (dir, address) = (tempfile::tempdir().unwrap(), free_addresses(1).remove(0));
    let mut servers = Server::cluster(1, dir.path());
    servers[0].set("node.redis_listen", &address);
    servers[0].runner = vec!["env".into(), "TOKIO_WORKER_THREADS=1".into()];
    start_all(&mut servers).await;
    let (mut busy, mut other) = (Connection::open(&address).await.unwrap(), Connection::open(&address).await.unwrap());
    busy.expect(&[("SET k 1", "OK")]).await;
    let colliding = "local t = {} for i = 1e5, 1e6 do t[#t + 1] = (tostring(i):gsub('.', '%0-')) .. ('-'):rep(28) end";
    for command in [format!("EVAL \"{colliding}\" 1 k"), format!("EVAL_RO \"{colliding}\" 1 k")] {
        let mut served = 0;
        let pings = async {
            loop {
                other.expect(&[("ECHO x", "x")]).await;
                served += 1;
            }
        };
        tokio::select! {
            reply = busy.call(&command) => assert!(reply.contains("nothing was changed"), "{reply}"),
            () = pings => {}
        }
        assert!(served > 20, "{served}");
    }
}

/// Stops two of three nodes, and waits until the first knows that, so that it sends them no write.
async fn lose_majority(nodes: &mut Vec<quorate::Node>) {
    crate::support::embedded::stop(nodes.split_off(1)).await;
    let down = || nodes[0].status().members.iter().filter(|node| node.state == "down").count();
    crate::support::wait::until("two members are down", async || down() == 2).await;
}

#[tokio::test]
async fn without_a_majority_commands_report_that_nothing_changed() {
    let _cpu = cpu::shared().await;
    let adjust = |options: &mut quorate::options::NodeOptions| {
        options.redis.timeout = std::time::Duration::from_millis(200);
        options.redis.error_replies = true;
    };
    let mut nodes = super::cluster(3, adjust).await;
    let mut client = super::connect(&nodes[0]).await;
    assert_eq!(client.call("SET a 1").await, "OK");
    lose_majority(&mut nodes).await;
    let commands = ["GET a", "INCR a", "MSET a 2 b 2", "DEL a b", "DBSIZE", "FLUSHDB", "WATCH a"];
    client.expect(&commands.map(|command| (command, "-TRYAGAIN"))).await;
    client.expect(&[("MULTI", "OK"), ("INCR a", "QUEUED"), ("EXEC", "-EXECABORT")]).await;
    crate::support::embedded::stop(nodes).await;
}

#[tokio::test]
async fn without_a_majority_the_connection_closes_after_the_earlier_replies() {
    let _cpu = cpu::shared().await;
    let mut nodes = super::cluster(3, |options| options.redis.timeout = std::time::Duration::from_millis(200)).await;
    assert_eq!(super::connect(&nodes[0]).await.call("SET a 1").await, "OK");
    lose_majority(&mut nodes).await;
    for command in ["GET a", "INCR a", "MSET a 2 b 2", "BLPOP l 0.01", "DBSIZE", "WATCH a"] {
        let mut client = super::connect(&nodes[0]).await;
        assert_eq!(client.call(&format!("ECHO before\r\n{command}\r\nECHO after")).await, "before");
        assert_eq!(client.reply().await.unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof, "{command}");
    }
    crate::support::embedded::stop(nodes).await;
}

/// After a closed connection, redis-py would resend the whole pipeline, and count twice.
#[tokio::test]
async fn without_a_majority_a_pipeline_that_has_written_gets_errors() {
    let _cpu = cpu::shared().await;
    let mut nodes = super::cluster(3, |options| options.redis.timeout = std::time::Duration::from_millis(200)).await;
    super::configure(&nodes, "redis0", serde_json::json!({"mode": "linearizable"})).await;
    super::configure(&nodes, "redis1", serde_json::json!({"mode": "counter", "r": "one", "w": "one"})).await;
    lose_majority(&mut nodes).await;

    let mut client = super::connect(&nodes[0]).await;
    let not_applied = "-ERR this command was not applied";
    let failing = [("SELECT 0", "OK"), ("INCR a", not_applied), ("SELECT 1", "OK"), ("INCR count", not_applied)];
    let block = [("MULTI", "OK"), ("INCR count", not_applied), ("EXEC", "-EXECABORT")];
    client.expect(&[&[("SELECT 1", "OK"), ("INCR count", "1")], &failing[..], &block].concat()).await;

    // A pipeline can also arrive in pieces.
    let mut client = super::connect(&nodes[0]).await;
    client.expect(&[("SELECT 1", "OK"), ("INCR count", "2")]).await;
    client.expect(&failing).await;

    // The connection stays usable, and a command that is alone is safe to resend again.
    for step in [("GET count", "2"), ("SELECT 0", "OK")] {
        client.expect(&[step]).await;
    }
    assert!(client.try_call("INCR a").await.is_err());
    crate::support::embedded::stop(nodes).await;
}
