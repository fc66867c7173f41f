//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::dynamo::peers::{
    IDENTITY_CHECK_TIMEOUT as ASK_FOR, ObservedStores as Seen, PeerFlags as PeerMood, PeerWithNewerLayout as Ahead,
    StoreObservation as Sight,
};

pub(super) mod trace_aliases {
    #[doc(hidden)]
    pub use crate::dynamo::peers::trace::RequestSpan as Served;
}

#[doc(hidden)]
impl crate::dynamo::peers::Peers {
    pub fn follow(&self, chain: std::sync::Arc<crate::protocol::ring::Chain>) {
        self.set_members(chain)
    }
    pub async fn settle(
        &self,
        members: &[crate::protocol::types::StoreId],
        refused: Option<String>,
    ) -> Result<Option<String>, crate::dynamo::replica::ReplicaError> {
        self.check_identity(members, refused).await
    }
    pub async fn went_back(&self, generation: u64, progress: u64) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.handle_rollback(generation, progress).await
    }
    pub fn introduce(&self, change: impl FnOnce(&mut crate::platform::transport::Hello)) {
        self.update_hello(change)
    }
    pub fn strangers(&self) -> tokio::sync::watch::Receiver<Option<crate::platform::transport::ForeignNode>> {
        self.watch_foreign_callers()
    }
    pub fn set_mood(&self, mood: crate::dynamo::peers::PeerFlags) {
        self.set_flags(mood)
    }
    pub fn is_owed(&self) -> bool {
        self.has_incoming_hints()
    }
    pub fn ask(
        &self,
        address: &str,
        ask: crate::platform::transport::messages::RequestBody,
        budget: std::time::Duration,
    ) -> crate::platform::env::BoxFuture<
        'static,
        Result<crate::platform::transport::CallResponse, crate::platform::transport::CallError>,
    > {
        self.call_address(address, ask, budget)
    }
    pub fn ask_store(
        &self,
        address: &str,
        expect: Option<crate::protocol::types::StoreId>,
        ask: crate::platform::transport::messages::RequestBody,
        budget: std::time::Duration,
    ) -> crate::platform::env::BoxFuture<
        'static,
        Result<crate::platform::transport::CallResponse, crate::platform::transport::CallError>,
    > {
        self.call_store_at(address, expect, ask, budget)
    }
}

#[doc(hidden)]
impl crate::dynamo::peers::UpSet {
    pub fn mints(&self, store: crate::protocol::types::StoreId) -> bool {
        self.can_coordinate_writes(store)
    }
    pub fn writes(&self, store: crate::protocol::types::StoreId, grows: bool) -> bool {
        self.accepts_writes(store, grows)
    }
    pub fn stands_in(&self, store: crate::protocol::types::StoreId, grows: bool) -> bool {
        self.can_be_fallback(store, grows)
    }
}

#[doc(hidden)]
impl crate::dynamo::peers::trace::RequestSpan {
    pub async fn tell_of<T>(self, work: impl std::future::Future<Output = T>) -> T {
        self.run(work).await
    }
}
