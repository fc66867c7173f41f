//! Checks that the members can connect to a joiner. An unreachable one would count toward quorums and never answer.

use std::time::Duration;

use bytes::Bytes;

use super::LayoutManager;
use crate::dynamo::peers::{Caller, Peers};
use crate::platform::env::join::join_all;
use crate::platform::transport::Hello;
use crate::platform::transport::messages::membership::{ReachJoiner, Reachability, StoreAddress};
use crate::protocol::ring::Layout;
use crate::protocol::types::StoreId;

/// Timeout for another member's check, which includes its connection attempt.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Has this node and then every live member connect to the joiner. Returns the first failure. A member that does not
/// answer or reaches no majority itself has no veto.
pub(super) async fn check(peers: &Peers, layout: &Layout, joiner: &Hello) -> Result<(), String> {
    connect(peers, &joiner.peer_address, joiner.store).await?;

    let store = Bytes::copy_from_slice(joiner.store.as_bytes());
    let request = ReachJoiner { joiner: StoreAddress { store, address: joiner.peer_address.clone() } };
    let me = peers.hello().store;
    let up = peers.up();
    let others = layout.members().iter().filter(|member| member.store != me && up.is_up(member.store));
    let calls: Vec<_> = others.map(|member| peers.call(member.store, &request, CHECK_TIMEOUT)).collect();
    join_all(calls).await.into_iter().flatten().find_map(|result| result.problem).map_or(Ok(()), Err)
}

pub(super) async fn serve(
    manager: LayoutManager,
    _caller: Caller,
    ReachJoiner { joiner }: ReachJoiner,
) -> Reachability {
    let peers = &manager.inner.peers;
    let problem = match StoreId::from_slice(&joiner.store) {
        _ if manager.snapshot().is_some_and(|snapshot| !snapshot.reaches_majority(&peers.up())) => None,
        Some(store) => connect(peers, &joiner.address, store).await.err(),
        None => Some("the joiner's store id is malformed".into()),
    };
    Reachability { problem, waits_for: None }
}

async fn connect(peers: &Peers, address: &str, store: StoreId) -> Result<(), String> {
    peers.ping(address, store).await.map(drop).map_err(|error| {
        format!(
            "member {} cannot reach it at {address} ({error}); check its node.advertise, DNS and the firewall",
            peers.hello().name
        )
    })
}
