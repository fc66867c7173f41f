//! Cache buckets on server processes that are restarted, paused and killed.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate::options::WriteOptions;
use quorate::{ErrorCode, Kv, Level};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::processes::{set_cache, start};
use super::{eventually, id, put, read, reading, writing};
use crate::support::cpu;
use crate::support::server::{Server, pause};

const KEYS: usize = 20;
/// Longest time for which a node in contact with the writer's side may serve an older value.
const BOUND: Duration = Duration::from_secs(2);

async fn put_all(server: &Server, value: &str, w: Level) {
    let client = server.client();
    let put =
        |key: usize| client.put(id("c", &key.to_string()), value.to_owned().into(), WriteOptions { w, ..writing() });
    assert_eq!(join_all((0..KEYS).map(put)).await.into_iter().filter_map(Result::err).next(), None);
}

async fn read_all(server: &Server) -> Vec<String> {
    let client = server.client();
    join_all((0..KEYS).map(async |key| read(&client, &id("c", &key.to_string())).await.1)).await
}

async fn restart(server: &mut Server) {
    server.start();
    eventually("the node serves", async || server.client().get(id("other", "k"), reading()).await.is_ok()).await;
}

async fn suspend(server: &Server) {
    server.signal("STOP");
    eventually("the node hangs", async || server.is_suspended()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_node_deletes_what_it_missed_and_gets_later_invalidations() {
    let _cpu = cpu::shared().await;
    let (_root, mut servers) = start(3, "node.cache.buckets", "8MiB").await;
    set_cache(&servers[0], &["backing=s", "ttl=1h"]);
    servers[2].terminate();
    put_all(&servers[0], "missed", Level::Quorum).await;
    restart(&mut servers[2]).await;
    let (client, other) = (servers[2].client(), servers[0].client());
    let delete = async |key: usize| {
        client.delete(id("c", &key.to_string()), writing()).await.unwrap();
        other.get(id("s", &key.to_string()), reading()).await.unwrap().siblings.len()
    };
    assert_eq!(join_all((0..KEYS).map(delete)).await, [0; KEYS]);
    assert_eq!(read_all(&servers[2]).await, ["-"; KEYS]);
    put_all(&servers[0], "new", Level::Quorum).await;
    // The writer may still be waiting to reconnect, and then reports the missed invalidations instead.
    eventually("the new values are served", async || read_all(&servers[2]).await == ["new"; KEYS]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_node_restores_neither_deleted_values_nor_an_abandoned_put() {
    let _cpu = cpu::shared().await;
    let (_root, servers) = start(3, "node.cache.buckets", "8MiB").await;
    set_cache(&servers[0], &["ttl=1h"]);
    put_all(&servers[0], "old", Level::All).await;
    suspend(&servers[2]).await;
    let mut abandoned = TcpStream::connect(("127.0.0.1", servers[2].ports.client)).await.unwrap();
    let request = "PUT /v1/kv/c/0 HTTP/1.1\r\nHost: localhost\r\nIdempotency-Key: login\r\nContent-Length: 1\r\n\
                   Connection: close\r\n\r\nv";
    abandoned.write_all(request.as_bytes()).await.unwrap();
    let mut retry = TcpStream::connect(("127.0.0.1", servers[0].ports.client)).await.unwrap();
    retry.write_all(request.as_bytes()).await.unwrap();
    let mut responses = String::new();
    retry.read_to_string(&mut responses).await.unwrap();
    let client = servers[0].client();
    for deleted in join_all((0..KEYS).map(|key| client.delete(id("c", &key.to_string()), writing()))).await {
        deleted.unwrap();
    }
    servers[2].signal("CONT");
    abandoned.read_to_string(&mut responses).await.unwrap();
    assert_eq!(responses.matches("HTTP/1.1 204").count(), 2, "{responses}");
    for server in &servers {
        assert_eq!(read_all(server).await, ["-"; KEYS]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn puts_survive_a_killed_node_and_impossible_ones_are_rejected() {
    let _cpu = cpu::shared().await;
    let (_root, mut servers) = start(3, "node.cache.buckets", "1MiB").await;
    set_cache(&servers[0], &["ttl=1h"]);
    put_all(&servers[0], "session", Level::Count(2)).await;
    servers[2].kill();
    assert_eq!(read_all(&servers[1]).await, ["session"; KEYS]);
    let client = servers[0].client();
    let at_all = WriteOptions { w: Level::All, ..WriteOptions::default() };
    client.delete(id("c", "k"), at_all).await.unwrap_err();
    let too_large = client.put(id("c", "k"), "x".repeat(900_000).into(), writing()).await;
    assert_eq!(too_large.unwrap_err().code, ErrorCode::ValueTooLarge);
    put(&client, &id("c", "k"), &"x".repeat(700_000)).await;
    assert_eq!(read(&client, &id("c", "k")).await.1.len(), 700_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_under_load_serves_nothing_beyond_the_bound() {
    let _cpu = cpu::shared().await;
    for settings in [&["ttl=1h", "backing=s"][..], &["ttl=1h"]] {
        let (_root, mut servers) = start(3, "node.cache.buckets", "8MiB").await;
        set_cache(&servers[0], settings);
        let (clients, is_over) = (servers.iter().map(Server::client).collect::<Vec<_>>(), Cell::new(false));
        let (reads, stale, beyond_bound) = (Cell::new(0), Cell::new(0), Cell::new(0));
        let load = async |key: usize| {
            let (id, mut acknowledged) = (id("c", &key.to_string()), Vec::<(usize, Instant)>::new());
            let brief = Duration::from_secs(2);
            for round in (0..).take_while(|_| !is_over.get()) {
                // Some keys are written rarely, so that a stale entry would outlast the bound.
                let options = WriteOptions { timeout: brief, ..writing() };
                if round % (1 + key * 8) == 0
                    && clients[(round / 7 + key) % 3].put(id.clone(), round.to_string().into(), options).await.is_ok()
                {
                    acknowledged.push((round, Instant::now()));
                }
                let (began, options) = (Instant::now(), quorate::options::ReadOptions { timeout: brief, ..reading() });
                let found = clients[round % 3].get(id.clone(), options).await.ok();
                if let Some(value) = found.and_then(|mut answer| answer.siblings.pop()?.value) {
                    let value: usize = super::text(value).parse().unwrap();
                    // A put with an unknown outcome may take effect late.
                    let next = acknowledged.windows(2).find(|pair| pair[0].0 == value).map(|pair| pair[1].1);
                    reads.set(reads.get() + 1);
                    stale.set(stale.get() + u32::from(next.is_some()));
                    beyond_bound.set(beyond_bound.get() + u32::from(next.is_some_and(|at| at + BOUND < began)));
                }
                pause(Duration::from_millis(10)).await;
            }
        };
        tokio::join!(join_all((0..KEYS).map(load)), async {
            for server in &mut servers {
                let target = reads.get() + 500;
                eventually("the load runs", async || reads.get() > target).await;
                server.kill();
                restart(server).await;
                server.wait_until_up(3).await;
            }
            let over = Instant::now() + 2 * BOUND;
            eventually("a stale entry would have outlasted the bound", async || Instant::now() > over).await;
            is_over.set(true);
        });
        println!("{settings:?}: {} reads, {} stale, {} beyond the bound", reads.get(), stale.get(), beyond_bound.get());
        assert_eq!(beyond_bound.get(), 0);
    }
}
