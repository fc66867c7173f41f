//! Strict readiness, for an orchestrator that stops a node whenever all others are ready.
//!
//! A node that does not count fully toward quorums fails this check, and so uses up a disruption budget. The same probe
//! selects the nodes that get clients, so the node passes if no other could take them.

use super::ReadinessMonitor;
use crate::dynamo::cluster::LayoutSnapshot;
use crate::node::lifecycle::margin::Impairment;
use crate::protocol::membership::degradation::Cause;
use crate::protocol::types::StoreId;

impl ReadinessMonitor {
    /// Returns the reason that this node is not ready or does not count fully, if any.
    pub(crate) fn check_strictly(&self) -> Result<(), String> {
        self.check()?;
        let Some(snapshot) = self.node.layout_manager.snapshot() else { return Ok(()) };
        let Some(substitute) = self.lowest_substitute(&snapshot) else { return Ok(()) };

        let health = self.node.replica.health();
        if health.is_read_only() || health.disk_space().is_below_reserve() {
            return Err("this node stores no new values, because its disk is full or has failed".into());
        }
        if let Some(cause @ Cause::SlowDisk) = self.node.peers.own_degradation() {
            return Err(format!("this node is degraded: {cause}"));
        }
        if let Some(reason) = self.node.replica.identity().write_block_reason() {
            return Err(format!("this node cannot coordinate writes: {reason}"));
        }
        self.check_rebuild(&snapshot)?;

        // Heartbeats do not report unreadable keys. If every node had some, each would leave its clients to the others,
        // so the one with the lowest store ID keeps them.
        let unreadable = health.quarantined().len();
        if unreadable > 0 && substitute < snapshot.me {
            return Err(format!(
                "this node cannot read {unreadable} keys until it has fetched them from the other owners"
            ));
        }
        Ok(())
    }

    /// Returns the lowest store ID among the other members of this region that count fully, as far as heartbeats show.
    fn lowest_substitute(&self, snapshot: &LayoutSnapshot) -> Option<StoreId> {
        let up = self.node.peers.up();
        let oldest = &snapshot.chain.live()[0];
        let neighbours = snapshot.newest().active_members().filter(|member| member.region == snapshot.region());
        let others = neighbours.map(|member| member.store).filter(|store| *store != snapshot.me);
        let rebuilt =
            others.filter(|store| oldest.member_by_store(*store).is_some() && !oldest.awaits_partitions(*store));
        rebuilt.filter(|store| Impairment::of(*store, snapshot, &up).is_none()).min()
    }

    /// Checks that this node's replicas are complete, unless they wait for a member that is down. That member uses up the
    /// budget already, and may need a rollout to pass this node before it can start.
    fn check_rebuild(&self, snapshot: &LayoutSnapshot) -> Result<(), String> {
        let Err(obstacle) = self.check_replicas(snapshot) else { return Ok(()) };

        let up = self.node.peers.up();
        let others = snapshot.newest().members().iter().filter(|member| member.store != snapshot.me);
        // A process that cannot finish its startup answers heartbeats, but assigns no versions.
        let missing =
            others.filter(|member| up.get(member.store).is_none_or(|peer| !peer.up || peer.flags.blocks_writes));
        if self.missing_members_needed(&obstacle, snapshot, missing.collect()).is_empty() {
            return Err(obstacle.to_string());
        }
        Ok(())
    }
}
