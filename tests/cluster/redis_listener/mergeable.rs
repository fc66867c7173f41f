//! Databases whose buckets hold counters, sets or maps.

use futures_util::future::join_all;
use quorate::options::{ReadOptions, Update};
use quorate::{Bucket, Key, Kv, Node, ObjectId};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

use super::Connection;
use super::{cluster, configure, connect};
use crate::support::cpu;
use crate::support::embedded::stop;

/// Starts nodes whose databases 1, 2 and 3 hold counters, sets and maps.
async fn mergeable_cluster(size: usize) -> Vec<Node> {
    let nodes = cluster(size, |_| {}).await;
    for (bucket, mode) in [("redis1", "counter"), ("redis2", "set"), ("redis3", "map")] {
        configure(&nodes, bucket, json!({ "mode": mode })).await;
    }
    nodes
}

async fn select(node: &Node, database: usize) -> Connection {
    let mut client = connect(node).await;
    client.expect(&[(&format!("SELECT {database}"), "OK")]).await;
    client
}

const ON_ANY_TYPE: &str = "DEL K,UNLINK K K,EXISTS K K,TYPE K,EXPIRE K 9000,PEXPIREAT K 4102444800000x,EXPIRE K -1,\
    PERSIST K,DBSIZE,KEYS *,SCAN 0";
const BY_TYPE: [&str; 3] = [
    "INCR K,DECR K,INCRBY K N,DECRBY K N,INCRBY K M,GET K,MGET K K,STRLEN K,GETRANGE K 0 0",
    "SADD K M,SADD K M M M,SREM K M,SREM K M M,SMEMBERS K,SCARD K,SISMEMBER K M,SMISMEMBER K M M,SSCAN K 0,\
     SRANDMEMBER K 9",
    "HSET K M N,HSET K M M M N,HMSET K M N,HSET K M N M,HDEL K M,HDEL K M M,HINCRBY K M N,HINCRBY K M N,HGETALL K,\
     HGET K M,HMGET K M M,HLEN K,HKEYS K,HVALS K,HEXISTS K M,HSTRLEN K M,HSCAN K 0,HRANDFIELD K 9",
];

