//! The service with the smallest memory budget and TLS, under short-lived writes, through deploys and a kill.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::instance::{Instance, http_client, ran_as_instance, send};
use crate::support::cpu;
use crate::support::ports::free_addresses;
use crate::support::process::quorate;

const LENGTH: Duration = Duration::from_secs(20 * 60);
const BUDGET_MIB: usize = 64;
const VALUE_BYTES: usize = 12 << 10;
const CLIENTS: usize = 4;
/// The live values then fill about a sixth of a member's store.
const WRITE_INTERVAL: Duration = Duration::from_millis(60);

#[derive(Default)]
struct Clients {
    urls: Mutex<Vec<String>>,
    is_stopped: AtomicBool,
    written: AtomicUsize,
    failures: Mutex<Vec<String>>,
}

impl Clients {
    /// Writes new keys, and deletes every second one.
    async fn run(&self, id: usize) {
        let client = http_client();
        let mut ticks = tokio::time::interval(WRITE_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        for round in (0..).take_while(|_| !self.is_stopped.load(Ordering::Relaxed)) {
            ticks.tick().await;
            let urls = self.urls.lock().unwrap().clone();
            let url = format!("{}/online/{id}-{round}", urls[round % urls.len()]);
            let mut result = send(client.put(&url).body("x".repeat(VALUE_BYTES))).await;
            self.written.fetch_add(usize::from(result.is_ok()), Ordering::Relaxed);
            if result.is_ok() && round % 2 == 0 {
                result = send(client.delete(&url)).await;
            }
            self.failures.lock().unwrap().extend(result.err());
        }
    }

    fn route_to(&self, instances: &[Instance]) {
        *self.urls.lock().unwrap() = instances.iter().map(|instance| instance.url("")).collect();
    }
}

#[tokio::test]
#[ignore = "takes 20 minutes"]
async fn service_writes_ten_times_its_budget_and_never_runs_out_of_memory() {
    if ran_as_instance() {
        return;
    }
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    for command in ["cert ca", "cert node tls --host tier.internal"] {
        assert!(quorate(command.split(' ')).current_dir(root.path()).output().unwrap().status.success());
    }
    let variables = [
        ("TIER_MEMORY_MIB", BUDGET_MIB.to_string()),
        ("TIER_REMOVE_AFTER", "20".to_owned()),
        ("TIER_TLS", root.path().join("certs").display().to_string()),
        ("TIER_TLS_NAME", "tier.internal".to_owned()),
    ];
    let start = |peer: &String, seeds: &[String]| Instance::start_with("eu", peer, seeds, root.path(), &variables);
    let founders = free_addresses(3);
    let mut instances: Vec<Instance> = founders.iter().map(|peer| start(peer, &founders)).collect();
    for instance in &instances {
        instance.wait_until_ok("/readyz").await;
    }
    let clients = Clients::default();
    clients.route_to(&instances);

    let deploys = async {
        let began = Instant::now();
        let mut followed = 0;
        for round in (1..).take_while(|_| began.elapsed() < LENGTH) {
            tokio::time::sleep(Duration::from_secs(90)).await;
            let now_followed: u64 =
                send(http_client().get(instances[0].url("/activity"))).await.unwrap().trim().parse().unwrap();
            assert!(now_followed > followed, "no instance holds the lock and follows the feed");
            followed = now_followed;
            let failures = clients.failures.lock().unwrap().clone();
            println!(
                "{:?}: {:?} writes, {followed} changes, {} failures, last {:?}",
                began.elapsed(),
                clients.written,
                failures.len(),
                failures.last()
            );
            let seeds: Vec<String> = instances.iter().map(|instance| instance.peer.clone()).collect();
            let is_killed = round == 2;
            if is_killed {
                instances[0].signal("KILL");
                clients.route_to(&instances[1..]);
            }
            instances.push(start(&free_addresses(1)[0], &seeds));
            instances[3].wait_until_ok("/readyz").await;
            let old = instances.remove(0);
            clients.route_to(&instances);
            if !is_killed {
                tokio::time::sleep(Duration::from_secs(2)).await;
                old.signal("TERM");
                old.wait_for_clean_exit().await;
            }
        }
        clients.is_stopped.store(true, Ordering::Relaxed);
    };
    tokio::join!(deploys, futures_util::future::join_all((0..CLIENTS).map(|id| clients.run(id))));

    let written_mib = (clients.written.into_inner() * VALUE_BYTES) >> 20;
    let failures = clients.failures.into_inner().unwrap();
    println!(
        "{written_mib} MiB written, {} failures, first {:#?}",
        failures.len(),
        &failures[..failures.len().min(10)]
    );
    assert_eq!(failures.iter().find(|failure| failure.starts_with("507") || failure.contains("full")), None);
    assert!(written_mib >= 10 * BUDGET_MIB);
}
