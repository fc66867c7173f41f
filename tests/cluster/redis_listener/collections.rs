//! Collections that are larger than a value.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quorate::listing::ListOptions;
use quorate::options::{ReadOptions, WriteOptions};
use quorate::transactions::TransactionRequest;
use quorate::{Bucket, ErrorCode, Key, Kv, Level, Node, ObjectId};
use serde_json::json;

use super::{Connection, cluster, configure, connect};
use crate::support::cpu;

pub(super) fn counter(node: &Node, name: &str) -> u64 {
    let (metrics, prefix) = (node.metrics().text(), format!("quorate_{name}_total "));
    metrics.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

/// Sends `command` with 100 elements at a time, each made from its number.
pub(super) async fn fill(connection: &mut Connection, command: &str, count: usize, element: fn(usize) -> String) {
    for start in (0..count).step_by(100) {
        let elements: Vec<_> = (start..count.min(start + 100)).map(element).collect();
        let reply = connection.call(&format!("{command} {}", elements.join(" "))).await;
        assert!(!reply.starts_with('-'), "{reply}");
    }
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("redis0").unwrap(), Key::new(key.to_owned()).unwrap())
}

async fn start() -> (Vec<Node>, Connection) {
    let nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis0", json!({"mode": "linearizable", "max_value": "16KiB", "changes": true})).await;
    let connection = connect(&nodes[0]).await;
    (nodes, connection)
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_work_beyond_max_value_and_scans_continue_on_any_node() {
    let (_cpu, (nodes, mut connection)) = (cpu::shared().await, start().await);
    fill(&mut connection, "ZADD scores", 3000, |n| format!("{} player{n}", n * 7 % 3000)).await;
    fill(&mut connection, "RPUSH jobs", 5000, |n| format!("job{n}")).await;
    let mut others = [connect(&nodes[1]).await, connect(&nodes[2]).await];
    let (mut cursor, mut members) = ("0".to_owned(), BTreeSet::new());
    for page in 1.. {
        let reply = others[page % 2].call(&format!("ZSCAN scores {cursor}")).await;
        let mut words = reply.split([',', ' ', '[', ']']).filter(|word| !word.is_empty()).map(str::to_owned);
        cursor = words.next().unwrap();
        members.extend(words.step_by(2));
        if cursor == "0" {
            assert_eq!((page, members.len()), (30, 3000));
            break;
        }
    }
    others[0]
        .expect(&[
            ("ZRANK scores player100", "700"),
            ("ZRANGE scores 2999 +inf BYSCORE", "[player857]"),
            ("ZREMRANGEBYRANK scores 0 999", "1000"),
            ("ZCOUNT scores -inf 1500", "501"),
            ("LPOS jobs job4321", "4321"),
            ("COPY jobs other", "-ERR COPY can copy a collection of at most"),
            ("RENAME jobs queue", "OK"),
            ("LMOVE queue active LEFT RIGHT", "job0"),
            ("LTRIM queue -3 -1", "OK"),
            ("COPY queue other", "1"),
            ("LRANGE other 0 -1", "[job4997, job4998, job4999]"),
        ])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_protocols_see_json_up_to_max_value_and_a_summary_beyond() {
    let (_cpu, (nodes, mut connection)) = (cpu::shared().await, start().await);
    fill(&mut connection, "RPUSH fits", 1000, |n| format!("job{n}")).await;
    fill(&mut connection, "RPUSH large", 3000, |n| format!("job{n}")).await;
    assert!(counter(&nodes[0], "collection_pages_created") > 50);
    let whole = json!(Vec::from_iter((0..1000).map(|n| format!("job{n}")))).to_string();
    let expected = [whole.as_str(), r#"{"type":"list","length":3000}"#];
    let check = |values: Vec<quorate::Value>| {
        assert_eq!(Vec::from_iter(values.iter().map(|value| std::str::from_utf8(&value.bytes).unwrap())), expected);
        assert_eq!(values[0].content_type.as_deref(), Some("application/vnd.quorate.list+json"));
        assert!(values.iter().all(|value| value.meta.is_empty()));
        values
    };
    let (node, bucket) = (&nodes[1], id("fits").bucket);
    let get =
        async |key, r| node.get(id(key), ReadOptions { r, ..ReadOptions::default() }).await.unwrap().siblings.remove(0);
    let summary =
        check(vec![get("fits", Level::All).await.value.unwrap(), get("large", Level::All).await.value.unwrap()])
            .remove(1);
    assert_eq!(get("fits", Level::One).await.value.unwrap().bytes, whole);
    let listed = node.list(bucket.clone(), ListOptions { values: true, ..ListOptions::default() }).await.unwrap();
    check(listed.keys.into_iter().map(|key| key.values.unwrap().remove(0).value.unwrap()).collect());
    let read = TransactionRequest::new(bucket.clone()).get(id("fits").key).get(id("large").key);
    check(node.transact(read).await.unwrap().results.into_iter().map(|result| result.value.unwrap()).collect());
    let mut options = quorate::changes::ChangeOptions::default();
    options.values = true;
    let changes = node.changes(bucket, options).await.unwrap().changes;
    let change = changes.into_iter().find(|change| change.key == id("fits").key).unwrap();
    assert!(format!("{change:?}").contains("job999"));

    let copied = node.put(id("copy"), summary, WriteOptions::default()).await;
    assert_eq!(copied.unwrap_err().code, ErrorCode::BadParameter, "a summary is no copy of the collection");
}

#[tokio::test(flavor = "multi_thread")]
async fn list_is_read_in_parts_while_it_moves_and_a_part_is_appended_once() {
    let (_cpu, (nodes, mut connection)) = (cpu::shared().await, start().await);
    fill(&mut connection, "RPUSH jobs", 2000, |n| n.to_string()).await;
    let (node, timeout, mut cursor, mut offset) = (&nodes[2], std::time::Duration::from_secs(10), None, 0);
    loop {
        let page = node.elements(id("jobs"), cursor, timeout).await.unwrap();
        if offset == 0 {
            node.put(id("copy"), page.value, WriteOptions::default()).await.unwrap();
        } else {
            let early = node.append_elements(id("copy"), page.value.clone(), offset + 1, timeout).await;
            assert_eq!(early.unwrap_err().code, ErrorCode::PreconditionFailed);
            for _ in 0..2 {
                node.append_elements(id("copy"), page.value.clone(), offset, timeout).await.unwrap();
            }
        }
        connection.call("LPOP jobs 50").await;
        connection.call("LPUSH jobs new").await;
        (cursor, offset) = (page.cursor, offset + page.count);
        if cursor.is_none() {
            break;
        }
    }
    let all = format!("[{}]", Vec::from_iter((0..2000).map(|n| n.to_string())).join(", "));
    assert_eq!(connection.call("LRANGE copy 0 -1").await, all);
}

#[tokio::test(flavor = "multi_thread")]
async fn cursor_does_not_continue_in_a_collection_that_replaced_its_own() {
    let (_cpu, (nodes, mut connection)) = (cpu::shared().await, start().await);
    fill(&mut connection, "SADD current", 500, |n| format!("old{n}")).await;
    fill(&mut connection, "SADD next", 500, |n| format!("new{n}")).await;
    let read = |cursor| nodes[1].elements(id("current"), cursor, std::time::Duration::from_secs(10));
    let cursor = read(None).await.unwrap().cursor;
    assert!(read(cursor.clone()).await.is_ok());
    connection.expect(&[("RENAME next current", "OK")]).await;
    assert_eq!(read(cursor).await.unwrap_err().code, ErrorCode::PreconditionFailed);
}

#[tokio::test(flavor = "multi_thread")]
async fn list_of_the_largest_elements_can_be_copied_in_parts() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(3, |_| {}).await);
    configure(&nodes, "redis0", json!({"mode": "linearizable", "max_value": "4MiB"})).await;
    let (node, timeout) = (&nodes[0], std::time::Duration::from_secs(30));
    let part = |json_bytes: usize| quorate::Value {
        content_type: Some("application/vnd.quorate.list+json".to_owned()),
        ..format!(r#"["{}"]"#, "x".repeat(json_bytes - 4)).into()
    };
    node.put(id("list"), part(3 << 20), WriteOptions { timeout, ..WriteOptions::default() }).await.unwrap();
    node.append_elements(id("list"), part(3 << 20), 1, timeout).await.unwrap();
    let larger = node.append_elements(id("list"), part((3 << 20) + 1), 2, timeout).await;
    assert_eq!(larger.unwrap_err().code, ErrorCode::ValueTooLarge);
}

#[tokio::test(flavor = "multi_thread")]
async fn list_within_max_value_takes_an_element_that_is_too_large_for_a_page() {
    let (_cpu, nodes) = (cpu::exclusive().await, cluster(3, |_| {}).await);
    configure(&nodes, "redis0", json!({"mode": "linearizable", "max_value": "4MiB"})).await;
    let mut connection = connect(&nodes[0]).await;
    fill(&mut connection, "RPUSH jobs", 500, |n| format!("{n:050}")).await;
    assert!(counter(&nodes[0], "collection_pages_created") > 0);
    let push = r#"EVAL "return redis.call('RPUSH', KEYS[1], ('x'):rep(3 * 2 ^ 20))" 1 jobs"#;
    connection.expect(&[(push, "501")]).await;
    let earlier = format!("[{}]", Vec::from_iter((0..500).map(|n| format!("{n:050}"))).join(", "));
    assert_eq!(connection.call("LRANGE jobs 0 499").await, earlier);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writers_of_one_collection_each_get_their_own_reply() {
    let (_cpu, (nodes, _)) = (cpu::shared().await, start().await);
    configure(&nodes, "redis1", json!({"role": "cache", "ttl": "1h"})).await;
    for database in ["SELECT 0", "SELECT 1"] {
        let writer = async |index: usize| {
            let (mut connection, mut lengths) = (connect(&nodes[index % 3]).await, Vec::new());
            connection.call(database).await;
            for n in 0..40 {
                lengths.push(connection.call(&format!("RPUSH shared element-{index}-{n}")).await.parse().unwrap());
                assert!(connection.call("HSET shared a b").await.starts_with("-WRONGTYPE"));
            }
            lengths
        };
        let lengths: BTreeSet<usize> = join_all((0..12).map(writer)).await.into_iter().flatten().collect();
        assert_eq!(lengths, (1..=480).collect());
    }
}

/// Release 0.3.0 stored every collection as such a value.
#[tokio::test(flavor = "multi_thread")]
async fn json_collection_stays_as_it_is_until_it_grows() {
    let (_cpu, (nodes, mut connection)) = (cpu::shared().await, start().await);
    let mut value = quorate::Value::from(json!(Vec::from_iter((0..1500).map(|n| format!("job{n}")))).to_string());
    value.content_type = Some("application/vnd.quorate.list+json".into());
    nodes[0].put(id("jobs"), value, WriteOptions::default()).await.unwrap();
    connection.expect(&[("LINDEX jobs 1499", "job1499")]).await;
    assert_eq!(counter(&nodes[0], "collection_pages_created"), 0);
    fill(&mut connection, "RPUSH jobs", 1000, |n| format!("job{}", 1500 + n)).await;
    assert!(counter(&nodes[0], "collection_pages_created") > 20);
    let all = Vec::from_iter((0..2500).map(|n| format!("job{n}"))).join(", ");
    assert_eq!(connection.call("LRANGE jobs 0 -1").await, format!("[{all}]"));
}
