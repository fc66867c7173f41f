//! Read-only views of the node and cluster: key owners, status, ring, readiness and metrics.

mod replicas;
mod reports;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::cluster::JoinState;
use crate::env::BoxFuture;
use crate::kv::admin::{
    Addresses, BucketAdmin, HintsLeft, MemberView, NodeView, NodesView, OlderRing, OwnerView, Owners, PartitionView,
    RegionsView, ReplicasView, RingView, RoutingSource, StalenessView, Status,
};
use crate::kv::{Error, ErrorCode, date};
use crate::metrics::{TransportMetrics, set_counter};
use crate::replica::TargetHintStats;
use crate::ring::{Layout, Member};
use crate::security::Security;
use crate::transport::counters::Stats;
use crate::types::{ObjectId, StoreId, Wall};

use super::Node;

impl NodeView for Node {
    fn owners(&self, id: &ObjectId) -> Result<Owners, Error> {
        let Some(snapshot) = self.inner.layout_manager.snapshot() else {
            return Err(Error::refused(ErrorCode::NotServing, "this node is not in a cluster yet"));
        };
        let layout = snapshot.newest();
        let settings = layout.settings(&id.bucket);
        let partition = layout.partition(id.token());
        let region = &self.inner.config.node.region;
        let view = |index| {
            let member: &Member = layout.member(index);
            OwnerView {
                node: member.name.clone(),
                zone: member.zone.clone(),
                region: member.region.clone(),
                state: self.member_state(member, Some(partition)),
                client: self.client_address(member),
            }
        };
        Ok(Owners {
            token: id.token().to_string(),
            partition: partition.0,
            layout: layout.version(),
            owners: layout.preference_list(region, partition, settings).into_iter().map(view).collect(),
            fallbacks: snapshot
                .chain
                .fallbacks(region, partition, settings.n_in(region))
                .into_iter()
                .map(view)
                .collect(),
            actor: self.inner.replica.identity().actor_id(partition).to_string(),
        })
    }

    fn status(&self) -> Status {
        let layout = self.inner.layout_manager.newest();
        let members = layout.as_ref().map_or_else(Vec::new, |layout| {
            layout.members().iter().map(|member| self.member_view(layout, member)).collect()
        });
        let attention = self.health_warnings(layout.as_ref());
        let hinted = |(store, waiting): (StoreId, TargetHintStats)| HintsLeft {
            node: self.inner.layout_manager.name(store),
            keys: waiting.keys,
        };
        let health = match self.join_state() {
            _ if self.inner.draining.load(Ordering::Acquire) => "not_serving",
            JoinState::Serving if attention.is_empty() => "ok",
            JoinState::Serving => "degraded",
            _ => "not_serving",
        };
        Status {
            node: self.inner.config.node.name.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: layout.as_ref().map(|layout| layout.cluster().to_string()),
            layout: layout.as_ref().map_or(0, |layout| layout.version()),
            change: self.last_change(),
            health: health.into(),
            members,
            attention,
            hints: self.inner.replica.hints().targets().into_iter().map(hinted).collect(),
        }
    }

    fn ring(&self) -> RingView {
        let Some(snapshot) = self.inner.layout_manager.snapshot() else { return RingView::default() };
        let layout = snapshot.newest();
        let region = &self.inner.config.node.region;
        let partitions = |layout: &Layout| -> Vec<PartitionView> {
            let settings = &layout.spec().default_bucket;
            let owners = |partition| {
                let list = layout.preference_list(region, partition, settings).into_iter();
                list.map(|index| layout.member(index).name.clone()).collect()
            };
            let all = layout.grid().partitions();
            all.map(|partition| PartitionView { id: partition.0, owners: owners(partition) }).collect()
        };
        let newest = partitions(layout);
        let older = snapshot.chain.live().iter().rev().skip(1).map(|older| OlderRing {
            version: older.version(),
            hash: older.hash().to_string(),
            partitions: partitions(older).into_iter().filter(|at| newest[at.id as usize] != *at).collect(),
        });
        RingView {
            version: layout.version(),
            hash: layout.hash().to_string(),
            live: snapshot.live(),
            q: layout.grid().q(),
            members: layout.members().iter().map(|member| member.name.clone()).collect(),
            older: older.collect(),
            partitions: newest,
        }
    }

    fn ready(&self) -> Result<(), String> {
        self.check_ready()
    }

    fn readiness_gaps(&self) -> Vec<String> {
        self.list_readiness_gaps()
    }

    fn refuse_if_behind(&self, writes: bool) -> Result<(), Error> {
        let metrics = &self.inner.metrics;
        self.inner
            .coordinator
            .reject_if_overloaded(writes)
            .inspect_err(|_| if writes { &metrics.writes } else { &metrics.reads }.record_early_rejection())
    }

    fn regions_view(&self) -> RegionsView {
        self.summarize_regions()
    }

    fn region_of(&self, name: &str) -> Option<String> {
        let layout = self.inner.layout_manager.newest()?;
        layout.members().iter().find(|member| member.name == name).map(|member| member.region.clone())
    }

    fn staleness_view(&self) -> StalenessView {
        self.summarize_staleness()
    }

