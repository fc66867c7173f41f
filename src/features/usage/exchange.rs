//! Tells the other nodes this one's demand and bucket sizes, and derives the meter's limits from theirs (I-RATE, I-QUOTA).
//!
//! A cluster without limits sends nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::Usage;
use super::messages::{QuotaShare, Status};
use crate::datatypes::redis::Fullness;
use crate::dynamo::peers::Caller;
use crate::kv::admin::BucketPolicy;
use crate::kv::usage::{BucketLimits, Limited, Quota};
use crate::platform::env::join::join_all;
use crate::protocol::pacing::DEMAND_LIFETIME;
use crate::protocol::ring::Layout;
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::{Bucket, Mono, StoreId};

/// Interval at which unchanged sizes are sent again, for a node that has restarted or lost a message.
const REPEAT_SIZES: Duration = Duration::from_millis(700);
/// Measuring sizes takes at most the inverse of this share of the time.
const MEASURE_BACKOFF: u32 = 50;

/// The latest status of another node.
#[derive(Default)]
struct Heard {
    at: Mono,
    status: Status,
}

#[derive(Default)]
pub(super) struct State {
    heard: BTreeMap<StoreId, Heard>,
    /// The layout version and the hash of the gossiped settings from which `policies` was read.
    version: (u64, [u8; 16]),
    policies: BTreeMap<Bucket, Arc<BucketPolicy>>,
    /// This node's share of the bytes of each bucket with a `max_bytes`.
    own_bytes: BTreeMap<String, QuotaShare>,
    last_measurement_took: Duration,
    next_measurement: Mono,
    next_repeat: Mono,
    /// The size of each such bucket in the cluster, as a share of its `max_bytes`.
    pub(super) quota_used: BTreeMap<Bucket, f64>,
    full: BTreeMap<Bucket, Fullness>,
}

impl Usage {
    pub(super) async fn receive_status(self: Arc<Self>, caller: Caller, mut status: Status) {
        let mut state = self.exchange.lock();
        let heard = state.heard.entry(caller.hello.store).or_default();
        if status.bytes.is_empty() {
            status.bytes = std::mem::take(&mut heard.status.bytes);
        }
        *heard = Heard { at: self.node.env.clock.now(), status };
    }

    pub(super) fn exchange_status(&self) {
        let Some(layout) = self.node.layout_manager.newest() else { return };
        let state = &mut *self.exchange.lock();
        let now = self.node.env.clock.now();
        let up = self.node.peers.up();

        // The other owners take over the share of a node that is down.
        state.heard.retain(|store, _| up.is_up(*store));

        let has_new_settings = self.read_settings(state, &layout);
        let has_new_bytes = (has_new_settings || now >= state.next_measurement) && self.measure_quotas(state, now);
        if state.find_full_buckets(self.node.peers.hello().store) || has_new_settings {
            self.meter.configure(&layout, &self.limits(state));
        }

        let mut status = Status::default();
        for (limited, name, demand) in self.meter.rebalance(|limited, name| state.others_demand(limited, name, now)) {
            match limited {
                Limited::Bucket => status.bucket_demand.insert(name, demand),
                Limited::Token => status.token_demand.insert(name, demand),
            };
        }

        if has_new_bytes || now >= state.next_repeat {
            status.bytes.clone_from(&state.own_bytes);
            state.next_repeat = now + REPEAT_SIZES;
        }
        if status != Status::default() {
            self.send_to_all(&status);
        }
    }

    /// Returns whether the layout or the settings have changed.
    fn read_settings(&self, state: &mut State, layout: &Layout) -> bool {
        let version = (layout.version(), self.settings.table_hash());
        if std::mem::replace(&mut state.version, version) == version {
            return false;
        }
        let configured = layout.spec().buckets.iter().filter(|(_, settings)| settings.is_configured());
        let read = |bucket: &Bucket, id| (bucket.clone(), self.settings.policy(bucket, id));
        state.policies = configured.map(|(bucket, settings)| read(bucket, settings.gossip_id())).collect();
        true
    }

