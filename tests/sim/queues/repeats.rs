//! A write that a listener has forwarded is lost with the node that received it, or its reply is.

use std::cell::Cell;

use futures_util::future::join_all;
use quorate::node::unstable::redis_port;
use quorate::options::RedisOptions;
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::net::CrashKind;
use quorate::{Bucket, Kv};
use serde_json::{Value, json};
use tokio::io::BufReader;

use crate::harness::{SECOND, sim};

/// More than a key has replicas, so that the listener also forwards the writes that need no proposer.
const NODES: usize = 5;
const KEYS: usize = 32;

#[derive(Clone, Copy, Debug)]
enum Lost {
    Request,
    Reply,
}

/// A command on the key `@`, and its reply.
type Step<'a> = (&'a str, &'a str);

/// Runs three commands on each of many keys through node 0. During the second, each other node in turn is killed.
fn check(settings: &Value, lost: Lost, steps: [Step<'_>; 3]) {
    assert_eq!(count_unknown(settings, lost, steps), 0, "{settings}, {lost:?}");
}

/// Like [`check`], but a command may also get `UNKNOWN`. Returns how many did.
fn count_unknown(settings: &Value, lost: Lost, [before, during, after]: [Step<'_>; 3]) -> usize {
    sim(0, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(0, NODES)).await;
        let node = cluster.node(0).unwrap();
        while node.configure_bucket(Bucket::new("redis0").unwrap(), settings.clone()).await.is_err() {
            time.sleep(SECOND).await;
        }
        let port = redis_port(&node, &RedisOptions::default());

        let mut interrupted = 0;
        let unknown = &Cell::new(0);
        for victim in 1..NODES {
            time.sleep(10 * SECOND).await;
            let answered = Cell::new(0);
            let run = |(command, expected): Step<'_>| {
                let (port, answered) = (&port, &answered);
                join_all((0..KEYS).map(|key| {
                    let (command, expected) = (command.replace('@', &format!("k{victim}.{key}")), expected.to_owned());
                    Box::pin(async move {
                        let reply = crate::redis::Connection(BufReader::new(port.connect())).try_call(&command).await;
                        match reply.ok() {
                            Some(error) if error.starts_with("-UNKNOWN ") => unknown.set(unknown.get() + 1),
                            reply => assert_eq!(reply, Some(expected), "{settings}, {lost:?}: {command}"),
                        }
                        answered.set(answered.get() + 1);
                    })
                }))
            };
            run(before).await;

            let (listener, other) = (cluster.address(0), cluster.address(victim));
            match lost {
                Lost::Request => cluster.net().cut(&listener, &other),
                Lost::Reply => cluster.net().cut(&other, &listener),
            }
            let kill = async {
                time.sleep(SECOND / 5).await;
                interrupted += 2 * KEYS - answered.get();
                cluster.net().heal();
                cluster.crash(victim, CrashKind::Killed);
            };
            tokio::join!(biased; run(during), kill);

            run(after).await;
            cluster.start(victim).await.unwrap();
        }
        assert!(interrupted > 0, "{settings}, {lost:?}: no write waited for a victim");
        cluster.end();
        unknown.get()
    })
}

#[test]
fn pop_returns_its_element_and_takes_no_other() {
    // The history of requests with an idempotency key could not store this reply.
    let job = "j".repeat(10_000);
    let push = format!("RPUSH @ {job} next");
    for lost in [Lost::Request, Lost::Reply] {
        let steps = [(push.as_str(), "2"), ("LPOP @", job.as_str()), ("LRANGE @ 0 -1", "[next]")];
        check(&json!({"mode": "linearizable"}), lost, steps);
    }
}

#[test]
fn writes_without_a_proposer_apply_once() {
    for lost in [Lost::Request, Lost::Reply] {
        check(&json!({"mode": "counter"}), lost, [("INCR @", "1"), ("INCR @", "2"), ("GET @", "2")]);
        // A write that reads first would find the victim silent, and avoid it.
        check(&json!({"mode": "map"}), lost, [("HSET @ a 1", "1"), ("HINCRBY @ a 1", "2"), ("HGET @ a", "2")]);
        check(&json!({"mode": "lww"}), lost, [("SET @ a", "OK"), ("SET @ b", "OK"), ("GET @", "b")]);
    }
}

#[test]
fn cache_applies_a_lost_request_and_recognises_a_set() {
    let cache = json!({"role": "cache"});
    check(&cache, Lost::Request, [("INCR @", "1"), ("INCR @", "2"), ("INCRBY @ 0", "2")]);
    check(&cache, Lost::Reply, [("SET @ a", "OK"), ("SET @ b", "OK"), ("GETSET @ c", "b")]);
}

/// Clients resend a command whose connection is closed, so the increment would count twice.
#[test]
fn write_whose_reply_a_cache_has_lost_gets_an_error() {
    let steps = [("INCR @", "1"), ("INCR @", "2"), ("INCRBY @ 0", "2")];
    assert!(count_unknown(&json!({"role": "cache"}), Lost::Reply, steps) > 0);
}
