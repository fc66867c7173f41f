//! Commands, transactions, scripts and pipelines that span keys.

use std::cell::Cell;

use futures_util::future::join_all;
use serde_json::json;

use super::{Connection, cluster, configure, connect};
use crate::support::cpu;
use crate::support::embedded::stop;

const MULTI: (&str, &str) = ("MULTI", "OK");

fn sum(reply: &str) -> i64 {
    reply.trim_matches(['[', ']']).split(", ").map(|number| number.parse::<i64>().expect(reply)).sum()
}

/// Moves 1 from one key to another, in the way that `style` selects.
async fn transfer(client: &mut Connection, style: usize, from: &str, to: &str) {
    let script = format!("\"redis.call('DECR', '{from}') redis.call('INCR', '{to}') return 1\"");
    match style % 4 {
        0 => client.expect(&[(&format!("EVAL {script} 0"), "1")]).await,
        1 => client.expect(&[(&format!("EVAL {script} 1 {from}"), "1")]).await,
        2 => {
            client.expect(&[MULTI, (&format!("DECR {from}"), "QUEUED"), (&format!("INCR {to}"), "QUEUED")]).await;
            sum(&client.call("EXEC").await);
        }
        _ => loop {
            client.expect(&[(&format!("WATCH {from} {to}"), "OK")]).await;
            let (left, right) =
                (sum(&client.call(&format!("GET {from}")).await), sum(&client.call(&format!("GET {to}")).await));
            client.expect(&[MULTI, (&format!("MSET {from} {} {to} {}", left - 1, right + 1), "QUEUED")]).await;
            match client.call("EXEC").await.as_str() {
                "[OK]" => break,
                other => assert_eq!(other, "nil"),
            }
        },
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_are_atomic_in_stores_and_caches() {
    let _cpu = cpu::exclusive().await;
    let nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis1", json!({"role": "cache"})).await;
    for select in ["SELECT 0", "SELECT 1"] {
        connect(&nodes[0]).await.expect(&[(select, "OK"), ("MSET a 100 b 100 c 100 d 100", "OK")]).await;
        let clients = nodes.iter().enumerate().map(async |(index, node)| {
            let (mut client, keys) = (connect(node).await, ["a", "b", "c", "d"]);
            client.expect(&[(select, "OK")]).await;
            for round in 0..24 {
                transfer(&mut client, round, keys[(index + round / 4) % 4], keys[(index + round / 4 + 1) % 4]).await;
                assert_eq!(sum(&client.call("MGET a b c d").await), 400, "{select}");
            }
        });
        join_all(clients).await;
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_client_sees_a_later_command_of_a_pipeline_first() {
    let _cpu = cpu::exclusive().await;
    let nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis1", json!({"role": "cache"})).await;
    for select in ["SELECT 0", "SELECT 1"] {
        let (mut producer, mut consumer) = (connect(&nodes[0]).await, connect(&nodes[1]).await);
        producer.expect(&[(select, "OK"), ("LLEN queue", "0")]).await;
        consumer.expect(&[(select, "OK")]).await;
        let (jobs, popped) = (150, Cell::new(0));
        let produce = async {
            for job in 0..jobs {
                producer.send(&format!("HSET job{job} f v\r\nRPUSH queue job{job}\r\n")).await.unwrap();
                assert_eq!(producer.reply().await.unwrap(), "1");
                sum(&producer.reply().await.unwrap());
            }
        };
        let consume = async {
            while popped.get() < jobs {
                let job = consumer.call("LPOP queue").await;
                if job != "nil" {
                    consumer.expect(&[(&format!("HGET {job} f"), "v")]).await;
                    popped.set(popped.get() + 1);
                }
            }
        };
        tokio::join!(produce, consume);
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_beyond_the_limits_of_a_transaction_are_refused() {
    let _cpu = cpu::exclusive().await;
    let nodes = cluster(1, |_| {}).await;
    let mut client = connect(&nodes[0]).await;
    assert!(client.call(&oversized_mset()).await.starts_with("-ERR a transaction can write at most"));
    client.expect(&[("DBSIZE", "0")]).await;

    let keys: Vec<_> = (0..66).map(|index| format!("k{index}")).collect();
    for keys in keys.chunks(11) {
        client.expect(&[MULTI]).await;
        for key in keys {
            assert_eq!(client.set_long(key, 1 << 20).await, "QUEUED");
        }
        assert_eq!(client.call("EXEC").await.matches("OK").count(), 11);
    }
    let names = keys.join(" ");
    for (script, error) in [
        ("for i = 0, 65 do redis.call('EXISTS', 'k' .. i) end", "-ERR the keys of a transaction can hold"),
        ("for i = 0, 131072 do redis.call('SET', 'new' .. i, 1) end", "-ERR a transaction can use"),
    ] {
        client.expect(&[(&format!("EVAL \"{script}\" 0"), error)]).await;
    }
    for name in ["EXISTS", "TOUCH", "MGET", "DEL", "UNLINK"] {
        client.expect(&[(&format!("{name} {names}"), "-ERR the keys of a transaction can hold")]).await;
    }
    client.expect(&[("DBSIZE", "66")]).await;

    let empty_key = "\"redis.call('SET', 'a', 1) redis.call('SET', '', 1)\"";
    client.expect(&[(&format!("EVAL {empty_key} 0"), "-ERR a key must be"), ("EXISTS a", "0")]).await;
    stop(nodes).await;
}

/// Returns an `MSET` of 17 values of almost 1 MiB.
fn oversized_mset() -> String {
    let value = "x".repeat(1_000_000);
    let pairs: String = (10..27).map(|key| format!("\r\n$2\r\n{key}\r\n$1000000\r\n{value}")).collect();
    format!("*35\r\n$4\r\nMSET{pairs}")
}

#[tokio::test(flavor = "multi_thread")]
async fn large_mset_runs_in_parts_if_the_operator_has_chosen_so() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |options| options.redis.split_transactions = true).await;
    let mut client = connect(&nodes[0]).await;
    assert_eq!(client.call(&oversized_mset()).await, "OK");
    client.expect(&[("DBSIZE", "17")]).await;
    stop(nodes).await;
}