fn random_command(templates: &[&str], rng: &mut StdRng) -> String {
    let words = templates.choose(rng).unwrap().split(' ').map(|word| match word {
        "K" => *["k1", "k2"].choose(rng).unwrap(),
        "M" => *["a", "b", "é", r#""""#, r#""q\"\n""#].choose(rng).unwrap(),
        "N" => *["0", "1", "7", "-3", "9223372036854775807", "-9223372036854775808"].choose(rng).unwrap(),
        other => other,
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Another test compares the linearizable database with Redis itself.
#[tokio::test(flavor = "multi_thread")]
async fn one_client_gets_the_replies_of_a_linearizable_database() {
    let _cpu = cpu::shared().await;
    let nodes = mergeable_cluster(1).await;
    let mut expected = select(&nodes[0], 0).await;
    for (index, commands) in BY_TYPE.into_iter().enumerate() {
        let mut actual = select(&nodes[0], index + 1).await;
        let mut templates: Vec<&str> = commands.split(',').collect::<Vec<_>>().repeat(3);
        templates.extend(ON_ANY_TYPE.split(','));
        let mut rng = StdRng::seed_from_u64(index as u64);
        let commands = (0..400).map(|_| random_command(&templates, &mut rng));
        for (step, command) in commands.chain(["FLUSHDB".into(), "DBSIZE".into()]).enumerate() {
            assert_eq!(actual.call(&command).await, expected.call(&command).await, "step {step}: {command}");
        }
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_through_all_nodes_merge_at_the_connections_levels() {
    let _cpu = cpu::shared().await;
    let nodes = mergeable_cluster(3).await;
    let write = async |(index, node): (usize, &Node)| {
        let mut client = connect(node).await;
        for command in ["SELECT 1", "INCRBY k 5", "DECR k", "SELECT 2", &format!("SADD k m{index}"), "SELECT 3"] {
            assert!(!client.call(command).await.starts_with('-'), "{command}");
        }
        assert!(client.call("HINCRBY k n 2").await.parse::<u8>().is_ok());
    };
    join_all(nodes.iter().enumerate().map(write)).await;
    let steps = [
        ("GET k", "12"),
        ("EXPIRE k 9000", "1"),
        ("EXPIREAT k 2000000000", "1"),
        ("SELECT 2", "OK"),
        ("SMEMBERS k", "[m0, m1, m2]"),
        ("CONSISTENCY WRITE 4", "OK"),
        ("SREM k m0", "-ERR"),
        ("CONSISTENCY READ 4 WRITE all", "OK"),
        ("SREM k m1", "1"),
        ("SCARD k", "-ERR"),
        ("CONSISTENCY READ one", "OK"),
        ("SMEMBERS k", "[m0, m2]"),
        ("SELECT 3", "OK"),
        ("HGETALL k", "[n, 6]"),
    ];
    select(&nodes[0], 1).await.expect(&steps).await;
    let steps = [("DECR k", "11"), ("EXPIRETIME k", "2000000000"), ("PERSIST k", "1"), ("TTL k", "-1")];
    let mut client = select(&nodes[1], 1).await;
    client
        .expect(&[
            ("CONSISTENCY READ all WRITE all", "OK"),
            ("EXPIREAT k 2000000001", "1"),
            ("EXPIREAT k 2000000000", "1"),
        ])
        .await;
    client.expect(&steps).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_name_the_fix_and_change_nothing() {
    let _cpu = cpu::shared().await;
    let nodes = mergeable_cluster(1).await;
    let long_member = format!("SADD k b {}", "m".repeat(1025));
    let steps = [
        ("INCR k", "1"),
        ("SET k 0", "-ERR 'set' needs atomic operations, and bucket redis1 has mode=counter; use INCRBY"),
        ("EXPIRE k 10 NX", "-ERR a conditional expiry needs atomic"),
        ("INCRBYFLOAT k 1", "-ERR 'incrbyfloat' needs atomic"),
        ("MSET a 1 b 2", "-ERR 'mset' needs atomic"),
        ("EVAL \"return 1\" 1 k", "-ERR 'eval' needs atomic"),
        ("WATCH k", "-ERR 'watch' needs atomic"),
        ("UNWATCH", "OK"),
        (
            "SADD k a",
            "-WRONGTYPE bucket redis1 has mode=counter; for 'sadd', select a database whose bucket has mode=set",
        ),
        ("MULTI", "OK"),
        ("INCR k", "QUEUED"),
        ("GETDEL k", "QUEUED"),
        ("EXEC", "-ERR 'getdel' needs atomic"),
        ("MULTI", "OK"),
        ("INCR k", "QUEUED"),
        ("EXPIRE k 9000", "QUEUED"),
        ("EXEC", "[2, 1]"),
        ("SELECT 2", "OK"),
        ("SADD k a", "1"),
        ("SPOP k", "-ERR 'spop' needs atomic operations, and bucket redis2 has mode=set; use SADD, SREM"),
        ("MGET k j", "-WRONGTYPE"),
        (r#"SADD k b "\xff""#, "-ERR members, fields and values must be UTF-8"),
        (r#"SREM k "\xff""#, "0"),
        (&long_member, "-ERR a member or field name must be at most 1024 bytes"),
        ("SMEMBERS k", "[a]"),
        ("SELECT 3", "OK"),
        (r#"HSET k f "\xff""#, "-ERR members, fields and values must be UTF-8"),
        ("HSETNX k f v", "-ERR 'hsetnx' needs atomic"),
        ("EXISTS k", "0"),
    ];
    select(&nodes[0], 1).await.expect(&steps).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_clients_share_the_values() {
    let _cpu = cpu::shared().await;
    let nodes = mergeable_cluster(1).await;
    configure(&nodes, "redis3", json!({"mode": "map", "blind_writes": "reject", "ttl": "1h"})).await;
    let maps = nodes[0].open_bucket("redis3").unwrap().maps::<Value>();
    let fields = Update::new().set("tags", &json!(["a", 1])).unwrap().set("name", "Ada").unwrap();
    maps.patch("k", fields.increment_field("n", 2)).await.unwrap();
    let mut client = select(&nodes[0], 3).await;
    let steps =
        [("HGETALL k", r#"[n, 2, name, Ada, tags, ["a",1]]"#), ("HSET k n 10 age 36", "1"), ("HDEL k tags", "1")];
    client.expect(&steps).await;
    client.expect(&[("HINCRBY k age 1", "37"), ("SCAN 0 TYPE hash", "[0, [k]]")]).await;
    assert!((1..=3600).contains(&client.call("TTL k").await.parse::<i64>().unwrap()));
    assert_eq!(maps.get("k").await.unwrap(), Some(json!({"age": 37, "n": "10", "name": "Ada"})));

    maps.patch("k", Update::new().clear()).await.unwrap();
    client.expect(&[("EXISTS k", "0"), ("HLEN k", "0"), ("DBSIZE", "1"), ("DEL k", "0"), ("DBSIZE", "0")]).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expiry_commands_write_to_every_live_key_and_create_none() {
    let _cpu = cpu::shared().await;
    let nodes = mergeable_cluster(1).await;
    let id = ObjectId::new(Bucket::new("redis1").unwrap(), Key::new("k").unwrap());
    let etag = async || nodes[0].get(id.clone(), ReadOptions::default()).await.unwrap().etag;
    let mut client = select(&nodes[0], 1).await;
    client.expect(&[("EXPIRE k 9000", "0"), ("PERSIST k", "0")]).await;
    assert_eq!(etag().await, None);

    // A cleared counter has a value but no shares.
    client.expect(&[("INCR k", "1")]).await;
    nodes[0].open_bucket("redis1").unwrap().counters().patch("k", Update::new().clear()).await.unwrap();
    client.expect(&[("EXPIREAT k 2000000000", "1"), ("GET k", "0")]).await;
    // A concurrent write may have another expiry, which a read does not show.
    for (command, reply, writes) in [
        ("EXPIREAT k 2000000000", "1", true),
        ("EXPIRE k soon", "-ERR value is not an integer", false),
        ("PERSIST k", "1", true),
        ("PERSIST k", "0", true),
    ] {
        let before = etag().await;
        client.expect(&[(command, reply)]).await;
        assert_eq!(etag().await != before, writes, "{command}");
    }
    stop(nodes).await;
}
