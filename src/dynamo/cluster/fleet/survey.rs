//! Queries a fleet's members and seed addresses, and follows which members are missing, gone or leaving.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::wire::Answer;
use super::{Fleet, Inner};
use crate::dynamo::cluster::{JoinState, LayoutSnapshot};
use crate::platform::env::Bug;
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::fleet::{FleetReply, QueryFleet};
use crate::platform::transport::{CallError, Hello, RpcError};
use crate::protocol::ring::fleet::rules::{Absence, Report, Reports, can_spare, has_majority};
use crate::protocol::ring::fleet::{History, RegionalCopy, Transferred};
use crate::protocol::ring::{Layout, Member};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::{Mono, StoreId};

const QUERY_INTERVAL: Duration = Duration::from_millis(500);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which another history must win before this member discards its data. A member that has merely not fetched a
/// forced layout yet, or whose links are healing, recovers sooner.
const YIELD_AFTER: Duration = Duration::from_secs(3);

/// Time for which a member must be silent before that counts as a cut.
const CUT_AFTER: Duration = Duration::from_secs(2);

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
    /// The copies that stopping members have left on this node.
    pub(super) copies: Vec<RegionalCopy>,
}

impl Survey {
    pub(super) fn extend_copies(&mut self, newest: &Layout) {
        let all: Vec<_> =
            self.reports.values().flat_map(|report| &report.copies).chain(&self.copies).copied().collect();
        self.copies.iter_mut().for_each(|copy| copy.extend(newest, &all));
    }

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
        self.own_report().missing.get(&store).is_some_and(|absence| absence.is_gone)
    }

    /// Returns this node's findings in the last round of queries.
    pub(crate) fn own_report(&self) -> Report {
        self.inner.survey.lock().reports.get(&self.inner.node.replica.identity().store()).cloned().unwrap_or_default()
    }

    /// Returns whether a member of the newest layout is stopping, or has stopped without being able to leave.
    pub(super) fn has_stopping_member(&self) -> bool {
        let survey = self.inner.survey.lock();
        self.inner.is_leaving.get()
            || !survey.leaving.is_empty()
            || survey.reports.values().any(|report| !report.copies.is_empty())
    }

    /// Returns the other members of this node's region that have answered the last round of queries.
    pub(crate) fn answering_in_region(&self, snapshot: &LayoutSnapshot) -> Vec<StoreId> {
        let is_neighbor =
            |store: &StoreId| *store != snapshot.me && snapshot.newest().region_of(*store) == Some(snapshot.region());
        self.inner.survey.lock().reports.keys().copied().filter(is_neighbor).collect()
    }

    pub(super) fn answer(&self, caller: &Arc<Hello>, query: &QueryFleet) -> FleetReply {
        let Inner { node, survey, is_leaving, seeds, .. } = &*self.inner;
        let snapshot = node.layout_manager.snapshot();
        let mut report = Report::default();
        if let Some(snapshot) = &snapshot {
            let is_removed = snapshot.is_removed(caller.store);
            if !snapshot.is_guest() {
                report = Report {
                    history: snapshot.newest().fleet_history(),
                    has_removed_caller: is_removed,
                    ..self.own_report()
                };
                report.has_majority &= node.layout_manager.join_state() == JoinState::Serving;
            }
            if snapshot.newest().member_by_store(caller.store).is_some() {
                survey.lock().set_leaving(caller.store, query.is_leaving);
            } else if !is_removed && query.guest_of == snapshot.newest().cluster().as_bytes()[..] {
                node.peers.guests().record(caller);
            }
        }

        let mut reply =
            Answer { store: node.replica.identity().store(), is_leaving: is_leaving.get(), report }.encode();
        reply.written_names = self.inner.written_names.to_wire();
        if seeds.is_unrelated_to(&query.seed_names) {
            reply.addresses = seeds.all_known();
            reply.addresses.push(node.peers.hello().peer_address.clone());
            let members = snapshot.iter().flat_map(|snapshot| snapshot.newest().members());
            reply.addresses.extend(members.map(|member| member.peer_address.clone()));
        }
        reply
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
        let Inner { node, seeds, joiners, .. } = &*self.inner;
        let Some(snapshot) = node.layout_manager.snapshot() else { return };
        let Some(history) = snapshot.newest().fleet_history() else { return };
        let began = node.env.clock.now();
        node.peers.guests().prune(|store| snapshot.is_removed(store));

        let waiting = joiners.now();
        let members = snapshot.newest().members().iter().chain(waiting.iter().map(|joiner| &joiner.member));
        let members = members.map(|member| member.peer_address.clone());
        let mut addresses: BTreeSet<String> = members.chain(seeds.addresses()).collect();
        addresses.remove(&node.peers.hello().peer_address);
        let probes: Vec<_> = addresses.iter().map(|address| self.probe(address)).collect();
        let results: BTreeMap<&str, Probed> =
            addresses.iter().map(String::as_str).zip(join_all(probes).await).collect_map();

        for joiner in &waiting {
            if matches!(results.get(joiner.member.peer_address.as_str()), Some(Probed::Vacant)) {
                joiners.forget(joiner.member.store);
            }
        }

        self.record(&snapshot, history, &results, began);
        let reports = results.values().filter_map(|probed| match probed {
            Probed::Answered(answer) => Some(&answer.report),
            Probed::Vacant | Probed::Silent => None,
        });
        if let Some(reason) = self.reason_to_rejoin(&snapshot, &history, &reports.collect::<Vec<_>>()) {
            node.layout_manager.set_join_state(JoinState::Refused(reason.into()));
        }
    }

    /// Queries the instance at `address`. One of another fleet counts as a node of another cluster.
    pub(super) async fn query(&self, address: &str, timeout: Duration) -> Result<Answer, RpcError> {
        let Inner { node, seeds, is_leaving, .. } = &*self.inner;
        let snapshot = node.layout_manager.snapshot();
        let host = snapshot.as_ref().filter(|snapshot| snapshot.is_guest()).map(|snapshot| snapshot.newest().cluster());
        let guest_of = host.map(|cluster| Bytes::copy_from_slice(cluster.as_bytes())).unwrap_or_default();
        let query = QueryFleet { is_leaving: is_leaving.get(), seed_names: seeds.names(), guest_of };

        let reply = node.peers.call_address(address, None, &query, timeout).await?.reply?;
        let answer = Answer::decode(&reply).ok_or_else(|| CallError::Lost("its report is unreadable".into()))?;
        let is_known = snapshot.is_some_and(|snapshot| {
            snapshot.newest().member_by_store(answer.store).is_some()
                || answer.report.history.is_some_and(|history| history.cluster == snapshot.newest().cluster())
        });
        if is_known {
            self.inner.written_names.merge(&reply.written_names);
        }

        // Different names for the same instances are one fleet, for example while a deploy renames its Service.
        if is_known
            || reply.addresses.is_empty()
            || seeds.leads_only_to(&reply.addresses, &node.peers.hello().peer_address)
        {
            return Ok(answer);
        }
        Err(CallError::OtherCluster("it has other seed names, which list other instances".into()).into())
    }

    async fn probe(&self, address: &str) -> Probed {
        match self.query(address, QUERY_TIMEOUT).await {
            Ok(answer) => Probed::Answered(answer),
            Err(RpcError::NotSent(CallError::OtherCluster(_))) => Probed::Vacant,
            Err(error) if error.found_no_listener() => Probed::Vacant,
            Err(_) if self.inner.node.env.buggify.injects(Bug::SilenceIsGone) => Probed::Vacant,
            Err(_) => Probed::Silent,
        }
    }

    fn record(&self, snapshot: &LayoutSnapshot, history: History, results: &BTreeMap<&str, Probed>, began: Mono) {
        let Inner { node, seeds, survey, majority_at, is_needed, is_irremovable, .. } = &*self.inner;
        let now = node.env.clock.now();
        let mut survey = survey.lock();
        let mut reports = Reports::new();
        let mut missing = Vec::new();
        for member in snapshot.other_members() {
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

        let has_silent_member = own.missing.values().any(|absence| !absence.is_gone && absence.duration >= CUT_AFTER);
        own.is_cut_off = has_silent_member && !can_spare(snapshot.view(), &own.missing.keys().copied().collect());

        let holds_needed_data = !has_majority && !can_spare(snapshot.view(), &running().map(|it| it.store).collect());
        let is_last_side = !own.missing.is_empty() && own.missing.values().all(|absence| absence.is_gone);
        is_needed.store(holds_needed_data && own.is_cut_off, Ordering::Release);
        is_irremovable.store(holds_needed_data || !has_majority && is_last_side, Ordering::Release);

        own.transferred = Transferred::of(&snapshot.chain, &snapshot.merged);
        survey.copies.retain(|copy| snapshot.chain.member(copy.source).is_some());
        survey.extend_copies(snapshot.newest());
        own.copies.clone_from(&survey.copies);

        survey.missing_since.retain(|store, _| own.missing.contains_key(store));
        survey.leaving.retain(|store| snapshot.newest().member_by_store(*store).is_some());
        reports.insert(snapshot.me, own);
        survey.reports = reports;
    }

    fn reason_to_rejoin(
        &self,
        snapshot: &LayoutSnapshot,
        history: &History,
        reports: &[&Report],
    ) -> Option<&'static str> {
        let Inner { node, survey, options, joiners, has_met_other_fleet, .. } = &*self.inner;
        // This comes first, because the rest of a fleet that is giving way can still remove this member.
        if reports.iter().any(|report| report.history.is_some_and(|other| other.cluster != history.cluster)) {
            has_met_other_fleet.store(true, Ordering::Release);
        }
        if reports.iter().any(|report| report.has_removed_caller && !report.is_from_other_history(history)) {
            return Some("the other members have removed this node from the fleet");
        }

        let overdue =
            || self.own_report().missing.values().filter(|absence| absence.duration >= options.fence_after()).count();
        if snapshot.is_guest() && overdue() == snapshot.newest().members().len() {
            return Some("no member answers this guest any more");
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
