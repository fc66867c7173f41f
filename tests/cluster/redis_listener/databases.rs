//! Databases on each kind of bucket, and the commands that list or empty them.

use std::collections::BTreeSet;

use quorate::options::{ReadOptions, WriteOptions};
use quorate::{Bucket, Key, Kv, ObjectId};
use serde_json::json;

use super::Connection;
use super::{cluster, configure, connect};
use crate::support::cpu;
use crate::support::embedded::{config, stop, wait_until_all_up};
use crate::support::ports::free_addresses;

fn id(bucket: &str, key: &'static str) -> ObjectId {
    ObjectId::new(Bucket::new(bucket).unwrap(), Key::new(key).unwrap())
}

async fn fill(client: &mut Connection, count: usize) {
    let commands: Vec<_> = (0..count).map(|index| format!("SET key:{index} v")).collect();
    client.expect(&commands.iter().map(|command| (command.as_str(), "OK")).collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn first_use_through_all_nodes_creates_one_linearizable_bucket() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3, |options| options.redis.databases = vec!["0=sessions".into()]).await;
    let increments = nodes.iter().map(async |node| connect(node).await.call("INCR n").await);
    let replies: BTreeSet<_> = futures_util::future::join_all(increments).await.into_iter().collect();
    assert_eq!(Vec::from_iter(replies), ["1", "2", "3"]);
    assert!(nodes[0].is_linearizable(&Bucket::new("sessions").unwrap()));

    let read = nodes[1].get(id("sessions", "n"), ReadOptions::default()).await.unwrap();
    assert_eq!(read.siblings[0].value.as_ref().unwrap().bytes, "3");
    nodes[1].put(id("sessions", "n"), "41".into(), WriteOptions::default()).await.unwrap();
    assert_eq!(connect(&nodes[2]).await.call("INCR n").await, "42");
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_kind_decides_which_commands_run() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis1", json!({"mode": "lww"})).await;
    configure(&nodes, "redis2", json!({"role": "cache", "backing": "redis1"})).await;
    configure(&nodes, "redis3", json!({"role": "cache"})).await;
    configure(&nodes, "redis4", json!({"mode": "siblings"})).await;
    let mut client = connect(&nodes[0]).await;
    for database in ["SELECT 1", "SELECT 2"] {
        let steps = [
            (database, "OK"),
            ("SET a 1 EX 1000", "OK"),
            ("MSET a 2 b 3", "OK"),
            ("MGET a b c", "[2, 3, nil]"),
            ("SET a 3 NX", "-ERR this form of 'set' needs atomic"),
            ("INCR a", "-ERR this form of 'incr' needs atomic"),
            ("HGET a x", "-ERR this form of 'hget' needs atomic"),
            ("WATCH a", "-ERR this form of 'watch' needs atomic"),
            ("UNWATCH", "OK"),
            ("DEL a b c", "2"),
            ("EXISTS a", "0"),
        ];
        client.expect(&steps).await;
    }
    let steps = [
        ("SELECT 1", "OK"),
        ("CONSISTENCY READ one WRITE 4", "OK"),
        ("SET stored 1", "-ERR"),
        ("CONSISTENCY WRITE all", "OK"),
        ("CONSISTENCY", "[read, one, write, all]"),
        ("SETEX stored 1000 yes", "OK"),
        ("SELECT 2", "OK"),
        ("GET stored", "yes"),
        ("FLUSHDB", "OK"),
        ("GET stored", "yes"),
        ("SELECT 3", "OK"),
        ("HSET h x 1", "1"),
        ("GET h", "-WRONGTYPE"),
        ("SELECT 4", "OK"),
        ("GET a", "-ERR database 4 is bucket redis4, which keeps siblings"),
    ];
    client.expect(&steps).await;
    // Alone, this read is answered from the node's memory.
    client.expect(&[("SELECT 3", "OK"), ("GET h", "-WRONGTYPE")]).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn flush_of_a_cache_reaches_other_regions() {
    let _cpu = cpu::shared().await;
    let (addresses, mut nodes) = (free_addresses(2), Vec::new());
    for (region, address) in ["eu", "us"].into_iter().zip(&addresses) {
        let mut config = config(region, address, addresses.clone());
        config.node.region = region.into();
        nodes.push(quorate::Node::builder().config(config).redis_listen("127.0.0.1:0").start().await.unwrap());
    }
    wait_until_all_up(&nodes).await;
    configure(&nodes, "redis0", json!({"role": "cache"})).await;
    let (mut eu, mut us) = (connect(&nodes[0]).await, connect(&nodes[1]).await);
    us.expect(&[("SET k 1", "OK"), ("GET k", "1")]).await;
    eu.expect(&[("FLUSHDB", "OK")]).await;
    us.expect(&[("GET k", "nil")]).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_continues_on_any_node_even_if_the_client_deletes_its_keys() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis1", json!({"role": "cache", "n": 1})).await;
    for (database, count) in [(0, 250), (1, 3500)] {
        let mut clients = Vec::new();
        for node in &nodes {
            clients.push(connect(node).await);
            clients.last_mut().unwrap().call(&format!("SELECT {database}")).await;
        }
        fill(&mut clients[0], count).await;
        let size = count.to_string();
        let steps = [
            ("DEL key:0", "1"),
            ("SADD set x", "1"),
            ("DBSIZE", &size),
            ("KEYS key:[0-2]", "[key:1, key:2]"),
            ("SCAN 0 MATCH s* TYPE set", "[0, [set]]"),
            ("SCAN 0 MATCH s* TYPE hash", "[0, []]"),
        ];
        clients[1].expect(&steps).await;
        for deletes in [false, true] {
            let (mut cursor, mut seen, mut pages) = ("0".to_owned(), Vec::new(), 0);
            while pages == 0 || cursor != "0" {
                let client = &mut clients[pages % 3];
                let reply = client.call(&format!("SCAN {cursor}")).await.replace(['[', ']', ','], "");
                let (next, keys) = reply.split_once(' ').unwrap();
                assert!(next.parse::<u64>().unwrap() < 1 << 53, "JavaScript clients parse cursors as numbers");
                seen.extend(keys.split_whitespace().map(str::to_owned));
                if deletes && !keys.is_empty() {
                    client.call(&format!("DEL {keys}")).await;
                }
                (cursor, pages) = (next.to_owned(), pages + 1);
            }
            assert!(pages > 1);
            assert_eq!((seen.len(), BTreeSet::from_iter(&seen).len()), (count, count));
        }
        assert_eq!(clients[2].call("DBSIZE").await, "0");
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_large_flushes_change_the_layout_and_none_does_with_a_node_down() {
    let _cpu = cpu::shared().await;
    let mut nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis1", json!({"role": "cache"})).await;
    let first = nodes[0].clone();
    let purges = || first.bucket(&Bucket::new("redis1").unwrap()).unwrap().generation;
    let (mut client, before) = (connect(&first).await, purges());
    client.expect(&[("SET other 1", "OK"), ("SELECT 1", "OK"), ("SET a 1", "OK"), ("FLUSHDB", "OK")]).await;
    assert_eq!(purges(), before);
    fill(&mut client, 600).await;
    client.expect(&[("FLUSHDB", "OK"), ("DBSIZE", "0"), ("SELECT 0", "OK"), ("GET other", "1")]).await;
    assert_eq!(purges(), before + 1);

    nodes.pop().unwrap().shutdown().await.unwrap();
    let has_down_member = async || first.status().members.iter().any(|member| member.state != "up");
    crate::support::wait::until("a member is down", has_down_member).await;
    for round in 0..40 {
        client.expect(&[("SELECT 0", "OK"), ("SETNX a 1", "1"), ("SELECT 1", "OK"), ("SETNX a 1", "1")]).await;
        fill(&mut client, if round == 0 { 600 } else { 1 }).await;
        client.expect(&[("FLUSHALL", "OK"), ("DBSIZE", "0")]).await;
    }
    assert_eq!(purges(), before + 1);
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expiry_is_exact_or_refused_in_every_kind_of_bucket() {
    const YEAR: u64 = 365 * 86_400;
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |_| {}).await;
    let kinds = [("mode", "linearizable"), ("role", "cache"), ("mode", "lww"), ("mode", "counter")];
    for (database, (setting, kind)) in kinds.into_iter().enumerate() {
        configure(&nodes, &format!("redis{database}"), serde_json::json!({ setting: kind })).await;
        let mut client = connect(&nodes[0]).await;
        client.expect(&[(&format!("SELECT {database}"), "OK")]).await;
        client.call(if kind == "counter" { "INCR k" } else { "SET k 1" }).await;

        let commands: &[&str] = match kind {
            "lww" => &["SET k 1 EX @", "SETEX k @ 1"],
            "counter" => &["EXPIRE k @", "PEXPIRE k @000"],
            _ => &["SET k 1 EX @", "PSETEX k @000 1", "GETEX k EX @", "EXPIRE k @"],
        };
        for command in commands {
            let reply = client.call(&command.replace('@', &(10 * YEAR).to_string())).await;
            assert!(!reply.starts_with('-'), "{kind}: {command}: {reply}");
            let expiry = client.call("EXPIRETIME k").await;
            let ttl: u64 = client.call("TTL k").await.parse().unwrap();
            assert!(ttl.abs_diff(10 * YEAR) < 3600, "{kind}: {command}: {ttl}");

            let too_long = command.replace('@', &(20 * YEAR).to_string());
            client.expect(&[(&too_long, "-ERR invalid expire time"), ("EXPIRETIME k", &expiry)]).await;
        }
    }
    stop(nodes).await;
}
