//! Bootstrap with one seed name that stands for several addresses.

use std::sync::Arc;

use futures_util::future::join_all;
use quorate::dynamo::cluster::JoinState;
use quorate::{Builder, Level, Node};

use super::members::{Dns, assert_orders_are_readable, wait_until_ready, wait_until_settled, write_orders};
use crate::support::cpu;
use crate::support::ports::free_addresses;
use crate::support::wait::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fleet_forms_from_one_seed_name() {
    let _cpu = cpu::shared().await;
    check_bootstrap(|builder| builder.ephemeral(true)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_cluster_forms_from_one_seed_name() {
    let _cpu = cpu::shared().await;
    check_bootstrap(|builder| builder.bootstrap_expect(3)).await;
}

/// Lists and starts four nodes one at a time, as an orchestrator does. The third completes the cluster.
async fn check_bootstrap(configure: fn(Builder) -> Builder) {
    let dns = Arc::new(Dns::default());
    let mut nodes = Vec::new();
    for (index, address) in free_addresses(4).iter().enumerate() {
        dns.list(address);
        nodes.push(configure(dns.builder(address).await.name(format!("n{index}"))).start().await.unwrap());
        if nodes.len() < 3 {
            let lookups = dns.lookups();
            let has_founded = || nodes.iter().any(|node| node.join_state() == JoinState::Serving);
            until("the name is looked up again", async || has_founded() || dns.lookups() > lookups + 4).await;
            assert!(!has_founded(), "{} of three nodes founded a cluster", nodes.len());
        } else {
            wait_until_ready(&nodes).await;
            wait_until_settled(&nodes).await;
        }
    }
    write_orders(&nodes[0], 5, Level::Quorum).await;
    assert_orders_are_readable(&nodes, 5).await;
    for stopped in join_all(nodes.iter().map(Node::shutdown)).await {
        stopped.unwrap();
    }
}
