//! Collects the state of the seed addresses, which an empty instance needs before it founds or joins a fleet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Fleet;
use crate::platform::transport::{CallError, RejectionCause, RpcError};
use crate::protocol::ring::Chain;
use crate::protocol::ring::fleet::rules::Report;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId};

/// Time for which an address must refuse connections before a fleet forms without it.
const VACANT_AFTER: Duration = Duration::from_secs(3);
/// Time that members with a majority get to admit an instance, before it becomes their guest.
const ADMISSION_TIME: Duration = Duration::from_secs(10);

pub(in crate::dynamo::cluster) struct Discovery<'a> {
    fleet: &'a Fleet,
    began: Mono,
    findings: Mutex<Findings>,
}

#[derive(Default)]
struct Findings {
    vacant_since: BTreeMap<String, Mono>,
    /// The reports and layouts of the members that have answered in this round of probes.
    reports: BTreeMap<StoreId, Report>,
    chains: Vec<(StoreId, Chain)>,
}

impl<'a> Discovery<'a> {
    pub(in crate::dynamo::cluster) fn new(fleet: &'a Fleet) -> Self {
        Self { fleet, began: fleet.inner.node.env.clock.now(), findings: Mutex::default() }
    }

    pub(in crate::dynamo::cluster) fn is_stopping(&self) -> bool {
        self.fleet.inner.is_leaving.get()
    }

    /// Checks that an instance of this fleet listens at a seed address. Only then may this node ask it for admission.
    pub(in crate::dynamo::cluster) async fn check(&self, address: &str, timeout: Duration) -> Result<(), CallError> {
        let result = self.fleet.query(address, timeout).await;
        let is_refused = result.as_ref().is_err_and(RpcError::found_no_listener);
        let is_missing = self.fleet.inner.options.allow_missing_seeds && self.fleet.inner.seeds.is_missing(address);

        let mut findings = self.findings.lock();
        if is_refused || is_missing && result.is_err() {
            findings.vacant_since.entry(address.to_owned()).or_insert_with(|| self.fleet.inner.node.env.clock.now());
        } else {
            findings.vacant_since.remove(address);
        }
        match result {
            Ok(answer) => {
                findings.reports.insert(answer.store, answer.report);
                Ok(())
            }
            Err(RpcError::NotSent(error) | RpcError::Unknown(error)) => Err(error),
            Err(error) => Err(CallError::rejected(RejectionCause::Other, error.to_string())),
        }
    }

    pub(in crate::dynamo::cluster) fn record_chain(&self, member: StoreId, chain: &Chain) {
        self.findings.lock().chains.push((member, chain.clone()));
    }

    /// Returns the `listed` addresses at which no process has listened for a while. They can hold no fleet and no data.
    pub(in crate::dynamo::cluster) fn vacant(&self, listed: &[String]) -> BTreeSet<String> {
        let now = self.fleet.inner.node.env.clock.now();
        let mut findings = self.findings.lock();
        findings.vacant_since.retain(|address, _| listed.contains(address));
        let overdue = findings.vacant_since.iter().filter(|(_, since)| now.since(**since) >= VACANT_AFTER);
        overdue.map(|(address, _)| address.clone()).collect()
    }

    /// Ends a round of probes. Returns the layouts under which this instance should serve as a guest, if a member of its
    /// region is cut off from the fleet together with most of that region.
    pub(in crate::dynamo::cluster) fn end_round(&self) -> Option<Chain> {
        let node = &self.fleet.inner.node;
        let hello = node.peers.hello();
        let mut findings = self.findings.lock();
        let reports = std::mem::take(&mut findings.reports);
        let has_waited = node.env.clock.now().since(self.began) >= ADMISSION_TIME;
        let is_host = |(host, chain): &(StoreId, Chain)| {
            let Some(report) = reports.get(host) else { return false };
            let in_region = || chain.newest().active_members().filter(|member| member.region == hello.region);
            let running = in_region().filter(|member| !report.missing.contains_key(&member.store)).count();
            in_region().filter_map(|member| reports.get(&member.store)).all(|other| other.is_cut_off)
                && in_region().any(|member| member.store == *host)
                && 2 * running > in_region().count()
                && (has_waited || !report.has_majority)
        };
        std::mem::take(&mut findings.chains).into_iter().find(is_host).map(|(_, chain)| chain)
    }
}
