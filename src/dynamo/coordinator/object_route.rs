//! The placement of one object in the live layouts.

use std::sync::Arc;

use bytes::Bytes;

use super::missing_regions;
use super::route::Route;
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::replica::{ExpiredValues, LocalWrite, MergeCause, MergeRequest, Place};
use crate::kv::{Error, ErrorCode, ReplicaReport};
use crate::platform::transport::messages::{StoreHintRequest, Target};
use crate::protocol::causality::{self, ExpiryChange, MergeRules};
use crate::protocol::gc::Epoch;
use crate::protocol::index::OrderBy;
use crate::protocol::quorum::{Explain, Fallbacks, Level, Recorder, RegionOwners, ReplicaDescription, Role};
use crate::protocol::ring::{BucketKind, Layout};
use crate::protocol::types::{Mono, ObjectId, StoreId, TraceId};

/// The values of [`ReplicaReport::state`] that are no evidence of a failure.
const HEALTHY_STATES: [&str; 3] = ["ok", "up", "unsent"];

/// An object's partition, replicas and merge rules in the live layouts.
#[derive(Clone)]
pub(crate) struct ObjectRoute {
    pub(crate) snapshot: Arc<LayoutSnapshot>,
    pub(crate) id: ObjectId,
    pub(crate) generation: u64,
    pub(crate) place: Place,
    pub(crate) route: Arc<Route>,
    pub(crate) rules: MergeRules,
    pub(crate) class: u16,
    pub(crate) trace: Option<TraceId>,
}

impl ObjectRoute {
    pub(crate) fn target(&self) -> Target {
        Target {
            bucket: self.id.bucket.as_str().to_owned(),
            generation: self.generation,
            key: self.id.key.as_bytes().clone(),
        }
    }

    pub(crate) fn stores(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.route.stores.iter().copied()
    }

    pub(crate) fn kind(&self) -> BucketKind {
        self.snapshot.newest().settings(&self.id.bucket).kind()
    }

    pub(crate) fn order_by(&self) -> Option<&OrderBy> {
        self.snapshot.newest().settings(&self.id.bucket).order_by.as_ref()
    }

    pub(crate) fn with_trace(self, trace: Option<TraceId>) -> Self {
        Self { trace, ..self }
    }

    /// Returns the newest layout version.
    pub(crate) fn version(&self) -> u64 {
        self.snapshot.newest().version()
    }

    /// Returns the versions of the older live layouts, newest first. A write needs a quorum in these too.
    pub(super) fn older_versions(&self) -> Vec<u64> {
        let live = self.snapshot.chain.live();
        live[..live.len() - 1].iter().rev().map(Layout::version).collect()
    }

    pub(crate) fn name(&self, store: StoreId) -> String {
        self.snapshot.chain.name(store)
    }

    /// Returns an operation's explain trace, if the time `from` which its response includes that has come.
    pub(super) fn explain(
        &self,
        recorder: Option<&Recorder>,
        from: Option<Mono>,
        now: impl FnOnce() -> Mono,
    ) -> Option<Explain> {
        let recorder = recorder?;
        (from? <= now()).then(|| recorder.explain(|store| self.describe(store)))
    }

    pub(crate) fn describe(&self, store: StoreId) -> ReplicaDescription {
        let zone = self.snapshot.chain.member(store).map(|member| member.zone.clone());
        let role = match () {
            () if self.route.reads_from(store) => Role::Owner,
            () if self.route.stores.contains(&store) => Role::Joining,
            () => Role::Fallback,
        };
        ReplicaDescription { node: self.name(store), zone: zone.unwrap_or_default(), role }
    }

    /// Returns whether `level` means the same on `store` as on this node. `local_` levels differ between regions.
    pub(crate) fn level_means_same_on(&self, level: Level, store: StoreId) -> bool {
        let member = self.snapshot.chain.member(store);
        member.is_some_and(|member| level.selects_same_replicas(&self.route.home, &member.region))
    }

