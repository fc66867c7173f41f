//! Checks that the members can connect to a joiner. An unreachable one would count toward quorums and never answer.
//! So would one that cannot decode the layout.

use std::time::Duration;

use bytes::Bytes;

use super::LayoutManager;
use crate::dynamo::peers::{Caller, ExtensionError, Peers};
use crate::platform::env::join::join_all;
use crate::platform::transport::Hello;
use crate::platform::transport::messages::addresses::{ReachJoiner, Reachability, StoreAddress};
use crate::platform::transport::messages::probes::{ExclusionProbe, QueryRelease, SupportProbe, TransactionProbe};
use crate::protocol::ring::{Layout, Release};
use crate::protocol::types::StoreId;

/// Timeout for another member's check, which includes its connection attempt.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the release of the node at `address`, or `None` if it is too old to report one.
pub(super) async fn query_release(peers: &Peers, address: &str) -> Result<Option<Release>, ExtensionError> {
    match peers.send_to_address(address, &QueryRelease {}, CHECK_TIMEOUT).await {
        Ok(version) => Ok(Release::parse(&version)),
        Err(ExtensionError::Unsupported) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Has this node and then every live member connect to the joiner. Returns the joiner's release if it reports one, or the
/// first failure. A member that does not answer, reaches no majority itself or predates this check has no veto.
pub(super) async fn check(peers: &Peers, layout: &Layout, joiner: &Hello) -> Result<Option<Release>, String> {
    connect(peers, &joiner.peer_address, joiner.store).await?;
    let release = query_release(peers, &joiner.peer_address)
        .await
        .map_err(|error| format!("member {} cannot query its release ({error})", peers.hello().name))?;

    if let Some(lowest) = layout.lowest_release().filter(|lowest| release < Some(*lowest)) {
        return Err(format!("the cluster needs release {lowest} or later; upgrade the node"));
    }
    if layout.needs_bucket_kinds()
        && let Err(error) = peers.send_to_address(&joiner.peer_address, &SupportProbe {}, CHECK_TIMEOUT).await
    {
        return Err(format!(
            "the cluster has a linearizable, counter, set or map bucket or a change feed, but {error}"
        ));
    }
    if layout.buckets_with_transactions().next().is_some()
        && let Err(error) = peers.send_to_address(&joiner.peer_address, &TransactionProbe {}, CHECK_TIMEOUT).await
    {
        return Err(format!("the cluster has run transactions, but {error}"));
    }
    if layout.needs_format_4()
        && let Err(error) = peers.send_to_address(&joiner.peer_address, &ExclusionProbe {}, CHECK_TIMEOUT).await
    {
        return Err(format!("a bucket of the cluster excludes a region, but {error}"));
    }

    let store = Bytes::copy_from_slice(joiner.store.as_bytes());
    let request = ReachJoiner { joiner: StoreAddress { store, address: joiner.peer_address.clone() } };
    let me = peers.hello().store;
    let up = peers.up();
    let others = layout.members().iter().filter(|member| member.store != me && up.is_up(member.store));
    let calls: Vec<_> = others.map(|member| peers.send(member.store, &request, CHECK_TIMEOUT)).collect();
    join_all(calls).await.into_iter().flatten().find_map(|result| result.problem).map_or(Ok(release), Err)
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
