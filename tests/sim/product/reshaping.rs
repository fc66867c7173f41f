//! Planned changes to the members: new labels, and a turnover.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quorate::kv::admin::layouts::{CommitRequest, LabelsRequest, PlanRequest};
use quorate::protocol::ring::Layout;
use quorate::sim::net::CrashKind;

use super::coverage::Event;
use super::plan::{ABSENT_MACHINE, LENGTH, RELABELLED_MACHINE, REMOTE_REGION, Reshaping};
use super::run::Run;
use crate::harness::{SECOND, machine};
use crate::sweep::up_to;
use crate::world::newest_layouts;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Makes the change that precedes the faults and the clients, if the plan has one.
pub(super) async fn prepare(run: &Run<'_>) -> Result<(), String> {
    if let Some(plan) = run.plan.fleet {
        return super::fleet::prepare(run, plan).await;
    }
    if run.plan.reshaping == Some(Reshaping::RegionBeforehand) {
        change_region(run).await?;
        run.cluster.time().sleep(2 * SECOND).await;
        run.coverage.count(Event::Reshaped(Reshaping::RegionBeforehand));
    }
    Ok(())
}

/// Makes the change that runs beside the faults and the clients, if the plan has one.
pub(super) async fn perform(run: &Run<'_>) -> Result<(), String> {
    if let Some(plan) = run.plan.fleet {
        return super::fleet::operate(run, plan).await;
    }
    // A member rightly refuses to leave with stranded keys, which the operator exports only after the faults.
    reshape(run).await.or_else(|error| if error.contains("would take the stranded keys") { Ok(()) } else { Err(error) })
}

async fn reshape(run: &Run<'_>) -> Result<(), String> {
    let Some(mut reshaping) = run.plan.reshaping else { return Ok(()) };
    // A member that stays down stops first, so that a restart of all running nodes does not bring it back.
    if reshaping == Reshaping::TurnoverBesideDownMember {
        run.cluster.crash(ABSENT_MACHINE, CrashKind::Killed);
    }
    run.cluster.time().sleep(up_to(run.entropy, LENGTH / 3)).await;
    match reshaping {
        Reshaping::RegionBeforehand => return Ok(()),
        Reshaping::Region => change_region(run).await?,
        Reshaping::Zones => change_zones(run).await?,
        Reshaping::Turnover => {
            let joiners = start_joiners(run, run.plan.nodes).await;
            turn_over(run, 0..run.plan.nodes, joiners).await?;
        }
        Reshaping::TurnoverBesideDownMember => reshaping = turn_over_beside_down_member(run).await?,
    }
    run.coverage.count(Event::Reshaped(reshaping));
    Ok(())
}

async fn change_region(run: &Run<'_>) -> Result<(), String> {
    let name = format!("n{RELABELLED_MACHINE}");
    let label = LabelsRequest { region: Some(REMOTE_REGION.into()), zone: None };
    let request = PlanRequest { labels: [(name.clone(), label)].into(), ..PlanRequest::default() };
    let is_done =
        |layout: &Layout| layout.members().iter().any(|member| member.name == name && member.region == REMOTE_REGION);
    commit_until(run, Some(&request), is_done).await
}

async fn change_zones(run: &Run<'_>) -> Result<(), String> {
    let zone = |machine: usize| ["a", "b", "c"][machine % 3];
    let label = |machine| (format!("n{machine}"), LabelsRequest { zone: Some(zone(machine).into()), region: None });
    let labels: BTreeMap<_, _> = (0..run.plan.nodes).map(label).collect();
    let is_done = |layout: &Layout| layout.members().iter().all(|member| member.zone == zone(machine(&member.name)));
    commit_until(run, Some(&PlanRequest { labels, ..PlanRequest::default() }), is_done).await
}

async fn start_joiners(run: &Run<'_>, count: usize) -> Range<usize> {
    let first = run.cluster.len();
    for _ in 0..count {
        run.cluster.start(run.cluster.add_machine(None)).await.unwrap();
    }
    first..first + count
}

