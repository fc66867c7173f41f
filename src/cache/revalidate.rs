//! Comparison of a key's entry with the other nodes, in buckets without a backing bucket. It never contacts the source.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;

use super::catalog::Target;
use super::state::Cache;
use crate::env::bugs;
use crate::transport::messages::cache::{CacheRecord, Probe, ProbeReply, Watermark, store_to_wire};
use crate::types::{Mono, StoreId};

/// Longest wait for other nodes before a reader is served without them.
pub(super) const REVALIDATION_WAIT: Duration = Duration::from_millis(500);

/// The combined replies to a probe.
#[derive(Default)]
pub(super) struct Probed {
    pub(super) replies: usize,
    /// The records of this region's owners, oldest first.
    pub(super) records: Vec<(StoreId, CacheRecord)>,
    /// The version of the key's latest write that any node reported.
    pub(super) written: u64,
    /// For each owner, a version up to which it may have missed writes that are no longer recorded.
    forgotten: BTreeMap<StoreId, u64>,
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
        let query = async |node| {
            let is_local = self.local_owners(target).any(|owner| owner == node);
            let values_after = if is_local { values_after } else { u64::MAX };
            let reply = match node == self.me {
                true => self.probe_here(target, values_after),
                false => self.peers.send(node, &Probe { key: target.to_wire(), values_after }, timeout).await.ok()?,
            };
            Some((node, is_local, reply))
        };
        let nodes: Vec<_> = nodes.into_iter().filter(|node| !self.contacts.is_unreachable(*node)).collect();
        let mut probed = Probed::default();
        for (node, is_local, reply) in join_all(nodes.into_iter().map(query)).await.into_iter().flatten() {
            probed.replies += 1;
            let written = reply.record.as_ref().map_or(0, |record| record.written);
            probed.written = probed.written.max(written).max(reply.missed_write);
            for Watermark { owner, version } in reply.forgotten {
                let known = StoreId::from_slice(&owner).map(|owner| probed.forgotten.entry(owner).or_default());
                known.into_iter().for_each(|known| *known = version.max(*known));
            }
            probed.records.extend(reply.record.filter(|_| is_local).map(|record| (node, record)));
        }
        // A record without its value looks like a marker, so equal versions cannot be ranked further.
        probed.records.sort_by_key(|(_, record)| record.version);
        probed
    }

    pub(super) fn probe_here(&self, target: &Target, values_after: u64) -> ProbeReply {
        let record = self.table.peek(target).map(|entry| match entry.record.version > values_after {
            true => entry.to_wire(self.env.clock.now()),
            false => entry.record.to_marker(),
        });
        let missed = self.missed_writes();
        let forgotten = missed.forgotten().map(|(owner, version)| Watermark { owner: store_to_wire(owner), version });
        ProbeReply { record, missed_write: missed.version_of(target.token), forgotten: forgotten.collect() }
    }

    /// Fetches a missing entry from the other owners, or checks a suspect one. Nodes that do not respond are ignored;
    /// the entry becomes suspect again when they return.
    pub(super) async fn revalidate(&self, target: &Target, deadline: Mono) {
        if !self.table.needs_peers(target, self.env.clock.now()) {
            return;
        }
        let _permit = self.revalidations.acquire().await;
        let wait = || REVALIDATION_WAIT.min(deadline.since(self.env.clock.now()) / 2);
        // Another reader may have finished meanwhile.
        if !self.table.needs_peers(target, self.env.clock.now()) {
            return;
        }
        if self.table.peek(target).is_none() && !self.env.buggify.breaks(bugs::CACHE_MISS_SKIPS_OWNERS) {
            let mut probed = self.probe(target, self.local_owners(target), 0, wait()).await;
            // Not validated, because its holder may have missed a write.
            probed.records.pop().into_iter().for_each(|(_, record)| self.table.adopt(target, record, 0));
        }
        let Some(entry) = self.table.peek(target) else { return };
        self.metrics.cache.revalidations.inc();
        let (started, version) = (self.contacts.tick(), entry.record.version);
        let nodes: BTreeSet<_> =
            target.bucket.all_owners(target.partition).chain(self.contacts.witnesses()).chain([self.me]).collect();
        let Probed { mut records, written, forgotten, .. } = self.probe(target, nodes, version, wait()).await;
        let newest = records.last().map_or(version, |(_, newest)| newest.version.max(version));
        let holders = records.iter().filter(|(_, record)| record.version == newest);
        let forgotten = holders.map(|(holder, _)| forgotten.get(holder).copied().unwrap_or(0)).min().unwrap_or(0);
        let superseded_by = written.max(forgotten);
        if superseded_by > newest {
            let marker = CacheRecord { version: superseded_by, written, ..entry.record.to_marker() };
            self.table.adopt(target, marker, started);
        } else if let Some((_, record)) = records.pop().filter(|_| newest > version) {
            self.table.adopt(target, record, started);
        } else {
            entry.mark_validated(started);
        }
    }
}
