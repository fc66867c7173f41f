//! Queries a fleet's members and seed addresses, and follows which members are missing, gone or leaving.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::wire::Answer;
use super::{Fleet, Inner};
use crate::dynamo::cluster::{JoinState, LayoutSnapshot};
use crate::dynamo::peers::ExtensionError;
use crate::platform::env::Bug;
use crate::platform::env::join::join_all;
use crate::platform::transport::CallError;
use crate::platform::transport::messages::fleet::{FleetReply, QueryFleet};
use crate::protocol::ring::Member;
use crate::protocol::ring::fleet::History;
use crate::protocol::ring::fleet::rules::{Absence, Report, Reports, has_majority};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::{Mono, StoreId};

const QUERY_INTERVAL: Duration = Duration::from_millis(500);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which another history must win before this member discards its data. A member that has merely not fetched a
/// forced layout yet, or whose links are healing, recovers sooner.
const YIELD_AFTER: Duration = Duration::from_secs(3);

/// The result of a query to one address.
enum Probed {
    Answered(Answer),
    /// No process of this fleet listens there.
    Vacant,
    Silent,
}

/// The results of the last round of queries.
#[derive(Debug, Default)]
pub(super) struct Survey {
    reports: Reports,
    missing_since: BTreeMap<StoreId, Mono>,
    leaving: BTreeSet<StoreId>,
    outranked_since: Option<Mono>,
}

impl Survey {
    /// Returns `None` while this member expects to join another history.
    pub(super) fn reports_for_removal(&self) -> Option<Reports> {
        self.outranked_since.is_none().then(|| self.reports.clone())
    }

    fn set_leaving(&mut self, store: StoreId, is_leaving: bool) {
        if is_leaving {
            self.leaving.insert(store);
        } else {
            self.leaving.remove(&store);
        }
    }
}

impl Fleet {
    /// Returns whether another member has reported that it is leaving.
    pub(crate) fn is_leaving(&self, store: StoreId) -> bool {
        self.inner.survey.lock().leaving.contains(&store)
    }

    /// Returns whether the seeds list an instance that is no member, and so may be about to join.
    pub(crate) fn lists_non_member(&self, snapshot: &LayoutSnapshot) -> bool {
        let is_member = |address: &String| snapshot.newest().members().iter().any(|it| it.peer_address == *address);
        self.inner.seeds.complete_listing().is_some_and(|listed| !listed.iter().all(is_member))
    }

    /// Returns whether this node has evidence that a member will not return.
    pub(crate) fn is_gone(&self, store: StoreId) -> bool {
        let survey = self.inner.survey.lock();
        let own = survey.reports.get(&self.inner.node.replica.identity().store());
        own.and_then(|own| own.missing.get(&store)).is_some_and(|absence| absence.is_gone)
    }

    pub(super) fn answer(&self, caller: StoreId, query: &QueryFleet) -> FleetReply {
        let Inner { node, survey, is_leaving, .. } = &*self.inner;
        let store = node.replica.identity().store();
        let mut survey = survey.lock();
        let mut report = survey.reports.get(&store).cloned().unwrap_or_default();
        if let Some(snapshot) = node.layout_manager.snapshot() {
            report.history = snapshot.newest().fleet_history();
            report.has_removed_caller = snapshot.chain.removed_stores().contains(&caller);
            report.has_majority &= node.layout_manager.join_state() == JoinState::Serving;
            if snapshot.newest().member_by_store(caller).is_some() {
                survey.set_leaving(caller, query.is_leaving);
            }
        }
        Answer { store, is_leaving: is_leaving.get(), report }.encode()
    }

    pub(super) async fn run_surveys(self) {
        let clock = &self.inner.node.env.clock;
        loop {
            let next = clock.now() + QUERY_INTERVAL;
            self.survey().await;
            clock.sleep(next.since(clock.now())).await;
        }
    }

    /// Runs one round of queries, which also tells the members whether this node is leaving.
    pub(crate) async fn survey(&self) {
        let Inner { node, seeds, .. } = &*self.inner;
        let Some(snapshot) = node.layout_manager.snapshot() else { return };
        let Some(history) = snapshot.newest().fleet_history() else { return };
        let began = node.env.clock.now();
        let members = snapshot.newest().members().iter().map(|member| member.peer_address.clone());
        let mut addresses: BTreeSet<String> = members.chain(seeds.addresses()).collect();
        addresses.remove(&node.peers.hello().peer_address);
        let probes: Vec<_> = addresses.iter().map(|address| self.probe(address)).collect();
        let results: BTreeMap<&str, Probed> =
            addresses.iter().map(String::as_str).zip(join_all(probes).await).collect_map();
        self.record(&snapshot, history, &results, began);
        let reports = results.values().filter_map(|probed| match probed {
            Probed::Answered(answer) => Some(&answer.report),
            Probed::Vacant | Probed::Silent => None,
        });
        if let Some(reason) = self.reason_to_rejoin(&history, &reports.collect::<Vec<_>>()) {
            node.layout_manager.set_join_state(JoinState::Refused(reason.into()));
        }
    }

