//! `quorate tombstones` follows deletes at once, without waiting for a GC scan.

use quorate::kv::admin::{TombstonesView, WorkerCommand};
use quorate::kv::{Kv, WriteOptions};
use quorate::protocol::quorum::Level;

use super::{cluster, delete, id, put, until};
use crate::linearizable::TIMEOUT;
use crate::support::cpu;
use crate::support::data::{read, write};
use crate::support::server::{Server, start_all};

async fn total(servers: &[Server], figure: fn(&TombstonesView) -> u64) -> u64 {
    let mut total = 0;
    for server in servers.iter().filter(|server| server.is_running()) {
        total += figure(&server.client().tombstones().await.unwrap());
    }
    total
}

async fn until_waiting(servers: &[Server], count: u64) {
    until(&format!("{count} tombstones wait"), async || total(servers, |view| view.waiting).await == count).await;
}

async fn control_gc(servers: &[Server], command: WorkerCommand) {
    for server in servers {
        server.client().control_worker("collection", command).await.unwrap();
    }
}

#[tokio::test]
async fn backlog_follows_deletes_rewrites_restarts_and_purges() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = cluster(3, root.path());
    start_all(&mut servers).await;
    put(&servers[0], 0..100, 10).await;
    delete(&servers[0], 0..40).await;
    until_waiting(&servers, 40).await;

    servers[0].terminate();
    servers[0].start();
    servers[0].wait_until_ready().await;
    until_waiting(&servers, 40).await;

    control_gc(&servers, WorkerCommand::Pause).await;
    delete(&servers[0], 30..90).await;
    assert_eq!(total(&servers, |view| view.waiting).await, 90);
    let client = servers[0].client();
    for key in (0..25).map(id) {
        let context = client.get(key.clone(), read(Level::All)).await.unwrap().context;
        let options = WriteOptions { context: context.into(), ..write(Level::All) };
        client.put(key, "back".into(), options).await.unwrap();
    }
    assert_eq!(total(&servers, |view| view.waiting).await, 65);
    assert_eq!(total(&servers, |view| view.ripe).await, 0);

    // The next owners report the partitions of a node that is down.
    servers[2].kill();
    servers[0].wait_until_up(2).await;
    servers[1].wait_until_up(2).await;
    assert_eq!(total(&servers, |view| view.waiting).await, 65);

    servers[2].start();
    servers[2].wait_until_ready().await;
    client.purge_bucket(&id(0).bucket, TIMEOUT).await.unwrap();
    until_waiting(&servers, 0).await;
}
