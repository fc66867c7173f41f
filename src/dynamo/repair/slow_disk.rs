//! Keeps a repair write to a slow disk from delaying a layout change.
//!
//! A node acknowledges a layout only after its writes under older ones have ended, and repair can wait many seconds.

use crate::dynamo::cluster::LayoutManager;
use crate::dynamo::peers::Peers;
use crate::platform::transport::{CallError, RpcError};
use crate::protocol::membership::degradation::Cause;
use crate::protocol::types::StoreId;

/// Awaits a call that uses layout `version`. It times out early at a newer layout, if `peer` reports a slow disk.
pub(super) async fn yield_to_layout_change<T>(
    layouts: &LayoutManager,
    peers: &Peers,
    peer: StoreId,
    version: u64,
    call: impl Future<Output = Result<T, RpcError>>,
) -> Result<T, RpcError> {
    let mut changes = layouts.changes();
    let delays_change = || {
        peers.up().degradation(peer) == Some(Cause::SlowDisk)
            && layouts.newest().is_some_and(|newest| newest.version() > version)
    };
    let give_up = async { while !delays_change() && changes.changed().await.is_ok() {} };
    tokio::select! {
        biased;
        reply = call => reply,
        () = give_up => Err(CallError::TimedOut.into()),
    }
}