/// Waits for the `joiners`, and then decommissions the `leavers` in one plan.
async fn turn_over(run: &Run<'_>, leavers: Range<usize>, joiners: Range<usize>) -> Result<(), String> {
    let members_among = |layout: &Layout, machines: &Range<usize>| {
        layout.members().iter().filter(|member| machines.contains(&machine(&member.name))).count()
    };
    commit_until(run, None, |layout| members_among(layout, &joiners) == joiners.len()).await?;
    let leave = leavers.clone().map(|machine| format!("n{machine}")).collect();
    let request = PlanRequest { leave, ..PlanRequest::default() };
    commit_until(run, Some(&request), |layout| members_among(layout, &leavers) == 0).await
}

/// Replaces all members but one, which is down and returns to find none that it knows. Returns what took place, because
/// a change of replica counts holds the turnover up until the member returns.
async fn turn_over_beside_down_member(run: &Run<'_>) -> Result<Reshaping, String> {
    let cluster = &run.cluster;
    let time = cluster.time();
    let faults_end = time.now() + (LENGTH + 2 * SECOND).as_micros() as u64;
    let leavers = ABSENT_MACHINE + 1..run.plan.nodes;
    let joiners = start_joiners(run, leavers.len()).await;
    let has_finished = turn_over(run, leavers.clone(), joiners.clone()).await.is_ok();
    time.until(faults_end).await;
    if has_finished {
        leavers.clone().for_each(|machine| cluster.crash(machine, CrashKind::Killed));
    }

    let seeds: Vec<_> = joiners.clone().map(|machine| cluster.address(machine)).collect();
    cluster.configure(ABSENT_MACHINE, move |config| config.node.seeds.extend(seeds.clone()));
    cluster.start(ABSENT_MACHINE).await.unwrap();
    if !has_finished {
        return turn_over(run, leavers, joiners).await.map(|()| Reshaping::Turnover);
    }
    let missed = newest_layouts(cluster).newest().version();
    let returned = cluster.node(ABSENT_MACHINE).unwrap();
    let known = || returned.layouts().newest().map_or(0, |layout| layout.version());
    match cluster.until(TIMEOUT, || known() >= missed).await {
        true => Ok(Reshaping::TurnoverBesideDownMember),
        false => Err(format!("n{ABSENT_MACHINE} stays on layout {} of {missed}", known())),
    }
}

/// Waits for a complete layout that satisfies `is_done`. Submits `request` whenever no change is running, because
/// faults can reject or abort it.
async fn commit_until(
    run: &Run<'_>,
    request: Option<&PlanRequest>,
    is_done: impl Fn(&Layout) -> bool,
) -> Result<(), String> {
    let time = run.cluster.time();
    let deadline = time.now() + TIMEOUT.as_micros() as u64;
    let mut last_error = None;
    while time.now() < deadline {
        time.sleep(SECOND / 4).await;
        let Some(node) = run.cluster.node(run.any_machine()) else { continue };
        let Some(layouts) = node.layouts().snapshot() else { continue };
        if layouts.live().len() > 1 || layouts.chain.has_non_voters() {
            continue;
        }
        if is_done(layouts.newest()) {
            return Ok(());
        }
        let Some(request) = request else { continue };
        let submit = async {
            let plan = node.plan(request.clone()).await?;
            node.commit(plan.id, CommitRequest { version: plan.version, ..CommitRequest::default() }).await
        };
        // The node may crash or be paused meanwhile.
        tokio::select! {
            biased;
            result = submit => last_error = result.err(),
            () = time.sleep(5 * SECOND) => {}
        }
    }
    let layouts = newest_layouts(&run.cluster);
    let members: Vec<_> = layouts.newest().members().iter().map(|member| &member.name).collect();
    Err(format!(
        "cannot complete {:?}: layouts {:?} of {members:?} wait for {:?}; last error: {last_error:?}",
        run.plan.reshaping,
        layouts.live(),
        layouts.view().pending_steps()
    ))
}
