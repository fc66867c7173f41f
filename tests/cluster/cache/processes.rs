//! Cache buckets on server processes, through HTTP and the CLI.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quorate::Kv;
use quorate::kv::cache::CacheOutcome::{Hit, Stale};
use quorate::options::ReadOptions;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;

use super::loader::{found, load};
use super::origin_server::Origin;
use super::{eventually, id, metric, put, read, reading};
use crate::support::cpu;
use crate::support::process::{quorate, stderr, stdout};
use crate::support::server::{Server, start_all};

pub(super) async fn start(size: usize, setting: &str, value: &str) -> (TempDir, Vec<Server>) {
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(size, root.path());
    servers.iter_mut().for_each(|server| server.set(setting, value));
    start_all(&mut servers).await;
    (root, servers)
}

pub(super) fn set_cache(server: &Server, settings: &[&str]) -> String {
    let endpoint = format!("--endpoint=http://127.0.0.1:{}", server.ports.client);
    if settings.contains(&"backing=s") {
        assert!(
            quorate(["bucket", "set", "s", "mode=siblings", "--timeout=20s", &endpoint])
                .output()
                .unwrap()
                .status
                .success()
        );
    }
    let output =
        quorate(["bucket", "set", "c", "role=cache", "--timeout=20s", &endpoint]).args(settings).output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    stdout(&output)
}

async fn server_metric(server: &Server, name: &str) -> u64 {
    server.client().metrics().await.map_or(0, |text| metric(&text, name))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousand_concurrent_misses_cause_one_origin_request_and_an_outage_no_errors() {
    let _cpu = cpu::exclusive().await;
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let origin = Origin::start().await;
    let (_root, servers) = start(3, "node.origins.allow", &origin.address).await;
    set_cache(&servers[0], &[&format!("origin={}", origin.template()), "origin_timeout=30s"]);
    assert!(set_cache(&servers[1], &["stale_if_error=1h"]).contains(&origin.template()), "other settings are kept");
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let get = async |caller: usize, key: &str| {
        let url = format!("http://127.0.0.1:{}/v1/kv/c/{key}", servers[caller % 3].ports.client);
        let response = http.get(url).send().await.unwrap();
        assert!(response.status() == 200 && response.headers().contains_key("age"), "{response:?}");
        let status = response.headers()["cache-status"].clone();
        assert_eq!(response.text().await.unwrap(), "v");
        status
    };
    tokio::join!(join_all((0..1000).map(|caller| get(caller, "k"))), async {
        for server in &servers {
            eventually("all callers are waiting", async || server_metric(server, "http_connections").await > 333).await;
        }
        origin.respond(200, &[], "v");
    });
    assert_eq!(origin.requests().len(), 1);
    assert_eq!(get(0, "k").await, "quorate; hit");

    origin.respond(200, &["cache-control: max-age=0"], "v");
    assert_eq!(get(0, "expired").await, "quorate; fwd=miss");
    drop(origin);
    let statuses = join_all((0..1000).map(|caller| get(caller, "expired"))).await;
    assert!(statuses.iter().all(|status| status == "quorate; hit; detail=stale"));
    for client in servers.iter().map(Server::client) {
        assert_eq!(read(&client, &id("c", "expired")).await.0, Stale);
        assert!(client.get(id("c", "uncached"), reading()).await.unwrap_err().is_origin_failure());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_a_hung_owner_are_loaded_locally() {
    let _cpu = cpu::shared().await;
    let origin = Origin::start().await;
    origin.respond(200, &[], "v");
    let (_root, servers) = start(3, "node.origins.allow", &origin.address).await;
    set_cache(&servers[0], &[&format!("origin={}", origin.template())]);
    servers[2].signal("STOP");
    eventually("the node hangs", async || servers[2].is_suspended()).await;
    let (client, options) = (servers[0].client(), ReadOptions { timeout: Duration::from_secs(6), ..reading() });
    for answer in join_all((0..30).map(|key| client.get(id("c", &key.to_string()), options.clone()))).await {
        assert_eq!(answer.unwrap().siblings.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_clients_share_one_load() {
    let _cpu = cpu::shared().await;
    let (_root, servers) = start(3, "node.cache.buckets", "1MiB").await;
    set_cache(&servers[0], &["negative_ttl=1h"]);
    let (clients, loads) = (servers.iter().map(Server::client).collect::<Vec<_>>(), AtomicUsize::new(0));
    let fails_once = async || if loads.fetch_add(1, Ordering::SeqCst) == 0 { Err("down") } else { found("v").await };
    let results = join_all((0..30).map(|caller| load(&clients[caller % 3], "k", fails_once()))).await;
    assert_eq!((results.into_iter().flatten().filter(|value| value == "v").count(), loads.into_inner()), (29, 2));
    load(&clients[0], "absent", async { Ok(None) }).await.unwrap();
    assert_eq!(read(&clients[1], &id("c", "absent")).await, (Hit, "-".into()));
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cache_offered_ten_times_its_limit_grows_the_process_by_at_most_1_3_times() {
    let _cpu = cpu::exclusive().await;
    for &size in if crate::support::is_full_run() { &[1000, 8193, 16_384, 100_000][..] } else { &[16_384] } {
        // The buffers of large requests take up to 10 MiB at any limit, which would dominate in a small cache.
        let limit: usize = if size < 64 << 10 { 32 << 20 } else { 128 << 20 };
        let (_root, servers) = start(1, "node.cache.buckets", &format!("{limit}B")).await;
        set_cache(&servers[0], &["ttl=1h"]);
        let resident = || {
            let status = std::fs::read_to_string(format!("/proc/{}/status", servers[0].pid())).unwrap();
            let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
            line.split_whitespace().nth(1).unwrap().parse::<f64>().unwrap() * 1024.0
        };
        let (client, value, before) = (servers[0].client(), "x".repeat(size), resident());
        let write = async |key: usize| put(&client, &id("c", &key.to_string()), &value).await;
        stream::iter(0..10 * limit / size).for_each_concurrent(8, write).await;
        let growth = (resident() - before) / limit as f64;
        println!("{size}-byte values: the process grew by {growth:.2} times the limit");
        assert!((0.7..=1.3).contains(&growth), "{size}-byte values: {growth:.2}");
        eventually("evictions are counted", async || server_metric(&servers[0], "cache_evictions_total").await > 0)
            .await;
    }
}
