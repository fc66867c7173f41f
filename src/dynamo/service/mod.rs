//! Answers the data requests of peers: from the local replica, or through the coordinator if a client's was forwarded.

mod anti_entropy;
mod partitions;
mod relay;
mod replica;

use crate::dynamo::coordinator::state::{Coordinator, Inner};
use crate::dynamo::peers::Caller;
use crate::dynamo::repair::{execute_gc_step, handle_snapshot_request};
use crate::platform::transport::messages::RefusalReply;
use crate::platform::transport::messages::gc::{GcReply, GcRequest};
use crate::platform::transport::messages::snapshot::{SnapshotStepReply, SnapshotStepRequest};

/// The state of the handlers for data requests.
#[derive(Clone, Debug)]
struct DataService {
    coordinator: Coordinator,
}

/// Registers the handlers.
pub(crate) fn serve(coordinator: &Coordinator) {
    let peers = &coordinator.inner.peers;
    let service = DataService { coordinator: coordinator.clone() };

    peers.register_fallible(service.clone(), DataService::serve_read);
    peers.register_fallible(service.clone(), DataService::serve_write);
    peers.register_fallible(service.clone(), DataService::serve_writes);
    peers.register_fallible(service.clone(), DataService::serve_store_hint);
    peers.register_fallible(service.clone(), DataService::serve_read_hints);
    peers.register(service.clone(), DataService::serve_relayed_write);
    peers.register(service.clone(), DataService::serve_relay_fetch);

    peers.register_fallible(coordinator.clone(), Coordinator::serve_forwarded_read);
    peers.register_fallible(coordinator.clone(), Coordinator::serve_forwarded_write);
    peers.register_fallible(coordinator.clone(), Coordinator::serve_list);
    peers.register(coordinator.clone(), Coordinator::serve_range);

    peers.register_fallible(service.clone(), DataService::serve_fetch);
    peers.register_fallible(service.clone(), DataService::serve_digests);
    peers.register_fallible(service.clone(), DataService::serve_quorum_barrier);
    peers.register_fallible(service.clone(), DataService::serve_compare_roots);
    peers.register_fallible(service.clone(), DataService::serve_descend);
    peers.register_fallible(service.clone(), DataService::serve_candidates);
    peers.register_fallible(service.clone(), DataService::serve_gc_step);
    peers.register_fallible(service.clone(), DataService::serve_snapshot_step);
    service.serve_merkle_slices();
}

impl DataService {
    /// Returns the replica, peers and layouts, which the coordinator also uses.
    fn node(&self) -> &Inner {
        &self.coordinator.inner
    }

    async fn serve_gc_step(self, caller: Caller, request: GcRequest) -> Result<GcReply, RefusalReply> {
        let snapshot = self.coordinator.accept_caller(&caller).await?;
        // Peers that are up have already been queried about this node's previous run.
        let up = self.node().peers.up();
        Ok(execute_gc_step(&self.node().replica, &snapshot, |store| up.is_up(store), request).await?)
    }

    async fn serve_snapshot_step(
        self,
        caller: Caller,
        request: SnapshotStepRequest,
    ) -> Result<SnapshotStepReply, RefusalReply> {
        self.coordinator.accept_caller(&caller).await?;
        let Inner { env, replica, layout_manager, .. } = self.node();
        Ok(handle_snapshot_request(env, replica, layout_manager, request).await)
    }
}
