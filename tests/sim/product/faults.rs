//! The cluster of a run, and its faults and layout changes.

use std::time::Duration;

use quorate::env::{Entropy, Tasks};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::faults::{SimFault, SimFaultKind};
use quorate::sim::layouts::{ChurnFocus, churn};
use quorate::sim::net::Link;
use quorate::sim::rare;
use quorate::sim::rollbacks::RollbackLog;
use quorate::sim::time::SimTime;

use super::check::Assumptions;
use super::coverage::Event;
use super::plan::{LENGTH, MS, Plan, REMOTE_MACHINES, REMOTE_REGION};
use super::run::Run;
use crate::sloppy::{SECOND, start_cluster};

pub(super) async fn start(time: SimTime, seed: u64, plan: &Plan, broken: Option<&'static str>) -> Cluster {
    let setup = Setup {
        partitions: 8,
        linger: plan.has_gc.then_some(3 * SECOND),
        rare: rare::choose(&Entropy::seeded(seed)),
        wraps: NodeWrappers { broken, ..NodeWrappers::default() },
        ..Setup::new(seed, plan.nodes)
    };
    let has_regions = plan.has_regions;
    start_cluster(time, setup, move |machine, config| {
        if has_regions && REMOTE_MACHINES.contains(&machine) {
            config.node.region = REMOTE_REGION.into();
        }
    })
    .await
}

/// Sets the behaviour of the links to the distant machines.
pub(super) fn set_distant_links(run: &Run<'_>, link: Option<&Link>) {
    let Run { cluster, plan, .. } = run;
    let distant = if plan.has_regions { REMOTE_MACHINES.to_vec() } else { vec![plan.nodes - 1] };
    for near in (0..plan.nodes).filter(|machine| !distant.contains(machine)).map(|near| cluster.address(near)) {
        for far in distant.iter().map(|far| cluster.address(*far)) {
            cluster.net().set_link(&near, &far, link.cloned());
            cluster.net().set_link(&far, &near, link.cloned());
        }
    }
}

fn lengthen_distant_links(run: &Run<'_>, mut link: Link) {
    link.delay_min += run.plan.distance;
    link.delay_max += run.plan.distance;
    set_distant_links(run, Some(&link));
}

/// Lets a node join while the buckets are in use. In so short a run, churn alone often changes nothing.
async fn add_node(run: &Run<'_>) {
    if run.plan.has_churn {
        run.cluster.time().sleep(MS * run.entropy.below(LENGTH.as_millis() as u64 / 2) as u32).await;
        run.cluster.start(run.cluster.add_machine(None)).await.unwrap();
    }
}

/// Runs the faults to their end, and returns the guarantees that still hold.
pub(super) async fn inject(run: &Run<'_>) -> Assumptions {
    let Run { cluster, plan, .. } = run;
    let time = cluster.time();
    let start = time.now();
    lengthen_distant_links(run, Link::default());
    let scheduled = async {
        for event in &plan.schedule.events {
            time.until(start + event.at.as_micros() as u64).await;
            cluster.apply(&event.fault).await;
            if let SimFault::Links(link) = &event.fault {
                lengthen_distant_links(run, link.clone());
            }
        }
    };
    let tasks = Tasks::default();
    let rollbacks = RollbackLog::new(cluster, &tasks);
    let length = if plan.has_churn { LENGTH } else { Duration::ZERO };
    let changes = churn(cluster, (run.seed, ChurnFocus::Layouts), length, &[], &rollbacks);
    let ((), churned, ()) = tokio::join!(Box::pin(scheduled), Box::pin(changes), Box::pin(add_node(run)));
    tasks.cancel();
    run.coverage.add(Event::LayoutChanged, churned.layouts);

    let has_true_clocks = !plan.has_fault(&[SimFaultKind::ClockJump, SimFaultKind::ClockDrift]);
    let has_restarts = plan.schedule.events.iter().any(|event| matches!(event.fault, SimFault::Restart { .. }));
    Assumptions {
        has_true_clocks,
        has_true_timestamps: has_true_clocks && !has_restarts && !plan.has_churn,
        keeps_every_copy: !plan.has_churn && !plan.has_fault(&[SimFaultKind::Wipe, SimFaultKind::DiskDamage]),
        has_overlapping_quorums: churned.rolled_back == 0,
        has_fixed_regions: !plan.has_churn,
    }
}
