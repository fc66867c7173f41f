//! Clients behind a load balancer, which record every acknowledged write and every failure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::task::JoinSet;

use super::instance::{Instance, http_client, send};
use crate::support::wait::until;

pub(super) const REGIONS: [&str; 2] = ["eu", "us"];
const CLIENTS_PER_REGION: usize = 2;
const TOWNS: usize = 50;
const THINK_TIME: Duration = Duration::from_millis(50);

/// An instance that the balancer lists. Each request in flight has a reference to it.
struct Backend {
    region: &'static str,
    url: String,
}

/// An acknowledged write.
struct Visit {
    region: &'static str,
    town: usize,
    name: String,
}

/// A request that failed, with the phases in which it began and ended.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) phases: [&'static str; 2],
    pub(super) error: String,
}

#[derive(Default)]
struct State {
    backends: Vec<Arc<Backend>>,
    phase: &'static str,
    requests: usize,
    visits: Vec<Visit>,
    failures: Vec<Failure>,
    /// Acknowledged writes that a later read in their region did not return.
    missed: Vec<String>,
    is_stopped: bool,
}

/// The balancer and the record that all clients share.
#[derive(Clone, Default)]
pub(super) struct Load(Arc<Mutex<State>>);

impl Load {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(super) fn list(&self, instance: &Instance) {
        self.state().backends.push(Arc::new(Backend { region: instance.region, url: instance.url("") }));
    }

    /// Stops routing to an instance and waits for its requests, as the pause before SIGTERM does on Kubernetes.
    pub(super) async fn unlist(&self, instance: &Instance) {
        let backend = {
            let backends = &mut self.state().backends;
            backends.remove(backends.iter().position(|backend| backend.url == instance.url("")).unwrap())
        };
        until("the instance's requests end", async || Arc::strong_count(&backend) == 1).await;
    }

    /// Names the phase for the failures from now on.
    pub(super) fn begin(&self, phase: &'static str) {
        let mut state = self.state();
        println!("{phase}, after {} requests and {} failures", state.requests, state.failures.len());
        state.phase = phase;
    }

    /// Waits until each region has acknowledged some more writes.
    pub(super) async fn wait_for_writes(&self) {
        let before = self.state().visits.len();
        for region in REGIONS {
            let count = || self.state().visits[before..].iter().filter(|visit| visit.region == region).count();
            until(&format!("{region} acknowledges writes"), async || count() >= 5).await;
        }
    }

    pub(super) fn start_clients(&self) -> JoinSet<()> {
        let regions = REGIONS.into_iter().cycle().take(REGIONS.len() * CLIENTS_PER_REGION);
        regions.enumerate().map(|(id, region)| self.clone().run_client(id, region)).collect()
    }

    /// Stops the clients and returns their failures.
    pub(super) async fn stop(&self, clients: JoinSet<()>) -> Vec<Failure> {
        self.state().is_stopped = true;
        clients.join_all().await;
        let state = self.state();
        println!("{} requests, {} failures, {} writes", state.requests, state.failures.len(), state.visits.len());
        state.failures.clone()
    }

    /// Checks that no read missed a write of its region, and that `instance` comes to have those of every region.
    pub(super) async fn assert_no_write_is_lost(&self, instance: &Instance) {
        assert_eq!(self.state().missed, Vec::<String>::new());
        let mut towns: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        for visit in &self.state().visits {
            towns.entry(visit.town).or_default().push(visit.name.clone());
        }
        let client = http_client();
        for (town, names) in towns {
            until(&format!("{} has all of {names:?}", instance.region), async || {
                let body = send(client.get(instance.url(&format!("/towns/{town}/visitors")))).await.unwrap();
                let found: BTreeSet<&str> = body.lines().collect();
                names.iter().all(|name| found.contains(name.as_str()))
            })
            .await;
        }
    }

    /// Adds a visitor, reads the store and reads the page, each through the next instance, and never retries.
    async fn run_client(self, id: usize, region: &'static str) {
        let client = http_client();
        for round in (0..).take_while(|_| !self.state().is_stopped) {
            tokio::time::sleep(THINK_TIME).await;
            let town = round % TOWNS;
            let name = format!("{region}-{id}-{round}");
            let add = |url: &str| client.post(format!("{url}/towns/{town}/visitors")).body(name.clone());
            if self.request(region, round, add).await.is_none() {
                continue;
            }
            self.state().visits.push(Visit { region, town, name });

            let expected = self.acknowledged(region, town);
            let list = |url: &str| client.get(format!("{url}/towns/{town}/visitors"));
            if let Some(body) = self.request(region, round + 1, list).await {
                let missed = expected.into_iter().filter(|name| !body.lines().any(|line| line == name));
                let mut state = self.state();
                let phase = state.phase;
                state.missed.extend(missed.map(|name| format!("{name} in {town} during {phase}")));
            }
            self.request(region, round + 2, |url| client.get(format!("{url}/towns/{town}"))).await;
        }
    }

    fn acknowledged(&self, region: &str, town: usize) -> Vec<String> {
        let state = self.state();
        let visits = state.visits.iter().filter(|visit| visit.region == region && visit.town == town);
        visits.map(|visit| visit.name.clone()).collect()
    }

    /// Sends a request to one of the region's instances, and records a failure.
    async fn request(
        &self,
        region: &str,
        turn: usize,
        build: impl FnOnce(&str) -> reqwest::RequestBuilder,
    ) -> Option<String> {
        let began_in = self.state().phase;
        let backend = {
            let state = self.state();
            let local: Vec<_> = state.backends.iter().filter(|backend| backend.region == region).collect();
            Arc::clone(local[turn % local.len()])
        };
        let result = send(build(&backend.url)).await;
        let mut state = self.state();
        state.requests += 1;
        let phases = [began_in, state.phase];
        result.map_err(|error| state.failures.push(Failure { phases, error })).ok()
    }
}
