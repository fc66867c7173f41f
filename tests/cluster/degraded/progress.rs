//! While one node is slow, requests succeed, locks stay held and every node names it.

use std::time::Duration;

use quorate::client::Client;
use quorate::kv::admin::Status;
use quorate::{BucketHandle, LockGuard};

use super::load::{self, Kind, Sent};
use super::{REGISTERS, can_delay_flushes, degradation_warnings, node_name, start_cluster, wait_until_healthy};
use crate::support::faults::Fault;
use crate::support::server::Server;
use crate::support::{cpu, is_full_run};

const FAULTS: [Fault; 3] = [Fault::SlowFlushes, Fault::HungFlushes, Fault::Stutter];
/// Time into a fault from which no request may fail.
const DETECTION_TIME: Duration = Duration::from_secs(2);
const LOCKS: usize = 12;
const LOCK_TTL: Duration = Duration::from_secs(5);

/// Takes the locks through clients with default settings. Each node is the first endpoint of one client.
async fn take_locks(servers: &[Server]) -> Vec<LockGuard> {
    let mut endpoints: Vec<_> = servers.iter().map(|server| format!("http://{}", server.client_address())).collect();
    let mut buckets: Vec<BucketHandle> = Vec::new();
    for _ in servers {
        buckets.push(Client::connect(endpoints.clone()).unwrap().open_bucket(REGISTERS).unwrap());
        endpoints.rotate_left(1);
    }
    let mut locks = Vec::new();
    for (index, bucket) in buckets.iter().cycle().take(LOCKS).enumerate() {
        locks.push(bucket.lock(&format!("lock{index}"), LOCK_TTL).await.unwrap());
    }
    locks
}

fn print_table(sent: &[Sent], sick: usize) {
    println!("{:<18}{:>14}{:>14}{:>14}", "Failed", "Other nodes", "That node", "Not ready");
    for kind in Kind::ALL {
        let cell = |is_counted: &dyn Fn(&Sent) -> bool| {
            let requests: Vec<&Sent> = sent.iter().filter(|sent| sent.kind == kind && is_counted(sent)).collect();
            format!("{} of {}", requests.iter().filter(|sent| sent.result.is_err()).count(), requests.len())
        };
        let others = cell(&|sent| sent.was_ready && sent.node != sick);
        let own = cell(&|sent| sent.was_ready && sent.node == sick);
        let not_ready = cell(&|sent| !sent.was_ready);
        let name = format!("{kind:?}");
        println!("{name:<18}{others:>14}{own:>14}{not_ready:>14}");
    }
}

async fn check_fault(servers: &[Server], fault: Fault, sick: usize, length: Duration) {
    let name = node_name(sick);
    let _fault = fault.inject(servers[sick].pid()).unwrap();
    let mut sent = load::run(servers, length).await;
    sent.retain(|sent| sent.at >= DETECTION_TIME);
    println!("\n{fault:?} on {name} of {} nodes, from {DETECTION_TIME:?} to {length:?}", servers.len());
    print_table(&sent, sick);

    let failed: Vec<&Sent> = sent.iter().filter(|sent| sent.was_ready && sent.result.is_err()).collect();
    assert!(failed.is_empty(), "{fault:?}: {} requests failed, first {:?}", failed.len(), failed[0]);
    // Otherwise a cluster in which no node is ready would pass.
    let unready = sent.iter().find(|sent| !sent.was_ready && (sent.node != sick || fault != Fault::Stutter));
    assert!(unready.is_none(), "{fault:?}: only a node that stalls may be not ready: {unready:?}");

    let prefix = format!("{name} is degraded");
    let names_only_sick =
        |status: &Status| matches!(degradation_warnings(status).as_slice(), [only] if only.starts_with(&prefix));
    for server in servers {
        server.wait_for("the status names the slow node and no other", names_only_sick).await;
    }
}

#[tokio::test]
async fn one_slow_node_fails_no_request_and_loses_no_lock() {
    let _cpu = cpu::exclusive().await;
    if !can_delay_flushes() {
        return;
    }
    let (sizes, seconds) = if is_full_run() { (vec![3, 5], 12) } else { (vec![3], 4) };
    for size in sizes {
        let root = tempfile::tempdir().unwrap();
        let servers = start_cluster(size, root.path()).await;
        let locks = take_locks(&servers).await;
        // Each fault has its own node, because a node that relapses takes longer to recover.
        for (sick, fault) in FAULTS.into_iter().enumerate() {
            check_fault(&servers, fault, sick, Duration::from_secs(seconds)).await;
            wait_until_healthy(&servers).await;
            let lost = locks.iter().filter(|lock| lock.is_lost()).count();
            assert_eq!(lost, 0, "{fault:?} on one of {size} nodes cost {lost} of {LOCKS} locks");
        }
        for lock in locks {
            lock.release().await.unwrap();
        }
    }
}
