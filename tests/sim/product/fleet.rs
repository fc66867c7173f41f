//! Runs a plan's buckets in a fleet. An orchestrator replaces one instance, while another fails or a region is cut off.

use futures_util::FutureExt as _;
use quorate::node::NodeOptions;
use quorate::sim::net::CrashKind;
use quorate::{Builder, Level};
use serde_json::json;

use super::coverage::Event;
use super::plan::{LENGTH, REMOTE_MACHINES};
use super::rest::eventually;
use super::run::Run;
use crate::harness::SECOND;
use crate::sweep::up_to;

/// The fault beside the deploy. None may lose a quorum write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum FleetFault {
    Crash,
    Pause,
    Cut,
    /// The new instance starts in the smaller region, which has no majority meanwhile.
    RegionCut,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct FleetPlan {
    pub(super) fault: FleetFault,
    /// Whether the stores are half full, so that the members free dead keys early.
    pub(super) has_pressure: bool,
}

pub(super) fn configure(builder: Builder) -> Builder {
    let mut options = NodeOptions::default();
    options.fleet.remove_after = 5 * SECOND;
    builder.options(options).memory(64 << 20)
}

pub(super) async fn prepare(run: &Run<'_>, plan: FleetPlan) -> Result<(), String> {
    if plan.has_pressure {
        let ballast = run.cluster.node(0).unwrap().open_bucket("ballast").unwrap().level(Level::All);
        // The forced rare paths make some requests fail.
        eventually(run, "create a bucket", async || ballast.ensure(json!({"n": 5, "mode": "lww"})).await).await?;
        for key in 0..34 {
            eventually(run, "fill the stores", async || ballast.put(&key.to_string(), vec![7; 256 << 10]).await)
                .await?;
        }
    }
    Ok(())
}

pub(super) async fn operate(run: &Run<'_>, plan: FleetPlan) -> Result<(), String> {
    let cluster = &run.cluster;
    let new = cluster.add_machine(None);
    let mut old = 1;
    if plan.fault == FleetFault::RegionCut {
        cluster.configure(new, |config| config.node.region = super::plan::REMOTE_REGION.into());
        old = REMOTE_MACHINES[0];
    }
    let deploy = async {
        cluster.time().sleep(up_to(run.entropy, LENGTH / 3)).await;
        cluster.start(new).await.unwrap();
        let node = cluster.node(new).unwrap();
        // A guest is never ready, but an operator or a scale-in can stop a member beside it anyway.
        let is_guest = || node.layouts().snapshot().is_some_and(|layouts| !layouts.is_member());
        let serves_as_guest = || is_guest() && node.wait_until_serving().now_or_never().is_some();
        if !cluster.until(60 * SECOND, || node.is_ready() || serves_as_guest()).await {
            return Err(format!("the new instance is not ready: {:?}", cluster.health_problems()));
        }
        run.coverage.add(Event::GuestServed, u64::from(is_guest()));
        cluster.time().sleep(up_to(run.entropy, LENGTH / 4)).await;
        let (store, began) = (cluster.node(old).unwrap().replica().identity().store(), cluster.time().now());
        let Err(error) = cluster.stop(old).await else { return Ok(()) };
        // If the cut heals during the copy, the majority removes the member. Its stop must then fail without a timeout.
        let is_removed = cluster
            .node(2)
            .unwrap()
            .layouts()
            .newest()
            .is_some_and(|it| it.members().iter().all(|member| member.store != store));
        let has_timed_out = u128::from(cluster.time().now() - began) >= (30 * SECOND).as_micros();
        if plan.fault == FleetFault::RegionCut && is_removed && !has_timed_out {
            Ok(())
        } else {
            Err(error.to_string())
        }
    };
    tokio::join!(Box::pin(deploy), Box::pin(inject(run, plan.fault, new))).0?;

    cluster.start_all().await;
    // A removal that was decided during the fault may only now be announced.
    cluster.time().sleep(2 * SECOND).await;
    let has_joined = |machine| {
        let node = cluster.node(machine).unwrap();
        node.is_ready()
            && node
                .layouts()
                .snapshot()
                .is_some_and(|it| it.is_member() && it.newest().members().len() == cluster.len())
    };
    if !cluster.until(120 * SECOND, || (0..cluster.len()).all(has_joined)).await {
        return Err(format!("the instances are not one fleet: {:?}", cluster.health_problems()));
    }
    run.coverage.count(Event::Deployed(plan.fault));
    Ok(())
}

async fn inject(run: &Run<'_>, fault: FleetFault, new: usize) {
    use quorate::sim::faults::SimFault::{Crash, Partition, Pause};
    let cluster = &run.cluster;
    cluster.time().sleep(up_to(run.entropy, LENGTH / 2)).await;
    let fault = match fault {
        FleetFault::Crash => Crash { node: 0, death: CrashKind::Killed },
        FleetFault::Pause => Pause { node: 0 },
        FleetFault::Cut => Partition { side: [0].into() },
        FleetFault::RegionCut => Partition { side: REMOTE_MACHINES.into_iter().chain([new]).collect() },
    };
    cluster.apply(&fault).await;
    cluster.time().sleep(2 * SECOND + up_to(run.entropy, LENGTH * 2 / 3)).await;
    cluster.net().heal();
    cluster.resume(0);
}
