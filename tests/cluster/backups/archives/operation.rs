//! A follower as a service: its token, its metric and pruning.

use std::process::Command;

use super::{Follower, chains, wait_for_points};
use crate::backups::{Cluster, Store, fail, succeed};
use crate::support::cpu;
use crate::support::ports::free_addresses;
use crate::support::process::{quorate, stdout};
use crate::support::wait::until;

async fn point_age(http: &reqwest::Client, address: &str) -> f64 {
    let text = http.get(format!("http://{address}/metrics")).send().await.unwrap().text().await.unwrap();
    let age = text.lines().find_map(|line| line.strip_prefix(r#"quorate_archive_point_age_seconds{bucket="carts"} "#));
    age.unwrap_or_else(|| panic!("no age in {text:?}")).parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_with_a_read_only_token_prunes_and_exports_the_age_of_its_newest_point() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let tokens = root.path().join("tokens").display().to_string();
    for (name, rights) in [("reader", "--read carts"), ("operator", "--admin --read * --write * --manage *")] {
        let create = quorate(["token", "create", name, "--file", &tokens].into_iter().chain(rights.split(' ')));
        std::fs::write(root.path().join(name), succeed(create).stdout).unwrap();
    }
    let with_token = |name: &str, mut command: Command| {
        command.env("QUORATE_TOKEN_FILE", root.path().join(name)).arg("--timeout=20s");
        command
    };
    let mut cluster = Cluster::new(1, root.path());
    cluster.servers[0].require_tokens(tokens.as_ref());
    cluster.servers[0].start();
    cluster.servers[0].wait_until_ready().await;
    let run =
        |cluster: &Cluster, line: &str| stdout(&succeed(with_token("operator", cluster.aim(quorate(line.split(' '))))));
    run(&cluster, "bucket set carts changes=true");
    run(&cluster, "put carts anna tea");
    fail(with_token("reader", cluster.aim(quorate(["put", "carts", "anna", "milk"]))), 1, "forbidden");

    // The follower starts during an outage, so it has no point.
    cluster.servers[0].terminate();
    let address = free_addresses(1).remove(0);
    let follow = cluster.backup(&store, &format!("follow --keep 2s --metrics-listen {address}"));
    let mut followers = [Follower::spawn(with_token("reader", follow), "carts")];
    followers[0].wait_for_log("serving metrics").await;
    assert_eq!(point_age(&cluster.http, &address).await, f64::INFINITY);
    cluster.servers[0].start();
    let pruned_time = wait_for_points(&store, &mut followers).await;
    until("the age is low", async || point_age(&cluster.http, &address).await < 2.0).await;

    let is_newer =
        |chain: &serde_json::Value| chain["periods"][0]["from"].as_str().is_none_or(|from| *from > *pruned_time);
    until("the first chain is pruned", async || chains(&store).iter().all(is_newer)).await;

    // An outage of more than --keep must leave a chain that has the old key.
    cluster.servers[0].terminate();
    until("the age rises", async || (3.0..f64::INFINITY).contains(&point_age(&cluster.http, &address).await)).await;
    followers[0].process.signal("TERM");
    assert!(followers[0].process.0.wait().unwrap().success());
    cluster.servers[0].start();
    cluster.servers[0].wait_until_ready().await;
    let restore = |at: &str| {
        with_token("operator", cluster.backup(&store, &format!("restore --bucket carts --into copy --at {at}")))
    };
    fail(restore(&pruned_time), 3, "before the first restore point");
    succeed(restore("latest"));
    assert_eq!(run(&cluster, "get copy anna").trim_end(), "tea");
}