    /// Returns whether this node's share of a bucket with a `max_bytes` has changed.
    fn measure_quotas(&self, state: &mut State, began: Mono) -> bool {
        let limited: BTreeSet<&Bucket> = state.quotas().map(|(bucket, _)| bucket).collect();
        let sizes = (!limited.is_empty()).then(|| self.measure_stores(|bucket| limited.contains(bucket)));
        let sizes = sizes.unwrap_or_default();
        let share = |bucket: &Bucket| {
            let taken_over = sizes.taken_over.get(bucket).into_iter().flatten();
            QuotaShare {
                bytes: sizes.buckets.get(bucket).map_or(0, |measured| measured.share.bytes.round() as u64),
                taken_over: taken_over.map(|(owner, bytes)| (owner.to_string(), bytes.round() as u64)).collect(),
            }
        };
        let own: BTreeMap<_, _> = limited.iter().map(|bucket| (bucket.to_string(), share(bucket))).collect_map();
        // One stall of the process must not delay the next measurement.
        let took = self.node.env.clock.now().since(began);
        let usual = took.min(std::mem::replace(&mut state.last_measurement_took, took));
        state.next_measurement = began + MEASURE_BACKOFF * usual;
        std::mem::replace(&mut state.own_bytes, own) != state.own_bytes
    }

    fn limits(&self, state: &State) -> BTreeMap<Bucket, BucketLimits> {
        let limits = |bucket: &Bucket, policy: &BucketPolicy| {
            let backing = self.cache.bucket(bucket).and_then(|cache| cache.backing().cloned());
            let backing_rate =
                backing.as_ref().and_then(|store| Some((store.clone(), state.policies.get(store)?.max_rate?)));
            let stored = backing.unwrap_or_else(|| bucket.clone());
            let quota = |bucket| {
                let fullness = *state.full.get(&bucket)?;
                Some(Quota { max_bytes: state.policies.get(&bucket)?.max_bytes?, fullness, bucket })
            };
            BucketLimits { max_rate: policy.max_rate, backing_rate, reached: quota(stored) }
        };
        state.policies.iter().map(|(bucket, policy)| (bucket.clone(), limits(bucket, policy))).collect_map()
    }

    /// Sends a status without waiting, so that a slow node delays no other.
    fn send_to_all(&self, status: &Status) {
        let peers = &self.node.peers;
        let up = self.node.peers.up();
        let mut members = peers.members();
        members.retain(|member| *member != peers.hello().store && up.is_up(*member));
        let sends = join_all(members.into_iter().map(|member| peers.call(member, status, DEMAND_LIFETIME)));
        self.node.env.tasks.spawn(async move { drop(sends.await) });
    }
}

impl State {
    fn quotas(&self) -> impl Iterator<Item = (&Bucket, u64)> {
        self.policies.iter().filter_map(|(bucket, policy)| Some((bucket, policy.max_bytes?)))
    }

    fn others_demand(&self, limited: Limited, name: &str, now: Mono) -> Vec<f64> {
        let demand = |Heard { status, .. }: &Heard| match limited {
            Limited::Bucket => status.bucket_demand.get(name).copied(),
            Limited::Token => status.token_demand.get(name).copied(),
        };
        self.heard.values().filter(|heard| now.since(heard.at) < DEMAND_LIFETIME).filter_map(demand).collect()
    }

    /// Returns whether the set of full buckets has changed.
    fn find_full_buckets(&mut self, me: StoreId) -> bool {
        if self.quota_used.is_empty() && self.quotas().next().is_none() {
            return false;
        }
        // The nodes notice at different times that one is down or back. Meanwhile its share must not count twice.
        let reporters: BTreeSet<String> = self.heard.keys().chain([&me]).map(StoreId::to_string).collect();
        let counted = |share: &QuotaShare| {
            let twice = share.taken_over.iter().filter(|(owner, _)| reporters.contains(*owner));
            twice.fold(share.bytes, |bytes, (_, taken)| bytes.saturating_sub(*taken)) as f64
        };
        let used = |(bucket, max_bytes): (&Bucket, u64)| {
            let shares = self.heard.values().map(|heard| &heard.status.bytes).chain([&self.own_bytes]);
            let bytes: f64 = shares.filter_map(|shares| shares.get(bucket.as_str()).map(counted)).sum();
            (bucket.clone(), bytes / max_bytes as f64)
        };
        self.quota_used = self.quotas().map(used).collect();
        let all = self.quota_used.iter().map(|(bucket, used)| (bucket.clone(), Fullness::of_share(*used)));
        let full = all.filter(|(_, fullness)| *fullness != Fullness::HasRoom).collect();
        std::mem::replace(&mut self.full, full) != self.full
    }
}
