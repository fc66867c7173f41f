//! A cluster that is slow everywhere has no degraded node.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate::client::Client;

use super::load::{self, Kind};
use super::{can_delay_flushes, degradation_warnings, start_cluster};
use crate::support::faults::Fault;
use crate::support::server::{Server, pause};
use crate::support::skip::skip;
use crate::support::{cpu, is_full_run};

const LENGTH: Duration = Duration::from_secs(10);
/// Time after the overload in which the nodes still have samples of it.
const AFTERMATH: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CLIENTS_PER_NODE: usize = 200;

/// Checks that no node calls a member degraded while `overload` runs, or just after it.
async fn assert_none_degraded(servers: &[Server], what: &str, overload: impl Future<Output = ()>) {
    let has_ended = Cell::new(false);
    let watch = async |server: &Server| {
        let client = server.client();
        while !has_ended.get() {
            let warnings = degradation_warnings(&client.status().await.unwrap());
            assert!(warnings.is_empty(), "{what}: {warnings:?}\n{}", server.log());
            pause(POLL_INTERVAL).await;
        }
    };
    let run = async {
        overload.await;
        pause(AFTERMATH).await;
        has_ended.set(true);
    };
    tokio::join!(join_all(servers.iter().map(&watch)), run);
}

/// Runs many clients on every node. Each sends its next request when the previous one has ended.
async fn saturate(servers: &[Server]) {
    let clients: Vec<Client> = servers.iter().map(Server::client).collect();
    let (began, succeeded) = (Instant::now(), Cell::new(0_u64));
    let run_client = async |index: usize| {
        let (client, kind) = (&clients[index / CLIENTS_PER_NODE], Kind::ALL[index % Kind::ALL.len()]);
        while began.elapsed() < LENGTH {
            let result = kind.send(client).await;
            succeeded.set(succeeded.get() + u64::from(result.is_ok()));
        }
    };
    join_all((0..clients.len() * CLIENTS_PER_NODE).map(&run_client)).await;
    println!("{} requests succeeded in {LENGTH:?}", succeeded.get());
    assert!(succeeded.get() > 0, "the load must reach the nodes");
}

async fn slow_all_flushes(servers: &[Server]) {
    let _faults: Vec<_> = servers.iter().map(|server| Fault::SlowFlushes.inject(server.pid()).unwrap()).collect();
    let sent = load::run(servers, LENGTH).await;
    assert!(sent.iter().all(|sent| sent.was_ready), "every node must stay ready");
}

#[tokio::test]
async fn uniform_overload_marks_no_node_degraded() {
    if !is_full_run() {
        return skip("needs QUORATE_FULL=1");
    }
    let _cpu = cpu::exclusive().await;
    if !can_delay_flushes() {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(3, root.path()).await;
    assert_none_degraded(&servers, "many clients on every node", Box::pin(saturate(&servers))).await;
    assert_none_degraded(&servers, "slow flushes on every node", Box::pin(slow_all_flushes(&servers))).await;
}
