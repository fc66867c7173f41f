//! Checks that the members can connect to a joiner. An unreachable one would count toward quorums and never answer.
//! So would one that cannot decode the layout.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::dynamo::peers::{Caller, Peers};
use crate::platform::transport::Hello;
use crate::platform::transport::messages::addresses::{ReachJoiner, Reachability, StoreAddress};
use crate::platform::transport::messages::probes::{ExclusionProbe, SupportProbe, TransactionProbe};
use crate::protocol::ring::Layout;
use crate::protocol::types::StoreId;

/// Timeout for another member's check, which includes its connection attempt.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Has this node and then every live member connect to the joiner, and returns the first failure. A member that does not
/// answer or predates this check has no veto.
pub(super) async fn check(peers: &Peers, layout: &Layout, joiner: &Hello) -> Reachability {
    let own = connect(peers, &joiner.peer_address, joiner.store).await;
    if own.problem.is_some() {
        return own;
    }
    if layout.needs_bucket_kinds()
        && let Err(error) = peers.send_to_address(&joiner.peer_address, &SupportProbe {}, CHECK_TIMEOUT).await
    {
        return Reachability {
            problem: Some(format!(
                "the cluster has a linearizable, counter, set or map bucket or a change feed, but {error}"
            )),
        };
    }
    if layout.buckets_with_transactions().next().is_some()
        && let Err(error) = peers.send_to_address(&joiner.peer_address, &TransactionProbe {}, CHECK_TIMEOUT).await
    {
        return Reachability { problem: Some(format!("the cluster has run transactions, but {error}")) };
    }
    if layout.needs_format_4()
        && let Err(error) = peers.send_to_address(&joiner.peer_address, &ExclusionProbe {}, CHECK_TIMEOUT).await
    {
        return Reachability { problem: Some(format!("a bucket of the cluster excludes a region, but {error}")) };
    }
    let store = Bytes::copy_from_slice(joiner.store.as_bytes());
    let request = ReachJoiner { joiner: StoreAddress { store, address: joiner.peer_address.clone() } };
    let (me, up) = (peers.hello().store, peers.up());
    let others = layout.members().iter().filter(|member| member.store != me && up.is_up(member.store));
    let calls: Vec<_> = others.map(|member| peers.send(member.store, &request, CHECK_TIMEOUT)).collect();
    join_all(calls).await.into_iter().flatten().find(|result| result.problem.is_some()).unwrap_or(own)
}

pub(super) async fn serve(peers: Peers, _caller: Caller, ReachJoiner { joiner }: ReachJoiner) -> Reachability {
    match StoreId::from_slice(&joiner.store) {
        Some(store) => connect(&peers, &joiner.address, store).await,
        None => Reachability { problem: Some("the joiner's store id is malformed".into()) },
    }
}

async fn connect(peers: &Peers, address: &str, store: StoreId) -> Reachability {
    let problem = peers.ping(address, store).await.err().map(|error| {
        format!(
            "member {} cannot reach it at {address} ({error}); check its node.advertise, DNS and the firewall",
            peers.hello().name
        )
    });
    Reachability { problem }
}
