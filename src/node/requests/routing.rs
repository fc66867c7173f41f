//! Supplies clients with a routing table, and checks the requests that they route with it.

use std::sync::Arc;
use std::time::Duration;

use crate::dynamo::cluster::LayoutSnapshot;
use crate::kv::Error;
use crate::kv::admin::{MemberIdentity, RoutingMember, RoutingTable};
use crate::node::Node;
use crate::node::state::NodeState;
use crate::platform::env::BoxFuture;
use crate::protocol::membership::degradation::Cause;
use crate::protocol::ring::{Layout, Member, MemberIndex};
use crate::protocol::types::StoreId;

/// Time after a pause in which a routed write may be one that waited in a socket during the pause.
const STALE_WRITE_TIME: Duration = Duration::from_millis(500);

/// Returns a member's ID in routing tables. It is served without a token, so it reveals neither of its inputs.
fn member_id(layout: &Layout, store: StoreId) -> String {
    let mut input = [0; 32];
    input[..16].copy_from_slice(layout.cluster().as_bytes());
    input[16..].copy_from_slice(store.as_bytes());
    blake3::hash(&input).to_hex()[..32].to_owned()
}

/// Iterates over the members of the read layout that count `local_` levels in this node's region. One that is moving
/// does so in its new region, although the read layout still has it in the old one.
fn members_in_region(snapshot: &LayoutSnapshot) -> impl Iterator<Item = (MemberIndex, &Member)> {
    let members = (0..).map(MemberIndex).zip(snapshot.view().read_layout().members());
    members.filter(|(_, member)| snapshot.chain.member(member.store).is_some_and(|now| now.region == snapshot.region()))
}

#[doc(hidden)]
impl Node {
    /// Returns the members and owners in this node's region.
    pub fn routing_table(&self) -> Result<RoutingTable, Error> {
        let node = &self.services().state;
        let snapshot = serving_snapshot(node)?;
        // The owners in a newer layout forward requests until they have their data.
        let layout = snapshot.view().read_layout();
        let region = snapshot.region();
        let up = node.peers.up();

        let (indexes, members): (Vec<_>, Vec<_>) = members_in_region(&snapshot).unzip();
        let members = members.into_iter().map(|member| RoutingMember {
            id: member_id(layout, member.store),
            name: member.name.clone(),
            address: node.inspector.client_address(member),
            up: member.store == snapshot.me || up.is_up(member.store),
            degraded: up.degradation(member.store).map(|cause| cause.as_str().to_owned()),
        });

        let position = |owner| u16::try_from(indexes.binary_search_by_key(&owner, |index| index.0).ok()?).ok();
        let owners = |partition| {
            layout.owners_in(region, partition, u8::MAX).iter().filter_map(|owner| position(owner.0)).collect()
        };

        let default_n = layout.spec().default_bucket.n_in(region);
        let buckets = layout.spec().buckets.iter().map(|(name, bucket)| (name.to_string(), bucket.n_in(region)));
        let delimiters = snapshot.newest().spec().buckets.iter();
        let delimiters =
            delimiters.filter_map(|(name, bucket)| Some((name.to_string(), bucket.delimiter()?.to_string())));

        Ok(RoutingTable {
            group_by: delimiters.collect(),
            cluster: layout.cluster().to_string(),
            region: region.to_owned(),
            member: member_id(layout, snapshot.me),
            layout: snapshot.newest().version(),
            changing: layout.version() != snapshot.newest().version(),
            members: members.collect(),
            partitions: layout.grid().partitions().map(owners).collect(),
            default_n,
            buckets: buckets.filter(|(_, n)| *n != default_n).collect(),
        })
    }

    /// Returns this node's identity, if it is serving requests. Clients also use this to detect a frozen node.
    pub(crate) fn member_identity(&self) -> BoxFuture<'_, Result<MemberIdentity, Error>> {
        Box::pin(async move {
            self.services().state.wait_while_paused().await;
            Ok(MemberIdentity { member: own_member_id(&self.services().state)? })
        })
    }

    /// Checks that this node may serve a request that a client has routed to the member with this ID.
    pub(crate) fn check_routed_request(&self, member: &[u8], writes: bool) -> Result<(), Error> {
        let detail = if own_member_id(&self.services().state)?.as_bytes() != member {
            "this node is not the member in Quorate-Member; fetch /v1/routing again"
        } else if writes && self.services().state.peers.has_stalled(STALE_WRITE_TIME) {
            // The client may have retried the write elsewhere, and deduplication is best effort.
            "this node has just resumed from a pause, and cannot tell how old the write is; use another node"
        } else {
            return Ok(());
        };
        Err(Error::not_serving(detail))
    }

    /// Returns the number of degraded members in the routing table. Called for every response.
    pub(crate) fn degraded_in_region(&self) -> usize {
        let up = self.services().state.peers.up();
        if up.avoided().next().is_none() {
            return 0;
        }
        let Some(snapshot) = self.services().state.layout_manager.snapshot() else { return 0 };
        members_in_region(&snapshot).filter(|(_, member)| up.degradation(member.store).is_some()).count()
    }

    /// Returns whether this node is degraded because its process keeps stalling.
    pub(crate) fn is_stalling(&self) -> bool {
        self.services().state.peers.own_degradation() == Some(Cause::Stalls)
    }
}

fn serving_snapshot(node: &NodeState) -> Result<Arc<LayoutSnapshot>, Error> {
    node.ensure_serving()?;
    let not_joined = || Error::not_serving("this node is not in a cluster yet");
    node.layout_manager.snapshot().ok_or_else(not_joined)
}

fn own_member_id(node: &NodeState) -> Result<String, Error> {
    serving_snapshot(node).map(|snapshot| member_id(snapshot.newest(), snapshot.me))
}
