//! Comparison of a key's entry with the other nodes, in buckets without a backing bucket. It never contacts the source.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;

use super::catalog::Target;
use super::handoff::Handoff;
use super::messages::{CacheRecord, Probe, ProbeReply, Watermark, store_to_wire};
use super::state::Cache;
use super::write::NO_REQUEST;
use crate::platform::env::Bug;
use crate::protocol::types::{Mono, StoreId};

/// Longest wait for other nodes before a reader is served without them.
pub(super) const REVALIDATION_WAIT: Duration = Duration::from_millis(500);

/// The combined replies to a probe.
#[derive(Default)]
pub(super) struct Probed {
    pub(super) responders: Vec<StoreId>,
    /// Whether a node that seemed reachable failed to reply.
    is_incomplete: bool,
    /// The records of this region's owners, oldest first.
    pub(super) records: Vec<(StoreId, CacheRecord)>,
    /// The version of the key's latest write that any node reported.
    pub(super) written: u64,
    /// Whether a node has stored the request that the probe named.
    pub(super) has_request: bool,
    /// Whether a node has stored its value too.
    pub(super) had_value: bool,
    /// For each owner, a version up to which it may have missed writes that are no longer recorded.
    watermarks: BTreeMap<StoreId, u64>,
}

impl Cache {
    /// Queries the reachable `nodes`, which may include this one. Values are omitted up to version `values_after`.
    pub(super) async fn probe(
        &self,
        target: &Target,
        nodes: impl IntoIterator<Item = StoreId>,
        values_after: u64,
        timeout: Duration,
    ) -> Probed {
        self.probe_for_write(target, nodes, values_after, NO_REQUEST, timeout).await
    }

    /// Like [`Cache::probe`], and also asks whether the nodes have stored `request`.
    pub(super) async fn probe_for_write(
        &self,
        target: &Target,
        nodes: impl IntoIterator<Item = StoreId>,
        values_after: u64,
        request: u64,
        timeout: Duration,
    ) -> Probed {
        let query = async |node| {
            let is_local = self.local_owners(target).any(|owner| owner == node);
            let values_after = if is_local { values_after } else { u64::MAX };
            let reply = if node == self.me {
                self.probe_here(target, values_after, request)
            } else {
                self.peers.call(node, &Probe { key: target.to_wire(), values_after, request }, timeout).await.ok()?
            };
            Some((node, is_local, reply))
        };

        let nodes: Vec<_> = nodes.into_iter().filter(|node| !self.contacts.is_unreachable(*node)).collect();
        let replies = join_all(nodes.into_iter().map(query)).await;

        let mut probed = Probed { is_incomplete: replies.iter().any(Option::is_none), ..Probed::default() };
        for (node, is_local, reply) in replies.into_iter().flatten() {
            probed.responders.push(node);
            probed.has_request |= reply.has_request;
            probed.had_value |= reply.had_value;
            let written = reply.record.as_ref().map_or(0, |record| record.written);
            probed.written = probed.written.max(written).max(reply.missed_write);
            for Watermark { owner, version } in reply.watermarks {
                let known = StoreId::from_slice(&owner).map(|owner| probed.watermarks.entry(owner).or_default());
                known.into_iter().for_each(|known| *known = version.max(*known));
            }
            if is_local && let Some(record) = reply.record {
                probed.records.push((node, record));
            }
        }

        // A record without its value looks like a marker, so equal versions cannot be ranked further.
        probed.records.sort_by_key(|(_, record)| record.version);
        probed
    }

    pub(super) fn probe_here(&self, target: &Target, values_after: u64, request: u64) -> ProbeReply {
        let record = self.table.peek(target).map(|entry| {
            if entry.record.version > values_after {
                entry.to_wire(self.env.clock.now())
            } else {
                entry.record.to_marker()
            }
        });
        let missed = self.missed_writes();
        let watermarks = missed.watermarks().map(|(owner, version)| Watermark { owner: store_to_wire(owner), version });
        ProbeReply {
            record,
            missed_write: missed.version_of(target.token),
            watermarks: watermarks.collect(),
            has_request: self.table.has_stored(request),
            had_value: self.table.has_stored_value(request),
        }
    }

    /// Fetches a missing entry from the other owners, or checks a suspect one. Unreachable nodes are ignored, because the
    /// entry becomes suspect again when they return. Each of the two steps waits for at most `max_wait`. The owner `lacking` has
    /// just reported that it has no entry.
    pub(super) async fn revalidate(
        &self,
        target: &Target,
        lacking: Option<StoreId>,
        deadline: Mono,
        max_wait: Duration,
    ) {
        if !self.table.needs_peers(target, self.env.clock.now()) {
            return;
        }

        let _permit = self.revalidations.acquire().await;
        if Handoff::applies_to(&target.bucket) {
            self.drop_unverifiable_entries();
        }
        // Another reader may have finished meanwhile.
        if !self.table.needs_peers(target, self.env.clock.now()) {
            return;
        }

        if self.table.peek(target).is_none() && !self.env.buggify.injects(Bug::CacheMissSkipsOwners) {
            let wait = max_wait.min(deadline.since(self.env.clock.now()) / 2);
            let owners: Vec<_> =
                self.local_owners(target).filter(|owner| self.is_awaited(*owner) && Some(*owner) != lacking).collect();
            let mut probed = self.probe(target, owners, 0, wait).await;
            // It is still suspect, because its holder may have missed a write.
            probed.records.pop().and_then(|(_, record)| self.table.adopt(target, record));
        }

        let Some(entry) = self.table.peek(target) else { return };
        self.metrics.cache.revalidations.inc();
        let started = self.contacts.tick();
        let version = entry.record.version;
        let owners = target.bucket.all_owners(target.partition);
        let nodes = owners.chain(self.contacts.peers_reporting_misses()).chain([self.me]);
        let (nodes, skipped): (BTreeSet<_>, BTreeSet<_>) = nodes.partition(|node| self.is_awaited(*node));
        // Not cut short by the deadline: readers with short timeouts would then never reach a distant region.
        let Probed { mut records, written, watermarks, is_incomplete, .. } =
            self.probe(target, nodes, version, max_wait).await;
        let is_incomplete = is_incomplete || !skipped.is_empty();

        let newest = records.last().map_or(version, |(_, newest)| newest.version.max(version));
        let holders = records.iter().filter(|(_, record)| record.version == newest);
        let watermark = holders.map(|(holder, _)| watermarks.get(holder).copied().unwrap_or(0)).min().unwrap_or(0);
        let superseded_by = written.max(watermark).max(self.fleet_watermark_of(&target.bucket));
        let checked = if superseded_by > newest {
            let mut marker = CacheRecord { version: superseded_by, written, ..entry.record.to_marker() };
            marker.requests.insert(0, NO_REQUEST);
            self.table.adopt(target, marker)
        } else if newest > version
            && let Some((_, record)) = records.pop()
        {
            self.table.adopt(target, record)
        } else {
            Some(entry)
        };

        match checked {
            Some(entry) if is_incomplete && !self.env.buggify.injects(Bug::CacheTrustsIncompleteProbe) => {
                entry.mark_provisional(started, self.env.clock.now());
            }
            Some(entry) => entry.mark_validated(started),
            None => {}
        }
    }
}
