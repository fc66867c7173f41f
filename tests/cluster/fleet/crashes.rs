//! Members that crash: a minority loses nothing, and after worse the caches return and the stores report the loss.

use quorate::errors::ErrorReason;
use quorate::{ErrorCode, HandleError, Level};

use super::members::{Fleet, assert_orders_are_readable, bucket, has_warning, write_orders};
use crate::support::cpu;
use crate::support::wait::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_crashed_member_of_three_is_removed_without_a_loss() {
    let _cpu = cpu::shared().await;
    let mut fleet = Fleet::start(&["eu"; 3]).await;
    write_orders(&fleet.nodes[0], 20, Level::Quorum).await;
    fleet.crash_oldest(1).await;
    fleet.wait_until_settled().await;
    assert_orders_are_readable(&fleet.nodes, 20).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caches_return_after_one_of_two_restarts_empty() {
    let _cpu = cpu::shared().await;
    let mut fleet = Fleet::start(&["eu"; 2]).await;
    fleet.ensure_cache().await;
    restart_oldest_and_check_the_caches(&mut fleet, 1).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caches_return_and_stores_report_the_loss_after_two_of_three_restart_empty() {
    let _cpu = cpu::shared().await;
    check_recovery_with_a_store(&["eu"; 3], 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caches_return_and_stores_report_the_loss_after_a_region_restarts_empty() {
    let _cpu = cpu::shared().await;
    check_recovery_with_a_store(&["us", "us", "us", "eu", "eu", "eu"], 3).await;
}

async fn restart_oldest_and_check_the_caches(fleet: &mut Fleet, count: usize) {
    let crashed = fleet.crash_oldest(count).await;
    fleet.restart(crashed).await;
    fleet.ensure_cache().await;
    fleet.assert_cache_works("after the restart").await;
}

async fn check_recovery_with_a_store(regions: &[&str], crashes: usize) {
    let mut fleet = Fleet::start(regions).await;
    fleet.ensure_cache().await;
    // Every replica has these, so they outlive the loss.
    write_orders(&fleet.nodes[0], 20, Level::All).await;
    restart_oldest_and_check_the_caches(&mut fleet, crashes).await;

    for node in &fleet.nodes {
        assert!(has_warning(node, "data_lost"));
        let orders = bucket(node, "orders");
        assert_reports_the_loss(orders.get("order-0").await.unwrap_err());
        assert_reports_the_loss(orders.level(Level::One).get("order-0").await.unwrap_err());
        assert_reports_the_loss(orders.put("order-0", "refused").await.unwrap_err());
    }

    fleet.nodes.last().unwrap().accept_data_loss().await.unwrap();
    until("the stores reopen", async || !fleet.nodes.iter().any(|node| has_warning(node, "data_lost"))).await;
    assert_orders_are_readable(&fleet.nodes, 20).await;
    fleet.stop().await;
}

#[track_caller]
fn assert_reports_the_loss(error: HandleError) {
    let HandleError::Kv(error) = error else { panic!("{error}") };
    assert_eq!(error.code, ErrorCode::QuorumUnavailable, "{error}");
    assert_eq!(error.reason(), Some(ErrorReason::DataLost), "{error}");
}
