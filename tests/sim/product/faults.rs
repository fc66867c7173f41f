//! The cluster of a run, and its faults and layout changes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join3;
use quorate::node::Config;
use quorate::platform::env::{Bug, Entropy, Tasks};
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::faults::{SimFault, SimFaultKind};
use quorate::sim::layouts::{ChurnFocus, churn};
use quorate::sim::net::{CrashKind, Link};
use quorate::sim::rare;
use quorate::sim::rollbacks::RollbackLog;
use quorate::sim::time::SimTime;

use super::check::Assumptions;
use super::coverage::Event;
use super::plan::{LENGTH, Plan, REMOTE_MACHINES, REMOTE_REGION};
use super::run::Run;
use crate::harness::{SECOND, start_machines};
use crate::sweep::{pick, up_to};
use crate::world::World;

pub(super) async fn start(time: SimTime, seed: u64, plan: &Plan, broken: Option<Bug>) -> World {
    let setup = Setup {
        partitions: 8,
        linger: plan.has_gc.then_some(3 * SECOND),
        rare: rare::choose(&Entropy::seeded(seed)),
        ..Setup::new(seed, plan.nodes)
    };
    let has_regions = plan.has_regions;
    let place = move |machine, config: &mut Config| {
        if has_regions && REMOTE_MACHINES.contains(&machine) {
            config.node.region = REMOTE_REGION.into();
        }
    };
    let build = async |wraps| {
        let cluster = Cluster::new(time, Setup { wraps, ..setup });
        if plan.fleet.is_some() {
            cluster.run_as_fleet(super::fleet::configure);
        }
        start_machines(cluster, place).await
    };
    World::built_by(time, NodeWrappers { broken, ..NodeWrappers::default() }, build).await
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
        run.cluster.time().sleep(up_to(run.entropy, LENGTH / 2)).await;
        run.cluster.start(run.cluster.add_machine(None)).await.unwrap();
    }
}

async fn block_links(run: &Run<'_>) {
    let time = run.cluster.time();
    for outage in &run.plan.link_outages {
        time.sleep(outage.after).await;
        run.world.block(Some(outage.fault));
        time.sleep(outage.length).await;
        run.coverage.add(Event::CallBlocked(outage.fault.kind), run.world.block(None));
    }
}

async fn lose_writes(run: &Run<'_>) {
    for _ in (0..LENGTH.as_secs()).filter(|_| run.plan.has_lagging_replicas) {
        run.world.lose_writes_to(run.any_machine());
        run.cluster.time().sleep(SECOND).await;
        run.world.lose(|_, _, _| false);
    }
}

/// Lets some healed cuts pass every message but the layouts for a while.
async fn delay_layouts(run: &Run<'_>) {
    let time = run.cluster.time();
    let start = time.now();
    let heals = run.plan.schedule.events.iter().filter(|event| matches!(event.fault, SimFault::Heal));
    for heal in heals.filter(|_| run.plan.has_overlaps && run.entropy.chance(0.5)) {
        time.until(start + heal.at.as_micros() as u64).await;
        run.world.lose(|_, _, body| matches!(body, RequestBody::Layouts(_)));
        time.sleep(2 * SECOND).await;
        run.world.lose(|_, _, _| false);
    }
}

/// Crashes all running nodes at once, and restarts them one by one.
async fn restart_all(run: &Run<'_>) {
    let cluster = &run.cluster;
    let death = pick(run.entropy, &[CrashKind::Killed, CrashKind::PowerCut]);
    let running: Vec<_> = (0..cluster.len()).filter(|machine| cluster.node(*machine).is_some()).collect();
    running.iter().for_each(|machine| cluster.crash(*machine, death));
    for node in running {
        cluster.time().sleep(up_to(run.entropy, SECOND / 4)).await;
        cluster.apply(&SimFault::Restart { node }).await;
    }
    run.coverage.count(Event::AllRestarted);
}

/// Runs the faults to their end, and returns the guarantees that still hold.
pub(super) async fn inject(run: &Run<'_>) -> Assumptions {
    let Run { cluster, plan, .. } = run;
    let time = cluster.time();
    let start = time.now();
    lengthen_distant_links(run, Link::default());
    let scheduled = async {
        let mut full_restart = plan.full_restart;
        for event in &plan.schedule.events {
            // The schedule waits meanwhile, or it could wipe the disk of a node that is about to restart.
            if let Some(at) = full_restart.take_if(|at| *at < event.at) {
                time.until(start + at.as_micros() as u64).await;
                restart_all(run).await;
            }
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
    let losses = join3(block_links(run), lose_writes(run), delay_layouts(run));
    let (_, churned, ..) = tokio::join!(Box::pin(scheduled), Box::pin(changes), Box::pin(add_node(run)), losses);
    tasks.cancel();
    run.coverage.add(Event::LayoutChanged, churned.layouts);

    let has_true_clocks = !plan.has_fault(&[SimFaultKind::ClockJump, SimFaultKind::ClockDrift]);
    let clock_of = |fault: &SimFault| {
        fault.machine().filter(|_| matches!(fault, SimFault::ClockJump { .. } | SimFault::ClockDrift { .. }))
    };
    let wrong_clocks: BTreeSet<_> = plan.schedule.events.iter().filter_map(|event| clock_of(&event.fault)).collect();
    let has_restarts = plan.full_restart.is_some()
        || plan.schedule.events.iter().any(|event| matches!(event.fault, SimFault::Restart { .. }));
    Assumptions {
        has_true_expiry: wrong_clocks.len() <= 1,
        has_true_timestamps: has_true_clocks && !has_restarts && !plan.changes_members(),
        keeps_every_copy: !plan.changes_members() && !plan.has_fault(&[SimFaultKind::Wipe, SimFaultKind::DiskDamage]),
        has_overlapping_quorums: churned.rolled_back == 0,
        has_fixed_regions: !plan.changes_members(),
    }
}