    /// Returns the owners by region in the newest layout.
    pub(super) fn regions(&self) -> &[RegionOwners] {
        self.route.live.first().map_or(&[], |layout| &layout.regions)
    }

    /// Adds each replica's state to a quorum error, and names the regions that lack replicas.
    pub(crate) fn report_replicas(&self, error: &mut Error, states: impl Iterator<Item = (StoreId, &'static str)>) {
        let states: Vec<_> = states.collect();
        // Another level does not help a session whose version is unreachable.
        if error.code != ErrorCode::SessionUnmet {
            let failed = |owner| states.iter().any(|(store, state)| *store == owner && !HEALTHY_STATES.contains(state));
            error.detail += &missing_regions::describe(self.regions(), &self.route.home, self.kind(), failed);
        }

        let report =
            |(store, state): (StoreId, &str)| ReplicaReport { node: self.name(store), state: state.to_owned() };
        error.replicas = states.into_iter().map(report).collect();
    }

    /// Returns every member that could have a hint for the object. Former fallbacks keep their hints until handoff, so
    /// this is all members.
    pub(super) fn possible_hint_holders(&self) -> Vec<StoreId> {
        let chain = &self.snapshot.chain;
        let members = chain.live().iter().flat_map(|layout| layout.members().iter().map(|member| member.store));
        let all: std::collections::BTreeSet<StoreId> =
            members.filter(|store| !chain.removed_stores().contains(store)).collect();
        all.into_iter().collect()
    }

    /// Returns the object's fallbacks by region, up or not. The result is not cached because owners are rarely down.
    pub(super) fn fallbacks(&self) -> Fallbacks {
        let chain = &self.snapshot.chain;
        let settings = chain.newest().settings(&self.id.bucket);

        let mut regions: Vec<(&str, Vec<StoreId>, Vec<StoreId>)> = Vec::new();
        for owners in self.route.live.iter().flat_map(|layout| &layout.regions) {
            let holders = owners.owners.iter().take(owners.n);
            match regions.iter_mut().find(|(region, ..)| *region == &*owners.region) {
                Some((_, known, _)) => known.extend(holders),
                None => regions.push((&owners.region, holders.copied().collect(), Vec::new())),
            }
        }

        for (region, store) in chain.fallback_stores(self.place.partition, settings) {
            if let Some((.., free)) = regions.iter_mut().find(|(candidate, ..)| *candidate == region) {
                free.push(store);
            }
        }

        Fallbacks::new(regions.into_iter().map(|(_, owners, free)| (owners, free)))
    }

    /// Builds a write to the local replica as an owner, without limits or further checks.
    pub(crate) fn local_write(&self, change: causality::Write, deadline: Mono, flush: bool) -> LocalWrite {
        LocalWrite {
            place: self.place.clone(),
            change,
            rules: self.rules,
            class: self.class,
            max_siblings: usize::MAX,
            max_object: usize::MAX,
            deadline,
            flush,
            fallback_for: None,
            replaces: None,
            first_attempt: None,
            overwrite_check: None,
            expiry: ExpiryChange::Replace,
            expired: ExpiredValues::Keep,
        }
    }

    /// Builds the request that merges a record, which was read in `epoch`, into the local copy.
    pub(super) fn repair_request(&self, record: Bytes, epoch: Epoch) -> MergeRequest {
        let Self { rules, class, .. } = *self;
        MergeRequest { place: self.place.clone(), record, rules, class, flush: false, cause: MergeCause::Repair, epoch }
    }

    /// Builds the request that asks a fallback to store a hint for `owner`.
    pub(super) fn hint_request(
        &self,
        owner: StoreId,
        record: Bytes,
        epoch: Epoch,
        sealed: Epoch,
        flush: bool,
    ) -> StoreHintRequest {
        let owner = Bytes::copy_from_slice(owner.as_bytes());
        StoreHintRequest { target: self.target(), owner, record, epoch: epoch.0, flush, sealed: sealed.0 }
    }
}
