//! Deploys and scaling, in which every instance that stops calls `shutdown`.

use quorate::Level;

use super::members::{Fleet, assert_orders_are_readable, write_orders};
use crate::support::cpu;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacing_every_instance_in_turn_keeps_all_keys() {
    let _cpu = cpu::shared().await;
    let mut fleet = Fleet::start(&["eu"; 3]).await;
    write_orders(&fleet.nodes[0], 20, Level::Quorum).await;
    // The fourth round stops an instance that has only copied data.
    for _ in 0..4 {
        fleet.add(&["eu"]).await;
        fleet.stop_oldest(1).await;
        assert_orders_are_readable(&fleet.nodes, 20).await;
    }
    fleet.wait_until_settled().await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scaling_from_three_to_eight_to_two_keeps_stores_and_caches_working() {
    let _cpu = cpu::shared().await;
    let mut fleet = Fleet::start(&["eu"; 3]).await;
    fleet.ensure_cache().await;
    write_orders(&fleet.nodes[0], 40, Level::Quorum).await;

    fleet.add(&["eu"; 5]).await;
    assert_orders_are_readable(&fleet.nodes, 40).await;

    fleet.stop_oldest(6).await;
    assert_orders_are_readable(&fleet.nodes, 40).await;
    fleet.assert_cache_works("after scaling in").await;
    fleet.wait_until_settled().await;

    fleet.stop_oldest(1).await;
    assert_orders_are_readable(&fleet.nodes, 40).await;
    fleet.stop().await;
}