    async fn probe(&self, address: &str) -> Probed {
        let query = QueryFleet { is_leaving: self.inner.is_leaving.get() };
        match self.inner.node.peers.send_to_address(address, &query, QUERY_TIMEOUT).await {
            Ok(reply) => Answer::decode(&reply).map_or(Probed::Silent, Probed::Answered),
            Err(ExtensionError::Call(CallError::OtherCluster(_))) => Probed::Vacant,
            Err(ExtensionError::Call(error)) if error.found_no_listener() => Probed::Vacant,
            Err(_) if self.inner.node.env.buggify.injects(Bug::SilenceIsGone) => Probed::Vacant,
            Err(_) => Probed::Silent,
        }
    }

    fn record(&self, snapshot: &LayoutSnapshot, history: History, results: &BTreeMap<&str, Probed>, began: Mono) {
        let Inner { node, seeds, survey, majority_at, .. } = &*self.inner;
        let now = node.env.clock.now();
        let mut survey = survey.lock();
        let mut reports = Reports::new();
        let mut missing = Vec::new();
        for member in snapshot.newest().members().iter().filter(|member| member.store != snapshot.me) {
            match results.get(member.peer_address.as_str()) {
                Some(Probed::Answered(answer))
                    if answer.store == member.store && !answer.report.is_from_other_history(&history) =>
                {
                    survey.set_leaving(member.store, answer.is_leaving);
                    reports.insert(member.store, answer.report.clone());
                }
                Some(Probed::Answered(_) | Probed::Vacant) => missing.push((member, true)),
                Some(Probed::Silent) | None => missing.push((member, false)),
            }
        }
        let is_removed = reports.values().any(|report| report.has_removed_caller);
        let has_majority = has_majority(&snapshot.chain, snapshot.me, &reports) && !is_removed;
        if has_majority {
            majority_at.fetch_max(began.0, Ordering::AcqRel);
            if survey.reports.get(&snapshot.me).is_some_and(|own| !own.has_majority) {
                // The fault may have been this node's own.
                survey.missing_since.clear();
            }
        }
        // Seeds that omit a running member are no evidence about the others.
        let is_missing = |member: &Member| missing.iter().any(|(other, _)| other.store == member.store);
        let running = || snapshot.newest().members().iter().filter(|member| !is_missing(member));
        let listed = seeds.complete_listing().filter(|all| running().all(|member| all.contains(&member.peer_address)));
        let mut own = Report { history: Some(history), has_majority, ..Report::default() };
        for (member, is_vacated) in &missing {
            let duration = now.since(*survey.missing_since.entry(member.store).or_insert(now));
            let is_unlisted = listed.as_ref().is_some_and(|all| !all.contains(&member.peer_address));
            own.missing.insert(member.store, Absence { duration, is_gone: *is_vacated || is_unlisted });
        }
        survey.missing_since.retain(|store, _| own.missing.contains_key(store));
        survey.leaving.retain(|store| snapshot.newest().member_by_store(*store).is_some());
        reports.insert(snapshot.me, own);
        survey.reports = reports;
    }

    fn reason_to_rejoin(&self, history: &History, reports: &[&Report]) -> Option<&'static str> {
        let Inner { node, survey, options, joiners, .. } = &*self.inner;
        if reports.iter().any(|report| report.has_removed_caller && !report.is_from_other_history(history)) {
            return Some("the other members have removed this node from the fleet");
        }
        let now = node.env.clock.now();
        let is_isolated = self.time_without_majority() >= options.fence_after();
        let is_outranked = reports.iter().any(|report| report.wins_over(history, is_isolated))
            && !node.env.buggify.injects(Bug::NoMeet);
        let mut survey = survey.lock();
        survey.outranked_since = is_outranked.then(|| survey.outranked_since.unwrap_or(now));
        // Otherwise this history could admit the members that have just given it up.
        joiners.set_suspended(is_outranked);
        let is_due = survey.outranked_since.is_some_and(|since| now.since(since) >= YIELD_AFTER);
        is_due.then_some("the fleet has split, and this node is in the part that gives way")
    }
}
