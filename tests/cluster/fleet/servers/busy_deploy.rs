//! Compares the stops of a deploy beside clients with those of an idle one:
//! `scripts/test --full cluster busy_deploy --nocapture`.

use std::collections::VecDeque;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use quorate::BucketHandle;
use quorate::client::Client;
use serde_json::json;

use super::{Member, start_fleet};
use crate::support::server::{Server, pause};
use crate::support::skip::skip;
use crate::support::{cpu, is_full_run};

const MEMBERS: usize = 3;
const MEMORY: &str = "2GiB";
const KEYS: usize = 25_000;
const VALUE_BYTES: usize = 10_000;
const CACHED_KEYS: usize = 200;
const BUSY_CACHE_KEYS: usize = 20;
const REQUEST_INTERVAL: Duration = Duration::from_millis(1);
const DEPLOYS: usize = 2;

fn value(key: usize) -> String {
    format!("{key:0VALUE_BYTES$}")
}

/// Reads the store and, with every tenth request, writes the cache. Never returns.
#[allow(clippy::disallowed_methods, reason = "real nodes run in real time")]
async fn send_requests(client: Client) {
    let orders = BucketHandle::new(client.clone(), "orders").unwrap();
    let cache = BucketHandle::new(client.clone(), "cached").unwrap();
    let ticks = stream::unfold(tokio::time::interval(REQUEST_INTERVAL), async |mut interval| {
        interval.tick().await;
        Some(((), interval))
    });

    let send = async |(request, ()): (usize, ())| {
        if request % 10 == 0 {
            cache.put(&format!("busy-{}", request / 10 % BUSY_CACHE_KEYS), "new").await.unwrap();
        } else {
            orders.get(&(request % KEYS).to_string()).await.unwrap().unwrap();
        }
    };
    ticks.enumerate().for_each_concurrent(64, send).await;
}

/// Replaces each member, and returns the times from SIGTERM to the exit.
async fn deploy(members: &mut VecDeque<Member>, root: &Path, name: &str, is_busy: bool) -> Vec<Duration> {
    let mut stops = Vec::new();
    for step in 0..MEMBERS {
        let seeds: Vec<_> = members.iter().map(|member| format!("127.0.0.1:{}", member.server.ports.peer)).collect();
        let mut new = Member::new(Server::fresh(root, &format!("{name}-{step}"), &seeds));
        new.server.set("node.memory", MEMORY);
        new.server.start();
        new.wait_for_members(MEMBERS + 1).await;

        let client = new.server.client();
        members.push_back(new);
        let mut old = members.pop_front().unwrap();
        let stop = async {
            // The nodes need a moment to notice the load.
            pause(Duration::from_secs(3)).await;
            let started = Instant::now();
            old.server.signal("TERM");
            assert!(old.server.wait_for_exit().await.success(), "{}", old.server.log());
            stops.push(started.elapsed());
        };
        tokio::select! {
            () = stop => {}
            () = Box::pin(send_requests(client)), if is_busy => {}
        }
    }
    stops
}

fn print_summary(subject: &str, mut times: Vec<Duration>) {
    times.sort();
    let count = times.len();
    let median = (times[(count - 1) / 2] + times[count / 2]) / 2;
    println!("{subject}: median {median:.1?}, range {:.1?} to {:.1?}, of {count}", times[0], times[count - 1]);
}

#[tokio::test]
async fn deploy_beside_clients_hands_over_all_data_and_keeps_the_cache() {
    if !is_full_run() {
        return skip("needs QUORATE_FULL=1");
    }
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut members = VecDeque::from(start_fleet(MEMBERS, root.path(), &[("node.memory", MEMORY)]).await);

    let client = members[0].server.client();
    let orders = BucketHandle::new(client.clone(), "orders").unwrap();
    let cache = BucketHandle::new(client.clone(), "cached").unwrap();
    cache.ensure(json!({"role": "cache", "ttl": "1h"})).await.unwrap();
    stream::iter(0..KEYS)
        .for_each_concurrent(16, async |key| orders.put(&key.to_string(), value(key)).await.unwrap())
        .await;
    for key in 0..CACHED_KEYS {
        cache.put(&key.to_string(), "old").await.unwrap();
    }

    let mut idle = Vec::new();
    let mut busy = Vec::new();
    for round in 0..DEPLOYS {
        idle.extend(Box::pin(deploy(&mut members, root.path(), &format!("idle-{round}"), false)).await);
        busy.extend(Box::pin(deploy(&mut members, root.path(), &format!("busy-{round}"), true)).await);
    }
    print_summary("idle stop", idle);
    print_summary("busy stop", busy);

    let client = members[0].server.client();
    let orders = BucketHandle::new(client.clone(), "orders").unwrap();
    let cache = BucketHandle::new(client.clone(), "cached").unwrap();
    for key in 0..KEYS {
        assert_eq!(orders.get(&key.to_string()).await.unwrap().unwrap(), value(key));
    }
    let mut hits = 0;
    for key in 0..CACHED_KEYS {
        hits += usize::from(cache.get(&key.to_string()).await.unwrap().is_some());
    }
    println!("cache hits: {hits} of {CACHED_KEYS}");
    assert!(10 * hits >= 9 * CACHED_KEYS);
}
