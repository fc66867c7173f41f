//! The service in two regions under load, through rolling deploys, scaling and a SIGKILL, with no operator.
//!
//! By default there is one deploy, and one region scales to five instances. With `QUORATE_FULL=1` there are two, and
//! both regions scale to eight.

use tempfile::TempDir;

use super::instance::{Instance, ran_as_instance};
use super::load::{Load, REGIONS};
use crate::support::ports::free_addresses;
use crate::support::{cpu, is_full_run};

const INSTANCES_PER_REGION: usize = 3;
const KILL: &str = "kill";

/// Starts and stops processes as an orchestrator does. It uses only signals and the service's own routes.
struct Deployment {
    /// Oldest first.
    instances: Vec<Instance>,
    load: Load,
    logs: TempDir,
}

impl Deployment {
    /// Starts one instance for each entry of `regions`, at new addresses, and routes to each when it is ready.
    async fn add(&mut self, regions: &[&'static str]) {
        let peers = free_addresses(regions.len());
        // The seeds are what a DNS name would list at this moment.
        let seeds: Vec<String> = self.instances.iter().map(|old| old.peer.clone()).chain(peers.clone()).collect();
        let start = |(region, peer): (&&'static str, &String)| Instance::start(region, peer, &seeds, self.logs.path());
        let started: Vec<Instance> = regions.iter().zip(&peers).map(start).collect();
        for instance in started {
            instance.wait_until_ok("/readyz").await;
            self.load.list(&instance);
            self.instances.push(instance);
        }
    }

    fn take_oldest(&mut self, region: &str) -> Instance {
        self.instances.remove(self.instances.iter().position(|instance| instance.region == region).unwrap())
    }

    /// Stops the oldest instance for each entry of `regions`, all at once.
    async fn stop_oldest(&mut self, regions: &[&str]) {
        let stopping: Vec<Instance> = regions.iter().map(|region| self.take_oldest(region)).collect();
        for instance in &stopping {
            self.load.unlist(instance).await;
        }
        for instance in &stopping {
            instance.signal("TERM");
        }
        for instance in stopping {
            instance.wait_for_clean_exit().await;
        }
    }

    /// Waits until the members are exactly the running instances, and both regions accept writes.
    async fn wait_until_settled(&self) {
        for instance in &self.instances {
            instance.wait_for_members(self.instances.len()).await;
        }
        self.load.wait_for_writes().await;
    }
}

#[tokio::test]
async fn service_loses_no_write_to_deploys_scaling_and_a_kill() {
    if ran_as_instance() {
        return;
    }
    let _cpu = cpu::exclusive().await;
    let deploys = if is_full_run() { 2 } else { 1 };
    let extra = if is_full_run() { REGIONS.repeat(5) } else { vec!["eu"; 2] };
    let load = Load::default();
    let mut deployment = Deployment { instances: Vec::new(), load: load.clone(), logs: tempfile::tempdir().unwrap() };
    deployment.add(&REGIONS.repeat(INSTANCES_PER_REGION)).await;
    load.begin("start");
    let clients = load.start_clients();
    deployment.wait_until_settled().await;

    for _ in 0..deploys {
        load.begin("deploy");
        // Both regions roll at the same time, each with one surge instance.
        for _ in 0..INSTANCES_PER_REGION {
            deployment.add(&REGIONS).await;
            deployment.stop_oldest(&REGIONS).await;
        }
        deployment.wait_until_settled().await;
    }

    load.begin("scale out");
    deployment.add(&extra).await;
    load.wait_for_writes().await;
    load.begin("scale in");
    deployment.stop_oldest(&extra).await;
    deployment.wait_until_settled().await;

    load.begin(KILL);
    let victim = deployment.take_oldest("us");
    victim.signal("KILL");
    load.unlist(&victim).await;
    deployment.add(&["us"]).await;
    deployment.wait_until_settled().await;

    load.begin("recovered");
    load.wait_for_writes().await;
    let failures = load.stop(clients).await;
    for instance in &deployment.instances {
        load.assert_no_write_is_lost(instance).await;
    }
    for failure in &failures {
        println!("during {:?}: {}", failure.phases, failure.error.trim_end());
    }
    let unexpected = failures.iter().find(|failure| !failure.phases.contains(&KILL));
    assert!(unexpected.is_none(), "requests may fail only around the kill: {unexpected:?}");
}
