//! Requests of the sizes that job queue libraries send.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use serde_json::json;

use super::{Connection, cluster, configure, connect, until};
use crate::support::cpu;
use crate::support::embedded::stop;

/// Runs the commands between `MULTI` and `EXEC`, and returns the reply of that.
async fn exec(client: &mut Connection, commands: impl Iterator<Item = String>) -> String {
    client.expect(&[("MULTI", "OK")]).await;
    for part in Vec::from_iter(commands).chunks(1000) {
        client.expect(&Vec::from_iter(part.iter().map(|command| (command.as_str(), "QUEUED")))).await;
    }
    client.call("EXEC").await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_transaction_takes_thousands_of_keys_or_scripts() {
    let _cpu = cpu::exclusive().await;
    let (keys, scripts) = if crate::support::is_full_run() { (65_536, 4096) } else { (8192, 1024) };
    let nodes = cluster(1, |options| options.redis.refuse_cross_key = true).await;
    let mut client = connect(&nodes[0]).await;
    let replies = exec(&mut client, (0..keys).map(|key| format!("INCR k{key}"))).await;
    assert!(replies.matches('1').count() == keys, "{replies:.100}");
    let sum = "\"local sum = 0 for key = 0, ARGV[1] - 1 do sum = sum + redis.call('GET', 'k' .. key) end return sum\"";
    client.expect(&[(&format!("EVAL {sum} 0 {keys}"), &keys.to_string())]).await;

    let add = "local id = redis.call('INCR', KEYS[1]) redis.call('HSET', 'job:' .. id, 'f', 'v') return id";
    let sha = client.call(&format!("SCRIPT LOAD \"{add} --{}\"", "x".repeat(20_000))).await;
    let replies = exec(&mut client, (0..scripts).map(|_| format!("EVALSHA {sha} 1 id"))).await;
    assert!(replies.ends_with(&format!(", {}, {scripts}]", scripts - 1)), "{replies:.100}");
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn script_follows_a_chain_of_keys_in_stores_and_caches() {
    let _cpu = cpu::exclusive().await;
    let nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis1", json!({"role": "cache"})).await;
    let mut client = connect(&nodes[0]).await;
    let link = "\"for key = 1, 500 do redis.call('SET', 'k' .. key, key + 1) end\"";
    let follow = "\"local key = 1 while true do local next = redis.call('GET', 'k' .. key) \
                  if not next then redis.call('SET', 'end', key) return key end key = next end\"";
    for select in ["SELECT 0", "SELECT 1"] {
        client.expect(&[(select, "OK"), (&format!("EVAL {link} 0"), "nil")]).await;
        client.expect(&[(&format!("EVAL {follow} 0"), "501"), ("GET end", "501"), ("DBSIZE", "501")]).await;
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn burst_of_clients_gets_one_reply_each_and_a_failing_one_affects_no_other() {
    let _cpu = cpu::exclusive().await;
    let nodes = cluster(3, |_| {}).await;
    let add = "local id = redis.call('INCR', KEYS[1]) redis.call('LPUSH', KEYS[2], id)";
    let ends = [
        (10, "while true do end", "-ERR the request exceeded"),
        (100, "return redis.error_reply('ERR forged, so nothing was changed')", "-ERR forged"),
        (200, "redis.call('SET', 'large', ('x'):rep(2e6))", "-ERR the value would exceed"),
    ];
    let clients = (0..300).map(async |number| {
        let failure = ends.iter().find(|(own, ..)| *own == number);
        let end = failure.map_or("return id", |(_, end, _)| end);
        let reply = connect(&nodes[number % 3]).await.call(&format!("EVAL \"{add} {end}\" 2 id wait")).await;
        match failure {
            Some((.., error)) => assert!(reply.starts_with(error), "{reply}"),
            None => return Some(reply.parse::<usize>().expect(&reply)),
        }
        None
    });
    let ids: BTreeSet<_> = join_all(clients).await.into_iter().flatten().collect();
    assert_eq!(ids, (1..=297).collect());
    connect(&nodes[0]).await.expect(&[("LLEN wait", "297")]).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_adds_several_times_max_value_to_a_collection() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis0", json!({"mode": "linearizable", "max_value": "8KiB"})).await;
    let (mut client, mut other) = (connect(&nodes[0]).await, connect(&nodes[1]).await);
    let jobs: String = (0..300).map(|job| format!(" {job} {job:0100}")).collect();
    for (command, first, second) in [("LPUSH l", "600", "1200"), ("ZADD z", "300", "0"), ("HSET h", "300", "0")] {
        client.expect(&[(&format!("{command}{jobs}"), first)]).await;
        client.expect(&[(&format!("{command}{jobs}"), second)]).await;
    }
    other.expect(&[("RPOP l", "0"), ("ZCARD z", "300"), ("HSTRLEN h 299", "100")]).await;
    let large_element = format!("RPUSH refused {}", "x".repeat(9000));
    client.expect(&[(&large_element, "-ERR the value would exceed"), ("EXISTS refused", "0")]).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn xinfo_reads_only_the_pending_entries_that_it_shows() {
    let _cpu = cpu::exclusive().await;
    let nodes = cluster(1, |_| {}).await;
    let mut client = connect(&nodes[0]).await;
    client.expect(&[("XGROUP CREATE s g 0 MKSTREAM", "OK")]).await;
    // Each pending entry stores its consumer's name, so the list exceeds the pages that one request may read.
    let deliver = "for _ = 1, 250 do redis.call('XADD', 's', '0-*', 'f', 'v') end \
                   return #redis.call('XREADGROUP', 'GROUP', 'g', ('c'):rep(4000), 'STREAMS', 's', '>')";
    for _ in 0..40 {
        client.expect(&[(&format!("EVAL \"{deliver}\" 1 s"), "1")]).await;
    }
    client.expect(&[("XCLAIM s g late 0 0-2 0-9999 JUSTID", "[0-2, 0-9999]")]).await;
    let info = client.call("XINFO STREAM s FULL COUNT 2").await;
    let (_, consumers) = info.split_once("consumers").expect(&info);
    let ids: Vec<_> = consumers.split(['[', ',']).filter(|word| word.starts_with("0-")).collect();
    assert_eq!(ids, ["0-1", "0-3", "0-2", "0-9999"]);
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn group_drains_a_full_stream_in_a_cache() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis0", json!({"role": "cache", "max_value": "4KiB"})).await;
    let mut client = connect(&nodes[0]).await;
    client.expect(&[("XGROUP CREATE s g 0 MKSTREAM", "OK")]).await;
    let mut ids = String::new();
    while let id = client.call("XADD s * f v").await
        && !id.starts_with('-')
    {
        ids += &format!(" {id}");
    }
    let count = &ids.split_whitespace().count().to_string();
    let delivered = client.call("XREADGROUP GROUP g c STREAMS s >").await;
    assert_eq!(&delivered.matches("[f, v]").count().to_string(), count, "{delivered}");
    client.expect(&[("XADD s * f v", "-ERR the value would exceed")]).await;
    client.expect(&[(&format!("XACK s g{ids}"), count), (&format!("XDEL s{ids}"), count), ("XLEN s", "0")]).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_on_many_keys_are_woken_by_any() {
    let _cpu = cpu::exclusive().await;
    let nodes = cluster(1, |_| {}).await;
    let mut other = connect(&nodes[0]).await;
    let mut waiters = Vec::new();
    for waiter in 0..10 {
        let keys: String = (0..1024).map(|key| format!(" {waiter}:{key}")).collect();
        waiters.push(connect(&nodes[0]).await);
        waiters[waiter].send(&format!("BLPOP{keys} 0\r\n")).await.unwrap();
    }
    until(&mut other, "INFO clients", "blocked_clients:10").await;
    for (number, waiter) in waiters.iter_mut().enumerate() {
        other.expect(&[(&format!("RPUSH {number}:1023 job"), "1")]).await;
        assert_eq!(super::next(waiter).await, format!("[{number}:1023, job]"));
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_list_shows_the_connections_of_all_nodes_that_are_up() {
    let _cpu = cpu::shared().await;
    let mut nodes = cluster(3, |_| {}).await;
    let mut clients = join_all(nodes.iter().map(connect)).await;
    for client in &mut clients {
        client.expect(&[("CLIENT SETNAME worker", "OK")]).await;
    }
    assert_eq!(clients[0].call("CLIENT LIST").await.matches("name=worker").count(), 3);
    let id = clients[1].call("CLIENT ID").await;
    assert_eq!(clients[0].call(&format!("CLIENT LIST ID {id}")).await.lines().count(), 1);
    clients.pop();
    stop(nodes.split_off(2)).await;
    assert_eq!(clients[0].call("CLIENT LIST").await.matches("name=worker").count(), 2);
    stop(nodes).await;
}
