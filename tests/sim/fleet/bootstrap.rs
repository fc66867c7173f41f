//! Instances whose only seed is one DNS name found exactly one cluster.

use std::collections::BTreeSet;

use super::harness::{Fleet, HOME, Setup, is_one_cluster};
use super::network::DnsFault;
use super::{Checked, assert_fails, assert_holds};
use crate::harness::SECOND;

const START_ORDERS: [[usize; 4]; 4] = [[0, 1, 2, 3], [3, 2, 1, 0], [1, 3, 0, 2], [2, 0, 3, 1]];

fn ordinary_cluster() -> Setup {
    Setup { ephemeral: false, bootstrap_expect: Some(3), ..Setup::default() }
}

/// Waits until the instances are one cluster, and checks that none is seen in another meanwhile.
async fn check_one_cluster_forms(fleet: &Fleet) -> Checked {
    let mut clusters = BTreeSet::new();
    let formed = fleet.until("one cluster forms", || {
        let instances = fleet.instances();
        clusters.extend(instances.iter().filter_map(|instance| instance.cluster_id()));
        clusters.len() > 1 || is_one_cluster(&instances)
    });
    formed.await?;
    ensure!(clusters.len() == 1, "{} clusters were founded", clusters.len());
    Ok(())
}

fn assert_every_start_order_founds_one_cluster(setup: Setup) {
    for (seed, order) in (1..).zip(START_ORDERS) {
        for is_listed_early in [false, true] {
            assert_holds(Setup { seed, ..setup }, async |fleet| {
                let addresses = fleet.new_addresses(4);
                if is_listed_early {
                    addresses.iter().for_each(|address| fleet.dns.add(address));
                }
                for index in order {
                    fleet.time.sleep(crate::sweep::up_to(&fleet.entropy, SECOND)).await;
                    fleet.start_at(&addresses[index], HOME).await;
                }
                check_one_cluster_forms(fleet).await
            });
        }
    }
}

#[test]
fn fleet_founds_one_cluster_in_any_start_order() {
    assert_every_start_order_founds_one_cluster(Setup::default());
}

#[test]
fn ordinary_nodes_found_one_cluster_in_any_start_order() {
    assert_every_start_order_founds_one_cluster(ordinary_cluster());
}

/// At first, two instances see only each other, one sees only itself, and the lookups of the last fail.
async fn start_with_incomplete_dns(fleet: &Fleet) -> Checked {
    let addresses = fleet.new_addresses(4);
    fleet.dns.confine(&addresses[..2]);
    fleet.dns.confine(&addresses[2..3]);
    fleet.dns.set_fault(&addresses[3], DnsFault::Fails);
    fleet.start_all_at(&addresses, HOME).await;
    fleet.time.sleep(5 * SECOND).await;
    fleet.dns.repair();
    check_one_cluster_forms(fleet).await
}

#[test]
fn incomplete_dns_answers_found_one_cluster() {
    assert_holds(Setup::default(), start_with_incomplete_dns);
    assert_holds(ordinary_cluster(), start_with_incomplete_dns);
}

#[test]
fn one_cluster_needs_bootstrap_expect() {
    let setup = Setup { bootstrap_expect: Some(1), ..Setup::default() };
    assert_fails(setup, "clusters were founded", start_with_incomplete_dns);
}

#[test]
fn overlapping_dns_answers_found_one_cluster() {
    for setup in [Setup::default(), ordinary_cluster()] {
        assert_holds(setup, async |fleet| {
            let addresses = fleet.new_addresses(5);
            fleet.dns.confine(&addresses[..3]);
            fleet.dns.confine(&addresses[2..]);
            fleet.start_all_at(&addresses, HOME).await;
            fleet.time.sleep(5 * SECOND).await;
            fleet.dns.repair();
            check_one_cluster_forms(fleet).await
        });
    }
}

#[test]
fn new_instances_found_no_cluster_while_a_listed_member_is_silent() {
    assert_holds(Setup::default(), async |fleet| {
        let low_addresses = fleet.new_addresses(3);
        let old = fleet.found(3).await?;
        let new = fleet.start_all_at(&low_addresses, HOME).await;
        fleet.isolate(&new);
        fleet.time.sleep(15 * SECOND).await;
        fleet.heal();
        check_one_cluster_forms(fleet).await?;
        ensure!(old[0].members().len() == 6, "the old cluster did not grow");
        Ok(())
    });
}

#[test]
fn fleet_forms_without_a_missing_seed_name_only_if_that_is_allowed() {
    let scenario = async |fleet: &Fleet| fleet.found(3).await.map(drop);
    assert_holds(Setup { allows_missing_seed: Some(true), ..Setup::default() }, scenario);
    assert_fails(Setup { allows_missing_seed: Some(false), ..Setup::default() }, "the fleet is one cluster", scenario);
}
