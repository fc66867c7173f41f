//! The state of each member, as this node sees it.

use std::collections::BTreeMap;

use super::Inspector;
use crate::kv::admin::{Addresses, MemberView};
use crate::kv::wire::date;
use crate::protocol::membership::degradation::Cause;
use crate::protocol::ring::{Layout, Member};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::{PartitionId, Wall};

impl Inspector {
    /// Describes each member of `layout`.
    pub(crate) fn members(&self, layout: &Layout) -> Vec<MemberView> {
        layout.members().iter().map(|member| self.member_view(layout, member)).collect()
    }

    /// Returns the admin address of each member whose address is known, by name.
    pub(crate) fn admin_addresses(&self) -> BTreeMap<String, String> {
        let Some(layout) = self.layout_manager.newest() else { return BTreeMap::new() };
        let known = |member: &Member| self.gossiper.admin_address_of(member.node);
        layout.members().iter().filter_map(|member| Some((member.name.clone(), known(member)?))).collect_map()
    }

    /// Returns the name of each degraded member, with the cause.
    pub(crate) fn degraded_members(&self) -> Vec<(String, Cause)> {
        let (Some(layout), up) = (self.layout_manager.newest(), self.peers.up()) else { return Vec::new() };
        let degraded = |member: &Member| up.degradation(member.store).map(|cause| (member.name.clone(), cause));
        layout.members().iter().filter_map(degraded).collect()
    }

    /// Returns the region of the member with this name.
    pub(crate) fn region_of(&self, name: &str) -> Option<String> {
        let layout = self.layout_manager.newest()?;
        layout.members().iter().find(|member| member.name == name).map(|member| member.region.clone())
    }

    /// Returns `up`, `down` or `syncing`, for one partition or for the whole member.
    pub(crate) fn member_state(&self, member: &Member, partition: Option<PartitionId>) -> String {
        let me = self.replica.identity().store();
        let health = self.replica.health();
        if member.store == me {
            let syncing = match partition {
                Some(partition) => !health.is_synced(partition),
                None => !health.unsynced().is_empty(),
            };
            return if syncing { "syncing" } else { "up" }.into();
        }
        if self.peers.up().is_up(member.store) { "up" } else { "down" }.into()
    }

    /// Returns the client address that the member last advertised, which may differ from the one in the layout.
    pub(crate) fn client_address(&self, member: &Member) -> String {
        let own = Some(self.peers.hello()).filter(|hello| hello.store == member.store);
        let hello = own.or_else(|| self.peers.up().get(member.store)?.hello.clone());
        hello
            .map(|hello| hello.client_address.clone())
            .or_else(|| self.gossiper.snapshot().of(member.node)?.client_address.clone())
            .unwrap_or_else(|| member.client_address.clone())
    }

    fn member_view(&self, layout: &Layout, member: &Member) -> MemberView {
        let up = self.peers.up();
        let status = up.get(member.store);
        let clock = &self.env.clock;
        let since = status.map(|status| {
            let ago = clock.now().since(status.since);
            let ago = u64::try_from(ago.as_millis()).unwrap_or(0);
            date::rfc3339(Wall(clock.wall().0.saturating_sub(ago)))
        });

        let hello = status.and_then(|status| status.hello.as_ref());
        let gossip = self.gossiper.snapshot();
        let metadata = gossip.of(member.node);
        let me = self.replica.identity();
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
            addresses: Addresses { client: self.client_address(member), peer: self.peers.address_of(member) },
            region: member.region.clone(),
            zone: member.zone.clone(),
            weight: member.weight,
            state: self.member_state(member, None),
            // Round to two decimals for readability and stable comparisons.
            phi: self.peers.phi(member.store).map(|phi| (phi * 100.0).round() / 100.0),
            since,
            layout: known,
        }
    }
}
