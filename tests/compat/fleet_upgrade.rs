//! Rolls a fleet from a release to this checkout and back, as a Deployment does, while a client writes.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use reqwest::Method;

use crate::support::server::{Server, pause, start_all};
use crate::{Release, request, run_cli, send};

const BUCKETS: [&str; 3] = ["plain", "latest", "atomic"];

#[tokio::test]
#[ignore = "needs the released binary; run scripts/test-upgrade"]
async fn rolling_upgrade_from_0_6_0_of_a_fleet_and_its_rollback_lose_no_write() {
    roll_forward_and_back(Release::V0_6_0).await;
}

#[tokio::test]
#[ignore = "needs the released binary; run scripts/test-upgrade"]
async fn rolling_upgrade_from_0_7_0_of_a_fleet_and_its_rollback_lose_no_write() {
    roll_forward_and_back(Release::V0_7_0).await;
}

async fn roll_forward_and_back(release: Release) {
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    let current = servers[0].binary.clone();
    for server in &mut servers {
        server.binary = release.binary();
        server.set("cluster.ephemeral", "true");
    }
    start_all(&mut servers).await;
    run_cli(&servers[0], "bucket set latest mode=lww changes=true ttl=1h --timeout 30s");
    run_cli(&servers[0], "bucket set atomic mode=linearizable --timeout 30s");
    run_cli(&servers[0], "bucket set cached role=cache --timeout 30s");
    let servers = RefCell::new(servers);
    let written = Cell::new(0);
    let is_done = Cell::new(false);
    let call = |method, bucket: &str, key: usize| {
        let servers = servers.borrow();
        request(&servers[key % servers.len()], method, &format!("{bucket}/{key}?timeout=30s"))
    };

    let client = async {
        while !is_done.get() {
            for bucket in BUCKETS.into_iter().chain(["cached"]) {
                send(call(Method::PUT, bucket, written.get()).body(written.get().to_string())).await;
            }
            written.set(written.get() + 1);
            pause(Duration::from_millis(20)).await;
        }
    };
    let deploys = async {
        for step in 0..6 {
            let seeds: Vec<_> =
                servers.borrow().iter().map(|server| format!("127.0.0.1:{}", server.ports.peer)).collect();
            let mut new = Server::fresh(root.path(), &format!("new-{step}"), &seeds);
            new.binary = if step < 3 { current.clone() } else { release.binary() };
            new.set("cluster.ephemeral", "true");
            new.start();
            new.wait_until_ready().await;
            servers.borrow_mut().push(new);
            let mut old = servers.borrow_mut().remove(0);
            let in_flight = written.get();
            crate::support::wait::until("its requests end", async || written.get() > in_flight).await;
            old.signal("TERM");
            assert!(old.wait_for_exit().await.success());
        }
        is_done.set(true);
    };
    tokio::join!(client, deploys);

    for key in 0..written.get() {
        for bucket in BUCKETS {
            assert_eq!(send(call(Method::GET, bucket, key)).await.text().await.unwrap(), key.to_string());
        }
    }
    println!("all {} store writes are readable", BUCKETS.len() * written.get());
}