    fn nodes_view(&self, timeout: Duration) -> BoxFuture<'_, NodesView> {
        Box::pin(self.collect_reports(timeout))
    }

    fn replicas(&self, id: ObjectId, timeout: Duration) -> BoxFuture<'_, Result<ReplicasView, Error>> {
        Box::pin(self.read_replicas(id, timeout))
    }

    fn bucket_admin(&self) -> Option<&dyn BucketAdmin> {
        Some(self)
    }

    fn routing(&self) -> Option<&dyn RoutingSource> {
        Some(self)
    }

    fn security(&self) -> Arc<Security> {
        Arc::clone(&self.inner.security)
    }

    fn metrics_text(&self) -> String {
        let metrics = &self.inner.metrics;
        let health = self.inner.replica.health();
        let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        let is_serving = self.join_state() == JoinState::Serving && !self.inner.draining.load(Ordering::Acquire);
        metrics.replica.serving.set(i64::from(is_serving && self.inner.peers.has_reached_cluster()));
        metrics
            .repair
            .paused
            .set(count(self.inner.worker_registry.all().iter().filter(|worker| worker.is_paused()).count()));
        metrics.replica.quarantined.set(count(health.quarantined().len()));
        metrics.replica.unsynced.set(count(health.unsynced().len()));
        if let Some((space, reserve)) = health.disk_space().space() {
            let bytes = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
            metrics.replica.disk_free.set(bytes(space.free));
            metrics.replica.disk_size.set(bytes(space.total));
            metrics.replica.disk_reserve.set(bytes(reserve));
        }
        update_transport_metrics(&metrics.transport, &self.inner.transport.stats());
        self.update_storage_metrics();
        self.update_security_metrics();
        metrics.replica.queue.set(count(self.inner.replica.queued()));
        metrics.replica.read_only.set(i64::from(health.is_read_only()));
        metrics.replica.deletes_only.set(i64::from(health.disk_space().is_below_reserve()));
        let (keys, bytes) = self.inner.replica.hints().total();
        metrics.hints.waiting.set(i64::try_from(keys).unwrap_or(i64::MAX));
        metrics.hints.owed.set(i64::try_from(self.inner.replica.hints().quorum_counted()).unwrap_or(i64::MAX));
        metrics.hints.waiting_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        let layout = self.inner.layout_manager.newest();
        metrics.peers.members.set(count(layout.as_ref().map_or(0, |layout| layout.members().len())));
        let version = layout.as_ref().map_or(0, |layout| layout.version());
        metrics.peers.layout.set(i64::try_from(version).unwrap_or(i64::MAX));
        metrics.text()
    }
}

impl Node {
    pub(super) fn member_state(&self, member: &Member, partition: Option<crate::types::PartitionId>) -> String {
        let me = self.inner.replica.identity().store();
        let health = self.inner.replica.health();
        if member.store == me {
            let syncing = match partition {
                Some(partition) => !health.is_synced(partition),
                None => !health.unsynced().is_empty(),
            };
            return if syncing { "syncing" } else { "up" }.into();
        }
        if self.inner.peers.up().is_up(member.store) { "up" } else { "down" }.into()
    }

    /// Returns the client address that the member last advertised, which may differ from the one in the layout.
    pub(super) fn client_address(&self, member: &Member) -> String {
        let own = Some(self.inner.peers.hello()).filter(|hello| hello.store == member.store);
        let hello = own.or_else(|| self.inner.peers.up().get(member.store)?.hello.clone());
        hello
            .map(|hello| hello.client_address.clone())
            .or_else(|| self.gossip_state().of(member.node)?.client_address.clone())
            .unwrap_or_else(|| member.client_address.clone())
    }

    fn member_view(&self, layout: &Layout, member: &Member) -> MemberView {
        let up = self.inner.peers.up();
        let status = up.get(member.store);
        let clock = &self.inner.env.clock;
        let since = status.map(|status| {
            let ago = clock.now().since(status.since);
            let ago = u64::try_from(ago.as_millis()).unwrap_or(0);
            date::rfc3339(Wall(clock.wall().0.saturating_sub(ago)))
        });
        let hello = status.and_then(|status| status.hello.as_ref());
        let gossip = self.gossip_state();
        let metadata = gossip.of(member.node);
        let me = self.inner.replica.identity();
        // Prefer the handshake's incarnation, which is more recent than gossip.
        let (incarnation, known) = if member.store == me.store() {
            (Some(me.incarnation()), layout.version())
        } else {
            let known = metadata.and_then(|metadata| metadata.head.as_ref()).map_or(0, |head| head.version);
            (hello.map(|hello| hello.incarnation).or(metadata.and_then(|metadata| metadata.incarnation)), known)
        };
        MemberView {
            id: member.node.to_string(),
            name: member.name.clone(),
            incarnation: incarnation.map(|incarnation| format!("{:032x}", incarnation.0)),
            addresses: Addresses { client: self.client_address(member), peer: self.inner.peers.address_of(member) },
            region: member.region.clone(),
            zone: member.zone.clone(),
            weight: member.weight,
            state: self.member_state(member, None),
            // Round to two decimals for readability and stable comparisons.
            phi: self.inner.peers.phi(member.store).map(|phi| (phi * 100.0).round() / 100.0),
            since,
            layout: known,
        }
    }
}

/// Copies the transport's counters into the metrics.
fn update_transport_metrics(metrics: &TransportMetrics, stats: &Stats) {
    metrics.connections.set(i64::try_from(stats.open_inbound + stats.open_outbound).unwrap_or(i64::MAX));
    for (counter, total) in [
        (&metrics.frames_sent, stats.frames_out),
        (&metrics.frames_received, stats.frames_in),
        (&metrics.bytes_sent, stats.bytes_out),
        (&metrics.bytes_received, stats.bytes_in),
        (&metrics.bad_frames, stats.bad_checksums + stats.bad_frames),
        (&metrics.rejected, stats.rejected_handshakes),
    ] {
        set_counter(counter, total);
    }
}
